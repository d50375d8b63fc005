//! Looks on while a world applies entries, now and then at the logs of its replicas, and once more at all disks when it is
//! over: the log check, and what Raft promises of logs.

use std::time::Duration;

use kindred_check::log::{Applied, Live, LogCheck, ReplicaState};
use kindred_check::{Tombstone, raft};

use super::drive::Witness as Looks;
use super::stage::Stage;
use crate::summary::Violation;
use crate::world::World;
use crate::world::applied::Applied as Seen;
use crate::world::rest::Rest;

/// Logs are compared so often; simulated time.
const COMPARES_EVERY: Duration = Duration::from_secs(5);

/// Whoever looks on.
pub struct Witness {
    check: LogCheck,
    /// When logs are compared next; never again once they differed, for they go on differing.
    compares_at: Option<Duration>,
}

impl Witness {
    /// From here on.
    pub fn new(world: &mut World) -> Self {
        world.tap();
        Self { check: LogCheck::new(), compares_at: Some(Duration::ZERO) }
    }

    /// Over: what lies on the disks is compared, and goes into the history as far as tickets are concerned.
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

impl Looks for Witness {
    fn look(&mut self, world: &mut World, stage: &Stage) {
        for seen in world.applied() {
            // All that it finds is told at the end.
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

fn plain(seen: Seen) -> Applied {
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

fn replica(world: &World, rest: &Rest) -> ReplicaState {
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
