//! The secret keys of the regions on this node: read from the directory, opened if this node may have them, made and turned in
//! time.
//!
//! ```text
//!   who leads a region's first shard ─ makes what is wanting ─► directory's log: RegionKeys ─► its replica on every node
//!   who leads the directory ─ turns what is due ─────────────────────────┘                            │
//!   Replica: nonces, refs, codes ◄── Keyring: ticket keys of the regions whose shards this node may lead ◄┘
//! ```
//!
//! **Invariant:** what is known here of a region's keys is good whatever becomes of the directory; it grows old in days.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, PoisonError, RwLock, Weak};
use std::time::Duration;

use kindred_core::command::{Answer, Command, Query};
use kindred_core::id::{RegionIndex, RegionKeyId, Signature};
use kindred_core::limits::TICK_INTERVAL_MS;
use kindred_core::map::{RegionShards, ShardMap};
use kindred_core::region_keys::{KeyStep, Purpose, RegionKeys};
use kindred_core::state::{Key, Record, View as _};
use kindred_core::ticket_keys::TicketKeys;
use kindred_wire::shards::{Consistency, Shards as _};
use kindred_wire::signing::Vault;
use tokio::time::{sleep, timeout};

use crate::duties::{PERFORM_WITHIN, by_cluster, submission};
use crate::host::Replicas;
use crate::replica::Replica;

/// While a region lacks a key that signs, nothing is proved there; so its first one is not long in coming.
const LOOK_SOON: Duration = Duration::from_millis(100);

/// The keys that this node can open.
pub(crate) struct Keyring {
    vault: Arc<dyn Vault>,
    map: Arc<ShardMap>,
    held: RwLock<Held>,
    /// The way to the directory, once there is one.
    replicas: OnceLock<Weak<Replicas>>,
}

#[derive(Default)]
struct Held {
    /// Of the directory's record.
    version: u64,
    /// Of the regions that have any.
    tickets: BTreeMap<RegionIndex, Arc<TicketKeys>>,
}

impl Keyring {
    pub(crate) fn new(vault: Arc<dyn Vault>, map: Arc<ShardMap>) -> Arc<Self> {
        Arc::new(Self { vault, map, held: RwLock::default(), replicas: OnceLock::new() })
    }

    /// The ticket keys of this region; none of them where this node may not have them, or has not read them yet.
    pub(crate) fn tickets(&self, home: Option<RegionIndex>) -> Arc<TicketKeys> {
        let held = self.held.read().unwrap_or_else(PoisonError::into_inner);
        home.and_then(|region| held.tickets.get(&region).cloned()).unwrap_or_default()
    }

    /// True if this node may lead shards of this region. Who cannot open the key that signs there, whyever, could prove nothing.
    pub(crate) fn may_lead(&self, home: Option<RegionIndex>) -> bool {
        let Some(region) = home else { return true };
        let held = self.held.read().unwrap_or_else(PoisonError::into_inner);
        let opens = held.tickets.get(&region).is_none_or(|keys| keys.present().is_some());
        opens && self.named(region).is_some_and(|named| self.vault.has(&named.name))
    }

    /// Signs with a key of this region's tokens; none if it does not open here.
    pub(crate) fn sign(
        &self,
        home: Option<RegionIndex>,
        (key, sealed): (&RegionKeyId, &[u8]),
        message: &[u8],
    ) -> Option<Signature> {
        let region = &self.named(home?)?.name;
        Some(self.vault.open(Purpose::Token, region, key, sealed)?.signer().sign(message))
    }

    /// Reads the directory anew, for who has met something from a key that is not here: it may be a newer one. False if nobody
    /// answers.
    pub(crate) async fn learn(&self) -> bool {
        let Some(replicas) = self.replicas.get().and_then(Weak::upgrade) else { return false };
        let keys = ask(&replicas).await;
        keys.iter().for_each(|keys| self.take(keys));
        keys.is_some()
    }

    fn named(&self, region: RegionIndex) -> Option<&RegionShards> {
        self.map.regions.get(usize::from(region.0))
    }

    fn regions(&self) -> impl Iterator<Item = (RegionIndex, &RegionShards)> {
        (0u16..).map(RegionIndex).zip(&self.map.regions)
    }

