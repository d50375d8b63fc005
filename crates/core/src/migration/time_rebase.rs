//! Converts timestamps from one shard's time to another's, so that migrated records keep their age.

use std::sync::Arc;

use crate::model::{Account, AccountRecovery, Rejection, Session, Ticket, TicketState, Tombstone};
use crate::outcome::{Outcome, Reply};
use crate::state::Record;

/// The readings of two shards' clocks at one instant. A timestamp that would precede the destination's time 0 is
/// clamped to 0, so a record can become younger but never older.
pub(crate) struct TimeRebase {
    /// Source shard time.
    pub(crate) from_ms: u64,
    /// Destination shard time.
    pub(crate) now_ms: u64,
    /// Source and destination idle clocks ([`crate::account::activity`]); `None` if the caller resets activity.
    pub(crate) idle: Option<(u64, u64)>,
}

impl TimeRebase {
    /// Converts a past timestamp, preserving its age.
    pub(crate) fn past(&self, at_ms: u64) -> u64 {
        preserve_age(at_ms, (self.from_ms, self.now_ms))
    }

    /// Converts a deadline, preserving the time that remains.
    pub(crate) fn deadline(&self, until_ms: u64) -> u64 {
        match until_ms.checked_sub(self.from_ms) {
            Some(left_ms) => self.now_ms.saturating_add(left_ms),
            None => self.past(until_ms),
        }
    }

    pub(crate) fn session(&self, session: &mut Session) {
        session.linked_at_ms = self.past(session.linked_at_ms);
        if session.quarantine_until_ms > 0 {
            session.quarantine_until_ms = self.deadline(session.quarantine_until_ms);
        }
        if session.expires_at_ms > 0 {
            // An overdue session must not be clamped to 0, which means no limit.
            session.expires_at_ms = self.deadline(session.expires_at_ms).max(1);
        }
        if let Some(idle) = self.idle {
            session.activity.seen_ms = preserve_age(session.activity.seen_ms, idle);
            session.activity.warned_ms = preserve_age(session.activity.warned_ms, idle);
        }
    }

    pub(crate) fn tombstone(&self, tombstone: &mut Tombstone) {
        self.session(&mut tombstone.session);
        tombstone.at_ms = self.past(tombstone.at_ms);
    }

    pub(crate) fn account(&self, account: &mut Account) {
        account.sessions.iter_mut().for_each(|session| self.session(session));
        account.registered_at_ms = self.past(account.registered_at_ms);
        account.locked_at_ms = account.locked_at_ms.map(|at_ms| self.past(at_ms));
        account.migration.former_indexes.iter_mut().for_each(|former| former.until_ms = self.deadline(former.until_ms));
        if let Some(outbound) = &mut account.migration.outbound {
            outbound.since_ms = self.past(outbound.since_ms);
        }
        if let Some(recovery) = &mut account.account_recovery {
            self.account_recovery(recovery);
        }
    }

    fn account_recovery(&self, recovery: &mut AccountRecovery) {
        recovery.ready_at_ms = self.deadline(recovery.ready_at_ms);
        recovery.expires_at_ms = self.deadline(recovery.expires_at_ms);
    }

    fn ticket(&self, ticket: &mut Ticket) {
        (ticket.opened_at_ms, ticket.deadline_ms) = (self.past(ticket.opened_at_ms), self.deadline(ticket.deadline_ms));
        match &mut ticket.state {
            TicketState::Scanned(scan) => scan.scanned_at_ms = self.past(scan.scanned_at_ms),
            TicketState::Approved { scan, approved_at_ms, .. } => {
                (scan.scanned_at_ms, *approved_at_ms) = (self.past(scan.scanned_at_ms), self.past(*approved_at_ms));
            }
            _ => {}
        }
    }

    pub(crate) fn record(&self, record: &mut Record) {
        match record {
            Record::Account(account) => self.account(Arc::make_mut(account)),
            Record::Tombstone(tombstone) => self.tombstone(tombstone),
            Record::Change(change) => {
                change.added.iter_mut().for_each(|session| self.session(session));
                change.ended.iter_mut().for_each(|tombstone| self.tombstone(tombstone));
            }
            Record::Reply(stored) => self.reply(&mut stored.reply),
            Record::Codes(codes) => {
                codes.until_ms = self.deadline(codes.until_ms);
                if let Some(code) = &mut codes.attached {
                    code.attached_at_ms = self.past(code.attached_at_ms);
                }
            }
            Record::CodeIndex(entry) => entry.until_ms = self.deadline(entry.until_ms),
            Record::Handoff(handoff) => {
                (handoff.reported_ms, handoff.due_ms) = (self.past(handoff.reported_ms), self.deadline(handoff.due_ms));
                for liveness in [&mut handoff.source_liveness, &mut handoff.companion_liveness] {
                    liveness.seen_ms = self.past(liveness.seen_ms);
                }
            }
            Record::Ticket(ticket) => self.ticket(Arc::make_mut(ticket)),
            Record::Deleted(deletion) => deletion.at_ms = self.past(deletion.at_ms),
            Record::StagedPayload(payload) => {
                payload.time_ms = self.past(payload.time_ms);
                payload.records.iter_mut().for_each(|(_, record)| self.record(record));
            }
            Record::Suspensions(all) => {
                for suspension in all {
                    (suspension.since_ms, suspension.due_ms) =
                        (self.past(suspension.since_ms), self.deadline(suspension.due_ms));
                }
            }
            _ => {}
        }
    }

    fn reply(&self, reply: &mut Reply) {
        match reply {
            Ok(Outcome::Ended(tombstone)) | Err(Rejection::SessionEnded(tombstone)) => self.tombstone(tombstone),
            Ok(Outcome::EndedOthers { tombstones, .. } | Outcome::Replaced { tombstones, .. }) => {
                tombstones.iter_mut().for_each(|tombstone| self.tombstone(tombstone));
            }
            Ok(Outcome::Session(session) | Outcome::Changed { session, .. }) => self.session(session),
            Ok(Outcome::AccountRecovery(Some(recovery))) => self.account_recovery(recovery),
            Err(Rejection::QuarantinedActor { until_ms }) => *until_ms = self.deadline(*until_ms),
            _ => {}
        }
    }
}

fn preserve_age(at_ms: u64, (from_ms, now_ms): (u64, u64)) -> u64 {
    now_ms.saturating_sub(from_ms.saturating_sub(at_ms))
}
