//! A handoff's committed progress never decreases, its end is final, and a migration does not lose it (I29).
//!
//! Only the next attempt starts from nothing, and only a skip overrides a failure or an expiry.

use std::collections::{BTreeMap, BTreeSet};

use crate::Violation;
use crate::history::{HandoffState, HandoffStatus};

pub const NAME: &str = "handoff_regressed";

/// The changes that one entry makes to handoff records, as one replica applied it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HandoffWrites {
    pub shard: u32,
    pub log_index: u64,
    pub written: Vec<HandoffStatus>,
    /// The companions whose records were deleted, unless their account was deleted too.
    pub deleted: Vec<String>,
}

#[derive(Debug, Default)]
pub struct ProgressCheck {
    /// The last entry checked in each shard. Other replicas repeat it later.
    checked: BTreeMap<u32, u64>,
    /// Each handoff's latest record, and the shards that store it.
    handoffs: BTreeMap<String, (HandoffStatus, BTreeSet<u32>)>,
    /// A disaster recovery leaves it unknown which shards store a record.
    has_recovered: bool,
}

impl ProgressCheck {
    /// Checks the next applied entry. Assumes that the run is shorter than the retention of an ended handoff.
    pub fn applied(&mut self, writes: HandoffWrites) -> Vec<Violation> {
        let HandoffWrites { shard, log_index, written, deleted } = writes;
        let checked = self.checked.entry(shard).or_default();
        if log_index <= *checked {
            return Vec::new();
        }
        *checked = log_index;
        let mut found = Vec::new();
        let mut report = |companion: &str, problem: String| {
            let text = format!("entry {log_index} of shard {shard}: the handoff to {companion} {problem}");
            found.push(Violation::new(NAME, companion, text, []));
        };
        for after in written {
            let (before, shards) =
                self.handoffs.entry(after.companion.clone()).or_insert_with(|| (after.clone(), BTreeSet::new()));
            if !may_follow(before, &after) {
                report(&after.companion, format!("went from {} to {}", describe(before), describe(&after)));
            }
            shards.insert(shard);
            *before = after;
        }
        for companion in deleted {
            let Some((last, shards)) = self.handoffs.get_mut(&companion) else { continue };
            if shards.remove(&shard) && shards.is_empty() && !self.has_recovered {
                report(&companion, format!("was deleted at {}, and no other shard has it", describe(last)));
            }
        }
        found
    }

    /// Records a disaster recovery, which may lose the latest entries.
    pub fn recovered(&mut self) {
        *self = Self { has_recovered: true, ..Self::default() };
    }
}

fn may_follow(before: &HandoffStatus, after: &HandoffStatus) -> bool {
    let keeps_progress = after.chunks_sent >= before.chunks_sent && after.chunks_acked >= before.chunks_acked;
    match before.state {
        HandoffState::Completed | HandoffState::Skipped => after == before,
        _ if after.attempt != before.attempt => after.attempt > before.attempt,
        HandoffState::Failed | HandoffState::Expired => {
            keeps_progress && [before.state, HandoffState::Skipped].contains(&after.state)
        }
        _ => keeps_progress,
    }
}

fn describe(status: &HandoffStatus) -> String {
    let HandoffStatus { state, attempt, chunks_sent, chunks_acked, .. } = status;
    format!("{state:?} (attempt {attempt}, {chunks_sent} sent, {chunks_acked} acknowledged)")
}

#[cfg(test)]
mod tests {
    use HandoffState::{Completed, Expired, Failed, Skipped, Transferring};

    use super::*;

    fn record(attempt: u64, state: HandoffState, chunks_acked: u32) -> HandoffStatus {
        HandoffStatus { companion: "s2".into(), attempt, state, chunks_acked, ..HandoffStatus::default() }
    }

    fn write(shard: u32, log_index: u64, record: HandoffStatus) -> HandoffWrites {
        HandoffWrites { shard, log_index, written: vec![record], deleted: Vec::new() }
    }

    #[test]
    fn progress_and_ends_do_not_go_back() {
        for (before, after, is_allowed) in [
            (record(1, Transferring, 2), record(1, Transferring, 3), true),
            (record(1, Transferring, 2), record(1, Transferring, 1), false),
            (record(1, Failed, 2), record(2, Transferring, 0), true),
            (record(1, Expired, 2), record(1, Skipped, 2), true),
            (record(1, Expired, 2), record(1, Transferring, 2), false),
            (record(2, Transferring, 0), record(1, Transferring, 0), false),
            (record(1, Completed, 2), record(2, Transferring, 0), false),
        ] {
            let mut check = ProgressCheck::default();
            assert_eq!(check.applied(write(100, 5, before.clone())), []);
            assert_eq!(check.applied(write(200, 1, after.clone())).is_empty(), is_allowed, "{before:?} {after:?}");
            assert_eq!(check.applied(write(100, 5, before)), [], "a lagging replica repeats the entry");
        }
    }

    #[test]
    fn last_copy_must_not_be_deleted() {
        let delete = |shard| HandoffWrites { shard, log_index: 9, written: Vec::new(), deleted: vec!["s2".into()] };
        let mut check = ProgressCheck::default();
        check.applied(write(100, 5, record(1, Transferring, 2)));
        check.applied(write(200, 5, record(1, Transferring, 2)));
        assert_eq!(check.applied(delete(100)), []);
        assert_eq!(check.applied(delete(200))[0].checker, NAME);
    }
}
