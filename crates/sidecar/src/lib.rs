//! `kindred edge`: a sidecar that checks tokens for gateways written in any language
//! (docs/how-to/integrate-a-gateway.md).
//!
//! ```text
//!   NGINX auth_request, Envoy ext_authz over HTTP ─► http  ─┐
//!   Envoy ext_authz over gRPC ─────────────────────► envoy ─┼─► response ◄─ kindred_client::Gateway ◄─ nodes
//!   other gRPC gateways ───────────────────────────► check ─┘
//! ```

mod check;
mod dpop;
mod envoy;
pub mod grpc;
mod http;
pub mod metrics;
mod oauth;
mod operations;
mod response;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use kindred_client::gateway::{Gateway, Mode, Options};
use kindred_connect::{ClusterArgs, RELOAD_INTERVAL};
use kindred_core::cluster::version::Build;
use kindred_process::output::Exit;
use kindred_process::signals::{self, Hangup};
use kindred_process::{open_files, state_file};
use kindred_telemetry::server;
use kindred_wire::net::{Listener, Net, Tcp};
use kindred_wire::tasks::CriticalTasks;
use tokio::sync::Notify;

use self::dpop::{Checker, DpopArgs};
use self::operations::Readiness;

const HTTP_CONNECTIONS_MAX: usize = 4_096;
const OAUTH_CONNECTIONS_MAX: usize = 256;
/// Maximum gRPC connections. Each multiplexes many checks.
const GRPC_CONNECTIONS_MAX: usize = 1_024;
/// Time that checks in flight get at shutdown. An introspection may wait two seconds for a node.
const SHUTDOWN_GRACE: Duration = Duration::from_secs(3);

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    nodes: ClusterArgs,
    /// Address for HTTP token checks.
    ///
    /// Every request is answered according to its Authorization and DPoP headers. Callers are not authenticated, so
    /// keep this address on loopback.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7403")]
    listen: String,
    /// Address for gRPC token checks: Envoy ext_authz and kindred.sidecar.v1.Checks.
    #[arg(long, value_name = "HOST:PORT")]
    listen_grpc: Option<String>,
    /// Address for OAuth token introspection (POST /introspect, RFC 7662) and revocation (POST /revoke, RFC 7009).
    #[arg(long, value_name = "HOST:PORT")]
    listen_oauth: Option<String>,
    /// Address for /livez, /readyz and /metrics, over plain HTTP.
    #[arg(long, value_name = "HOST:PORT")]
    listen_operations: Option<String>,
    /// State file for keys and revocations, so that the sidecar can start while no node is reachable.
    ///
    /// The default is named after --listen, in $STATE_DIRECTORY, $XDG_STATE_HOME/kindred or ~/.local/state/kindred.
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// How long to keep accepting sessions while no node is reachable, such as 12h, or a number of seconds.
    #[arg(long, value_name = "DURATION", default_value_t = 86_400,
          value_parser = kindred_process::duration::seconds_in::<u64>(60..=86_400))]
    failstatic: u64,
    /// How long to keep answering after SIGTERM while /readyz fails, such as 10s, so that a balancer can stop sending
    /// requests first.
    #[arg(long, value_name = "DURATION", default_value_t = 0,
          value_parser = kindred_process::duration::seconds_in::<u64>(0..=3_600))]
    drain: u64,
    /// Capacity of the verified-token cache, in sessions. Each takes at most 128 bytes.
    #[arg(long, value_name = "COUNT", default_value_t = 1_000_000,
          value_parser = clap::value_parser!(u64).range(1_000..=100_000_000))]
    tokens: u64,
    /// Keep accepting the tokens that a locked account got before the lock. By default, they are STALE.
    #[arg(long)]
    ignore_locks: bool,
    /// The default.
    #[arg(long = "enforce-locks", hide = true, conflicts_with = "ignore_locks")]
    _enforce_locks: bool,
    #[command(flatten)]
    dpop: DpopArgs,
    /// Add `cnf.jkt` to introspection responses, for callers that verify DPoP proofs themselves (RFC 9449 §6.2).
    ///
    /// Introspection then needs no proof.
    #[arg(long, requires = "listen_oauth")]
    introspect_cnf: bool,
    /// Log filter: a level and optional module=level directives, such as warn,kindred_client=debug.
    #[arg(long, default_value = "info", value_parser = kindred_process::log_filter::flag)]
    log: String,
    /// Exit when standard input closes, so that the process does not outlive its parent.
    #[arg(long, hide = true)]
    lifeline: bool,
}

/// Serves until SIGTERM or SIGINT.
pub fn run(args: Args, build: Build) -> anyhow::Result<()> {
    kindred_process::runtime(0)?.block_on(serve(args, build))
}

