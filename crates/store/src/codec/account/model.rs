//! Accounts, sessions, tombstones, directory entries and the shard record.

use std::mem::take;

use bytes::Bytes;
use kindred_core::model::{
    Account, Activity, Actor, Deletion, Device, DirectoryEntry, DirectoryState, EndReason, Role, Session, SetChange,
    SharedSession, Stub, Tombstone,
};
use kindred_core::state_machine::state::Shard;
use prost::Message as _;

use super::account_recovery::recovery_from_proto;
use crate::codec::cluster::account_migration::moves_from_proto;
use crate::codec::convert::{
    UNIT, account, decode_all, decode_required, encode_all, enum_codec, id, optional_id, raw, raw_account, region,
    required, struct_codec,
};
use crate::codec::{FORMAT, Kind, Malformed, begin_record, finish_record};
use crate::proto::storage::v1 as pb;

impl From<&Shard> for pb::Shard {
    fn from(shard: &Shard) -> Self {
        Self {
            time_ms: shard.time_ms,
            next_effect: shard.next_effect,
            last_revoked: shard.last_revoked,
            idle_ms: shard.idle_ms,
            heard_ms: shard.last_activity_ms,
            last_status_index: shard.last_status_index,
            recovered_ms: shard.recovered_ms,
            suspending: shard.suspended_accounts,
            waiting_tickets: shard.waiting_tickets,
            holding: shard.ownership.as_ref().map(Into::into),
        }
    }
}

impl TryFrom<pb::Shard> for Shard {
    type Error = Malformed;
    fn try_from(shard: pb::Shard) -> Result<Self, Malformed> {
        Ok(Self {
            time_ms: shard.time_ms,
            next_effect: shard.next_effect,
            last_revoked: shard.last_revoked,
            idle_ms: shard.idle_ms,
            last_activity_ms: shard.heard_ms,
            last_status_index: shard.last_status_index,
            recovered_ms: shard.recovered_ms,
            suspended_accounts: shard.suspending,
            waiting_tickets: shard.waiting_tickets,
            ownership: shard.holding.map(TryInto::try_into).transpose()?,
        })
    }
}

impl From<&DirectoryEntry> for pb::DirectoryEntry {
    fn from(entry: &DirectoryEntry) -> Self {
        use pb::directory_entry::State;
        Self {
            account: raw_account(&entry.account),
            claim: raw(&entry.claim),
            home: entry.home.0.into(),
            state: Some(match entry.state {
                DirectoryState::Claimed => State::Claimed(UNIT),
                DirectoryState::Home { home_epoch } => State::HomeEpoch(home_epoch),
                DirectoryState::Deleted => State::Deleted(UNIT),
                DirectoryState::Lost => State::Lost(UNIT),
            }),
        }
    }
}

impl TryFrom<pb::DirectoryEntry> for DirectoryEntry {
    type Error = Malformed;
    fn try_from(entry: pb::DirectoryEntry) -> Result<Self, Malformed> {
        use pb::directory_entry::State;
        Ok(Self {
            account: account(&entry.account)?,
            claim: id(&entry.claim)?,
            home: region(entry.home)?,
            state: match required(entry.state, "state of a directory entry")? {
                State::Claimed(_) => DirectoryState::Claimed,
                State::HomeEpoch(home_epoch) => DirectoryState::Home { home_epoch },
                State::Deleted(_) => DirectoryState::Deleted,
                State::Lost(_) => DirectoryState::Lost,
            },
        })
    }
}

impl From<&Device> for pb::Device {
    fn from(device: &Device) -> Self {
        Self {
            platform: device.platform.clone(),
            app_version: device.app_version.clone(),
            display_name: Bytes::copy_from_slice(&device.display_name),
        }
    }
}

impl TryFrom<pb::Device> for Device {
    type Error = Malformed;
    fn try_from(device: pb::Device) -> Result<Self, Malformed> {
        Ok(Self {
            platform: device.platform,
            app_version: device.app_version,
            display_name: device.display_name.into(),
        })
    }
}

