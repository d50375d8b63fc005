//! Accounts, their sessions, and the records that sessions leave behind.

use std::mem::take;

use bytes::Bytes;
use kindred_core::account::access::Login;
use kindred_core::account::account_recovery::AccountRecoveryStep;
use kindred_core::account::join::Join;
use kindred_core::account::suspension::{SignedUnlink, Suspension};
use kindred_core::id::{AccountId, Digest, SessionId, TicketId};
use kindred_core::migration::bundle::Bundle;
use kindred_core::model::{
    Account, AccountRecovery, Activity, Actor, AuditEvent, AuditKind, Connection, Deletion, Device, DirectoryEntry,
    DirectoryState, EndReason, KeyFloor, MigrationState, Receipt, RevocationBatch, Role, Session, SetChange,
    SharedSession, Stub, SuspensionNotice, TokenFloor, Tombstone,
};
use prost::Message as _;

use super::{Codec, FORMAT, Kind, begin_record, finish_record};
use crate::proto as pb;

struct_codec! {
    DirectoryEntry = DirectoryEntry { account, claim, home, state, logins_revoked_wall_ms }
    Session = Session {
        id, seq, device_key, role, device, linked_at_ms, linked_wall_ms, linked_by, ticket, policy_version,
        key_generation, record_version, quarantine_until_ms, pinned, status_index, connection, joined, lifetime_ms,
        expires_at_ms, activity: Activity { seen_ms, seen_wall_ms, warnings, warned_ms }
    }
    Join = Join {
        account, claim, home, device_key, device, login: fields!(login_age_ms, logins_revoked_wall_ms),
        session_lifetime_ms, needs_approval, needs_primary, companions_max, is_login_undated
    }
    Device = Device { platform, app_version, display_name }
    Connection = Connection { number, continues, gateway, since_wall_ms }
    (AccountId, SessionId) = SessionOfAccount(account, session)
    SetChange = SetChange { version, digest, added, ended, command, log_index, wall_ms }
    AuditEvent = AuditEvent { version, kind, session, value, actor, command, log_index, wall_ms, policy_version }
    AccountRecovery = AccountRecovery {
        id, device_key, device, end_companions, started_wall_ms, ready_at_ms, expires_at_ms, has_objection,
        approved_by
    }

    Tombstone = Tombstone {
        session, reason, actor, command, log_index, set_version, at_ms, wall_ms, region, policy_version
    }
    Stub = Stub { session, seq, reason, log_index, status_index }
    Deletion = Deletion { set_version, log_index, at_ms }
    RevocationBatch = RevocationBatch { previous, at_ms, sessions, status_indexes, notices, token_floors, key_floors }
    KeyFloor = KeyFloor { session, key_generation }

    Vec<Suspension> = Suspensions(suspensions)
    Suspension = Suspension { session, since_ms, due_ms, unlink }
    SignedUnlink = SignedUnlink { signer, request, auth_epoch, nonce, signature }
    SuspensionNotice = SuspensionNotice { session, since_ms, until_ms }

    Bundle = Bundle { account, tombstones, stubs, key_hashes, linked, time_ms, idle_ms, pieces }
    (Digest, SessionId) = KeyHash(hash, session)
    (TicketId, Receipt) = LinkedTicket(ticket, receipt)
}

value_codec!(Login = (u64, u64), |login| (login.age_ms, login.revoked_wall_ms), |pair, _| Ok(Self::new(
    pair.0, pair.1
)));
value_codec!(
    u64 = pb::LoginsRevoked,
    |wall_ms| pb::LoginsRevoked { wall_ms: *wall_ms },
    |stored, _| Ok(stored.wall_ms)
);
value_codec!(
    TokenFloor = pb::TokenFloor,
    |it| pb::TokenFloor { account: it.account.to_proto(), auth_epoch: it.auth_epoch, is_lock: it.is_lock },
    |stored, what| Ok(Self::new(Codec::from_proto(stored.account, what)?, stored.auth_epoch, stored.is_lock))
);

