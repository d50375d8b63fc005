//! Tracks the gateways subscribed to this node's revocation feed and the log positions they have acknowledged.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kindred_core::id::ShardId;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

/// Maximum number of open subscriptions per node.
pub const SUBSCRIBERS_MAX: usize = 4_096;

/// How long a closed subscription still counts. The gateway is probably reconnecting, and meanwhile it keeps accepting
/// sessions whose revocation it has not received.
const RECONNECT_GRACE: Duration = Duration::from_secs(10);
/// How long after startup a node assumes that earlier subscribers may still reconnect.
const STARTUP_GRACE: Duration = Duration::from_secs(5);
/// Minimum interval between checks for one waiting query, since acknowledgements can arrive continuously.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Identifies a gateway across streams and nodes.
pub type GatewayId = [u8; 16];

/// A position in a shard's log. Later positions compare greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition {
    /// The cluster's generation number, incremented by each disaster recovery that lost acknowledged writes.
    pub incarnation: u64,
    pub log_index: u64,
}

/// Asks which subscribers of a shard have acknowledged a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AckQuery {
    pub shard: ShardId,
    pub position: LogPosition,
    /// Wait until more than this many streams have acknowledged. `None` returns immediately.
    pub more_than: Option<u32>,
    pub timeout_ms: u64,
}

/// Each subscribed gateway and whether it has acknowledged the position. A gateway appears once per stream.
pub type AckReport = Vec<(GatewayId, bool)>;

/// The number of gateways in `report` that have applied the revocation.
pub fn count_acked(report: &AckReport) -> u32 {
    u32::try_from(report.iter().filter(|(_, has_applied)| *has_applied).count()).unwrap_or(u32::MAX)
}

/// The open streams of this node's revocation feed, with each gateway's acknowledgements.
pub struct Subscribers {
    started_at: Instant,
    streams: Mutex<Streams>,
    changed: watch::Sender<()>,
}

impl Default for Subscribers {
    fn default() -> Self {
        Self { started_at: Instant::now(), streams: Mutex::default(), changed: watch::Sender::default() }
    }
}

#[derive(Default)]
struct Streams {
    next: u64,
    all: BTreeMap<u64, Stream>,
}

struct Stream {
    gateway: GatewayId,
    /// When the stream closed, or `None` while it is open.
    ended_at: Option<Instant>,
    applied: BTreeMap<ShardId, LogPosition>,
    /// True if the gateway subscribed to all shards. It then counts as not having acknowledged any newer shard.
    all_shards: bool,
}

/// Keeps one gateway stream registered until dropped.
pub struct Subscription {
    subscribers: Arc<Subscribers>,
    stream_id: u64,
}

impl Subscribers {
    /// Registers a stream for `shards`. `all_shards` means that the gateway asked for all shards instead of naming
    /// them. Returns `None` if the node is at its subscription limit.
    pub fn subscribe(
        self: &Arc<Self>,
        gateway: GatewayId,
        shards: &[ShardId],
        all_shards: bool,
    ) -> Option<Subscription> {
        let mut streams = self.streams.lock();
        streams.all.retain(|_, stream| stream.is_counted() && (stream.ended_at.is_none() || stream.gateway != gateway));
        if streams.all.values().filter(|stream| stream.ended_at.is_none()).count() >= SUBSCRIBERS_MAX {
            return None;
        }
        let stream_id = streams.next;
        streams.next += 1;
        let applied = shards.iter().map(|shard| (*shard, LogPosition::default())).collect();
        streams.all.insert(stream_id, Stream { gateway, ended_at: None, applied, all_shards });
        Some(Subscription { subscribers: self.clone(), stream_id })
    }