impl From<&Session> for pb::Session {
    fn from(session: &Session) -> Self {
        Self {
            id: raw(&session.id),
            seq: session.seq,
            device_key: raw(&session.device_key),
            role: role_to_proto(session.role).into(),
            device: Some((&session.device).into()),
            linked_at_ms: session.linked_at_ms,
            linked_wall_ms: session.linked_wall_ms,
            linked_by: session.linked_by.as_ref().map(raw),
            ticket: session.ticket.as_ref().map(raw),
            policy_version: session.policy_version,
            key_generation: session.key_generation,
            record_version: session.record_version,
            quarantine_until_ms: session.quarantine_until_ms,
            pinned: session.pinned,
            seen_ms: session.activity.seen_ms,
            seen_wall_ms: session.activity.seen_wall_ms,
            warnings: session.activity.warnings.into(),
            warned_ms: session.activity.warned_ms,
            status_index: session.status_index,
            connection: session.connection.as_ref().map(Into::into),
        }
    }
}

impl TryFrom<pb::Session> for Session {
    type Error = Malformed;
    fn try_from(session: pb::Session) -> Result<Self, Malformed> {
        Ok(Self {
            id: id(&session.id)?,
            seq: session.seq,
            device_key: id(&session.device_key)?,
            role: role_from_proto(session.role)?,
            device: decode_required(session.device, "device of a session")?,
            linked_at_ms: session.linked_at_ms,
            linked_wall_ms: session.linked_wall_ms,
            linked_by: optional_id(session.linked_by.as_ref())?,
            ticket: optional_id(session.ticket.as_ref())?,
            policy_version: session.policy_version,
            key_generation: session.key_generation,
            record_version: session.record_version,
            quarantine_until_ms: session.quarantine_until_ms,
            pinned: session.pinned,
            activity: Activity {
                seen_ms: session.seen_ms,
                seen_wall_ms: session.seen_wall_ms,
                warnings: u8::try_from(session.warnings).map_err(|_| Malformed("warnings of a session"))?,
                warned_ms: session.warned_ms,
            },
            status_index: session.status_index,
            connection: session.connection.map(Into::into),
        })
    }
}

impl TryFrom<pb::Session> for SharedSession {
    type Error = Malformed;
    fn try_from(session: pb::Session) -> Result<Self, Malformed> {
        Session::try_from(session).map(Into::into)
    }
}

impl From<&Account> for pb::Account {
    fn from(account: &Account) -> Self {
        Self { sessions: account.live_sessions().map(Into::into).collect(), ..without_sessions(account) }
    }
}

fn without_sessions(account: &Account) -> pb::Account {
    pb::Account {
        id: raw_account(&account.id),
        home: account.home.0.into(),
        home_epoch: account.home_epoch,
        auth_epoch: account.auth_epoch,
        set_version: account.set_version,
        set_digest: raw(&account.set_digest),
        next_session_seq: account.next_session_seq,
        companion_limit: account.companion_limit,
        claim: raw(&account.claim),
        registered_at_ms: account.registered_at_ms,
        sessions: Vec::new(),
        locked_at_ms: account.locked_at_ms,
        record_version: account.record_version,
        past: encode_all(&account.audit_trail),
        account_recovery: account.account_recovery.as_deref().map(Into::into),
        leaving: account.migration.outbound.as_ref().map(Into::into),
        came: account.migration.last_move.as_ref().map(Into::into),
        listed: encode_all(&account.migration.former_indexes),
    }
}

