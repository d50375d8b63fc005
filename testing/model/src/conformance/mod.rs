//! Checks that the state machine refines the specification.
//!
//! [`Conformance`] keeps one real copy of every shard, in memory, and one [`Model`] of the whole cluster. It gives both
//! each committed entry. Every reply must be equal, and so must every account, ticket and directory entry that the
//! entry names or writes, and every event.
//!
//! The model does not move records, so a migration, split or merge is correct only if the next shard serves exactly
//! what the model has. Three things may differ:
//!
//! - A shard may redirect any command, which then has no effect.
//! - A timeout may fire at any time once it is due. So may a session's expiry, and the event of a stall or of a
//!   repeated typed code.
//! - A migration converts timestamps to the destination's clock.

mod abstraction;
mod command_names;
mod difference;
mod duties;
mod event_log;
mod fences;
mod owners;
mod rebuild;
mod times;
mod wall_deadlines;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use kindred_core::id::{Digest, RegionIndex, RequestId, ShardId};
use kindred_core::migration::account::MoveStep;
use kindred_core::migration::slots::SlotMigrationStep;
use kindred_core::model::Rejection;
use kindred_core::outcome::Reply;
use kindred_core::state::{Change, Key, Record};
use kindred_core::state_machine::apply::{ApplyResult, apply};
use kindred_core::state_machine::command::{Command, Entry, Invocation};
use kindred_core::state_machine::memory::Memory;

pub use self::abstraction::State;
use self::abstraction::{Access, access};
pub use self::command_names::{COMMAND_NAMES, command_name};
use self::difference::require_equal;
pub use self::event_log::event_batches;
use self::event_log::{EntryEvents, Retentions};
use self::fences::Fences;
pub use self::rebuild::Source;
use self::times::{Shift, Times as _};
use crate::spec::{self, Model, Step, Subject};

/// A difference between the real state machine and the specification.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mismatch {
    pub subject: Option<Subject>,
    pub text: String,
}

impl fmt::Display for Mismatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.subject {
            Some(subject) => write!(f, "{subject:?}: {}", self.text),
            None => f.write_str(&self.text),
        }
    }
}

impl std::error::Error for Mismatch {}

/// A real shard.
#[derive(Clone, Debug)]
pub struct RealShard {
    /// Any value for a directory shard.
    pub region: RegionIndex,
    pub memory: Memory,
}

/// Where and when an entry was committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    pub shard: ShardId,
    pub log_index: u64,
    /// On the caller's clock, which orders the entries of all shards.
    pub at_us: u64,
}

/// A subject's state from one entry until the next that changes it.
#[derive(Clone, Debug)]
pub struct Version {
    pub since: Position,
    pub state: State,
}

#[derive(Clone, Debug, Default)]
pub struct Conformance {
    model: Model,
    shards: BTreeMap<ShardId, RealShard>,
    /// The shard that has each subject, or had it last.
    owners: BTreeMap<Subject, ShardId>,
    /// The ways in which a copy that waits in a shard may have had its timestamps converted.
    shifts: BTreeMap<(Subject, ShardId), Vec<Vec<Shift>>>,
    /// Requests for a migration. Their replies are stored, but are not part of the model.
    move_requests: BTreeSet<RequestId>,
    history: BTreeMap<Subject, Vec<Version>>,
    retentions: Retentions,
    fences: Fences,
    wall_deadlines: wall_deadlines::WallDeadlines,
}

