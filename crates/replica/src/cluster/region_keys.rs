//! Loads, generates and rotates region keys, which the metadata shard stores encrypted.
//!
//! - The leader of a region's first shard generates missing keys and publishes them to the metadata shard.
//! - The metadata shard's leader advances rotations.
//! - Every node decrypts the ticket keys of the regions that it may lead into its [`Keyring`]. Replicas derive nonces,
//!   QR references and codes from them.
//!
//! **Invariant:** loaded keys stay usable during a metadata shard outage; they take days to go stale.

use std::sync::Arc;
use std::time::Duration;

use kindred_core::crypto::region_keys::{KeyStep, RegionKeys};
use kindred_core::limits::TICK_INTERVAL_MS;
use kindred_core::state::{Key, Record, View as _};
use kindred_core::state_machine::command::Command;
use kindred_wire::shards::ShardData as _;
use tokio::time::{sleep, timeout};

use crate::host::running::RunningReplicas;
use crate::replica::Replica;
use crate::replica::internal::{STEP_TIMEOUT, internal_submission};
use crate::replica::keyring::{Keyring, fetch_from_leader};
use crate::routing::Router;

/// Poll interval while a region has no active key and therefore cannot verify proofs.
const MISSING_KEY_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The task that loads, generates and rotates the keys.
pub(crate) struct KeyManager {
    pub(crate) keyring: Arc<Keyring>,
    pub(crate) running: Arc<RunningReplicas>,
    pub(crate) router: Arc<Router>,
}

impl KeyManager {
    /// Follows the metadata shard, and proposes new keys and rotations where this node leads.
    pub(crate) async fn run(self) {
        self.keyring.connect(Arc::<Router>::downgrade(&self.router));
        loop {
            let keys = self.read().await;
            self.keyring.load(&keys);
            let leads = |shard| self.running.leads(shard);
            let steps = self.keyring.generate_missing(&keys, leads).into_iter().chain(self.due_rotation());
            let done = futures::future::join_all(steps.map(|step| self.propose(step)));
            // A failed step is retried in the next iteration.
            let _ = timeout(STEP_TIMEOUT, done).await;
            let tick = Duration::from_millis(TICK_INTERVAL_MS);
            sleep(if self.keyring.lacks_active_key(&keys) { MISSING_KEY_POLL_INTERVAL } else { tick }).await;
        }
    }

    /// Reads the region keys from the local metadata shard replica, however stale, so that they are available before
    /// any election. Asks the leader if that replica is missing or empty.
    async fn read(&self) -> RegionKeys {
        match self.running.metadata().and_then(|replica| read_local(&replica)) {
            Some((keys, _)) if keys.version > 0 => keys,
            _ => fetch_from_leader(self.router.as_ref()).await.unwrap_or_default(),
        }
    }

    /// The rotation step, if this node leads the metadata shard and one is due.
    fn due_rotation(&self) -> Option<KeyStep> {
        let (keys, now_ms) =
            self.running.metadata().filter(|replica| replica.is_leader()).and_then(|replica| read_local(&replica))?;
        (keys.after(&KeyStep::Advance, now_ms) != keys).then_some(KeyStep::Advance)
    }

    async fn propose(&self, step: KeyStep) {
        let Some(shard) = self.router.map().metadata_shard() else { return };
        let _ = self.router.submit(shard, internal_submission(Command::RegionKeys(step))).await;
    }
}

/// Reads the region keys and the shard time from a local replica.
fn read_local(replica: &Replica) -> Option<(RegionKeys, u64)> {
    let read = replica.state.read(|view, live| Ok((view.get(&Key::RegionKeys)?, live.time_ms)));
    match replica.ok_or_report(read)? {
        (Some(Record::RegionKeys(keys)), now_ms) => Some((keys, now_ms)),
        (_, now_ms) => Some((RegionKeys::default(), now_ms)),
    }
}
