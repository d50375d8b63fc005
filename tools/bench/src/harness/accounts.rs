//! Accounts whose ids and keys follow from their number, so that the load generator need not store them.

use std::sync::Arc;

use anyhow::ensure;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kindred_client::{Client, Device, KeyType, LinkedDevice};
use kindred_connect::import::install;
use kindred_core::account::set_digest;
use kindred_core::crypto::canonical::sha256;
use kindred_core::env::Env;
use kindred_core::id::{AccountId, ClusterId, SessionId, Signature};
use kindred_core::limits::COMPANION_LIMIT_MAX;
use kindred_core::model;
use kindred_wire::caller::Role;
use kindred_wire::convert::{self, raw};
use kindred_wire::pb::admin::v1::AccountBundle;
use kindred_wire::pb::admin::v1::import_result::Result as Outcome;
use kindred_wire::pb::session::v1 as session;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};

use super::cluster::{REGION, TestCluster};
use super::print_status;

/// The size of the envelope in every approval: an encrypted key with its metadata.
pub(crate) const ENVELOPE_BYTES: usize = 256;
/// Together, fewer accounts than a shard's queue holds commands.
const PAGE_ACCOUNTS: usize = 128;
const PAGES_IN_FLIGHT: usize = 7;
/// The `auth_epoch` of an imported account: the bundle has 1, and the import increments it.
const AUTH_EPOCH: u64 = 2;
/// With this many shared keys, equal ones rarely meet in a storage block, where compression would make the accounts
/// look smaller than they are.
const SHARED_KEYS: usize = 8_191;

#[derive(Clone, Copy)]
pub(crate) struct Shape {
    /// Accounts with different names have different ids and keys.
    pub(crate) name: &'static str,
    pub(crate) count: usize,
    /// In each account, including the primary's.
    pub(crate) sessions: usize,
    pub(crate) key_type: KeyType,
    /// Deriving a key for every session would slow a large import down.
    pub(crate) shares_keys: bool,
}

pub(crate) struct Accounts {
    pub(crate) shape: Shape,
    keys: Vec<Device>,
}

impl Accounts {
    /// Imports the accounts through the nodes in turn.
    pub(crate) async fn import(cluster: &TestCluster, shape: Shape) -> anyhow::Result<Self> {
        if shape.count > 0 {
            print_status(&format!("importing {} {} accounts", shape.count, shape.name));
        }
        let sessions = shape.count * shape.sessions;
        let keys = 0..if shape.shares_keys { sessions.min(SHARED_KEYS) } else { sessions };
        let keys = keys.map(|number| device(shape.key_type, &shape.hash("key", number), cluster.id)).collect();
        let accounts = Self { shape, keys };

        let net = kindred_connect::net(cluster.local.tls.as_deref(), Role::Operator.name())?;
        let addresses = cluster.local.gateways();
        let operators = addresses.chunks(1).map(|address| Client::connect(net.clone(), address));
        let operators = operators.collect::<Result<Vec<_>, _>>()?;
        let export_id = cluster.env.random::<16>();
        let import_page = async |page: usize| {
            let numbers = page * PAGE_ACCOUNTS..shape.count.min((page + 1) * PAGE_ACCOUNTS);
            let bundles = numbers.map(|number| accounts.bundle(number, &cluster.env)).collect();
            for (_, result) in install(&operators[page % operators.len()], "", &export_id, Ok(bundles)).await? {
                ensure!(matches!(result, Outcome::Installed(_)), "account import failed: {result:?}");
            }
            Ok(())
        };
        let pages = stream::iter(0..shape.count.div_ceil(PAGE_ACCOUNTS)).map(import_page);
        pages.buffer_unordered(PAGES_IN_FLIGHT).try_collect::<()>().await?;
        Ok(accounts)
    }

    pub(crate) fn id(&self, number: usize) -> AccountId {
        let id = AccountId::new(&self.shape.hash("account", number)[..16]);
        id.unwrap_or_else(|| unreachable!("the account id is within the length limit"))
    }

    /// The session with this index in its account. The primary has index 0.
    pub(crate) fn session(&self, number: usize, index: usize) -> SessionId {
        let hash = self.shape.hash("session", number * self.shape.sessions + index);
        SessionId(std::array::from_fn(|at| hash[at]))
    }

