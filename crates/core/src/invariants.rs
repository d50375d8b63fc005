//! Executable invariants (`docs/design/invariants.md`). `apply` runs them before every write of a session set, in
//! release builds too, and the log checker runs them over whole histories.

use std::collections::BTreeMap;

use crate::account::audit::is_append_only;
use crate::id::SessionId;
use crate::model::{Account, Method, Role, Session, SetChange, Ticket, TicketState};
use crate::mutant;

/// Checks a membership change (I1–I5, I8): the sets differ by exactly what `change` names, siblings are unchanged, ids
/// and numbers are new, version and digest follow the chain, and the companion limit holds.
pub fn check_change(before: &Account, after: &Account, change: &SetChange) -> Result<(), String> {
    if !are_unique(after.sessions.iter().map(|s| u128::from_le_bytes(s.id.0))) {
        return Err("two sessions share an id (I4)".into());
    }
    let (old, new) = differing_sessions(before, after, change);
    check_removed(&old, &new, change)?;
    check_added(before, after, &old, &new, change)?;
    if (&after.id, after.home, after.claim) != (&before.id, before.home, before.claim) {
        return Err("the account's id, home region or claim changed".into());
    }
    if after.auth_epoch < before.auth_epoch {
        return Err("auth_epoch decreased (I22)".into());
    }
    let is_next = after.set_version == before.set_version + 1;
    mutant!(let is_next = is_next || crate::mutants::set_version_unchecked());
    if !is_next || change.version != after.set_version {
        return Err("set_version did not increase by one (I5)".into());
    }
    let chained = crate::account::set_digest::next(&before.set_digest, change.version, &change.added, &change.ended);
    if after.set_digest != chained || change.digest != chained {
        return Err("the digest chain is broken (I5)".into());
    }
    check_account(after)
}

type SessionsById<'a> = BTreeMap<SessionId, &'a Session>;

/// The sessions of `before` and of `after`, without those that are equal in both and that `change` does not end.
fn differing_sessions<'a>(
    before: &'a Account,
    after: &'a Account,
    change: &SetChange,
) -> (SessionsById<'a>, SessionsById<'a>) {
    let mut old = SessionsById::new();
    let mut new = SessionsById::new();
    let mut rest = after.sessions.iter().peekable();
    for session in &before.sessions {
        while let Some(other) = rest.next_if(|other| other.seq < session.seq) {
            new.insert(other.id, other);
        }
        let is_named = change.ended.iter().any(|tombstone| tombstone.session.id == session.id);
        if is_named || rest.next_if(|other| *other == session).is_none() {
            old.insert(session.id, session);
        }
    }
    new.extend(rest.map(|session| (session.id, &**session)));
    (old, new)
}

fn are_unique<T: Ord>(values: impl Iterator<Item = T>) -> bool {
    let mut sorted: Vec<T> = values.collect();
    sorted.sort_unstable();
    sorted.windows(2).all(|pair| pair[0] != pair[1])
}

/// Checks that each removed session has exactly one matching tombstone, and that all others are unchanged.
fn check_removed(old: &SessionsById<'_>, new: &SessionsById<'_>, change: &SetChange) -> Result<(), String> {
    for (id, session) in old {
        let named = change.ended.iter().find(|t| t.session.id == *id);
        match (new.get(id), named) {
            (Some(kept), None) if kept == session => {}
            (Some(_), None) => return Err(format!("sibling {id} was changed (I1)")),
            (None, Some(tombstone)) if tombstone.session == **session => {}
            (None, Some(_)) => return Err(format!("tombstone of {id} does not match the session (I3)")),
            (None, None) => return Err(format!("session {id} was removed without being named (I2)")),
            (Some(_), Some(_)) => return Err(format!("session {id} has a tombstone and is live (I3)")),
        }
    }
    let removed = old.keys().filter(|id| !new.contains_key(*id)).count();
    if change.ended.len() != removed {
        return Err("a tombstone is duplicated or names a session that was not live (I3)".into());
    }
    Ok(())
}

/// Checks that at most one session was added, that `change` lists it, and that it has a new `seq` and fits the limit.
fn check_added(
    before: &Account,
    after: &Account,
    old: &SessionsById<'_>,
    new: &SessionsById<'_>,
    change: &SetChange,
) -> Result<(), String> {
    mutant! { if crate::mutants::added_session_unchecked() { return Ok(()) } }
    if after.next_session_seq < before.next_session_seq {
        return Err("next_session_seq decreased (I4)".into());
    }
    let added: Vec<_> = new.iter().filter(|(id, _)| !old.contains_key(*id)).map(|(_, session)| *session).collect();
    if change.added.len() > 1 || added.len() > 1 {
        return Err("more than one session was added (I1)".into());
    }
    if added.first().copied() != change.added.first() {
        return Err("the added session does not match the change record (I1)".into());
    }
    let Some(session) = added.first() else { return Ok(()) };
    if session.seq < before.next_session_seq || session.seq >= after.next_session_seq {
        return Err(format!("session {} reuses seq {} (I4)", session.id, session.seq));
    }
    if session.joined && (session.role != Role::Companion || !change.ended.is_empty()) {
        return Err(format!("the join of session {} did more than add a companion (I49)", session.id));
    }
    let companions = after.sessions.iter().filter(|s| s.role == Role::Companion).count();
    if session.role == Role::Companion && u32::try_from(companions).is_ok_and(|n| n > after.companion_limit) {
        return Err(format!("session {} was linked over the limit (I8)", session.id));
    }
    Ok(())
}

