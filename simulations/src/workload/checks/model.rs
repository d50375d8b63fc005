//! Gives every committed entry to the [reference model](kindred_model), and checks against the result each replica,
//! snapshot, backup and disaster recovery.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use kindred_check::{CheckerCounts, Event, Note};
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::id::{AccountId, ShardId};
use kindred_core::state::{Key, Record, Shard};
use kindred_model::conformance::{Conformance, Mismatch, Position, Source, State, Version, command_name};
use kindred_model::spec::{Ended, Subject};
use kindred_replica::state::FIRST_GENERATION;
use kindred_store::codec::decode_entry;
use kindred_store::keys;
use kindred_wire::convert;

use super::backups::{self, RestoredBackup};
use super::outbox::{self, AppliedEntry, Outboxes};
use super::replicas::{self, ShardLog, ShardLogs};
use super::replies::{self, Election, Expectation};
use crate::faults::Fault;
use crate::summary::Violation;
use crate::trace;
use crate::workload::run_state::RunState;
use crate::world::World;
use crate::world::applied::{self, Applied, Records, Recovery, Shards, Writes};

pub const RULE: &str = "model";
const RECOVERY_RULE: &str = "recovery_changed_state";
const SNAPSHOT_RULE: &str = "replicas_differ (snapshot)";
const OVERDUE_RULE: &str = "timeout_overdue";
/// How late a timeout may fire, in shard time: a migration's deferral, the next tick, and one entry's largest step.
const TIMEOUT_DELAY_MS: u64 = 12_000;

#[derive(Default)]
pub struct ModelCheck {
    conformance: Conformance,
    /// Each incarnation that a disaster recovery has ended, with the time at which it began.
    earlier: Vec<(u64, Conformance)>,
    recovered_at_us: u64,
    logs: ShardLogs,
    outboxes: Outboxes,
    elections: Vec<Election>,
    counts: CheckerCounts,
    /// How often each command has succeeded.
    pub commands: BTreeMap<&'static str, u64>,
}

