//! Shard time, and all that happens without a command because it passes.
//!
//! A [`Timeout`] may fire at any moment once it is due, and never before (I18, I33). None of them ends a session:
//! [`super::lifetime`] has that rule, because an expiry also has events and a place in the log.

use std::fmt;

use kindred_core::handoff::State;
use kindred_core::id::{RequestId, SessionId, TicketId};
use kindred_core::model::TicketState;

use super::account::stub_of;
use super::ticket::{ABANDONED_KEPT_MS, is_abandoned, is_overdue};
use super::{Account, Ended, Pairing, Replies, Status, handoff};

pub(super) const HOUR_MS: u64 = 3_600_000;
pub(super) const DAY_MS: u64 = 24 * HOUR_MS;

/// The most that one entry advances shard time, whatever the leader's clock did.
const STEP_MS_MAX: u64 = 5_000;
/// A shard that sees no session for this long is in an outage, which does not count as their idleness.
const SILENCE_MS: u64 = 3 * HOUR_MS;
/// After a disaster recovery, tokens from before it may be in use for this long.
const REPAIR_MS: u64 = 49 * HOUR_MS;
const REPLY_KEPT_MS: u64 = DAY_MS;
const TOMBSTONE_KEPT_MS: u64 = 90 * DAY_MS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Clock {
    pub now_ms: u64,
    /// The clock by which sessions are idle.
    pub idle_ms: u64,
    pub last_activity_ms: u64,
    /// When the latest disaster recovery took place; 0 if there was none.
    pub recovered_ms: u64,
}

impl Clock {
    /// Begins an entry.
    pub fn advance(&mut self, elapsed_ms: u64) {
        let step_ms = elapsed_ms.min(STEP_MS_MAX);
        self.now_ms += step_ms;
        if self.now_ms <= self.last_activity_ms + SILENCE_MS {
            self.idle_ms += step_ms;
        }
    }

    pub fn is_repairing(&self) -> bool {
        self.recovered_ms > 0 && self.now_ms < self.recovered_ms + REPAIR_MS
    }
}

/// A shard time that bounds how long a record is kept. No client can read it, so it is left out of comparisons.
#[derive(Clone, Copy, Default, Eq)]
pub struct Retention(pub u64);

impl PartialEq for Retention {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl fmt::Debug for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("..")
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timeout {
    TicketExpires,
    TicketIsRemoved,
    HandoffExpires(SessionId),
    HandoffIsRemoved(SessionId),
    TombstoneShrinks(SessionId),
    DecisionIsRemoved(TicketId),
    ReplyIsRemoved(RequestId),
}

impl Account {
    pub fn due(&self, now_ms: u64) -> Vec<Timeout> {
        let handoffs = self.handoffs.iter().filter(|(_, it)| now_ms >= it.due_ms).map(|(id, it)| match it.state {
            State::Transferring => Timeout::HandoffExpires(*id),
            _ => Timeout::HandoffIsRemoved(*id),
        });
        let is_deleted = matches!(self.status, Status::Deleted(_));
        let tombstones = self.ended.iter().filter_map(|(id, ended)| match ended {
            Ended::Tombstone(it) if is_deleted || now_ms >= it.at_ms + TOMBSTONE_KEPT_MS => {
                Some(Timeout::TombstoneShrinks(*id))
            }
            _ => None,
        });
        let decisions = self.decisions.iter().filter(|(_, (_, until))| now_ms >= until.0);
        let decisions = decisions.map(|(ticket, _)| Timeout::DecisionIsRemoved(*ticket));
        handoffs.chain(tombstones).chain(decisions).chain(old_replies(&self.replies, REPLY_KEPT_MS, now_ms)).collect()
    }

    pub fn fire(&mut self, timeout: Timeout, now_ms: u64) {
        match timeout {
            Timeout::HandoffExpires(id) => {
                _ = self.handoffs.entry(id).and_modify(|it| handoff::expire_if_due(it, now_ms))
            }
            Timeout::HandoffIsRemoved(id) => _ = self.handoffs.remove(&id),
            Timeout::TombstoneShrinks(id) => {
                if let Some(Ended::Tombstone(tombstone)) = self.ended.get(&id) {
                    self.ended.insert(id, Ended::Stub(stub_of(tombstone)));
                }
            }
            Timeout::DecisionIsRemoved(ticket) => _ = self.decisions.remove(&ticket),
            Timeout::ReplyIsRemoved(request) => _ = self.replies.remove(&request),
            Timeout::TicketExpires | Timeout::TicketIsRemoved => {}
        }
    }
}

impl Pairing {
    pub fn due(&self, now_ms: u64) -> Vec<Timeout> {
        let Some(ticket) = &self.ticket else { return old_replies(&self.replies, 0, now_ms).collect() };
        let own = match ticket.state {
            TicketState::Open | TicketState::Scanned(_) => is_overdue(ticket, now_ms).then_some(Timeout::TicketExpires),
            // Only the account can end an approved ticket.
            TicketState::Approved { .. } => None,
            _ => (now_ms >= self.retention.0).then_some(Timeout::TicketIsRemoved),
        };
        let has_ended = ticket.state != TicketState::Open || now_ms >= ticket.deadline_ms;
        let kept_ms = if is_abandoned(ticket) && has_ended { ABANDONED_KEPT_MS } else { REPLY_KEPT_MS };
        own.into_iter().chain(old_replies(&self.replies, kept_ms, now_ms)).collect()
    }

    pub fn fire(&mut self, timeout: Timeout, now_ms: u64) {
        match timeout {
            Timeout::TicketExpires => _ = self.advance(now_ms, TicketState::Expired),
            Timeout::TicketIsRemoved => self.ticket = None,
            Timeout::ReplyIsRemoved(request) => _ = self.replies.remove(&request),
            _ => {}
        }
    }
}

fn old_replies(replies: &Replies, kept_ms: u64, now_ms: u64) -> impl Iterator<Item = Timeout> {
    let old = replies.iter().filter(move |(_, stored)| now_ms >= stored.since.0 + kept_ms);
    old.map(|(request, _)| Timeout::ReplyIsRemoved(*request))
}
