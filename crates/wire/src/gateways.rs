//! Tracks the gateways subscribed to this node's revocation feed and the log positions they have acknowledged.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use kindred_core::id::ShardId;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// Maximum number of open subscriptions per node.
pub const GATEWAYS_MAX: usize = 4_096;

/// How long a closed subscription still counts. The gateway is probably reconnecting, and meanwhile it keeps accepting
/// sessions whose revocation it has not received.
const LINGERS: Duration = Duration::from_secs(10);
/// How long after startup a node assumes that earlier subscribers may still reconnect.
const BEGINS: Duration = Duration::from_secs(5);
/// Minimum interval between checks for one waiting query, since acknowledgements can arrive continuously.
const PAUSE: Duration = Duration::from_millis(5);

/// Identifies a gateway across streams and nodes.
pub type GatewayId = [u8; 16];

/// A position in a shard's log. Later positions compare greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// Incremented by a recovery that lost acknowledged writes.
    pub incarnation: u64,
    pub log_index: u64,
}

/// Asks which subscribers of a shard have acknowledged a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Asked {
    pub shard: ShardId,
    pub place: Place,
    /// Wait until more than this many streams have acknowledged. `None` returns immediately.
    pub more_than: Option<u32>,
    /// Maximum wait.
    pub within_ms: u64,
}

/// Each subscribed gateway and whether it has acknowledged the position. A gateway appears once per stream.
pub type Heard = Vec<(GatewayId, bool)>;

/// Counts the streams that have acknowledged the position.
pub fn reached(heard: &Heard) -> u32 {
    u32::try_from(heard.iter().filter(|(_, has_applied)| *has_applied).count()).unwrap_or(u32::MAX)
}

/// The gateways subscribed at this node.
pub struct Gateways {
    began_at: Instant,
    streams: Mutex<Streams>,
    changed: watch::Sender<()>,
}

impl Default for Gateways {
    fn default() -> Self {
        Self { began_at: Instant::now(), streams: Mutex::default(), changed: watch::Sender::default() }
    }
}

#[derive(Default)]
struct Streams {
    next: u64,
    all: BTreeMap<u64, Stream>,
}

struct Stream {
    gateway: GatewayId,
    /// `None` while the stream is open.
    ended_at: Option<Instant>,
    applied: BTreeMap<ShardId, Place>,
    /// Subscribed to all shards. For a shard created after the stream opened, it counts as not having acknowledged.
    is_of_all: bool,
}

/// Keeps one gateway stream registered until dropped.
pub struct Seat {
    gateways: Arc<Gateways>,
    number: u64,
}

impl Gateways {
    fn lock(&self) -> MutexGuard<'_, Streams> {
        self.streams.lock()
    }

    /// Registers a stream for `shards`. `all_shards` means that the gateway asked for all shards instead of naming
    /// them. Returns `None` if the node is at its subscription limit.
    pub fn enter(self: &Arc<Self>, gateway: GatewayId, shards: &[ShardId], is_of_all: bool) -> Option<Seat> {
        let mut streams = self.lock();
        streams.all.retain(|_, stream| stream.counts() && (stream.ended_at.is_none() || stream.gateway != gateway));
        if streams.all.values().filter(|stream| stream.ended_at.is_none()).count() >= GATEWAYS_MAX {
            return None;
        }
        let number = streams.next;
        streams.next += 1;
        let applied = shards.iter().map(|shard| (*shard, Place::default())).collect();
        streams.all.insert(number, Stream { gateway, ended_at: None, applied, is_of_all });
        Some(Seat { gateways: self.clone(), number })
    }

    /// Answers `query` for this node's subscribers.
    pub async fn heard(&self, asked: Asked) -> Heard {
        let mut changed = self.changed.subscribe();
        let more = async {
            loop {
                let heard = self.look(&asked);
                if asked.more_than.is_none_or(|known| reached(&heard) > known) || changed.changed().await.is_err() {
                    return heard;
                }
                sleep(PAUSE).await;
            }
        };
        timeout(Duration::from_millis(asked.within_ms), more).await.unwrap_or_else(|_| self.look(&asked))
    }

    fn look(&self, asked: &Asked) -> Heard {
        let streams = self.lock();
        let follows = |stream: &Stream| match stream.applied.get(&asked.shard) {
            Some(applied) => Some((stream.gateway, *applied >= asked.place)),
            None => stream.is_of_all.then_some((stream.gateway, false)),
        };
        streams.all.values().filter(|stream| stream.counts()).filter_map(follows).collect()
    }

    /// Returns true shortly after startup, while unknown gateways may still be reconnecting.
    pub fn is_new(&self) -> bool {
        self.began_at.elapsed() < BEGINS
    }
}

