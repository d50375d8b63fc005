//! The region keys that this node can decrypt. [`crate::cluster::region_keys`] keeps them up to date.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};

use kindred_core::cluster::new_region;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::crypto::region_keys::{KeyStep, Purpose, RegionKeys};
use kindred_core::crypto::ticket_keys::TicketKeys;
use kindred_core::id::{RegionIndex, RegionKeyId, ShardId, Signature};
use kindred_core::state::{Key, Record};
use kindred_core::state_machine::query::{Answer, Query};
use kindred_store::engine::Engine;
use kindred_wire::shards::{Consistency, ShardData};
use kindred_wire::token::signing::Vault;
use parking_lot::RwLock;
use tokio::time::timeout;

use crate::error::Error;
use crate::replica::internal::STEP_TIMEOUT;
use crate::state::shard_map::SharedShardMap;
use crate::state::stored::stored_record;

pub(crate) struct Keyring {
    vault: Arc<dyn Vault>,
    map: SharedShardMap,
    cache: RwLock<KeyCache>,
    /// For querying the metadata shard. It is weak, because it leads to the replicas, which own the keyring.
    shards: OnceLock<Weak<dyn ShardData>>,
}

#[derive(Default)]
struct KeyCache {
    /// Version of the `RegionKeys` record.
    version: u64,
    /// The regions that were known at that time. A new region's keys can arrive before the map that names it.
    regions: usize,
    /// Decrypted ticket keys of each region that has an active one.
    tickets: BTreeMap<RegionIndex, Arc<TicketKeys>>,
}

impl Keyring {
    pub(crate) fn new(vault: Arc<dyn Vault>, map: SharedShardMap) -> Arc<Self> {
        Arc::new(Self { vault, map, cache: RwLock::default(), shards: OnceLock::new() })
    }

    /// Lets [`Self::refresh`] read through `shards`.
    pub(crate) fn connect(&self, shards: Weak<dyn ShardData>) {
        let _ = self.shards.set(shards);
    }

    /// The region's ticket keys. Empty if this node cannot decrypt them or has not loaded them yet.
    pub(crate) fn tickets(&self, home: Option<RegionIndex>) -> Arc<TicketKeys> {
        let cache = self.cache.read();
        home.and_then(|region| cache.tickets.get(&region).cloned()).unwrap_or_default()
    }

    /// Whether this node may lead the region's shards, which requires decrypting its active key.
    pub(crate) fn may_lead(&self, home: Option<RegionIndex>) -> bool {
        let Some(region) = home else { return true };
        let cache = self.cache.read();
        let decrypts = cache.tickets.get(&region).is_none_or(|keys| keys.active().is_some());
        decrypts && self.map.latest().region_name(region).is_some_and(|name| self.vault.has_region(name))
    }

    /// Names a region for which this node has a different key-encryption key than the cluster, if there is one.
    pub(crate) fn undecryptable_reason(&self) -> Option<String> {
        let is_wrong = |region, name: &str| self.vault.has_region(name) && !self.may_lead(Some(region));
        let map = self.map.latest();
        let (_, name) = regions(&map).find(|(region, name)| is_wrong(*region, name))?;
        Some(format!(
            "cluster.key_encryption_key cannot decrypt the keys of region {name}; use the key file and the order of \
             cluster.regions that the cluster was created with"
        ))
    }

    /// Signs with one of the region's token keys. `None` if this node cannot decrypt it.
    pub(crate) fn sign(
        &self,
        home: Option<RegionIndex>,
        key: &RegionKeyId,
        sealed: &[u8],
        message: &[u8],
    ) -> Option<Signature> {
        let map = self.map.latest();
        let region = map.region_name(home?)?;
        Some(self.vault.decrypt(Purpose::Token, region, key, sealed)?.signer().sign(message))
    }

    /// Reloads the keys from the metadata shard's leader, in case an unknown key is new. False if it is unreachable.
    pub(crate) async fn refresh(&self) -> bool {
        let Some(shards) = self.shards.get().and_then(Weak::upgrade) else { return false };
        let keys = fetch_from_leader(shards.as_ref()).await;
        keys.iter().for_each(|keys| self.load(keys));
        keys.is_some()
    }

