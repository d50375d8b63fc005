//! Command outcomes, idempotency records and outbox items.

use std::sync::Arc;

use kindred_core::id::ShardId;
use kindred_core::state_machine::outcome::{Effect, IdempotencyRecord, OutboxItem, Outcome, Reply};
use kindred_core::state_machine::state::Timer;

use super::Malformed;
use super::account::account_recovery::recovery_from_proto;
use super::account::activity::{sweep_from_proto, sweep_to_proto};
use super::cluster::account_migration::{migration_ref_to_proto, status_indexes_to_proto};
use super::convert::{
    UNIT, account, decode_all, decode_required, encode_all, id, raw, raw_account, region, required, struct_codec,
};
use super::pairing::code::{attach_to_proto, code_ref_to_proto};
use crate::keys;
use crate::proto::storage::v1 as pb;

pub(super) fn removals_to_proto(timers: &[Timer]) -> pb::Removals {
    pb::Removals { timers: timers.iter().map(|timer| keys::timer(timer).into()).collect() }
}

pub(super) fn removals_from_proto(message: pb::Removals) -> Result<Vec<Timer>, Malformed> {
    message.timers.iter().map(|timer| keys::parse_timer(timer)).collect()
}

impl From<&Outcome> for pb::Outcome {
    fn from(outcome: &Outcome) -> Self {
        use pb::outcome::Outcome as Arm;
        let outcome = match outcome {
            Outcome::Done => Arm::Done(UNIT),
            Outcome::Claimed(entry) => Arm::Claimed(entry.into()),
            Outcome::Registered { session, set_version } => {
                Arm::Registered(pb::Registered { session: raw(session), set_version: *set_version })
            }
            Outcome::Ticket(ticket) => Arm::Ticket(ticket.as_ref().into()),
            Outcome::Decided(outcome) => Arm::Decided(outcome.into()),
            Outcome::Ended(tombstone) => Arm::Ended(tombstone.as_ref().into()),
            Outcome::EndedOthers { tombstones, set_version, auth_epoch } => Arm::EndedOthers(pb::EndedOthers {
                tombstones: encode_all(tombstones),
                set_version: *set_version,
                auth_epoch: *auth_epoch,
            }),
            Outcome::Installed { set_version, auth_epoch, again } => {
                Arm::Installed(pb::Installed { set_version: *set_version, auth_epoch: *auth_epoch, again: *again })
            }
            Outcome::EndedBefore(stub) => Arm::EndedBefore(stub.into()),
            Outcome::Locked { locked, auth_epoch, set_version } => {
                Arm::Locked(pb::Locked { locked: *locked, auth_epoch: *auth_epoch, set_version: *set_version })
            }
            Outcome::Session(session) => Arm::Session(session.as_ref().into()),
            Outcome::Changed { session, set_version } => {
                Arm::Changed(pb::ChangedSession { session: Some(session.as_ref().into()), set_version: *set_version })
            }
            Outcome::Replaced { session, tombstones, set_version, auth_epoch } => Arm::Replaced(pb::Replaced {
                session: raw(session),
                tombstones: encode_all(tombstones),
                set_version: *set_version,
                auth_epoch: *auth_epoch,
            }),
            Outcome::Deleted { stubs, set_version } => {
                Arm::Deleted(pb::Deleted { stubs: encode_all(stubs), set_version: *set_version })
            }
            Outcome::AccountRecovery(recovery) => {
                Arm::AccountRecovery(pb::AccountRecoveryOutcome { recovery: recovery.as_deref().map(Into::into) })
            }
            Outcome::Swept(swept) => Arm::Swept(sweep_to_proto(swept)),
            Outcome::Suspended { since_ms } => Arm::SuspendedSinceMs(*since_ms),
        };
        Self { outcome: Some(outcome) }
    }
}

impl TryFrom<pb::Outcome> for Outcome {
    type Error = Malformed;
    fn try_from(outcome: pb::Outcome) -> Result<Self, Malformed> {
        use pb::outcome::Outcome as Arm;
        Ok(match required(outcome.outcome, "variant of an outcome")? {
            Arm::Done(_) => Self::Done,
            Arm::Claimed(entry) => Self::Claimed(entry.try_into()?),
            Arm::Registered(registered) => {
                Self::Registered { session: id(&registered.session)?, set_version: registered.set_version }
            }
            Arm::Ticket(ticket) => Self::Ticket(Arc::new(ticket.try_into()?)),
            Arm::Decided(outcome) => Self::Decided(outcome.try_into()?),
            Arm::Ended(tombstone) => Self::Ended(Box::new(tombstone.try_into()?)),
            Arm::Installed(pb::Installed { set_version, auth_epoch, again }) => {
                Self::Installed { set_version, auth_epoch, again }
            }
            Arm::EndedOthers(ended) => Self::EndedOthers {
                tombstones: decode_all(ended.tombstones)?,
                set_version: ended.set_version,
                auth_epoch: ended.auth_epoch,
            },
            Arm::EndedBefore(stub) => Self::EndedBefore(stub.try_into()?),
            Arm::Locked(pb::Locked { locked, auth_epoch, set_version }) => {
                Self::Locked { locked, auth_epoch, set_version }
            }
            Arm::Session(session) => Self::Session(Box::new(session.try_into()?)),
            Arm::Changed(pb::ChangedSession { session, set_version }) => {
                Self::Changed { session: Box::new(decode_required(session, "session that was changed")?), set_version }
            }
            Arm::Replaced(replaced) => Self::Replaced {
                session: id(&replaced.session)?,
                tombstones: decode_all(replaced.tombstones)?,
                set_version: replaced.set_version,
                auth_epoch: replaced.auth_epoch,
            },
            Arm::Deleted(deleted) => {
                Self::Deleted { stubs: decode_all(deleted.stubs)?, set_version: deleted.set_version }
            }
            Arm::AccountRecovery(outcome) => Self::AccountRecovery(recovery_from_proto(outcome.recovery)?),
            Arm::Swept(swept) => sweep_from_proto(swept)?,
            Arm::SuspendedSinceMs(since_ms) => Self::Suspended { since_ms },
        })
    }
}

