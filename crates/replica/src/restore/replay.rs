//! Continues each shard of a backup with its archived log. The shards end at slightly different times, like the
//! replicas of a disaster recovery, and are reconciled in the same way.
//!
//! **Invariant:** the replayed shards have a complete copy of every slot and every account that the backup has. A
//! migration whose destination is archived only in part therefore falls back to its source.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use kindred_core::cluster::archive::{Archive, ArchiveStep};
use kindred_core::cluster::registry::RegistryStep;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::cluster::slots::Slots;
use kindred_core::id::{AccountId, RegionIndex, ShardId};
use kindred_core::limits::ACCOUNT_PAYLOAD_BYTES_MAX;
use kindred_core::mutant;
use kindred_core::state::{Change, Key, Record, View as _};
use kindred_core::state_machine::command::Command;
use kindred_store::codec::decode_entry;
use kindred_store::engine::{Column, Write};
use kindred_store::keys;
use kindred_store::state::{StateView, writes};
use openraft::EntryPayload;

use super::verify::{BackupSummary, damaged};
use crate::archive::reader::{Chain, shards};
use crate::archive::{ArchivedLog, new_shard_index};
use crate::disaster_recovery::lost_slots::MapTracker;
use crate::disaster_recovery::rebuild::{Rebuild, changes_of};
use crate::disaster_recovery::slots::{CutMaps, slot_owners};
use crate::error::Error;
use crate::state::FIRST_GENERATION;

/// Memory for the accounts that left a shard most recently. Only their arrival can be missing from the archive.
const RELEASED_BYTES_MAX: usize = 64 << 20;

/// A backup, and the part of the archived log that a restore applies to it.
pub struct Replay<'a> {
    pub backup: &'a BackupSummary,
    log: Option<&'a dyn ArchivedLog>,
    /// The shards of [`Self::map`].
    pub(super) shards: BTreeMap<ShardId, ShardLog>,
    /// The newest shard map afterwards.
    pub(super) map: ShardMap,
    /// The slots that a restore takes from each shard.
    pub(super) owners: BTreeMap<ShardId, Slots>,
}

pub(super) struct ShardLog {
    pub(super) chain: Chain,
    /// At least the term of the last entry.
    pub(super) term: u64,
    /// The leader's wall clock in the last entry, or the time of the backup.
    wall_ms: u64,
    /// The shard's own map in the backup.
    saved_map: Option<ShardMap>,
    /// Each entry that changes it.
    changes: Vec<MapChange>,
    /// The last location that this log names for the archive.
    archive: Option<Archive>,
}

struct MapChange {
    index: u64,
    wall_ms: u64,
    map: ShardMap,
}

impl ShardLog {
    fn read(backup: &BackupSummary, shard: ShardId, log: Option<&dyn ArchivedLog>) -> Result<Self, Error> {
        let (term, after) = backup.shards.get(&shard).copied().unwrap_or((0, new_shard_index(backup.timeline())));
        let saved_map = backup.maps.get(&shard).cloned().flatten();
        let mut found = Self {
            chain: Chain::empty(after),
            term,
            wall_ms: backup.wall_ms,
            saved_map,
            changes: Vec::new(),
            archive: None,
        };
        let Some(log) = log else { return Ok(found) };
        let header = backup.headers.get(&shard).cloned().unwrap_or_default();
        let mut tracker = MapTracker::new(shard, header, found.saved_map.clone());
        let chain = Chain::find(log, shard, after)?;
        chain.for_each(log, |logged| {
            found.term = logged.log_id.leader_id.term;
            let EntryPayload::Normal(data) = logged.payload else { return Ok(()) };
            let entry = decode_entry(&data.0)?;
            let index = logged.log_id.index;
            let wall_ms = entry.wall_ms;
            found.wall_ms = wall_ms;
            for invocation in &entry.commands {
                if let Command::Registry(RegistryStep::Archive(ArchiveStep::Start(archive))) = &invocation.command {
                    found.archive = Some(archive.clone());
                }
            }
            found.changes.extend(tracker.apply(entry, index)?.map(|map| MapChange { index, wall_ms, map }));
            Ok(())
        })?;
        Ok(Self { chain, ..found })
    }