    fn key(&self, number: usize, index: usize) -> &Device {
        &self.keys[(number * self.shape.sessions + index) % self.keys.len()]
    }

    pub(crate) fn device(&self, number: usize, index: usize) -> LinkedDevice {
        LinkedDevice {
            device: self.key(number, index).clone(),
            account: self.id(number),
            session: self.session(number, index),
            auth_epoch: AUTH_EPOCH,
            home_region: REGION.to_owned(),
        }
    }

    pub(crate) fn primaries(&self) -> impl Iterator<Item = LinkedDevice> {
        (0..self.shape.count).map(|number| self.device(number, 0))
    }

    /// The primary and the first companion of each account.
    pub(crate) fn pairs(&self) -> Vec<[LinkedDevice; 2]> {
        (0..self.shape.count).map(|number| [0, 1].map(|index| self.device(number, index))).collect()
    }

    fn bundle(&self, number: usize, env: &Env) -> AccountBundle {
        let account = self.id(number);
        let primary = raw(self.session(number, 0).as_bytes());
        let mut digest = set_digest::empty(&account);
        let mut sessions = Vec::new();
        for (index, seq) in (0..self.shape.sessions).zip(1..) {
            let id = self.session(number, index);
            let key = self.key(number, index).key();
            let (role, platform, linked_by) = match index {
                0 => (session::Role::Primary, "phone", Default::default()),
                _ => (session::Role::Companion, "web", primary.clone()),
            };
            digest = set_digest::next_from_parts(&digest, seq, [(id, seq, key)], []);
            sessions.push(session::SessionRecord {
                session: raw(id.as_bytes()),
                seq,
                device_key: raw(key.as_bytes()),
                role: role.into(),
                device: Some(convert::device(&device_info(platform))),
                linked_wall_ms: env.clock.wall_ms(),
                linked_by,
                key_generation: 1,
                record_version: 1,
                ..session::SessionRecord::default()
            });
        }
        AccountBundle {
            account: raw(account.as_bytes()),
            home_region: REGION.to_owned(),
            home_epoch: 1,
            auth_epoch: AUTH_EPOCH - 1,
            set_version: sessions.len() as u64,
            set_digest: raw(digest.as_bytes()),
            next_session_seq: sessions.len() as u64 + 1,
            // This leaves room for the measured links.
            companion_limit: COMPANION_LIMIT_MAX,
            claim: raw(&env.random::<16>()),
            sessions,
            ..AccountBundle::default()
        }
    }
}

impl Shape {
    fn hash(&self, purpose: &str, number: usize) -> [u8; 32] {
        sha256(&[self.name.as_bytes(), purpose.as_bytes(), &number.to_be_bytes()]).0
    }
}

/// As [`Device::with_key_type`], but P-256 signatures are randomized, like those of a phone or a browser. The client's
/// deterministic signature costs several times as much as a server's check of it, and would take the servers' CPU.
pub(crate) fn device(key_type: KeyType, seed: &[u8; 32], cluster: ClusterId) -> Device {
    let device = Device::with_key_type(key_type, seed, cluster);
    let Some(pair) = key_pair(&device, seed) else { return device };
    device.with_signer(Arc::new(move |message| {
        Signature::from_slice(pair.sign(&SystemRandom::new(), message).ok()?.as_ref())
    }))
}

fn key_pair(device: &Device, seed: &[u8; 32]) -> Option<EcdsaKeyPair> {
    let point = device.key().uncompressed()?;
    EcdsaKeyPair::from_private_key_and_public_key(&ECDSA_P256_SHA256_FIXED_SIGNING, seed, &point, &SystemRandom::new())
        .ok()
}

pub(crate) fn device_info(platform: &str) -> model::Device {
    let app_version = env!("CARGO_PKG_VERSION").into();
    model::Device { platform: platform.into(), app_version, display_name: b"bench".to_vec() }
}

#[cfg(test)]
mod tests {
    use kindred_core::id::{RequestId, TicketId};

    use super::*;

    #[test]
    fn only_p256_signatures_are_randomized() {
        for key_type in KeyType::ALL {
            let device = device(key_type, &[7; 32], ClusterId([1; ClusterId::LEN]));
            let sign = || device.sign_watch(RequestId([2; RequestId::LEN]), &TicketId([3; TicketId::LEN])).signature;
            assert_eq!(sign() == sign(), key_type == KeyType::Ed25519);
        }
    }
}
