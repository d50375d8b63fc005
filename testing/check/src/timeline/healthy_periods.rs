//! The fault-free periods of a history: each runs from a `serve` step to the next fault.

use crate::history::Note;
use crate::timeline::{Position, Timeline};

/// Name of the step that starts a fault-free period, in which the cluster must answer every request.
pub const SERVE: &str = "serve";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HealthyPeriod {
    pub(crate) from: Position,
    pub(crate) from_us: u64,
    /// The fault that ends the period; `Position::MAX` if there is none.
    pub(crate) until: Position,
    /// When the period ends: at the next fault, or at the end of the history.
    pub(crate) until_us: u64,
}

impl HealthyPeriod {
    pub(crate) fn contains(&self, position: Position) -> bool {
        (self.from..self.until).contains(&position)
    }
}

pub(crate) fn healthy_periods(timeline: &Timeline<'_>) -> Vec<HealthyPeriod> {
    let mut healthy: Vec<HealthyPeriod> = Vec::new();
    for (at_us, position, note) in &timeline.notes {
        let open = healthy.last_mut().filter(|last| last.until == Position::MAX);
        match (note, open) {
            (Note::Step { name, .. }, None) if name == SERVE => {
                let from = *position;
                let from_us = *at_us;
                let until_us = timeline.end_us;
                healthy.push(HealthyPeriod { from, from_us, until: Position::MAX, until_us });
            }
            (Note::Fault { .. } | Note::Kill { .. } | Note::Freeze { .. }, Some(last)) => {
                (last.until, last.until_us) = (*position, *at_us);
            }
            _ => {}
        }
    }
    healthy
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::history_builder::HistoryBuilder;

    #[test]
    fn period_runs_from_serve_step_to_next_fault() {
        let mut history = HistoryBuilder::base();
        history.serve();
        history.advance(1_000);
        history.fault("partition");
        history.fault("partition");
        history.serve();
        history.list(3, &["s1", "s2", "s3"]);
        let timeline = Timeline::new(&history.events).unwrap();
        let found: Vec<_> = healthy_periods(&timeline).iter().map(|healthy| (healthy.from, healthy.until)).collect();
        assert_eq!(found, [(6, 8), (10, Position::MAX)]);
        let last = healthy_periods(&timeline)[1];
        assert!(last.contains(11) && !last.contains(9) && last.until_us == history.events.last().unwrap().at_us);
    }
}
