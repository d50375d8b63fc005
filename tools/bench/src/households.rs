//! Accounts with all their companions, many at once: an import brings them, as from another cluster.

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

/// Sessions of an account: its phone, and as many companions as it may have.
const EACH: usize = 1 + COMPANION_LIMIT_DEFAULT as usize;
/// Accounts in one request.
const PAGE: usize = 64;
/// Requests that are under way at the same time.
const AT_ONCE: usize = 6;
/// Imported accounts are in their second one.
const AUTH_EPOCH: u64 = 2;

/// An account, and its devices with their keys.
pub(super) struct Household {
    /// Index of its home region.
    pub(super) home: usize,
    pub(super) phone: Member,
    pub(super) companions: Vec<Member>,
}

impl Lab<'_> {
    /// So many sessions, the regions in turn.
    pub(super) async fn households(&self, sessions: usize) -> anyhow::Result<Vec<Household>> {
        let net = kindred_cli::connect::net(self.cluster.tls.as_deref(), Role::Operator.name())?;
        let operator = Client::connect(net, &self.cluster.gateways())?;
        let (bar, export_id) = (progress(sessions, "sessions"), self.workshop.env.random::<16>());
        let sizes: Vec<_> = (0..sessions).step_by(EACH).map(|from| EACH.min(sessions - from)).collect();
        let pages = sizes.chunks(PAGE).enumerate().map(async |(page, sizes)| {
            let made = sizes.iter().enumerate().map(|(at, size)| self.household(page * PAGE + at, *size));
            let (bundles, households): (Vec<_>, Vec<_>) = made.collect::<anyhow::Result<Vec<_>>>()?.into_iter().unzip();
            for (_, told) in install(&operator, "", &export_id, Ok(bundles)).await? {
                ensure!(matches!(told, Told::Installed(_)), "an account was not imported: {told:?}");
            }
            bar.inc(sizes.iter().sum::<usize>() as u64);
            Ok::<_, anyhow::Error>(households)
        });
        let pages: Vec<_> = futures::stream::iter(pages).buffered(AT_ONCE).collect().await;
        bar.finish_and_clear();
        Ok(pages.into_iter().collect::<anyhow::Result<Vec<_>>>()?.into_iter().flatten().collect())
    }

    /// One that is nowhere yet.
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
        let phone = members.pop().context("an account has a phone")?;
        Ok((bundle, Household { home, phone, companions }))
    }
}
