//! The calls of the scale benchmark. They go to the nodes in turn, wherever their shard is.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use kindred_core::id::RegionIndex;
use kindred_wire::convert::decode_approval;
use kindred_wire::pb::session::v1::Level;

use crate::harness::Harness;
use crate::harness::fixtures::{Owner, SignedApproval};
use crate::harness::numbered::{NumberedAccounts, account_id, session_id};
use crate::loadgen::driver::{CallResult, Pace, RunLength, drive};
use crate::loadgen::schedule::KeyPicker;
use crate::loadgen::stats::CallStats;
use crate::workloads::link::EncodedApproval;

pub(super) struct Load {
    sessions: u64,
    pub(super) accounts: NumberedAccounts,
}

impl Load {
    /// Prepares for up to `accounts` accounts with `sessions` sessions each.
    pub(super) fn new(harness: &Harness<'_>, accounts: u64, sessions: u64) -> Self {
        Self { sessions, accounts: NumberedAccounts::new(harness, accounts, sessions) }
    }

    /// Opens and scans a ticket for each of the numbered accounts, and signs its approval.
    pub(super) async fn prepare_links(
        &self,
        harness: &Harness<'_>,
        accounts: &[u64],
    ) -> anyhow::Result<Vec<SignedApproval>> {
        let owner = |(turn, number): (usize, &u64)| {
            let primary = self.accounts.primary(*number)?;
            anyhow::Ok(Owner { home: turn % harness.cluster.nodes.len(), primary })
        };
        let owners = accounts.iter().enumerate().map(owner).collect::<anyhow::Result<_>>()?;
        harness.fixtures.prepare_for(owners).await
    }

    /// Validates sessions that are picked uniformly from the first `accounts` accounts.
    pub(super) async fn validate(
        &self,
        harness: &Harness<'_>,
        accounts: u64,
        level: Level,
        pace: &Pace,
        time: Duration,
    ) -> anyhow::Result<CallStats> {
        let picker = KeyPicker::new((accounts * self.sessions) as usize, 0.0, level as u64)?;
        let picker = RefCell::new(picker);
        let turn = Cell::new(0);
        let next = || Some((turn.replace(turn.get() + 1), picker.borrow_mut().pick() as u64));
        let call = async |worker: usize, (turn, session): (usize, u64)| {
            self.validate_one(harness, worker, turn % harness.cluster.nodes.len(), session, level).await
        };
        drive(pace, RunLength::Time(time), next, call).await
    }

    pub(super) async fn validate_one(
        &self,
        harness: &Harness<'_>,
        worker: usize,
        node: usize,
        session: u64,
        level: Level,
    ) -> CallResult {
        let account = account_id(session / self.sessions).map_err(|error| error.to_string())?;
        harness.validate_at(harness.channel(worker, node), &account, session_id(session), level).await
    }
}

/// Counts the links whose ticket is not in the account's shard.
pub(super) fn count_sagas(harness: &Harness<'_>, approvals: &[SignedApproval]) -> usize {
    let map = harness.shard_map();
    let is_saga = |item: &&SignedApproval| {
        let ticket = decode_approval(item.message.approval.clone()).ok().and_then(|it| map.ticket(&it.ticket));
        ticket != map.account(RegionIndex(0), &item.account)
    };
    approvals.iter().filter(is_saga).count()
}

pub(super) async fn link(
    harness: &Harness<'_>,
    approvals: &[EncodedApproval],
    pace: &Pace,
) -> anyhow::Result<CallStats> {
    let cursor = Cell::new(0);
    let next = || approvals.get(cursor.replace(cursor.get() + 1));
    let call = async |worker: usize, item: &EncodedApproval| harness.approve(worker, item).await;
    drive(pace, RunLength::Calls(approvals.len() as u64), next, call).await
}
