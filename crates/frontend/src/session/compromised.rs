//! Takes away what a compromised device has besides its session: its login, and the devices that it has linked.
//!
//! The compromised session ends first, in a command of its own. It can then approve no more, so it cannot keep ahead of
//! its removal by changing the session set. Each further session is ended by name (I64), and a repeated call goes on
//! where an interrupted one has stopped.

use kindred_core::crypto::canonical::Canonical;
use kindred_core::id::{AccountId, RequestId, SessionId};
use kindred_core::limits::QUARANTINE_MS;
use kindred_core::model::{Account, Role, Session, Tombstone};
use kindred_core::mutant;
use kindred_core::outcome::{CommitResult, Outcome};
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::query::{Answer, Query, SessionStatus};
use kindred_wire::reason::Reason;
use kindred_wire::shards::Consistency;
use kindred_wire::status::{Failure, WHY};

use crate::request::principal::RequestPrincipal;
use crate::routing::accounts::AccountRouter;

/// How often the search is repeated, because a successor can approve further devices until it has ended.
const ROUNDS_MAX: u32 = 5;

/// For a session that had ended before it was reported. A thief who logs the phone out still has its login.
pub(super) async fn void_logins(
    accounts: &AccountRouter,
    operator: &RequestPrincipal,
    session: SessionId,
) -> Result<(), Failure> {
    let id = operator.account();
    let command = Command::RevokeAccess { account: id.clone(), end_companions: false, set_version: 0 };
    let mut submission = operator.submission(command);
    submission.envelope.request = request_for(operator.request(), session);
    accounts.submit(id, "", submission).await.map(drop)
}

/// Ends the sessions that `approver`, which has ended, has approved in the last 24 hours.
pub(super) async fn end_approved(
    accounts: &AccountRouter,
    operator: &RequestPrincipal,
    approver: SessionId,
    wall_ms: u64,
) -> Result<Vec<(Tombstone, CommitResult)>, Failure> {
    mutant! { if crate::mutants::approved_device_survives() { return Ok(Vec::new()) } }
    let id = operator.account();
    let unknown = || {
        let why = "the session has ended, but those that it approved may not have; repeat the call, which is safe";
        Failure::new(Reason::OutcomeUnknown).with(WHY, why)
    };
    let mut ended = Vec::new();
    for _ in 0..ROUNDS_MAX {
        let approved = match approved_by(accounts, id, approver, wall_ms).await {
            Err(deleted) if deleted.reason == Reason::AccountNotFound => Vec::new(),
            found => found.map_err(|_| unknown())?,
        };
        if approved.is_empty() {
            return Ok(ended);
        }
        for session in approved {
            let mut submission = operator.submission(Command::Revoke { account: id.clone(), session });
            submission.envelope.request = request_for(operator.request(), session);
            if let (Outcome::Ended(tombstone), committed) =
                accounts.submit(id, "", submission).await.map_err(|_| unknown())?
            {
                ended.push((*tombstone, committed));
            }
        }
    }
    Err(unknown())
}

/// The live sessions that `approver` has newly approved. A new primary has no quarantine, so a thief could hand the
/// role on to another key and approve with that. What such a successor has approved therefore counts too.
async fn approved_by(
    accounts: &AccountRouter,
    id: &AccountId,
    approver: SessionId,
    wall_ms: u64,
) -> Result<Vec<SessionId>, Failure> {
    let (_, account, read) = accounts.read(id, "").await?;
    let is_new = |session: &Session| match session.role {
        Role::Primary => wall_ms.abs_diff(session.linked_wall_ms) < QUARANTINE_MS,
        Role::Companion => read.shard_time_ms < session.quarantine_until_ms,
    };
    let mut approved = Vec::new();
    for session in account.live_sessions().filter(|it| is_new(it)) {
        let mut descendant = session.clone();
        while let Some(parent) = descendant.linked_by {
            if parent == approver {
                approved.push(session.id);
                break;
            }
            match session_record(accounts, &account, parent).await? {
                // Comparing `seq` ends the search even if imported records form a cycle.
                Some(it) if it.role == Role::Primary && is_new(&it) && it.seq < descendant.seq => descendant = it,
                _ => break,
            }
        }
    }
    Ok(approved)
}

/// The record of a session, live or ended, unless only its stub is left.
async fn session_record(
    accounts: &AccountRouter,
    account: &Account,
    id: SessionId,
) -> Result<Option<Session>, Failure> {
    if let Some(live) = account.session(&id) {
        return Ok(Some(live.clone()));
    }
    let query = Query::Session(account.id.clone(), id);
    Ok(match accounts.query(&account.id, "", query, Consistency::Linearizable).await?.1.answer {
        Answer::Session { status: SessionStatus::Ended(tombstone), .. } => Some(tombstone.session),
        _ => None,
    })
}

fn request_for(request: RequestId, session: SessionId) -> RequestId {
    let digest = Canonical::new("kindred/end-approved/v1").bytes(request.as_bytes()).bytes(session.as_bytes()).digest();
    let mut id = [0; RequestId::LEN];
    id.copy_from_slice(&digest.0[..RequestId::LEN]);
    RequestId(id)
}
