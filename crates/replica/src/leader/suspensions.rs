//! Resolves suspensions ([`kindred_core::account::suspension`]). The leader retries each pending unlink at the
//! account's home region until it is decided there, then lifts the suspension.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kindred_core::account::suspension::SignedUnlink;
use kindred_core::disaster_recovery::incarnation;
use kindred_core::id::{AccountId, SessionId, ShardId};
use kindred_core::model::{DirectoryEntry, Rejection};
use kindred_core::mutant;
use kindred_core::outcome::Outcome;
use kindred_core::state::{Shard, View as _};
use kindred_core::state_machine::command::{Command, Invocation, Principal, Submission};
use kindred_core::state_machine::query::{Answer, Query, SessionStatus};
use kindred_wire::routing::account_routing::{self, HomeSearch};
use kindred_wire::shards::{Consistency, ShardData};
use parking_lot::Mutex;
use tokio::time::{MissedTickBehavior, timeout};

use crate::replica::Replica;
use crate::replica::internal::{STEP_TIMEOUT, propose, submission};

/// Interval between retries of the pending unlinks. An unreachable shard is tried only once per round.
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
const PAGE_ACCOUNTS: usize = 64;
const IN_FLIGHT_MAX: usize = 16;

type PendingUnlink = (AccountId, SessionId, SignedUnlink);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UnlinkOutcome {
    Ended,
    /// The home region refused the unlink, so the session stays live.
    Refused,
    /// The home region has not decided yet, so the unlink is retried.
    Undecided,
}

/// Retries the unlinks of suspended sessions whenever the replica is the leader, until aborted.
pub(crate) async fn run(replica: Arc<Replica>, shards: Arc<dyn ShardData>) {
    let mut round = tokio::time::interval(ROUND_INTERVAL);
    round.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        round.tick().await;
        let mut after = None;
        let unreachable = Mutex::default();
        while replica.is_leader() && replica.state.has_suspensions() {
            let read = replica.state.read(|view, _| view.suspensions(after.as_ref(), PAGE_ACCOUNTS));
            let page = replica.ok_or_report(read).unwrap_or_default();
            let Some((last, _)) = page.last() else { break };
            after = Some(last.clone());
            let Some(shard) = replica.ok_or_report(replica.state.read(|view, _| Shard::of(view))) else { break };
            let pending: Vec<PendingUnlink> = page
                .into_iter()
                .filter(|(account, _)| shard.accepts_writes(|| Some(account.slot())))
                .flat_map(|(account, all)| {
                    all.into_iter().filter_map(move |pending| Some((account.clone(), pending.session, pending.unlink?)))
                })
                .collect();
            for chunk in pending.chunks(IN_FLIGHT_MAX) {
                futures::future::join_all(
                    chunk.iter().map(|pending| resolve(&replica, shards.as_ref(), pending, &unreachable)),
                )
                .await;
            }
        }
    }
}

/// Submits a pending unlink to the home region and lifts the suspension once it is decided. Safe to repeat, because it
/// uses the device's request id.
async fn resolve(
    replica: &Replica,
    shards: &dyn ShardData,
    pending: &PendingUnlink,
    unreachable: &Mutex<BTreeSet<ShardId>>,
) {
    let (account, session, unlink) = pending;
    let is_unreachable = |home: &ShardId| unreachable.lock().contains(home);
    let entry = timeout(STEP_TIMEOUT, account_routing::directory_entry(shards, account)).await;
    let Ok(Ok(Some(entry))) = entry else { return };
    let Some(home) = shards.map().account(entry.home, account).filter(|home| !is_unreachable(home)) else { return };
    let outcome = timeout(STEP_TIMEOUT, submit_unlink(shards, &entry, pending)).await.ok().flatten();
    if outcome.is_none() {
        unreachable.lock().insert(home);
    }
    mutant!(let outcome = crate::mutants::refuse_unanswered_unlink(outcome, UnlinkOutcome::Refused));
    let has_ended = match outcome {
        Some(UnlinkOutcome::Ended) => true,
        Some(UnlinkOutcome::Refused) => false,
        Some(UnlinkOutcome::Undecided) | None => return,
    };
    tracing::info!(shard = replica.shard().0, %session, has_ended, "home region decided a suspended session");
    let account = account.clone();
    let session = *session;
    let request = unlink.request;
    propose(replica, Command::Lift { account, session, request, has_ended }).await;
}

