//! The accounts and calls of the scale benchmark. An account's ids and keys follow from its number, so every cluster
//! gets the same accounts and the generator stores none. Calls go to the nodes in turn, wherever their shard is.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::{StreamExt as _, TryStreamExt as _};
use kindred_cli::import::install;
use kindred_client::{Client, Device, LinkedDevice};
use kindred_core::crypto::canonical::sha256;
use kindred_core::id::{AccountId, RegionIndex, SessionId};
use kindred_core::limits::COMPANION_LIMIT_MAX;
use kindred_wire::caller::Role;
use kindred_wire::convert::{decode_approval, raw};
use kindred_wire::pb::admin::v1::import_result::Result as Outcome;
use kindred_wire::pb::session::v1::{Level, ValidateReply, ValidateRequest};
use prost::Message as _;

use crate::harness::bulk_import::{AUTH_EPOCH, AccountShape};
use crate::harness::fixtures::{Owner, SignedApproval};
use crate::harness::raw_rpc::unary;
use crate::harness::{Harness, progress};
use crate::loadgen::driver::{CallResult, Pace, RunLength, drive};
use crate::loadgen::schedule::KeyPicker;
use crate::loadgen::stats::{CallStats, status_label};
use crate::workloads::link::EncodedApproval;
use crate::workloads::validate::{VALIDATE, expect_valid};

/// Deriving a key for every session would slow the import down. With this many, equal keys rarely share a storage
/// block, where compression would make the accounts look smaller than they are.
const KEYS: u64 = 8_191;
/// Together, fewer accounts than a shard's queue holds commands.
const PAGE_ACCOUNTS: u64 = 128;
const PAGES_IN_FLIGHT: usize = 7;

pub(super) struct Load {
    sessions: u64,
    /// These never sign, so accounts can share them.
    keys: Vec<Device>,
}

fn hash(purpose: &str, number: u64) -> [u8; 32] {
    sha256(&[purpose.as_bytes(), &number.to_be_bytes()]).0
}

fn account_id(number: u64) -> anyhow::Result<AccountId> {
    AccountId::new(&hash("account", number)[..16]).context("account id")
}

fn device(harness: &Harness<'_>, session: u64) -> Device {
    Device::new(&hash("key", session % KEYS), harness.fixtures.cluster)
}

fn session_id(session: u64) -> SessionId {
    let hash = hash("session", session);
    SessionId(std::array::from_fn(|at| hash[at]))
}

impl Load {
    /// Prepares for up to `accounts` accounts with `sessions` sessions each.
    pub(super) fn new(harness: &Harness<'_>, accounts: u64, sessions: u64) -> Self {
        Self { sessions, keys: (0..KEYS.min(accounts * sessions)).map(|key| device(harness, key)).collect() }
    }

    pub(super) async fn import(&self, harness: &Harness<'_>, accounts: Range<u64>) -> anyhow::Result<()> {
        let net = kindred_cli::connect::net(harness.cluster.tls.as_deref(), Role::Operator.name())?;
        let gateways = harness.cluster.gateways();
        let operators = gateways.chunks(1).map(|gateway| Client::connect(net.clone(), gateway));
        let operators = operators.collect::<Result<Vec<_>, _>>()?;
        let shape =
            AccountShape { sessions: self.sessions as usize, tombstones: 0, companion_limit: COMPANION_LIMIT_MAX };
        let bundle = |number: u64| {
            let session = |seq: u64| {
                let session = number * self.sessions + seq - 1;
                (self.keys[(session % KEYS) as usize].clone(), session_id(session))
            };
            anyhow::Ok(harness.build_account(account_id(number)?, 0, shape, session)?.0)
        };
        let bar = progress((accounts.end - accounts.start) as usize, "accounts");
        let export_id = harness.fixtures.env.random::<16>();
        let import_page = async |(page, first): (usize, u64)| {
            let bundles = (first..accounts.end.min(first + PAGE_ACCOUNTS)).map(&bundle).collect();
            for (_, result) in install(&operators[page % operators.len()], "", &export_id, bundles).await? {
                ensure!(matches!(result, Outcome::Installed(_)), "account import failed: {result:?}");
                bar.inc(1);
            }
            anyhow::Ok(())
        };
        let pages = accounts.clone().step_by(PAGE_ACCOUNTS as usize).enumerate().map(import_page);
        futures::stream::iter(pages).buffer_unordered(PAGES_IN_FLIGHT).try_collect::<()>().await?;
        bar.finish_and_clear();
        Ok(())
    }

    /// Opens and scans a ticket for each of the numbered accounts, and signs its approval.
    pub(super) async fn prepare_links(
        &self,
        harness: &Harness<'_>,
        accounts: &[u64],
    ) -> anyhow::Result<Vec<SignedApproval>> {
        let owner = |(turn, number): (usize, &u64)| {
            let session = number * self.sessions;
            let primary = LinkedDevice {
                device: device(harness, session),
                account: account_id(*number)?,
                session: session_id(session),
                auth_epoch: AUTH_EPOCH,
                home_region: harness.fixtures.regions[0].clone(),
            };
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
        let request = ValidateRequest {
            account: raw(account_id(session / self.sessions).map_err(|error| error.to_string())?.as_bytes()),
            session: raw(session_id(session).as_bytes()),
            level: level.into(),
            home_region: harness.fixtures.regions[0].clone(),
            ..ValidateRequest::default()
        };
        let reply = unary::<ValidateReply>(harness.channel(worker, node), VALIDATE, request.encode_to_vec().into());
        expect_valid(reply.await.map_err(|status| status_label(&status))?.verdict.as_ref())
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
