//! The sessions that have ended, exactly, and up to when each shard is known; and those that are denied for now.
//!
//! **Invariant:** nothing but its own time takes an ended session out of here: no snapshot, no position, no silence.

use std::collections::btree_map::Entry as Slot;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use kindred_core::id::SessionId;

use super::marks::Marks;
use super::tokens::{Place, place_of};
use super::verdict::SignedOut;
use crate::revocations::{Ended, News, Position, Suspended};

/// Sessions whose time is over leave together, once so long a span of it has passed.
const SPAN_MS: i64 = 10 * 60_000;
/// Parts in which all of them are copied, so that no check waits for more than one.
pub(crate) const SLICES: usize = 256;
/// Sessions that leave with one piece of news; nobody waits for more.
const LEAVING_MAX: usize = 1_024;

/// All that is known. Times are on the gateway's monotonic clock, ms, negative before it began.
#[derive(Default)]
pub(crate) struct Revoked {
    sessions: Sessions,
    /// Denied and not ended, by place, and by the shard that says so: what one lifts another may still hold. Few, and none while every
    /// region is there.
    suspended: BTreeMap<(Place, SessionId, u32), Denied>,
    /// Of all of them.
    pub(crate) marks: Arc<Marks>,
    /// By the span in which their time is over.
    leaving: BTreeMap<i64, Vec<SessionId>>,
    /// Up to when nothing is missing, by shard; none before the end of the first snapshot.
    shards: BTreeMap<u32, Option<i64>>,
    /// From where on news are wanted.
    pub(crate) positions: BTreeMap<u32, Position>,
    /// The same from before a recovery, while its cluster is still reminded of what it has forgotten. The file has these, so that whoever
    /// starts in between begins there, and reminds it.
    pub(crate) owed: BTreeMap<u32, Position>,
    /// Of every shard all that had ended was heard once.
    is_whole: bool,
}

/// Since when, and until when that counts.
#[derive(Clone, Copy)]
struct Denied {
    since_ms: i64,
    until_ms: i64,
}

/// By the first 16 bits of their places: a few of a million are near each other.
struct Sessions(Vec<BTreeMap<SessionId, Entry>>);

impl Default for Sessions {
    fn default() -> Self {
        Self((0..=u16::MAX).map(|_| BTreeMap::new()).collect())
    }
}

impl Sessions {
    fn near(&self, place: Place) -> &BTreeMap<SessionId, Entry> {
        &self.0[(place >> 48) as usize]
    }

    fn near_mut(&mut self, place: Place) -> &mut BTreeMap<SessionId, Entry> {
        &mut self.0[(place >> 48) as usize]
    }

    fn slice(&self, slice: usize) -> impl Iterator<Item = &Entry> {
        self.0.chunks(self.0.len() / SLICES).nth(slice).into_iter().flatten().flat_map(BTreeMap::values)
    }

    fn len(&self) -> usize {
        self.0.iter().map(BTreeMap::len).sum()
    }
}

/// All whose places begin with the same 16 bits.
fn beside(place: Place) -> RangeInclusive<(Place, SessionId, u32)> {
    let rest = Place::MAX >> 16;
    (place & !rest, SessionId([0; SessionId::LEN]), 0)..=(place | rest, SessionId([u8::MAX; SessionId::LEN]), u32::MAX)
}

struct Entry {
    shard: u32,
    ended: SignedOut,
    until_ms: i64,
}

impl Revoked {
    pub(crate) fn get(&self, session: &SessionId) -> Option<SignedOut> {
        #[cfg(kindred_mutants)]
        if kindred_core::mutants::is("filter-unconfirmed") {
            // A small filter, which was to say only whom one has to look for.
            let all = self.sessions.0.iter().flat_map(BTreeMap::values);
            let alike = all.map(|entry| entry.ended).find(|ended| ended.session.0[0] % 16 == session.0[0] % 16);
            return alike.map(|ended| SignedOut { session: *session, ..ended });
        }
        self.sessions.near(place_of(session)).get(session).map(|entry| entry.ended)
    }

    /// For how long it has been denied, if it is.
    pub(crate) fn suspended(&self, session: &SessionId, now_ms: i64) -> Option<u64> {
        let place = place_of(session);
        let by_shard = self.suspended.range((place, *session, 0)..=(place, *session, u32::MAX));
        let since_ms =
            by_shard.filter(|(_, denied)| denied.until_ms > now_ms).map(|(_, denied)| denied.since_ms).min()?;
        Some(u64::try_from(now_ms.saturating_sub(since_ms)).unwrap_or_default())
    }

    pub(crate) fn len(&self) -> usize {
        self.sessions.len()
    }

    pub(crate) fn shards(&self) -> &BTreeMap<u32, Option<i64>> {
        &self.shards
    }

    /// Up to when nothing is missing: of the shard that is known worst, and of the one that is known best. None until all have been
    /// heard.
    pub(crate) fn complete_ms(&self) -> Option<(i64, i64)> {
        let known = || self.shards.values().flatten().copied();
        known().min().zip(known().max()).filter(|_| self.is_whole)
    }

    /// These are all shards; none if no node has said.
    pub(crate) fn name(&mut self, shards: &BTreeSet<u32>) {
        if shards.is_empty() {
            return;
        }
        if self.shards.keys().eq(shards) {
            return;
        }
        // Nothing has ended in a new shard before all the others had told of it.
        let before_ms = self.complete_ms().map(|(worst_ms, _)| worst_ms);
        self.shards.retain(|shard, _| shards.contains(shard));
        for shard in shards {
            self.shards.entry(*shard).or_insert(before_ms);
        }
    }

