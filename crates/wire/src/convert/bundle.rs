//! Lossless conversion between complete accounts and protobuf, for export and import.

use kindred_core::id::{AccountId, ClaimId, Digest, RegionIndex, RequestId, SessionId, TicketId};
use kindred_core::limits::{HISTORY_PIECE_RECORDS_MAX, LABEL_BYTES_MAX};
use kindred_core::migration::bundle::Bundle;
use kindred_core::model::{Account, Activity, Actor, EndReason, MigrationState, Role, Session, Stub, Tombstone};
use kindred_core::state::{HistoryPiece, Key, PieceSet, Record};

use crate::caller::SHOWN_SUFFIX;
use crate::convert::{
    self, Decoded, Invalid, account_id, decode_device, decode_receipt, device_key, digest, optional, raw, request_id,
    session_id, ticket_id,
};
use crate::pb::{admin::v1 as admin, session::v1 as session};

/// Encodes a complete account for an export. `home_region` is the region's name.
pub fn bundle(bundle: &Bundle, home_region: String) -> admin::AccountBundle {
    let account = &bundle.account;
    let linked = bundle.linked.iter().map(|(ticket, receipt)| admin::LinkedTicket {
        ticket: raw(ticket.as_bytes()),
        receipt: Some(convert::receipt(receipt)),
    });
    let key_marks = bundle.key_hashes.iter().map(|(mark, session)| key_mark(mark, session));
    admin::AccountBundle {
        account: raw(account.id.as_bytes()),
        home_region,
        home_epoch: account.home_epoch,
        auth_epoch: account.auth_epoch,
        set_version: account.set_version,
        set_digest: raw(account.set_digest.as_bytes()),
        next_session_seq: account.next_session_seq,
        companion_limit: account.companion_limit,
        claim: raw(account.claim.as_bytes()),
        registered_at_ms: account.registered_at_ms,
        sessions: account.live_sessions().map(convert::session).collect(),
        tombstones: bundle
            .tombstones
            .iter()
            .map(convert::tombstone)
            .chain(bundle.stubs.iter().map(convert::stub))
            .collect(),
        locked_at_ms: account.locked_at_ms,
        record_version: account.record_version,
        linked: linked.collect(),
        shard_time_ms: bundle.time_ms,
        idle_clock_ms: bundle.idle_ms,
        key_marks: key_marks.collect(),
        account_name: account.name.clone(),
        logins_revoked_wall_ms: account.logins_revoked_wall_ms,
        signed_out_wall_ms: account.signed_out_wall_ms,
        history_id: bundle.pieces.map(|set| raw(set.id.as_bytes())).unwrap_or_default(),
        history_pieces: bundle.pieces.map_or(0, |set| set.count),
    }
}

fn key_mark(mark: &Digest, session: &SessionId) -> admin::KeyMark {
    admin::KeyMark { mark: raw(mark.as_bytes()), session: raw(session.as_bytes()) }
}

fn decode_key_mark(key: &admin::KeyMark) -> Decoded<(Digest, SessionId)> {
    Ok((digest(&key.mark, "key_marks.mark")?, session_id(&key.session, "key_marks.session")?))
}

/// Encodes a piece of an exported history. `home_region` is the region's name.
pub fn history_piece(piece: &HistoryPiece, home_region: String) -> admin::HistoryPiece {
    let mut tombstones = Vec::new();
    let mut key_marks = Vec::new();
    for pair in &piece.records {
        match pair {
            (_, Record::Tombstone(tombstone)) => tombstones.push(convert::tombstone(tombstone)),
            (_, Record::Stub(stub)) => tombstones.push(convert::stub(stub)),
            (Key::KeyIndex(_, mark), Record::KeyIndex(session)) => key_marks.push(key_mark(mark, session)),
            _ => {}
        }
    }
    admin::HistoryPiece {
        account: raw(piece.account.as_bytes()),
        home_region,
        history_id: raw(piece.set.as_bytes()),
        number: piece.number,
        tombstones,
        key_marks,
        shard_time_ms: piece.time_ms,
        idle_clock_ms: piece.idle_ms,
    }
}

