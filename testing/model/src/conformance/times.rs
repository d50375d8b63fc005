//! Finds every timestamp in a state or reply, in order to check that a migration has preserved ages and remaining
//! times.

use std::sync::Arc;

use kindred_core::model::{AccountRecovery, Rejection, Session, Stub, Ticket, TicketState, Tombstone};
use kindred_core::outcome::{Outcome, Reply, SweepResult};

use super::State;
use crate::spec::{Account, Clock, Ended, Replies, Status};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    ShardTime,
    /// Like `ShardTime`, but 0 means that there is none.
    Quarantine,
    /// Like `Quarantine`, but one that has passed must not become 0.
    Expiry,
    IdleTime,
    /// When a side of a handoff was last heard. A migration may excuse its silence.
    LastHeard,
    /// See [`crate::spec::Retention`].
    Retention,
    /// Not a time, but a number that belongs to one shard and that the specification leaves at 0.
    Unspecified,
}

type Visitor<'a> = dyn FnMut(Kind, &mut u64) + 'a;

pub(super) trait Times {
    fn visit(&mut self, visitor: &mut Visitor<'_>);

    fn erase_times(&mut self) {
        self.visit(&mut |_, value| *value = 0);
    }

    fn erase(&mut self, erased: Kind) {
        self.visit(&mut |kind, value| *value = if kind == erased { 0 } else { *value });
    }

    fn erase_unspecified(&mut self) {
        self.erase(Kind::Unspecified);
    }
}

/// How far a destination's clocks were ahead of the source's when it received a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Shift {
    time_ms: i64,
    idle_ms: i64,
    /// The destination's idle clock. An imported tombstone may have later times, from another cluster's.
    idle_now_ms: u64,
}

impl Shift {
    pub(super) fn between((time_ms, idle_ms): (u64, u64), destination: Clock) -> Self {
        let ahead = |to: u64, from: u64| to.wrapping_sub(from).cast_signed();
        let Clock { now_ms, idle_ms: idle_now_ms, .. } = destination;
        Self { time_ms: ahead(now_ms, time_ms), idle_ms: ahead(idle_now_ms, idle_ms), idle_now_ms }
    }

    fn apply(self, kind: Kind, value: u64) -> u64 {
        match kind {
            Kind::Unspecified => value,
            Kind::Quarantine | Kind::Expiry if value == 0 => 0,
            Kind::Expiry => value.saturating_add_signed(self.time_ms).max(1),
            Kind::IdleTime => value.saturating_add_signed(self.idle_ms).min(self.idle_now_ms),
            _ => value.saturating_add_signed(self.time_ms),
        }
    }
}

/// Gives `expected` the timestamps of `found`, each of which must be the result of one of the `chains` of shifts.
pub(super) fn convert(expected: &mut State, found: &State, chains: &[Vec<Shift>], now_ms: u64) -> Result<(), String> {
    let mut one = expected.clone();
    let mut other = found.clone();
    let mut actual = Vec::new();
    other.visit(&mut |_, value| actual.push(*value));
    one.erase_times();
    other.erase_times();
    if let (State::Account(one), State::Account(other)) = (&mut one, &other) {
        (one.home, one.home_epoch) = (other.home, other.home_epoch);
    }
    super::require_equal("state after a migration, without its timestamps,", &one, &other)?;

    let mut actual = actual.into_iter();
    let mut result = Ok(());
    expected.visit(&mut |kind, value| {
        let allowed: Vec<_> = chains.iter().map(|it| it.iter().fold(*value, |at, by| by.apply(kind, at))).collect();
        let actual = actual.next().unwrap_or_default();
        let earliest = allowed.iter().min().copied().unwrap_or_default();
        let is_allowed = match kind {
            Kind::Retention => return *value = earliest,
            Kind::LastHeard => allowed.contains(&actual) || (earliest..=now_ms).contains(&actual),
            _ => allowed.contains(&actual),
        };
        if !is_allowed {
            result = Err(format!("a migration changed a {kind:?} from {value} to {actual}, not to one of {allowed:?}"));
        }
        *value = actual;
    });
    result
}

impl Times for State {
    fn visit(&mut self, visitor: &mut Visitor<'_>) {
        match self {
            Self::Account(account) => account.visit(visitor),
            Self::Ticket(pairing) => {
                pairing.ticket.iter_mut().for_each(|ticket| ticket.visit(visitor));
                visitor(Kind::Retention, &mut pairing.retention.0);
                pairing.replies.visit(visitor);
            }
            Self::Directory(_) => {}
        }
    }
}