impl Conformance {
    /// Applies a committed entry and checks it. Call it once per entry, in an order in which every entry follows those
    /// that caused it. After a mismatch, later results mean nothing.
    pub fn commit(&mut self, at: Position, region: RegionIndex, entry: &Entry) -> Result<ApplyResult, Mismatch> {
        let real = self.shards.entry(at.shard).or_insert_with(|| RealShard { region, memory: Memory::default() });
        let mut shard = abstraction::shard(real);
        shard.clock.advance(entry.elapsed_ms);
        let last_events = abstraction::shard_record(&real.memory).last_events;

        // The state is also compared after each command whose effects the model can learn only by looking.
        let inner_ends = (1..entry.commands.len()).filter(|end| is_opaque(&entry.commands[end - 1].command));
        let apply_prefix = |end: usize| {
            let prefix = Entry { commands: entry.commands[..end].to_vec(), ..*entry };
            let mut result = apply(&real.memory, &prefix, at.log_index, region)?;
            // Only the whole entry knows how its timers are batched.
            result.changes.retain(|(key, _)| !matches!(key, Key::Timer(..)));
            Ok(result)
        };
        let mut results = inner_ends.map(apply_prefix).collect::<Vec<_>>();
        results.push(apply(&real.memory, entry, at.log_index, region));

        if let Some(Ok(result)) = results.last() {
            let notices = duties::check_notices(&real.memory, &entry.commands, &result.changes);
            let floors = duties::check_floors(&real.memory, entry, at.log_index, &result.changes);
            let lifetimes = self.wall_deadlines.check(at.shard, &real.memory, entry, &result.changes);
            notices
                .and(floors)
                .and(lifetimes)
                .map_err(|text| Mismatch { subject: None, text }.after(at, &entry.commands))?;
        }

        let mut start = 0;
        let mut last = None;
        let mut sign_outs = Vec::new();
        let mut events = EntryEvents::default();
        for result in results {
            let result: ApplyResult = result.map_err(|error| Mismatch { subject: None, text: error.to_string() })?;
            let part = start..result.replies.len();
            let mut subjects = BTreeSet::new();
            events.found = event_batches(&result.changes).flat_map(|batch| batch.events.clone()).collect();
            for position in part.clone() {
                let command = &entry.commands[position].command;
                subjects.extend(abstraction::named_by(command));
                events.expiries = if *command == Command::Tick { self.expiries(&result.changes) } else { Vec::new() };
                let live = [self.live_sessions(command), events.expiries.clone()].concat();
                self.check_command(at, &mut shard, (entry, position), &events, &result.replies[position])
                    .map_err(|mismatch| mismatch.after(at, &entry.commands[position..=position]))?;
                sign_outs.extend(self.sign_outs(&live));
            }
            let commands = &entry.commands[part.clone()];
            events.compare().map_err(|text| Mismatch { subject: None, text }.after(at, commands))?;
            shard = (self.check_writes(at, shard, commands, &result.changes, subjects))
                .map_err(|mismatch| mismatch.after(at, commands))?;
            (start, last) = (part.end, Some(result));
        }
        let result = last.ok_or_else(|| Mismatch { subject: None, text: "the entry was not applied".into() })?;
        let feed = duties::check_feed(sign_outs, at.log_index, &result.changes);
        let chain = self.retentions.check_entry((at, shard.clock.now_ms), entry, last_events, &result.changes);
        let stored = abstraction::shard_record(&self.shards[&at.shard].memory).last_events;
        let chain = chain.and_then(|last| require_equal("latest batch of events", &last, &stored));
        feed.and(chain).map_err(|text| Mismatch { subject: None, text }.after(at, &entry.commands))?;
        Ok(result)
    }

    /// The real shard after the entries so far.
    pub fn shard(&self, shard: ShardId) -> Option<&RealShard> {
        self.shards.get(&shard)
    }

    /// Every state that the subject has had, oldest first.
    pub fn history(&self, subject: &Subject) -> &[Version] {
        self.history.get(subject).map_or(&[], Vec::as_slice)
    }

    /// Every subject with its [`Self::history`].
    pub fn histories(&self) -> impl Iterator<Item = (&Subject, &[Version])> {
        self.history.iter().map(|(subject, versions)| (subject, versions.as_slice()))
    }

    fn check_command(
        &mut self,
        at: Position,
        shard: &mut spec::Shard,
        (entry, position): (&Entry, usize),
        events: &EntryEvents,
        (reply, log_index): &(Reply, u64),
    ) -> Result<(), Mismatch> {
        let invocation = &entry.commands[position];
        if let Command::MoveHome { .. } = invocation.command {
            self.move_requests.insert(invocation.request);
        }
        if matches!(reply, Err(Rejection::WrongShard | Rejection::AccountElsewhere(_))) {
            return Ok(());
        }
        let foreign = self.foreign_subject(at.shard, &invocation.command);
        let memory = &self.shards[&at.shard].memory;
        let mut step = Step {
            invocation,
            shard,
            log_index: at.log_index,
            position: position as u64,
            entropy: Digest(entry.entropy),
            wall_ms: entry.wall_ms,
            is_compact: entry.is_compact,
            has_revocation_rules: entry.has_revocation_rules,
            has_removal_rules: entry.has_removal_rules,
            steady_wall_ms: entry.steady_wall_ms,
            has_lock_events: entry.has_lock_events,
            events: (entry.event_retention_ms > 0).then_some(&events.expected),
            pieces: abstraction::named_pieces(memory, &invocation.command),
            is_writable: &|subject| {
                self.owners.get(subject) == Some(&at.shard) && access(memory, subject) == Access::Write
            },
        };
        let invalid_field = match reply {
            Err(Rejection::InvalidRequest(field)) if *field != "login" => Some(*field),
            _ => None,
        };
        let mut expected = self.model.apply(&mut step, invalid_field);
        if is_opaque(&invocation.command) {
            events.accept_optional(&mut self.model, &step);
        }
        let mismatch = |text| Mismatch { subject: abstraction::named_by(&invocation.command).pop(), text };
        if let Some((subject, before)) = foreign {
            require_equal("state, which this shard may not change,", &before, &State::of(&self.model, &subject))
                .map_err(mismatch)?;
        }
        if !has_specified_reply(&invocation.command) {
            return Ok(());
        }
        let mut found = (abstraction::reply(reply), *log_index);
        if *log_index != at.log_index {
            // A former owner may answer a retry, with its own clock.
            expected.0.erase_times();
            found.0.erase_times();
        }
        require_equal("reply", &expected, &found).map_err(mismatch)
    }