impl ModelCheck {
    /// `at_us` is the time of the step in which it happened.
    pub fn observe(
        &mut self,
        world: &mut World,
        run_state: &RunState,
        applied: Applied,
        at_us: u64,
    ) -> Result<(), Violation> {
        match applied {
            Applied::Entry { shard, log_index, .. } | Applied::Snapshot { shard, log_index, .. }
                if self.logs.get(&shard).is_some_and(|log| log.is_obsolete(log_index)) =>
            {
                Ok(())
            }
            Applied::Entry { node, shard, log_index, term, data, writes } => {
                if self.logs.entry(shard).or_default().is_new(log_index) {
                    // The first of Raft's own entries in a term is empty, and the others change the membership.
                    if data.is_none() && self.logs[&shard].term() == Some(term) {
                        world.fire_aimed_fault(Fault::AimedAtMembership, node);
                    }
                    let previous = self.logs[&shard].term();
                    if previous != Some(term) && !previous.is_some_and(|ended| world.take_handover(shard, ended)) {
                        let unnoticed_us = 1_000 * world.setup().raft_settings.election_min_ms;
                        let own = self.conformance.shard(shard).and_then(|real| ShardMap::of(&real.memory).ok()?);
                        let map = own.unwrap_or_else(|| self.committed_map(world));
                        self.elections.push(Election { at_us, noticed_us: at_us + unnoticed_us, shard, map });
                    }
                    let at = Position { shard, log_index, at_us };
                    let expected = data.map(|data| self.commit(world, run_state, node, at, &data));
                    let expected = expected.transpose()?.unwrap_or_default();
                    self.logs.entry(shard).or_default().push(log_index, term, expected);
                }
                self.counts.judges(replicas::RULE, false);
                let result = self.logs[&shard].check_entry(log_index, term, &writes);
                result.map_err(|text| replica_violation(world, node, shard, log_index, &text))
            }
            Applied::Snapshot { node, shard, log_index, records } => {
                // Bit rot can hit a snapshot while it is being received.
                if !self.counts.judges(SNAPSHOT_RULE, world.has_corrupt_state(node, shard)) {
                    return Ok(());
                }
                self.check_state(world, node, shard, log_index, &records)
            }
            Applied::Recovery(recovery) => self.recover(*recovery, run_state, at_us),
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

    pub fn check_backup(&mut self, backup: &RestoredBackup) -> Result<(), Violation> {
        // A backup that spans a disaster recovery may be of either incarnation.
        if !self.counts.judges(backups::RULE, backup.began_us < self.recovered_at_us) {
            return Ok(());
        }
        let includes = |position: Position| position.at_us < backup.began_us;
        let source = Source { incarnations: backup.incarnations, includes: &includes, survivors: &Shards::new() };
        self.conformance.check_rebuilt(&backup.shards, &source).map_err(|mismatch| {
            let context = format!("in the backup that {} began at {} ms, ", backup.node, backup.began_us / 1_000);
            violation(backups::RULE, &context, &mismatch)
        })
    }

    pub fn check_replies(
        &mut self,
        world: &World,
        histories: [&[Event]; 2],
        expectations: &[Expectation],
    ) -> Vec<Violation> {
        let earlier = self.earlier.iter().map(|(began_us, model)| (*began_us, model));
        let incarnations: Vec<_> = earlier.chain([(self.recovered_at_us, &self.conformance)]).collect();
        replies::check(histories, expectations, &incarnations, &self.elections, &world.held_salts(), &mut self.counts)
    }

    /// A note for each session that has ended in an account whose id has this prefix.
    pub fn sign_outs(&self, prefix: &str) -> Vec<Note> {
        let models = self.earlier.iter().map(|(_, model)| model).chain([&self.conformance]);
        let mut ended = BTreeSet::new();
        for (_, versions) in models.flat_map(Conformance::histories) {
            if let Some(Version { state: State::Account(account), .. }) = versions.last()
                && account.id.as_bytes().starts_with(prefix.as_bytes())
            {
                ended.extend(account.ended.iter().map(|(id, proof)| match proof {
                    Ended::Tombstone(tombstone) => (*id, convert::tombstone(tombstone).reason().as_str_name()),
                    Ended::Stub(stub) => (*id, convert::stub(stub).reason().as_str_name()),
                }));
            }
        }
        ended
            .into_iter()
            .map(|(id, reason)| Note::EndedElsewhere { session: id.to_string(), reason: reason.into() })
            .collect()
    }

    /// Checks that every account migration has ended (I16), and every shard has fired the timeouts that are due (I13).
    pub fn check_timeouts(&mut self) -> Result<(), Violation> {
        self.conformance.check_migrations_ended().map_err(|it| violation(OVERDUE_RULE, "", &it))?;
        self.logs.keys().try_for_each(|shard| {
            self.counts.judges(OVERDUE_RULE, false);
            let due_by_ms = time_ms(&self.conformance, *shard).saturating_sub(TIMEOUT_DELAY_MS);
            self.conformance.check_deadlines(*shard, due_by_ms).map_err(|it| violation(OVERDUE_RULE, "", &it))
        })
    }

    pub fn checker_counts(&self) -> CheckerCounts {
        let rules = [RULE, RECOVERY_RULE, OVERDUE_RULE, backups::RULE, outbox::RULE, replicas::RULE, replies::RULE];
        let mut counts = CheckerCounts::of(rules.into_iter().chain([SNAPSHOT_RULE]));
        counts.merge(&self.counts);
        counts
    }

    /// `node` is the first that has applied the entry.
    fn commit(
        &mut self,
        world: &mut World,
        run_state: &RunState,
        node: usize,
        at: Position,
        data: &Bytes,
    ) -> Result<Writes, Violation> {
        let entry = decode_entry(data).map_err(|error| Violation::new(RULE, format!("{at:?}: {error}")))?;
        let region = match self.conformance.shard(at.shard) {
            Some(known) => known.region,
            None => applied::region_of(&self.committed_map(world), at.shard),
        };
        let result = self.conformance.commit(at, region, &entry).map_err(|mismatch| {
            for version in mismatch.subject.iter().flat_map(|subject| self.conformance.history(subject)) {
                trace::line(format_args!("model since {:?}: {:?}", version.since, version.state));
            }
            violation(RULE, "", &mismatch)
        })?;
        for (invocation, _) in entry.commands.iter().zip(&result.replies).filter(|(_, (reply, _))| reply.is_ok()) {
            let occurrences = self.commands.entry(command_name(&invocation.command)).or_default();
            *occurrences += 1;
            world.on_command(node, *occurrences);
        }
        self.counts.judges(RULE, false);
        run_state.events.ledger.lock().observe(at, &entry, &result.changes);
        let may_drop_codes = |id: &AccountId| {
            let latest = self.conformance.history(&Subject::Directory(id.clone())).last();
            // A notice that finds no entry is dropped, and its acknowledgement may come seconds later.
            latest.is_none_or(|it| matches!(it.state, State::Directory(None)) || at.at_us < it.since.at_us + 30_000_000)
        };
        let now_ms = time_ms(&self.conformance, at.shard);
        let applied = AppliedEntry { shard: at.shard, now_ms, entry: &entry, result: &result };
        self.outboxes.observe(applied, may_drop_codes, &mut self.counts)?;
        Ok(applied::writes(&kindred_store::state::writes(at.shard, FIRST_GENERATION, &result.changes)))
    }

    pub fn check_outboxes(&self, world: &World) -> Result<(), Violation> {
        self.outboxes.check_drained(&self.committed_map(world))
    }

    /// The metadata shard commits a map with a new shard before that shard has any entry.
    fn committed_map(&self, world: &World) -> ShardMap {
        let first = world.setup().map();
        let metadata = first.metadata_shard().and_then(|shard| self.conformance.shard(shard));
        metadata.and_then(|real| ShardMap::of(&real.memory).ok()?).unwrap_or(first)
    }

    fn recover(
        &mut self,
        Recovery { incarnations, kept, survivors, recovered, map }: Recovery,
        run_state: &RunState,
        at_us: u64,
    ) -> Result<(), Violation> {
        let decode =
            |(shard, (_, records)): (&ShardId, &(u64, Records))| (*shard, applied::decode(records, &map, *shard));
        let shards: Shards = recovered.iter().map(decode).collect();
        let includes = |position: Position| kept.get(&position.shard).is_some_and(|last| position.log_index <= *last);
        let source = Source { incarnations, includes: &includes, survivors: &survivors };
        let result = self.conformance.check_rebuilt(&shards, &source);

        self.counts.judges(RECOVERY_RULE, false);
        run_state.events.ledger.lock().recover(&survivors, &shards, at_us);
        let records = shards.iter().flat_map(|(shard, real)| real.memory.records.values().map(|it| (*shard, it)));
        self.outboxes.restart(records.filter_map(|(shard, record)| match record {
            Record::Outbox(item) => Some((shard, item.clone())),
            _ => None,
        }));
        self.earlier.push((self.recovered_at_us, self.conformance.clone()));
        // A recovery applies entries that no replica had applied, and a retry gets their replies.
        self.conformance.restart(survivors, at_us);
        self.earlier.push((at_us, self.conformance.clone()));
        self.conformance.restart(shards, at_us);
        self.recovered_at_us = at_us;
        let logs =
            recovered.into_iter().map(|(shard, (index, records))| (shard, ShardLog::starting_at(index, records)));
        self.logs = logs.collect();
        result.map_err(|mismatch| violation(RECOVERY_RULE, "after a disaster recovery, ", &mismatch))
    }
}

fn time_ms(conformance: &Conformance, shard: ShardId) -> u64 {
    conformance.shard(shard).and_then(|real| Shard::of(&real.memory).ok()).map_or(0, |header| header.time_ms)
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
