//! Checks Raft's guarantees on the logs of one shard: log matching, state machine safety and commit on a real quorum.
//! Also checks that no membership change leaves too few voters.
//!
//! The input is the tail of each replica's on-disk log, with a digest per entry. Election safety is checked from the
//! history, by [`crate::checkers::cluster::elections`].

use std::collections::BTreeMap;

use crate::Violation;

/// The counter for logs that are malformed or conflict with another.
pub const NAME: &str = "logs_differ";
/// The counter for committed entries that are not on a majority.
pub const QUORUM: &str = "commit_without_quorum";
/// The counter for membership changes that removed a voter that the shard needed.
pub const VOTERS: &str = "too_few_voters";
/// The smallest group that survives the loss of one voter.
const VOTERS_MIN: usize = 3;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Entry {
    pub index: u64,
    pub term: u64,
    pub digest: String,
    /// For a joint configuration: the number of voters before and after the change.
    pub voters: Option<(usize, usize)>,
}

/// A replica's durable log: what would survive a power loss.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplicaLog {
    pub node: String,
    pub replica: u64,
    /// The index at which `entries` starts. Earlier entries were compared before or are in a snapshot.
    pub first: u64,
    pub entries: Vec<Entry>,
    /// The last entry that the replica has applied or knows to be committed.
    pub committed: u64,
}

/// Checks the logs of one shard, captured at the same instant. `voters` lists all voting replicas; one without a log
/// counts as empty. `None` skips the quorum check, as while a destroyed disk is being rebuilt.
pub fn check(shard: u32, voters: Option<&[u64]>, logs: &[ReplicaLog]) -> Vec<Violation> {
    let mut found = Vec::new();
    let subject = format!("shard {shard}");
    let mut report = |checker: &str, text: String| found.push(Violation::new(checker, &subject, text, []));
    for log in logs {
        if let Some(text) = check_sequence(log) {
            report(NAME, text);
        }
    }
    for (position, one) in logs.iter().enumerate() {
        for other in &logs[position + 1..] {
            if let Some(text) = check_matching(one, other) {
                report(NAME, text);
            }
        }
    }
    if let Some(text) = voters.and_then(|voters| check_quorum(voters, logs)) {
        report(QUORUM, text);
    }
    if let Some(text) = logs.iter().flat_map(|log| &log.entries).find_map(check_voter_count) {
        report(VOTERS, text);
    }
    found
}

/// Checks that a log's indexes are consecutive and its terms never decrease.
fn check_sequence(log: &ReplicaLog) -> Option<String> {
    let mut next = (log.first, 0);
    for Entry { index, term, .. } in &log.entries {
        if *index != next.0 || *term < next.1 {
            let (next, at_least) = next;
            return Some(format!(
                "{} has entry {index} with term {term}, expected entry {next} with term {at_least} or later",
                log.node
            ));
        }
        next = (index + 1, *term);
    }
    None
}

/// Log matching: logs that share an index and term are identical up to that index. State machine safety: entries that
/// both replicas know to be committed are identical.
fn check_matching(one: &ReplicaLog, other: &ReplicaLog) -> Option<String> {
    let other_entries: BTreeMap<u64, &Entry> = other.entries.iter().map(|entry| (entry.index, entry)).collect();
    let committed = one.committed.min(other.committed);
    let mut must_match = false;
    for own_entry in one.entries.iter().rev() {
        let Some(other_entry) = other_entries.get(&own_entry.index) else { continue };
        must_match |= own_entry.term == other_entry.term || own_entry.index <= committed;
        if must_match && (own_entry.term, &own_entry.digest) != (other_entry.term, &other_entry.digest) {
            return Some(format!(
                "entry {} is {} with term {} on {}, but {} with term {} on {}",
                own_entry.index,
                own_entry.digest,
                own_entry.term,
                one.node,
                other_entry.digest,
                other_entry.term,
                other.node
            ));
        }
    }
    None
}

/// Checks that the highest committed entry is on a majority of the voters.
fn check_quorum(voters: &[u64], logs: &[ReplicaLog]) -> Option<String> {
    let furthest = logs.iter().max_by_key(|log| log.committed)?;
    let last = furthest.committed;
    let committed = entry(furthest, last);
    let holds = |log: &&ReplicaLog| {
        let is_held = entry(log, last).is_some_and(|held| committed.is_none_or(|c| c == held));
        voters.contains(&log.replica) && (log.first > last || is_held)
    };
    let holders = logs.iter().filter(holds).count();
    (last > 0 && holders * 2 <= voters.len()).then(|| {
        format!(
            "entry {last} is committed on {}, but stored on only {holders} of {} voters",
            furthest.node,
            voters.len()
        )
    })
}

