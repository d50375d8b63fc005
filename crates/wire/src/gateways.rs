//! Who follows the revocations, and what each has applied: what a node knows of its own callers, and may ask of others.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kindred_core::id::ShardId;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// Gateways that one node serves at once.
pub const GATEWAYS_MAX: usize = 4_096;

/// A gateway whose stream has ended counts for so long as one that has not heard: it is on its way to another node, or back,
/// and goes on taking who has ended.
const LINGERS: Duration = Duration::from_secs(10);
/// A node that has just started does not know who followed it before.
const BEGINS: Duration = Duration::from_secs(5);
/// Between two looks for one caller: in a busy second something changes all the time.
const PAUSE: Duration = Duration::from_millis(5);

/// What a gateway is counted as, on whatever stream of whatever node.
pub type GatewayId = [u8; 16];

/// A place in the log of a shard; later ones are greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Place {
    /// Raised by a recovery that lost what had been acknowledged.
    pub incarnation: u64,
    /// Log index.
    pub log_index: u64,
}

/// Who of those that follow this shard has got so far?
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Asked {
    /// The shard.
    pub shard: ShardId,
    /// How far.
    pub place: Place,
    /// The answer may wait until more streams than this have; none if it is wanted at once.
    pub more_than: Option<u32>,
    /// It comes after this long in any case, in ms.
    pub within_ms: u64,
}

/// The gateways that follow a shard, and whether each has got so far. One of many streams is here as often.
pub type Heard = Vec<(GatewayId, bool)>;

/// Streams that have got so far.
pub fn reached(heard: &Heard) -> u32 {
    u32::try_from(heard.iter().filter(|(_, has_applied)| *has_applied).count()).unwrap_or(u32::MAX)
}

/// The gateways that follow at this node.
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
    /// None while it is open.
    ended_at: Option<Instant>,
    applied: BTreeMap<ShardId, Place>,
    /// It follows whatever shards there are, and has applied nothing of one that is newer than the stream.
    is_of_all: bool,
}

/// One stream of a gateway, for as long as this is kept.
pub struct Seat {
    gateways: Arc<Gateways>,
    number: u64,
}

impl Gateways {
    fn lock(&self) -> MutexGuard<'_, Streams> {
        self.streams.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// A gateway begins to follow these shards, which it has named or which are all; none if there is no room for it.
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

    /// Answers for this node.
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

    /// True while gateways may be on their way back that nobody here knows of.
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
    /// The gateway has applied what lies up to here. False if it does not follow this shard.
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
        assert!(!first.applied(ShardId(200), at(9)), "it does not follow that shard");
        assert_eq!(gateways.heard(asked(None, 60_000)).await, [([1; 16], true), ([2; 16], false)]);
        let asks = gateways.clone();
        let waiting = tokio::spawn(async move { asks.heard(asked(Some(1), 60_000)).await });
        tokio::task::yield_now().await;
        second.applied(SHARD, at(6));
        sleep(2 * PAUSE).await;
        assert!(!waiting.is_finished(), "not far enough");
        second.applied(SHARD, at(8));
        assert_eq!(reached(&waiting.await.unwrap()), 2);
        assert_eq!(reached(&gateways.heard(asked(Some(2), 0)).await), 2, "in the end it is answered anyway");
        drop(first);
        assert_eq!(gateways.heard(asked(None, 60_000)).await.len(), 2, "it may be on its way to another node");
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