    /// Takes over what a node has told.
    pub(crate) fn take(&mut self, news: News, now_ms: i64) {
        #[cfg(kindred_mutants)]
        if kindred_core::mutants::is("snapshot-removes") && matches!(news, News::Snapshot { .. }) {
            self.sessions = Sessions::default();
        }
        match news {
            // How old it is, and whether that was all, is said by what follows.
            News::Ended { shard, sessions, .. } | News::Snapshot { shard, sessions, .. } => {
                self.add(shard, sessions, now_ms);
            }
            News::Suspended { shard, sessions } => self.suspend(shard, sessions, now_ms),
            News::Alive { shard, age_ms, .. } => {
                let complete_ms = now_ms.saturating_sub_unsigned(age_ms);
                let known = self.shards.entry(shard).or_default();
                *known = Some(known.map_or(complete_ms, |before| before.max(complete_ms)));
                self.is_whole |= self.shards.values().all(Option::is_some);
            }
        }
        self.part(now_ms);
    }

    fn add(&mut self, shard: u32, sessions: Vec<Ended>, now_ms: i64) {
        for Ended { session, seq, reason, log_index, keep_ms } in sessions {
            let until_ms = now_ms.saturating_add_unsigned(keep_ms);
            self.end(SignedOut { session, seq, reason, log_index }, shard, until_ms);
        }
    }

    /// Takes over who is denied for now, and who no longer is. What it was told before counts until then, whoever is silent.
    pub(crate) fn suspend(&mut self, shard: u32, sessions: Vec<Suspended>, now_ms: i64) {
        for Suspended { session, since_ms, keep_ms } in sessions {
            let place = place_of(&session);
            if keep_ms == 0 {
                self.suspended.remove(&(place, session, shard));
                continue;
            }
            let (since_ms, until_ms) =
                (now_ms.saturating_sub_unsigned(since_ms), now_ms.saturating_add_unsigned(keep_ms));
            self.suspended.insert((place, session, shard), Denied { since_ms, until_ms });
            self.marks.add(place);
        }
    }

    /// Who is denied, with the shard that says so, as it would be told from now on.
    pub(crate) fn told_suspended(&self, now_ms: i64) -> impl Iterator<Item = (u32, Suspended)> {
        let past = |ms: i64| u64::try_from(ms).unwrap_or_default();
        self.suspended.iter().map(move |((_, session, shard), denied)| {
            let Denied { since_ms, until_ms } = *denied;
            let (since_ms, keep_ms) = (past(now_ms.saturating_sub(since_ms)), past(until_ms.saturating_sub(now_ms)));
            (*shard, Suspended { session: *session, since_ms, keep_ms })
        })
    }

    /// Adds one that is not there, or keeps it for the longer of both times.
    pub(crate) fn end(&mut self, ended: SignedOut, shard: u32, until_ms: i64) {
        let place = place_of(&ended.session);
        match self.sessions.near_mut(place).entry(ended.session) {
            Slot::Occupied(mut told) => told.get_mut().until_ms = told.get().until_ms.max(until_ms),
            Slot::Vacant(new) => {
                new.insert(Entry { shard, ended, until_ms });
                self.marks.add(place);
                self.leaving.entry(span(until_ms)).or_default().push(ended.session);
            }
        }
    }

    /// Lets go of some whose time is over.
    fn part(&mut self, now_ms: i64) {
        self.suspended.retain(|_, denied| denied.until_ms > now_ms);
        for _ in 0..LEAVING_MAX {
            let Some(mut first) = self.leaving.first_entry().filter(|first| *first.key() < span(now_ms)) else {
                return;
            };
            let Some(session) = first.get_mut().pop() else {
                first.remove();
                continue;
            };
            let place = place_of(&session);
            match self.sessions.near(place).get(&session).map(|entry| entry.until_ms) {
                // It was told again meanwhile, with more time.
                Some(until_ms) if until_ms > now_ms => {
                    self.leaving.entry(span(until_ms)).or_default().push(session);
                }
                _ => {
                    let near = self.sessions.near_mut(place);
                    near.remove(&session);
                    // Its mark may be that of somebody who is denied.
                    let denied = self.suspended.range(beside(place)).map(|((place, ..), _)| *place);
                    self.marks.replace(place, near.keys().map(place_of).chain(denied));
                }
            }
        }
    }

    /// One of [`SLICES`] parts of them, with their shards, as they would be told from now on.
    pub(crate) fn told(&self, slice: usize, now_ms: i64) -> impl Iterator<Item = (u32, Ended)> {
        self.sessions.slice(slice).map(move |entry| {
            let SignedOut { session, seq, reason, log_index } = entry.ended;
            let keep_ms = u64::try_from(entry.until_ms.saturating_sub(now_ms)).unwrap_or_default();
            (entry.shard, Ended { session, seq, reason, log_index, keep_ms })
        })
    }

    /// Goes on from what another process has known of a shard.
    pub(crate) fn restore(&mut self, shard: u32, complete_ms: Option<i64>, sessions: Vec<Ended>, now_ms: i64) {
        self.add(shard, sessions, now_ms);
        self.shards.insert(shard, complete_ms);
    }

    /// All is restored. What was known before `since_ms` is too old: of that shard everything has to be heard again.
    pub(crate) fn restored(&mut self, since_ms: i64) {
        for known in self.shards.values_mut() {
            *known = known.filter(|complete_ms| *complete_ms > since_ms);
        }
        self.is_whole = !self.shards.is_empty() && self.shards.values().all(Option::is_some);
    }
}

/// When sessions may leave whose time is over at this moment.
fn span(until_ms: i64) -> i64 {
    until_ms.div_euclid(SPAN_MS)
}
