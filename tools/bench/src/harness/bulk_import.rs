//! Creates many accounts with full session sets quickly, through the import API.

use anyhow::{Context as _, ensure};
use futures::{StreamExt as _, TryStreamExt as _};
use kindred_client::{Client, Device, LinkedDevice};
use kindred_connect::import::install;
use kindred_core::account::set_digest;
use kindred_core::id::{AccountId, SessionId};
use kindred_core::limits::COMPANION_LIMIT_DEFAULT;
use kindred_wire::caller::Role;
use kindred_wire::convert::{device, raw};
use kindred_wire::pb::admin::v1::AccountBundle;
use kindred_wire::pb::admin::v1::import_result::Result as Outcome;
use kindred_wire::pb::session::v1 as session;

use super::fixtures::device_info;
use super::{Harness, progress};

/// The primary plus the default limit of companions.
pub(crate) const SESSIONS_PER_ACCOUNT: usize = 1 + COMPANION_LIMIT_DEFAULT as usize;
/// Together, fewer accounts than a shard's queue holds commands.
const PAGE_ACCOUNTS: usize = 128;
const PAGES_IN_FLIGHT: usize = 7;
/// The `auth_epoch` of an imported account: the bundle has 1, and the import increments it.
pub(super) const AUTH_EPOCH: u64 = 2;

#[derive(Clone)]
pub(crate) struct TestAccount {
    /// Index of the account's home region.
    pub(crate) home: usize,
    pub(crate) primary: LinkedDevice,
    pub(crate) companions: Vec<LinkedDevice>,
}

/// What an imported account holds.
#[derive(Clone, Copy)]
pub(crate) struct AccountShape {
    /// Live sessions, including the primary.
    pub(crate) sessions: usize,
    /// Companions that the primary has unlinked.
    pub(crate) tombstones: usize,
    pub(crate) companion_limit: u32,
}

