//! Stages each shard's recovered state in a new generation, like a snapshot, then activates them all in one batch.

use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

use kindred_core::cluster::registry::Registry;
use kindred_core::cluster::slots::Slots;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::disaster_recovery::incarnation;
use kindred_core::env::Env;
use kindred_core::id::{AccountId, RegionIndex, ShardId};
use kindred_core::state::{Change, Key, Record, Shard, View, recovered};
use kindred_core::state_machine::apply::apply;
use kindred_core::state_machine::command::Entry;
use kindred_store::codec::{decode_entry as decode_data, verify_checksum};
use kindred_store::engine::{Batch, Column, Durability, Engine, Write};
use kindred_store::keys::{self, MetaKey};
use kindred_store::state::{StateView, writes};
use openraft::EntryPayload;

use crate::base::types::{Member, log_id};
use crate::disaster_recovery::{Progress, RecoveryReport, ReplicaInfo, ShardSource, for_each_unapplied, unrecoverable};
use crate::error::Error;
use crate::identity::incarnation::{Incarnation, Incarnations};
use crate::identity::{StoredIdentity, random_id};
use crate::state::generations::delete_other_generations;
use crate::state::meta::read_meta;
use crate::state::stored::single_voter_batch;
use crate::state::{AppliedMeta, FIRST_GENERATION};

const PAGE_RECORDS: usize = 256;
/// Accounts per page. This many commands fit in one entry.
pub(super) const PAGE_ACCOUNTS: usize = 128;
/// The region assumed when none is recorded. The node registry takes precedence.
const DEFAULT_REGION: RegionIndex = RegionIndex(0);

pub(crate) struct Rebuild<'a> {
    /// The survivor's engine.
    pub(crate) engine: &'a dyn Engine,
    /// The survivor's identity, in the incarnation that the staged state comes from.
    identity: StoredIdentity,
    /// Whether the state comes from a backup. The node is then new to the cluster, whatever its name.
    is_restore: bool,
    pub(super) env: &'a Env,
    incarnation: u64,
    on_progress: &'a mut dyn FnMut(Progress),
    records: u64,
    staged: BTreeMap<ShardId, StagedShard>,
    /// The staged shards that other nodes restore. Those that share no slot with this node's shards hold only their
    /// map. The activation deletes them all.
    pub(super) foreign: BTreeSet<ShardId>,
    /// The new incarnation's tag, if several nodes must agree on it.
    tag: Option<u64>,
    /// The staged shards that start again empty.
    pub(super) abandoned: BTreeSet<ShardId>,
    /// The slots that the operator has given up, with their shard and its region.
    pub(super) given_up: Vec<(ShardId, RegionIndex, Slots)>,
    /// The slots that a migration's source may have begun to delete. It gets back those that no other shard has.
    pub(super) cleared: Vec<(ShardId, Slots)>,
    /// The highest term of any shard.
    term: u64,
    members: BTreeMap<u64, Member>,
    pub(crate) report: RecoveryReport,
}

#[derive(Clone, Copy)]
struct StagedShard {
    home: RegionIndex,
    generation: u32,
    /// The last log index applied to the staged state.
    index: u64,
}

fn repeated<T>(times: u64, record: T, raise: impl Fn(T) -> T) -> T {
    (0..times).fold(record, |record, _| raise(record))
}

/// Applies an entry offline, where a broken invariant is an error.
pub(crate) fn changes_of(
    view: &dyn View,
    shard: ShardId,
    home: RegionIndex,
    entry: &Entry,
    log_index: u64,
) -> Result<Vec<Change>, Error> {
    let applied = catch_unwind(AssertUnwindSafe(|| apply(view, entry, log_index, home)));
    let violation = |_| Error::Unrecoverable(format!("shard {shard}: entry {log_index} violates an invariant"));
    Ok(applied.map_err(violation)??.changes)
}

fn applied(engine: &dyn Engine, shard: ShardId) -> Result<Option<AppliedMeta>, Error> {
    read_meta(engine, shard, MetaKey::Applied)
}

