//! Injects and heals faults, and runs the scheduled follow-ups such as restarts. `World::apply_fault` maps each
//! [`Injection`] to its effect.

use std::sync::atomic::Ordering;

use rand::RngExt as _;
use rand::seq::IteratorRandom as _;

use kindred_core::id::ShardId;
use kindred_store::engine::{Column, Read as _};
use kindred_store::keys::{self, MetaKey};

use crate::faults::{Fault, Injection, Refused};
use crate::world::event::{Event, What};
use crate::world::seat::{Order, Seat};
use crate::world::wire::Weather;
use crate::world::{Failed, World};

#[derive(Clone, Debug)]
pub(super) enum Todo {
    /// Heals the injection with this id.
    Heal(u64),
    Start(usize),
    /// Crashes a node and restarts it after this many milliseconds.
    CrashAgain(usize, u64),
}

impl World {
    /// Injects and counts a fault. Rejects one that could destroy the last intact copy of some data, that the network
    /// does not support, or that does not apply now, such as crashing a stopped node.
    pub fn inject(&mut self, injection: &Injection) -> Result<(), Refused> {
        let fault = injection.fault();
        self.check(injection)?;
        let number = self.number();
        let counted_when_it_strikes = matches!(
            fault,
            Fault::CrashAtPoint
                | Fault::TornWrite
                | Fault::SyncError
                | Fault::ReadError
                | Fault::ReplyLost
                | Fault::NamesGone
        ) || (fault <= Fault::FeedReorder && self.strikes_each_message());
        // The injection's event precedes the events that it causes. If it fails, all of them are discarded.
        let position = self.watch.events.len();
        let struck = self.strike(injection);
        if struck.is_err() {
            self.watch.events.truncate(position);
            return Err(Refused::Node(fault));
        }
        let at_us = self.now_us();
        self.watch.events.insert(position, Event { at_us, what: What::Injected(injection.clone()) });
        if !counted_when_it_strikes {
            self.counts.add(fault);
        }
        if is_lasting(injection) {
            self.active.insert(number, injection.clone());
            self.block();
            if injection.for_ms() > 0 {
                self.later(injection.for_ms(), Todo::Heal(number));
            }
        }
        Ok(())
    }

    /// Heals every fault, cancels scheduled and armed ones, and starts stopped nodes. Lost data stays lost, and the
    /// endpoints of broken or half-open connections may take 30 s to notice.
    pub fn heal(&mut self) -> Result<(), Failed> {
        for number in self.active.keys().copied().collect::<Vec<_>>() {
            self.end(number)?;
        }
        self.agenda.clear();
        self.wires.keep_replies();
        for seat in self.seats.clone() {
            seat.clock.mend();
            seat.slow(0);
            seat.killer.disarm();
            seat.disk().set_free_bytes(None);
            seat.disk().reopen();
            seat.reads.fail(0);
            self.resume(seat.node)?;
            self.start(seat.node)?;
        }
        Ok(())
    }

    /// Counts a fault that was not injected here: a client fault or unusual settings.
    pub fn count(&mut self, fault: Fault) {
        self.counts.add(fault);
    }

    /// Nodes that lost or corrupted data and have not been repaired yet.
    pub fn impaired(&self) -> impl Iterator<Item = usize> {
        self.impaired.iter().copied()
    }

    /// Whether the replica has corrupt records. Nothing scrubs the disk, so they may go unnoticed for a long time.
    pub fn is_rotten(&self, node: usize, shard: ShardId) -> bool {
        self.rotten.contains_key(&(node, shard))
    }

    fn number(&mut self) -> u64 {
        self.numbers += 1;
        self.numbers
    }

    fn strikes_each_message(&self) -> bool {
        self.wires.can(Fault::MessageDuplicate)
    }

    fn later(&mut self, after_ms: u64, todo: Todo) {
        let number = self.number();
        self.agenda.insert((self.now_us() + after_ms * 1_000, number), todo);
    }

    /// Runs the scheduled actions that are due.
    pub(super) fn due(&mut self) -> Result<(), Failed> {
        while let Some(entry) = self.agenda.first_entry() {
            if entry.key().0 > self.wires.elapsed().as_micros() as u64 {
                return Ok(());
            }
            match entry.remove() {
                Todo::Heal(number) => self.end(number)?,
                Todo::Start(node) => self.start(node)?,
                Todo::CrashAgain(node, down_ms) => {
                    if self.is_up(node) {
                        self.crash(node)?;
                        self.later(down_ms, Todo::Start(node));
                    }
                }
            }
        }
        Ok(())
    }

    /// Schedules the restart of a process that died, after the downtime that its injection specified.
    pub(super) fn comes_back(&mut self, node: usize) {
        let down_ms = self.down_ms.remove(&node).unwrap_or(DOWN_MS);
        if down_ms > 0 {
            self.later(down_ms, Todo::Start(node));
        }
    }

