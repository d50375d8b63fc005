//! Drives account migrations on the leader (docs/design/sharding.md). It pushes outgoing accounts to their new home
//! region, and resolves staged incoming accounts whose source region has stopped responding.
//!
//! **Invariant:** every step is idempotent and logged by the shard it affects, so the driver needs no durable state.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use kindred_core::command::{Aggregate, Command, Effect, OutboxItem, Outcome, Query, Reply};
use kindred_core::id::{AccountId, RegionIndex, ShardId};
use kindred_core::limits::{LUGGAGE_KEPT_MS, MOVE_PATIENCE_MS};
use kindred_core::model::{DirectoryEntry, DirectoryState};
use kindred_core::moving::{Luggage, MoveStep, Place, decided, errands, is_given_up};
use kindred_core::state::{Key, ReadError, Record, Shard, View};
use kindred_wire::homes;
use kindred_wire::shards::{Consistency, Shards};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, timeout};

use crate::duties::{PERFORM_WITHIN, by_cluster, outbox, propose, submission};
use crate::replica::Replica;

/// Concurrent migrations per shard.
const MOVES_MAX: usize = 16;
/// Poll interval, and delay before retrying a stalled migration.
const PAUSE: Duration = Duration::from_secs(1);

/// Runs for one replica, whenever it leads, until aborted.
pub(crate) async fn run(replica: Arc<Replica>, shards: Arc<dyn Shards>) {
    let mut look = tokio::time::interval(PAUSE);
    look.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut news = replica.state.watch(Aggregate::Moves);
    let (mut first, mut latest) = (0, 0);
    let (mut driven, mut moves) = (BTreeSet::<u64>::new(), JoinSet::<u64>::new());
    loop {
        tokio::select! {
            biased;
            () = news.changed() => {}
            // Frees capacity for the next migration.
            Some(ended) = moves.join_next() => {
                if let Ok(id) = ended {
                    driven.remove(&id);
                }
            }
            _ = look.tick() => {}
        }
        if !replica.leads() {
            continue;
        }
        let waiting = replica.state.read(|view, live| due(view, live.time_ms, &mut first));
        for (id, account, home_epoch) in by_turns(replica.noted(waiting).unwrap_or_default(), latest) {
            if moves.len() >= MOVES_MAX {
                break;
            }
            if !driven.insert(id) {
                continue;
            }
            latest = id;
            let (replica, shards) = (replica.clone(), shards.clone());
            moves.spawn(async move {
                let mover = Mover { replica: &replica, shards: shards.as_ref(), account: &account, home_epoch };
                let is_over = mover.goes_on().await;
                if !is_over || !propose(&replica, Command::AckEffects { effects: vec![id] }).await {
                    tokio::time::sleep(PAUSE).await;
                }
                id
            });
        }
    }
}

/// Outbox id, account and home epoch.
type Due = (u64, AccountId, u64);

fn due(view: &dyn View, now_ms: u64, first: &mut u64) -> Result<Vec<Due>, ReadError> {
    let is_due = |item: &OutboxItem| item.due_ms <= now_ms && matches!(item.effect, Effect::MoveHome { .. });
    let moves = outbox(view, first, is_due)?.into_iter().filter_map(|item| match item.effect {
        Effect::MoveHome { account, home_epoch } => Some((item.id, account, home_epoch)),
        _ => None,
    });
    Ok(moves.collect())
}

/// Rotates the list to start after the last migration tried. Migrating accounts reject writes, so those with an
/// unreachable destination must not starve the others.
fn by_turns(mut all: Vec<Due>, latest: u64) -> Vec<Due> {
    let had_theirs = all.partition_point(|(id, ..)| *id <= latest);
    all.rotate_left(had_theirs);
    all
}

/// The failpoint that is reached just before `next`.
fn point(next: &MoveStep) -> &'static str {
    match next {
        MoveStep::Bring(_) => "move.begun",
        MoveStep::Fence { .. } => "move.brought",
        MoveStep::Commit { .. } => "move.fenced",
        MoveStep::Enter { .. } => "move.committed",
        _ => "move.entered",
    }
}