/// Validates each field separately. The import of the account validates the whole history.
pub fn decode_history_piece(piece: admin::HistoryPiece) -> Decoded<HistoryPiece> {
    if piece.tombstones.len() + piece.key_marks.len() > HISTORY_PIECE_RECORDS_MAX {
        return Err(Invalid("piece"));
    }
    let account = account_id(&piece.account, "piece.account")?;
    let mut records = Vec::new();
    for ended in piece.tombstones {
        records.push(if ended.stub {
            let stub = decode_stub(ended)?;
            (Key::Stub(account.clone(), stub.session), Record::Stub(stub))
        } else {
            let tombstone = decode_tombstone(ended)?;
            (Key::Tombstone(account.clone(), tombstone.session.id), Record::Tombstone(tombstone))
        });
    }
    for key in &piece.key_marks {
        let (mark, session) = decode_key_mark(key)?;
        records.push((Key::KeyIndex(account.clone(), mark), Record::KeyIndex(session)));
    }
    Ok(HistoryPiece {
        account,
        set: digest(&piece.history_id, "history_id")?,
        number: piece.number,
        time_ms: piece.shard_time_ms,
        idle_ms: piece.idle_clock_ms,
        records,
    })
}

/// Decodes a bundle with `home` as its home region. Validates each field separately; [`Bundle::check`] validates their
/// consistency.
pub fn decode_bundle(bundle: admin::AccountBundle, home: RegionIndex) -> Decoded<Bundle> {
    let linked = bundle.linked.into_iter().map(|linked| -> Decoded<(TicketId, _)> {
        Ok((ticket_id(&linked.ticket, "linked.ticket")?, decode_receipt(linked.receipt)?))
    });
    let key_marks = bundle.key_marks.iter().map(decode_key_mark);
    let history_id = optional(&bundle.history_id, |id| digest(id, "history_id"))?;
    let (stubs, tombstones): (Vec<_>, Vec<_>) = bundle.tombstones.into_iter().partition(|tombstone| tombstone.stub);
    Ok(Bundle {
        linked: linked.collect::<Decoded<_>>()?,
        key_hashes: key_marks.collect::<Decoded<_>>()?,
        account: Account {
            id: account_id(&bundle.account, "account")?,
            home,
            home_epoch: bundle.home_epoch,
            auth_epoch: bundle.auth_epoch,
            set_version: bundle.set_version,
            set_digest: digest(&bundle.set_digest, "set_digest")?,
            next_session_seq: bundle.next_session_seq,
            companion_limit: bundle.companion_limit,
            claim: ClaimId::from_slice(&bundle.claim).ok_or(Invalid("claim"))?,
            registered_at_ms: bundle.registered_at_ms,
            sessions: bundle
                .sessions
                .into_iter()
                .map(|session| Ok(decode_session(session)?.into()))
                .collect::<Decoded<_>>()?,
            locked_at_ms: bundle.locked_at_ms,
            record_version: bundle.record_version,
            migration: MigrationState::default(),
            audit_trail: Vec::new(),
            account_recovery: None,
            awaits_primary: false,
            logins_revoked_wall_ms: bundle.logins_revoked_wall_ms,
            name: convert::decode_account_name(&bundle.account_name)?,
            signed_out_wall_ms: bundle.signed_out_wall_ms,
            never_had_primary: false,
        },
        stubs: stubs.into_iter().map(decode_stub).collect::<Decoded<_>>()?,
        tombstones: tombstones.into_iter().map(decode_tombstone).collect::<Decoded<_>>()?,
        time_ms: bundle.shard_time_ms,
        idle_ms: bundle.idle_clock_ms,
        pieces: history_id.map(|id| PieceSet { id, count: bundle.history_pieces }),
    })
}

/// Decodes a session record. An unspecified role is invalid.
pub fn decode_session(record: session::SessionRecord) -> Decoded<Session> {
    Ok(Session {
        id: session_id(&record.session, "session.session")?,
        seq: record.seq,
        device_key: device_key(&record.device_key, "session.device_key")?,
        role: match record.role() {
            session::Role::Primary => Role::Primary,
            session::Role::Companion => Role::Companion,
            session::Role::Unspecified => return Err(Invalid("session.role")),
        },
        device: decode_device(record.device)?,
        linked_at_ms: record.linked_at_ms,
        linked_wall_ms: record.linked_wall_ms,
        linked_by: optional(&record.linked_by, |id| session_id(id, "session.linked_by"))?,
        ticket: optional(&record.ticket, |id| ticket_id(id, "session.ticket"))?,
        policy_version: record.policy_version,
        key_generation: record.key_generation,
        record_version: record.record_version,
        quarantine_until_ms: record.quarantine_until_ms,
        pinned: record.pinned,
        activity: Activity {
            seen_ms: record.seen_idle_ms,
            seen_wall_ms: record.seen_wall_ms,
            warnings: u8::try_from(record.idle_warnings).map_err(|_| Invalid("session.idle_warnings"))?,
            warned_ms: record.warned_idle_ms,
        },
        status_index: 0,
        connection: None,
        joined: record.joined,
        lifetime_ms: record.lifetime_ms,
        expires_at_ms: record.expires_at_ms,
    })
}

