//! Gives every committed entry to the [reference model](kindred_model), and checks against the result each replica,
//! snapshot, backup and disaster recovery.

use std::collections::BTreeMap;

use bytes::Bytes;
use kindred_check::Event;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::id::ShardId;
use kindred_core::state_machine::state::Key;
use kindred_model::conformance::{Conformance, Mismatch, Position, Source, command_name};
use kindred_model::spec::Subject;
use kindred_replica::state::FIRST_GENERATION;
use kindred_store::codec::decode_entry;
use kindred_store::keys;

use super::backups::{self, RestoredBackup};
use super::replicas::{self, ShardLog, ShardLogs};
use super::replies;
use crate::summary::Violation;
use crate::world::World;
use crate::world::applied::{self, Applied, Records, Recovery, Shards, Writes};

pub const RULE: &str = "model";
const RECOVERY_RULE: &str = "recovery_changed_state";

#[derive(Default)]
pub struct ModelCheck {
    conformance: Conformance,
    /// Each incarnation that a disaster recovery has ended, with the time at which it began.
    earlier: Vec<(u64, Conformance)>,
    recovered_at_us: u64,
    logs: ShardLogs,
    /// How often each command has succeeded.
    pub commands: BTreeMap<String, u64>,
}

impl ModelCheck {
    /// `at_us` is the time of the step in which it happened.
    pub fn observe(&mut self, world: &World, applied: Applied, at_us: u64) -> Result<(), Violation> {
        match applied {
            Applied::Entry { shard, log_index, .. } | Applied::Snapshot { shard, log_index, .. }
                if self.logs.get(&shard).is_some_and(|log| log.is_obsolete(log_index)) =>
            {
                Ok(())
            }
            Applied::Entry { node, shard, log_index, term, data, writes } => {
                if self.logs.entry(shard).or_default().is_new(log_index) {
                    let expected = data.map(|data| self.commit(world, Position { shard, log_index, at_us }, &data));
                    let expected = expected.transpose()?.unwrap_or_default();
                    self.logs.entry(shard).or_default().push(log_index, term, expected);
                }
                let result = self.logs[&shard].check_entry(log_index, term, &writes);
                result.map_err(|text| replica_violation(world, node, shard, log_index, &text))
            }
            Applied::Snapshot { node, shard, log_index, records } => {
                self.check_state(world, node, shard, log_index, &records)
            }
            Applied::Recovery(recovery) => self.recover(*recovery, at_us),
        }
    }

    pub fn check_state(
        &mut self,
        world: &World,
        node: usize,
        shard: ShardId,
        log_index: u64,
        records: &Records,
    ) -> Result<(), Violation> {
        let may_lack = |key: &[u8]| keys::parse_record(key).is_ok_and(|key: Key| world.was_dropped(shard, &key));
        let result = self.logs.entry(shard).or_default().check_state(log_index, records, may_lack);
        result.map_err(|text| replica_violation(world, node, shard, log_index, &text))
    }

    pub fn check_backup(&self, backup: &RestoredBackup) -> Result<(), Violation> {
        // A backup that spans a disaster recovery may be of either incarnation.
        if backup.began_us < self.recovered_at_us {
            return Ok(());
        }
        let includes = |position: Position| position.at_us < backup.began_us;
        let source = Source { incarnations: backup.incarnations, includes: &includes, survivors: &Shards::new() };
        self.conformance.check_rebuilt(&backup.shards, &source).map_err(|mismatch| {
            let context = format!("in the backup that {} began at {} ms, ", backup.node, backup.began_us / 1_000);
            violation(backups::RULE, &context, &mismatch)
        })
    }

    pub fn check_replies(&self, events: &[Event]) -> Vec<Violation> {
        let earlier = self.earlier.iter().map(|(began_us, model)| (*began_us, model));
        replies::check(events, &earlier.chain([(self.recovered_at_us, &self.conformance)]).collect::<Vec<_>>())
    }

    fn commit(&mut self, world: &World, at: Position, data: &Bytes) -> Result<Writes, Violation> {
        let entry = decode_entry(data).map_err(|error| Violation::new(RULE, format!("{at:?}: {error}")))?;
        let region = match self.conformance.shard(at.shard) {
            Some(known) => known.region,
            None => applied::region_of(&self.committed_map(world), at.shard),
        };
        let result = self.conformance.commit(at, region, &entry).map_err(|mismatch| violation(RULE, "", &mismatch))?;
        for (invocation, _) in entry.commands.iter().zip(&result.replies).filter(|(_, (reply, _))| reply.is_ok()) {
            *self.commands.entry(command_name(&invocation.command)).or_default() += 1;
        }
        Ok(applied::writes(&kindred_store::state::writes(at.shard, FIRST_GENERATION, &result.changes)))
    }

    /// The metadata shard commits a map with a new shard before that shard has any entry.
    fn committed_map(&self, world: &World) -> ShardMap {
        let first = world.setup().map();
        let metadata = first.metadata_shard().and_then(|shard| self.conformance.shard(shard));
        metadata.and_then(|real| ShardMap::of(&real.memory).ok()?).unwrap_or(first)
    }

    fn recover(&mut self, Recovery { kept, survivors, recovered, map }: Recovery, at_us: u64) -> Result<(), Violation> {
        let decode =
            |(shard, (_, records)): (&ShardId, &(u64, Records))| (*shard, applied::decode(records, &map, *shard));
        let shards: Shards = recovered.iter().map(decode).collect();
        let includes = |position: Position| kept.get(&position.shard).is_some_and(|last| position.log_index <= *last);
        let source = Source { incarnations: 1, includes: &includes, survivors: &survivors };
        let result = self.conformance.check_rebuilt(&shards, &source);

        self.earlier.push((self.recovered_at_us, self.conformance.clone()));
        self.conformance.restart(shards, at_us);
        self.recovered_at_us = at_us;
        let logs =
            recovered.into_iter().map(|(shard, (index, records))| (shard, ShardLog::starting_at(index, records)));
        self.logs = logs.collect();
        result.map_err(|mismatch| violation(RECOVERY_RULE, "after a disaster recovery, ", &mismatch))
    }
}

fn violation(rule: &str, context: &str, mismatch: &Mismatch) -> Violation {
    let account = match &mismatch.subject {
        Some(Subject::Account(id) | Subject::Directory(id)) => Some(id.to_string()),
        Some(Subject::Ticket(_)) | None => None,
    };
    Violation { account, ..Violation::new(rule, format!("{context}{mismatch}")) }
}

fn replica_violation(world: &World, node: usize, shard: ShardId, log_index: u64, text: &str) -> Violation {
    Violation::new(
        replicas::RULE,
        format!("at index {log_index} of shard {shard}, {} {text}", world.setup().name(node)),
    )
}
