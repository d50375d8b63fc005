//! Draws commands that fit the cluster's state, and spoils some of them.

use kindred_core::id::{AccountId, PublicKey, SessionId, ShardId};
use kindred_core::model::{Account, Device, Scan};
use kindred_core::state::{Key, Record, View as _};
use kindred_core::state_machine::command::Principal;
use rand::RngExt as _;
use rand::distr::Distribution as _;
use rand::distr::weighted::WeightedIndex;
use rand::seq::IteratorRandom as _;

use super::cluster::{Cluster, REGIONS, shard_of};

impl Cluster {
    /// `None` if the state allows no command of the kind that was drawn.
    pub fn send_random_command(&mut self) -> Option<()> {
        match self.rng.random_range(0..113) {
            106..110 => self.join(),
            110 => self.set_name(),
            111..113 => self.tick(),
            104..106 => self.revoke_access(),
            100..103 => self.register_again(),
            103 => self.save_webhook(),
            0..3 => self.register(),
            3..14 => self.open(),
            14..55 => self.advance_ticket(),
            _ => {
                let (shard, account) = self.account()?;
                let (principal, command) = match WeightedIndex::new(self.weights).ok()?.sample(&mut self.rng) {
                    0 => self.sign_out(shard, &account),
                    1 => self.manage(shard, &account),
                    2 => self.account_recovery(shard, &account)?,
                    3 => self.handoff(shard, &account)?,
                    _ => return self.suspend(shard, &account),
                };
                self.send(shard, principal, command);
                Some(())
            }
        }
    }

    pub(super) fn account(&mut self) -> Option<(ShardId, Account)> {
        let all =
            REGIONS.map(shard_of).into_iter().flat_map(|shard| self.memory(shard).accounts(None, usize::MAX).unwrap());
        let id = all.collect::<Vec<_>>().into_iter().choose(&mut self.rng)?.id;
        self.live(&id)
    }

    pub(super) fn live(&self, id: &AccountId) -> Option<(ShardId, Account)> {
        let shard = shard_of(self.home_of(id)?);
        Some((shard, Account::clone(&*self.memory(shard).account(id).ok()??)))
    }

    /// Usually a live session, but also an ended one or one that never existed.
    pub(super) fn target(&mut self, shard: ShardId, account: &Account) -> SessionId {
        let ended = self.memory(shard).records.keys().filter_map(|key| match key {
            Key::Tombstone(of, id) | Key::Stub(of, id) if *of == account.id => Some(*id),
            _ => None,
        });
        let ended: Vec<_> = ended.collect();
        let live: Vec<_> = account.live_sessions().map(|it| it.id).collect();
        let from = if self.rng.random_bool(0.15) { ended } else { live };
        from.into_iter().choose(&mut self.rng).unwrap_or(SessionId([7; 16]))
    }

    pub(super) fn caller(&mut self, shard: ShardId, account: &Account) -> Principal {
        let session = self.target(shard, account);
        let key = match (
            account.session(&session),
            self.memory(shard).records.get(&Key::Tombstone(account.id.clone(), session)),
        ) {
            (Some(live), _) => live.device_key,
            (_, Some(Record::Tombstone(tombstone))) => tombstone.session.device_key,
            _ => self.key(),
        };
        self.spoil(Principal::Session { session, key, auth_epoch: account.auth_epoch })
    }

    pub(super) fn scanner(&mut self, scan: &Scan) -> Principal {
        self.spoil(Principal::Session { session: scan.approver, key: scan.approver_key, auth_epoch: scan.auth_epoch })
    }

    pub(super) fn signed_by(&mut self, key: PublicKey) -> Principal {
        self.spoil(Principal::Key(key))
    }

    pub(super) fn spoil(&mut self, principal: Principal) -> Principal {
        match (self.rng.random_range(0..40), principal) {
            (0 | 1, _) => operator(),
            (2, _) => Principal::Key(self.key()),
            (3, Principal::Session { session, auth_epoch, .. }) => {
                Principal::Session { session, key: self.key(), auth_epoch }
            }
            (4, Principal::Session { session, key, auth_epoch }) => {
                Principal::Session { session, key, auth_epoch: auth_epoch - 1 }
            }
            (_, principal) => principal,
        }
    }

    /// From so few that the same device often returns.
    pub(super) fn key(&mut self) -> PublicKey {
        PublicKey::ed25519([self.rng.random_range(0..24); 32])
    }

    pub(super) fn device(&mut self) -> Device {
        Device {
            platform: self.pick(["web", "android"]).into(),
            app_version: "1.0".into(),
            display_name: vec![self.rng.random()],
        }
    }

    pub(super) fn pick<T>(&mut self, choices: impl IntoIterator<Item = T>) -> T {
        choices.into_iter().choose(&mut self.rng).unwrap()
    }

    pub(super) fn rarely(&mut self) -> bool {
        self.rng.random_bool(0.08)
    }
}

pub(super) fn operator() -> Principal {
    Principal::Operator("ops".into())
}