impl<'a> Rebuild<'a> {
    pub(crate) fn new(
        engine: &'a dyn Engine,
        identity: StoredIdentity,
        env: &'a Env,
        incarnation: u64,
        on_progress: &'a mut dyn FnMut(Progress),
    ) -> Self {
        let report = RecoveryReport { incarnation, ..RecoveryReport::default() };
        let staged = BTreeMap::new();
        let members = BTreeMap::new();
        let is_restore = false;
        Self {
            engine,
            identity,
            is_restore,
            env,
            incarnation,
            on_progress,
            records: 0,
            staged,
            foreign: BTreeSet::new(),
            tag: None,
            abandoned: BTreeSet::new(),
            given_up: Vec::new(),
            cleared: Vec::new(),
            term: 0,
            members,
            report,
        }
    }

    /// Makes this the restore of a backup, to a node in `region`.
    pub(crate) fn of_backup(mut self, region: RegionIndex) -> Self {
        let StoredIdentity { node_id, name, .. } = &self.identity;
        self.members.insert(*node_id, Member { node_id: *node_id, region: region.0, name: name.clone() });
        Self { is_restore: true, ..self }
    }

    /// Makes this one node's part of a restore onto several, of which the others keep the `foreign` shards.
    pub(crate) fn shared(self, tag: u64, foreign: BTreeSet<ShardId>) -> Self {
        Self { tag: Some(tag), foreign, ..self }
    }

    /// Updates the report, unless another node reports on the shard.
    pub(super) fn count(&mut self, shard: ShardId, update: impl FnOnce(&mut RecoveryReport)) {
        if !self.foreign.contains(&shard) {
            update(&mut self.report);
        }
    }

    /// Has no effect if the staged shard has no node registry.
    pub(crate) fn edit_registry(&mut self, shard: ShardId, edit: impl FnOnce(&mut Registry)) -> Result<(), Error> {
        let Some(Record::Registry(mut registry)) = self.view(shard)?.get(&Key::Registry)? else { return Ok(()) };
        edit(&mut registry);
        self.change(shard, &[(Key::Registry, Some(Record::Registry(registry)))])
    }

    /// Counters advance once per incarnation between the staged state's and the new one.
    pub(super) fn incarnations_advanced(&self) -> u64 {
        self.incarnation.saturating_sub(self.identity.incarnations.own.number)
    }

    pub(super) fn has_removal_rules(&self) -> bool {
        self.identity.format.version >= ClusterVersion::REMOVALS
    }

    /// Stages a shard whose records have been written to the first generation.
    pub(crate) fn adopt(
        &mut self,
        shard: ShardId,
        home: Option<RegionIndex>,
        term: u64,
        index: u64,
    ) -> Result<(), Error> {
        let home = home.unwrap_or(DEFAULT_REGION);
        let index = incarnation::with_incarnation(index, self.incarnation);
        self.staged.insert(shard, StagedShard { home, generation: FIRST_GENERATION, index });
        self.term = self.term.max(term);
        self.advance_counters(shard)
    }

    /// Stages a shard from the given replica.
    pub(super) fn stage(&mut self, from: &dyn Engine, source: &ShardSource, info: &ReplicaInfo) -> Result<(), Error> {
        let shard = source.shard;
        let next = self.empty_generation(source.shard)?;
        let (old, at) = applied(from, shard)?.map_or((1, None), |applied| (applied.generation, applied.applied));
        self.copy(from, shard, old, next)?;
        let index = incarnation::with_incarnation(info.last, self.incarnation);
        self.staged.insert(shard, StagedShard { home: source.home.unwrap_or(DEFAULT_REGION), generation: next, index });
        for_each_unapplied(from, shard, at, info.last, |entry| match entry.payload {
            EntryPayload::Normal(data) => {
                self.report.entries += 1;
                self.apply(shard, &decode_data(&data.0)?, entry.log_id.index)
            }
            EntryPayload::Blank | EntryPayload::Membership(_) => Ok(()),
        })?;
        self.term = self.term.max(info.term);
        self.members.extend(info.members.values().map(|member| (member.node_id, member.clone())));
        self.advance_counters(shard)
    }

    /// Stages a shard that has only this record.
    pub(super) fn stage_empty(&mut self, shard: ShardId, home: RegionIndex, record: Shard) -> Result<(), Error> {
        let generation = self.empty_generation(shard)?;
        let index = incarnation::with_incarnation(1, self.incarnation);
        self.staged.insert(shard, StagedShard { home, generation, index });
        self.change(shard, &[(Key::Shard, Some(Record::Shard(record)))])?;
        self.advance_counters(shard)
    }

