//! Reads handoffs from their shard, and authenticates the caller against the same read.

use std::sync::Arc;

use kindred_core::handoff::{Handoff, Report};
use kindred_core::id::{AccountId, Digest, RegionIndex, SessionId, ShardId};
use kindred_core::model::{Account, Session};
use kindred_core::state_machine::query::handoffs::{HandoffsAnswer, Selector};
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::nonce;
use kindred_wire::pb::session::v1::DeviceProof;
use kindred_wire::reason::Reason;
use kindred_wire::shards::Consistency;
use kindred_wire::status::Failure;

use super::buffer::ReportBuffer;
use crate::proofs::Proofs;
use crate::request::reply::{NonceResult, unexpected};
use crate::request::submission::SignedRequest;
use crate::routing::ShardRouter;
use crate::routing::accounts::AccountRouter;
use crate::subsystems::Subsystems;

/// The session that a request claims to come from.
pub(super) struct Caller {
    pub(super) signed: SignedRequest,
    pub(super) account: AccountId,
    pub(super) session: SessionId,
    /// Name of the account's home region; may be empty or stale.
    pub(super) hint: String,
}

impl Caller {
    pub(super) fn decode(proof: Option<DeviceProof>, hint: String) -> Result<Self, Failure> {
        let signed = SignedRequest::decode(proof)?;
        Ok(Self { account: signed.account()?, session: signed.session()?, signed, hint })
    }

    fn live_in<'a>(&self, account: &'a Account) -> Option<&'a Session> {
        account.live_sessions().find(|session| session.id == self.session)
    }
}

/// A request: what its proof must cover, and the handoffs that it is about.
pub(super) struct Call {
    pub(super) caller: Caller,
    pub(super) method: &'static str,
    pub(super) arguments: Digest,
    pub(super) selector: Selector,
}

/// One linearizable read of an account's handoffs, and what this node knows beyond it.
pub(super) struct Reading {
    pub(super) home: RegionIndex,
    pub(super) shard: ShardId,
    pub(super) account: Arc<Account>,
    pub(super) stored: Vec<Handoff>,
    /// This node's reports for the account that may not be in `stored` yet.
    pub(super) buffered: Vec<Report>,
    /// The leader's estimate of shard time.
    pub(super) now_ms: u64,
    /// Shard time of the last entry.
    pub(super) committed_ms: u64,
    /// Shard time at which the shard answered again after this node last failed to reach it.
    pub(super) recovered_ms: Option<u64>,
    /// Whether heartbeats can be recorded. If not, a side's silence proves nothing.
    pub(super) is_writable: bool,
}

pub(super) struct Reader {
    router: Arc<ShardRouter>,
    accounts: Arc<AccountRouter>,
    proofs: Arc<Proofs>,
    buffer: Arc<ReportBuffer>,
}

impl Reader {
    pub(super) fn new(shared: &Subsystems, buffer: &Arc<ReportBuffer>) -> Self {
        Self {
            router: shared.router.clone(),
            accounts: shared.accounts.clone(),
            proofs: shared.proofs.clone(),
            buffer: buffer.clone(),
        }
    }

    /// Reads the call's handoffs, and checks its proof and nonce like `RenewToken`.
    pub(super) async fn authenticate(&self, call: &Call) -> NonceResult<Reading> {
        let reading = self.read_as_live(call).await?;
        if !self.is_signed(call, &reading.account) {
            return Err(Failure::new(Reason::ProofInvalid));
        }
        let nonce = self.proofs.check_nonce(reading.shard, &call.caller.signed.proof.nonce).await?;
        Ok((unless_locked(reading)?, nonce))
    }

    /// Reads again for an authenticated call. Fails if its session has ended or the account is locked.
    pub(super) async fn read(&self, call: &Call) -> Result<Reading, Failure> {
        unless_locked(self.read_as_live(call).await?)
    }

