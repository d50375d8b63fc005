//! The public gateway: serves the device-facing RPCs to browsers and phones, and calls the cluster for them.
//!
//! ```text
//!   device ─► server ──────► request ───────────► rpc ──────────────► cluster ─► nodes
//!             TLS, HTTP,     client address,      allow list, auth,   failover
//!             timeouts       origin, quotas       redaction
//! ```
//!
//! The gateway stores nothing, and enforces docs/how-to/integrate-a-gateway.md. It must not know how the cluster stores
//! sessions or verifies device proofs. **Invariant:** it reports SIGNED_OUT only with a tombstone from the cluster. Its
//! own failures are retryable errors. `health` reports its refusals to the nodes, and `status` tells users of outages.
//!
//! Start with [`PublicGateway`] and [`Config`], then the method table in `rpc/methods.rs`.

mod auth;
mod cluster;
mod config;
pub mod demo;
mod health;
pub mod limits;
pub mod links;
pub mod metrics;
mod nonce_cache;
mod place;
mod quota;
mod request;
mod rpc;
mod server;
mod status;

use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use kindred_core::env::Env;
use kindred_core::id::SessionId;
pub use kindred_http::Ending;
use kindred_wire::net::Net;
use tokio::net::TcpListener;
use tokio::sync::Notify;
use tokio_util::sync::CancellationToken;

pub use self::auth::jwks::JwksSource;
pub use self::auth::owner::IdentityProvider;
pub use self::config::{Config, GatewayName, Limits, Ownership, TlsFiles};
pub use self::links::LinkUrl;
pub use self::request::client::parse_network;
pub use self::request::keep_until_sent;
pub use self::request::origin::{AllowedOrigin, PublicUrl};
pub use self::rpc::methods::MethodPattern;
pub use self::server::activity::{Activity, RequestInProgress, Timeouts, TrackedStream};
pub use self::server::tls::ServerTls;

/// Why the gateway cannot start.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("no node address given; pass at least one host:port")]
    NoAddress,
    #[error("invalid node address `{0}`; expected host:port")]
    Address(String),
    #[error("cannot use the public listener's TLS files: {0}")]
    Tls(#[from] kindred_wire::tls::Error),
    #[error("cannot load the identity provider's keys from {location}: {cause}")]
    Jwks { location: String, cause: String },
    #[error("cannot use the geolocation database {}: {cause}", .path.display())]
    GeoDatabase { path: PathBuf, cause: String },
}

/// A gateway. Clones share all state.
#[derive(Clone)]
pub struct PublicGateway(Arc<State>);

struct State {
    config: Config,
    env: Env,
    cluster: cluster::Cluster,
    owners: auth::owner::Owners,
    dpop: kindred_client::dpop::Verifier,
    nonces: nonce_cache::NonceCache,
    quotas: quota::Quotas,
    sign_out_hints: cluster::sign_out_hints::SignOutHints,
    spot_check: request::spot_check::SpotCheck,
    waiting_room: kindred_admission::WaitingRoom,
    summary: status::cache::SummaryCache,
    counts: health::Counts,
    sightings: health::Sightings,
    status_page: status::page::StatusPage,
    tls: Option<ServerTls>,
    geo_database: Option<Arc<place::GeoDatabase>>,
    reload: Arc<Notify>,
}

