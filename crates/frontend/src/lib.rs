//! The public gRPC services. They keep only caches and other soft state, so any node can serve any call.
//!
//! ```text
//!   request ─decode─► command or query ─route─► Shards ─► answer ─encode─► reply
//!                                                 │
//!   ApproveTicket:  ticket's shard: Approve ──► account's shard: Link ──► receipt     (its outbox settles the ticket)
//! ```
//!
//! This crate owns routing by account and ticket, the pairing saga, watches, error details and authorization. It must
//! not know about Raft, storage or how a shard is reached.
//!
//! Invariants:
//! - The frontend decides nothing about a session. It relays the shards' decisions.
//! - A shard that fails to answer never results in a claim about a session's state.
//!
//! Start with `pairing::approve` and `session::validate`. Each service is one struct in the folder of its subject, and
//! its fields are the subsystems that it calls.
//!
//! # Layers
//!
//! A module imports only from the rows below its own, which `tests/tests/tidy/layers.rs` enforces.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `middleware`, `multiplex` | What wraps every call; the stream that carries many watches |
//! | `pairing`, `session` | Tickets and the linking saga; validating, renewing and ending sessions |
//! | `account`, `admin`, `revocations`, `status` | The services of these names |
//! | `events`, `handoff`, `linking` | Events and webhooks; handoffs; rollouts and incidents |
//! | `disaster_recovery`, `token_issuer` | Repairs after a shard lost entries; issuing a session's token |
//! | `subsystems` | Builds the rows below, for the constructors of the rows above |
//! | `health`, `tokens`, `watches` | Counts of pairings; signing keys; when a watch reads |
//! | `activity`, `proofs`, `suspensions` | When sessions were last used; device proofs; unlinks during an outage |
//! | `routing`, `ticket_notes` | Reaching the shard of an account or a ticket; what support can look up |
//! | `admission`, `legacy` | Which calls run under load; what remains for old data |
//! | `deadline`, `request` | The time that a call has left; principals, submissions and parts of replies |
//! | `log_limiter`, `metrics`, `reflection` | Throttled logging; metric names; gRPC reflection |
//! | `cache`, `recent` | The bounded collections that the rows above use |

mod account;
mod activity;
mod admin;
mod admission;
mod cache;
mod deadline;
mod disaster_recovery;
mod events;
mod handoff;
mod health;
mod legacy;
mod linking;
pub mod log_limiter;
pub mod metrics;
pub mod middleware;
mod multiplex;
#[cfg(kindred_mutants)]
mod mutants;
mod pairing;
mod proofs;
mod recent;
pub mod reflection;
mod request;
mod revocations;
mod routing;
mod session;
mod status;
mod subsystems;
mod suspensions;
mod ticket_notes;
mod token_issuer;
pub mod tokens;
mod watches;

use std::sync::{Arc, LazyLock};

use futures::FutureExt as _;
use futures::future::join3;
use kindred_core::env::Env;
use kindred_core::limits::ACCOUNT_RECOVERY_WAIT_MS_DEFAULT;
pub use kindred_wire::calls::REQUEST_BYTES_MAX;
use kindred_wire::shards::{BoxFuture, FailpointHook, Shards};
use tower::ServiceExt as _;

use crate::account::AccountService;
use crate::account::account_recovery::AccountRecoveryService;
use crate::account::lifecycle::LifecycleService;
pub use crate::account::logins::JoinMode;
use crate::account::logins::LoginsService;
use crate::admin::AdminService;
use crate::admin::backups::BackupsService;
use crate::admin::bootstrap::BootstrapService;
use crate::admin::listing::AccountsService;
use crate::admin::placement::PlacementService;
use crate::admin::regions::RegionsService;
use crate::admin::trust::TrustService;
use crate::events::EventsService;
pub use crate::events::webhooks::{DeliveryFailure, FailureKind, WebhookEndpoint, WebhookSender};
use crate::handoff::HandoffService;
pub use crate::health::history::HealthHistory;
use crate::linking::LinkingService;
use crate::linking::controller::RolloutController;
use crate::middleware::dispatch;
use crate::middleware::operator_log::Logged;
use crate::middleware::router::Services;
use crate::multiplex::WatchesService;
use crate::pairing::PairingService;
use crate::revocations::RevocationsService;
use crate::session::SessionService;
use crate::session::nonces::NoncesService;
use crate::status::detector::Detector;
use crate::status::gateways::GatewaysService;
use crate::status::{InspectionService, StatusService};
use crate::subsystems::Subsystems;
use crate::tokens::keys::KeysService;
use crate::tokens::signing::{NoVault, TokenSigner};

/// Maximum size of an import request, which only operators can send.
pub const IMPORT_BYTES_MAX: usize = 4 * 1024 * 1024;

#[derive(Debug, Clone, Copy)]
pub struct ServiceLimits {
    /// Maximum request size. Must be at least [`REQUEST_BYTES_MAX`], or a maximum-size envelope will not fit.
    pub request_bytes_max: usize,
    /// Maximum duration of a call. For a streaming response it applies only until the stream starts.
    pub call_timeout: std::time::Duration,
    /// Waiting period of an account recovery. `None` disables account recovery.
    pub account_recovery_wait: Option<std::time::Duration>,
    /// Whether the id of a deleted account can be registered again.
    pub reuses_deleted_ids: bool,
    pub join: JoinMode,
    pub admission: kindred_admission::Config,
}