    /// Updates the network to match the active faults.
    pub(super) fn block(&mut self) {
        let weather = Weather::of(self.active.values(), self.setup.nodes);
        self.wires.set(&weather);
    }

    fn end(&mut self, number: u64) -> Result<(), Failed> {
        let Some(injection) = self.active.remove(&number) else { return Ok(()) };
        match &injection {
            Injection::DiskFull { node, .. } => self.seat(*node)?.disk().set_free_bytes(None),
            Injection::SlowDisk { node, .. } => self.seat(*node)?.slow(0),
            Injection::Pause { node, .. } => self.resume(*node)?,
            Injection::NamesGone { node, .. } => self.seat(*node)?.names.hide(false),
            Injection::BadConfig { node, .. } => self.configure(*node, false)?,
            _ => self.block(),
        }
        self.tell(What::Healed(injection));
        Ok(())
    }

    fn check(&self, injection: &Injection) -> Result<(), Refused> {
        let fault = injection.fault();
        if !self.wires.can(fault) {
            return Err(Refused::Network(fault));
        }
        let named: Vec<usize> = match injection {
            Injection::Partition { nodes, .. }
            | Injection::OneWayPartition { nodes, .. }
            | Injection::PowerLoss { nodes, .. }
            | Injection::RestartStorm { nodes, .. } => nodes.clone(),
            Injection::PartialPartition { a, b, .. } => vec![*a, *b],
            Injection::LeaderTransfer { node, to } => vec![*node, *to],
            other => other.node().into_iter().collect(),
        };
        if named.iter().any(|node| !self.serving.contains(node)) {
            return Err(Refused::Node(fault));
        }
        let needs_process = matches!(
            fault,
            Fault::Crash
                | Fault::CrashAtPoint
                | Fault::TornWrite
                | Fault::SyncError
                | Fault::Pause
                | Fault::LeaderTransfer
                | Fault::BadConfig
        );
        let runs = |node: &usize| self.is_up(*node) && !self.is_paused(*node);
        // A power loss needs only one of its nodes to be running.
        let fits =
            if fault == Fault::PowerLoss { named.iter().any(runs) } else { !needs_process || named.iter().all(runs) };
        if !fits {
            return Err(Refused::Node(fault));
        }
        // A non-voter holds no unique data and may be wiped, unless a shard is short of voters and could promote it at
        // any moment.
        let is_missed = fault != Fault::Wipe || self.lacks_votes() || named.iter().any(|node| self.votes(*node));
        if is_missed && matches!(fault, Fault::Wipe | Fault::BitRotLog | Fault::BitRotState) {
            let mut impaired = self.impaired.clone();
            impaired.extend(named);
            if impaired.len() > self.serving.len().min(VOTERS).saturating_sub(1) / 2 || self.lacks_votes() {
                return Err(Refused::Majority(fault));
            }
        }
        Ok(())
    }

    fn strike(&mut self, injection: &Injection) -> Result<(), Failed> {
        match injection {
            Injection::ConnectionReset { node } | Injection::HalfOpen { node } => {
                let (seat, dead) = (self.seat(*node)?, injection.fault() == Fault::HalfOpen);
                if !self.wires.strike(&seat, dead) {
                    return Err("the node has no open connection".into());
                }
            }
            Injection::Crash { node, down_ms } => {
                self.crash(*node)?;
                self.starts_after(*node, *down_ms);
            }
            Injection::CrashAtPoint { node, point, skip, down_ms } => {
                self.down_ms.insert(*node, *down_ms);
                self.seat(*node)?.killer.arm(point, *skip);
            }
            Injection::PowerLoss { nodes, lose_per_mille, down_ms } => {
                for node in nodes.iter().filter(|node| self.is_up(**node)).copied().collect::<Vec<_>>() {
                    self.power_loss(node, *lose_per_mille)?;
                    self.starts_after(node, *down_ms);
                }
            }
            Injection::TornWrite { node, down_ms } => {
                self.down_ms.insert(*node, *down_ms);
                self.seat(*node)?.disk().tear_next_sync();
            }
            Injection::SyncError { node, down_ms } => {
                self.down_ms.insert(*node, *down_ms);
                self.seat(*node)?.disk().fail_next_sync();
            }
            Injection::Wipe { node, down_ms } => {
                self.wipe(*node)?;
                self.starts_after(*node, *down_ms);
            }
            Injection::RestartStorm { nodes, times, every_ms, down_ms } => {
                for (turn, node) in nodes.iter().enumerate() {
                    for time in 0..u64::from(*times) {
                        let at_ms = time * every_ms + turn as u64 * every_ms / nodes.len().max(1) as u64;
                        self.later(at_ms, Todo::CrashAgain(*node, (*down_ms).max(1)));
                    }
                }
            }
            Injection::Pause { node, .. } => self.pause(*node)?,
            Injection::NamesGone { node, .. } => self.seat(*node)?.names.hide(true),
            Injection::BadConfig { node, .. } => self.configure(*node, true)?,
            Injection::LeaderTransfer { node, to } => {
                let to = self.setup.name(*to);
                self.seat(*node)?.order(Order::Transfer(to));
            }
            Injection::ReplyLost { node, answers } => {
                let seat = self.seat(*node)?;
                self.wires.lose_replies(&seat, *answers);
            }
            other => self.strike_machine(other)?,
        }
        Ok(())
    }