value_codec!(SharedSession = pb::Session, |session| Session::to_proto(session), |session, what| {
    Session::from_proto(session, what).map(Into::into)
});
required!(SharedSession = pb::Session);

oneof_codec! {
    DirectoryState = directory_entry::State, "state of a directory entry" {
        Claimed,
        Home { home_epoch } as HomeEpoch,
        Deleted,
        Lost,
        Unclaimed,
    }
}

oneof_codec! {
    Actor = actor::Actor in Actor(actor), "variant of an actor" {
        Session(session),
        Operator(name),
    }
}

oneof_codec! {
    AccountRecoveryStep = account_recovery_step::Step, "step of an account recovery" {
        Start { device_key, device, end_companions, wait_ms } = StartAccountRecovery,
        Complete { device_key, ends } = CompleteAccountRecovery,
        Cancel { recovery },
        Approve { recovery },
        StartAfterLogin { device_key, device, end_companions, wait_ms, login_age_ms, is_undated } = StartAfterLogin,
    }
}

enum_codec! { Role = Role, "role of a session" { Primary, Companion } }

enum_codec! {
    EndReason = EndReason, "reason of a tombstone" {
        UserUnlinkedFromPrimary, UserUnlinkedFromSibling, SelfLogout, LogoutOthers, ReplacedByLink, AdminRevoked,
        PrimaryReplaced, AccountDeleted, CredentialCompromised, CompanionIdle, SessionExpired,
    }
}

enum_codec! {
    AuditKind = AuditKind, "kind of an audit event" {
        Locked, Unlocked, Limit, Pinned, Unpinned, KeyRotated, IdleWarned, Imported, RecoveryStarted, RecoveryObjected,
        RecoveryCancelled, RecoveryCompleted,
    }
}

/// Declares an account, and `without_sessions`, from the pattern of its other fields.
macro_rules! account_codec {
    ($($fields:tt)*) => {
        struct_codec! { Account = Account { sessions, $($fields)* } }

        fn without_sessions(Account { sessions: _, $($fields)* }: &Account) -> pb::Account {
            to_message!(Account { sessions: Vec::new() }, $($fields)*)
        }
    };
}

account_codec! {
    id, home, home_epoch, auth_epoch, set_version, set_digest, next_session_seq, companion_limit, claim,
    registered_at_ms, locked_at_ms, record_version, audit_trail, account_recovery, awaits_primary,
    logins_revoked_wall_ms, name, signed_out_wall_ms, never_had_primary,
    migration: MigrationState { outbound, last_move, former_indexes }
}

/// Encodes the account's record. The bytes are those of its whole message, but a session that has not changed since it
/// was last stored is not encoded again.
pub(super) fn encode_account(account: &Account) -> Bytes {
    // Replicas must write the same bytes (I14), so the fields stay in the order of their numbers.
    let mut head = without_sessions(account);
    let tail = pb::Account {
        locked_at_ms: take(&mut head.locked_at_ms),
        record_version: take(&mut head.record_version),
        audit_trail: take(&mut head.audit_trail),
        outbound: take(&mut head.outbound),
        last_move: take(&mut head.last_move),
        former_indexes: take(&mut head.former_indexes),
        account_recovery: take(&mut head.account_recovery),
        awaits_primary: take(&mut head.awaits_primary),
        logins_revoked_wall_ms: take(&mut head.logins_revoked_wall_ms),
        name: take(&mut head.name),
        signed_out_wall_ms: take(&mut head.signed_out_wall_ms),
        never_had_primary: take(&mut head.never_had_primary),
        ..Default::default()
    };
    let as_field =
        |session: &Session| pb::Account { sessions: vec![session.to_proto()], ..Default::default() }.encode_to_vec();
    let sessions = account.sessions.iter().map(|session| session.encoded(as_field));
    let length = head.encoded_len() + sessions.clone().map(<[u8]>::len).sum::<usize>() + tail.encoded_len();
    let mut out = begin_record(FORMAT, Kind::Account, length);
    head.encode_raw(&mut out);
    sessions.for_each(|session| out.extend_from_slice(session));
    tail.encode_raw(&mut out);
    finish_record(out)
}