/// Checks that a membership change does not reduce the voters to fewer than [`VOTERS_MIN`].
fn check_voter_count(entry: &Entry) -> Option<String> {
    let (before, after) = entry.voters?;
    (after < before.min(VOTERS_MIN)).then(|| format!("entry {} leaves {after} of {before} voters", entry.index))
}

fn entry(log: &ReplicaLog, index: u64) -> Option<&Entry> {
    let position = log.entries.binary_search_by_key(&index, |entry| entry.index).ok()?;
    log.entries.get(position)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(node: &str, terms: &[u64], committed: u64) -> ReplicaLog {
        let entry = |(position, term): (usize, &u64)| {
            let index = position as u64 + 1;
            Entry { index, term: *term, digest: format!("{index}.{term}"), voters: None }
        };
        let entries = terms.iter().enumerate().map(entry).collect();
        // Replica 1 is on node n1, and so on.
        let replica = node[1..].parse().unwrap_or(0);
        ReplicaLog { node: node.into(), replica, first: 1, entries, committed }
    }

    fn findings(logs: &[ReplicaLog]) -> Vec<String> {
        check(200, Some(&[1, 2, 3]), logs).into_iter().map(|violation| violation.checker).collect()
    }

    #[test]
    fn only_spare_voters_may_be_removed() {
        for (change, expected) in
            [((1, 2), &[][..]), ((3, 3), &[]), ((4, 3), &[]), ((3, 2), &[VOTERS]), ((2, 1), &[VOTERS])]
        {
            let mut changed = log("n1", &[1], 0);
            changed.entries[0].voters = Some(change);
            assert_eq!(findings(&[changed]), expected, "{change:?}");
        }
    }

    #[test]
    fn uncommitted_tails_may_differ() {
        let logs = [log("n1", &[1, 1, 2, 2], 3), log("n2", &[1, 1, 2], 3), log("n3", &[1, 1, 1], 2)];
        assert_eq!(findings(&logs), Vec::<String>::new());
        let mut purged = logs.clone();
        purged[1].first = 4;
        purged[1].entries.clear();
        assert_eq!(findings(&purged), Vec::<String>::new());
    }

    #[test]
    fn same_index_and_term_means_same_entry() {
        let mut logs = [log("n1", &[1, 1], 1), log("n2", &[1, 1], 1)];
        logs[1].entries[1].digest = "another".into();
        assert_eq!(findings(&logs), [NAME]);
    }

    #[test]
    fn entries_before_a_match_must_match() {
        let mut logs = [log("n1", &[1, 1, 2], 0), log("n2", &[1, 1, 2], 0)];
        logs[1].entries[0].digest = "another".into();
        assert_eq!(findings(&logs), [NAME]);
    }

    #[test]
    fn committed_entries_must_match() {
        assert_eq!(findings(&[log("n1", &[1, 1], 2), log("n2", &[1, 2], 2), log("n3", &[1, 1], 2)]), [NAME, NAME]);
    }

    #[test]
    fn committed_entry_must_be_on_a_majority() {
        let logs = [log("n1", &[1, 1], 2), log("n2", &[1], 1), log("n3", &[1], 1)];
        assert_eq!(findings(&logs), [QUORUM]);
        assert_eq!(check(200, None, &logs), [], "a disk was destroyed");
        assert_eq!(findings(&[log("n1", &[1, 1], 2), log("n2", &[1, 1], 1)]), Vec::<String>::new());
        assert_eq!(findings(&[log("n1", &[1, 1], 2), log("n2", &[1, 2], 1)]), [QUORUM], "another entry");
    }

    #[test]
    fn learner_does_not_count_for_quorum() {
        let logs = [log("n1", &[1, 1], 2), log("n2", &[1], 1), log("n3", &[1], 1), log("n4", &[1, 1], 2)];
        assert_eq!(findings(&logs), [QUORUM]);
    }

    #[test]
    fn log_must_be_contiguous_and_ordered() {
        assert_eq!(findings(&[log("n1", &[2, 1], 0)]), [NAME]);
        let mut gap = [log("n1", &[1, 1, 1], 0)];
        gap[0].entries.remove(1);
        assert_eq!(findings(&gap), [NAME]);
    }
}
