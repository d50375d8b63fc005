//! Link workloads, through the public RPC or directly to the shard. Links run in batches. Registering accounts, opening
//! and scanning tickets, signing and encoding happen before each batch and are not measured.

use std::cell::Cell;
use std::collections::BTreeMap;

use bytes::Bytes;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::id::{AccountId, RegionIndex, ShardId};
use kindred_core::limits::{COMPANION_LIMIT_DEFAULT, COMPANION_LIMIT_MAX};
use kindred_core::model::TicketState;
use kindred_core::state_machine::command::{Command, Invocation, Principal, Submission};
use kindred_core::state_machine::outcome::{CommitResult, Outcome};
use kindred_store::codec::{decode_committed, encode_submission};
use kindred_wire::convert;
use kindred_wire::pb::pairing::v1::{ApproveTicketReply, ApproveTicketRequest};
use prost::Message as _;

use crate::harness::bulk_import::AccountShape;
use crate::harness::fixtures::{LiveSession, Owner, SignedApproval, TicketOrigin};
use crate::harness::raw_rpc::unary;
use crate::harness::shard_client::ShardClient;
use crate::harness::{Harness, Measurement, progress};
use crate::loadgen::driver::{CallResult, Pace, RunLength, drive};
use crate::loadgen::stats::{error_label, status_label};

pub(crate) const APPROVE: &str = "/kindred.pairing.v1.Pairing/ApproveTicket";
/// How long the leader has to propose a submitted link; the same as for a frontend's submissions.
const PROPOSE_TIMEOUT_MS: u64 = 5_000;

pub(crate) struct EncodedApproval {
    pub(crate) home: usize,
    pub(crate) account: AccountId,
    pub(crate) message: Bytes,
}

impl Harness<'_> {
    /// Measures links through `ApproveTicket` on the node in each account's home region.
    pub(crate) async fn links(&self, origin: TicketOrigin, count: usize, pace: &Pace) -> anyhow::Result<Measurement> {
        let approve = async |worker: usize, item: &EncodedApproval| self.approve(worker, item).await;
        self.run_batches(origin, count, pace, encode_approval, approve).await
    }

    /// Measures home-region links through the Rust client, which batches concurrent approvals.
    pub(crate) async fn batched_links(&self, count: usize, pace: &Pace) -> anyhow::Result<Measurement> {
        let gateways =
            self.channels.iter().map(|_| self.single_attempt_clients()).collect::<anyhow::Result<Vec<_>>>()?;
        let approve = async |worker: usize, item: &SignedApproval| {
            let gateway = &gateways[worker % gateways.len()][item.home];
            let receipt = gateway.send_approval(item.message.clone()).await.map_err(error_label)?;
            let account = item.account.clone();
            self.live_sessions.borrow_mut().push(LiveSession { home: item.home, account, session: receipt.session });
            Ok(None)
        };
        self.run_batches(TicketOrigin::HomeRegion, count, pace, |item| item, approve).await
    }

    async fn run_batches<T>(
        &self,
        origin: TicketOrigin,
        count: usize,
        pace: &Pace,
        make: impl Fn(SignedApproval) -> T,
        approve: impl AsyncFn(usize, &T) -> CallResult,
    ) -> anyhow::Result<Measurement> {
        let mut total = Measurement::new()?;
        for size in batch_sizes(count, self.batch_size, pace) {
            let approvals: Vec<_> = self.prepare_approvals(origin, size).await?.into_iter().map(&make).collect();
            total.add(&self.run_batch(&approvals, pace, &approve).await?)?;
        }
        Ok(total)
    }

    async fn run_batch<T>(
        &self,
        approvals: &[T],
        pace: &Pace,
        approve: &impl AsyncFn(usize, &T) -> CallResult,
    ) -> anyhow::Result<Measurement> {
        let bar = progress(approvals.len(), "links");
        let cursor = Cell::new(0);
        let next = || approvals.get(cursor.replace(cursor.get() + 1));
        let call = async |worker: usize, item: &T| {
            let result = approve(worker, item).await;
            bar.inc(1);
            result
        };
        self.measure(&bar, drive(pace, RunLength::Calls(approvals.len() as u64), next, call)).await
    }

    /// Measures one link to each of `count` imported accounts that have `sessions` sessions before it.
    pub(crate) async fn links_to_accounts_with(
        &self,
        sessions: usize,
        count: usize,
        pace: &Pace,
    ) -> anyhow::Result<Measurement> {
        let shape = AccountShape { sessions, tombstones: 0, companion_limit: COMPANION_LIMIT_MAX };
        let accounts = self.import(&vec![shape; count]).await?;
        let owners = accounts.into_iter().map(|account| Owner { home: account.home, primary: account.primary });
        let approvals = self.fixtures.prepare_for(owners.collect()).await?;
        let approvals: Vec<_> = approvals.into_iter().map(encode_approval).collect();
        let approve = async |worker: usize, item: &EncodedApproval| self.approve(worker, item).await;
        self.run_batch(&approvals, pace, &approve).await
    }

    /// Prepares `count` approvals and adds their primaries to the sessions available for validation.
    pub(crate) async fn prepare_approvals(
        &self,
        origin: TicketOrigin,
        count: usize,
    ) -> anyhow::Result<Vec<SignedApproval>> {
        let bar = progress(count, "tickets opened and scanned");
        let (approvals, owners) = self.fixtures.prepare(origin, count, COMPANION_LIMIT_DEFAULT as usize, &bar).await?;
        bar.finish_and_clear();
        self.live_sessions.borrow_mut().extend(owners);
        Ok(approvals)
    }

    pub(crate) async fn approve(&self, worker: usize, item: &EncodedApproval) -> CallResult {
        let channel = self.channel(worker, item.home);
        let reply: ApproveTicketReply =
            unary(channel, APPROVE, item.message.clone()).await.map_err(|status| status_label(&status))?;
        let receipt = convert::decode_receipt(reply.receipt).map_err(|error| error.to_string())?;
        let account = item.account.clone();
        self.live_sessions.borrow_mut().push(LiveSession { home: item.home, account, session: receipt.session });
        Ok(None)
    }

    /// Measures home-region links submitted to each shard's leader over the peer protocol, as a frontend submits them.
    /// Skips tickets that are not in their account's shard, which happens when a region has several shards.
    pub(crate) async fn shard_links(&self, count: usize, pace: &Pace) -> anyhow::Result<Measurement> {
        let map = self.shard_map();
        let mut shard_clients = BTreeMap::new();
        let mut total = Measurement::new()?;
        for size in batch_sizes(count, self.batch_size, pace) {
            let approvals = self.prepare_approvals(TicketOrigin::HomeRegion, size).await?;
            let work: Vec<_> = approvals.into_iter().filter_map(|item| submission(&map, item)).collect();
            for (shard, _) in &work {
                if !shard_clients.contains_key(shard) {
                    shard_clients.insert(*shard, ShardClient::open(self, *shard).await?);
                }
            }
            let bar = progress(work.len(), "shard-level links");
            let cursor = Cell::new(0);
            let next = || work.get(cursor.replace(cursor.get() + 1));
            let call = async |_: usize, (shard, payload): &(ShardId, Bytes)| {
                bar.inc(1);
                let Some(client) = shard_clients.get(shard) else {
                    return Err("no connection to the shard".to_owned());
                };
                let committed = client.submit(payload.clone()).await?;
                expect_linked(&decode_committed(&committed).map_err(|_| "malformed answer".to_owned())?)
            };
            total.add(&self.measure(&bar, drive(pace, RunLength::Calls(work.len() as u64), next, call)).await?)?;
        }
        Ok(total)
    }
}

