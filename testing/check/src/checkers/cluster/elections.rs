//! One leader per shard and term (election safety, Raft §5.2).

use std::collections::BTreeMap;

use crate::Violation;
use crate::history::Note;
use crate::timeline::Timeline;

pub const NAME: &str = "two_leaders";

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let mut found = Vec::new();
    let mut leaders: BTreeMap<(u32, u64), &str> = BTreeMap::new();
    for (at_us, _, note) in &timeline.notes {
        let Note::Leader { shard, node, term } = note else { continue };
        timeline.judge(NAME);
        let first = leaders.entry((*shard, *term)).or_insert(node);
        if *first != node {
            let text = format!("shard {shard} had two leaders in term {term}: {first} and, at {at_us} us, {node}");
            found.push(Violation::new(NAME, &format!("shard {shard}"), text, []));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;

    fn leader(history: &mut HistoryBuilder, node: &str, shard: u32, term: u64) {
        history.note(Note::Leader { shard, node: node.into(), term });
    }

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn term_has_one_leader_per_shard() {
        let mut history = HistoryBuilder::base();
        leader(&mut history, "n1", 100, 1);
        leader(&mut history, "n2", 200, 1);
        leader(&mut history, "n2", 100, 2);
        leader(&mut history, "n2", 100, 2);
        assert_passes(check, &history);
        leader(&mut history, "n3", 100, 2);
        assert_eq!(findings(check, &history), ["two_leaders shard 100"]);
    }
}
