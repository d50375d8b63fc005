//! Checks the session-set invariants on every applied entry, Raft's log invariants periodically, and the replicas'
//! stored state at the end of a run.

use std::time::Duration;

use kindred_check::log::{Applied, Live, LogCheck, ReplicaState};
use kindred_check::{Tombstone, raft};

use super::drive;
use super::stage::Stage;
use crate::summary::Violation;
use crate::world::{World, applied, rest};

/// How often Raft logs are compared, in simulated time.
const COMPARES_EVERY: Duration = Duration::from_secs(5);

pub struct Witness {
    check: LogCheck,
    /// Time of the next log comparison. `None` after a mismatch, which would otherwise be reported repeatedly.
    compares_at: Option<Duration>,
}

impl Witness {
    /// Makes `world` record the entries that it applies from now on.
    pub fn new(world: &mut World) -> Self {
        world.tap();
        Self { check: LogCheck::new(), compares_at: Some(Duration::ZERO) }
    }

    /// Compares the replicas' final state and records the stored tickets in the history.
    pub fn finish(mut self, world: &mut World, stage: &Stage) {
        self.look(world, stage);
        if self.compares_at.is_some() {
            self.compare(world, stage);
        }
        for note in world.tickets() {
            stage.recorder.note("world", note);
        }
        let replicas: Vec<_> = {
            let rests = world.rests();
            let sound = rests.iter().filter(|rest| !world.is_rotten(rest.node, rest.shard));
            sound.map(|rest| replica(world, rest)).collect()
        };
        for found in self.check.finish(&replicas) {
            stage.violates(told(&found));
        }
    }

    fn compare(&mut self, world: &World, stage: &Stage) {
        let logs = world.logs().into_iter();
        let found: Vec<_> =
            logs.flat_map(|logs| raft::check(logs.shard, logs.voters.as_deref(), &logs.replicas)).collect();
        self.compares_at = found.is_empty().then(|| world.elapsed() + COMPARES_EVERY);
        found.iter().for_each(|found| stage.violates(told(found)));
    }
}

impl drive::Witness for Witness {
    fn look(&mut self, world: &mut World, stage: &Stage) {
        for seen in world.applied() {
            // `LogCheck::finish` returns all violations at the end.
            let _ = self.check.applied(&plain(seen));
        }
        if self.compares_at.is_some_and(|at| at <= world.elapsed()) {
            self.compare(world, stage);
        }
    }

    fn forgets(&mut self) {
        self.check.recovered();
    }
}

fn plain(seen: applied::Applied) -> Applied {
    let live = seen.sessions.into_iter();
    let ended = seen.ended.into_iter();
    Applied {
        node: seen.node,
        replica: seen.replica,
        shard: seen.shard,
        log_index: seen.log_index,
        term: seen.term,
        at_us: seen.at_us,
        account: seen.account,
        set_version: seen.set_version,
        home_epoch: seen.home_epoch,
        is_away: seen.is_away,
        is_brought: seen.is_brought,
        sessions: live.map(|s| Live { id: s.id, seq: s.seq, digest: s.digest }).collect(),
        tombstones: ended
            .map(|ended| Tombstone {
                session: ended.session,
                reason: ended.reason,
                command: ended.command.unwrap_or_default(),
                log_index: ended.log_index,
                set_version: ended.set_version.unwrap_or_default(),
            })
            .collect(),
        digest: seen.digest,
        linked: seen.linked,
        named: seen.named,
        touched: seen.touched,
        is_blind: !seen.commands_known,
        is_repeat: seen.is_repeat,
    }
}

fn replica(world: &World, rest: &rest::Rest) -> ReplicaState {
    ReplicaState {
        node: world.setup().name(rest.node),
        replica: rest.replica,
        shard: rest.shard.0,
        log_index: rest.log_index,
        digest: rest.digest.to_string(),
        accounts: world.accounts(rest),
    }
}

fn told(found: &kindred_check::Violation) -> Violation {
    let subject = Some(found.subject.clone()).filter(|subject| !subject.is_empty());
    Violation { account: subject, ..Violation::new(&found.checker, found.text.clone()) }
}
