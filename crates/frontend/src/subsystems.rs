//! Builds the subsystems that the services share. Only constructors see [`Subsystems`]: each keeps the handles that it
//! uses, so the fields of a service show what it can reach.

use std::sync::Arc;

use kindred_core::env::Env;
use kindred_wire::shards::{FailpointHook, Shards};

use crate::activity::ActivityReporter;
use crate::admission::Admission;
use crate::health::cluster::ClusterHealth;
use crate::health::monitor::Monitor;
use crate::proofs::Proofs;
use crate::routing::ShardRouter;
use crate::routing::accounts::AccountRouter;
use crate::routing::metadata::Metadata;
use crate::routing::version_checks::VersionChecks;
use crate::suspensions::Suspensions;
use crate::tokens::signing::TokenSigner;
use crate::watches::freshness::ShardMonitors;

pub(crate) struct Subsystems {
    pub(crate) env: Env,
    pub(crate) shards: Arc<dyn Shards>,
    pub(crate) failpoints: Arc<dyn FailpointHook>,
    pub(crate) signer: Arc<TokenSigner>,
    pub(crate) admission: Arc<Admission>,
    pub(crate) monitor: Arc<Monitor>,
    pub(crate) router: Arc<ShardRouter>,
    pub(crate) health: Arc<ClusterHealth>,
    pub(crate) metadata: Arc<Metadata>,
    pub(crate) versions: Arc<VersionChecks>,
    pub(crate) accounts: Arc<AccountRouter>,
    pub(crate) proofs: Arc<Proofs>,
    pub(crate) suspensions: Arc<Suspensions>,
    pub(crate) activity: Arc<ActivityReporter>,
    pub(crate) shard_monitors: Arc<ShardMonitors>,
}

impl Subsystems {
    pub(crate) fn new(
        shards: Arc<dyn Shards>,
        failpoints: Arc<dyn FailpointHook>,
        env: Env,
        signer: Arc<TokenSigner>,
        admission: &kindred_admission::Config,
    ) -> Self {
        let admission = Arc::new(Admission::new(&shards, admission, &env));
        let monitor = Monitor::start(&shards, &env);
        let router = Arc::new(ShardRouter::new(&shards, &env, &admission));
        let health = Arc::new(ClusterHealth::new(&env, &router, &monitor));
        let metadata = Arc::new(Metadata::new(&router));
        let versions = Arc::new(VersionChecks::new(shards.clone(), &metadata));
        let accounts = Arc::new(AccountRouter::new(&router));
        let proofs = Arc::new(Proofs::new(&router));
        let suspensions = Arc::new(Suspensions::new(&env, &router, &accounts));
        let activity = Arc::new(ActivityReporter::new(&env, &router));
        let shard_monitors = Arc::new(ShardMonitors::new(&router));
        Self {
            env,
            shards,
            failpoints,
            signer,
            admission,
            monitor,
            router,
            health,
            metadata,
            versions,
            accounts,
            proofs,
            suspensions,
            activity,
            shard_monitors,
        }
    }
}
