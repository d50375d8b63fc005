//! The aggregates that a replica's latest entries touched, for the watchers on nodes that lack the shard. Also the
//! payloads of KIND_CHANGES. The other side is [`crate::routing::changes`].
//!
//! **Invariant:** a reply lists every change after the poll's cursor, or says that anything may have changed.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use kindred_core::crypto::canonical::sha256;
use kindred_core::outcome::Aggregate;
use parking_lot::Mutex;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::base::codec::{Compact, Malformed, compact_struct, read_list, write_list};

/// How long a poll waits if nothing that it wants changes.
pub(crate) const LONG_POLL_WAIT: Duration = Duration::from_secs(1);
/// Changes are recorded for this long after the latest poll.
const RECORD_FOR: Duration = Duration::from_secs(5);
/// Changes kept per replica.
const CHANGES_MAX: usize = 16_384;

const _: () = assert!(CHANGES_MAX <= u16::MAX as usize, "a reply's list has a 16-bit length");

/// A hash of an aggregate that is the same on all nodes. A collision costs one needless read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ChangeKey(pub(crate) u32);

impl ChangeKey {
    pub(crate) fn of(aggregate: &Aggregate) -> Self {
        let hash = match aggregate {
            Aggregate::Account(account) => sha256(&[b"account", account.as_bytes()]),
            Aggregate::Ticket(ticket) => sha256(&[b"ticket", ticket.as_bytes()]),
            Aggregate::Revoked => return Self(0),
            Aggregate::Moves => return Self(1),
            Aggregate::Events => return Self(2),
            Aggregate::Leader => return Self(3),
        };
        Self(hash.0.first_chunk().map_or(0, |head| u32::from_be_bytes(*head)))
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ChangesRequest {
    /// The `applied_index` of the previous reply. `None` in the first poll.
    pub(crate) after: Option<u64>,
    /// The changes that end the poll early; `None` for all. The reply lists the others too.
    pub(crate) wanted: Option<BTreeSet<ChangeKey>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ChangesReply {
    pub(crate) applied_index: u64,
    /// `None` if anything may have changed.
    pub(crate) changed: Option<BTreeSet<ChangeKey>>,
}

compact_struct!(ChangeKey: 0);
compact_struct!(ChangesRequest: after, wanted);
compact_struct!(ChangesReply: applied_index, changed);

impl Compact for BTreeSet<ChangeKey> {
    fn write_to(&self, out: &mut BytesMut) {
        write_list(self.iter().copied(), out);
    }
    fn read_from(input: &mut Bytes) -> Result<Self, Malformed> {
        read_list(input)
    }
}

pub(crate) struct ChangeLog(Mutex<Ring>);

struct Ring {
    /// `changes` is complete after this log index.
    floor: u64,
    applied_index: u64,
    /// Each change after its log index, oldest first.
    changes: VecDeque<(u64, ChangeKey)>,
    /// `None` while nothing is recorded.
    polled_at: Option<Instant>,
    /// At most one poll per node.
    waiting: BTreeMap<String, WaitingPoll>,
}

struct WaitingPoll {
    wanted: Option<BTreeSet<ChangeKey>>,
    /// Dropping it ends the poll.
    _release: oneshot::Sender<()>,
}

fn is_wanted(wanted: Option<&BTreeSet<ChangeKey>>, key: ChangeKey) -> bool {
    wanted.is_none_or(|wanted| wanted.contains(&key))
}

impl Ring {
    fn at(applied_index: u64) -> Self {
        Self {
            floor: applied_index,
            applied_index,
            changes: VecDeque::new(),
            polled_at: None,
            waiting: BTreeMap::new(),
        }
    }

    /// The changes after a cursor, if all of them are known.
    fn since(&self, after: Option<u64>) -> Option<impl Iterator<Item = ChangeKey>> {
        let after = after.filter(|after| (self.floor..=self.applied_index).contains(after))?;
        Some(self.changes.iter().rev().take_while(move |(index, _)| *index > after).map(|(_, key)| *key))
    }
}

impl ChangeLog {
    pub(crate) fn new(applied_index: u64) -> Self {
        Self(Mutex::new(Ring::at(applied_index)))
    }

    /// Call this for every entry, once reads can see it.
    pub(crate) fn record(&self, index: u64, touched: &[Aggregate]) {
        let mut ring = self.0.lock();
        if ring.polled_at.is_none_or(|at| at.elapsed() >= RECORD_FOR) {
            *ring = Ring::at(index);
            return;
        }
        ring.applied_index = index;
        for key in touched.iter().map(ChangeKey::of) {
            if ring.changes.len() == CHANGES_MAX
                && let Some((oldest, _)) = ring.changes.pop_front()
            {
                ring.floor = oldest;
            }
            ring.changes.push_back((index, key));
            ring.waiting.retain(|_, poll| !is_wanted(poll.wanted.as_ref(), key));
        }
    }

    /// Forgets all changes and ends all polls, because the state was replaced or closed.
    pub(crate) fn reset(&self, applied_index: u64) {
        *self.0.lock() = Ring::at(applied_index);
    }

    /// Waits for a wanted change after the cursor, for at most [`LONG_POLL_WAIT`]. Ends the caller's previous poll.
    pub(crate) async fn poll(&self, caller: &str, ChangesRequest { after, wanted }: ChangesRequest) -> ChangesReply {
        let (release, released) = oneshot::channel();
        {
            let mut ring = self.0.lock();
            ring.polled_at = Some(Instant::now());
            let is_due = ring.since(after).is_none_or(|mut keys| keys.any(|key| is_wanted(wanted.as_ref(), key)));
            ring.waiting.insert(caller.to_owned(), WaitingPoll { wanted, _release: release });
            if is_due {
                ring.waiting.remove(caller);
            }
        }
        let _ = timeout(LONG_POLL_WAIT, released).await;
        let ring = self.0.lock();
        let changed = ring.since(after).map(Iterator::collect);
        ChangesReply { applied_index: ring.applied_index, changed }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::FutureExt as _;
    use kindred_core::id::AccountId;

    use super::*;

    fn account(name: &str) -> Aggregate {
        Aggregate::Account(AccountId::new(name.as_bytes()).unwrap())
    }

    fn keys(names: &[&str]) -> Option<BTreeSet<ChangeKey>> {
        Some(names.iter().map(|name| ChangeKey::of(&account(name))).collect())
    }

    async fn poll_all(log: &ChangeLog, after: Option<u64>) -> ChangesReply {
        log.poll("a", ChangesRequest { after, wanted: None }).await
    }

    #[tokio::test(start_paused = true)]
    async fn poll_ends_on_a_wanted_change_and_lists_all() {
        let log = ChangeLog::new(7);
        assert_eq!(poll_all(&log, None).await, ChangesReply { applied_index: 7, changed: None });
        let mut poll = pin!(log.poll("a", ChangesRequest { after: Some(7), wanted: keys(&["ann"]) }));
        assert_eq!((&mut poll).now_or_never(), None);
        log.record(8, &[account("bob")]);
        assert_eq!((&mut poll).now_or_never(), None);
        log.record(9, &[account("ann")]);
        assert_eq!(poll.now_or_never(), Some(ChangesReply { applied_index: 9, changed: keys(&["ann", "bob"]) }));
        assert_eq!(poll_all(&log, Some(8)).await.changed, keys(&["ann"]));
        assert_eq!(poll_all(&log, Some(9)).await.changed, keys(&[]));
    }

    #[tokio::test(start_paused = true)]
    async fn unknown_changes_are_reported_as_everything() {
        let log = ChangeLog::new(1);
        log.record(2, &[account("ann")]);
        assert_eq!(poll_all(&log, Some(1)).await.changed, None, "not recorded before the first poll");
        assert_eq!(poll_all(&log, Some(3)).await.changed, None, "the cursor is ahead of this replica");
        log.record(3, &vec![account("ann"); CHANGES_MAX]);
        assert_eq!(poll_all(&log, Some(2)).await.changed, keys(&["ann"]));
        log.record(4, &[account("bob")]);
        assert_eq!(poll_all(&log, Some(2)).await.changed, None, "the ring has overflowed");
        assert_eq!(poll_all(&log, Some(3)).await.changed, keys(&["bob"]));
        tokio::time::sleep(RECORD_FOR).await;
        log.record(5, &[account("ann")]);
        assert_eq!(poll_all(&log, Some(4)).await.changed, None, "recording had stopped");
        let mut poll = pin!(poll_all(&log, Some(5)));
        assert_eq!((&mut poll).now_or_never(), None);
        log.reset(20);
        assert_eq!(poll.now_or_never(), Some(ChangesReply { applied_index: 20, changed: None }));
    }
}
