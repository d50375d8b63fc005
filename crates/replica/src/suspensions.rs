//! Resolves suspensions ([`kindred_core::suspension`]). The leader retries each pending unlink at the account's home
//! region until it is decided there, then lifts the suspension.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use kindred_core::command::{Answer, Command, Envelope, Outcome, Proven, Query, SessionStatus, Submission};
use kindred_core::id::{AccountId, SessionId, ShardId};
use kindred_core::incarnation::of;
use kindred_core::model::{DirectoryEntry, Rejection};
use kindred_core::state::{Shard, View as _};
use kindred_core::suspension::SignedUnlink;
use kindred_wire::homes::{self, Search};
use kindred_wire::shards::{Consistency, Shards};
use tokio::time::{MissedTickBehavior, timeout};

use crate::duties::{PERFORM_WITHIN, propose, submission};
use crate::replica::Replica;

/// An unreachable shard is tried once per round, not once per session.
const ROUND_EVERY: Duration = Duration::from_secs(1);
const ACCOUNTS_SEEN_MAX: usize = 64;
const SENT_AT_ONCE: usize = 16;

/// A signed unlink and the session that it targets.
type Held = (AccountId, SessionId, SignedUnlink);

/// The home region's decision on an unlink.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Word {
    Ended,
    /// The session stays live.
    Refused,
    /// Retry later.
    Nothing,
}

/// Runs until aborted. Idle unless the replica is the leader.
pub(crate) async fn send_home(replica: Arc<Replica>, shards: Arc<dyn Shards>) {
    let mut round = tokio::time::interval(ROUND_EVERY);
    round.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        round.tick().await;
        let (mut after, deaf) = (None, Mutex::default());
        while replica.leads() && replica.state.suspends() {
            let read = replica.state.read(|view, _| view.suspensions(after.as_ref(), ACCOUNTS_SEEN_MAX));
            let page = replica.noted(read).unwrap_or_default();
            let Some((last, _)) = page.last() else { break };
            after = Some(last.clone());
            let Some(shard) = replica.noted(replica.state.read(|view, _| Shard::of(view))) else { break };
            let held: Vec<Held> = page
                .into_iter()
                .filter(|(account, _)| shard.changes(|| Some(account.slot())))
                .flat_map(|(account, all)| {
                    all.into_iter().filter_map(move |held| Some((account.clone(), held.session, held.unlink?)))
                })
                .collect();
            for some in held.chunks(SENT_AT_ONCE) {
                futures::future::join_all(some.iter().map(|held| settle(&replica, shards.as_ref(), held, &deaf))).await;
            }
        }
    }
}

/// Lifts the suspension if the home region has decided. Safe to repeat, because it uses the device's request id.
async fn settle(replica: &Replica, shards: &dyn Shards, held: &Held, deaf: &Mutex<BTreeSet<ShardId>>) {
    let (account, session, unlink) = held;
    let is_deaf = |home: &ShardId| deaf.lock().contains(home);
    let entry = timeout(PERFORM_WITHIN, homes::entry(shards, account)).await;
    let Ok(Ok(Some(entry))) = entry else { return };
    let Some(home) = shards.map().account(entry.home, account).filter(|home| !is_deaf(home)) else { return };
    let word = timeout(PERFORM_WITHIN, ask(shards, &entry, held)).await.ok().flatten();
    if word.is_none() {
        deaf.lock().insert(home);
    }
    #[cfg(kindred_mutants)]
    let word = word.or_else(|| kindred_core::mutants::is("suspension-lost").then_some(Word::Refused));
    let has_ended = match word {
        Some(Word::Ended) => true,
        Some(Word::Refused) => false,
        Some(Word::Nothing) | None => return,
    };
    tracing::info!(shard = replica.shard().0, %session, has_ended, "home region decided a suspended session");
    let (account, session, request) = (account.clone(), *session, unlink.request);
    propose(replica, Command::Lift { account, session, request, has_ended }).await;
}

/// Submits the unlink to the account's current home region, which may be this one. `None` if it does not respond.
async fn ask(shards: &dyn Shards, entry: &DirectoryEntry, (account, session, unlink): &Held) -> Option<Word> {
    let command = Command::Unlink { account: account.clone(), session: *session };
    let envelope = Envelope { request: unlink.request, policy_version: 0, proven: Proven::Cluster, command };
    let submission = Submission { proof: Some(unlink.proof(account)), ..submission(envelope) };
    let mut search = Search::new(shards, account, entry.home, Duration::ZERO).as_told(entry);
    let submit = homes::submit_along(&mut search, |shard| shards.submit(shard, submission.clone()));
    let committed = submit.await.ok()?;
    let refusal = match committed.reply {
        Ok(Outcome::Ended(_) | Outcome::EndedBefore(_)) => return Some(Word::Ended),
        // The account is migrating and rejects writes, which is not a refusal of the unlink.
        Ok(_) | Err(Rejection::AccountElsewhere(_)) => return Some(Word::Nothing),
        Err(refusal) => refusal,
    };
    // The session may have ended anyway, through account deletion or UnlinkOthers.
    let query = Query::Session(account.clone(), *session);
    let asked = shards.query(search.shard()?, query, Consistency::Linearizable).await.ok()?;
    Some(match asked.answer {
        Answer::Session { status: SessionStatus::Ended(_) | SessionStatus::Stub(_), .. } => Word::Ended,
        Answer::Session { set_version: Some(_), .. } if decides(&refusal, unlink) => Word::Refused,
        _ => Word::Nothing,
    })
}

