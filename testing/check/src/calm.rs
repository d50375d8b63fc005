//! The fault-free periods of a history: each runs from a `serve` step to the next fault.

use crate::history::Note;
use crate::timeline::{Position, Timeline};

/// Name of the step that starts a fault-free period, in which the cluster must answer every request.
pub const SERVE: &str = "serve";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Calm {
    pub(crate) from: Position,
    pub(crate) from_us: u64,
    /// The fault that ends the period; `Position::MAX` if there is none.
    pub(crate) until: Position,
    /// Time of that fault, or of the end of the history.
    pub(crate) until_us: u64,
}

impl Calm {
    pub(crate) fn has(&self, position: Position) -> bool {
        (self.from..self.until).contains(&position)
    }
}

/// All fault-free periods, in order.
pub(crate) fn calm(timeline: &Timeline<'_>) -> Vec<Calm> {
    let mut calm: Vec<Calm> = Vec::new();
    for (at_us, position, note) in &timeline.notes {
        let open = calm.last_mut().filter(|last| last.until == Position::MAX);
        match (note, open) {
            (Note::Step { name, .. }, None) if name == SERVE => {
                let (from, from_us, until_us) = (*position, *at_us, timeline.end_us);
                calm.push(Calm { from, from_us, until: Position::MAX, until_us });
            }
            (Note::Fault { .. } | Note::Kill { .. } | Note::Freeze { .. }, Some(last)) => {
                (last.until, last.until_us) = (*position, *at_us);
            }
            _ => {}
        }
    }
    calm
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::story::Story;

    #[test]
    fn the_next_fault_ends_the_calm_and_the_next_step_begins_another() {
        let mut story = Story::family();
        story.serve();
        story.pass(1_000);
        let fault = Note::Fault { fault: "partition".into(), node: None, peer: None, detail: None };
        story.note(fault.clone());
        story.note(fault);
        story.serve();
        story.list(3, &["s1", "s2", "s3"]);
        let timeline = Timeline::new(&story.events).unwrap();
        let found: Vec<_> = calm(&timeline).iter().map(|calm| (calm.from, calm.until)).collect();
        assert_eq!(found, [(6, 8), (10, Position::MAX)]);
        let last = calm(&timeline)[1];
        assert!(last.has(11) && !last.has(9) && last.until_us == story.events.last().unwrap().at_us);
    }
}