/// Drives one migration attempt of one account.
struct Mover<'a> {
    replica: &'a Replica,
    shards: &'a dyn Shards,
    account: &'a AccountId,
    home_epoch: u64,
}

impl Mover<'_> {
    /// Runs steps until one fails. Returns true when none remain.
    async fn goes_on(&self) -> bool {
        let Some(here) = self.replica.home() else { return true };
        loop {
            if self.replica.noted(self.replica.state.read(|view, _| self.waits_for_slot(view))) != Some(false) {
                return false;
            }
            let errands = self.replica.state.read(|view, _| errands(view, here, self.account, self.home_epoch));
            let Some(errands) = self.replica.noted(errands) else { return false };
            if errands.is_empty() {
                return self.looks_after(here).await;
            }
            for (place, step) in errands {
                let at = std::slice::from_ref(self.account);
                self.replica.state.points().reach(point(&step), at, 0).await;
                if !self.does(here, place, step).await {
                    self.may_give_up().await;
                    return false;
                }
            }
        }
    }

    /// Whether the account has data here and its slot is migrating. The slot's next owner continues the migration.
    fn waits_for_slot(&self, view: &dyn View) -> Result<bool, ReadError> {
        let has = |key: fn(AccountId) -> Key| Ok::<_, ReadError>(view.get(&key(self.account.clone()))?.is_some());
        Ok(!Shard::of(view)?.changes(|| Some(self.account.slot())) && (has(Key::Account)? || has(Key::Luggage)?))
    }

    /// Returns false if the step must be retried.
    async fn does(&self, here: RegionIndex, place: Place, step: MoveStep) -> bool {
        // After the fence, no region serves the account until the directory shard commits, so check that it is up.
        if matches!(step, MoveStep::Fence { .. }) && !self.hears_the_directory().await {
            return false;
        }
        let map = self.shards.map();
        let shard = match place {
            Place::Here => return propose(self.replica, Command::Move(step)).await,
            Place::Directory => map.directory(self.account),
            Place::Home(home) => map.account(home, self.account),
        };
        let Some(shard) = shard else { return false };
        let is_entering = matches!(step, MoveStep::Enter { .. });
        match self.submits(shard, step).await {
            Some(Ok(Outcome::Claimed(entry))) => self.has_left(here, &entry),
            Some(Ok(_)) => true,
            // The destination has discarded the staged copy, so stage it again.
            Some(Err(_)) if is_entering => {
                let luggage = self.replica.state.read(|view, _| Luggage::pack(view, self.account));
                if let Some(luggage) = self.replica.noted(luggage).flatten() {
                    self.submits(shard, MoveStep::Bring(Box::new(luggage))).await;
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

    async fn submits(&self, shard: ShardId, mut step: MoveStep) -> Option<Reply> {
        if let MoveStep::Bring(luggage) = &mut step {
            luggage.shard = Some(self.replica.shard());
        }
        let submitted = self.shards.submit(shard, submission(by_cluster(Command::Move(step))));
        Some(timeout(PERFORM_WITHIN, submitted).await.ok()?.ok()?.reply)
    }

    async fn hears_the_directory(&self) -> bool {
        let Some(shard) = self.shards.map().directory(self.account) else { return false };
        let asked = self.shards.query(shard, Query::Directory(self.account.clone()), Consistency::Linearizable);
        timeout(PERFORM_WITHIN, asked).await.is_ok_and(|told| told.is_ok())
    }

    /// Whether the directory entry shows that the account has left, through this attempt or a later one.
    fn has_left(&self, here: RegionIndex, entry: &DirectoryEntry) -> bool {
        let has_left = match entry.state {
            DirectoryState::Home { home_epoch } => home_epoch >= self.home_epoch && entry.home != here,
            // Deleted after it left: a migrating account cannot be deleted here.
            DirectoryState::Deleted => true,
            DirectoryState::Claimed => false,
        };
        if !has_left {
            tracing::error!(shard = self.replica.shard().0, state = ?entry.state, "directory shard did not commit the account migration");
        }
        has_left
    }

    /// Aborts a migration that has timed out, so that the account accepts writes again. Not allowed after the fence.
    async fn may_give_up(&self) {
        let leaving = self.replica.state.read(|view, live| {
            let mut leaving = None;
            view.look_at_account(self.account, &mut |account| leaving.clone_from(&account.moves.leaving))?;
            Ok::<_, ReadError>(leaving.map(|leaving| (leaving, live.time_ms)))
        });
        let Some((leaving, now_ms)) = self.replica.noted(leaving).flatten() else { return };
        let is_over = !leaving.is_fenced && now_ms >= leaving.since_ms + MOVE_PATIENCE_MS;
        #[cfg(kindred_mutants)]
        let is_over = is_over || (leaving.is_fenced && kindred_core::mutants::is("two-owners-after-a-partition"));
        if is_over {
            tracing::warn!(shard = self.replica.shard().0, "aborting account migration: destination region did not respond before the deadline");
            let (account, home_epoch) = (self.account.clone(), self.home_epoch);
            propose(self.replica, Command::Move(MoveStep::GiveUp { account, home_epoch })).await;
        }
    }

    /// Activates or discards a staged account according to the directory shard, which works even if the source region
    /// is down. Returns true once resolved.
    async fn looks_after(&self, here: RegionIndex) -> bool {
        let found = self.replica.state.read(|view, live| {
            let found = view.get(&Key::Luggage(self.account.clone()))?;
            Ok::<_, ReadError>(found.map(|record| (record, live.time_ms)))
        });
        let Some(found) = self.replica.noted(found) else { return false };
        let Some((Record::Luggage(luggage), now_ms)) = found else { return true };
        if luggage.home_epoch != self.home_epoch {
            return true;
        }
        let Ok(Some(entry)) = homes::entry(self.shards, self.account).await else { return false };
        let is_old = now_ms >= luggage.time_ms + LUGGAGE_KEPT_MS;
        let mut step = decided(self.account, self.home_epoch, here, &entry);
        // The source may have fenced the account and then gone down. It will commit the migration when it returns, so
        // the staged copy must survive. Otherwise the account would vanish and its id could be registered again.
        if step.is_none() && is_old && self.stays(luggage.from).await {
            step = Some(MoveStep::Forget { account: self.account.clone(), home_epoch: self.home_epoch });
        }
        let Some(step) = step else { return false };
        propose(self.replica, Command::Move(step)).await
    }

    /// Whether the source region confirms that it aborted this attempt.
    async fn stays(&self, from: RegionIndex) -> bool {
        let Some(shard) = self.shards.map().account(from, self.account) else { return false };
        let asked = self.shards.query(shard, Query::Account(self.account.clone()), Consistency::Linearizable);
        let told = timeout(PERFORM_WITHIN, asked).await;
        told.is_ok_and(|told| told.is_ok_and(|observed| is_given_up(&observed.answer, self.home_epoch)))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used, clippy::expect_used)]
    use kindred_core::memory::Memory;
    use kindred_core::state::Change;

    use super::*;

    fn waits(id: u64, effect: Effect) -> Change {
        (Key::Outbox(id), Some(Record::Outbox(OutboxItem { id, due_ms: 5, effect })))
    }

    #[test]
    fn no_account_that_moves_waits_behind_others_that_do_not_get_on() {
        let (ann, mut memory) = (AccountId::new(b"ann").unwrap(), Memory::default());
        let home = RegionIndex(1);
        let deaf = || Effect::EndPlaces { shard: None, account: ann.clone(), home, places: vec![1] };
        let mut changes: Vec<_> = (10..3_000).map(|id| waits(id, deaf())).collect();
        changes.extend((3_000..3_004).map(|id| waits(id, Effect::MoveHome { account: ann.clone(), home_epoch: id })));
        memory.absorb(&changes);
        let mut first = 0;
        assert!(due(&memory, 4, &mut first).unwrap().is_empty(), "too early");
        assert_eq!(first, 10);
        let all = due(&memory, 5, &mut first).unwrap();
        let turns = |latest| by_turns(all.clone(), latest).into_iter().map(|(id, ..)| id).collect::<Vec<_>>();
        assert_eq!(turns(0), [3_000, 3_001, 3_002, 3_003]);
        assert_eq!(turns(3_001), [3_002, 3_003, 3_000, 3_001]);
        assert_eq!(turns(3_003), turns(0));
    }
}
