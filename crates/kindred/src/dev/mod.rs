//! `kindred dev`: a local cluster of three processes in three regions, with a public gateway and the demo app.

mod backend;
mod console;
mod gateway;
mod lan;
mod ports;

use std::io::{IsTerminal as _, Write as _};
use std::path::PathBuf;
use std::time::Duration;

use kindred_launcher::NodeProcess;
use kindred_launcher::cluster::{Cluster, Options, StoredLayout, Topology};
use kindred_process::output::{Exit, Output, table};
use kindred_process::signals::{self, Hangup};
use kindred_reports::records::json_list;
use serde_json::json;

use self::backend::{BackendArgs, BackendSettings};
use self::console::ConsoleArgs;
use self::gateway::{Endpoints, GatewayArgs};
use self::lan::LanArgs;
use self::ports::{PortArgs, Ports};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Keep the cluster's data and ports in this directory. By default the data is deleted on exit.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Log filter for the nodes.
    #[arg(long, default_value = "info,openraft=error", value_parser = kindred_process::log_filter::flag)]
    log: String,
    /// Shards per region [default: 1, or the number that --data was created with].
    #[arg(long)]
    shards: Option<u32>,
    /// Disable TLS. Anyone who can reach a port can use it.
    #[arg(long)]
    plaintext: bool,
    /// How long devices can object before a lost phone is replaced; with 0s, it is replaced at once.
    #[arg(long, value_name = "DURATION", default_value = "1m")]
    recovery_wait: String,
    /// Let the id of a deleted account be registered again.
    #[arg(long)]
    reuse_deleted_ids: bool,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
    #[command(flatten)]
    gateway: GatewayArgs,
    #[command(flatten)]
    lan: LanArgs,
    #[command(flatten)]
    backend: BackendArgs,
    #[command(flatten)]
    console: ConsoleArgs,
    #[command(flatten)]
    ports: PortArgs,
}

pub async fn run(args: Args) -> anyhow::Result<()> {
    signals::install(Hangup::Stops)?;
    let is_persistent = args.data.is_some();
    let stored = args.data.as_deref().map(StoredLayout::read).transpose()?.flatten();
    let shards_per_region = shards_per_region(args.shards, stored.as_ref())?;
    let env = kindred_client::env::real();
    let backend = args.backend.options(args.data.as_deref(), &env)?;
    let mut ports = Ports::reserve(&args.ports, stored.as_ref())?;
    let listener = args.gateway.listen(&mut ports, &args.ports, args.data.as_deref()).await?;
    let lan_listener = args.lan.listen(&args.ports, args.data.as_deref()).await?;
    let console_listener = args.console.listen(&mut ports, &args.ports).await?;
    ports.reserve_backend(&args.ports, stored.as_ref())?;
    let settings = BackendSettings::new(&backend, &ports.addresses);
    let options = Options {
        binary: std::env::current_exe()?,
        data: args.data.clone(),
        failpoints: false,
        log: args.log,
        shards_per_region,
        snapshot_every_entries: None,
        is_plaintext: args.plaintext,
        worker_threads: 1,
        topology: Topology::Addresses(ports.addresses.clone()),
        account_recovery_wait: Some(args.recovery_wait),
        admission: kindred_config::Admission::default(),
        reuses_deleted_ids: args.reuse_deleted_ids,
        backend: Some(backend),
    };
    let Some(started) = signals::unless_interrupted(Cluster::start(options, &env)).await else { return Ok(()) };
    let mut cluster = started?;
    if is_persistent && needs_finalization(&cluster).await {
        eprintln!(
            "kindred: note: the data in --data is from an earlier release; some new features need \
             `kindred ctl upgrade finalize`"
        );
    }
    let (endpoints, serving) = args.gateway.start(listener, lan_listener, &cluster, args.data.as_deref(), &env)?;
    let console = console::start(console_listener, &cluster, &env)?;
    let text = match args.output {
        Output::Json => cluster_json(&cluster, &endpoints, &console.url(), settings).to_string(),
        Output::Table => instructions(&cluster, &endpoints, &console.url(), &settings, is_persistent)?,
    };
    // The instructions hold the warning too, but nobody may be reading them.
    let is_read = args.output == Output::Table && std::io::stdout().is_terminal();
    if let Some(lan) = endpoints.lan.as_ref().filter(|_| !is_read) {
        eprintln!("{}", lan.warning());
    }
    // The cluster runs, and can be stopped, whether or not anyone reads this.
    std::thread::spawn(move || std::io::stdout().write_all(format!("{text}\n").as_bytes()));
    signals::unless_interrupted(futures::future::join(serving, console.serve())).await;
    if is_persistent {
        cluster.stop(Duration::from_secs(15)).await;
    }
    // Temporary data needs no graceful shutdown: dropping the cluster kills the nodes and removes it.
    Ok(())
}