    /// Answers `query` for this node's subscribers.
    pub async fn acks(&self, query: AckQuery) -> AckReport {
        let mut changed = self.changed.subscribe();
        let more = async {
            loop {
                let report = self.report(&query);
                if query.more_than.is_none_or(|known| count_acked(&report) > known) || changed.changed().await.is_err()
                {
                    return report;
                }
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(Duration::from_millis(query.timeout_ms), more).await.unwrap_or_else(|_| self.report(&query))
    }

    fn report(&self, query: &AckQuery) -> AckReport {
        let streams = self.streams.lock();
        let status_of = |stream: &Stream| match stream.applied.get(&query.shard) {
            Some(applied) => Some((stream.gateway, *applied >= query.position)),
            None => stream.all_shards.then_some((stream.gateway, false)),
        };
        streams.all.values().filter(|stream| stream.is_counted()).filter_map(status_of).collect()
    }

    /// Returns true shortly after startup, while unknown gateways may still be reconnecting.
    pub fn is_starting(&self) -> bool {
        self.started_at.elapsed() < STARTUP_GRACE
    }
}

impl Stream {
    fn is_counted(&self) -> bool {
        self.ended_at.is_none_or(|at| at.elapsed() < RECONNECT_GRACE)
    }
}

impl Subscription {
    /// Records that the gateway has applied `shard` up to `position`. Returns false if it is not subscribed to that
    /// shard.
    pub fn acknowledge(&self, shard: ShardId, position: LogPosition) -> bool {
        let mut streams = self.subscribers.streams.lock();
        let applied = streams.all.get_mut(&self.stream_id).and_then(|stream| stream.applied.get_mut(&shard));
        let Some(applied) = applied else { return false };
        if position > *applied {
            *applied = position;
            drop(streams);
            self.subscribers.changed.send_replace(());
        }
        true
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        if let Some(stream) = self.subscribers.streams.lock().all.get_mut(&self.stream_id) {
            stream.ended_at = Some(Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARD: ShardId = ShardId(100);

    fn at(log_index: u64) -> LogPosition {
        LogPosition { incarnation: 0, log_index }
    }

    fn ack_query(more_than: Option<u32>, timeout_ms: u64) -> AckQuery {
        AckQuery { shard: SHARD, position: at(7), more_than, timeout_ms }
    }

    #[tokio::test(start_paused = true)]
    async fn query_waits_for_next_ack() {
        let subscribers = Arc::<Subscribers>::default();
        let first = subscribers.subscribe([1; 16], &[SHARD], false).unwrap();
        let second = subscribers.subscribe([2; 16], &[SHARD], false).unwrap();
        let _elsewhere = subscribers.subscribe([3; 16], &[ShardId(200)], false).unwrap();
        assert!(first.acknowledge(SHARD, at(7)));
        assert!(!first.acknowledge(ShardId(200), at(9)), "not subscribed to that shard");
        assert_eq!(subscribers.acks(ack_query(None, 60_000)).await, [([1; 16], true), ([2; 16], false)]);
        let shared = subscribers.clone();
        let waiting = tokio::spawn(async move { shared.acks(ack_query(Some(1), 60_000)).await });
        tokio::task::yield_now().await;
        second.acknowledge(SHARD, at(6));
        sleep(2 * POLL_INTERVAL).await;
        assert!(!waiting.is_finished(), "position not reached yet");
        second.acknowledge(SHARD, at(8));
        assert_eq!(count_acked(&waiting.await.unwrap()), 2);
        assert_eq!(count_acked(&subscribers.acks(ack_query(Some(2), 0)).await), 2, "the query returns on timeout");
        drop(first);
        assert_eq!(
            subscribers.acks(ack_query(None, 60_000)).await.len(),
            2,
            "a closed subscription still counts during the grace period"
        );
        sleep(RECONNECT_GRACE).await;
        assert_eq!(subscribers.acks(ack_query(None, 60_000)).await, [([2; 16], true)]);
    }

    #[tokio::test]
    async fn all_shards_subscriber_counts_for_new_shard() {
        let subscribers = Arc::new(Subscribers::default());
        let _subscription = subscribers.subscribe([1; 16], &[SHARD], true);
        let query =
            AckQuery { shard: ShardId(10_000), position: LogPosition::default(), more_than: None, timeout_ms: 0 };
        assert_eq!(subscribers.acks(query).await, [([1; 16], false)]);
    }
}
