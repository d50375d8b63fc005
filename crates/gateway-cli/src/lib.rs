//! `kindred gateway`: the public gateway for browsers and phones (docs/how-to/run-the-public-gateway.md).

mod address_file;
mod flags;
mod links;
mod memory;

use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Context as _;
use futures::FutureExt as _;
use kindred_client::gateway::{Gateway, Mode, Options};
use kindred_connect::{ClusterArgs, RELOAD_INTERVAL};
use kindred_core::cluster::version::Build;
use kindred_gateway::{Config, GatewayName, Ownership, PublicGateway};
use kindred_node::readiness::Answer;
use kindred_process::output::Exit;
use kindred_process::signals::{self, Hangup};
use kindred_process::{open_files, state_file};
use kindred_telemetry::{metrics_port, server};
use kindred_wire::net::{Net, Tcp};
use kindred_wire::tasks::CriticalTasks;
use tokio::net::TcpListener;
use tokio::sync::Notify;

use self::address_file::AddressFile;
use self::flags::ConfigFlags;
use self::links::LinkFlags;

/// With `--address-file`, open files are set aside for this many nodes that are added later.
const LATER_NODES: usize = 4;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    nodes: ClusterArgs,
    /// File with the nodes' addresses, one per line, nearest first. It replaces --address, and is reread every second.
    ///
    /// While the file is missing, empty or invalid, the previous addresses stay in use: at first those of --address.
    #[arg(long, value_name = "FILE", env = "KINDRED_GATEWAY_ADDRESS_FILE")]
    address_file: Option<PathBuf>,
    /// Address for browsers and phones: gRPC-Web and gRPC.
    #[arg(long, value_name = "HOST:PORT", env = "KINDRED_GATEWAY_LISTEN", default_value = "127.0.0.1:7480")]
    listen: String,
    /// Address for /livez, /readyz and /metrics, over plain HTTP. Do not expose it.
    #[arg(long, value_name = "HOST:PORT", env = "KINDRED_GATEWAY_LISTEN_OPERATIONS")]
    listen_operations: Option<String>,
    /// This gateway's name in health and in `kindred ctl status` [default: the host name and the port of --listen].
    #[arg(long, value_name = "NAME", env = "KINDRED_GATEWAY_NAME")]
    name: Option<GatewayName>,
    /// Serve a status page for users at /status.html.
    #[arg(long, env = "KINDRED_GATEWAY_STATUS_PAGE", value_parser = clap::builder::BoolishValueParser::new())]
    status_page: bool,
    /// Keep the recent sign-outs in this file, so that the gateway can repeat them to a restored cluster even if it has
    /// restarted meanwhile.
    ///
    /// The default is named after --listen, in $STATE_DIRECTORY, $XDG_STATE_HOME/kindred or ~/.local/state/kindred.
    #[arg(long, value_name = "FILE", env = "KINDRED_GATEWAY_STATE_FILE")]
    state_file: Option<PathBuf>,
    /// Log filter: a level and optional module=level directives, such as warn,kindred_client=debug.
    #[arg(long, env = "KINDRED_GATEWAY_LOG", default_value = "info", value_parser = kindred_process::log_filter::flag)]
    log: String,
    /// Exit when standard input closes, so that the process does not outlive its parent.
    #[arg(long, hide = true)]
    lifeline: bool,
    #[command(flatten)]
    config: ConfigFlags,
    #[command(flatten)]
    links: LinkFlags,
}

impl Args {
    pub fn check(self) -> anyhow::Result<()> {
        let config = self.config.into_config(self.links.link_url.clone()).map_err(Exit::usage)?;
        self.links.into_routes(config.public_url.as_ref()).map(drop).map_err(Exit::usage)
    }
}

/// Serves until SIGTERM or SIGINT.
pub fn run(args: Args, build: Build) -> anyhow::Result<()> {
    memory::keep_unused_pages_free();
    kindred_process::runtime(0)?.block_on(serve(args, build))
}

