//! Shards without replicas or a network. Commands are batched, delayed and repeated at random.

use std::collections::{BTreeMap, BTreeSet};

use kindred_core::id::{AccountId, RegionIndex, RequestId, ShardId};
use kindred_core::limits::SILENCE_MS;
use kindred_core::migration::account::{MoveStep, StepTarget, pending_steps};
use kindred_core::model::{DirectoryState, Method, TicketOutcome, TicketState};
use kindred_core::outcome::{Effect, Outcome, Reply, SweepResult};
use kindred_core::state::{HistoryPiece, Key, Record, Shard, Timer, View as _};
use kindred_core::state_machine::command::{Command, Entry, Invocation, Principal};
use kindred_core::state_machine::memory::Memory;
use rand::rngs::StdRng;
use rand::seq::IteratorRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use crate::conformance::{Conformance, Position, RealShard, command_name, event_batches};

pub const DIRECTORY: ShardId = ShardId(1);
pub const REGIONS: [RegionIndex; 2] = [RegionIndex(0), RegionIndex(1)];
pub const DAY_MS: u64 = 86_400_000;

pub fn shard_of(region: RegionIndex) -> ShardId {
    ShardId(100 * (u32::from(region.0) + 1))
}

pub struct Cluster {
    pub rng: StdRng,
    /// Whether entries are those of cluster version 2. Half of the runs start before it.
    pub is_compact: bool,
    /// Whether entries record events. Two thirds of the runs start without them.
    has_events: bool,
    /// Whether entries of cluster version 4 are those of version 5 instead.
    has_removal_rules: bool,
    /// How often each group of an account's commands is drawn. A run that favours one group gets deep into its rules.
    pub weights: [u32; 5],
    /// Each kind of result so far, as `command:result`, `event:kind` or `ended:reason`.
    pub results: BTreeSet<String>,
    conformance: Conformance,
    log_index: u64,
    queued: BTreeMap<ShardId, Vec<Invocation>>,
    /// The commands that are young enough to arrive again.
    sent: Vec<(ShardId, Invocation)>,
}

impl Cluster {
    pub fn new(seed: u64) -> Self {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut cluster = Self {
            weights: [8, 8, 3, 8, 2].map(|weight| weight * [1, 1, 1, 12][rng.random_range(0..4_usize)]),
            rng,
            is_compact: seed.is_multiple_of(2),
            has_events: seed.is_multiple_of(3),
            has_removal_rules: seed % 5 < 2,
            results: BTreeSet::new(),
            conformance: Conformance::default(),
            log_index: 0,
            queued: BTreeMap::new(),
            sent: Vec::new(),
        };
        for (shard, region) in [(DIRECTORY, REGIONS[0]), (ShardId(100), REGIONS[0]), (ShardId(200), REGIONS[1])] {
            let time_ms = [0, 40_000, 400 * DAY_MS][cluster.rng.random_range(0..3_usize)];
            let mut memory = Memory::default();
            memory.write(&[(
                Key::Shard,
                Some(Record::Shard(Shard { time_ms, idle_ms: time_ms / 2, ..Shard::default() })),
            )]);
            cluster.conformance.load(cluster.position(shard), RealShard { region, memory });
        }
        cluster
    }

    pub fn step(&mut self) -> Result<(), String> {
        match self.rng.random_range(0..1_000) {
            0..12 => return self.sleep(),
            12 => self.is_compact = true,
            13..15 => self.has_events = true,
            15 => self.has_removal_rules = true,
            16..70 => self.repeat(),
            70..330 => self.deliver_effect(),
            _ => _ = self.send_random_command(),
        }
        if self.rng.random_bool(0.7) { self.flush() } else { Ok(()) }
    }

    pub fn has_revocation_rules(&self) -> bool {
        self.is_compact && self.has_events
    }

    pub fn has_removal_rules(&self) -> bool {
        self.has_revocation_rules() && self.has_removal_rules
    }

    /// Its times are the number of entries so far.
    pub fn conformance(&self) -> &Conformance {
        &self.conformance
    }

    pub fn memory(&self, shard: ShardId) -> &Memory {
        &self.conformance.shard(shard).unwrap().memory
    }

    /// The region that the directory names, which is the wrong one during a part of each migration.
    pub fn home_of(&self, id: &AccountId) -> Option<RegionIndex> {
        match self.memory(DIRECTORY).records.get(&Key::Directory(id.clone()))? {
            Record::Directory(entry) if entry.state != DirectoryState::Unclaimed => Some(entry.home),
            _ => None,
        }
    }

    fn shard_or(&self, id: &AccountId, otherwise: ShardId) -> ShardId {
        self.home_of(id).map_or(otherwise, shard_of)
    }