impl Harness<'_> {
    /// Imports full accounts with `sessions` sessions in total.
    pub(crate) async fn import_accounts(&self, sessions: usize) -> anyhow::Result<Vec<TestAccount>> {
        let shape = |from| AccountShape {
            sessions: SESSIONS_PER_ACCOUNT.min(sessions - from),
            tombstones: 0,
            companion_limit: COMPANION_LIMIT_DEFAULT,
        };
        self.import(&(0..sessions).step_by(SESSIONS_PER_ACCOUNT).map(shape).collect::<Vec<_>>()).await
    }

    /// Imports one account for each shape, assigning home regions round-robin.
    pub(crate) async fn import(&self, shapes: &[AccountShape]) -> anyhow::Result<Vec<TestAccount>> {
        let mut accounts = Vec::with_capacity(shapes.len());
        let bundle = |number: usize| {
            let (bundle, account) = self.generate_account(number, shapes[number])?;
            accounts.push(account);
            Ok(bundle)
        };
        self.install(shapes.len(), bundle).await?;
        Ok(accounts)
    }

    /// Imports `count` accounts through the nodes in turn. `bundle` is called with each index, in order.
    pub(super) async fn install(
        &self,
        count: usize,
        mut bundle: impl FnMut(usize) -> anyhow::Result<AccountBundle>,
    ) -> anyhow::Result<()> {
        let net = kindred_connect::net(self.cluster.tls.as_deref(), Role::Operator.name())?;
        let gateways = self.cluster.gateways();
        let operators = gateways.chunks(1).map(|gateway| Client::connect(net.clone(), gateway));
        let operators = operators.collect::<Result<Vec<_>, _>>()?;
        let bar = progress(count, "accounts");
        let export_id = self.fixtures.env.random::<16>();
        let build_page = |first: usize| (first..count.min(first + PAGE_ACCOUNTS)).map(&mut bundle).collect();
        let import_page = async |(page, bundles): (usize, anyhow::Result<Vec<AccountBundle>>)| {
            for (_, result) in install(&operators[page % operators.len()], "", &export_id, bundles).await? {
                ensure!(matches!(result, Outcome::Installed(_)), "account import failed: {result:?}");
                bar.inc(1);
            }
            anyhow::Ok(())
        };
        let pages = (0..count).step_by(PAGE_ACCOUNTS).map(build_page).enumerate().map(import_page);
        futures::stream::iter(pages).buffer_unordered(PAGES_IN_FLIGHT).try_collect::<()>().await?;
        bar.finish_and_clear();
        Ok(())
    }

    fn generate_account(&self, number: usize, shape: AccountShape) -> anyhow::Result<(AccountBundle, TestAccount)> {
        let env = self.fixtures.env;
        let home = number % self.fixtures.homes;
        let account = AccountId::new(&env.random::<16>()).context("account id")?;
        self.build_account(account, home, shape, |_| (self.fixtures.device(), SessionId(env.random())))
    }

    /// Builds an account's bundle. `session` returns the device and session id for a sequence number, counted from 1.
    pub(super) fn build_account(
        &self,
        account: AccountId,
        home: usize,
        shape: AccountShape,
        session: impl Fn(u64) -> (Device, SessionId),
    ) -> anyhow::Result<(AccountBundle, TestAccount)> {
        let env = self.fixtures.env;
        let home_region = self.fixtures.regions[home].clone();
        let mut set_digest = set_digest::empty(&account);
        let mut records = Vec::new();
        let mut devices = Vec::<LinkedDevice>::new();
        let issued = (shape.sessions + shape.tombstones) as u64;
        for seq in 1..=issued {
            let (key, id) = session(seq);
            let primary = devices.first().map(|primary| primary.session);
            let (role, platform) = match primary {
                None => (session::Role::Primary, "phone"),
                Some(_) => (session::Role::Companion, "web"),
            };
            set_digest = set_digest::next_from_parts(&set_digest, seq, [(id, seq, key.key())], []);
            records.push(session::SessionRecord {
                session: raw(id.as_bytes()),
                seq,
                device_key: raw(key.key().as_bytes()),
                role: role.into(),
                device: Some(device(&device_info(platform))),
                linked_wall_ms: env.clock.wall_ms(),
                linked_by: primary.map(|primary| raw(primary.as_bytes())).unwrap_or_default(),
                key_generation: 1,
                record_version: 1,
                ..session::SessionRecord::default()
            });
            let account = account.clone();
            let home_region = home_region.clone();
            devices.push(LinkedDevice { device: key, account, session: id, auth_epoch: AUTH_EPOCH, home_region });
        }
        let mut set_version = issued;
        let mut tombstones = Vec::new();
        for (record, ended) in records.split_off(shape.sessions).into_iter().zip(devices.split_off(shape.sessions)) {
            set_version += 1;
            let reason = session::EndReason::UserUnlinkedFromPrimary;
            let change = (ended.session, record.seq, reason as u64);
            set_digest = set_digest::next_from_parts(&set_digest, set_version, [], [change]);
            tombstones.push(session::Tombstone {
                actor: Some(session::tombstone::Actor::ActorSession(record.linked_by.clone())),
                session: Some(record),
                reason: reason.into(),
                command: raw(&env.random::<16>()),
                set_version,
                wall_ms: env.clock.wall_ms(),
                ..session::Tombstone::default()
            });
        }
        let bundle = AccountBundle {
            account: raw(account.as_bytes()),
            home_region,
            home_epoch: 1,
            auth_epoch: AUTH_EPOCH - 1,
            set_version,
            set_digest: raw(set_digest.as_bytes()),
            next_session_seq: issued + 1,
            companion_limit: shape.companion_limit,
            claim: raw(&env.random::<16>()),
            sessions: records,
            tombstones,
            ..AccountBundle::default()
        };
        let companions = devices.split_off(1);
        let primary = devices.pop().context("the account has no primary")?;
        Ok((bundle, TestAccount { home, primary, companions }))
    }
}