/// Checks that a non-membership change keeps the sessions, their numbers, the version and the digest (I1, I2, I5). Only
/// the `named` session may differ, and only in its key (with a later generation, I11), pin, activity, connection (I21)
/// or first status-list index.
pub fn check_records(before: &Account, after: &Account, named: Option<&SessionId>) -> Result<(), String> {
    let without_sessions = |a: &Account| Account { sessions: Vec::new(), ..a.clone() };
    let allowed = Account {
        auth_epoch: after.auth_epoch,
        companion_limit: after.companion_limit,
        locked_at_ms: after.locked_at_ms,
        record_version: before.record_version + 1,
        audit_trail: after.audit_trail.clone(),
        account_recovery: after.account_recovery.clone(),
        name: after.name.clone(),
        ..without_sessions(before)
    };
    if without_sessions(after) != allowed || after.auth_epoch < before.auth_epoch {
        return Err("a non-membership change modified a protected account field".into());
    }
    if !is_append_only(&before.audit_trail, &after.audit_trail, after.record_version) {
        return Err("the audit trail was rewritten".into());
    }
    if before.sessions.len() != after.sessions.len() {
        return Err("membership changed without a new set_version (I5)".into());
    }
    for (old, new) in before.sessions.iter().zip(&after.sessions) {
        if old == new {
            continue;
        }
        let rotated = old.device_key != new.device_key;
        let allowed = Session {
            device_key: new.device_key,
            key_generation: if rotated { new.key_generation.max(old.key_generation + 1) } else { old.key_generation },
            pinned: new.pinned,
            activity: new.activity,
            connection: new.connection.clone(),
            status_index: if old.status_index == 0 { new.status_index } else { old.status_index },
            record_version: old.record_version + 1,
            ..old.to_session()
        };
        mutant!(let allowed = crate::mutants::session_id_unchecked(allowed, new.id));
        if named != Some(&old.id) || *new != allowed {
            return Err(format!("sibling {} was changed (I1)", old.id));
        }
    }
    check_account(after)
}

/// Checks that a handoff command left the account, and so its session set, as it was (I12).
pub fn check_handoff_isolation(before: Option<&Account>, after: Option<&Account>) -> Result<(), String> {
    if before == after { Ok(()) } else { Err("a handoff command changed the account (I12)".into()) }
}

/// Checks one session set (I4): sorted by `seq`, every `seq` already issued, one session per device key, at most one
/// primary. The companion limit is not checked, because lowering it ends no session (I8).
pub fn check_account(account: &Account) -> Result<(), String> {
    if !account.sessions.windows(2).all(|w| w[0].seq < w[1].seq) {
        return Err("sessions are not sorted by seq".into());
    }
    if account.sessions.iter().any(|s| s.seq >= account.next_session_seq) {
        return Err("a live session has a seq that was never issued (I4)".into());
    }
    if account.sessions.iter().filter(|s| s.role == Role::Primary).count() > 1 {
        return Err("an account has two primaries".into());
    }
    // Leading with a word of the key makes nearly every comparison one instruction.
    let keys = account.sessions.iter().map(|s| &s.device_key);
    let keys_are_unique = are_unique(keys.map(|key| (key.0.first_chunk().copied().map(u64::from_le_bytes), key)));
    mutant!(let keys_are_unique = keys_are_unique || crate::mutants::link_twice());
    if !keys_are_unique {
        return Err("two sessions share a device key (I6)".into());
    }
    Ok(())
}

/// Checks a ticket's state transition. Terminal states are final, and only the account's decision leaves APPROVED.
pub fn check_transition(before: &TicketState, after: &TicketState) -> Result<(), String> {
    use TicketState as T;
    let is_valid = match before {
        T::Open => matches!(after, T::Open | T::Scanned(_) | T::Expired | T::Cancelled | T::Locked),
        // A ticket in its account's shard is approved and settled in one step.
        T::Scanned(_) => !matches!(after, T::Open),
        T::Approved { .. } => matches!(after, T::Linked { .. } | T::Refused { .. } | T::Cancelled | T::Expired),
        T::Linked { .. } | T::Refused { .. } | T::Expired | T::Denied | T::Cancelled | T::Locked => false,
    };
    if is_valid { Ok(()) } else { Err(format!("invalid ticket transition from {before:?} to {after:?}")) }
}

/// Checks that failed attempts never exceed the limit and that the ticket is LOCKED exactly when they reach it.
pub fn check_ticket(ticket: &Ticket) -> Result<(), String> {
    let used_up = match ticket.method {
        Method::Qr | Method::UnboundCode => false,
        Method::Code { wrong_tries, .. } if wrong_tries > ticket.code_tries_max() => {
            return Err(format!("ticket {} has too many failed attempts: {wrong_tries}", ticket.id));
        }
        Method::Code { wrong_tries, .. } => wrong_tries == ticket.code_tries_max(),
    };
    if used_up == (ticket.state == TicketState::Locked) {
        Ok(())
    } else {
        Err(format!("LOCKED state of ticket {} does not match its failed attempts", ticket.id))
    }
}