async fn serve(args: Args, build: Build) -> anyhow::Result<()> {
    let hangup = Arc::new(Notify::new());
    signals::install(Hangup::Notifies(hangup.clone()))?;
    let mut config = args.config.into_config(args.links.link_url.clone()).map_err(Exit::usage)?;
    let routes = args.links.into_routes(config.public_url.as_ref()).map_err(Exit::usage)?;
    config.cluster_timeout = args.nodes.timeout();
    config.name = args.name.unwrap_or_else(|| default_name(&args.listen));
    config.release = release(&build);
    config.has_status_page = args.status_page;
    let logs = kindred_config::Telemetry { log: args.log, ..Default::default() };
    server::init(&logs, server::Component::Gateway, &build, None)?;
    if args.lifeline {
        kindred_process::watch_parent();
    }
    let address_file = args.address_file.map(|path| AddressFile::open(path, args.nodes.addresses()));
    let addresses = address_file.as_ref().map_or_else(|| args.nodes.addresses().to_vec(), AddressFile::addresses);
    fit_open_files(&mut config, addresses.len() + address_file.as_ref().map_or(0, |_| LATER_NODES))?;
    let tasks = CriticalTasks::default();
    let env = kindred_client::env::real();
    let render = args
        .listen_operations
        .as_ref()
        .map(|_| server::metrics(&tasks, server::Component::Gateway, &build))
        .transpose()?;
    zero_metrics();
    let reload_cluster_tls = Arc::new(Notify::new());
    let net: Arc<dyn Net> = match args.nodes.gateway_tls()?.map(Arc::new) {
        Some(tls) => {
            tasks.spawn("certificate reload", tls.clone().reload_loop(RELOAD_INTERVAL, reload_cluster_tls.clone()));
            tls
        }
        None => Arc::new(Tcp),
    };
    let net = address_file.as_ref().map_or(net.clone(), |file| file.net(net));
    let gateway = PublicGateway::new(config.clone(), net.clone(), &addresses, &env).map_err(Exit::usage)?;
    let client = args.nodes.client_over(net)?;
    if let Some(file) = address_file {
        client.set_addresses(&addresses)?;
        tasks.spawn("address file", file.follow(gateway.clone(), client.clone()));
    }
    let file = args.state_file.or_else(|| state_file::default_file("gateway", &args.listen));
    let options = Options { file, tokens_max: 1, ..Options::default() };
    let sign_outs = Gateway::start_as(Mode::ReplayOnly, &client, &env, options).context("--state-file")?;
    gateway.share_nonces(&sign_outs);
    let known = sign_outs.clone();
    gateway.set_sign_out_hint(move |session| known.is_signed_out(session));
    let keys = sign_outs.clone();
    gateway.set_token_check(move |token| keys.is_genuine(token));
    let following = sign_outs.clone();
    tasks.spawn("sign-out log", async move {
        following.ready().await;
        // A failure has been logged, here and at the shutdown.
        let _ = following.save().await;
        tracing::info!("the gateway has the recent sign-outs, and will replay them after a restore");
    });
    let listener = TcpListener::bind(&args.listen).await.map_err(|error| cannot_listen(&args.listen, &error))?;
    let answer = {
        let gateway = gateway.clone();
        move || match signals::interrupted().now_or_never() {
            Some(()) => Answer { why: vec!["shutting down".to_owned()], degraded: Vec::new() },
            None if gateway.can_answer() => Answer { why: Vec::new(), degraded: gateway.unready_reasons() },
            None => Answer { why: gateway.unready_reasons(), degraded: Vec::new() },
        }
    };
    if let Some((address, render)) = args.listen_operations.zip(render) {
        kindred_gateway::metrics::describe();
        let listener = Tcp.listen(address.clone()).await.map_err(|error| cannot_listen(&address, &error))?;
        tasks.spawn("operations listener", metrics_port::serve(listener, answer.clone(), render, env));
    }
    log_start(&config, listener.local_addr()?);
    tasks.spawn("readiness log", metrics_port::log_changes(answer));
    let mut serving = tasks.spawn("public listener", gateway.clone().serve(listener, routes, signals::interrupted()));
    loop {
        tokio::select! {
            biased;
            task = tasks.panicked() => return Err(kindred_process::task_panicked(task)),
            task = sign_outs.panicked() => return Err(kindred_process::task_panicked(task)),
            result = &mut serving => {
                let _ = sign_outs.clone().stop().await;
                return Ok(result?);
            }
            () = hangup.notified() => {
                reload_cluster_tls.notify_one();
                gateway.reload();
            }
        }
    }
}

/// How a gateway names its program to the cluster.
pub fn release(Build { version, commit, .. }: &Build) -> String {
    if commit.is_empty() { version.clone() } else { format!("{version} ({commit})") }
}

/// Alerts on an increase need an initial zero sample.
fn zero_metrics() {
    metrics::gauge!(kindred_gateway::metrics::NODES).set(0.0);
    metrics::counter!(kindred_gateway::metrics::HUNG_CONNECTIONS).increment(0);
    for outcome in ["ok", "failed"] {
        metrics::counter!(kindred_gateway::metrics::JWKS_LOADS, "outcome" => outcome).increment(0);
    }
}

/// If the system picks the port, the process id takes its place.
fn default_name(listen: &str) -> GatewayName {
    let uname = || String::from_utf8(std::process::Command::new("uname").arg("-n").output().ok()?.stdout).ok();
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").ok().or_else(uname);
    let port = listen.rsplit(':').next().and_then(|port| port.parse::<u32>().ok()).filter(|port| *port > 0);
    GatewayName::of_host(host.as_deref().unwrap_or("gateway"), port.unwrap_or_else(std::process::id))
}

fn cannot_listen(address: &str, error: &std::io::Error) -> anyhow::Error {
    Exit::usage(format!("cannot listen on {address}: {error}"))
}

/// Lowers the connection limit if the limit on open files requires it. The connections to the nodes get the files
/// that remain, because each watch of a handoff needs a stream of its own.
fn fit_open_files(config: &mut Config, nodes: usize) -> anyhow::Result<()> {
    let reserved = kindred_node::operations::CONNECTIONS_MAX + nodes * config.limits.connections_per_node();
    let fitted = open_files::fit(reserved, &mut [("--max-connections", &mut config.limits.connections_max)]);
    if let Some(warning) = fitted.map_err(Exit::usage)? {
        tracing::warn!("{warning}");
    }
    let spare = open_files::spare(reserved + config.limits.connections_max);
    config.node_connections_max = config.limits.connections_per_node() + spare / nodes.max(1);
    Ok(())
}

fn log_start(config: &Config, listen: std::net::SocketAddr) {
    if !matches!(config.ownership, Ownership::Verified(_)) {
        tracing::warn!("open registration: anyone can take any unused account id, and account recovery is off");
    }
    if config.tls.is_none() && config.trusted_proxies.is_empty() && !listen.ip().is_loopback() {
        tracing::warn!(
            "tokens are sent unencrypted; pass --public-certificate, or --trusted-proxy for a proxy with TLS"
        );
    }
    let name = config.name.as_str();
    tracing::info!(%listen, name, tls = config.tls.is_some(), require_dpop = config.dpop.required, "serving devices");
}
