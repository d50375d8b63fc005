//! Stages each shard's recovered state in a new generation, like an incoming snapshot, then activates all of them in
//! one batch.

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};

use kindred_core::apply::apply;
use kindred_core::command::Entry;
use kindred_core::env::Env;
use kindred_core::id::{AccountId, RegionIndex, ShardId};
use kindred_core::incarnation;
use kindred_core::state::{Change, Key, Record, View as _};
use kindred_store::codec::{decode_entry as decode_data, whole};
use kindred_store::engine::{Batch, Column, Durability, Engine, Write};
use kindred_store::keys::{self, MetaKey};
use kindred_store::state::{StateView, writes};
use openraft::EntryPayload;

use super::{Kept, Progress, Recovered, Source, refused, unapplied};
use crate::error::Error;
use crate::host::following::alone;
use crate::identity::{Stored, random_id};
use crate::lineage::{Incarnation, Lineage};
use crate::log_store::read_meta;
use crate::state::{Applied, others};
use crate::types::{Member, log_id};

const COPIED_AT_ONCE: usize = 256;
/// Accounts per page. This many commands fit in one entry.
pub(super) const ACCOUNTS_AT_ONCE: usize = 128;
/// Fallback when no region is recorded. The node registry takes precedence.
const SOME_REGION: RegionIndex = RegionIndex(0);

/// A recovery in progress.
pub(super) struct Rebuild<'a> {
    /// The survivor's engine.
    to: &'a dyn Engine,
    pub(super) env: &'a Env,
    incarnation: u64,
    told: &'a mut dyn FnMut(Progress),
    records: u64,
    staged: BTreeMap<ShardId, Staged>,
    /// The highest term of any shard.
    term: u64,
    members: BTreeMap<u64, Member>,
    pub(super) done: Recovered,
}

#[derive(Clone, Copy)]
struct Staged {
    home: RegionIndex,
    generation: u32,
    /// The last log index applied to the staged state.
    index: u64,
}

fn repeated<T>(times: u64, record: T, raise: impl Fn(T) -> T) -> T {
    (0..times).fold(record, |record, _| raise(record))
}

fn applied(engine: &dyn Engine, shard: ShardId) -> Result<Option<Applied>, Error> {
    read_meta(engine, shard, MetaKey::Applied)
}

impl<'a> Rebuild<'a> {
    pub(super) fn new(to: &'a dyn Engine, env: &'a Env, incarnation: u64, told: &'a mut dyn FnMut(Progress)) -> Self {
        let done = Recovered { incarnation, ..Recovered::default() };
        let (staged, members) = (BTreeMap::new(), BTreeMap::new());
        Self { to, env, incarnation, told, records: 0, staged, term: 0, members, done }
    }

    /// Stages a shard from the given replica.
    pub(super) fn stage(&mut self, from: &dyn Engine, source: &Source, kept: &Kept) -> Result<(), Error> {
        let shard = source.shard;
        let live = applied(self.to, shard)?.map_or(1, |applied| applied.generation);
        let Some(next) = live.checked_add(1) else { return refused(format!("shard {shard} has exhausted its generation numbers")) };
        // Remove leftovers of an interrupted recovery or snapshot.
        self.to.commit(others(shard, live), Durability::Buffered)?;
        let (old, at) = applied(from, shard)?.map_or((1, None), |applied| (applied.generation, applied.applied));
        self.copy(from, shard, (old, next))?;
        let index = incarnation::place(kept.last, self.incarnation);
        self.staged.insert(shard, Staged { home: source.home.unwrap_or(SOME_REGION), generation: next, index });
        unapplied(from, shard, (at, kept.last), |entry| match entry.payload {
            EntryPayload::Normal(data) => {
                self.done.entries += 1;
                self.apply(shard, &decode_data(&data.0)?, entry.log_id.index)
            }
            EntryPayload::Blank | EntryPayload::Membership(_) => Ok(()),
        })?;
        self.term = self.term.max(kept.term);
        self.members.extend(kept.members.values().map(|member| (member.node_id, member.clone())));
        self.raise(shard)
    }

    /// Copies a state to another generation, verifying checksums.
    fn copy(&mut self, from: &dyn Engine, shard: ShardId, (old, next): (u32, u32)) -> Result<(), Error> {
        let (mut at, end) = keys::state_range(shard, old);
        let (prefix, _) = keys::state_range(shard, next);
        loop {
            let pairs = from.scan(Column::State, &at, &end, COPIED_AT_ONCE)?;
            let Some((last, _)) = pairs.last() else { return Ok(()) };
            at = [last.as_slice(), &[0]].concat();
            let mut batch = Batch::with_capacity(pairs.len());
            for (key, value) in pairs {
                whole(&value)?;
                batch.push(Write::Put(Column::State, [&prefix[..], &key[prefix.len()..]].concat(), value));
            }
            self.write(shard, batch)?;
        }
    }

    fn write(&mut self, shard: ShardId, batch: Batch) -> Result<(), Error> {
        self.records += u64::try_from(batch.len()).unwrap_or(u64::MAX);
        self.to.commit(batch, Durability::Buffered)?;
        (self.told)(Progress { shard, records: self.records });
        Ok(())
    }

    fn at(&self, shard: ShardId) -> Result<Staged, Error> {
        let staged = self.staged.get(&shard).copied();
        staged.ok_or_else(|| Error::Unrecoverable(format!("shard {shard} is not part of the cluster")))
    }