    /// Applies disk and clock faults.
    fn strike_machine(&mut self, injection: &Injection) -> Result<(), Failed> {
        match injection {
            Injection::ReadError { node, reads } => self.seat(*node)?.reads.fail(*reads),
            Injection::DiskFull { node, free_bytes, .. } => {
                self.seat(*node)?.disk().set_free_bytes(Some(*free_bytes));
            }
            Injection::SlowDisk { node, sync_ms_max, .. } => self.seat(*node)?.slow(*sync_ms_max),
            Injection::BitRotLog { node, records } => {
                let seat = self.seat(*node)?;
                self.rot(&seat, Column::Log, *records)?;
            }
            Injection::BitRotState { node, records } => {
                let seat = self.seat(*node)?;
                self.rot(&seat, Column::State, *records)?;
            }
            Injection::ClockSkew { node, skew_ms } => self.seat(*node)?.clock.skew(*skew_ms),
            Injection::ClockDrift { node, ppm } => self.seat(*node)?.clock.drift(*ppm),
            Injection::ClockJump { node, by_ms, monotonic } => self.seat(*node)?.clock.jump(*by_ms, *monotonic),
            // Message faults and partitions are derived from the active injections; see `update_network`.
            _ => {}
        }
        Ok(())
    }

    /// Switches between the wrong and the correct configuration, and restarts the node if it is running.
    fn configure(&mut self, node: usize, is_wrong: bool) -> Result<(), Failed> {
        self.seat(node)?.misconfigured.store(is_wrong, Ordering::Relaxed);
        if self.is_up(node) {
            self.crash(node)?;
            self.later(DOWN_MS, Todo::Start(node));
        }
        Ok(())
    }

    fn starts_after(&mut self, node: usize, down_ms: u64) {
        if down_ms > 0 {
            self.later(down_ms, Todo::Start(node));
        }
    }

    /// Flips one bit in each of `records` random records of a random shard. For the log, the vote is a candidate too.
    /// The node counts as impaired until that replica has been replaced.
    fn rot(&mut self, seat: &Seat, column: Column, records: u32) -> Result<(), Failed> {
        let disk = seat.disk();
        let shards: Vec<ShardId> = self.map.shards().into_iter().map(|(shard, _)| shard).collect();
        let shard = *shards.iter().choose(&mut self.chance).ok_or("no shard")?;
        let (from, to) = match column {
            Column::Log => (keys::log(shard, 0), keys::log_end(shard)),
            _ => (keys::state_range(shard, 0).0, keys::state_range(shard, u32::MAX).1),
        };
        let mut found: Vec<(Column, Vec<u8>)> =
            disk.scan(column, &from, &to, usize::MAX)?.into_iter().map(|(key, _)| (column, key)).collect();
        if column == Column::Log {
            found.push((Column::Meta, keys::meta(shard, MetaKey::Vote)));
        }
        let mut struck = false;
        for (column, key) in found.into_iter().sample(&mut self.chance, records as usize) {
            struck |= disk.damage(column, &key, self.chance.random_range(0..1 << 20));
        }
        if !struck {
            return Err("no record to corrupt".into());
        }
        if let Some(replica) = self.replica_id(seat.node, shard) {
            self.rotten.insert((seat.node, shard), replica);
            self.impaired.insert(seat.node);
        }
        Ok(())
    }

    /// Clears the impaired mark of repaired nodes, so that further data loss may be injected.
    pub(super) fn look_after_the_impaired(&mut self) {
        let rebuilt: Vec<_> = self
            .rotten
            .iter()
            .filter(|((node, shard), replica)| self.replica_id(*node, *shard) != Some(**replica))
            .map(|(at, _)| *at)
            .collect();
        for at in rebuilt {
            self.rotten.remove(&at);
        }
        for node in self.impaired.clone() {
            if self.is_ready(node) && !self.rotten.keys().any(|(rotten, _)| *rotten == node) {
                self.impaired.remove(&node);
            }
        }
    }
}

/// Voters per shard.
pub(super) const VOTERS: usize = kindred_core::limits::VOTERS_DEFAULT as usize;
/// Default downtime before a restart.
const DOWN_MS: u64 = 500;

fn is_lasting(injection: &Injection) -> bool {
    let fault = injection.fault();
    fault <= Fault::PartialPartition
        || matches!(fault, Fault::DiskFull | Fault::SlowDisk | Fault::Pause | Fault::NamesGone | Fault::BadConfig)
}