    /// Whether the account's slot in `home` was given up, or its `owner` starts again empty or may have deleted it.
    pub(super) fn is_abandoned(&self, owner: ShardId, home: RegionIndex, account: &AccountId) -> bool {
        self.abandoned.contains(&owner)
            || self.cleared.iter().any(|(shard, slots)| *shard == owner && slots.contains(account.slot()))
            || self.given_up.iter().any(|(_, region, slots)| *region == home && slots.contains(account.slot()))
    }

    /// A generation without records, beside the survivor's live one.
    fn empty_generation(&self, shard: ShardId) -> Result<u32, Error> {
        let live = applied(self.engine, shard)?.map_or(FIRST_GENERATION, |applied| applied.generation);
        let Some(next) = live.checked_add(1) else {
            return unrecoverable(format!("shard {shard} has exhausted its generation numbers"));
        };
        // Remove leftovers of an interrupted recovery or snapshot.
        self.engine.commit(delete_other_generations(shard, live), Durability::Buffered)?;
        Ok(next)
    }

    /// Copies a state to another generation, verifying checksums.
    fn copy(&mut self, from: &dyn Engine, shard: ShardId, old: u32, next: u32) -> Result<(), Error> {
        let (mut at, end) = keys::state_range(shard, old);
        let (prefix, _) = keys::state_range(shard, next);
        loop {
            let pairs = from.scan(Column::State, &at, &end, PAGE_RECORDS)?;
            let Some((last, _)) = pairs.last() else { return Ok(()) };
            at = [last.as_slice(), &[0]].concat();
            let mut batch = Batch::with_capacity(pairs.len());
            for (key, value) in pairs {
                verify_checksum(&value)?;
                batch.push(Write::Put(Column::State, [&prefix[..], &key[prefix.len()..]].concat(), value));
            }
            self.write(shard, batch)?;
        }
    }

    pub(crate) fn write(&mut self, shard: ShardId, batch: Batch) -> Result<(), Error> {
        self.records += u64::try_from(batch.len()).unwrap_or(u64::MAX);
        self.engine.commit(batch, Durability::Buffered)?;
        (self.on_progress)(Progress { shard, records: self.records });
        Ok(())
    }

    fn staged_shard(&self, shard: ShardId) -> Result<StagedShard, Error> {
        let staged = self.staged.get(&shard).copied();
        staged.ok_or_else(|| Error::Unrecoverable(format!("shard {shard} is not part of the cluster")))
    }