    /// Reads what the call has written. A lock since then is no refusal, because that would deny the write.
    pub(super) async fn read_after_write(&self, call: &Call) -> Result<Reading, Failure> {
        self.read_as_live(call).await.map_err(after_write)
    }

    /// Checks the proof and its nonce against the nearest replica, and returns the next nonce. That replica may be
    /// stale, so this is no basis for revealing anything about the account, nor for a refusal: `outage` is returned
    /// instead.
    pub(super) async fn authenticate_locally(&self, call: &Call, outage: Failure) -> Result<Vec<u8>, Failure> {
        let Caller { account, hint, signed, .. } = &call.caller;
        let query = Query::Account(account.clone());
        let Ok((_, read)) = self.accounts.query(account, hint, query, Consistency::Local).await else {
            return Err(outage);
        };
        if !matches!(&read.answer, Answer::Account(Some(found)) if self.is_signed(call, found)) {
            return Err(outage);
        }
        let query = Query::Nonce(read.shard, signed.proof.nonce.clone());
        match self.router.query(read.shard, query, Consistency::Local).await.map(|read| read.answer) {
            Ok(Answer::Nonce { is_fresh: true, next }) => Ok(next),
            Ok(Answer::Nonce { next, .. }) if !next.is_empty() => Err(nonce::stale(&next)),
            _ => Err(outage),
        }
    }

    pub(super) fn is_signed(&self, Call { caller, method, arguments, .. }: &Call, account: &Account) -> bool {
        let session = caller.live_in(account);
        session
            .is_some_and(|session| self.proofs.is_valid(&session.device_key, method, &caller.signed.proof, arguments))
    }

    async fn read_as_live(&self, call: &Call) -> Result<Reading, Failure> {
        let Caller { account: id, session, hint, signed } = &call.caller;
        // Before the read: a report that leaves the buffer in between would otherwise be in neither.
        let buffered = self.buffer.reports_of(id);
        let query = Query::Handoffs(id.clone(), call.selector);
        let (home, read) = match self.accounts.query(id, hint, query, Consistency::Linearizable).await {
            Ok(found) => found,
            Err(failure) => {
                let shard = self.accounts.likely_shard(id, "").or_else(|| self.accounts.likely_shard(id, hint));
                if let Some(shard) = shard.filter(|_| is_outage(&failure)) {
                    self.buffer.note_outage(shard);
                }
                return Err(failure);
            }
        };
        let missing = Failure::new(Reason::AccountNotFound);
        let HandoffsAnswer { account, handoffs: stored, is_read_only, committed_ms } = match read.answer {
            Answer::Handoffs(found) => *found,
            Answer::Account(None) => return Err(missing),
            Answer::Deleted(_) => return Err(self.accounts.or_signed_out(missing.deleted(), id, Some(session)).await),
            _ => return Err(unexpected()),
        };
        if call.caller.live_in(&account).is_none() {
            return Err(self.proofs.not_live_failure(home, signed, call.method, &call.arguments).await);
        }
        let shard = read.shard;
        let now_ms = read.shard_time_ms;
        let is_writable = !is_read_only;
        let recovered_ms = self.buffer.note_answer(shard, now_ms);
        Ok(Reading { home, shard, account, stored, buffered, now_ms, committed_ms, recovered_ms, is_writable })
    }
}

fn unless_locked(reading: Reading) -> Result<Reading, Failure> {
    if reading.account.locked_at_ms.is_some() { Err(Failure::new(Reason::AccountLocked)) } else { Ok(reading) }
}

/// Whether the failure affects the whole shard.
pub(super) fn is_outage(failure: &Failure) -> bool {
    failure.retry_after_ms.is_some() && failure.reason != Reason::AccountMoving
}

/// Converts the failure of a read that follows a write. The temporary ones would claim that the call had no effect.
pub(super) fn after_write(failure: Failure) -> Failure {
    if failure.retry_after_ms.is_some() { Failure::new(Reason::OutcomeUnknown) } else { failure }
}
