//! Creates many accounts with full session sets quickly, through the import API.

use anyhow::{Context as _, ensure};
use futures::StreamExt as _;
use kindred_cli::import::install;
use kindred_client::{Client, Device, Member};
use kindred_core::digest;
use kindred_core::id::{AccountId, SessionId};
use kindred_core::limits::COMPANION_LIMIT_DEFAULT;
use kindred_wire::caller::Role;
use kindred_wire::convert::{device, raw};
use kindred_wire::pb::admin::v1::AccountBundle;
use kindred_wire::pb::admin::v1::import_result::Result as Told;
use kindred_wire::pb::session::v1 as session;

use super::lab::{Lab, progress};
use super::prepare::about;

/// The primary plus the default limit of companions.
const EACH: usize = 1 + COMPANION_LIMIT_DEFAULT as usize;
/// Accounts per import request.
const PAGE: usize = 64;
const AT_ONCE: usize = 6;
/// Import increments the bundle's `auth_epoch`, which is 1.
const AUTH_EPOCH: u64 = 2;

/// An account's devices and their keys.
pub(super) struct Household {
    /// Index of the account's home region.
    pub(super) home: usize,
    pub(super) phone: Member,
    pub(super) companions: Vec<Member>,
}

impl Lab<'_> {
    /// Imports accounts with `sessions` sessions in total, assigning home regions round-robin.
    pub(super) async fn households(&self, sessions: usize) -> anyhow::Result<Vec<Household>> {
        let net = kindred_cli::connect::net(self.cluster.tls.as_deref(), Role::Operator.name())?;
        let operator = Client::connect(net, &self.cluster.gateways())?;
        let (bar, export_id) = (progress(sessions, "sessions"), self.workshop.env.random::<16>());
        let sizes: Vec<_> = (0..sessions).step_by(EACH).map(|from| EACH.min(sessions - from)).collect();
        let pages = sizes.chunks(PAGE).enumerate().map(async |(page, sizes)| {
            let made = sizes.iter().enumerate().map(|(at, size)| self.household(page * PAGE + at, *size));
            let (bundles, households): (Vec<_>, Vec<_>) = made.collect::<anyhow::Result<Vec<_>>>()?.into_iter().unzip();
            for (_, told) in install(&operator, "", &export_id, Ok(bundles)).await? {
                ensure!(matches!(told, Told::Installed(_)), "account import failed: {told:?}");
            }
            bar.inc(sizes.iter().sum::<usize>() as u64);
            Ok::<_, anyhow::Error>(households)
        });
        let pages: Vec<_> = futures::stream::iter(pages).buffered(AT_ONCE).collect().await;
        bar.finish_and_clear();
        Ok(pages.into_iter().collect::<anyhow::Result<Vec<_>>>()?.into_iter().flatten().collect())
    }

    /// Generates an account and its import bundle.
    fn household(&self, number: usize, sessions: usize) -> anyhow::Result<(AccountBundle, Household)> {
        let (env, home) = (self.workshop.env, number % self.workshop.homes);
        let (account, home_region) = (AccountId::new(&env.random::<16>()), self.workshop.regions[home].clone());
        let account = account.context("account id")?;
        let (mut set_digest, mut records, mut members) = (digest::empty(&account), Vec::new(), Vec::<Member>::new());
        for seq in 1..=sessions as u64 {
            let (key, id) = (Device::new(&env.random(), self.workshop.cluster), SessionId(env.random()));
            let phone = members.first().map(|phone| phone.session);
            let (role, platform) = match phone {
                None => (session::Role::Primary, "phone"),
                Some(_) => (session::Role::Companion, "web"),
            };
            set_digest = digest::next_of(&set_digest, seq, [(id, seq, key.key())], []);
            records.push(session::SessionRecord {
                session: raw(id.as_bytes()),
                seq,
                device_key: raw(key.key().as_bytes()),
                role: role.into(),
                device: Some(device(&about(platform))),
                linked_wall_ms: env.clock.wall_ms(),
                linked_by: phone.map(|phone| raw(phone.as_bytes())).unwrap_or_default(),
                key_generation: 1,
                record_version: 1,
                ..session::SessionRecord::default()
            });
            let (account, home_region) = (account.clone(), home_region.clone());
            members.push(Member { device: key, account, session: id, auth_epoch: AUTH_EPOCH, home_region });
        }
        let bundle = AccountBundle {
            account: raw(account.as_bytes()),
            home_region,
            home_epoch: 1,
            auth_epoch: AUTH_EPOCH - 1,
            set_version: sessions as u64,
            set_digest: raw(set_digest.as_bytes()),
            next_session_seq: sessions as u64 + 1,
            companion_limit: COMPANION_LIMIT_DEFAULT,
            claim: raw(&env.random::<16>()),
            sessions: records,
            ..AccountBundle::default()
        };
        let companions = members.split_off(1);
        let phone = members.pop().context("the account has no primary")?;
        Ok((bundle, Household { home, phone, companions }))
    }
}