    pub(super) fn map(&self) -> Option<&ShardMap> {
        self.changes.last().map(|change| &change.map).or(self.saved_map.as_ref())
    }

    /// Whether slots may have entered or left the shard since the backup.
    pub(super) fn has_new_map(&self) -> bool {
        !self.changes.is_empty()
    }
}

impl<'a> Replay<'a> {
    /// Reads and checks the log that follows the backup. Without a `log`, a restore yields the backup alone.
    pub fn plan(backup: &'a BackupSummary, log: Option<&'a dyn ArchivedLog>) -> Result<Self, Error> {
        mutant!(let log = crate::mutants::ignore_archived_log(log));
        let ids: BTreeSet<_> = backup.shards.keys().copied().chain(log.into_iter().flat_map(shards)).collect();
        let logs = ids.into_iter().map(|shard| Ok((shard, ShardLog::read(backup, shard, log)?)));
        let mut logs = logs.collect::<Result<BTreeMap<_, _>, Error>>()?;
        loop {
            let newest = logs.values().filter_map(ShardLog::map).max_by_key(|map| map.epoch).unwrap_or(&backup.map);
            let own_map = |shard| logs.get(&shard).and_then(ShardLog::map).cloned();
            let maps: CutMaps = newest.shards().into_iter().map(|(shard, _)| (shard, own_map(shard))).collect();
            let cause = match slot_owners(&backup.map.unsplit(), &maps) {
                Ok((map, owners)) => {
                    let mut take = |shard| logs.remove(&shard).map_or_else(|| ShardLog::read(backup, shard, None), Ok);
                    let shards = maps.into_keys().map(|shard| Ok((shard, take(shard)?)));
                    return Ok(Self { backup, log, shards: shards.collect::<Result<_, Error>>()?, map, owners });
                }
                Err(cause) => cause,
            };
            // One shard's log is ahead of another's across a step of a slot migration, so it must end before that step.
            let ahead = logs.values_mut().max_by_key(|log| log.changes.last().map(|change| change.map.epoch));
            let Some((change, log)) = ahead.and_then(|log| Some((log.changes.pop()?, log))) else {
                return damaged(cause);
            };
            log.chain.last = change.index - 1;
            log.wall_ms = change.wall_ms;
        }
    }

    /// The number of archived entries that a restore applies.
    pub fn entries(&self) -> u64 {
        self.shards.values().map(|log| log.chain.last - log.chain.after).sum()
    }

    /// The time up to which each shard is restored, in Unix milliseconds. That of an idle shard can be a minute early.
    pub fn times(&self) -> BTreeMap<ShardId, u64> {
        self.shards.iter().map(|(shard, log)| (*shard, log.wall_ms)).collect()
    }

    /// The shards whose archived log lacks some entries, so that its later ones cannot be applied.
    pub fn gaps(&self) -> Vec<ShardId> {
        self.shards.iter().filter(|(_, log)| log.chain.has_gap).map(|(shard, _)| *shard).collect()
    }

    /// Where the nodes archived last, as far as the backup and this log tell.
    pub fn archive(&self) -> Option<&Archive> {
        self.shards.values().find_map(|log| log.archive.as_ref()).or(self.backup.registry.archive.as_ref())
    }

    /// Applies the log to the `staged` shards, whose records from the backup have been written.
    pub(super) fn apply(&self, rebuild: &mut Rebuild<'_>, staged: &BTreeSet<ShardId>) -> Result<(), Error> {
        let Some(log) = self.log else { return Ok(()) };
        for shard in self.backup.shards.keys().filter(|shard| !self.shards.contains_key(shard)) {
            let (from, to) = keys::state_range(*shard, FIRST_GENERATION);
            rebuild.write(*shard, vec![Write::DeleteRange(Column::State, from, to)])?;
        }
        let mut released = Vec::new();
        for (shard, ShardLog { chain, .. }) in self.shards.iter().filter(|(shard, _)| staged.contains(shard)) {
            let home = self.map.home(*shard).unwrap_or(RegionIndex(0));
            let view = StateView::new(rebuild.engine, *shard, FIRST_GENERATION);
            let mut accounts = Released::take_from_backup(rebuild, *shard)?;
            chain.for_each(log, |logged| {
                let EntryPayload::Normal(data) = logged.payload else { return Ok(()) };
                let changes = changes_of(&view, *shard, home, &decode_entry(&data.0)?, logged.log_id.index)?;
                accounts.collect(&view, &changes)?;
                rebuild.report.entries += 1;
                rebuild.write(*shard, writes(*shard, FIRST_GENERATION, &changes))
            })?;
            released.extend(accounts.all.into_iter().rev().map(|account| (home, account)));
        }
        mutant! { if crate::mutants::replay_drops_moving_account() { released.clear() } }
        released.into_iter().try_for_each(|(home, account)| self.put_back(rebuild, home, account))
    }