impl Times for Account {
    fn visit(&mut self, visitor: &mut Visitor<'_>) {
        match &mut self.status {
            Status::Unregistered => {}
            Status::Live => visitor(Kind::ShardTime, &mut self.registered_at_ms),
            Status::Deleted(deletion) => visitor(Kind::ShardTime, &mut deletion.at_ms),
        }
        self.locked_at_ms.iter_mut().for_each(|at_ms| visitor(Kind::ShardTime, at_ms));
        self.recovery.iter_mut().for_each(|recovery| recovery.visit(visitor));
        self.sessions.visit(visitor);
        for ended in self.ended.values_mut() {
            match ended {
                Ended::Tombstone(tombstone) => tombstone.visit(visitor),
                Ended::Stub(stub) => stub.visit(visitor),
            }
        }
        for change in &mut self.changes {
            change.added.visit(visitor);
            change.ended.visit(visitor);
        }
        self.audit_trail.iter_mut().for_each(|event| visitor(Kind::Unspecified, &mut event.version));
        for handoff in self.handoffs.values_mut() {
            visitor(Kind::ShardTime, &mut handoff.reported_ms);
            visitor(Kind::ShardTime, &mut handoff.due_ms);
            visitor(Kind::LastHeard, &mut handoff.source_liveness.seen_ms);
            visitor(Kind::LastHeard, &mut handoff.companion_liveness.seen_ms);
        }
        self.decisions.values_mut().for_each(|(_, until)| visitor(Kind::Retention, &mut until.0));
        self.replies.visit(visitor);
    }
}

impl Times for Session {
    fn visit(&mut self, visitor: &mut Visitor<'_>) {
        visitor(Kind::ShardTime, &mut self.linked_at_ms);
        visitor(Kind::Quarantine, &mut self.quarantine_until_ms);
        visitor(Kind::Expiry, &mut self.expires_at_ms);
        visitor(Kind::IdleTime, &mut self.activity.seen_ms);
        visitor(Kind::IdleTime, &mut self.activity.warned_ms);
        visitor(Kind::Unspecified, &mut self.status_index);
    }
}

impl Times for Tombstone {
    fn visit(&mut self, visitor: &mut Visitor<'_>) {
        self.session.visit(visitor);
        visitor(Kind::ShardTime, &mut self.at_ms);
    }
}

impl Times for Stub {
    fn visit(&mut self, visitor: &mut Visitor<'_>) {
        visitor(Kind::Unspecified, &mut self.status_index);
    }
}

impl Times for AccountRecovery {
    fn visit(&mut self, visitor: &mut Visitor<'_>) {
        visitor(Kind::ShardTime, &mut self.ready_at_ms);
        visitor(Kind::ShardTime, &mut self.expires_at_ms);
    }
}

impl Times for Ticket {
    fn visit(&mut self, visitor: &mut Visitor<'_>) {
        visitor(Kind::ShardTime, &mut self.opened_at_ms);
        visitor(Kind::ShardTime, &mut self.deadline_ms);
        if let TicketState::Scanned(scan) | TicketState::Approved { scan, .. } = &mut self.state {
            visitor(Kind::ShardTime, &mut scan.scanned_at_ms);
        }
        if let TicketState::Approved { approved_at_ms, .. } = &mut self.state {
            visitor(Kind::ShardTime, approved_at_ms);
        }
    }
}

impl Times for Replies {
    fn visit(&mut self, visitor: &mut Visitor<'_>) {
        for stored in self.values_mut() {
            stored.reply.visit(visitor);
            visitor(Kind::Retention, &mut stored.since.0);
        }
    }
}

impl Times for Reply {
    fn visit(&mut self, visitor: &mut Visitor<'_>) {
        match self {
            Ok(Outcome::Ended(tombstone)) | Err(Rejection::SessionEnded(tombstone)) => tombstone.visit(visitor),
            Ok(Outcome::EndedOthers { tombstones, .. } | Outcome::Replaced { tombstones, .. }) => {
                tombstones.visit(visitor)
            }
            Ok(Outcome::EndedBefore(stub)) => stub.visit(visitor),
            Ok(Outcome::Deleted { stubs, .. }) => stubs.visit(visitor),
            Ok(Outcome::Session(session) | Outcome::Changed { session, .. }) => session.visit(visitor),
            Ok(Outcome::Ticket(ticket)) => Arc::make_mut(ticket).visit(visitor),
            Ok(Outcome::AccountRecovery(Some(recovery))) => recovery.visit(visitor),
            Ok(Outcome::Swept(results)) => {
                for result in results {
                    if let SweepResult::Ended(tombstone) = result {
                        tombstone.visit(visitor);
                    }
                }
            }
            Err(Rejection::QuarantinedActor { until_ms }) => visitor(Kind::ShardTime, until_ms),
            _ => {}
        }
    }
}

impl<T: Times> Times for Vec<T> {
    fn visit(&mut self, visitor: &mut Visitor<'_>) {
        self.iter_mut().for_each(|item| item.visit(visitor));
    }
}
