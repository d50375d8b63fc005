//! Evaluates queries, as pure functions of a [`View`].

use std::collections::BTreeSet;

use crate::account::bundle::export_page;
use crate::cluster::registry::Registry;
use crate::cluster::shard_map::ShardMap;
use crate::code::{AttachedCode, CodeState, Codes};
use crate::crypto::region_keys::RegionKeys;
use crate::crypto::ticket_keys::TicketKeys;
use crate::id::{AccountId, Digest, SessionId};
use crate::limits::{
    ACCOUNTS_SCANNED_MAX, CHANGES_KEPT, CODE_TICKET_TTL_MS, REF_WINDOW_FIRST_MS, REF_WINDOW_MS, SESSIONS_PER_QUERY_MAX,
};
use crate::migration::account::redirect_for;
use crate::model::{Account, Deletion, Method, Session, SetChange, Ticket};
use crate::reconcile::compare;
use crate::state_machine::apply::revocations_after;
use crate::state_machine::command::{
    Answer, CodeAnswer, Comparison, Query, SessionStatus, SessionStatusSummary, TicketAnswer,
};
use crate::state_machine::state::{Key, ReadError, Record, Shard, View};

/// Answers `query`. `now_ms` is the replica's estimate of shard time; `keys` are the ticket keys of the shard's region.
pub fn answer(view: &dyn View, keys: &TicketKeys, now_ms: u64, query: &Query) -> Result<Answer, ReadError> {
    let shard = Shard::of(view)?;
    if !shard.owns(|| query.slot()) {
        return Ok(Answer::WrongShard);
    }
    if let Some(id) = query.account()
        && let Some(redirect) = redirect_for(view, id, false)?
    {
        return Ok(Answer::Redirect(redirect));
    }
    Ok(match query {
        Query::Account(id) => match (account(view, id)?, deletion(view, id)?) {
            (None, Some(deletion)) => Answer::Deleted(deletion),
            (account, _) => Answer::Account(account.map(Box::new)),
        },
        Query::Session(id, session) => session_answer(view, id, Some(*session))?,
        Query::Sessions(requested) => {
            let one = |(id, session): &(AccountId, SessionId)| match shard.owns(|| Some(id.slot())) {
                true => session_summary(view, id, *session),
                false => Ok((SessionStatusSummary::Unknown, None)),
            };
            Answer::Sessions(requested.iter().take(SESSIONS_PER_QUERY_MAX).map(one).collect::<Result<_, _>>()?)
        }
        Query::SessionByKey(id, key) => {
            let live = account(view, id)?.and_then(|a| a.sessions.into_iter().find(|s| s.device_key == *key));
            let session = match live {
                Some(session) => Some(session.id),
                None => view.ended_by_key(id, key)?,
            };
            session_answer(view, id, session)?
        }
        Query::Changes(id, from) => match (account(view, id)?, deletion(view, id)?) {
            (None, Some(deletion)) => Answer::Deleted(deletion),
            (None, None) => Answer::Changes { account: None, changes: Vec::new() },
            (Some(account), _) => {
                let changes = changes(view, &account, *from)?;
                Answer::Changes { account: Some(Box::new(account)), changes }
            }
        },
        Query::Ticket(id) => Answer::Ticket(match view.get(&Key::Ticket(*id))? {
            Some(Record::Ticket(ticket)) => Some(Box::new(ticket_answer(ticket, keys, now_ms))),
            _ => None,
        }),
        Query::Directory(id) => Answer::Directory(match view.get(&Key::Directory(id.clone()))? {
            Some(Record::Directory(entry)) => Some(entry),
            _ => None,
        }),
        Query::Outcome(id, ticket) => Answer::Outcome(match view.get(&Key::Outcome(id.clone(), *ticket))? {
            Some(Record::Outcome(outcome)) => Some(outcome),
            _ => None,
        }),
        Query::Export(after) => Answer::Export(Box::new(export_page(view, after.as_ref(), now_ms)?)),
        Query::Reconcile(id, client_view) => Answer::Reconcile(match account(view, id)? {
            Some(account) => {
                let verdict = compare(view, &account, client_view)?;
                Some(Box::new(Comparison { account, verdict }))
            }
            None => None,
        }),
        Query::RegionKeys => Answer::RegionKeys(match view.get(&Key::RegionKeys)? {
            Some(Record::RegionKeys(keys)) => keys,
            _ => RegionKeys::default(),
        }),
        Query::Map => Answer::Map(ShardMap::of(view)?.map(Box::new)),
        Query::Revoked(after) => revocations_after(view, *after)?,
        Query::Registry => Answer::Registry(match view.get(&Key::Registry)? {
            Some(Record::Registry(registry)) => registry,
            _ => Registry::default(),
        }),
        Query::FindSessions(after, sessions) => {
            let accounts = view.accounts(after.as_ref(), ACCOUNTS_SCANNED_MAX)?;
            let wanted: BTreeSet<_> = sessions.iter().take(SESSIONS_PER_QUERY_MAX).copied().collect();
            let matches = accounts.iter().flat_map(|account| {
                let found = account.sessions.iter().filter(|session| wanted.contains(&session.id));
                found.map(|session| (account.id.clone(), session.id))
            });
            Answer::FindSessions { found: matches.collect(), last: accounts.last().map(|account| account.id.clone()) }
        }
        Query::Nonce(shard, requested) => {
            Answer::Nonce { is_fresh: keys.accepts_nonce(requested, *shard, now_ms), next: keys.nonce(*shard, now_ms) }
        }
        Query::Suspensions(id) => Answer::Suspensions(match view.get(&Key::Suspensions(id.clone()))? {
            Some(Record::Suspensions(all)) => all,
            _ => Vec::new(),
        }),
        // The leader handles Sign outside the state machine.
        Query::Sign { .. } => Answer::Signed(None),
        Query::Code(id) => Answer::Code(match view.get(&Key::Codes(id.clone()))? {
            Some(Record::Codes(Codes { attached: Some(code), .. })) => Some(Box::new(code_answer(code, now_ms))),
            _ => None,
        }),
    })
}

