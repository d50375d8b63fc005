//! Turns the replies of one `Watches/Relay` stream into heartbeats. The public gateway and the simulator both run it.
//!
//! It has no clock and no timer: only a message from the node causes a heartbeat, so a silent node causes none.
//!
//! **Invariant:** a heartbeat repeats the state that the node reported after the watch's latest event, and is written
//! only for a message that confirms that state (I59).

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kindred_core::mutant;

use crate::convert::raw;
use crate::pb::edge::v1 as pb;
use crate::pb::edge::v1::multiplex_event::Step;
use crate::pb::session::v1::watch_account_reply::Event;
use crate::pb::session::v1::{Heartbeat, WatchAccountReply};

/// The time between the heartbeats that a device expects.
pub const HEARTBEAT_MS: u64 = 30_000;
/// The time between a stream's freshness messages. The heartbeats of that long are written together.
pub const FRESHNESS_INTERVAL_MS: u64 = 250;
/// The longest time between a watch's own reads while its shard is not fresh.
pub const POLL_INTERVAL_MS: u64 = 5_000;

/// A heartbeat to send after the events of the same reply.
#[derive(Debug)]
#[non_exhaustive]
pub struct DueHeartbeat {
    /// The watch.
    pub id: u64,
    /// The message for the device.
    pub reply: WatchAccountReply,
    /// As `MultiplexEvent.token_trusted`.
    pub is_token_trusted: bool,
}

/// The account watches of one stream.
pub struct Heartbeats {
    interval_ms: u64,
    watches: BTreeMap<u64, Watch>,
    /// The due time and id of each watch that has started.
    schedule: BTreeSet<(u64, u64)>,
    trusted_token_keys: Vec<String>,
}

struct Watch {
    token_key: Box<str>,
    /// In the stream's time. Until the watch starts, it counts from that start.
    due_ms: u64,
    idle: Option<Idle>,
}

struct Idle {
    shard: u32,
    set_version: u64,
    set_digest: Box<[u8]>,
}

impl Heartbeats {
    /// While its shard is fresh, a watch gets a heartbeat at least every `interval_ms`.
    pub fn new(interval_ms: u64) -> Self {
        Self { interval_ms, watches: BTreeMap::new(), schedule: BTreeSet::new(), trusted_token_keys: Vec::new() }
    }

    /// Adds a watch whose start is about to be sent.
    pub fn add(&mut self, id: u64, start: &pb::StartAccountWatch) {
        let due_ms = self.interval_ms.saturating_sub(start.since_heartbeat_ms);
        self.watches.insert(id, Watch { token_key: start.token_key.as_str().into(), due_ms, idle: None });
    }

    /// Forgets a cancelled watch.
    pub fn remove(&mut self, id: u64) {
        if let Some(watch) = self.watches.remove(&id) {
            self.schedule.remove(&(watch.due_ms, id));
        }
    }

    /// Call this for every reply of the stream, in order.
    pub fn apply(&mut self, reply: &pb::RelayReply) -> Vec<DueHeartbeat> {
        let now_ms = reply.elapsed_ms;
        reply.events.iter().for_each(|event| self.apply_event(event, now_ms));
        // A heartbeat is written at the last opportunity before it is due.
        let mut confirmed = BTreeMap::new();
        for idle in &reply.idle {
            let Some(watch) = self.watches.get_mut(&idle.id) else { continue };
            let set_digest = idle.set_digest[..].into();
            watch.idle = Some(Idle { shard: idle.shard, set_version: idle.set_version, set_digest });
            if watch.due_ms < now_ms.saturating_add(POLL_INTERVAL_MS) {
                confirmed.extend(idle.confirmed.as_ref().map(|shard| (idle.id, shard.nonce.clone())));
            }
        }
        if let Some(freshness) = &reply.freshness {
            self.trusted_token_keys.clone_from(&freshness.trusted_token_keys);
            let due = self.schedule.range(..(now_ms.saturating_add(FRESHNESS_INTERVAL_MS), 0));
            confirmed.extend(due.filter_map(|(_, id)| Some((*id, self.nonce_if_covered(*id, freshness)?))));
        }
        confirmed.into_iter().filter_map(|(id, nonce)| self.write(id, nonce, now_ms)).collect()
    }

    fn apply_event(&mut self, event: &pb::MultiplexEvent, now_ms: u64) {
        let Some(watch) = self.watches.get_mut(&event.id) else { return };
        match event.step {
            Some(Step::Started(_)) => {
                watch.due_ms = watch.due_ms.saturating_add(now_ms);
                self.schedule.insert((watch.due_ms, event.id));
            }
            Some(Step::Reply(_)) | None => watch.idle = None,
            Some(Step::Ended(_)) => self.remove(event.id),
        }
    }

