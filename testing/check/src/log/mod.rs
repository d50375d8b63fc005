//! Checks the effect of every applied log entry on every account, on every replica.
//!
//! The first replica to apply an entry is checked against the session-set invariants: the set changes by exactly the
//! sessions that the entry's commands name. Every other replica, and the same one after a crash, must reach the same
//! state at the same index, so snapshots, replays and lagging replicas need no rules of their own. A migrating account
//! must have one owner at a time and arrive unchanged. The check is streaming and O(n); [`INDEXES_KEPT`] bounds the
//! retained states per account.
//!
//! The caller reads the disks and converts the records to [`AppliedState`].

use std::collections::{BTreeMap, BTreeSet};

use crate::Violation;
use crate::history::Tombstone;

pub mod handoff_isolation;
pub mod handoff_progress;
mod invariants;
mod ownership;

/// The counter for log entries that break a session-set invariant.
pub const INVARIANTS: &str = "log_law";
/// The counter for accounts that are in two shards or in none, or that changed during a migration.
pub const HOME: &str = "one_home";
/// The counter for replicas that differ at the same index or version.
pub const AGREEMENT: &str = "replicas_differ";
/// The counter for replicas that differ, or lag too far, at the end of the run.
pub const CONVERGENCE: &str = "not_converged";

/// Log indexes and versions retained per account. A replica that lags further is compared only at the end.
pub const INDEXES_KEPT: usize = 4_096;
/// Maximum lag at the end, in entries. Some lag is normal, because a tick may be in flight.
pub const LAG_MAX: u64 = 64;
/// The maximum number of violations kept. Further ones are dropped.
const VIOLATIONS_MAX: usize = 1_000;

