//! Drives account migrations on the leader (docs/design/sharding.md). It pushes outgoing accounts to their new home
//! region, and resolves staged incoming accounts whose source region has stopped responding.
//!
//! **Invariant:** every step is idempotent and logged by the shard it affects, so the driver needs no durable state.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kindred_core::id::{AccountId, RegionIndex, ShardId};
use kindred_core::limits::{ACCOUNT_PAYLOAD_KEPT_MS, MOVE_TIMEOUT_MS};
use kindred_core::migration::account::{MoveStep, StepTarget, pending_steps, resolve_staged, staging_steps};
use kindred_core::model::{DirectoryEntry, DirectoryState};
use kindred_core::mutant;
use kindred_core::outcome::{Aggregate, Effect, OutboxItem, Outcome, Reply};
use kindred_core::state::{Key, ReadError, Record, Shard, View};
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::query::{Query, is_aborted};
use kindred_wire::routing::account_routing;
use kindred_wire::shards::{Consistency, ShardData};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, timeout};

use crate::leader::outbox::scan_outbox;
use crate::replica::Replica;
use crate::replica::internal::{STEP_TIMEOUT, internal_submission, propose};

/// Concurrent migrations per shard.
const MIGRATIONS_MAX: usize = 16;
/// Poll interval, and delay before retrying a stalled migration.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// Attempts to stage one piece of a history. They span an election, which would otherwise undo a long copy.
const PIECE_ATTEMPTS: usize = 4;

/// Drives the shard's account migrations whenever this replica is the leader, until aborted.
pub(crate) async fn run(replica: Arc<Replica>, shards: Arc<dyn ShardData>) {
    let mut poll = tokio::time::interval(RETRY_INTERVAL);
    poll.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut changes = replica.state.watch(Aggregate::Moves);
    let mut first = 0;
    let mut latest = 0;
    let mut active = BTreeSet::<u64>::new();
    let mut migrations = JoinSet::<u64>::new();
    loop {
        tokio::select! {
            biased;
            () = changes.changed() => {}
            // Frees capacity for the next migration.
            Some(ended) = migrations.join_next() => {
                if let Ok(id) = ended {
                    active.remove(&id);
                }
            }
            _ = poll.tick() => {}
        }
        if !replica.is_leader() {
            continue;
        }
        let waiting = replica.state.read(|view, live| due_migrations(view, live.time_ms, &mut first));
        for (id, account, home_epoch) in round_robin(replica.ok_or_report(waiting).unwrap_or_default(), latest) {
            if migrations.len() >= MIGRATIONS_MAX {
                break;
            }
            if !active.insert(id) {
                continue;
            }
            latest = id;
            let replica = replica.clone();
            let shards = shards.clone();
            migrations.spawn(async move {
                let driver =
                    MigrationDriver { replica: &replica, shards: shards.as_ref(), account: &account, home_epoch };
                let is_done = driver.advance().await;
                if !is_done || !propose(&replica, Command::AckEffects { effects: vec![id] }).await {
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                id
            });
        }
    }
}

/// An account migration that is due to run: (outbox item id, account, home epoch).
type DueMigration = (u64, AccountId, u64);

fn due_migrations(view: &dyn View, now_ms: u64, first: &mut u64) -> Result<Vec<DueMigration>, ReadError> {
    let is_move = |item: &OutboxItem| matches!(item.effect, Effect::MoveHome { .. });
    let is_due = |item: &OutboxItem| item.due_ms <= now_ms;
    let migrations = scan_outbox(view, first, is_move, is_due)?.into_iter().filter_map(|item| match item.effect {
        Effect::MoveHome { account, home_epoch } => Some((item.id, account, home_epoch)),
        _ => None,
    });
    Ok(migrations.collect())
}

/// Rotates the list to start after the last migration tried. Migrating accounts reject writes, so those with an
/// unreachable destination must not starve the others.
fn round_robin(mut all: Vec<DueMigration>, latest: u64) -> Vec<DueMigration> {
    let already_tried = all.partition_point(|(id, ..)| *id <= latest);
    all.rotate_left(already_tried);
    all
}

/// The failpoint that is reached just before `next`.
fn failpoint_before(next: &MoveStep) -> &'static str {
    match next {
        MoveStep::StagePiece(_) | MoveStep::Stage(_) => "move.begun",
        MoveStep::Fence { .. } => "move.brought",
        MoveStep::Commit { .. } => "move.fenced",
        MoveStep::Activate { .. } => "move.committed",
        _ => "move.entered",
    }
}

/// Drives one migration attempt of one account.
struct MigrationDriver<'a> {
    replica: &'a Replica,
    shards: &'a dyn ShardData,
    account: &'a AccountId,
    home_epoch: u64,
}