    fn nonce_if_covered(&self, id: u64, freshness: &pb::WatchFreshness) -> Option<Bytes> {
        let idle = self.watches.get(&id)?.idle.as_ref()?;
        mutant! { if crate::mutants::ignores_freshness() { return Some(Bytes::new()) } }
        let shard = freshness.shards.iter().find(|fresh| fresh.shard == idle.shard)?;
        freshness.reading.binary_search(&id).is_err().then(|| shard.nonce.clone())
    }

    fn write(&mut self, id: u64, nonce: Bytes, now_ms: u64) -> Option<DueHeartbeat> {
        let watch = self.watches.get_mut(&id)?;
        let idle = watch.idle.as_ref()?;
        let heartbeat = Heartbeat { set_version: idle.set_version, set_digest: raw(&idle.set_digest), nonce };
        self.schedule.remove(&(watch.due_ms, id));
        watch.due_ms = now_ms.saturating_add(self.interval_ms);
        self.schedule.insert((watch.due_ms, id));
        let is_token_trusted = self.trusted_token_keys.iter().any(|key| **key == *watch.token_key);
        Some(DueHeartbeat {
            id,
            reply: WatchAccountReply { event: Some(Event::Heartbeat(heartbeat)) },
            is_token_trusted,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NONE: [u64; 0] = [];

    fn event(id: u64, step: fn(Bytes) -> Step) -> pb::RelayReply {
        let events = vec![pb::MultiplexEvent { id, step: Some(step(Bytes::new())), token_trusted: false }];
        pb::RelayReply { events, ..Default::default() }
    }

    fn idle(id: u64, shard: u32, confirmed: Option<pb::FreshShard>) -> pb::RelayReply {
        pb::RelayReply {
            idle: vec![pb::IdleWatch { id, shard, confirmed, ..Default::default() }],
            ..Default::default()
        }
    }

    fn fresh(shards: &[u32], reading: &[u64]) -> pb::RelayReply {
        let shards = shards.iter().map(|shard| pb::FreshShard { shard: *shard, nonce: Bytes::new() }).collect();
        let freshness = Some(pb::WatchFreshness { shards, reading: reading.to_vec(), ..Default::default() });
        pb::RelayReply { freshness, ..Default::default() }
    }

    fn due(heartbeats: &mut Heartbeats, elapsed_ms: u64, reply: pb::RelayReply) -> Vec<u64> {
        heartbeats.apply(&pb::RelayReply { elapsed_ms, ..reply }).iter().map(|due| due.id).collect()
    }

    /// Watch 1 is new and in shard 100. Watch 2 is in shard 200, and has resumed 10 s after a heartbeat.
    fn two_watches() -> Heartbeats {
        let mut heartbeats = Heartbeats::new(HEARTBEAT_MS);
        for (id, shard, since_heartbeat_ms) in [(1, 100, 0), (2, 200, 10_000)] {
            heartbeats.add(id, &pb::StartAccountWatch { since_heartbeat_ms, ..Default::default() });
            due(&mut heartbeats, 1_000, event(id, Step::Started));
            due(&mut heartbeats, 1_000, idle(id, shard, None));
        }
        heartbeats
    }

    #[test]
    fn each_watch_keeps_its_own_rhythm_until_it_ends() {
        let mut heartbeats = two_watches();
        let at = |ms| Some((ms, due(&mut heartbeats, ms, fresh(&[100, 200], &[])).pop()?));
        let written: Vec<_> = (1_000..70_000).step_by(250).filter_map(at).collect();
        assert_eq!(written, [(21_000, 2), (31_000, 1), (51_000, 2), (61_000, 1)]);
        heartbeats.remove(1);
        due(&mut heartbeats, 70_000, event(2, Step::Ended));
        assert!(heartbeats.watches.is_empty() && heartbeats.schedule.is_empty());
    }

    #[test]
    fn freshness_covers_only_the_idle_watches_of_its_shards() {
        let mut heartbeats = two_watches();
        assert_eq!(due(&mut heartbeats, 40_000, fresh(&[100], &[1])), NONE);
        assert_eq!(due(&mut heartbeats, 40_000, event(1, Step::Reply)), NONE);
        assert_eq!(due(&mut heartbeats, 40_000, fresh(&[100], &[])), NONE);
        // The account has moved.
        assert_eq!(due(&mut heartbeats, 40_000, idle(1, 300, None)), NONE);
        assert_eq!(due(&mut heartbeats, 40_000, fresh(&[100, 200], &[])), [2]);
        assert_eq!(due(&mut heartbeats, 40_000, fresh(&[200, 300], &[])), [1]);
    }

    #[test]
    fn the_last_poll_before_a_heartbeat_is_due_causes_it() {
        let mut heartbeats = two_watches();
        let poll = |ms| due(&mut heartbeats, ms, idle(1, 100, Some(pb::FreshShard::default()))).len();
        assert_eq!([22_000, 27_000, 32_000].map(poll), [0, 1, 0]);
    }
}