    /// Decrypts and caches the ticket keys, unless the record is not newer than the cached one.
    pub(crate) fn load(&self, keys: &RegionKeys) {
        let mut cache = self.cache.write();
        let map = self.map.latest();
        let known = map.region_names().count();
        if (keys.version, known) <= (cache.version, cache.regions) {
            return;
        }
        cache.version = keys.version;
        cache.regions = known;
        for (region, name) in regions(&map) {
            let Some(active) = keys.active(Purpose::Ticket, region) else {
                // All keys were retired. Any leader can generate new ones, even if it could not decrypt the old.
                cache.tickets.remove(&region);
                continue;
            };
            let opened = keys.of(Purpose::Ticket, region).filter_map(|key| {
                let secret = self.vault.decrypt(Purpose::Ticket, name, &key.id, &key.encrypted)?;
                Some(secret.ticket_key())
            });
            let tickets = TicketKeys::new(Some(active.id), opened);
            if tickets.active().is_none() && self.vault.has_region(name) {
                tracing::error!(region = name, "cannot decrypt the region's keys with this node's key-encryption key");
            }
            cache.tickets.insert(region, Arc::new(tickets));
        }
    }

    /// Whether any region lacks an active key. Only regions whose key-encryption key this node holds are checked.
    pub(crate) fn lacks_active_key(&self, keys: &RegionKeys) -> bool {
        let lacks_key = |region| Purpose::ALL.iter().any(|purpose| keys.active(*purpose, region).is_none());
        regions(&self.map.latest()).any(|(region, name)| self.vault.has_region(name) && lacks_key(region))
    }

    /// Generates the keys that the regions led by this node need. A key that is never committed is discarded.
    pub(crate) fn generate_missing(&self, keys: &RegionKeys, leads: impl Fn(ShardId) -> bool) -> Vec<KeyStep> {
        let map = self.map.latest();
        let led = regions(&map)
            .filter(|(region, _)| map.first_shard(*region).is_some_and(&leads) && self.may_lead(Some(*region)));
        let candidates = led.flat_map(|(region, name)| Purpose::ALL.map(|purpose| (purpose, region, name)));
        let generated = candidates.filter(|(purpose, region, _)| keys.needs_key(*purpose, *region)).filter_map(
            |(purpose, region, name)| {
                let (id, encrypted) = self.vault.generate(purpose, name)?;
                Some(KeyStep::Publish { purpose, region, id, encrypted })
            },
        );
        generated.collect()
    }
}

fn regions(map: &ShardMap) -> impl Iterator<Item = (RegionIndex, &str)> {
    (0..).map(RegionIndex).zip(map.region_names())
}

pub(crate) async fn fetch_from_leader(shards: &dyn ShardData) -> Option<RegionKeys> {
    let shard = shards.map().metadata_shard()?;
    let query = shards.query(shard, Query::RegionKeys, Consistency::Linearizable);
    match timeout(STEP_TIMEOUT, query).await.ok()?.ok()?.answer {
        Answer::RegionKeys(keys) => Some(keys),
        _ => None,
    }
}

/// The region keys in a stopped node's copy of the metadata shard. `None` if that has none.
pub(crate) fn stored_keyring(
    engine: &dyn Engine,
    map: &ShardMap,
    vault: Arc<dyn Vault>,
) -> Result<Option<Arc<Keyring>>, Error> {
    let Some(Record::RegionKeys(keys)) = stored_record(engine, map, &Key::RegionKeys)? else { return Ok(None) };
    let latest = match stored_record(engine, map, &Key::Map)? {
        Some(Record::Map(stored)) if new_region::has_any(&stored) => *stored,
        _ => map.clone(),
    };
    let keyring = Keyring::new(vault, SharedShardMap::new(latest));
    keyring.load(&keys);
    Ok(Some(keyring))
}