    /// Writes the changes of `commands` and compares the result. Returns the shard's state for the next commands.
    fn check_writes(
        &mut self,
        at: Position,
        mut expected: spec::Shard,
        commands: &[Invocation],
        changes: &[Change],
        mut subjects: BTreeSet<Subject>,
    ) -> Result<spec::Shard, Mismatch> {
        let Some(real) = self.shards.get_mut(&at.shard) else { return Ok(expected) };
        let owned = abstraction::owned_slots(&real.memory);
        let pieces = commands.last().map(|it| abstraction::named_pieces(&real.memory, &it.command)).unwrap_or_default();
        let piece_clocks: BTreeSet<_> = pieces.into_iter().map(|piece| (piece.time_ms, piece.idle_ms)).collect();
        real.memory.write(changes);
        subjects.extend(changes.iter().filter_map(|(key, _)| abstraction::subject_of(key)));
        if abstraction::owned_slots(&real.memory) != owned {
            subjects.extend(real.memory.records.keys().filter_map(abstraction::subject_of));
        }
        let found = abstraction::shard(real);
        match commands.last().map(|invocation| &invocation.command) {
            Some(Command::Move(MoveStep::Stage(payload))) => {
                let shift = Shift::between((payload.time_ms, payload.idle_ms), found.clock);
                self.note_copy(Subject::Account(payload.account.clone()), at.shard, shift, false);
            }
            // A piece keeps the source's timestamps until now.
            Some(Command::Move(MoveStep::Activate { account, .. })) => {
                for clock in piece_clocks {
                    let shift = Shift::between(clock, found.clock);
                    self.note_copy(Subject::Account(account.clone()), at.shard, shift, false);
                }
            }
            Some(Command::Transfer(SlotMigrationStep::Stage(batch))) => {
                // A new shard takes over the source's time.
                if owned.is_some_and(|slots| slots.is_empty())
                    && found.clock.now_ms == batch.time_ms.max(expected.clock.now_ms)
                {
                    (expected.clock.now_ms, expected.clock.idle_ms) = (found.clock.now_ms, found.clock.idle_ms);
                }
                let shift = Shift::between((batch.time_ms, batch.idle_ms), found.clock);
                for (key, record) in &batch.records {
                    let is_staged = matches!(record, Record::StagedPayload(_));
                    abstraction::subject_of(key)
                        .into_iter()
                        .for_each(|it| self.note_copy(it, at.shard, shift, is_staged));
                }
            }
            // Only a shard that has no account may take over the cluster's time.
            Some(Command::Transfer(SlotMigrationStep::InheritClock { time_ms, recovered_ms }))
                if owned.is_none() && !real.memory.records.values().any(|it| matches!(it, Record::Account(_))) =>
            {
                expected.clock.now_ms = expected.clock.now_ms.max(*time_ms);
                expected.clock.idle_ms = expected.clock.now_ms;
                expected.clock.recovered_ms = *recovered_ms;
            }
            Some(Command::Tick) if !found.clock.is_repairing() => {
                expected.lost_sign_outs.retain(|session, _| found.lost_sign_outs.contains_key(session));
            }
            _ => {}
        }
        require_equal("shard", &expected, &found).map_err(|text| Mismatch { subject: None, text })?;
        let is_after_move =
            commands.last().is_some_and(|it| matches!(it.command, Command::Move(_) | Command::MoveHome { .. }));
        for subject in subjects {
            self.compare(at, &subject, is_after_move).map_err(|text| Mismatch { subject: Some(subject), text })?;
        }
        Ok(found)
    }
}

impl Mismatch {
    fn after(self, at: Position, commands: &[Invocation]) -> Self {
        let names: Vec<_> = commands.iter().map(|invocation| command_name(&invocation.command)).collect();
        let text = format!("at index {} of shard {} ({}), {}", at.log_index, at.shard, names.join(", "), self.text);
        Self { text, ..self }
    }
}

/// Whether the command fires timeouts, moves records or depends on the index of typed codes.
fn is_opaque(command: &Command) -> bool {
    use Command as C;
    matches!(command, C::Tick | C::MoveHome { .. } | C::Move(_) | C::Transfer(_) | C::AttachCode { .. })
}

fn has_specified_reply(command: &Command) -> bool {
    use Command as C;
    match command {
        C::Move(step) => matches!(step, MoveStep::Commit { .. }),
        C::Suspend { .. } | C::RegionKeys(_) | C::Registry(_) | C::MoveHome { .. } | C::Transfer(_) => false,
        _ => true,
    }
}
