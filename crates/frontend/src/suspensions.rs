//! Accounts whose home does not answer: what their phones have signed to end a session is held in another region, and the session is
//! denied on the strength of it ([`kindred_core::suspension`]).
//!
//! ```text
//!   Unlink ─► home ─ no answer for a while ─► this region's shard: Suspend ─► SUSPENDED, wherever a replica has heard of it
//! ```
//!
//! **Invariant:** a suspension is told as what it is, to its own session only. It is no sign-out, and SIGNED_OUT goes before it.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use kindred_core::command::{Answer, Command, Committed, Outcome, Query};
use kindred_core::id::{AccountId, RegionIndex, SessionId, ShardId};
use kindred_core::limits::SUSPENSION_TOLD_FOR_MS;
use kindred_core::model::{Account, Rejection};
use kindred_core::suspension::{Suspension, held};
use kindred_wire::convert::raw;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::reason::Reason;
use kindred_wire::shards::{Consistency, Observed};
use kindred_wire::status::Failure;
use tokio::time::timeout;

use crate::by::By;
use crate::front::{Asked, Front, position_of};
use crate::metrics;
use crate::validate::undetermined;

/// Home has so long before anybody looks whether it is cut off. It may still answer then.
const HEARD_WITHIN: Duration = Duration::from_millis(700);
/// A home of which nobody here has heard for so long is cut off; several elections fit in.
const SILENT_MS: u64 = 5_000;
/// A silence that nobody has met with for so long is forgotten.
const FORGOTTEN_MS: u64 = 60_000;
/// What the nearest replica knows is there at once.
const READ_WITHIN: Duration = Duration::from_millis(300);
/// The region that is to hold an unlink may take so long.
const HELD_WITHIN: Duration = Duration::from_secs(3);
/// Whoever has unlinked a session may ask for it again after this.
const RETRY_AFTER_MS: u64 = 5_000;

/// What became of an Unlink.
#[allow(clippy::large_enum_variant)] // short-lived
pub(crate) enum Unlinked {
    /// Home has decided.
    Decided(Outcome, Committed),
    /// Home gives no answer, and the session is suspended. With the nonce for the next proof.
    Held(pb::UnlinkReply, Vec<u8>),
}

/// An account as a replica knows it, and how old that is.
struct Known {
    home: RegionIndex,
    shard: ShardId,
    record: Box<Account>,
    age_ms: u64,
    shard_time_ms: u64,
}

/// Shards that gave no answer: since when on this node's monotonic clock, and when that was noticed last. A replica may well hear from a
/// leader that does not hear this node, so its age does not tell.
#[derive(Default)]
pub(crate) struct Silences(Mutex<BTreeMap<ShardId, (u64, u64)>>);

impl Silences {
    /// Another one at this moment: for how long there was no answer.
    fn meet(&self, shard: ShardId, now_ms: u64) -> u64 {
        let mut silences = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (since_ms, met_ms) = silences.entry(shard).or_insert((now_ms, now_ms));
        if now_ms.saturating_sub(*met_ms) > FORGOTTEN_MS {
            *since_ms = now_ms;
        }
        *met_ms = now_ms;
        now_ms.saturating_sub(*since_ms)
    }

    fn end(&self, shard: ShardId) {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(&shard);
    }
}

impl Front {
    /// Has the account's home end a session. Where that gives no answer, what the account's primary has signed is held elsewhere.
    pub(crate) async fn unlink_or_hold(&self, by: &By, hint: &str, command: Command) -> Result<Unlinked, Failure> {
        let submission = by.submission(command.clone());
        let mut home = pin!(self.submit_account(by.account(), hint, submission));
        let first = timeout(HEARD_WITHIN, &mut home).await;
        if let (By::Device { asked, account }, Command::Unlink { session, .. }) = (by, &command)
            && first.as_ref().map_or(true, is_silence)
            && let Some(held) = self.hold(asked, (account, session)).await
        {
            return held;
        }
        let answer = match first {
            Ok(answer) => answer,
            Err(_) => home.await,
        };
        // Where it was found, if it was; its home may not be that which the caller knows.
        let home = || self.likely_shard(by.account(), "").or_else(|| self.likely_shard(by.account(), hint));
        if !is_silence(&answer)
            && let Some(shard) = home()
        {
            self.silences().end(shard);
        }
        answer.map(|(outcome, committed)| Unlinked::Decided(outcome, committed))
    }

