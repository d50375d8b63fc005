//! Once a rollback has reached a node, that node opens no ticket with the policy (I15).
//!
//! This holds per process: a node that lost unsynced writes learns of the rollback again after its restart.

use crate::Violation;
use crate::history::RolloutState;
use crate::timeline::Timeline;
use crate::timeline::linking_views::{first_opens, linking_views};

pub const NAME: &str = "rollback_ignored";

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let views = linking_views(timeline);
    let mut found = Vec::new();
    for open in first_opens(timeline, &views) {
        if open.view.is_some_and(|view| view.state.rollouts.iter().any(|it| it.state == RolloutState::RolledBack)) {
            timeline.judge(NAME);
        }
        if let Some(view) = open.view.filter(|view| view.state.is_rolled_back(open.policy_version)) {
            let node = view.node;
            let ticket = open.ticket;
            let version = open.policy_version;
            let text =
                format!("{node} opened ticket {ticket} with policy {version} after it had learned of the rollback");
            found.push(Violation::new(NAME, node, text, [open.op.id]));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;
    use crate::history::{Note, Operation, RolloutState};

    fn rolled_back_on_n1() -> HistoryBuilder {
        let mut history = HistoryBuilder::base();
        history.linking("n1", 5, 0, &[(1, RolloutState::Running, 0)]);
        history.linking("n2", 5, 0, &[(1, RolloutState::Running, 0)]);
        history.open_under("n1", "t4", 1);
        history.linking("n1", 6, 0, &[(1, RolloutState::RolledBack, 0)]);
        history
    }

    #[test]
    fn only_a_node_that_knows_of_the_rollback_is_bound() {
        let mut history = rolled_back_on_n1();
        history.open_under("n2", "t5", 1);
        history.open_under("n1", "t6", 0);
        assert_passes(check, &history);
        history.open_under("n1", "t7", 1);
        assert_eq!(findings(check, &history), ["rollback_ignored n1"]);
    }

    #[test]
    fn retry_may_get_the_stored_ticket() {
        let mut history = rolled_back_on_n1();
        history.unanswered("web", Operation::Open { device_key: "k-t5".into() });
        history.open_under("n1", "t5", 1);
        assert_passes(check, &history);
    }

    #[test]
    fn new_process_is_not_bound_by_its_predecessor() {
        let mut history = rolled_back_on_n1();
        history.note(Note::Restart { node: "n1".into() });
        history.open_under("n1", "t5", 1);
        assert_passes(check, &history);
    }
}