/// Decodes the id, sequence number, reason and log index of an ended session. The status index is set to 0.
pub fn decode_stub(stub: session::Tombstone) -> Decoded<Stub> {
    let reason = reason_of(&stub)?;
    let session = stub.session.unwrap_or_default();
    Ok(Stub {
        session: session_id(&session.session, "tombstone.session")?,
        seq: session.seq,
        reason,
        log_index: stub.log_index,
        status_index: 0,
    })
}

/// Decodes a full tombstone, which must have a session, a reason and an actor.
pub fn decode_tombstone(tombstone: session::Tombstone) -> Decoded<Tombstone> {
    use session::tombstone::Actor as PbActor;
    let reason = reason_of(&tombstone)?;
    Ok(Tombstone {
        session: decode_session(tombstone.session.ok_or(Invalid("tombstone.session"))?)?,
        reason,
        actor: match tombstone.actor.ok_or(Invalid("tombstone.actor"))? {
            PbActor::ActorSession(id) => Actor::Session(session_id(&id, "tombstone.actor_session")?),
            PbActor::ActorOperator(name)
                if name.strip_suffix(SHOWN_SUFFIX).unwrap_or(&name).len() <= LABEL_BYTES_MAX =>
            {
                Actor::Operator(name)
            }
            PbActor::ActorOperator(_) => return Err(Invalid("tombstone.actor_operator")),
        },
        command: request_id(&tombstone.command, "tombstone.command")?,
        log_index: tombstone.log_index,
        set_version: tombstone.set_version,
        at_ms: tombstone.at_ms,
        wall_ms: tombstone.wall_ms,
        region: u16::try_from(tombstone.region).map(RegionIndex).map_err(|_| Invalid("tombstone.region"))?,
        policy_version: tombstone.policy_version,
    })
}

fn reason_of(tombstone: &session::Tombstone) -> Decoded<EndReason> {
    match decode_end_reason(tombstone.reason())? {
        EndReason::SelfLogout if tombstone.expired => Ok(EndReason::SessionExpired),
        reason => Ok(reason),
    }
}

/// Decodes why a session ended. An unspecified reason is invalid.
pub fn decode_end_reason(reason: session::EndReason) -> Decoded<EndReason> {
    Ok(match reason {
        session::EndReason::UserUnlinkedFromPrimary => EndReason::UserUnlinkedFromPrimary,
        session::EndReason::UserUnlinkedFromSibling => EndReason::UserUnlinkedFromSibling,
        session::EndReason::SelfLogout => EndReason::SelfLogout,
        session::EndReason::LogoutOthers => EndReason::LogoutOthers,
        session::EndReason::ReplacedByLink => EndReason::ReplacedByLink,
        session::EndReason::AdminRevoked => EndReason::AdminRevoked,
        session::EndReason::PrimaryReplaced => EndReason::PrimaryReplaced,
        session::EndReason::AccountDeleted => EndReason::AccountDeleted,
        session::EndReason::CredentialCompromised => EndReason::CredentialCompromised,
        session::EndReason::CompanionIdle => EndReason::CompanionIdle,
        session::EndReason::Unspecified => return Err(Invalid("tombstone.reason")),
    })
}

/// Decodes an export cursor into its shard id, which is 0 since release 0.5.0, and the last id exported.
/// `None` starts from the beginning.
pub fn decode_cursor(cursor: Option<admin::Cursor>) -> Decoded<(u32, Option<AccountId>)> {
    let cursor = cursor.unwrap_or_default();
    Ok((cursor.shard, optional(&cursor.account, |id| account_id(id, "after.account"))?))
}

/// Derives the request id for importing one account, so that importing the same file twice is idempotent.
pub fn import_request_id(export_id: &[u8], account: &[u8]) -> RequestId {
    let digest = kindred_core::crypto::canonical::Canonical::new("kindred/import-request/v1")
        .bytes(export_id)
        .bytes(account)
        .digest();
    let mut id = [0; RequestId::LEN];
    id.copy_from_slice(&digest.0[..RequestId::LEN]);
    RequestId(id)
}