/// Splits the links into batches. Low concurrency needs fewer links for the same duration; high concurrency needs
/// larger batches to reach steady state.
pub(crate) fn batch_sizes(count: usize, batch_size: usize, pace: &Pace) -> Vec<usize> {
    let (count, batch_size) = match pace {
        Pace::Closed(in_flight) if *in_flight < 16 => (count * in_flight / 16, batch_size),
        Pace::Closed(in_flight) => (count, batch_size.max(8 * in_flight)),
        Pace::Open(_) => (count, batch_size),
    };
    let count = count.max(100);
    (0..count).step_by(batch_size).map(|start| batch_size.min(count - start)).filter(|size| *size >= 100).collect()
}

pub(crate) fn encode_approval(item: SignedApproval) -> EncodedApproval {
    EncodedApproval { home: item.home, account: item.account, message: item.message.encode_to_vec().into() }
}

/// Builds the submission that a frontend would send for this approval. `None` if the link would span two shards.
fn submission(map: &ShardMap, item: SignedApproval) -> Option<(ShardId, Bytes)> {
    // QR tickets need no match number.
    let ApproveTicketRequest { proof, approval, envelope, .. } = item.message;
    let (proof, key) = convert::decode_proof(proof).ok()?;
    let approval = convert::decode_approval(approval).ok()?;
    let shard = map.ticket(&approval.ticket)?;
    let home = RegionIndex(u16::try_from(item.home).ok()?);
    if map.account(home, &item.account)? != shard {
        return None;
    }
    let principal = Principal::Session { session: proof.session?, key, auth_epoch: proof.auth_epoch };
    let request = proof.request;
    let ticket = approval.ticket;
    let command =
        Command::Approve { ticket, approval, envelope: envelope.to_vec(), number: None, session_lifetime_ms: 0 };
    let invocation = Invocation { request, policy_version: 0, principal, command };
    let proof = Some(proof);
    let timeout_ms = PROPOSE_TIMEOUT_MS;
    let submission =
        Submission { envelope: invocation, proof, possession: None, reference: None, propose_within_ms: timeout_ms };
    Some((shard, encode_submission(&submission)))
}

fn expect_linked(committed: &CommitResult) -> CallResult {
    match &committed.reply {
        Ok(Outcome::Ticket(ticket)) if matches!(ticket.state, TicketState::Linked { .. }) => Ok(None),
        Ok(_) => Err("not linked".to_owned()),
        Err(rejection) => Err(format!("{rejection:?}").chars().take(40).collect()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_sizes_scale_with_concurrency() {
        assert_eq!(batch_sizes(9_000, 3_000, &Pace::Closed(64)), [3_000; 3]);
        assert_eq!(batch_sizes(16_000, 3_000, &Pace::Closed(1)), [1_000]);
        assert_eq!(
            batch_sizes(9_000, 1_000, &Pace::Closed(1_024)),
            [8_192, 808],
            "1,024 in flight need a larger batch"
        );
        assert_eq!(
            batch_sizes(3_050, 3_000, &Pace::Closed(64)),
            [3_000],
            "a remainder too small to measure is dropped"
        );
        assert_eq!(batch_sizes(10, 3_000, &Pace::Closed(64)), [100]);
    }
}
