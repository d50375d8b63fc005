//! Draws the commands that create, join and revoke accounts, and those that name no session.

use kindred_core::account::access::Login;
use kindred_core::account::event_log::WebhookProgress;
use kindred_core::account::join::Join;
use kindred_core::crypto::ticket_keys::TicketKeys;
use kindred_core::id::{AccountId, ClaimId, Digest, RegionIndex, ShardId};
use kindred_core::migration::bundle::Bundle;
use kindred_core::state::{HistoryPiece, Key, PieceSet, Record, Shard, View as _};
use kindred_core::state_machine::command::{Command, Principal};
use kindred_core::state_machine::query::{Answer, Query, answer};
use rand::RngExt as _;
use rand::seq::IteratorRandom as _;

use super::cluster::{Cluster, DAY_MS, DIRECTORY, REGIONS, shard_of};
use super::commands::operator;

impl Cluster {
    /// Registers or imports an account. A new id comes into use whenever one is deleted.
    pub(super) fn register(&mut self) -> Option<()> {
        let is_deleted = |key: &&Key| matches!(key, Key::Deleted(_));
        let deleted: usize =
            REGIONS.iter().map(|it| self.memory(shard_of(*it)).records.keys().filter(is_deleted).count()).sum();
        let number = self.rng.random_range(deleted.saturating_sub(1)..deleted + 3);
        let account = AccountId::new(format!("account-{number}").as_bytes())?;
        let claim = ClaimId([number as u8 + u8::from(self.rarely()); 16]);
        let Some(home) = self.home_of(&account).filter(|_| !self.rarely()) else {
            let home = self.pick(REGIONS);
            self.send(DIRECTORY, Principal::Cluster, Command::Claim { account, claim, home });
            return Some(());
        };
        if self.rng.random_bool(0.25) {
            let (other, _) = self.account()?;
            let memory = self.memory(other);
            let keys = TicketKeys::new(None, []);
            let exported = answer(memory, &keys, Shard::of(memory).ok()?.time_ms, &Query::Export(None, None));
            let Answer::Export(page) = exported.ok()? else { return None };
            let mut bundle = page.bundles.into_iter().choose(&mut self.rng)?;
            bundle.account.id = account;
            if self.has_removal_rules() && self.rng.random_bool(0.5) {
                self.stage_history(shard_of(home), &mut bundle);
            }
            self.send(shard_of(home), operator(), Command::Install { bundle: Box::new(bundle), claim, home });
        } else {
            self.create(account, claim, home);
        }
        Some(())
    }

    /// Moves the bundle's history into pieces, and stages them.
    fn stage_history(&mut self, shard: ShardId, bundle: &mut Bundle) {
        let account = bundle.account.id.clone();
        let mut records = Vec::new();
        for tombstone in std::mem::take(&mut bundle.tombstones) {
            records.push((Key::Tombstone(account.clone(), tombstone.session.id), Record::Tombstone(tombstone)));
        }
        for stub in std::mem::take(&mut bundle.stubs) {
            records.push((Key::Stub(account.clone(), stub.session), Record::Stub(stub)));
        }
        for (hash, session) in std::mem::take(&mut bundle.key_hashes) {
            records.push((Key::KeyIndex(account.clone(), hash), Record::KeyIndex(session)));
        }
        bundle.linked.retain(|(_, receipt)| bundle.account.session(&receipt.session).is_some());
        let set = Digest(self.rng.random());
        let piece = |(number, records): (u32, &[(Key, Record)])| HistoryPiece {
            account: account.clone(),
            set,
            number,
            time_ms: bundle.time_ms,
            idle_ms: bundle.idle_ms,
            records: records.to_vec(),
        };
        let pieces: Vec<_> = (0..).zip(records.chunks(2)).map(piece).collect();
        bundle.pieces = Some(PieceSet { id: set, count: pieces.len() as u32 });
        self.stage_pieces(shard, pieces);
    }

    /// Claims or registers a deleted id, now and then under the claim that follows another deletion.
    pub(super) fn register_again(&mut self) -> Option<()> {
        let deleted = REGIONS.map(|home| (home, self.memory(shard_of(home)).deletions(None, usize::MAX).unwrap()));
        let deleted = deleted.into_iter().flat_map(|(home, all)| all.into_iter().map(move |it| (home, it)));
        let (home, (account, deletion)) = deleted.choose(&mut self.rng)?;
        let claim = ClaimId::after_deletion(deletion.set_version - u64::from(self.rarely()));
        let entry = self.memory(DIRECTORY).records.get(&Key::Directory(account.clone()));
        if matches!(entry, Some(Record::Directory(entry)) if entry.claim == claim) {
            self.create(account, claim, home);
        } else {
            self.send(DIRECTORY, Principal::Cluster, Command::Claim { account, claim, home });
        }
        Some(())
    }