/// Formats session ids as a comma-separated list without spaces.
pub fn join_session_ids<'a>(sessions: impl IntoIterator<Item = &'a SessionId>) -> String {
    sessions.into_iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use super::*;
    use kindred_core::id::PublicKey;
    use kindred_core::model::{Device, Receipt};

    fn sample_session(n: u8) -> Session {
        Session {
            id: SessionId([n; 16]),
            seq: n.into(),
            device_key: PublicKey::ed25519([n; 32]),
            role: if n == 1 { Role::Primary } else { Role::Companion },
            device: Device { platform: "web".into(), app_version: "1".into(), display_name: vec![0xFF, n] },
            linked_at_ms: 2,
            linked_wall_ms: 3,
            linked_by: (n > 1).then_some(SessionId([1; 16])),
            ticket: (n > 1).then_some(TicketId([n; 16])),
            policy_version: 4,
            key_generation: 5,
            record_version: 6,
            quarantine_until_ms: 7,
            pinned: n == 2,
            activity: Activity { seen_ms: 8, seen_wall_ms: 9, warnings: n, warned_ms: 10 },
            status_index: 0,
            connection: None,
            joined: n == 2,
            lifetime_ms: 1_000 * u64::from(n - 1),
            expires_at_ms: 1_002 * u64::from(n - 1),
        }
    }

    #[test]
    fn backend_reason_is_shown_only_on_request_and_survives_an_export() {
        let code = "r".repeat(32);
        let longest = format!("backend:{}:{code}:shown", "n".repeat(20));
        for (actor, shown) in [
            (longest.as_str(), code.as_str()),
            ("backend:app:shown:shown", "shown"),
            ("backend:app:shown", ""),
            ("backend:app:fraud", ""),
            ("ops:app:fraud:shown", ""),
        ] {
            let tombstone = Tombstone {
                session: sample_session(2),
                reason: EndReason::AdminRevoked,
                actor: Actor::Operator(actor.into()),
                command: RequestId([1; 16]),
                log_index: 2,
                set_version: 3,
                at_ms: 4,
                wall_ms: 5,
                region: RegionIndex(0),
                policy_version: 6,
            };
            let encoded = convert::tombstone(&tombstone);
            assert_eq!(encoded.app_reason, shown, "{actor}");
            assert_eq!(decode_tombstone(encoded), Ok(tombstone));
        }
    }

    #[test]
    fn bundle_round_trips() {
        let reasons = EndReason::ALL;
        let old = 3 + u8::try_from(reasons.len()).unwrap();
        let stub = Stub {
            session: SessionId([old; 16]),
            seq: old.into(),
            reason: EndReason::SessionExpired,
            log_index: 8,
            status_index: 0,
        };
        let tombstones = reasons.into_iter().zip(3..).map(|(reason, n)| Tombstone {
            session: sample_session(n),
            reason,
            actor: if n > 4 { Actor::Session(SessionId([1; 16])) } else { Actor::Operator("ops".into()) },
            command: RequestId([n; 16]),
            log_index: 8,
            set_version: 9,
            at_ms: 10,
            wall_ms: 11,
            region: RegionIndex(2),
            policy_version: 12,
        });
        let receipt = Receipt {
            session: SessionId([2; 16]),
            seq: 2,
            version_before: 1,
            version_after: 2,
            digest_after: Digest([3; 32]),
            sessions_before: vec![SessionId([1; 16])],
            sessions_after: vec![SessionId([1; 16]), SessionId([2; 16])],
            log_index: 4,
        };
        let account = Account {
            id: AccountId::new(b"ann").unwrap(),
            home: RegionIndex(1),
            home_epoch: 2,
            auth_epoch: 3,
            set_version: u64::from(old) + 1,
            set_digest: Digest([4; 32]),
            next_session_seq: u64::from(old) + 1,
            companion_limit: 5,
            claim: ClaimId([6; 16]),
            registered_at_ms: 7,
            sessions: vec![sample_session(1).into(), sample_session(2).into()],
            locked_at_ms: Some(8),
            record_version: 9,
            migration: MigrationState::default(),
            audit_trail: Vec::new(),
            account_recovery: None,
            awaits_primary: false,
            logins_revoked_wall_ms: 12,
            name: "Ann".into(),
            signed_out_wall_ms: 13,
            never_had_primary: false,
        };
        let original = Bundle {
            account,
            tombstones: tombstones.collect(),
            stubs: vec![stub],
            key_hashes: vec![(Digest([7; 32]), stub.session)],
            linked: vec![(TicketId([2; 16]), receipt)],
            time_ms: 99,
            idle_ms: 98,
            pieces: None,
        };
        assert_eq!(original.check(), Ok(()));
        let encoded = bundle(&original, "north".into());
        assert_eq!(encoded.home_region, "north");
        assert_eq!(decode_bundle(encoded.clone(), RegionIndex(1)), Ok(original));

        let mut without_actor = encoded.clone();
        without_actor.tombstones[0].actor = None;
        assert_eq!(decode_bundle(without_actor, RegionIndex(1)), Err(Invalid("tombstone.actor")));
        let mut bad_reason = encoded;
        bad_reason.tombstones[0].reason = 99;
        assert_eq!(decode_bundle(bad_reason, RegionIndex(1)), Err(Invalid("tombstone.reason")));
    }
}