/// Whether the rejection is final, so that the session may stay live.
fn decides(refusal: &Rejection, unlink: &SignedUnlink) -> bool {
    match refusal {
        // The directory entry is stale.
        Rejection::AccountNotFound => false,
        // The primary used this request id for another command. That record expires after a day; retry until then.
        Rejection::RequestIdReused => false,
        // An epoch change caused by a recovery is not a decision by the owner, who must repeat the unlink.
        Rejection::EpochChanged { auth_epoch } => of(*auth_epoch) <= of(unlink.auth_epoch),
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use kindred_core::command::{Aggregate, Committed};
    use kindred_core::id::{ClaimId, ClusterId, RegionIndex, RequestId, Signature};
    use kindred_core::limits::INCARNATION_NUMBERS;
    use kindred_core::map::ShardMap;
    use kindred_core::model::{DirectoryState, EndReason, Stub};
    use kindred_wire::gateways::Gateways;
    use kindred_wire::shards::{BoxFuture, Observed, ShardError};

    use super::*;

    const ENDED: Stub =
        Stub { session: SessionId([2; 16]), seq: 2, reason: EndReason::LogoutOthers, log_index: 9, status_index: 0 };

    /// A home shard that rejects every command and reports a fixed session status.
    struct Home {
        refusal: Rejection,
        status: SessionStatus,
        set_version: Option<u64>,
        gateways: Arc<Gateways>,
    }

    impl Shards for Home {
        fn cluster(&self) -> Option<ClusterId> {
            None
        }
        fn map(&self) -> Arc<ShardMap> {
            Arc::new(ShardMap::fixed(&["north".to_owned(), "east".to_owned()], 1))
        }
        fn region(&self) -> RegionIndex {
            RegionIndex(1)
        }
        fn submit(&self, _: ShardId, _: Submission) -> BoxFuture<'_, Result<Committed, ShardError>> {
            let reply = Err(self.refusal.clone());
            Box::pin(std::future::ready(Ok(Committed {
                reply,
                log_index: 1,
                shard_time_ms: 1,
                nonce: Vec::new(),
                shard: None,
            })))
        }
        fn query(&self, _: ShardId, _: Query, _: Consistency) -> BoxFuture<'_, Result<Observed, ShardError>> {
            let answer = Answer::Session { status: self.status.clone(), set_version: self.set_version };
            Box::pin(std::future::ready(Ok(Observed {
                answer,
                age_ms: 0,
                shard_time_ms: 1,
                applied_index: 1,
                shard: ShardId(1),
            })))
        }
        fn changed(&self, _: ShardId, _: Aggregate, _: u64) -> BoxFuture<'static, ()> {
            Box::pin(std::future::pending())
        }
        fn gateways(&self) -> &Arc<Gateways> {
            &self.gateways
        }
    }

    #[tokio::test]
    async fn a_session_goes_on_only_if_home_has_looked_at_its_unlink_and_it_has_not_ended() {
        let (by, request, signature) = (SessionId([1; 16]), RequestId([3; 16]), Signature([0; 64]));
        let unlink = SignedUnlink { by, request, auth_epoch: 4, nonce: Vec::new(), signature };
        let held = (AccountId::new(b"ann").unwrap(), ENDED.session, unlink);
        let (claim, state) = (ClaimId([5; 16]), DirectoryState::Home { home_epoch: 1 });
        let entry = DirectoryEntry { account: held.0.clone(), claim, home: RegionIndex(0), state };
        let epoch = |auth_epoch| Rejection::EpochChanged { auth_epoch };
        for (refusal, expected) in [
            (epoch(5), Word::Refused),
            (Rejection::ProofInvalid, Word::Refused),
            (epoch(5 + INCARNATION_NUMBERS), Word::Nothing),
            (Rejection::RequestIdReused, Word::Nothing),
            (Rejection::AccountNotFound, Word::Nothing),
        ] {
            let live = Some(7);
            for (status, set_version, expected) in [
                // A live session and one that never existed are treated alike.
                (SessionStatus::Unknown, live, expected),
                (SessionStatus::Unknown, None, Word::Nothing),
                (SessionStatus::Stub(ENDED), live, Word::Ended),
            ] {
                let home = Home { refusal: refusal.clone(), status, set_version, gateways: Arc::default() };
                assert_eq!(ask(&home, &entry, &held).await, Some(expected), "{refusal:?} {set_version:?}");
            }
        }
    }
}