    /// Sends a command, now and then under the request id of another.
    pub fn send(&mut self, shard: ShardId, principal: Principal, command: Command) {
        let reused = self.sent.iter().rev().take(20).choose(&mut self.rng).map(|(_, earlier)| earlier.request);
        let is_reusable = !matches!(command, Command::MoveHome { .. })
            && !self
                .sent
                .iter()
                .any(|(_, it)| Some(it.request) == reused && matches!(it.command, Command::MoveHome { .. }));
        let request = reused
            .filter(|_| is_reusable && self.rng.random_bool(0.06))
            .unwrap_or_else(|| RequestId(self.rng.random()));
        let policy_version = self.rng.random_range(0..3);
        self.submit(shard, Invocation { request, policy_version, principal, command });
    }

    pub fn submit(&mut self, shard: ShardId, invocation: Invocation) {
        self.sent.push((shard, invocation.clone()));
        self.queued.entry(shard).or_default().push(invocation);
    }

    fn repeat(&mut self) {
        if let Some((shard, invocation)) = self.sent.iter().rev().take(40).choose(&mut self.rng).cloned() {
            let home = invocation.command.home_account().and_then(|id| self.home_of(id));
            self.submit(home.map_or(shard, shard_of), invocation);
        }
    }

    /// Does what a leader does with one item of its outbox.
    fn deliver_effect(&mut self) {
        let region = REGIONS[self.rng.random_range(0..REGIONS.len())];
        let source = shard_of(region);
        let items = self.memory(source).outbox(0, 4).unwrap();
        let Some(item) = items.into_iter().choose(&mut self.rng) else { return };
        let (shard, command) = match item.effect {
            Effect::Settle { ticket, outcome } => (shard_of(ticket.region()), Command::Settle { ticket, outcome }),
            Effect::MarkDeleted { account, claim } => (DIRECTORY, Command::MarkDeleted { account, claim }),
            Effect::ConfirmClaim { account, claim, home_epoch } => {
                (DIRECTORY, Command::ConfirmClaim { account, claim, home_epoch })
            }
            Effect::AttachCode { account, ticket, requester, lookup } => {
                (self.shard_or(&account, source), Command::AttachCode { account, ticket, requester, lookup })
            }
            Effect::DetachCode { account, ticket } => {
                (self.shard_or(&account, source), Command::DetachCode { account, ticket })
            }
            Effect::MoveHome { account, home_epoch } if self.continue_move(region, &account, home_epoch) => return,
            _ => (source, Command::Tick),
        };
        self.send(shard, Principal::Cluster, command);
        self.send(source, Principal::Cluster, Command::AckEffects { effects: vec![item.id] });
    }

    /// Sends the migration's first step that has not taken effect. Returns false if none is left.
    fn continue_move(&mut self, from: RegionIndex, id: &AccountId, home_epoch: u64) -> bool {
        let steps = pending_steps(self.memory(shard_of(from)), from, id, home_epoch).unwrap();
        let steps = steps.into_iter().map(|(target, step)| match target {
            StepTarget::Source => (shard_of(from), step),
            StepTarget::Directory => (DIRECTORY, step),
            StepTarget::Home(region) => (shard_of(region), step),
        });
        let is_done = |(shard, step): &(ShardId, MoveStep)| {
            let record = |key: fn(AccountId) -> Key| self.memory(*shard).records.get(&key(id.clone()));
            match (step, record(Key::StagedPayload), record(Key::Directory)) {
                (MoveStep::Stage(_), Some(Record::StagedPayload(staged)), _) => staged.home_epoch == home_epoch,
                (MoveStep::Commit { .. }, _, Some(Record::Directory(entry))) => match entry.state {
                    DirectoryState::Home { home_epoch: known } => known >= home_epoch,
                    other => other == DirectoryState::Deleted,
                },
                (MoveStep::Activate { .. }, staged, _) => staged.is_none(),
                _ => false,
            }
        };
        let Some((mut shard, mut step)) = steps.into_iter().find(|step| !is_done(step)) else { return false };
        if self.rng.random_bool(0.05) {
            (shard, step) = (shard_of(from), MoveStep::Abort { account: id.clone(), home_epoch });
        }
        if let MoveStep::Stage(payload) = &mut step
            && self.has_removal_rules()
            && self.rng.random_bool(0.5)
        {
            let pieces = payload.take_pieces(self.rng.random_range(1..20_000));
            self.stage_pieces(shard, pieces);
        }
        self.send(shard, Principal::Cluster, Command::Move(step));
        true
    }

    /// Now and then one is lost.
    pub fn stage_pieces(&mut self, shard: ShardId, pieces: Vec<HistoryPiece>) {
        let lost = self.rng.random_range(0..pieces.len() * 8 + 1);
        for (_, piece) in pieces.into_iter().enumerate().filter(|(at, _)| *at != lost) {
            self.send(shard, Principal::Cluster, Command::Move(MoveStep::StagePiece(Box::new(piece))));
        }
    }