async fn needs_finalization(cluster: &Cluster) -> bool {
    let Ok(operator) = cluster.operator() else { return false };
    operator.cluster_status().await.is_ok_and(|status| status.cluster_version < status.target_version)
}

fn cluster_json(
    cluster: &Cluster,
    endpoints: &Endpoints,
    console_url: &str,
    backend: BackendSettings,
) -> serde_json::Value {
    let node = |n: &NodeProcess| {
        json!({
            "name": n.name, "region": n.region, "gateway": n.gateway, "operations": n.operations,
            "web": n.web, "pid": n.pid(), "dir": n.dir,
        })
    };
    let mut output = json!({
        "nodes": json_list(&cluster.nodes, node), "tls": cluster.tls, "url": endpoints.url,
        "open_registration": true, "console_url": console_url,
    });
    if let Some(lan) = &endpoints.lan {
        output["lan"] = lan.json();
    }
    backend.json.into_iter().for_each(|(key, value)| output[key] = value);
    output
}

fn instructions(
    cluster: &Cluster,
    Endpoints { url, lan }: &Endpoints,
    console_url: &str,
    backend: &BackendSettings,
    is_persistent: bool,
) -> anyhow::Result<String> {
    let mut rows = table(&["node", "region", "gateway (gRPC)", "operations", "pid", "data directory"]);
    for n in &cluster.nodes {
        let pid = n.pid().map_or_else(String::new, |p| p.to_string());
        rows.add_row([&n.name, &n.region, &n.gateway, &n.operations, &pid, &n.dir.display().to_string()]);
    }
    let mut commands = vec![format!("export KINDRED_ADDRESS={}", cluster.gateways().join(","))];
    commands.extend(cluster.tls.iter().map(|dir| format!("export KINDRED_TLS={}", dir.display())));
    let tls_flag = if cluster.tls.is_some() { "" } else { " --plaintext" };
    commands.extend([
        format!("kindred phone{tls_flag} --keys phone.json register alice"),
        format!("kindred companion{tls_flag} --keys laptop.json            # shows a QR code and its text"),
        format!("kindred phone{tls_flag} --keys phone.json pair '<text>'   # scans and approves it"),
    ]);
    if let Some(node) = cluster.nodes.first() {
        commands.extend([
            format!("curl http://{}/readyz                 # also /livez, /startupz, /metrics", node.operations),
            format!("curl http://{}/.well-known/jwks.json  # public keys for verifying tokens", node.web),
        ]);
    }
    let data = if is_persistent { "; restart it with the same --data to continue" } else { " and removes its data" };
    let access = match lan {
        Some(lan) => format!("\n{}\n", lan.instructions()?),
        None => "Registration is open: anyone on this machine can register or recover any account.".to_owned(),
    };
    Ok(format!(
        "{rows}\nFrom another terminal:\n  {}\n\nFor your app's backend:\n  {}\n\n\
         The operator's console is at {console_url}\n\
         To link a browser, open {url}\n\
         {access}\n\
         Ctrl-C stops the cluster{data}.",
        commands.join("\n  "),
        backend.exports.join("\n  ")
    ))
}

fn shards_per_region(requested: Option<u32>, stored: Option<&StoredLayout>) -> anyhow::Result<u32> {
    match (requested, stored.map(|stored| stored.shards_per_region)) {
        (Some(requested), Some(stored)) if requested != stored => Err(Exit::usage(format!(
            "--shards {requested}: the cluster in --data was created with {stored}; omit --shards, and change the \
             number with `kindred ctl shard split` or `merge`"
        ))),
        (requested, stored) => Ok(requested.or(stored).unwrap_or(1)),
    }
}