async fn serve(args: Args, build: Build) -> anyhow::Result<()> {
    let reload = Arc::new(Notify::new());
    signals::install(Hangup::Notifies(reload.clone()))?;
    let logs = kindred_config::Telemetry { log: args.log.clone(), ..Default::default() };
    server::init(&logs, server::Component::Sidecar, &build, None)?;
    if args.lifeline {
        kindred_process::watch_parent();
    }
    let [http_max, grpc_max, oauth_max] = connection_limits(&args)?;
    let tasks = CriticalTasks::default();
    let env = kindred_client::env::real();
    let verifier = Arc::new(args.dpop.verifier(&env)?);
    let render = args
        .listen_operations
        .as_ref()
        .map(|_| server::metrics(&tasks, server::Component::Sidecar, &build))
        .transpose()?;
    let net: Arc<dyn Net> = match args.nodes.gateway_tls()?.map(Arc::new) {
        Some(tls) => {
            tasks.spawn("certificate reload", tls.clone().reload_loop(RELOAD_INTERVAL, reload));
            tls
        }
        None => Arc::new(Tcp),
    };
    let options = Options {
        name: None,
        file: args.file.or_else(|| state_file::default_file("edge", &args.listen)),
        failstatic: Duration::from_secs(args.failstatic),
        tokens_max: usize::try_from(args.tokens)?,
    };
    let nodes = args.nodes.client_over(net.clone())?;
    let mode = if args.ignore_locks { Mode::IgnoringLocks } else { Mode::Strict };
    let gateway = Gateway::start_as(mode, &nodes, &env, options).context("--file")?;
    let readiness = Readiness { gateway: gateway.clone(), net };
    if !args.dpop.private_dpop_nonces {
        verifier.follow_nonce_keys(&gateway);
    }
    let checker = Checker { gateway: gateway.clone(), verifier: verifier.clone() };
    let checks = listen_unauthenticated(&args.listen).await?;
    tracing::info!(listen = %checks.local_addr()?, "serving token checks");
    let checks = http::serve_checks(checks, checker.clone(), http_max, env.clone(), drained(args.drain));
    let mut servers = vec![tasks.spawn("HTTP listener", checks)];
    if let Some(address) = &args.listen_grpc {
        let listener = listen_unauthenticated(address).await?;
        let checks =
            grpc::serve(listener, readiness.clone(), checker.clone(), grpc_max, env.clone(), drained(args.drain));
        servers.push(tasks.spawn("gRPC listener", checks));
    }
    if let Some(address) = &args.listen_oauth {
        let listener = listen_unauthenticated(address).await?;
        let state = oauth::OauthState { checker, nodes, has_cnf: args.introspect_cnf };
        servers.push(
            tasks.spawn("OAuth listener", oauth::serve(listener, state, oauth_max, env.clone(), drained(args.drain))),
        );
    }
    if let Some((address, render)) = args.listen_operations.zip(render) {
        metrics::describe();
        let listener = listen(&address).await?;
        tasks.spawn("operations listener", operations::serve(listener, readiness.clone(), verifier, render, env));
    }
    tasks.spawn("readiness log", readiness.log_changes());
    // After a panic the state may be inconsistent, so it is not sealed.
    tokio::select! {
        biased;
        task = tasks.panicked() => return Err(kindred_process::task_panicked(task)),
        task = gateway.panicked() => return Err(kindred_process::task_panicked(task)),
        () = signals::interrupted() => tracing::info!("not ready: shutting down"),
    }
    let limit = Duration::from_secs(args.drain) + SHUTDOWN_GRACE;
    let _ = tokio::time::timeout(limit, futures::future::join_all(servers)).await;
    // A failure has been logged, and only makes the next process wait for a node.
    let _ = gateway.stop().await;
    Ok(())
}

async fn drained(drain_s: u64) {
    signals::interrupted().await;
    tokio::time::sleep(Duration::from_secs(drain_s)).await;
}

/// The connection limits of the HTTP, gRPC and OAuth listeners, lowered to fit the limit on open files.
fn connection_limits(args: &Args) -> anyhow::Result<[usize; 3]> {
    let mut http = HTTP_CONNECTIONS_MAX;
    let mut grpc = if args.listen_grpc.is_some() { GRPC_CONNECTIONS_MAX } else { 0 };
    let mut oauth = if args.listen_oauth.is_some() { OAUTH_CONNECTIONS_MAX } else { 0 };
    let mut listeners = [("--listen", &mut http), ("--listen-grpc", &mut grpc), ("--listen-oauth", &mut oauth)];
    let fitted = open_files::fit(kindred_node::operations::CONNECTIONS_MAX, &mut listeners);
    if let Some(warning) = fitted.map_err(Exit::usage)? {
        tracing::warn!("{warning}");
    }
    Ok([http, grpc, oauth])
}

/// Binds a listener that does not authenticate callers, and warns unless it is on loopback.
async fn listen_unauthenticated(address: &str) -> anyhow::Result<Box<dyn Listener>> {
    let listener = listen(address).await?;
    if !listener.local_addr()?.parse::<std::net::SocketAddr>()?.ip().is_loopback() {
        tracing::warn!(
            address,
            "listener is not on loopback: tokens are sent unencrypted and callers are not authenticated"
        );
    }
    Ok(listener)
}

async fn listen(address: &str) -> anyhow::Result<Box<dyn Listener>> {
    let listener = Arc::new(Tcp).listen(address.to_owned()).await;
    listener.map_err(|error| Exit::usage(format!("cannot listen on {address}: {error}")))
}