/// A violation's counter name and description.
type Problem = (&'static str, String);

/// The state of one account on one replica after one entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppliedState {
    pub node: String,
    pub replica: u64,
    pub shard: u32,
    pub log_index: u64,
    pub term: u64,
    /// Simulated time.
    pub at_us: u64,
    pub account: String,
    /// The session set's version; 0 if the account is deleted or has migrated away.
    pub set_version: u64,
    /// A counter that grows when the account changes its home region; 0 if the account is not in this shard.
    pub home_epoch: u64,
    /// The account has migrated to another shard.
    pub is_moved_out: bool,
    /// The account was copied with its slot and keeps its `home_epoch`. The slot follows, unless that is aborted.
    pub is_slot_import: bool,
    /// The shard does not own the account's slot, according to its own map.
    pub is_unowned: bool,
    pub sessions: Vec<LiveSession>,
    /// The account's tombstones, including stubs, which have an empty command and version 0.
    pub tombstones: Vec<Tombstone>,
    /// Digest of all the account's records, for comparing replicas.
    pub digest: String,
    /// Sessions that the entry's commands may have created.
    pub linked: Vec<String>,
    /// Sessions that the entry's commands name for ending, whether or not they ended.
    pub named: Vec<String>,
    /// Sessions whose record the entry's commands may change without ending them, such as by a pin or key rotation.
    pub touched: Vec<String>,
    /// The entry's commands are unknown, so `linked`, `named` and `touched` are meaningless.
    pub has_unknown_commands: bool,
    /// One of the entry's commands concerns a handoff of this account.
    pub has_handoff_command: bool,
    /// Only `digest` is filled in, because another replica had the same state at this index.
    pub is_digest_only: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LiveSession {
    pub id: String,
    pub seq: u64,
    /// Digest of the session's record; empty if not computed.
    pub digest: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaState {
    pub node: String,
    pub replica: u64,
    pub shard: u32,
    pub log_index: u64,
    /// Digest of the whole state; empty if not computed.
    pub digest: String,
    /// Digest of each account's records, as in [`AppliedState::digest`].
    pub accounts: BTreeMap<String, String>,
}

/// An account's state as first seen at one index.
#[derive(Clone, Debug)]
struct StateDigest {
    node: String,
    term: u64,
    digest: String,
}

#[derive(Debug, Default)]
struct AccountHistory {
    /// The latest state, in full.
    last: AppliedState,
    /// The account's recent states, by log index.
    states: BTreeMap<u64, StateDigest>,
    /// The live sessions at each version.
    sets: BTreeMap<u64, BTreeMap<String, u64>>,
    /// Every `seq` ever assigned, and its session.
    seqs: BTreeMap<u64, String>,
}

#[derive(Debug, Default)]
pub struct LogCheck {
    accounts: BTreeMap<(u32, String), AccountHistory>,
    owners: BTreeMap<String, ownership::Owner>,
    found: Vec<Violation>,
    seen: u64,
    compared: u64,
}

impl LogCheck {
    pub fn new() -> Self {
        Self::default()
    }

    /// Checks the next applied state and returns its first violation. All violations are kept for [`Self::finish`].
    pub fn applied(&mut self, applied: &AppliedState) -> Result<(), Violation> {
        self.seen += 1;
        let account = self.accounts.entry((applied.shard, applied.account.clone())).or_default();
        let mut problems = Vec::new();
        if let Some(known) = account.states.get(&applied.log_index) {
            self.compared += 1;
            problems.extend(mismatch(known, applied));
        } else if applied.is_digest_only {
            // Too old to compare with a retained state. The first report of it was already checked.
        } else if account.states.is_empty() {
            problems.extend(invariants::first(applied).into_iter().map(|text| (INVARIANTS, text)));
            problems.extend(self.owners.entry(applied.account.clone()).or_default().observe(applied));
            account.accept(applied);
        } else if account.last.log_index < applied.log_index {
            let broken = match (account.last.is_moved_out, applied.is_moved_out) {
                (false, false) => invariants::step(&account.last, applied),
                // The account migrates back and may have changed elsewhere.
                (true, false) => invariants::first(applied),
                (_, true) => Vec::new(),
            };
            problems
                .extend(handoff_isolation::step(&account.last, applied).map(|text| (handoff_isolation::NAME, text)));
            problems.extend(broken.into_iter().map(|text| (INVARIANTS, text)));
            problems.extend(self.owners.entry(applied.account.clone()).or_default().observe(applied));
            account.accept(applied);
        } else if account.states.first_key_value().is_some_and(|(oldest, _)| *oldest < applied.log_index) {
            let text = "the entry changed the account on this replica, but not on those that applied it earlier";
            problems.push((AGREEMENT, text.to_owned()));
        }
        problems.extend(account.check_uniqueness(applied));
        let violations: Vec<_> = problems.into_iter().map(|(rule, text)| violation(rule, applied, &text)).collect();
        let first = violations.first().cloned();
        let room = VIOLATIONS_MAX.saturating_sub(self.found.len());
        self.found.extend(violations.into_iter().take(room));
        first.map_or(Ok(()), Err)
    }

    /// Records a disaster recovery, which may lose the latest entries. Forgets account states and owners, but keeps the
    /// assigned sequence numbers and versions, which must not be reused.
    pub fn recovered(&mut self) {
        self.accounts.values_mut().for_each(|account| account.states.clear());
        self.owners.clear();
    }

    /// The number of states checked, and how many of them were compared with another at the same index.
    pub fn counts(&self) -> (u64, u64) {
        (self.seen, self.compared)
    }

    /// Checks that the replicas of each shard have converged, and returns all violations.
    pub fn finish(self, replicas: &[ReplicaState]) -> Vec<Violation> {
        let mut found = self.found;
        let mut by_shard: BTreeMap<u32, Vec<&ReplicaState>> = BTreeMap::new();
        for replica in replicas {
            by_shard.entry(replica.shard).or_default().push(replica);
        }
        for (shard, replicas) in by_shard {
            let last = replicas.iter().map(|replica| replica.log_index).max().unwrap_or_default();
            let mut by_index: BTreeMap<u64, &ReplicaState> = BTreeMap::new();
            for replica in replicas {
                let subject = format!("shard {shard}");
                let mut report = |text: String| found.push(Violation::new(CONVERGENCE, &subject, text, []));
                if replica.log_index + LAG_MAX < last {
                    report(format!(
                        "{} is at index {}, but another replica is at {last}",
                        replica.node, replica.log_index
                    ));
                }
                let other = *by_index.entry(replica.log_index).or_insert(replica);
                if !replica.digest.is_empty() && !other.digest.is_empty() && replica.digest != other.digest {
                    let at = replica.log_index;
                    report(format!("{} and {} have different states at index {at}", other.node, replica.node));
                }
                let accounts = self.accounts.range((shard, String::new())..).take_while(|((of, _), _)| *of == shard);
                for ((_, id), account) in accounts {
                    let Some((at, state)) = account.states.range(..=replica.log_index).next_back() else { continue };
                    if let Some(digest) = replica.accounts.get(id).filter(|digest| **digest != state.digest) {
                        report(format!(
                            "{} has account {id} with digest {digest} at index {}, but {} had digest {} since index \
                             {at}",
                            replica.node, replica.log_index, state.node, state.digest
                        ));
                    }
                }
            }
        }
        found
    }
}

impl AccountHistory {
    fn accept(&mut self, applied: &AppliedState) {
        let AppliedState { node, term, digest, .. } = applied.clone();
        self.states.insert(applied.log_index, StateDigest { node, term, digest });
        while self.states.len() > INDEXES_KEPT {
            self.states.pop_first();
        }
        while self.sets.len() > INDEXES_KEPT {
            self.sets.pop_first();
        }
        self.last = applied.clone();
    }

    /// Checks that each version has one set and each `seq` one session (I4, I5).
    fn check_uniqueness(&mut self, applied: &AppliedState) -> Vec<Problem> {
        let mut problems = Vec::new();
        for live in &applied.sessions {
            let owner = self.seqs.entry(live.seq).or_insert_with(|| live.id.clone());
            if *owner != live.id {
                problems.push((INVARIANTS, format!("seq {} of session {owner} was reused for {}", live.seq, live.id)));
            }
        }
        if applied.set_version > 0 {
            let set: BTreeMap<String, u64> = applied.sessions.iter().map(|live| (live.id.clone(), live.seq)).collect();
            let known = self.sets.entry(applied.set_version).or_insert_with(|| set.clone());
            if *known != set {
                let version = applied.set_version;
                let text = format!("version {version} has two sets: {:?} and {:?}", known.keys(), set.keys());
                problems.push((AGREEMENT, text));
            }
        }
        problems
    }
}

fn mismatch(known: &StateDigest, applied: &AppliedState) -> Option<Problem> {
    let StateDigest { node, term, digest } = known;
    if *term != applied.term {
        return Some((AGREEMENT, format!("the entry has term {} here, but term {term} on {node}", applied.term)));
    }
    (*digest != applied.digest)
        .then(|| (AGREEMENT, format!("the digest is {} here, but {digest} on {node}", applied.digest)))
}

fn violation(rule: &str, applied: &AppliedState, text: &str) -> Violation {
    let AppliedState { node, replica, shard, log_index, account, at_us, .. } = applied;
    let text = format!("account {account} on {node} (shard {shard}, replica {replica}) at index {log_index}: {text}");
    Violation { at_us: Some(*at_us), ..Violation::new(rule, account, text, []) }
}

fn ids(applied: &AppliedState) -> BTreeSet<&str> {
    applied.sessions.iter().map(|live| live.id.as_str()).collect()
}

#[cfg(test)]
mod tests;