    /// `None` where nothing speaks for it: home was heard of lately, or somebody else asks than the account's primary, as it was known
    /// last.
    async fn hold(
        &self,
        asked: &Asked,
        (account, session): (&AccountId, &SessionId),
    ) -> Option<Result<Unlinked, Failure>> {
        let Known { home, shard, record: known, age_ms, shard_time_ms } = self.known_here(account).await?;
        let silent_ms = self.silences().meet(shard, self.env().clock.monotonic_ms());
        if silent_ms.max(age_ms) < SILENT_MS {
            return None;
        }
        let command = held(&known, session, &asked.proof, shard_time_ms)?;
        let region = self.holder(home)?;
        let shard = self.account_shard(region, account).ok()?;
        let submitted = timeout(HELD_WITHIN, self.submit(shard, asked.submission(command))).await;
        let committed = submitted.ok()?.ok()?;
        match &committed.reply {
            Ok(Outcome::Suspended { since_ms }) => {
                ::metrics::counter!(metrics::HELD).increment(1);
                let suspension = pb::Suspension {
                    session: raw(session.as_bytes()),
                    since_ms: committed.shard_time_ms.saturating_sub(*since_ms),
                    region: self.region_name(region),
                    request_id: raw(asked.proof.request.as_bytes()),
                };
                let reply = pb::UnlinkReply {
                    suspension: Some(suspension),
                    retry_after_ms: RETRY_AFTER_MS,
                    position: position_of(&committed),
                    ..pb::UnlinkReply::default()
                };
                Some(Ok(Unlinked::Held(reply, committed.nonce)))
            }
            // The device signs it again, for this region; by then home may be back.
            Err(stale @ Rejection::NonceStale { .. }) => Some(Err(Failure::rejected(stale, None))),
            _ => None,
        }
    }

    /// The account as the replicas here know it. The directory may be where home is: out of reach. A home that the account has left may
    /// not have heard of that here, so the one in its latest home_epoch counts.
    async fn known_here(&self, account: &AccountId) -> Option<Known> {
        let map = self.shards().map();
        let mut latest: Option<Known> = None;
        for home in (0..).map(RegionIndex).take(map.regions.len()) {
            let Some(shard) = map.account(home, account) else { continue };
            let read = self.query(shard, Query::Account(account.clone()), Consistency::Local);
            if let Ok(Ok(Observed { answer: Answer::Account(Some(record)), age_ms, shard_time_ms, .. })) =
                timeout(READ_WITHIN, read).await
                && latest.as_ref().is_none_or(|known| known.record.home_epoch < record.home_epoch)
            {
                latest = Some(Known { home, shard, record, age_ms, shard_time_ms });
            }
        }
        latest
    }

    /// The region that holds what a home does not take: this one, or the one behind it where it is home itself.
    fn holder(&self, home: RegionIndex) -> Option<RegionIndex> {
        let (here, regions) = (self.shards().region(), self.shards().map().regions.len());
        let next = (usize::from(home.0) + 1).checked_rem(regions).and_then(|next| u16::try_from(next).ok())?;
        let holder = if here == home { RegionIndex(next) } else { here };
        (holder != home).then_some(holder)
    }

    /// What home says of a session, but SUSPENDED for one that is and of which home does not say that it has ended. It need not say
    /// anything then.
    pub(crate) async fn verdict_or_suspended(
        &self,
        (account, session): (&AccountId, &SessionId),
        home: impl Future<Output = Result<pb::ValidateReply, Failure>> + Send,
    ) -> Result<pb::ValidateReply, Failure> {
        let Some(suspension) = self.suspension(account, session).await else { return home.await };
        let reply =
            timeout(HEARD_WITHIN, home).await.unwrap_or_else(|_| Ok(undetermined(Reason::ShardUnavailable, None)));
        reply.map(|reply| suspended(&suspension, reply))
    }

    /// The same where home has spoken already.
    pub(crate) async fn unless_suspended(
        &self,
        (account, session): (&AccountId, &SessionId),
        reply: pb::ValidateReply,
    ) -> pb::ValidateReply {
        match self.suspension(account, session).await {
            Some(suspension) => suspended(&suspension, reply),
            None => reply,
        }
    }

    /// What was read at home, or the suspension of that session where home gives no answer.
    pub(crate) async fn unless_silent<T>(
        &self,
        (account, session): (&AccountId, Option<&SessionId>),
        read: impl Future<Output = Result<T, Failure>> + Send,
    ) -> Result<Result<T, pb::Suspension>, Failure> {
        let suspension = match session {
            Some(session) => self.suspension(account, session).await,
            None => None,
        };
        let Some(suspension) = suspension else { return read.await.map(Ok) };
        match timeout(HEARD_WITHIN, read).await {
            Ok(answer) if !is_silence(&answer) => answer.map(Ok),
            _ => Ok(Err(suspension)),
        }
    }