/// Derives expiry from the code's age, so the account's shard needs no notification of it.
fn code_answer(code: AttachedCode, now_ms: u64) -> CodeAnswer {
    let age_ms = now_ms.saturating_sub(code.attached_at_ms);
    let (ttl_ms, state) = match CODE_TICKET_TTL_MS.checked_sub(age_ms) {
        Some(left_ms) if left_ms > 0 && code.standing != CodeState::Over => (left_ms, code.standing),
        _ => (0, CodeState::Over),
    };
    CodeAnswer { ticket: code.ticket, requester: code.requester, age_ms, ttl_ms, state }
}

/// The ref window at `now_ms`, and the time left in it.
pub fn window(ticket: &Ticket, now_ms: u64) -> (u16, u64) {
    let age = now_ms.saturating_sub(ticket.opened_at_ms);
    match age.checked_sub(REF_WINDOW_FIRST_MS) {
        None => (0, REF_WINDOW_FIRST_MS - age),
        Some(later) => {
            let number = u16::try_from(1 + later / REF_WINDOW_MS).unwrap_or(u16::MAX);
            (number, REF_WINDOW_MS - later % REF_WINDOW_MS)
        }
    }
}

fn ticket_answer(ticket: Ticket, keys: &TicketKeys, now_ms: u64) -> TicketAnswer {
    let ticket_ttl_ms = ticket.deadline_ms.saturating_sub(now_ms);
    let (window, left_ms) = match ticket.method {
        Method::Qr => window(&ticket, now_ms),
        Method::Code { .. } => (0, ticket_ttl_ms),
    };
    let (reference, watch_secret) = match (keys.of(&ticket), &ticket.method) {
        (Some(key), Method::Qr) => (key.reference(&ticket.id, window), key.watch_secret(&ticket.id)),
        (Some(key), Method::Code { .. }) => (key.code(&ticket.id).letters().to_vec(), key.watch_secret(&ticket.id)),
        (None, _) => (Vec::new(), Digest([0; 32])),
    };
    TicketAnswer {
        reference,
        reference_ttl_ms: left_ms.min(ticket_ttl_ms),
        ticket_ttl_ms,
        watch_secret,
        is_keyless: keys.is_key_removed(&ticket),
        ticket,
    }
}

