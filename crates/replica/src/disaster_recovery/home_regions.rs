//! Reconciles the directory shards with the account shards, which lose their latest writes independently.
//!
//! | Directory entry | Home region | Repair |
//! |---|---|---|
//! | none, or another region | has the account | fix the entry, or the id could be registered elsewhere (I16) |
//! | deleted | has the account | delete it again, since its devices were signed out (I9) |
//! | not deleted | deleted the account | mark the entry deleted |
//! | of an earlier account with this id | has the account | fix the entry |
//! | of a later account with this id | has the account | delete it again |
//! | claimed or home | has nothing | mark it claimed, so that the id can be registered again |
//! | claimed or home | was abandoned | mark it lost, so that the id stays reserved |
//! | none, or older than a forwarding record | that record's was abandoned | mark it lost, in that region |
//!
//! Migrating accounts are resolved first (docs/design/sharding.md). The region with the highest `home_epoch`, staged or
//! live, has the newest copy and becomes the home region. The others keep a forwarding record.
//!
//! **Invariant:** the repair of an account depends only on the shards that have its slot. The nodes of a restore onto
//! several therefore reach the same result without contacting each other.

use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::id::{AccountId, ClaimId, RegionIndex, RequestId, ShardId};
use kindred_core::limits::EVENT_RETENTION_MS_DEFAULT;
use kindred_core::migration::account::MoveStep;
use kindred_core::model::{Account, DirectoryEntry, DirectoryState, ForwardingRecord};
use kindred_core::state::{AccountPayload, Change, Key, Record, View as _};
use kindred_core::state_machine::command::{Command, Entry, Invocation, Principal};
use kindred_store::keys;

use super::MISSING_SAMPLE_MAX;
use super::rebuild::{PAGE_ACCOUNTS, Rebuild};
use crate::error::Error;

/// The actor recorded for repeated deletions.
const OPERATOR: &str = "kindred recover";

