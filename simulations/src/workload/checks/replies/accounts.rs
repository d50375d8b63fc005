//! Replies about accounts, sessions and handoffs.

use kindred_check::timeline::Op;
use kindred_check::{
    Answer, HandoffState, HandoffStatus, Operation, Refusal, SetMember, Tombstone, Verdict, WatchEvent,
};
use kindred_core::id::{RequestId, SessionId, unhex};
use kindred_core::model::{self, Session};
use kindred_core::outcome::Outcome;
use kindred_model::spec::{Account, Ended, Status, StoredReply};

use super::past::{Past, When};
use super::{has_name, require};

/// Refusals that concern one attempt, which may be a retry of a request that has succeeded.
const REFUSALS_OF_AN_ATTEMPT: [&str; 3] = ["NONCE_STALE", "PROOF_INVALID", "INVALID_REQUEST"];

pub fn check_answer(past: &Past<'_>, op: &Op<'_>, answer: &Answer) -> Result<(), String> {
    let when = if op.op.is_linearizable_read() { When::During } else { When::Before };
    let had = |is_match: &dyn Fn(&Account) -> bool, otherwise| require(past.any_account(op, when, is_match), otherwise);
    for tombstone in &answer.tombstones {
        require(past.any_account(op, When::Before, |it| has_ended(it, tombstone)), "no such sign-out had happened")?;
    }
    for status in &answer.handoffs {
        let is_known = matches!(status.state, HandoffState::Unknown | HandoffState::NotStarted);
        had(&|account| is_known || has_handoff(account, status), "the handoff had never been in that state")?;
    }
    match op.op {
        Operation::Register { device_key, .. } => had(
            &|it| it.changes.first().is_some_and(|first| is_added(first, answer, device_key)),
            "that registration had not created the account",
        ),
        Operation::List { .. } => had(
            &|it| Some(version(it)) == answer.set_version && is_set(&it.sessions, answer.sessions.as_deref()),
            "the account had no such set at the time",
        ),
        Operation::Validate { session, .. } => {
            let is_read = |it: &Account| answer.set_version.is_none_or(|read| read == version(it));
            let is_live = |it: &Account, is_locked| {
                is_read(it) && has_session(it, session) && it.locked_at_ms.is_some() == is_locked
            };
            match answer.verdict {
                Some(Verdict::Valid) => {
                    had(&|it| is_live(it, false), "the session was not live and unlocked at the time")
                }
                Some(Verdict::Suspended) if !answer.held => had(&|it| is_live(it, true), "the account was not locked"),
                Some(Verdict::SignedOut) => require(
                    answer.tombstones.iter().any(|it| it.session == *session),
                    "it has no tombstone of the session",
                ),
                _ => Ok(()),
            }
        }
        Operation::Renew { session, .. } => had(&|it| has_session(it, session), "the session had never been live"),
        Operation::Watch { .. } => {
            answer.told.iter().try_for_each(|event| had(&|it| has_event(it, event), "the account had no such change"))
        }
        Operation::Approve { .. } => Ok(()),
        // The reply promises no more, because the migration may still be aborted.
        Operation::MoveHome { .. } => had(&|it| it.status == Status::Live, "the account had never existed"),
        _ => op.op.request().map_or(Ok(()), |request| {
            let is_reply = |it: &StoredReply| it.reply.as_ref().is_ok_and(|outcome| is_outcome(op.op, answer, outcome));
            had(&|it| stored(it, request).is_some_and(is_reply), "that is not the request's reply")
        }),
    }
}

pub fn check_refusal(past: &Past<'_>, op: &Op<'_>, refusal: &Refusal, has_rival: bool) -> Result<(), String> {
    let had = |is_match: &dyn Fn(&Account) -> bool, otherwise| {
        require(past.any_account(op, When::Before, is_match), otherwise)
    };
    if let Some(tombstone) = refusal.tombstone.as_ref().filter(|_| op.account.is_some()) {
        had(&|it| has_ended(it, tombstone), "no such sign-out had happened")?;
    }
    if let Some(request) = op.op.request().filter(|_| !REFUSALS_OF_AN_ATTEMPT.contains(&refusal.reason.as_str())) {
        let has_succeeded = |it: &Account| stored(it, request).is_some_and(|stored| stored.reply.is_ok());
        let is_consistent = match has_rival {
            true => past.any_account(op, When::During, |it| !has_succeeded(it)),
            false => !past.any_account(op, When::After, has_succeeded),
        };
        require(is_consistent, "the request took effect")?;
    }
    match (refusal.reason.as_str(), op.op) {
        ("ACCOUNT_NOT_FOUND", _) if op.account.is_some() => {
            // The reply to a command is stored, so it may be from an earlier attempt.
            let when = if op.op.is_linearizable_read() { When::During } else { When::Before };
            let mut states = past.accounts(op, when).into_iter();
            require(states.any(|it| it.is_none_or(|it| it.status != Status::Live)), "the account existed throughout")
        }
        ("ACCOUNT_EXISTS", Operation::Register { .. }) => {
            had(&|it| it.status != Status::Unregistered, "it did not exist")
        }
        ("ACCOUNT_LOCKED", _) if op.account.is_some() => {
            had(&|it| it.locked_at_ms.is_some(), "it had never been locked")
        }
        _ => Ok(()),
    }
}