    /// Restores the source's copy of an account beside its forwarding record, unless the account has returned. The
    /// reconciliation keeps it only if the destination lacks the account.
    fn put_back(&self, rebuild: &mut Rebuild<'_>, home: RegionIndex, account: ReleasedAccount) -> Result<(), Error> {
        let id = account.id;
        let is_owner =
            |(shard, slots): &(&ShardId, &Slots)| self.map.home(**shard) == Some(home) && slots.contains(id.slot());
        let Some((shard, _)) = self.owners.iter().find(is_owner) else { return Ok(()) };
        let view = StateView::new(rebuild.engine, *shard, FIRST_GENERATION);
        let has = |key: fn(AccountId) -> Key| view.get(&key(id.clone())).map(|record| record.is_some());
        if !has(Key::Moved)? || has(Key::Account)? || has(Key::StagedPayload)? || has(Key::Deleted)? {
            return Ok(());
        }
        let changes: Vec<_> = account.records.into_iter().map(|(key, record)| (key, Some(record))).collect();
        rebuild.write(*shard, writes(*shard, FIRST_GENERATION, &changes))
    }
}

struct ReleasedAccount {
    id: AccountId,
    records: Vec<(Key, Record)>,
    bytes: usize,
}

/// The accounts that one shard has released last, oldest first.
#[derive(Default)]
struct Released {
    all: VecDeque<ReleasedAccount>,
    bytes: usize,
}

impl Released {
    /// Takes out the accounts that the backup has kept although the shard had released them, so that the log meets the
    /// state that it was written for.
    fn take_from_backup(rebuild: &mut Rebuild<'_>, shard: ShardId) -> Result<Self, Error> {
        const PAGE_RECORDS: usize = 256;
        let view = StateView::new(rebuild.engine, shard, FIRST_GENERATION);
        let mut released = Self::default();
        let (mut at, end) = keys::forwarding_range(shard, FIRST_GENERATION);
        while let pairs = rebuild.engine.scan(Column::State, &at, &end, PAGE_RECORDS)?
            && let Some((last, _)) = pairs.last()
        {
            at = [last.as_slice(), &[0]].concat();
            for (key, _) in &pairs {
                if let (_, _, Key::Moved(id)) = keys::parse_state(key)?
                    && view.account(&id)?.is_some()
                {
                    let records = view.account_records(&id, usize::MAX)?;
                    let deletions: Vec<Change> = records.iter().map(|(key, _)| (key.clone(), None)).collect();
                    rebuild.write(shard, writes(shard, FIRST_GENERATION, &deletions))?;
                    released.push(id, records);
                }
            }
        }
        Ok(released)
    }

    /// Keeps the accounts that `changes` release. Call it before they are written.
    fn collect(&mut self, view: &StateView<'_>, changes: &[Change]) -> Result<(), Error> {
        for change in changes {
            if let (Key::Moved(id), Some(_)) = change
                && changes.contains(&(Key::Account(id.clone()), None))
            {
                self.push(id.clone(), view.account_records(id, usize::MAX)?);
            }
        }
        Ok(())
    }

    fn push(&mut self, id: AccountId, records: Vec<(Key, Record)>) {
        while self.bytes > RELEASED_BYTES_MAX
            && let Some(oldest) = self.all.pop_front()
        {
            self.bytes -= oldest.bytes;
        }
        // One long history would otherwise spend the whole budget, and the next release would evict it.
        let bytes =
            records.iter().map(|(_, record)| record.size_estimate()).sum::<usize>().min(ACCOUNT_PAYLOAD_BYTES_MAX);
        self.bytes += bytes;
        self.all.push_back(ReleasedAccount { id, records, bytes });
    }
}