impl Rebuild<'_> {
    pub(crate) fn reconcile_homes(&mut self, map: &ShardMap) -> Result<(), Error> {
        let homes: Vec<_> = map.shards().into_iter().filter_map(|(shard, home)| Some((shard, home?))).collect();
        for (shard, _) in &homes {
            self.for_each_record(*shard, keys::staged_accounts_range, |rebuild, _, record| match record {
                Record::StagedPayload(payload) => rebuild.resolve_staged(map, *shard, &payload),
                _ => Ok(()),
            })?;
        }
        for (shard, home) in &homes {
            self.reconcile_accounts(map, *shard, *home)?;
            self.for_each_record(*shard, keys::deletions_range, |rebuild, key, record| match (key, record) {
                (Key::Deleted(account), Record::Deleted(deletion)) => {
                    rebuild.reconcile_deletion(map, *shard, *home, account, deletion.set_version)
                }
                _ => Ok(()),
            })?;
        }
        for (shard, home) in &homes {
            self.for_each_record(*shard, keys::forwarding_range, |rebuild, key, record| match (key, record) {
                (Key::Moved(account), Record::Moved(moved)) => {
                    rebuild.follow_into_abandoned(map, account, moved)?;
                    rebuild.repair_forwarding(map, *shard, *home, account)
                }
                _ => Ok(()),
            })?;
        }
        for shard in &map.directory {
            if self.foreign.contains(shard) {
                continue;
            }
            self.for_each_record(*shard, keys::directory_range, |rebuild, _, record| match record {
                Record::Directory(entry) => rebuild.check_missing(map, entry),
                _ => Ok(()),
            })?;
        }
        Ok(())
    }

    fn directory_entry(
        &self,
        map: &ShardMap,
        account: &AccountId,
    ) -> Result<Option<(ShardId, Option<DirectoryEntry>)>, Error> {
        let Some(shard) = map.directory(account) else { return Ok(None) };
        let found = self.view(shard)?.get(&Key::Directory(account.clone()))?;
        let entry = match found {
            Some(Record::Directory(entry)) if entry.state != DirectoryState::Unclaimed => Some(entry),
            _ => None,
        };
        Ok(Some((shard, entry)))
    }

    /// The winning copy of the account, as (is deleted, home epoch, region). A deletion beats any epoch of the account
    /// that it deleted, and loses to a later account with that id.
    fn newest_copy(&self, map: &ShardMap, account: &AccountId) -> Result<Option<(bool, u64, RegionIndex)>, Error> {
        let mut latest = None;
        for home in (0..).map(RegionIndex).take(map.regions.len()) {
            let Some(shard) = map.account(home, account) else { continue };
            let view = self.view(shard)?;
            if let Some(live) = view.account(account)? {
                latest = latest.max(Some((live.claim.deleted_version(), true, live.home_epoch, home)));
            }
            if let Some(Record::Deleted(deletion)) = view.get(&Key::Deleted(account.clone()))? {
                latest = latest.max(Some((Some(deletion.set_version), false, 0, home)));
            }
        }
        Ok(latest.map(|(_, is_live, home_epoch, home)| (!is_live, home_epoch, home)))
    }

    /// Activates a staged account, unless it is deleted or exists at the same or a later home epoch. In those cases the
    /// migration was aborted or has finished.
    fn resolve_staged(&mut self, map: &ShardMap, shard: ShardId, payload: &AccountPayload) -> Result<(), Error> {
        let account = payload.account.clone();
        let home_epoch = payload.home_epoch;
        let latest = self.newest_copy(map, &account)?;
        let mut follows_deletions = true;
        for home in (0..).map(RegionIndex).take(map.regions.len()) {
            if let Some(shard) = map.account(home, &account)
                && let Some(Record::Deleted(deletion)) = self.view(shard)?.get(&Key::Deleted(account.clone()))?
            {
                follows_deletions &= payload.deleted_version() >= Some(deletion.set_version);
            }
        }
        let step = if follows_deletions && latest.is_none_or(|(is_deleted, at, _)| is_deleted || at < home_epoch) {
            self.count(shard, |report| report.accounts += 1);
            MoveStep::Activate { account, home_epoch }
        } else {
            MoveStep::DiscardStaged { account, home_epoch }
        };
        self.apply_commands(shard, &Principal::Cluster, vec![Command::Move(step)])
    }

    /// Replaces a stale copy of a migrated account with a forwarding record.
    fn replace_with_forwarding(
        &mut self,
        shard: ShardId,
        account: &AccountId,
        to: ForwardingRecord,
    ) -> Result<(), Error> {
        let records = self.view(shard)?.account_records(account, usize::MAX)?;
        let mut changes: Vec<Change> = records.into_iter().map(|(key, _)| (key, None)).collect();
        changes.push((Key::Moved(account.clone()), Some(Record::Moved(to))));
        self.change(shard, &changes)
    }

    /// Records a migration into an abandoned shard that the directory has lost. `check_missing` then marks the id lost.
    fn follow_into_abandoned(&mut self, map: &ShardMap, id: &AccountId, moved: ForwardingRecord) -> Result<(), Error> {
        let ForwardingRecord { home, home_epoch } = moved;
        let is_abandoned = map.account(home, id).is_some_and(|owner| self.is_abandoned(owner, home, id));
        if !is_abandoned || self.newest_copy(map, id)?.is_some() {
            return Ok(());
        }
        let Some((directory, entry)) = self.directory_entry(map, id)? else { return Ok(()) };
        let is_outdated = entry.as_ref().is_none_or(|entry| match entry.state {
            DirectoryState::Unclaimed | DirectoryState::Claimed => true,
            DirectoryState::Home { home_epoch: known } => known < home_epoch,
            DirectoryState::Deleted | DirectoryState::Lost => false,
        });
        if !is_outdated {
            return Ok(());
        }
        // An import adopts the claim id of a lost account.
        let claim = entry.map_or(ClaimId([0; ClaimId::LEN]), |entry| entry.claim);
        let entry = DirectoryEntry {
            account: id.clone(),
            claim,
            home,
            state: DirectoryState::Home { home_epoch },
            logins_revoked_wall_ms: 0,
        };
        self.change(directory, &[(Key::Directory(id.clone()), Some(Record::Directory(entry)))])
    }

    /// Points a forwarding record at the current home region. Deletes it if the account is here or nowhere.
    fn repair_forwarding(
        &mut self,
        map: &ShardMap,
        shard: ShardId,
        here: RegionIndex,
        account: &AccountId,
    ) -> Result<(), Error> {
        let latest = self.newest_copy(map, account)?.filter(|(_, _, home)| *home != here);
        let forwarding = latest.map(|(_, home_epoch, home)| Record::Moved(ForwardingRecord { home, home_epoch }));
        self.change(shard, &[(Key::Moved(account.clone()), forwarding)])
    }

    fn reconcile_accounts(&mut self, map: &ShardMap, shard: ShardId, home: RegionIndex) -> Result<(), Error> {
        let mut after = None;
        loop {
            let accounts = self.view(shard)?.accounts(after.as_ref(), PAGE_ACCOUNTS)?;
            let Some(last) = accounts.last() else { return Ok(()) };
            after = Some(last.id.clone());
            let mut deleted = Vec::new();
            for account in accounts {
                if let Some((_, home_epoch, latest)) = self.newest_copy(map, &account.id)?
                    && latest != home
                {
                    self.replace_with_forwarding(shard, &account.id, ForwardingRecord { home: latest, home_epoch })?;
                    self.count(shard, |report| report.accounts = report.accounts.saturating_sub(1));
                    continue;
                }
                let Some((directory, entry)) = self.directory_entry(map, &account.id)? else { continue };
                let is_known = entry.as_ref().is_some_and(|entry| entry.home == home);
                match entry {
                    None => {
                        self.count(directory, |report| report.entries_restored += 1);
                        self.change(directory, &[home_entry(&account, home)])?;
                    }
                    Some(entry) if entry.claim.deleted_version() < account.claim.deleted_version() => {
                        self.change(directory, &[home_entry(&account, home)])?;
                    }
                    Some(entry) if entry.claim != account.claim && entry.claim.deleted_version().is_none() => {}
                    Some(entry) if entry.claim != account.claim || entry.state == DirectoryState::Deleted => {
                        let claim = account.claim;
                        let state = DirectoryState::Deleted;
                        let entry = Record::Directory(DirectoryEntry { home, claim, state, ..entry });
                        self.change(directory, &[(Key::Directory(account.id.clone()), Some(entry))])?;
                        deleted.push(account);
                    }
                    Some(DirectoryEntry { state: DirectoryState::Home { .. }, .. }) if is_known => {}
                    Some(_) => self.change(directory, &[home_entry(&account, home)])?,
                }
            }
            if !deleted.is_empty() {
                self.delete(shard, deleted)?;
            }
        }
    }

    fn delete(&mut self, shard: ShardId, accounts: Vec<Account>) -> Result<(), Error> {
        let count = accounts.len() as u64;
        self.count(shard, |report| {
            report.deleted_again += count;
            report.accounts = report.accounts.saturating_sub(count);
        });
        let command = |account: Account| Command::Delete { account: account.id, set_version: account.set_version };
        self.apply_commands(shard, &Principal::Operator(OPERATOR.into()), accounts.into_iter().map(command).collect())
    }

    /// Applies `commands` to the shard as a single log entry, whose size limits they must fit.
    pub(super) fn apply_commands(
        &mut self,
        shard: ShardId,
        principal: &Principal,
        commands: Vec<Command>,
    ) -> Result<(), Error> {
        let env = self.env;
        let invocation = |command| {
            let request = RequestId(env.random());
            Invocation { request, policy_version: 0, principal: principal.clone(), command }
        };
        let commands = commands.into_iter().map(invocation).collect();
        let wall_ms = env.clock.wall_ms();
        let entropy = env.random();
        self.propose(
            shard,
            &Entry {
                elapsed_ms: 0,
                wall_ms,
                entropy,
                assigns_status_indexes: true,
                is_compact: false,
                event_retention_ms: EVENT_RETENTION_MS_DEFAULT,
                commands,
                has_revocation_rules: true,
                has_removal_rules: self.has_removal_rules(),
                steady_wall_ms: 0,
                has_lock_events: false,
            },
        )
    }

    /// Marks the directory entry as deleted, unless a later account with this id survives in another region.
    fn reconcile_deletion(
        &mut self,
        map: &ShardMap,
        shard: ShardId,
        home: RegionIndex,
        account: &AccountId,
        set_version: u64,
    ) -> Result<(), Error> {
        if let Some((_, home_epoch, latest)) = self.newest_copy(map, account)?.filter(|(.., latest)| *latest != home) {
            self.change(shard, &[Key::Deleted, Key::LoginsRevoked].map(|key| (key(account.clone()), None)))?;
            return self.replace_with_forwarding(shard, account, ForwardingRecord { home: latest, home_epoch });
        }
        let Some((directory, entry)) = self.directory_entry(map, account)? else { return Ok(()) };
        // The claim of a later account that was lost must be free for the next registration.
        let entry = entry.filter(|entry| entry.claim.deleted_version() < Some(set_version));
        if entry.as_ref().is_some_and(|entry| entry.state == DirectoryState::Deleted && entry.home == home) {
            return Ok(());
        }
        let claim = entry.map_or(ClaimId([0; ClaimId::LEN]), |entry| entry.claim);
        let entry = DirectoryEntry {
            account: account.clone(),
            claim,
            home,
            state: DirectoryState::Deleted,
            logins_revoked_wall_ms: 0,
        };
        self.change(directory, &[(Key::Directory(account.clone()), Some(Record::Directory(entry)))])
    }

    fn check_missing(&mut self, map: &ShardMap, entry: DirectoryEntry) -> Result<(), Error> {
        // A region whose addition starts over has no shard.
        let shard = map.account(entry.home, &entry.account);
        let is_stored = |shard| Ok::<_, Error>(self.view(shard)?.get(&Key::Account(entry.account.clone()))?.is_some());
        if matches!(entry.state, DirectoryState::Unclaimed | DirectoryState::Deleted | DirectoryState::Lost)
            || shard.map_or(Ok(false), is_stored)?
        {
            return Ok(());
        }
        let state = if shard.is_some_and(|shard| self.is_abandoned(shard, entry.home, &entry.account)) {
            self.report.abandoned += 1;
            DirectoryState::Lost
        } else {
            self.report.missing += 1;
            if self.report.missing_sample.len() < MISSING_SAMPLE_MAX {
                self.report.missing_sample.push(entry.account.clone());
            }
            // A new registration starts from the first home epoch.
            DirectoryState::Claimed
        };
        // The deletion that such a claim follows is lost too, so no account could be registered under it.
        let claim = if entry.claim.deleted_version().is_some() { ClaimId([0; ClaimId::LEN]) } else { entry.claim };
        if let Some(directory) = map.directory(&entry.account).filter(|_| state != entry.state) {
            let key = Key::Directory(entry.account.clone());
            self.change(directory, &[(key, Some(Record::Directory(DirectoryEntry { state, claim, ..entry })))])?;
        }
        Ok(())
    }
}

fn home_entry(account: &Account, home: RegionIndex) -> Change {
    let id = account.id.clone();
    let state = DirectoryState::Home { home_epoch: account.home_epoch };
    let entry = DirectoryEntry { account: id.clone(), claim: account.claim, home, state, logins_revoked_wall_ms: 0 };
    (Key::Directory(id), Some(Record::Directory(entry)))
}