/// Submits the unlink to the account's current home region, which may be this one. `None` if it does not respond.
async fn submit_unlink(
    shards: &dyn ShardData,
    entry: &DirectoryEntry,
    (account, session, unlink): &PendingUnlink,
) -> Option<UnlinkOutcome> {
    let command = Command::Unlink { account: account.clone(), session: *session };
    let invocation = Invocation { request: unlink.request, policy_version: 0, principal: Principal::Cluster, command };
    let submission = Submission { proof: Some(unlink.proof(account)), ..submission(invocation) };
    let mut search = HomeSearch::new(shards, account, entry.home, Duration::ZERO).with_entry(entry);
    let submit = account_routing::submit_with_search(&mut search, |shard| shards.submit(shard, submission.clone()));
    let committed = submit.await.ok()?;
    let refusal = match committed.reply {
        Ok(Outcome::Ended(_) | Outcome::EndedBefore(_)) => return Some(UnlinkOutcome::Ended),
        // The account is migrating and rejects writes, which is not a refusal of the unlink.
        Ok(_) | Err(Rejection::AccountElsewhere(_)) => return Some(UnlinkOutcome::Undecided),
        Err(refusal) => refusal,
    };
    // The session may have ended anyway, through account deletion or UnlinkOthers.
    let query = Query::Session(account.clone(), *session);
    let observed = shards.query(search.shard()?, query, Consistency::Linearizable).await.ok()?;
    Some(match observed.answer {
        Answer::Session { status: SessionStatus::Ended(_) | SessionStatus::Stub(_), .. } => UnlinkOutcome::Ended,
        Answer::Session { set_version: Some(_), .. } if is_final(&refusal, unlink) => UnlinkOutcome::Refused,
        _ => UnlinkOutcome::Undecided,
    })
}

/// Whether the rejection is final, so that the session may stay live.
fn is_final(refusal: &Rejection, unlink: &SignedUnlink) -> bool {
    match refusal {
        // The directory entry is stale.
        Rejection::AccountNotFound => false,
        // The primary used this request id for another command. That record expires after a day; retry until then.
        Rejection::RequestIdReused => false,
        // An epoch change caused by a recovery is not a decision by the owner, who must repeat the unlink.
        Rejection::EpochChanged { auth_epoch } => incarnation::of(*auth_epoch) <= incarnation::of(unlink.auth_epoch),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use kindred_core::id::{ClaimId, RegionIndex, RequestId, Signature};
    use kindred_core::limits::INCARNATION_NUMBERS;
    use kindred_core::model::{DirectoryState, EndReason, Stub};

    use super::*;
    use crate::leader::fake_shards::FakeShards;

    const ENDED: Stub =
        Stub { session: SessionId([2; 16]), seq: 2, reason: EndReason::LogoutOthers, log_index: 9, status_index: 0 };

    #[tokio::test]
    async fn session_resumes_only_after_a_final_refusal() {
        let signer = SessionId([1; 16]);
        let request = RequestId([3; 16]);
        let signature = Signature([0; 64]);
        let unlink = SignedUnlink { signer, request, auth_epoch: 4, nonce: Vec::new(), signature };
        let pending = (AccountId::new(b"ann").unwrap(), ENDED.session, unlink);
        let claim = ClaimId([5; 16]);
        let state = DirectoryState::Home { home_epoch: 1 };
        let entry = DirectoryEntry {
            account: pending.0.clone(),
            claim,
            home: RegionIndex(0),
            state,
            logins_revoked_wall_ms: 0,
        };
        let epoch = |auth_epoch| Rejection::EpochChanged { auth_epoch };
        for (refusal, expected) in [
            (epoch(5), UnlinkOutcome::Refused),
            (Rejection::ProofInvalid, UnlinkOutcome::Refused),
            (epoch(5 + INCARNATION_NUMBERS), UnlinkOutcome::Undecided),
            (Rejection::RequestIdReused, UnlinkOutcome::Undecided),
            (Rejection::AccountNotFound, UnlinkOutcome::Undecided),
        ] {
            let live = Some(7);
            for (status, set_version, expected) in [
                // A live session and one that never existed are treated alike.
                (SessionStatus::Unknown, live, expected),
                (SessionStatus::Unknown, None, UnlinkOutcome::Undecided),
                (SessionStatus::Stub(ENDED), live, UnlinkOutcome::Ended),
            ] {
                let answer = move |_, _, _| Ok(Answer::Session { status: status.clone(), set_version });
                let home = FakeShards::new(RegionIndex(1), Err(refusal.clone()), answer);
                assert_eq!(submit_unlink(&home, &entry, &pending).await, Some(expected), "{refusal:?} {set_version:?}");
            }
        }
    }
}