    /// A view of the staged state.
    pub(super) fn view(&self, shard: ShardId) -> Result<StateView<'a>, Error> {
        Ok(StateView::new(self.to, shard, self.at(shard)?.generation))
    }

    /// Visits all staged records of one kind, page by page.
    pub(super) fn each(
        &mut self,
        shard: ShardId,
        range: fn(ShardId, u32) -> (Vec<u8>, Vec<u8>),
        mut see: impl FnMut(&mut Self, &Key, Record) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let (mut at, end) = range(shard, self.at(shard)?.generation);
        loop {
            let pairs = self.to.scan(Column::State, &at, &end, COPIED_AT_ONCE)?;
            let Some((last, _)) = pairs.last() else { return Ok(()) };
            at = [last.as_slice(), &[0]].concat();
            for (key, value) in &pairs {
                let (_, _, key) = keys::parse_state(key)?;
                let record = kindred_store::codec::decode_record(&key, value)?;
                see(self, &key, record)?;
            }
        }
    }

    /// Writes changes to the staged state.
    pub(super) fn change(&mut self, shard: ShardId, changes: &[Change]) -> Result<(), Error> {
        let generation = self.at(shard)?.generation;
        self.write(shard, writes(shard, generation, changes))
    }

    fn apply(&mut self, shard: ShardId, entry: &Entry, log_index: u64) -> Result<(), Error> {
        let (view, home) = (self.view(shard)?, self.at(shard)?.home);
        let applied = catch_unwind(AssertUnwindSafe(|| apply(&view, entry, log_index, home)));
        let broken = |_| Error::Unrecoverable(format!("shard {shard}: entry {log_index} violates an invariant"));
        let applied = applied.map_err(broken)??;
        self.change(shard, &applied.changes)
    }

    /// Applies an extra entry, as if a leader had proposed it.
    pub(super) fn propose(&mut self, shard: ShardId, entry: &Entry) -> Result<(), Error> {
        let index = self.at(shard)?.index + 1;
        if let Some(staged) = self.staged.get_mut(&shard) {
            staged.index = index;
        }
        self.apply(shard, entry, index)
    }

    /// Advances all counters past any lost values. Drops the change history, so watchers restart from a snapshot.
    fn raise(&mut self, shard: ShardId) -> Result<(), Error> {
        let (view, generation) = (self.view(shard)?, self.at(shard)?.generation);
        let is_again = match view.get(&Key::Shard)? {
            Some(Record::Shard(shard)) => incarnation::is_recalling(&shard),
            _ => false,
        };
        let own = self.own()?;
        // Advance once per incarnation between the survivor's and the new one.
        let times = self.incarnation.saturating_sub(own.lineage.own.number);
        let mut changes = Vec::new();
        for key in [Key::Shard, Key::RegionKeys, Key::Registry] {
            let raised = match view.get(&key)? {
                Some(Record::Shard(shard)) => Record::Shard(repeated(times, shard, incarnation::shard)),
                Some(Record::RegionKeys(keys)) => Record::RegionKeys(repeated(times, keys, incarnation::region_keys)),
                Some(Record::Registry(registry)) => {
                    Record::Registry(repeated(times, registry, |nodes| incarnation::registry(nodes, &own.name)))
                }
                _ => continue,
            };
            changes.push((key, Some(raised)));
        }
        self.change(shard, &changes)?;
        let (from, to) = keys::changes_range(shard, generation);
        self.write(shard, vec![Write::DeleteRange(Column::State, from, to)])?;
        self.each(shard, keys::luggage_range, |rebuild, key, record| match record {
            Record::Luggage(luggage) => {
                let raised = repeated(times, *luggage, |luggage| incarnation::luggage(luggage, is_again));
                rebuild.change(shard, &[(key.clone(), Some(Record::Luggage(Box::new(raised))))])
            }
            _ => Ok(()),
        })?;
        let mut after: Option<AccountId> = None;
        loop {
            let accounts = view.accounts(after.as_ref(), ACCOUNTS_AT_ONCE)?;
            let Some(last) = accounts.last() else { return Ok(()) };
            after = Some(last.id.clone());
            self.done.accounts += u64::try_from(accounts.len()).unwrap_or(u64::MAX);
            let raise = |account| incarnation::account(account, is_again);
            let raised = accounts.into_iter().map(|account| repeated(times, account, raise));
            let changes: Vec<_> =
                raised.map(|account| (Key::Account(account.id.clone()), Some(Record::Account(account)))).collect();
            self.change(shard, &changes)?;
        }
    }

    fn own(&self) -> Result<Stored, Error> {
        Stored::read(self.to)?.ok_or_else(|| Error::Unrecoverable("the data directory is empty".into()))
    }

    /// Atomically activates all staged shards.
    pub(super) fn switch(self) -> Result<Recovered, Error> {
        let own = self.own()?;
        let region = self.members.get(&own.node_id).map_or(SOME_REGION.0, |member| member.region);
        let member = Member { node_id: own.node_id, region, name: own.name.clone() };
        // Higher than any term that the lost nodes can have reached.
        let term = incarnation::place(self.term + 1, self.incarnation);
        let mut batch = Batch::new();
        for (shard, Staged { generation, index, .. }) in &self.staged {
            batch.extend(alone(*shard, (random_id(self.env), member.clone()), log_id(term, *index), *generation)?);
        }
        let begun = Incarnation { number: self.incarnation, tag: random_id(self.env) };
        batch.push(Stored { lineage: Lineage::of(begun), ..own }.write());
        self.to.commit(batch, Durability::Synced)?;
        Ok(self.done)
    }
}
