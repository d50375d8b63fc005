//! Chooses the segments that are counted by name, in constant memory.
//!
//! This is TinyLFU's admission rule. A count-min sketch estimates how busy every segment has been lately, tracked or
//! not, and a newcomer replaces a tracked segment only if it is busier. Strings that appear once therefore displace
//! only each other, while a real new version accumulates weight until it gets in.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;

use super::SegmentKey;

const ROWS: usize = 4;
const COLUMNS: usize = 4_096;
/// All estimates are halved this often, so that past traffic loses its place.
const HALF_LIFE_MS: u64 = 60_000;

pub(super) enum Admission {
    Tracked(Arc<SegmentKey>),
    Replaced { added: Arc<SegmentKey>, evicted: Arc<SegmentKey> },
    Untracked,
}

pub(super) struct HeavyHitters<const TRACKED_MAX: usize> {
    sketch: Vec<u32>,
    /// The number of half-lives since time 0 at the last decay.
    epoch: u64,
    /// The tracked segments, with their hashes.
    tracked: BTreeMap<Arc<SegmentKey>, u64>,
    /// The same segments, in the order in which newcomers challenge them.
    ring: Vec<Arc<SegmentKey>>,
    hand: usize,
}

impl<const TRACKED_MAX: usize> Default for HeavyHitters<TRACKED_MAX> {
    fn default() -> Self {
        Self { sketch: vec![0; ROWS * COLUMNS], epoch: 0, tracked: BTreeMap::new(), ring: Vec::new(), hand: 0 }
    }
}

impl<const TRACKED_MAX: usize> HeavyHitters<TRACKED_MAX> {
    /// Adds `weight` to the segment's estimate and decides whether it is tracked.
    pub(super) fn offer(&mut self, now_ms: u64, key: &SegmentKey, weight: u32) -> Admission {
        self.decay(now_ms / HALF_LIFE_MS);
        if let Some((key, hash)) = self.tracked.get_key_value(key).map(|(key, hash)| (key.clone(), *hash)) {
            self.add(hash, weight);
            return Admission::Tracked(key);
        }
        let mut hasher = DefaultHasher::new();
        key.hash(&mut hasher);
        let hash = hasher.finish();
        let estimate = self.add(hash, weight);
        if self.ring.len() < TRACKED_MAX {
            let added = self.track(key, hash);
            self.ring.push(added.clone());
            return Admission::Tracked(added);
        }
        self.hand = (self.hand + 1) % self.ring.len();
        if self.tracked.get(&self.ring[self.hand]).is_some_and(|rival| self.estimate(*rival) >= estimate) {
            return Admission::Untracked;
        }
        let added = self.track(key, hash);
        let evicted = std::mem::replace(&mut self.ring[self.hand], added.clone());
        self.tracked.remove(&evicted);
        Admission::Replaced { added, evicted }
    }

    fn track(&mut self, key: &SegmentKey, hash: u64) -> Arc<SegmentKey> {
        let key = Arc::new(key.clone());
        self.tracked.insert(key.clone(), hash);
        key
    }

    fn decay(&mut self, epoch: u64) {
        if epoch > self.epoch {
            let halvings = (epoch - self.epoch).min(31);
            self.sketch.iter_mut().for_each(|counter| *counter >>= halvings);
            self.epoch = epoch;
        }
    }

    fn estimate(&self, hash: u64) -> u32 {
        cells(hash).into_iter().map(|cell| self.sketch[cell]).min().unwrap_or_default()
    }

    /// A conservative update: no counter rises above the new estimate, which keeps the noise of a flood low.
    fn add(&mut self, hash: u64, weight: u32) -> u32 {
        let estimate = self.estimate(hash).saturating_add(weight);
        for cell in cells(hash) {
            self.sketch[cell] = self.sketch[cell].max(estimate);
        }
        estimate
    }
}

fn cells(hash: u64) -> [usize; ROWS] {
    std::array::from_fn(|row| row * COLUMNS + (hash >> (16 * row)) as usize % COLUMNS)
}