impl MigrationDriver<'_> {
    /// Runs steps until one fails. Returns true when none remain.
    async fn advance(&self) -> bool {
        let Some(here) = self.replica.home() else { return true };
        loop {
            if self.replica.ok_or_report(self.replica.state.read(|view, _| self.is_slot_migrating(view))) != Some(false)
            {
                return false;
            }
            let steps = self.replica.state.read(|view, _| pending_steps(view, here, self.account, self.home_epoch));
            let Some(steps) = self.replica.ok_or_report(steps) else { return false };
            if steps.is_empty() {
                return self.resolve_staged(here).await;
            }
            for (target, step) in steps {
                let at = std::slice::from_ref(self.account);
                self.replica.state.failpoints().reach(failpoint_before(&step), at, 0).await;
                if !self.run_step(here, target, step).await {
                    self.abort_if_overdue().await;
                    return false;
                }
            }
        }
    }

    /// Whether the account has data here and its slot is migrating. The slot's next owner continues the migration.
    fn is_slot_migrating(&self, view: &dyn View) -> Result<bool, ReadError> {
        let has = |key: fn(AccountId) -> Key| Ok::<_, ReadError>(view.get(&key(self.account.clone()))?.is_some());
        Ok(!Shard::of(view)?.accepts_writes(|| Some(self.account.slot()))
            && (has(Key::Account)? || has(Key::StagedPayload)?))
    }

    /// Submits one migration step to its target shard. Returns false if it must be retried.
    async fn run_step(&self, here: RegionIndex, target: StepTarget, step: MoveStep) -> bool {
        // After the fence, no region serves the account until the directory shard commits, so check that it is up.
        if matches!(step, MoveStep::Fence { .. }) && !self.is_directory_reachable().await {
            return false;
        }
        let map = self.shards.map();
        let shard = match target {
            StepTarget::Source => return propose(self.replica, Command::Move(step)).await,
            StepTarget::Directory => map.directory(self.account),
            StepTarget::Home(home) => map.account(home, self.account),
        };
        let Some(shard) = shard else { return false };
        let is_activation = matches!(step, MoveStep::Activate { .. });
        match self.submit_step(shard, step).await {
            Some(Ok(Outcome::Claimed(entry))) => self.has_left(here, &entry),
            Some(Ok(_)) => true,
            // The destination has discarded the staged copy, so stage it again.
            Some(Err(_)) if is_activation => {
                let steps = self.replica.state.read(|view, _| staging_steps(view, self.account));
                for step in self.replica.ok_or_report(steps).unwrap_or_default() {
                    if !matches!(self.submit_step(shard, step).await, Some(Ok(_))) {
                        break;
                    }
                }
                false
            }
            Some(Err(refused)) => {
                tracing::error!(shard = shard.0, ?refused, "destination refused an account migration step");
                false
            }
            None => false,
        }
    }

    async fn submit_step(&self, shard: ShardId, mut step: MoveStep) -> Option<Reply> {
        if let MoveStep::Stage(payload) = &mut step {
            payload.shard = Some(self.replica.shard());
        }
        if matches!(step, MoveStep::StagePiece(_)) {
            for _ in 1..PIECE_ATTEMPTS {
                if let Some(reply) = self.submit_once(shard, step.clone()).await {
                    return Some(reply);
                }
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
        self.submit_once(shard, step).await
    }

    async fn submit_once(&self, shard: ShardId, step: MoveStep) -> Option<Reply> {
        let submitted = self.shards.submit(shard, internal_submission(Command::Move(step)));
        Some(timeout(STEP_TIMEOUT, submitted).await.ok()?.ok()?.reply)
    }

    async fn is_directory_reachable(&self) -> bool {
        let Some(shard) = self.shards.map().directory(self.account) else { return false };
        let query = self.shards.query(shard, Query::Directory(self.account.clone()), Consistency::Linearizable);
        timeout(STEP_TIMEOUT, query).await.is_ok_and(|response| response.is_ok())
    }

    /// Whether the directory entry shows that the account has left, through this attempt or a later one.
    fn has_left(&self, here: RegionIndex, entry: &DirectoryEntry) -> bool {
        let has_left = match entry.state {
            DirectoryState::Home { home_epoch } => home_epoch >= self.home_epoch && entry.home != here,
            // Deleted after it left: a migrating account cannot be deleted here.
            DirectoryState::Deleted => true,
            DirectoryState::Unclaimed | DirectoryState::Claimed | DirectoryState::Lost => false,
        };
        if !has_left {
            let shard = self.replica.shard().0;
            tracing::error!(shard, state = ?entry.state, "directory shard did not commit the account migration");
        }
        has_left
    }

    /// Aborts a migration that has timed out, so that the account accepts writes again. Not allowed after the fence.
    async fn abort_if_overdue(&self) {
        let outbound = self.replica.state.read(|view, live| {
            let outbound = view.account(self.account)?.and_then(|account| account.migration.outbound.clone());
            Ok::<_, ReadError>(outbound.map(|outbound| (outbound, live.time_ms)))
        });
        let Some((outbound, now_ms)) = self.replica.ok_or_report(outbound).flatten() else { return };
        let should_abort = !outbound.is_fenced && now_ms >= outbound.since_ms + MOVE_TIMEOUT_MS;
        mutant!(let should_abort = should_abort || crate::mutants::aborts_after_fence(outbound.is_fenced));
        if should_abort {
            tracing::warn!(
                shard = self.replica.shard().0,
                "aborting account migration: destination region did not respond before the deadline"
            );
            let account = self.account.clone();
            let home_epoch = self.home_epoch;
            propose(self.replica, Command::Move(MoveStep::Abort { account, home_epoch })).await;
        }
    }

    /// Activates or discards a staged account according to the directory shard, which works even if the source region
    /// is down. Returns true once resolved.
    async fn resolve_staged(&self, here: RegionIndex) -> bool {
        let found = self.replica.state.read(|view, live| {
            let found = view.get(&Key::StagedPayload(self.account.clone()))?;
            Ok::<_, ReadError>(found.map(|record| (record, live.time_ms)))
        });
        let Some(found) = self.replica.ok_or_report(found) else { return false };
        let Some((Record::StagedPayload(payload), now_ms)) = found else { return true };
        if payload.home_epoch != self.home_epoch {
            return true;
        }
        let Ok(Some(entry)) = account_routing::directory_entry(self.shards, self.account).await else { return false };
        if payload.is_newer_than(&entry) {
            return false;
        }
        let is_old = now_ms >= payload.time_ms + ACCOUNT_PAYLOAD_KEPT_MS;
        let mut step = resolve_staged(self.account, self.home_epoch, here, &entry);
        // The source may have fenced the account and then gone down. It will commit the migration when it returns, so
        // the staged copy must survive. Otherwise the account would vanish and its id could be registered again.
        if step.is_none() && is_old && self.source_aborted(payload.from).await {
            step = Some(MoveStep::DiscardStaged { account: self.account.clone(), home_epoch: self.home_epoch });
        }
        let Some(step) = step else { return false };
        propose(self.replica, Command::Move(step)).await
    }

    /// Whether the source region confirms that it aborted this attempt.
    async fn source_aborted(&self, from: RegionIndex) -> bool {
        let Some(shard) = self.shards.map().account(from, self.account) else { return false };
        let query = self.shards.query(shard, Query::Account(self.account.clone()), Consistency::Linearizable);
        let response = timeout(STEP_TIMEOUT, query).await;
        response.is_ok_and(|response| response.is_ok_and(|observed| is_aborted(&observed.answer, self.home_epoch)))
    }
}

#[cfg(test)]
mod tests {
    use kindred_core::state::Change;
    use kindred_core::state_machine::memory::Memory;

    use super::*;

    fn outbox_item(id: u64, effect: Effect) -> Change {
        (Key::Outbox(id), Some(Record::Outbox(OutboxItem { id, due_ms: 5, effect })))
    }

    #[test]
    fn a_backlog_of_other_effects_is_read_once_and_does_not_starve_migrations() {
        let ann = AccountId::new(b"ann").unwrap();
        let mut memory = Memory::default();
        let home = RegionIndex(1);
        let stalled =
            || Effect::RevokeStatusIndexes { shard: None, account: ann.clone(), home, status_indexes: vec![1] };
        let mut changes: Vec<_> = (10..20_000).map(|id| outbox_item(id, stalled())).collect();
        changes.extend(
            (20_000..20_004).map(|id| outbox_item(id, Effect::MoveHome { account: ann.clone(), home_epoch: id })),
        );
        memory.write(&changes);
        let mut first = 0;
        assert!(due_migrations(&memory, 4, &mut first).unwrap().is_empty(), "too early");
        assert!((16_000..20_000).contains(&first), "one scan is limited, and the next continues it: {first}");
        assert!(due_migrations(&memory, 4, &mut first).unwrap().is_empty(), "too early");
        assert_eq!(first, 20_000);
        let all = due_migrations(&memory, 5, &mut first).unwrap();
        let order = |latest| round_robin(all.clone(), latest).into_iter().map(|(id, ..)| id).collect::<Vec<_>>();
        assert_eq!(order(0), [20_000, 20_001, 20_002, 20_003]);
        assert_eq!(order(20_001), [20_002, 20_003, 20_000, 20_001]);
        assert_eq!(order(20_003), order(0));
    }
}
