//! Every open handoff expires, and every ended one is removed, within a bounded delay of shard time (I13).
//!
//! No run outlasts the retention of an ended handoff. So each stored handoff must also have a deadline within its limit
//! and a timer for it, and be in the same shard as its account.

use std::collections::BTreeMap;
use std::time::Duration;

use kindred_core::handoff::Handoff;
use kindred_core::id::{AccountId, SessionId, ShardId};
use kindred_core::state::{Key, Record, Shard, Timer, View as _};
use kindred_store::codec::decode_record;
use kindred_store::keys;
use kindred_store::state::StateView;

use crate::world::World;
use crate::world::final_state::state;

const SCAN_INTERVAL: Duration = Duration::from_secs(3);
/// The allowed delay, in shard time: a timer that a migration deferred, the next tick, and one entry's largest step.
const DELAY_MS: u64 = 12_000;
/// The documented retention of an ended handoff.
const KEPT_MS: u64 = 24 * 3_600_000;

/// A handoff, by account and companion, and what is wrong with it.
type Problem = (AccountId, SessionId, &'static str);

#[derive(Default)]
pub(super) struct HandoffDeadlines {
    next_scan: Duration,
    /// The shard time at which each current problem was first seen.
    since_ms: BTreeMap<(ShardId, Problem), u64>,
}

impl World {
    pub(super) fn check_handoff_deadlines(&mut self) {
        if self.elapsed() < self.checks.handoffs.next_scan {
            return;
        }
        self.checks.handoffs.next_scan = self.elapsed() + SCAN_INTERVAL;
        let before = std::mem::take(&mut self.checks.handoffs.since_ms);
        for (shard, _) in self.map.shards() {
            let Some((leader, _)) = self.leader(shard) else { continue };
            let Some((now_ms, problems)) = self.handoff_problems(leader, shard) else { continue };
            self.judges("handoff_overdue", false);
            for problem in problems {
                let since_ms = before.get(&(shard, problem.clone())).copied().unwrap_or(now_ms);
                // A fault may have damaged one replica's records.
                let agrees = |node: &usize| {
                    *node != leader
                        && self.handoff_problems(*node, shard).is_some_and(|(_, all)| all.contains(&problem))
                };
                if now_ms > since_ms + DELAY_MS && self.members.iter().any(agrees) {
                    let (account, companion, what) = &problem;
                    let text = format!("the handoff to {companion} of account {account} in shard {shard} {what}");
                    self.report("handoff_overdue", text);
                }
                self.checks.handoffs.since_ms.insert((shard, problem), since_ms);
            }
        }
    }

    /// A replica's shard time, and the problems of its handoffs. Those of a migrating account or slot are frozen.
    fn handoff_problems(&self, node: usize, shard: ShardId) -> Option<(u64, Vec<Problem>)> {
        let ((generation, _), pairs) = state(&self.nodes[node], shard)?;
        let disk = self.disk(node)?;
        let view = StateView::new(disk.as_ref(), shard, generation);
        let header = Shard::of(&view).ok()?;
        let mut handoffs = Vec::new();
        let mut timers = BTreeMap::<_, Vec<u64>>::new();
        for (key, value) in &pairs {
            match keys::parse_state(key).ok()?.2 {
                Key::Timer(at_ms, Timer::Handoff(account, companion)) => {
                    timers.entry((account, companion)).or_default().push(at_ms);
                }
                ref key @ Key::Handoff(ref account, _) if header.accepts_writes(|| Some(account.slot())) => {
                    let Record::Handoff(handoff) = decode_record(key, value).ok()? else { return None };
                    handoffs.push((account.clone(), handoff));
                }
                _ => {}
            }
        }
        let mut problems = Vec::new();
        for (id, handoff) in handoffs {
            let timers = timers.remove(&(id.clone(), handoff.companion)).unwrap_or_default();
            let problem = match view.get(&Key::Account(id.clone())).ok()? {
                Some(Record::Account(account)) if account.migration.outbound.is_some() => None,
                Some(_) => deadline_problem(&handoff, &timers, header.time_ms),
                None => Some("is stored without its account"),
            };
            problems.extend(problem.map(|what| (id, handoff.companion, what)));
        }
        Some((header.time_ms, problems))
    }
}

fn deadline_problem(handoff: &Handoff, timers: &[u64], now_ms: u64) -> Option<&'static str> {
    let limit_ms = if handoff.is_open() { handoff.timeouts.total_ms } else { KEPT_MS };
    if handoff.due_ms <= now_ms {
        Some(if handoff.is_open() { "is still open after its deadline" } else { "is still stored after its retention" })
    } else if handoff.due_ms > now_ms + limit_ms {
        Some("has a deadline beyond its limit")
    } else {
        (!timers.contains(&handoff.due_ms)).then_some("has no timer for its deadline")
    }
}
