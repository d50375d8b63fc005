//! Removes operators' names, and tombstones' request ids, from what devices receive. That an operator acted stays
//! visible, as an empty name.

use kindred_wire::pb::account::v1::GetAccountReply;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::status::{self, Failure};
use tonic::Status;

pub(super) trait Redact {
    fn redact(&mut self);
}

/// Copies an error without the node's response headers.
pub(super) fn error(error: Status) -> Status {
    match status::tombstone(&error) {
        Some(mut tombstone) => {
            tombstone.redact();
            Failure { metadata: status::metadata(&error), ..Failure::signed_out(tombstone) }.into()
        }
        None => Status::with_details(error.code(), error.message(), error.details().to_vec().into()),
    }
}

impl Redact for pb::Tombstone {
    fn redact(&mut self) {
        // A node returns a stored reply without checking the proof. With this id, a signed-out device could repeat the
        // UnlinkOthers that ended its session, and read the other devices' tombstones.
        self.command.clear();
        if let Some(pb::tombstone::Actor::ActorOperator(name)) = &mut self.actor {
            name.clear();
        }
    }
}

impl Redact for GetAccountReply {
    fn redact(&mut self) {
        for event in &mut self.past {
            if let Some(pb::record_change::Actor::ActorOperator(name)) = &mut event.actor {
                name.clear();
            }
        }
        if let Some(moves) = &mut self.moves {
            moves.under_way.iter_mut().for_each(|migration| migration.operator.clear());
            moves.latest.iter_mut().for_each(|migration| migration.operator.clear());
        }
    }
}

impl Redact for pb::UnlinkReply {
    fn redact(&mut self) {
        self.tombstone.iter_mut().for_each(Redact::redact);
    }
}

impl Redact for pb::ValidateReply {
    fn redact(&mut self) {
        if let Some(pb::validate_reply::Verdict::SignedOut(ended)) = &mut self.verdict {
            ended.tombstone.iter_mut().for_each(Redact::redact);
        }
    }
}

impl Redact for pb::WhySignedOutReply {
    fn redact(&mut self) {
        if let Some(pb::why_signed_out_reply::Answer::Ended(tombstone)) = &mut self.answer {
            tombstone.redact();
        }
    }
}

impl Redact for pb::WatchAccountReply {
    fn redact(&mut self) {
        if let Some(pb::watch_account_reply::Event::Change(change)) = &mut self.event {
            change.ended.iter_mut().for_each(Redact::redact);
        }
    }
}

impl Redact for pb::ReconcileReply {
    fn redact(&mut self) {
        match &mut self.result {
            Some(pb::reconcile_reply::Result::Behind(behind)) => {
                let in_changes = behind.changes.iter_mut().flat_map(|change| &mut change.ended);
                in_changes.chain(&mut behind.ended).for_each(Redact::redact);
            }
            Some(pb::reconcile_reply::Result::Diverged(diverged)) => {
                for session in &mut diverged.unexpected {
                    if let Some(pb::unexpected_session::Standing::Ended(tombstone)) = &mut session.standing {
                        tombstone.redact();
                    }
                }
            }
            Some(pb::reconcile_reply::Result::InSync(_)) | None => {}
        }
    }
}
