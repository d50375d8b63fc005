//! `kindred edge`: a sidecar that checks tokens for gateways written in any language (docs/reference/sidecar.md).
//!
//! ```text
//!   NGINX auth_request, Envoy ext_authz over HTTP ─► http  ─┐
//!   Envoy ext_authz over gRPC ─────────────────────► envoy ─┼─► response ◄─ kindred_client::Gateway ◄─ nodes
//!   other gRPC gateways ───────────────────────────► check ─┘
//! ```

mod check;
mod envoy;
mod http;
pub(crate) mod metrics;
mod oauth;
mod response;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use kindred_cli::connect::ClusterArgs;
use kindred_cli::output::Exit;
use kindred_cli::process;
use kindred_client::gateway::{Gateway, Options};
use kindred_core::env::Env;
use kindred_node::listeners::plaintext;
use kindred_wire::net::{Listener, Net as _, Tcp};
use tokio::task::JoinSet;
use tonic::service::Routes;

use crate::telemetry;

/// Maximum gRPC connections. Each multiplexes many checks.
const GRPC_CONNECTIONS_MAX: usize = 1_024;
const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/served_descriptor.bin"));

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    nodes: ClusterArgs,
    /// Address for HTTP token checks.
    ///
    /// Every request is answered according to its Authorization header. Callers are not authenticated, so keep this
    /// address on loopback.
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
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// How long to keep accepting sessions while no node is reachable, such as 12h, or a number of seconds.
    #[arg(long, value_name = "DURATION", default_value_t = 86_400,
          value_parser = kindred_cli::duration::seconds_in::<u64>(60..=86_400))]
    failstatic: u64,
    /// Capacity of the verified-token cache, in sessions. Each takes at most 128 bytes.
    #[arg(long, value_name = "COUNT", default_value_t = 1_000_000,
          value_parser = clap::value_parser!(u64).range(1_000..=100_000_000))]
    tokens: u64,
    /// Log filter.
    #[arg(long, default_value = "info", value_parser = kindred_cli::log_filter::flag)]
    log: String,
    /// Exit when standard input closes, so that the process does not outlive its parent.
    #[arg(long, hide = true)]
    lifeline: bool,
}

/// Serves until SIGTERM or SIGINT.
pub async fn run(args: Args) -> anyhow::Result<()> {
    telemetry::init(&kindred_cli::config::Telemetry { log: args.log, ..Default::default() })
        .map_err(|error| Exit::usage(format!("--log: {error:#}")))?;
    if args.lifeline {
        process::watch_parent();
    }
    let options = Options {
        name: None,
        file: args.file,
        failstatic: Duration::from_secs(args.failstatic),
        tokens_max: usize::try_from(args.tokens)?,
    };
    let (nodes, env) = (args.nodes.client()?, kindred_client::env::real());
    let gateway = Gateway::start(&nodes, &env, options).context("--file")?;
    let mut tasks = JoinSet::new();
    let checks = listen_unauthenticated(&args.listen).await?;
    tracing::info!(listen = %checks.local_addr()?, "serving token checks");
    tasks.spawn(http::serve_checks(checks, gateway.clone(), env.clone()));
    if let Some(address) = &args.listen_grpc {
        tasks.spawn(serve_grpc(listen_unauthenticated(address).await?, gateway.clone(), env.clone()));
    }
    if let Some(address) = &args.listen_oauth {
        tasks.spawn(oauth::serve(listen_unauthenticated(address).await?, gateway.clone(), nodes, env.clone()));
    }
    if let Some(address) = &args.listen_operations {
        let render = telemetry::render(telemetry::metrics()?);
        metrics::describe();
        tasks.spawn(http::serve_operations(listen(address).await?, (gateway.clone(), render), env));
    }
    let watched = gateway.clone();
    tasks.spawn(async move {
        watched.ready().await;
        tracing::info!(status = ?watched.status(), "ready");
        std::future::pending().await
    });
    process::stop_signal().await?;
    gateway.save().await.context("--file")
}

async fn serve_grpc(listener: Box<dyn Listener>, gateway: Gateway, env: Env) {
    let routes = Routes::new(envoy::service(gateway.clone())).add_service(check::service(gateway));
    let reflection = tonic_reflection::server::Builder::configure().register_encoded_file_descriptor_set(DESCRIPTORS);
    let routes = match reflection.build_v1() {
        Ok(reflection) => routes.add_service(reflection),
        Err(error) => {
            tracing::error!(%error, "gRPC reflection disabled: cannot read the descriptors");
            routes
        }
    };
    plaintext::serve_grpc(listener, routes, GRPC_CONNECTIONS_MAX, &env).await;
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