    /// Sends the first login of a claimed id, from a phone or from a device that joins.
    fn create(&mut self, account: AccountId, claim: ClaimId, home: RegionIndex) {
        if self.has_revocation_rules() && self.rng.random_bool(0.25) {
            return self.send_join(account, Some(claim), home);
        }
        let device_key = self.key();
        let device = self.device();
        let signer = self.signed_by(device_key);
        let login = self.login(&account);
        self.send(shard_of(home), signer, Command::Register { account, claim, home, device_key, device, login });
    }

    pub(super) fn join(&mut self) -> Option<()> {
        self.has_revocation_rules().then_some(())?;
        let (_, account) = self.account()?;
        self.send_join(account.id, None, account.home);
        Some(())
    }

    fn send_join(&mut self, account: AccountId, claim: Option<ClaimId>, home: RegionIndex) {
        let join = Join {
            login: self.login(&account),
            is_login_undated: self.has_removal_rules() && self.rng.random_bool(0.3),
            account,
            claim,
            home,
            device_key: self.key(),
            device: self.device(),
            session_lifetime_ms: self.lifetime_ms(0.5),
            needs_approval: self.rng.random_bool(0.25),
            needs_primary: self.rarely(),
            companions_max: self.rarely().then(|| self.pick([0, 2])),
        };
        let signer = self.signed_by(join.device_key);
        self.send(shard_of(home), signer, Command::Join(Box::new(join)));
    }

    /// `share` is the probability that there is one.
    pub(super) fn lifetime_ms(&mut self, share: f64) -> u64 {
        match self.has_revocation_rules() && self.rng.random_bool(share) {
            true if self.rarely() => self.pick([999, 365 * DAY_MS + 1, u64::MAX]),
            true => self.pick([1_000, 8_000, 60_000, 2 * DAY_MS, 365 * DAY_MS]),
            false => 0,
        }
    }

    pub(super) fn set_name(&mut self) -> Option<()> {
        self.has_revocation_rules().then_some(())?;
        let (shard, of) = self.account()?;
        let caller = if self.rng.random_bool(0.8) { operator() } else { self.caller(shard, &of) };
        let name = self.pick(["", "Ann", "é", "A\nB", "\u{202E}nnA", "\u{2066}"]).repeat(self.pick([1, 1, 128, 129]));
        self.send(shard, caller, Command::SetName { account: of.id, name });
        Some(())
    }

    /// Lets sessions expire between the other commands.
    pub(super) fn tick(&mut self) -> Option<()> {
        let shard = shard_of(self.pick(REGIONS));
        self.has_revocation_rules().then(|| self.send(shard, Principal::Cluster, Command::Tick))
    }

    /// Wall clocks are random here, so a login of the middle age is revoked about half of the time.
    fn login(&mut self, id: &AccountId) -> Login {
        let age_ms = if self.has_revocation_rules() { self.pick([0, 1 << 39, u64::MAX]) } else { 0 };
        match self.memory(DIRECTORY).records.get(&Key::Directory(id.clone())) {
            Some(Record::Directory(entry)) => Login::new(age_ms, entry.logins_revoked_wall_ms),
            _ => Login::default(),
        }
    }

    /// Revokes an id that may be unclaimed, claimed, live or deleted.
    pub(super) fn revoke_access(&mut self) -> Option<()> {
        self.has_revocation_rules().then_some(())?;
        let account = AccountId::new(format!("account-{}", self.rng.random_range(0..5)).as_bytes())?;
        let Some(home) = self.home_of(&account).filter(|_| !self.rarely()) else {
            self.send(DIRECTORY, Principal::Cluster, Command::RevokeUnclaimed { account });
            return Some(());
        };
        let live = self.live(&account).filter(|_| !self.rarely());
        let set_version = live.as_ref().map_or(0, |(_, it)| it.set_version);
        let caller = live.filter(|_| self.rarely()).map_or_else(operator, |(shard, it)| self.caller(shard, &it));
        let end_companions = self.rng.random();
        self.send(shard_of(home), caller, Command::RevokeAccess { account, end_companions, set_version });
        Some(())
    }

    /// Saves the progress of one endpoint, or of more than the shard keeps.
    pub(super) fn save_webhook(&mut self) -> Option<()> {
        let count = if self.rng.random_bool(0.02) { 40 } else { 1 };
        for number in 0..count {
            let version = self.pick([1, 1, 2, 3]);
            let saved_wall_ms = self.rng.random_range(0..9);
            let progress = WebhookProgress {
                version: if count > 1 { 1 } else { version },
                saved_wall_ms,
                ..WebhookProgress::default()
            };
            self.send(DIRECTORY, Principal::Cluster, Command::SaveWebhook { name: format!("hook-{number}"), progress });
        }
        Some(())
    }
}