    /// That of this session, as far as the replicas here know.
    pub(crate) async fn suspension(&self, account: &AccountId, session: &SessionId) -> Option<pb::Suspension> {
        let is_it = |suspension: &pb::Suspension| suspension.session == session.as_bytes();
        #[cfg(kindred_mutants)]
        let is_it =
            |suspension: &pb::Suspension| is_it(suspension) || kindred_core::mutants::is("suspension-over-reaches");
        self.suspensions(account).await.into_iter().find(is_it)
    }

    /// Those on which home has yet to decide.
    pub(crate) async fn undecided(&self, account: &AccountId) -> Vec<pb::Suspension> {
        let mut all = self.suspensions(account).await;
        all.retain(|suspension| !suspension.request_id.is_empty());
        all
    }

    /// All of an account, whichever region holds them. One of which nobody here has heard for as long as gateways would go by it holds
    /// nobody any more: it may be lost, and then it lifts nothing.
    pub(crate) async fn suspensions(&self, account: &AccountId) -> Vec<pb::Suspension> {
        let (holding, map) = (self.shards().suspending(), self.shards().map());
        let mut all = Vec::new();
        if holding.is_empty() {
            return all;
        }
        for (region, of_region) in (0..).map(RegionIndex).zip(&map.regions) {
            let Some(shard) = map.account(region, account).filter(|shard| holding.contains(shard)) else { continue };
            let read = self.query(shard, Query::Suspensions(account.clone()), Consistency::Local);
            if let Ok(Ok(Observed { answer: Answer::Suspensions(held), shard_time_ms, age_ms, .. })) =
                timeout(READ_WITHIN, read).await
                && age_ms < SUSPENSION_TOLD_FOR_MS
            {
                all.extend(held.iter().map(|held| told(held, shard_time_ms, &of_region.name)));
            }
        }
        all
    }
}

/// As others than the owner are told of it. Whoever knows the request id could use it up at home, with something that is refused there,
/// before the unlink arrives.
pub(crate) fn without_request(suspension: pb::Suspension) -> pb::Suspension {
    pb::Suspension { request_id: Bytes::new(), ..suspension }
}

fn told(held: &Suspension, now_ms: u64, region: &str) -> pb::Suspension {
    pb::Suspension {
        session: raw(held.session.as_bytes()),
        since_ms: now_ms.saturating_sub(held.since_ms),
        region: region.to_owned(),
        request_id: held.unlink.as_ref().map(|unlink| raw(unlink.request.as_bytes())).unwrap_or_default(),
    }
}

/// VALID and doubts give way to the suspension; all else stands.
fn suspended(suspension: &pb::Suspension, reply: pb::ValidateReply) -> pb::ValidateReply {
    let session = match reply.verdict {
        Some(Verdict::Valid(valid)) => valid.session,
        Some(Verdict::Undetermined(_)) => None,
        _ => return reply,
    };
    #[cfg(kindred_mutants)]
    if kindred_core::mutants::is("suspension-is-signed-out") {
        return signed_out_by_mistake(suspension);
    }
    let verdict = Verdict::Suspended(pb::Suspended { since_ms: suspension.since_ms, session, unlinked: true });
    pb::ValidateReply { verdict: Some(verdict), ..reply }
}

/// Nobody has answered, or nobody knows.
fn is_silence<T>(answer: &Result<T, Failure>) -> bool {
    answer.as_ref().is_err_and(|failure| matches!(failure.reason, Reason::ShardUnavailable | Reason::OutcomeUnknown))
}

#[cfg(kindred_mutants)]
fn signed_out_by_mistake(suspension: &pb::Suspension) -> pb::ValidateReply {
    let record = pb::SessionRecord { session: suspension.session.clone(), ..pb::SessionRecord::default() };
    let tombstone = pb::Tombstone {
        session: Some(record),
        reason: pb::EndReason::UserUnlinkedFromPrimary.into(),
        command: suspension.request_id.clone(),
        set_version: 1,
        ..pb::Tombstone::default()
    };
    let verdict = Some(Verdict::SignedOut(pb::SignedOut { tombstone: Some(tombstone) }.into()));
    pb::ValidateReply { verdict, ..pb::ValidateReply::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_silence_lasts_until_there_is_an_answer_or_nobody_has_met_with_it_for_long() {
        let (silences, shard) = (Silences::default(), ShardId(100));
        assert_eq!([0, 3_000, 50_000].map(|now_ms| silences.meet(shard, now_ms)), [0, 3_000, 50_000]);
        assert_eq!(silences.meet(ShardId(200), 50_000), 0, "each by itself");
        assert_eq!(silences.meet(shard, 50_001 + FORGOTTEN_MS), 0);
        silences.end(shard);
        assert_eq!(silences.meet(shard, 51_000 + FORGOTTEN_MS), 0);
    }
}