    pub(super) fn view(&self, shard: ShardId) -> Result<StateView<'a>, Error> {
        Ok(StateView::new(self.engine, shard, self.staged_shard(shard)?.generation))
    }

    /// Visits all staged records of one kind, page by page.
    pub(super) fn for_each_record(
        &mut self,
        shard: ShardId,
        range: fn(ShardId, u32) -> (Vec<u8>, Vec<u8>),
        mut visit: impl FnMut(&mut Self, &Key, Record) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (mut at, end) = range(shard, self.staged_shard(shard)?.generation);
        loop {
            let pairs = self.engine.scan(Column::State, &at, &end, PAGE_RECORDS)?;
            let Some((last, _)) = pairs.last() else { return Ok(()) };
            at = [last.as_slice(), &[0]].concat();
            for (key, value) in &pairs {
                let (_, _, key) = keys::parse_state(key)?;
                let record = kindred_store::codec::decode_record(&key, value)?;
                visit(self, &key, record)?;
            }
        }
    }

    pub(super) fn change(&mut self, shard: ShardId, changes: &[Change]) -> Result<(), Error> {
        let generation = self.staged_shard(shard)?.generation;
        self.write(shard, writes(shard, generation, changes))
    }

    fn apply(&mut self, shard: ShardId, entry: &Entry, log_index: u64) -> Result<(), Error> {
        let changes = changes_of(&self.view(shard)?, shard, self.staged_shard(shard)?.home, entry, log_index)?;
        self.change(shard, &changes)
    }

    /// Applies an extra entry, as if a leader had proposed it.
    pub(super) fn propose(&mut self, shard: ShardId, entry: &Entry) -> Result<(), Error> {
        let index = self.staged_shard(shard)?.index + 1;
        if let Some(staged) = self.staged.get_mut(&shard) {
            staged.index = index;
        }
        self.apply(shard, entry, index)
    }

    /// Advances all counters past any lost values. Drops the change history, so watchers restart from a snapshot.
    fn advance_counters(&mut self, shard: ShardId) -> Result<(), Error> {
        let view = self.view(shard)?;
        let generation = self.staged_shard(shard)?.generation;
        let is_repairing = match view.get(&Key::Shard)? {
            Some(Record::Shard(shard)) => recovered::is_in_repair_window(&shard),
            _ => false,
        };
        let times = self.incarnations_advanced();
        let mut changes = Vec::new();
        for key in [Key::Shard, Key::RegionKeys, Key::Registry] {
            let raised = match view.get(&key)? {
                Some(Record::Shard(shard)) => Record::Shard(repeated(times, shard, recovered::shard)),
                Some(Record::RegionKeys(keys)) => Record::RegionKeys(repeated(times, keys, recovered::region_keys)),
                Some(Record::Registry(mut registry)) => {
                    let name = &self.identity.name;
                    registry.record_size_before_recovery();
                    if self.is_restore {
                        // The entry describes another data directory. This node announces itself when it starts.
                        registry.nodes.remove(name);
                        registry.placed.clear();
                    }
                    Record::Registry(repeated(times, registry, |nodes| recovered::registry(nodes, name)))
                }
                _ => continue,
            };
            changes.push((key, Some(raised)));
        }
        self.change(shard, &changes)?;
        let (from, to) = keys::changes_range(shard, generation);
        self.write(shard, vec![Write::DeleteRange(Column::State, from, to)])?;
        self.for_each_record(shard, keys::staged_accounts_range, |rebuild, key, record| match record {
            Record::StagedPayload(payload) => {
                let raised = repeated(times, *payload, |payload| recovered::payload(payload, is_repairing));
                rebuild.change(shard, &[(key.clone(), Some(Record::StagedPayload(Box::new(raised))))])
            }
            _ => Ok(()),
        })?;
        let mut after: Option<AccountId> = None;
        loop {
            let accounts = view.accounts(after.as_ref(), PAGE_ACCOUNTS)?;
            let Some(last) = accounts.last() else { return Ok(()) };
            after = Some(last.id.clone());
            self.count(shard, |report| report.accounts += accounts.len() as u64);
            let raise = |account| recovered::account(account, is_repairing);
            let raised = accounts.into_iter().map(|account| repeated(times, account, raise));
            let changes: Vec<_> = raised
                .map(|account| (Key::Account(account.id.clone()), Some(Record::Account(account.into()))))
                .collect();
            self.change(shard, &changes)?;
        }
    }

    /// Atomically activates all staged shards.
    pub(crate) fn activate(self) -> Result<RecoveryReport, Error> {
        let identity = self.identity;
        let region = self.members.get(&identity.node_id).map_or(DEFAULT_REGION.0, |member| member.region);
        let member = Member { node_id: identity.node_id, region, name: identity.name.clone() };
        // Higher than any term that the lost nodes can have reached.
        let term = incarnation::with_incarnation(self.term + 1, self.incarnation);
        let mut batch = Batch::new();
        for (shard, StagedShard { generation, index, .. }) in &self.staged {
            if self.foreign.contains(shard) {
                let (from, to) = keys::state_range(*shard, *generation);
                batch.push(Write::DeleteRange(Column::State, from, to));
                continue;
            }
            let replica = random_id(self.env);
            let last = log_id(term, *index);
            batch.extend(single_voter_batch(*shard, replica, member.clone(), last, *generation)?);
        }
        let new_incarnation =
            Incarnation { number: self.incarnation, tag: self.tag.unwrap_or_else(|| random_id(self.env)) };
        batch.push(StoredIdentity { incarnations: Incarnations::new(new_incarnation), ..identity }.to_write());
        self.engine.commit(batch, Durability::Synced)?;
        Ok(self.report)
    }
}