    /// Opens what there is. An older record than the last one has nothing to say.
    fn take(&self, keys: &RegionKeys) {
        let mut held = self.held.write().unwrap_or_else(PoisonError::into_inner);
        if keys.version <= held.version {
            return;
        }
        held.version = keys.version;
        for (region, RegionShards { name, .. }) in self.regions() {
            let Some(signs) = keys.active(Purpose::Ticket, region) else {
                // All were retired. Whoever leads makes others, though it could not open those.
                held.tickets.remove(&region);
                continue;
            };
            let opened = keys.of(Purpose::Ticket, region).filter_map(|key| {
                let secret = self.vault.open(Purpose::Ticket, name, &key.id, &key.sealed)?;
                Some(secret.ticket_key())
            });
            let tickets = TicketKeys::new(Some(signs.id), opened);
            if tickets.present().is_none() && self.vault.has(name) {
                tracing::error!(region = name, "the region's key-encryption key of this node does not open its keys");
            }
            held.tickets.insert(region, Arc::new(tickets));
        }
    }

    /// True if a region whose keys this node may have has none that signs.
    fn is_lacking(&self, keys: &RegionKeys) -> bool {
        let is_without = |region| Purpose::ALL.iter().any(|purpose| keys.active(*purpose, region).is_none());
        self.regions().any(|(region, named)| self.vault.has(&named.name) && is_without(region))
    }

    /// What another key is wanting for, made here. One that never comes into the log is forgotten.
    fn made(&self, keys: &RegionKeys, leads: impl Fn(&RegionShards) -> bool) -> Vec<KeyStep> {
        let led = self.regions().filter(|(region, named)| leads(named) && self.may_lead(Some(*region)));
        let wanting = led.flat_map(|(region, named)| Purpose::ALL.map(|purpose| (purpose, region, &named.name)));
        let made = wanting.filter(|(purpose, region, _)| keys.wants_key(*purpose, *region)).filter_map(
            |(purpose, region, name)| {
                let (id, sealed) = self.vault.make(purpose, name)?;
                Some(KeyStep::Publish { purpose, region, id, sealed })
            },
        );
        made.collect()
    }
}

/// Follows the directory, and does what is due where this node leads; for as long as the node runs.
pub(crate) async fn keep(replicas: Arc<Replicas>, keyring: Arc<Keyring>) {
    let _ = keyring.replicas.set(Arc::downgrade(&replicas));
    loop {
        let keys = read(&replicas).await;
        keyring.take(&keys);
        let leads = |named: &RegionShards| {
            named.shards.first().and_then(|(shard, _)| replicas.replica(*shard)).is_some_and(|replica| replica.leads())
        };
        let steps = keyring.made(&keys, leads).into_iter().chain(turn(&replicas));
        let done = futures::future::join_all(steps.map(|step| propose(&replicas, step)));
        // Whatever was lost is still due the next time.
        let _ = timeout(PERFORM_WITHIN, done).await;
        sleep(if keyring.is_lacking(&keys) { LOOK_SOON } else { Duration::from_millis(TICK_INTERVAL_MS) }).await;
    }
}

/// The keys as this node's replica of the directory has them, however old: after a loss of power they are there before anybody
/// leads. Where there is none, or it is empty yet, as the directory's leader has them.
async fn read(replicas: &Replicas) -> RegionKeys {
    match directory(replicas).and_then(|replica| stored(&replica)) {
        Some((keys, _)) if keys.version > 0 => keys,
        _ => ask(replicas).await.unwrap_or_default(),
    }
}

/// The keys as the directory's leader has them.
async fn ask(replicas: &Replicas) -> Option<RegionKeys> {
    let shard = *replicas.map().directory.first()?;
    let asked = replicas.query(shard, Query::RegionKeys, Consistency::Linearizable);
    match timeout(PERFORM_WITHIN, asked).await.ok()?.ok()?.answer {
        Answer::RegionKeys(keys) => Some(keys),
        _ => None,
    }
}

fn directory(replicas: &Replicas) -> Option<Arc<Replica>> {
    replicas.replica(*replicas.map().directory.first()?)
}

/// With the shard time of what was read.
fn stored(replica: &Replica) -> Option<(RegionKeys, u64)> {
    let read = replica.state.read(|view, live| Ok((view.get(&Key::RegionKeys)?, live.time_ms)));
    match replica.noted(read)? {
        (Some(Record::RegionKeys(keys)), now_ms) => Some((keys, now_ms)),
        (_, now_ms) => Some((RegionKeys::default(), now_ms)),
    }
}

/// A Turn, if this node leads the directory and anything is due.
fn turn(replicas: &Replicas) -> Option<KeyStep> {
    let (keys, now_ms) = directory(replicas).filter(|replica| replica.leads()).and_then(|replica| stored(&replica))?;
    (keys.after(&KeyStep::Turn, now_ms) != keys).then_some(KeyStep::Turn)
}

async fn propose(replicas: &Replicas, step: KeyStep) {
    let Some(shard) = replicas.map().directory.first().copied() else { return };
    let _ = replicas.submit(shard, submission(by_cluster(Command::RegionKeys(step)))).await;
}