pub(super) fn reply_to_proto(reply: &Reply) -> pb::Reply {
    let reply = match reply {
        Ok(outcome) => pb::reply::Reply::Outcome(outcome.into()),
        Err(rejection) => pb::reply::Reply::Rejection(rejection.into()),
    };
    pb::Reply { reply: Some(reply) }
}

pub(super) fn reply_from_proto(reply: Option<pb::Reply>) -> Result<Reply, Malformed> {
    Ok(match required(reply.and_then(|reply| reply.reply), "reply")? {
        pb::reply::Reply::Outcome(outcome) => Ok(outcome.try_into()?),
        pb::reply::Reply::Rejection(rejection) => Err(rejection.try_into()?),
    })
}

struct_codec! {
    IdempotencyRecord = pb::KeptReply {
        shard: optional_shard, command_hash: id, log_index, reply: with(reply_to_proto, reply_from_proto)
    }
}

impl From<&OutboxItem> for pb::OutboxItem {
    fn from(item: &OutboxItem) -> Self {
        use pb::outbox_item::Effect as Arm;
        let effect = match &item.effect {
            Effect::Settle { ticket, outcome } => {
                Arm::Settle(pb::Settle { ticket: raw(ticket), outcome: Some(outcome.into()) })
            }
            Effect::ConfirmClaim { account, claim, home_epoch } => Arm::ConfirmClaim(pb::ConfirmClaim {
                account: raw_account(account),
                claim: raw(claim),
                home_epoch: *home_epoch,
            }),
            Effect::MarkDeleted { account, claim } => {
                Arm::MarkDeleted(pb::MarkDeleted { account: raw_account(account), claim: raw(claim) })
            }
            Effect::AttachCode { account, ticket, requester, lookup } => {
                Arm::AttachCode(attach_to_proto(account, ticket, requester, lookup.as_ref()))
            }
            Effect::HoldCode { account, ticket } => Arm::HoldCode(code_ref_to_proto(account, ticket)),
            Effect::DetachCode { account, ticket } => Arm::DetachCode(code_ref_to_proto(account, ticket)),
            Effect::MoveHome { account, home_epoch } => Arm::MoveHome(migration_ref_to_proto(account, *home_epoch)),
            Effect::RevokeStatusIndexes { account, home, shard, status_indexes } => {
                Arm::EndPlaces(status_indexes_to_proto(account, *home, *shard, status_indexes))
            }
        };
        Self { id: item.id, due_ms: item.due_ms, effect: Some(effect) }
    }
}

impl TryFrom<pb::OutboxItem> for OutboxItem {
    type Error = Malformed;
    fn try_from(item: pb::OutboxItem) -> Result<Self, Malformed> {
        use pb::outbox_item::Effect as Arm;
        let effect = match required(item.effect, "effect of an outbox item")? {
            Arm::Settle(settle) => Effect::Settle {
                ticket: id(&settle.ticket)?,
                outcome: decode_required(settle.outcome, "outcome of an effect")?,
            },
            Arm::ConfirmClaim(confirm) => Effect::ConfirmClaim {
                account: account(&confirm.account)?,
                claim: id(&confirm.claim)?,
                home_epoch: confirm.home_epoch,
            },
            Arm::MarkDeleted(mark) => Effect::MarkDeleted { account: account(&mark.account)?, claim: id(&mark.claim)? },
            Arm::AttachCode(attach) => Effect::AttachCode {
                account: account(&attach.account)?,
                ticket: id(&attach.ticket)?,
                requester: decode_required(attach.requester, "requester of an effect")?,
                lookup: attach.lookup.map(TryInto::try_into).transpose()?,
            },
            Arm::HoldCode(of) => Effect::HoldCode { account: account(&of.account)?, ticket: id(&of.ticket)? },
            Arm::DetachCode(of) => Effect::DetachCode { account: account(&of.account)?, ticket: id(&of.ticket)? },
            Arm::MoveHome(of) => Effect::MoveHome { account: account(&of.account)?, home_epoch: of.home_epoch },
            Arm::EndPlaces(ended) => {
                let (account, home) = (account(&ended.account)?, region(ended.home)?);
                Effect::RevokeStatusIndexes {
                    account,
                    home,
                    shard: ended.shard.map(ShardId),
                    status_indexes: ended.places,
                }
            }
        };
        Ok(Self { id: item.id, due_ms: item.due_ms, effect })
    }
}
