//! `kindred dev`: a local cluster of three processes in three regions.

mod ports;

use std::path::PathBuf;
use std::time::Duration;

use kindred_cli::cluster::{Cluster, Options, StoredLayout, Topology};
use kindred_cli::launcher::NodeProcess;
use kindred_cli::output::{Exit, Output, json, table};
use kindred_cli::process::interrupted;
use kindred_cli::records::json_list;
use serde_json::json;

use self::ports::{PortArgs, Ports};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Keep the cluster's data and ports in this directory. By default the data is deleted on exit.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Log filter for the nodes.
    #[arg(long, default_value = "info,openraft=error", value_parser = kindred_cli::log_filter::flag)]
    log: String,
    /// Shards per region [default: 1, or the number that --data was created with].
    #[arg(long)]
    shards: Option<u32>,
    /// Disable TLS. Anyone who can reach a port can use it.
    #[arg(long)]
    plaintext: bool,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
    #[command(flatten)]
    ports: PortArgs,
}

pub async fn run(args: Args) -> anyhow::Result<()> {
    let is_persistent = args.data.is_some();
    let stored = args.data.as_deref().map(StoredLayout::read).transpose()?.flatten();
    let shards_per_region = shards_per_region(args.shards, stored.as_ref())?;
    let ports = Ports::reserve(&args.ports, stored.as_ref())?;
    let options = Options {
        binary: std::env::current_exe()?,
        data: args.data,
        failpoints: false,
        log: args.log,
        shards_per_region,
        snapshot_every_entries: None,
        is_plaintext: args.plaintext,
        worker_threads: 1,
        topology: Topology::Addresses(ports.addresses.clone()),
    };
    let mut cluster = Cluster::start(options, &kindred_client::env::real()).await?;
    match args.output {
        Output::Json => {
            let node = |n: &NodeProcess| {
                json!({
                    "name": n.name, "region": n.region, "gateway": n.gateway, "operations": n.operations,
                    "web": n.web, "pid": n.pid(), "dir": n.dir,
                })
            };
            json(&json!({ "nodes": json_list(&cluster.nodes, node), "tls": cluster.tls }))?;
        }
        Output::Table => {
            let mut rows = table(&["node", "region", "gateway (gRPC)", "operations", "pid", "data directory"]);
            for n in &cluster.nodes {
                let pid = n.pid().map_or_else(String::new, |p| p.to_string());
                rows.add_row([&n.name, &n.region, &n.gateway, &n.operations, &pid, &n.dir.display().to_string()]);
            }
            println!("{rows}");
            let addresses = cluster.gateways().join(",");
            println!("Try this in another terminal:");
            println!("  export KINDRED_ADDRESS={addresses}");
            let tls_flag = match &cluster.tls {
                Some(dir) => {
                    println!("  export KINDRED_TLS={}", dir.display());
                    ""
                }
                None => " --plaintext",
            };
            println!("  kindred phone{tls_flag} --keys phone.json register alice");
            println!("  kindred companion{tls_flag} --keys laptop.json            # shows a QR code and its text");
            println!("  kindred phone{tls_flag} --keys phone.json pair '<text>'   # scans and approves it");
            if let Some(node) = cluster.nodes.first() {
                println!("  curl http://{}/readyz                 # also /livez, /startupz, /metrics", node.operations);
                println!("  curl http://{}/.well-known/jwks.json  # public keys for verifying tokens", node.web);
            }
            println!(
                "Ctrl-C stops the cluster{}.",
                if is_persistent { "; restart it with the same --data to continue" } else { " and removes its data" }
            );
        }
    }
    interrupted().await;
    if is_persistent {
        cluster.stop(Duration::from_secs(15)).await;
    }
    // Temporary data needs no graceful shutdown: dropping the cluster kills the nodes and removes it.
    Ok(())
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
