//! Judges each vote and read as it happens. A history shows a wrong one only if a rare race follows it.

mod leases;
mod reads;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use kindred_core::id::{ShardId, TicketId};
use kindred_replica::Replica;
use kindred_replica::audit::{self, Auditor, Start, Step};

use crate::world::World;

pub(super) const LEASE_RULE: &str = "lease_ignored";
pub(super) const READ_RULE: &str = "read_unconfirmed";

/// For each ticket, the time of each answer from a leader's memory, and the salt of that copy's QR codes.
pub type HeldSalts = BTreeMap<TicketId, Vec<(u64, u64)>>;

enum Verdict {
    Passed,
    Excused,
    Failed(String),
}

#[derive(Clone, Default)]
pub(in crate::world) struct Consensus(Rc<RefCell<State>>);

#[derive(Default)]
struct State {
    leases: leases::Leases,
    reads: reads::Reads,
    /// Those of the current simulation step, with their rules.
    verdicts: Vec<(&'static str, Verdict)>,
    /// The terms whose leader has asked to be replaced, and whether it had logged its tickets by then.
    handovers: BTreeMap<(ShardId, u64), bool>,
    salts: HeldSalts,
    /// The history's clock: the time at which the current simulation step began.
    now_us: u64,
}

impl Consensus {
    pub(in crate::world) fn install(&self) {
        audit::install(self.clone());
    }
}

impl Auditor for Consensus {
    fn on_step(&self, node: &str, replica: &Replica, start: &Start, step: &Step<'_>) {
        let State { leases, reads, verdicts, handovers, salts, now_us } = &mut *self.0.borrow_mut();
        match step {
            Step::TicketHeld(ticket) => salts.entry(ticket.id).or_default().push((*now_us, ticket.reference_salt)),
            Step::HandoverAbandoned => _ = handovers.insert((replica.shard(), start.term), false),
            Step::TransferRequested(leader) => {
                handovers.entry((replica.shard(), leader.leader_id.term)).or_insert(true);
            }
            _ => {}
        }
        verdicts.extend(leases.judge(node, replica, start, step).map(|verdict| (LEASE_RULE, verdict)));
        verdicts.extend(reads.judge(node, replica, start, step).map(|verdict| (READ_RULE, verdict)));
    }

    fn on_leader_stream(&self, node: &str, leader: &str, number: u64, is_open: bool) {
        self.0.borrow_mut().leases.on_leader_stream(node, leader, number, is_open);
    }
}

impl World {
    /// Whether this term has ended with a transfer that may lose no ticket (I57). It answers once for each term.
    pub fn take_handover(&mut self, shard: ShardId, term: u64) -> bool {
        let is_forced = self.nodes.iter().any(|node| node.forced_transfers.lock().remove(&(shard, term)));
        self.checks.consensus.0.borrow_mut().handovers.remove(&(shard, term)).unwrap_or(false) && !is_forced
    }

    pub fn held_salts(&self) -> HeldSalts {
        self.checks.consensus.0.borrow().salts.clone()
    }

    pub(super) fn check_consensus(&mut self) {
        self.checks.consensus.0.borrow_mut().now_us = self.now_us();
        let verdicts = std::mem::take(&mut self.checks.consensus.0.borrow_mut().verdicts);
        for (rule, verdict) in verdicts {
            self.judges(rule, matches!(verdict, Verdict::Excused));
            if let Verdict::Failed(detail) = verdict {
                self.report(rule, detail);
            }
        }
    }
}

fn is_majority(voters: &BTreeSet<u64>, agrees: impl Fn(u64) -> bool) -> bool {
    2 * voters.iter().filter(|voter| agrees(**voter)).count() > voters.len()
}