    fn flush(&mut self) -> Result<(), String> {
        let queued = std::mem::take(&mut self.queued);
        let entries = queued.iter().flat_map(|(shard, commands)| {
            commands
                .chunk_by(|last, next| last.command.may_precede(&next.command))
                .map(|commands| (*shard, commands.to_vec()))
        });
        for (shard, commands) in entries {
            self.log_index += 1;
            let elapsed_ms = if self.rng.random_bool(0.05) {
                self.rng.random_range(0..9_000)
            } else {
                self.rng.random_range(0..300)
            };
            let wall_ms = self.rng.random_range(0..1 << 41);
            let entropy = self.rng.random();
            let is_compact = self.is_compact;
            let retention_ms = [1_000, 60_000, 3 * DAY_MS][self.rng.random_range(0..3_usize)];
            let event_retention_ms = if self.has_events { retention_ms } else { 0 };
            let entry = Entry {
                elapsed_ms,
                wall_ms,
                entropy,
                assigns_status_indexes: true,
                is_compact,
                event_retention_ms,
                commands,
                has_revocation_rules: self.has_revocation_rules(),
                has_removal_rules: self.has_removal_rules(),
                // Wall clocks are random, so a steady one in every entry would end most lifetimes at once.
                steady_wall_ms: if self.has_removal_rules() && self.rng.random_bool(0.1) { wall_ms } else { 0 },
                has_lock_events: self.has_revocation_rules(),
            };
            let region = self.conformance.shard(shard).unwrap().region;
            let result = self.conformance.commit(self.position(shard), region, &entry).map_err(|it| it.to_string())?;
            for (invocation, (reply, _)) in entry.commands.iter().zip(&result.replies) {
                self.results.insert(format!(
                    "{}:{}",
                    command_name(&invocation.command),
                    result_name(reply, &invocation.command)
                ));
            }
            self.results.extend(result.changes.iter().filter_map(|(_, record)| match record {
                Some(Record::Tombstone(tombstone)) => Some(format!("ended:{:?}", tombstone.reason)),
                _ => None,
            }));
            let events = event_batches(&result.changes).flat_map(|batch| &batch.events);
            self.results.extend(events.map(|event| format!("event:{}", first_word(&format!("{:?}", event.kind)))));
        }
        Ok(())
    }

    /// Lets time pass in all shards, and then checks that their leaders' periodic work misses no timeout.
    fn sleep(&mut self) -> Result<(), String> {
        self.flush()?;
        let ms = [20_000, 70_000, 200_000, DAY_MS + 1, 6 * DAY_MS, 40 * DAY_MS][self.rng.random_range(0..6_usize)];
        self.sent.clear();
        for shard in REGIONS.map(shard_of) {
            let mut real = self.conformance.shard(shard).unwrap().clone();
            let before = Shard::of(&real.memory).unwrap();
            let idle_ms = before.idle_ms + if self.rng.random_bool(0.8) { ms } else { ms.min(SILENCE_MS) };
            let time_ms = before.time_ms + ms;
            real.memory.write(&[(Key::Shard, Some(Record::Shard(Shard { time_ms, idle_ms, ..before })))]);
            self.conformance.load(self.position(shard), real);

            let due = self.memory(shard).timers(time_ms, usize::MAX).unwrap().into_iter();
            let tickets =
                due.filter_map(|(_, timer)| if let Timer::TicketDeadline(id) = timer { Some(id) } else { None });
            self.send(shard, Principal::Cluster, Command::Expire { tickets: tickets.collect() });
            self.send(shard, Principal::Cluster, Command::Tick);
            for account in self.memory(shard).accounts(None, usize::MAX).unwrap() {
                let sessions = account.live_sessions().map(|session| (account.id.clone(), session.id)).collect();
                self.send(shard, Principal::Operator("ops".into()), Command::Sweep { sessions });
            }
            self.flush()?;
            self.conformance.check_deadlines(shard, time_ms).map_err(|it| it.to_string())?;
        }
        Ok(())
    }

    fn position(&self, shard: ShardId) -> Position {
        Position { shard, log_index: self.log_index, at_us: self.log_index }
    }
}

fn result_name(reply: &Reply, command: &Command) -> String {
    let text = match reply {
        Ok(Outcome::Decided(TicketOutcome::Refused(rejection))) | Err(rejection) => format!("{rejection:?}"),
        Ok(Outcome::Decided(outcome)) => format!("{outcome:?}"),
        Ok(Outcome::Swept(results)) => {
            format!("{:?}", results.iter().find(|it| **it != SweepResult::Nothing)).replace("Some(", "")
        }
        Ok(Outcome::Ticket(ticket)) => match (&ticket.state, command) {
            (TicketState::Linked { .. }, Command::Approve { .. }) if ticket.method == Method::UnboundCode => {
                "LinkedByUnboundCode".into()
            }
            (TicketState::Linked { .. }, Command::Approve { .. }) => "Linked".into(),
            (TicketState::Approved { .. }, Command::Approve { .. }) => "Approved".into(),
            _ => "Ticket".into(),
        },
        Ok(Outcome::Registered { set_version: 2.., .. }) => "RegisteredAgain".into(),
        Ok(Outcome::Session(session)) if session.joined && session.seq == 1 => "FirstSession".into(),
        Ok(Outcome::AccountRecovery(None)) => "NoRecovery".into(),
        Ok(outcome) => format!("{outcome:?}"),
    };
    first_word(&text).to_owned()
}

fn first_word(text: &str) -> &str {
    text.split([' ', '(']).next().unwrap()
}