/// Whether the state machine's outcome is what the client asked for and was told.
fn is_outcome(op: &Operation, answer: &Answer, outcome: &Outcome) -> bool {
    let are_told = |ended: &[model::Tombstone], set_version: u64| {
        let ids = ended.iter().map(|tombstone| tombstone.session.id.to_string());
        ids.eq(answer.tombstones.iter().map(|it| it.session.clone())) && answer.set_version == Some(set_version)
    };
    let is = |id: SessionId, text: &str| id.to_string() == text;
    // The shard must act for the device that signed, because its rights depend on that.
    let is_by_signer = |tombstone: &model::Tombstone| match &tombstone.actor {
        _ if op.request() != Some(&tombstone.command.to_string()) => true,
        model::Actor::Session(actor) => answer.by.as_ref().is_none_or(|signer| is(*actor, signer)),
        model::Actor::Operator(_) => answer.by.is_none(),
    };
    match (op, outcome) {
        (Operation::Unlink { session, .. }, Outcome::Ended(tombstone)) => {
            is(tombstone.session.id, session) && is_by_signer(tombstone)
        }
        (Operation::Unlink { session, .. }, Outcome::EndedBefore(stub)) => is(stub.session, session),
        (Operation::UnlinkOthers { keep, .. }, Outcome::EndedOthers { tombstones, set_version, .. }) => {
            are_told(tombstones, *set_version)
                && tombstones.iter().all(|it| !is(it.session.id, keep) && is_by_signer(it))
        }
        (
            Operation::ReplacePrimary { keep_companions, .. },
            Outcome::Replaced { session, tombstones, set_version, .. },
        ) => {
            let has_kept = tombstones.iter().all(|it| it.session.role == model::Role::Primary);
            are_told(tombstones, *set_version)
                && answer.session == Some(session.to_string())
                && (has_kept || !keep_companions)
        }
        (Operation::Delete { .. }, Outcome::Deleted { set_version, .. }) => answer.set_version == Some(*set_version),
        (Operation::Lock { .. }, Outcome::Locked { locked, .. }) => *locked,
        (Operation::Unlock { .. }, Outcome::Locked { locked, .. }) => !*locked,
        (Operation::Pin { session, pinned, .. }, Outcome::Changed { session: now, .. }) => {
            is(now.id, session) && now.pinned == *pinned
        }
        (Operation::RotateKey { session, device_key, .. }, Outcome::Changed { session: now, .. }) => {
            is(now.id, session) && now.device_key.to_string() == *device_key
        }
        _ => false,
    }
}

fn has_event(account: &Account, event: &WatchEvent) -> bool {
    match event {
        WatchEvent::Snapshot { set_version, sessions } => {
            version(account) == *set_version && is_set(&account.sessions, Some(sessions))
        }
        WatchEvent::Change { set_version, added, ended } => account.changes.iter().any(|change| {
            let is_ended = |(one, other): (&model::Tombstone, &Tombstone)| is_tombstone(one, other);
            change.version == *set_version
                && is_set(&change.added, Some(added))
                && change.ended.len() == ended.len()
                && change.ended.iter().zip(ended).all(is_ended)
        }),
        WatchEvent::Same { set_version } => version(account) == *set_version,
        WatchEvent::Deleted { set_version } => account.status != Status::Live && version(account) == *set_version,
    }
}

/// A node reports progress before it writes it, so only the state and the attempt must have been committed.
fn has_handoff(account: &Account, status: &HandoffStatus) -> bool {
    session_id(&status.companion).and_then(|id| account.handoffs.get(&id)).is_some_and(|handoff| {
        (handoff.attempt, handoff.manifest.chunks) == (status.attempt, status.chunks)
            && has_name(&handoff.state, &format!("{:?}", status.state))
            && handoff.source.map(|id| id.to_string()).unwrap_or_default() == status.source
    })
}

fn has_ended(account: &Account, told: &Tombstone) -> bool {
    match session_id(&told.session).and_then(|id| account.ended.get(&id)) {
        Some(Ended::Tombstone(tombstone)) => is_tombstone(tombstone, told),
        Some(Ended::Stub(stub)) => has_name(&stub.reason, &told.reason) && stub.log_index == told.log_index,
        None => false,
    }
}

fn is_tombstone(own: &model::Tombstone, told: &Tombstone) -> bool {
    (own.session.id.to_string(), own.log_index) == (told.session.clone(), told.log_index)
        && has_name(&own.reason, &told.reason)
        && (told.is_stub() || (own.command.to_string(), own.set_version) == (told.command.clone(), told.set_version))
}

fn is_added(change: &model::SetChange, answer: &Answer, device_key: &str) -> bool {
    let is_told = |it: &Session| answer.session == Some(it.id.to_string()) && it.device_key.to_string() == device_key;
    answer.set_version == Some(change.version) && change.added.iter().any(is_told)
}

fn is_set(own: &[Session], told: Option<&[SetMember]>) -> bool {
    let is_member = |(own, told): (&Session, &SetMember)| own.id.to_string() == told.id && told.seq == Some(own.seq);
    told.is_some_and(|told| own.len() == told.len() && own.iter().zip(told).all(is_member))
}

fn has_session(account: &Account, id: &str) -> bool {
    session_id(id).is_some_and(|id| account.sessions.iter().any(|session| session.id == id))
}

fn version(account: &Account) -> u64 {
    match account.status {
        Status::Deleted(deletion) => deletion.set_version,
        Status::Unregistered | Status::Live => account.set_version,
    }
}

fn stored<'a>(account: &'a Account, request: &str) -> Option<&'a StoredReply> {
    account.replies.get(&RequestId::from_slice(&unhex(request)?)?)
}

fn session_id(text: &str) -> Option<SessionId> {
    SessionId::from_slice(&unhex(text)?)
}