impl Default for ServiceLimits {
    fn default() -> Self {
        Self {
            request_bytes_max: REQUEST_BYTES_MAX,
            call_timeout: std::time::Duration::from_secs(30),
            account_recovery_wait: Some(std::time::Duration::from_millis(ACCOUNT_RECOVERY_WAIT_MS_DEFAULT)),
            reuses_deleted_ids: false,
            join: JoinMode::Off,
            admission: kindred_admission::Config::default(),
        }
    }
}

/// Mounts the public services and reflection, with default limits and no signing keys. The node adds the health
/// service, the router with its authorization, and the limits on connections and streams.
pub fn services(shards: Arc<dyn Shards>, failpoints: Arc<dyn FailpointHook>, env: Env) -> Services {
    let signing = TokenSigner::new(shards.clone(), env.clone(), Arc::new(NoVault), None, false);
    services_with(shards, failpoints, env, signing, ServiceLimits::default())
}

/// Like [`services`], but with explicit limits and signing keys.
pub fn services_with(
    shards: Arc<dyn Shards>,
    failpoints: Arc<dyn FailpointHook>,
    env: Env,
    signing: Arc<TokenSigner>,
    limits: ServiceLimits,
) -> Services {
    frontend(shards, failpoints, env, signing, limits).services
}

pub struct Frontend {
    pub services: Services,
    /// Drives rollouts, looks for anomalies and copies the health history. The node must run it until it stops.
    pub tasks: BoxFuture<'static, ()>,
    pub history: Arc<HealthHistory>,
    /// The node must run it for each of its webhook endpoints.
    pub webhooks: Arc<WebhookSender>,
    /// The node's listener must run the calls of low-priority methods in it.
    pub low_priority: kindred_admission::LowPriorityQueue,
}

/// Like [`services_with`], with everything else that a node needs.
pub fn frontend(
    shards: Arc<dyn Shards>,
    failpoints: Arc<dyn FailpointHook>,
    env: Env,
    signing: Arc<TokenSigner>,
    limits: ServiceLimits,
) -> Frontend {
    metrics::describe();
    let shared = &Subsystems::new(shards, failpoints, env, signing, &limits.admission);
    macro_rules! server {
        ($server:ident, $service:expr) => {
            server!($server, $service, limits.request_bytes_max)
        };
        ($server:ident, $service:expr, $bytes_max:expr) => {
            dispatch::$server(Logged($service, shared.monitor.clone()), $bytes_max)
        };
    }
    let services = REFLECTION
        .clone()
        .with_methods(server!(admin_server, AdminService::new(shared), IMPORT_BYTES_MAX))
        .with_methods(server!(accounts_server, AccountsService::new(shared)))
        .with_methods(server!(bootstrap_server, BootstrapService::new(shared)))
        .with_methods(server!(backups_server, BackupsService::new(shared)))
        .with_methods(server!(linking_server, LinkingService::new(shared)))
        .with_methods(server!(placement_server, PlacementService::new(shared)))
        .with_methods(server!(regions_server, RegionsService::new(shared)))
        .with_methods(server!(trust_server, TrustService::new(shared)))
        .with_methods(server!(account_server, AccountService::new(shared, limits.reuses_deleted_ids)))
        .with_methods(server!(lifecycle_server, LifecycleService::new(shared)))
        .with_methods(server!(logins_server, LoginsService::new(shared, limits.join, limits.reuses_deleted_ids)))
        .with_methods(server!(events_server, EventsService::new(shared)))
        .with_methods(server!(
            account_recovery_server,
            AccountRecoveryService::new(shared, limits.account_recovery_wait)
        ))
        .with_methods(server!(session_server, SessionService::new(shared)))
        .with_methods(server!(revocations_server, RevocationsService::new(shared)))
        .with_methods(server!(watches_server, WatchesService::new(shared, limits.call_timeout)))
        .with_methods(server!(pairing_server, PairingService::new(shared, limits.call_timeout)))
        .with_methods(server!(nonces_server, NoncesService::new(shared)))
        .with_methods(server!(status_server, StatusService::new(shared)))
        .with_methods(server!(inspection_server, InspectionService::new(shared)))
        .with_methods(server!(gateways_server, GatewaysService::new(shared)))
        .with_methods(server!(handoff_server, HandoffService::new(shared)))
        .with_methods(server!(keys_server, KeysService::new(&shared.router, &shared.signer)));
    let history = shared.monitor.history.clone();

    let tasks = join3(RolloutController::new(shared).run(), Detector::new(shared).run(), history.clone().run());
    let webhooks = Arc::new(WebhookSender::new(shared));
    let services = services.public(limits.call_timeout);
    let low_priority = shared.admission.low_priority.clone();
    Frontend { services, tasks: tasks.map(drop).boxed(), history, webhooks, low_priority }
}

/// The gRPC reflection service. Built once per process, because it is the slowest part of starting a node.
static REFLECTION: LazyLock<Services> = LazyLock::new(|| {
    let routes = reflection::reflection_routes(kindred_wire::pb::FILE_DESCRIPTOR_SET).prepare();
    reflection::SERVICE_NAMES.into_iter().fold(Services::default(), |services, name| {
        let routes = routes.clone();
        services.with_handler(name, move |request| Box::pin(routes.clone().oneshot(request)))
    })
});