impl Stream {
    fn counts(&self) -> bool {
        self.ended_at.is_none_or(|at| at.elapsed() < LINGERS)
    }
}

impl Seat {
    /// Records that the gateway has applied `shard` up to `position`. Returns false if it is not subscribed to that
    /// shard.
    pub fn applied(&self, shard: ShardId, place: Place) -> bool {
        let mut streams = self.gateways.lock();
        let applied = streams.all.get_mut(&self.number).and_then(|stream| stream.applied.get_mut(&shard));
        let Some(applied) = applied else { return false };
        if place > *applied {
            *applied = place;
            drop(streams);
            self.gateways.changed.send_replace(());
        }
        true
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        if let Some(stream) = self.gateways.lock().all.get_mut(&self.number) {
            stream.ended_at = Some(Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId(100);

    fn at(log_index: u64) -> Place {
        Place { incarnation: 0, log_index }
    }

    fn asked(more_than: Option<u32>, within_ms: u64) -> Asked {
        Asked { shard: SHARD, place: at(7), more_than, within_ms }
    }

    #[tokio::test(start_paused = true)]
    async fn whoever_asks_for_more_is_answered_when_one_more_has_applied_it() {
        let gateways = Arc::<Gateways>::default();
        let (first, second) =
            (gateways.enter([1; 16], &[SHARD], false).unwrap(), gateways.enter([2; 16], &[SHARD], false).unwrap());
        let _elsewhere = gateways.enter([3; 16], &[ShardId(200)], false).unwrap();
        assert!(first.applied(SHARD, at(7)));
        assert!(!first.applied(ShardId(200), at(9)), "not subscribed to that shard");
        assert_eq!(gateways.heard(asked(None, 60_000)).await, [([1; 16], true), ([2; 16], false)]);
        let asks = gateways.clone();
        let waiting = tokio::spawn(async move { asks.heard(asked(Some(1), 60_000)).await });
        tokio::task::yield_now().await;
        second.applied(SHARD, at(6));
        sleep(2 * PAUSE).await;
        assert!(!waiting.is_finished(), "position not reached yet");
        second.applied(SHARD, at(8));
        assert_eq!(reached(&waiting.await.unwrap()), 2);
        assert_eq!(reached(&gateways.heard(asked(Some(2), 0)).await), 2, "the query returns on timeout");
        drop(first);
        assert_eq!(gateways.heard(asked(None, 60_000)).await.len(), 2, "a closed subscription still counts during the grace period");
        sleep(LINGERS).await;
        assert_eq!(gateways.heard(asked(None, 60_000)).await, [([2; 16], true)]);
    }

    #[tokio::test]
    async fn who_follows_all_shards_is_waited_for_in_one_that_is_newer_than_its_stream() {
        let gateways = Arc::new(Gateways::default());
        let _seat = gateways.enter([1; 16], &[SHARD], true);
        let asked = Asked { shard: ShardId(10_000), place: Place::default(), more_than: None, within_ms: 0 };
        assert_eq!(gateways.heard(asked).await, [([1; 16], false)]);
    }
}