/// Encodes the account's record. The bytes are those of `pb::Account::from(account)`, but a session that has not
/// changed since it was last stored is not encoded again.
pub(crate) fn encode_account(account: &Account) -> Bytes {
    // Replicas must write the same bytes (I14), so the fields stay in the order of their numbers.
    let mut head = without_sessions(account);
    let tail = pb::Account {
        locked_at_ms: take(&mut head.locked_at_ms),
        record_version: take(&mut head.record_version),
        past: take(&mut head.past),
        leaving: take(&mut head.leaving),
        came: take(&mut head.came),
        listed: take(&mut head.listed),
        account_recovery: take(&mut head.account_recovery),
        ..Default::default()
    };
    let as_field =
        |session: &Session| pb::Account { sessions: vec![session.into()], ..Default::default() }.encode_to_vec();
    let sessions = account.sessions.iter().map(|session| session.encoded(as_field));
    let length = head.encoded_len() + sessions.clone().map(<[u8]>::len).sum::<usize>() + tail.encoded_len();
    let mut out = begin_record(FORMAT, Kind::Account, length);
    head.encode_raw(&mut out);
    sessions.for_each(|session| out.extend_from_slice(session));
    tail.encode_raw(&mut out);
    finish_record(out)
}

impl TryFrom<pb::Account> for Account {
    type Error = Malformed;
    fn try_from(message: pb::Account) -> Result<Self, Malformed> {
        Ok(Self {
            id: account(&message.id)?,
            home: region(message.home)?,
            home_epoch: message.home_epoch,
            auth_epoch: message.auth_epoch,
            set_version: message.set_version,
            set_digest: id(&message.set_digest)?,
            next_session_seq: message.next_session_seq,
            companion_limit: message.companion_limit,
            claim: id(&message.claim)?,
            registered_at_ms: message.registered_at_ms,
            sessions: decode_all(message.sessions)?,
            locked_at_ms: message.locked_at_ms,
            record_version: message.record_version,
            audit_trail: decode_all(message.past)?,
            account_recovery: recovery_from_proto(message.account_recovery)?,
            migration: moves_from_proto((message.leaving, message.came), message.listed)?,
        })
    }
}

enum_codec! {
    reason_to_proto, reason_from_proto, "reason of a tombstone",
    EndReason = EndReason {
        UserUnlinkedFromPrimary, UserUnlinkedFromSibling, SelfLogout, LogoutOthers, ReplacedByLink, AdminRevoked,
        PrimaryReplaced, AccountDeleted, CredentialCompromised, CompanionIdle
    }
}

pub(crate) fn actor_to_proto(actor: &Actor) -> pb::Actor {
    let actor = match actor {
        Actor::Session(session) => pb::actor::Actor::Session(raw(session)),
        Actor::Operator(name) => pb::actor::Actor::Operator(name.clone()),
    };
    pb::Actor { actor: Some(actor) }
}

pub(crate) fn actor_from_proto(actor: Option<pb::Actor>, what: &'static str) -> Result<Actor, Malformed> {
    Ok(match required(actor.and_then(|actor| actor.actor), what)? {
        pb::actor::Actor::Session(session) => Actor::Session(id(&session)?),
        pb::actor::Actor::Operator(name) => Actor::Operator(name),
    })
}

struct_codec! {
    Tombstone = pb::Tombstone {
        session: required("session of a tombstone"), reason: enumeration(reason_to_proto, reason_from_proto),
        actor: with(actor_to_proto, actor_from_proto, "actor of a tombstone"), command: id, log_index, set_version,
        at_ms, wall_ms, region: region, policy_version
    }
}

struct_codec! {
    Stub = pb::Stub {
        session: id, seq, reason: enumeration(reason_to_proto, reason_from_proto), log_index, status_index
    }
}

impl From<&Deletion> for pb::Deletion {
    fn from(deletion: &Deletion) -> Self {
        Self { set_version: deletion.set_version, log_index: deletion.log_index, at_ms: deletion.at_ms }
    }
}

impl From<pb::Deletion> for Deletion {
    fn from(deletion: pb::Deletion) -> Self {
        Self { set_version: deletion.set_version, log_index: deletion.log_index, at_ms: deletion.at_ms }
    }
}

struct_codec! {
    SetChange = pb::SetChange {
        version, digest: id, added: repeated, ended: repeated, command: id, log_index, wall_ms
    }
}

enum_codec! {
    role_to_proto, role_from_proto, "role of a session",
    Role = Role { Primary, Companion }
}