impl PublicGateway {
    /// Creates a gateway for the nodes at `addresses` (`host:port`), in order of preference. `net` must authenticate as
    /// a gateway. Reads the configured files, but opens no connection. Must be called inside a Tokio runtime.
    pub fn new(config: Config, net: Arc<dyn Net>, addresses: &[String], env: &Env) -> Result<Self, Error> {
        Ok(Self(Arc::new(State {
            cluster: cluster::Cluster::new(net, addresses, &config)?,
            owners: auth::owner::Owners::new(&config.ownership)?,
            dpop: kindred_client::dpop::Verifier::new(env, config.dpop.clone()),
            nonces: nonce_cache::NonceCache::default(),
            quotas: quota::Quotas::new(&config.limits, env),
            sign_out_hints: cluster::sign_out_hints::SignOutHints::default(),
            spot_check: request::spot_check::SpotCheck::default(),
            waiting_room: kindred_admission::WaitingRoom::new(u64::from_be_bytes(env.random())),
            summary: status::cache::SummaryCache::default(),
            counts: health::Counts::new(&config.name, env),
            sightings: health::Sightings::default(),
            status_page: status::page::StatusPage::default(),
            tls: config.tls.clone().map(|files| ServerTls::load("public", files)).transpose()?,
            geo_database: config.geo_database.clone().map(place::GeoDatabase::load).transpose()?,
            reload: Arc::default(),
            env: env.clone(),
            config,
        })))
    }

    /// Serves until `shutdown` completes, then closes the connections gradually and lets requests finish.
    /// Requests that are neither gRPC nor for `/status` go to `routes`, under the same limits and origin rule.
    pub async fn serve(self, listener: TcpListener, routes: axum::Router, shutdown: impl Future<Output = ()>) {
        let stop = CancellationToken::new();
        let mut serving = self.boxed_run(listener, routes, stop.clone());
        tokio::select! {
            () = &mut serving => return,
            () = shutdown => stop.cancel(),
        }
        serving.await;
    }

    /// Boxed, so that the server is compiled once, in this crate, and not for each caller.
    fn boxed_run(self, listener: TcpListener, routes: axum::Router, stop: CancellationToken) -> BoxFuture<'static, ()> {
        Box::pin(self.run(listener, routes, stop))
    }

    async fn run(self, listener: TcpListener, routes: axum::Router, stop: CancellationToken) {
        let state = &self.0;
        let reload_tls = async {
            if let Some(tls) = &state.tls {
                tls.reload_loop(&state.reload).await;
            }
        };
        let reload_geo_database = async {
            if let Some(database) = &state.geo_database {
                database.clone().reload_loop().await;
            }
        };
        let reload = futures::future::join(reload_tls, reload_geo_database);
        let serve = server::run(state.clone(), listener, routes, stop.cancelled());
        tokio::select! {
            _ = futures::future::join(serve, health::reporter::run(state, &stop)) => {}
            _ = futures::future::join3(state.cluster.check_health(), state.owners.refresh_keys(), reload) => {}
            () = state.sign_out_hints.run() => {}
        }
    }

    /// Reads the public listener's TLS files and the geolocation database now, instead of within a few seconds.
    pub fn reload(&self) {
        self.0.reload.notify_one();
        if let Some(database) = &self.0.geo_database {
            database.request_reload();
        }
    }

    /// After a restart or the loss of a node, the watches whose session `has_ended` start before the others. Only the
    /// cluster signs a device out, so a wrong answer is harmless. A second call has no effect.
    pub fn set_sign_out_hint(&self, has_ended: impl Fn(&SessionId) -> bool + Send + Sync + 'static) {
        _ = self.0.sign_out_hints.source.set(Box::new(has_ended));
    }

    /// After a restart, watches wait for their turn outside the memory budget, as long as a sample of their tokens
    /// `is_genuine`. Without this check they wait only briefly. A second call has no effect.
    pub fn set_token_check(&self, is_genuine: impl Fn(&str) -> bool + Send + Sync + 'static) {
        _ = self.0.spot_check.is_genuine.set(Box::new(is_genuine));
    }

    /// Replaces the nodes that get new calls. An address that stays keeps its connections.
    pub fn set_addresses(&self, addresses: &[String]) -> Result<(), Error> {
        self.0.cluster.set_addresses(addresses)
    }

    /// Whether some node can usefully answer, even if a shard has no quorum.
    pub fn can_answer(&self) -> bool {
        self.0.cluster.can_answer()
    }

    /// Why calls would fail now; empty if the gateway is ready.
    pub fn unready_reasons(&self) -> Vec<String> {
        self.0.cluster.unready_reasons()
    }
}