fn account(view: &dyn View, id: &AccountId) -> Result<Option<Account>, ReadError> {
    Ok(match view.get(&Key::Account(id.clone()))? {
        Some(Record::Account(account)) => Some(account),
        _ => None,
    })
}

fn deletion(view: &dyn View, id: &AccountId) -> Result<Option<Deletion>, ReadError> {
    Ok(match view.get(&Key::Deleted(id.clone()))? {
        Some(Record::Deleted(deletion)) => Some(deletion),
        _ => None,
    })
}

/// The session's status and the `set_version`. With no session, only the version.
fn session_answer(view: &dyn View, id: &AccountId, session: Option<SessionId>) -> Result<Answer, ReadError> {
    let account = account(view, id)?;
    let set_version = match &account {
        Some(account) => Some(account.set_version),
        None => deletion(view, id)?.map(|deletion| deletion.set_version),
    };
    let (Some(session), Some(_)) = (session, set_version) else {
        return Ok(Answer::Session { status: SessionStatus::Unknown, set_version });
    };
    let status = match account.and_then(|account| live_status(account, &session)) {
        Some(status) => status,
        None => ended_status(view, id, session)?,
    };
    Ok(Answer::Session { status, set_version })
}

/// Like [`session_answer`], without copying the account or the session record.
fn session_summary(
    view: &dyn View,
    id: &AccountId,
    session: SessionId,
) -> Result<(SessionStatusSummary, Option<u64>), ReadError> {
    let found = view
        .validation_view(id, session)?
        .map(|validation| (validation.set_version, validation.connection, validation.locked_at_ms));
    let status = match found {
        Some((set_version, Some(connection), None)) => {
            return Ok((SessionStatusSummary::Active { connection }, Some(set_version)));
        }
        Some((set_version, Some(_), Some(since_ms))) => {
            return Ok((SessionStatusSummary::Suspended { since_ms }, Some(set_version)));
        }
        Some((set_version, None, _)) => (ended_status(view, id, session)?, Some(set_version)),
        None => match deletion(view, id)? {
            Some(deletion) => (ended_status(view, id, session)?, Some(deletion.set_version)),
            None => (SessionStatus::Unknown, None),
        },
    };
    Ok(match status {
        (SessionStatus::Ended(tombstone), set_version) => (SessionStatusSummary::Ended(tombstone), set_version),
        (SessionStatus::Stub(stub), set_version) => (SessionStatusSummary::Stub(stub), set_version),
        (_, set_version) => (SessionStatusSummary::Unknown, set_version),
    })
}

fn live_status(account: Account, session: &SessionId) -> Option<SessionStatus> {
    let locked_at_ms = account.locked_at_ms;
    let session: Box<Session> = account.sessions.into_iter().find(|s| s.id == *session).map(Box::new)?;
    Some(match locked_at_ms {
        Some(since_ms) => SessionStatus::Suspended { session, since_ms },
        None => SessionStatus::Active(session),
    })
}

fn ended_status(view: &dyn View, id: &AccountId, session: SessionId) -> Result<SessionStatus, ReadError> {
    if let Some(Record::Tombstone(tombstone)) = view.get(&Key::Tombstone(id.clone(), session))? {
        return Ok(SessionStatus::Ended(Box::new(tombstone)));
    }
    // `Key::Forgotten` holds revocations that a recovery lost and a gateway replayed.
    for key in [Key::Stub(id.clone(), session), Key::Forgotten(session)] {
        if let Some(Record::Stub(stub)) = view.get(&key)? {
            return Ok(SessionStatus::Stub(stub));
        }
    }
    Ok(SessionStatus::Unknown)
}

/// All changes after `from`, or none if the first of them is no longer retained.
pub(crate) fn changes(view: &dyn View, account: &Account, from: u64) -> Result<Vec<SetChange>, ReadError> {
    if account.set_version.saturating_sub(from) > CHANGES_KEPT {
        return Ok(Vec::new());
    }
    let mut found = Vec::new();
    // `from` is untrusted and may be any value. A future version has no changes.
    for version in from.saturating_add(1)..=account.set_version {
        match view.get(&Key::Change(account.id.clone(), version))? {
            Some(Record::Change(change)) => found.push(change),
            _ => return Ok(Vec::new()),
        }
    }
    Ok(found)
}
