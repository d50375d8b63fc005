//! Command outcomes, rejections, idempotency records and outbox items.

use bytes::Bytes;
use kindred_core::model::Rejection;
use kindred_core::outcome::{Effect, IdempotencyRecord, OutboxItem, Outcome, Reply, SweepResult};
use kindred_core::state::Timer;

use crate::keys;

struct_codec! {
    IdempotencyRecord = IdempotencyRecord { command_hash, log_index, shard, reply }
    OutboxItem = OutboxItem { id, due_ms, effect }
    Vec<Timer> = Removals(timers)
}

value_codec!(Timer = Bytes, |timer| keys::timer(timer).into(), |bytes, _| keys::parse_timer(&bytes));

oneof_codec! {
    Reply = reply::Reply in Reply(reply), "reply" {
        Ok(outcome) as Outcome,
        Err(rejection) as Rejection,
    }
}

oneof_codec! {
    Outcome = outcome::Outcome in Outcome(outcome), "variant of an outcome" {
        Done,
        Claimed(entry),
        Registered { session, set_version } = Registered,
        Ticket(ticket),
        Decided(outcome),
        Ended(tombstone),
        EndedOthers { tombstones, set_version, auth_epoch } = EndedOthers,
        Installed { set_version, auth_epoch, again } = Installed,
        EndedBefore(stub),
        Locked { locked, auth_epoch, set_version } = Locked,
        Session(session),
        Changed { session, set_version } = ChangedSession,
        Replaced { session, tombstones, set_version, auth_epoch } = Replaced,
        Deleted { stubs, set_version } = Deleted,
        AccountRecovery(recovery) = AccountRecoveryOutcome,
        Swept(sessions) = Swept,
        Suspended { since_ms } as SuspendedSinceMs,
    }
}

oneof_codec! {
    SweepResult = sweep_result::Step in SweepResult(step), "variant of a swept session" {
        Nothing,
        Warned { ends_in_ms } as WarnedEndsInMs,
        Ended(tombstone),
    }
}

oneof_codec! {
    Effect = outbox_item::Effect, "effect of an outbox item" {
        Settle { ticket, outcome } = Settle,
        ConfirmClaim { account, claim, home_epoch } = ConfirmClaim,
        MarkDeleted { account, claim } = MarkDeleted,
        AttachCode { account, ticket, requester, lookup } = AttachCode,
        HoldCode { account, ticket } = CodeOfAccount,
        DetachCode { account, ticket } = CodeOfAccount,
        MoveHome { account, home_epoch } = MovingAccount,
        RevokeStatusIndexes { account, home, shard, status_indexes } = RevokeStatusIndexes,
    }
}

oneof_codec! {
    Rejection = rejection::Reason in Rejection(reason), "reason of a rejection" {
        TicketNotFound,
        TicketExpired,
        TicketCancelled,
        TicketDenied,
        TicketAlreadyUsed,
        TicketNotReady,
        ApprovalInvalid,
        EpochChanged { auth_epoch },
        CompanionLimitReached { now, max } = CompanionLimitReached,
        PolicyLimitReached { now, max } = CompanionLimitReached,
        DeviceKeyAlreadyLinked { session },
        QuarantinedActor { until_ms },
        CallerNotAllowed,
        ProofInvalid,
        RequestIdReused,
        AccountExists,
        AccountNotFound,
        SessionUnknown,
        SessionEnded(tombstone),
        SetVersionConflict { current },
        InvalidRequest(field),
        NonceStale { nonce },
        AccountLocked,
        SessionPinned { session },
        TicketLocked,
        CodeMismatch { left },
        StepUpRequired,
        ConnectionReplaced(by),
        TooFewNodes { left, needed } = TooFewNodes,
        AccountElsewhere(redirect),
        WrongShard,
    }
}

value_codec!(&'static str = String, |field| (*field).to_owned(), |field, _| Ok(known_field(&field)));

/// Every field name that core uses in [`Rejection::InvalidRequest`].
const FIELDS: [&str; 23] = [
    "account_name",
    "app_version",
    "code",
    "command",
    "display_name",
    "envelope",
    "gateway",
    "home",
    "limit",
    "location",
    "login",
    "node",
    "pieces",
    "platform",
    "recovery",
    "ref",
    "region",
    "sealed",
    "session_lifetime_ms",
    "shard",
    "size",
    "ticket",
    "voters",
];

/// Interns a field name. An unknown one, from a later version, becomes "request"; it is only displayed.
fn known_field(name: &str) -> &'static str {
    FIELDS.into_iter().find(|known| *known == name).unwrap_or("request")
}
