//! The events that one consumer has received, and what is wrong with them.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

const EXAMPLES_MAX: usize = 10;

/// A membership change as its event names it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Change {
    pub(super) account: String,
    /// The event's type in a webhook.
    pub(super) kind: String,
    /// Empty if the event names none.
    pub(super) session: String,
}

#[derive(Default)]
pub(super) struct Inbox {
    /// Event ids by account and sequence number. A gap event has no account.
    ids: BTreeMap<(String, u64), String>,
    changes: BTreeSet<Change>,
    repeats: u64,
    faults: Vec<String>,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct Delivery {
    pub(super) events: usize,
    /// Deliveries of an event that had already arrived. They are allowed.
    pub(super) repeats: u64,
    pub(super) faults: usize,
    pub(super) examples: Vec<String>,
}

impl Inbox {
    pub(super) fn add(&mut self, id: &str, sequence: u64, change: Change) {
        if change.account.is_empty() {
            return self.faults.push(format!("event {id} reports a gap or is unreadable"));
        }
        // No account moves or changes its shard in this run, so its events must first arrive in order.
        let previous = sequence.saturating_sub(1);
        let is_in_order = sequence == 1 || self.ids.contains_key(&(change.account.clone(), previous));
        match self.ids.insert((change.account.clone(), sequence), id.to_owned()) {
            Some(earlier) if earlier == id => self.repeats += 1,
            Some(earlier) => self.faults.push(format!("{earlier} and {id} are both event {sequence} of their account")),
            None if is_in_order => {}
            None => self.faults.push(format!("{} got event {sequence} before event {previous}", change.account)),
        }
        self.changes.insert(change);
    }

    /// Compares the events with the acknowledged changes, and with what the `other` consumer has received.
    pub(super) fn check(&self, acknowledged: &[Change], other: &Self) -> Delivery {
        let mut faults = self.faults.clone();
        for Change { account, kind, session } in acknowledged.iter().filter(|change| !self.changes.contains(*change)) {
            faults.push(format!("{account} has no {kind} for session {session}"));
        }
        for ((account, sequence), id) in other.ids.iter().filter(|(key, id)| self.ids.get(*key) != Some(*id)) {
            faults.push(format!("only the other consumer got {id}, event {sequence} of {account}"));
        }
        let examples = faults.iter().take(EXAMPLES_MAX).cloned().collect();
        Delivery { events: self.ids.len(), repeats: self.repeats, faults: faults.len(), examples }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(account: &str, sequence: u64) -> Change {
        Change { account: account.into(), kind: "session.linked".into(), session: format!("s{sequence}") }
    }

    fn inbox(events: &[(&str, &str, u64)]) -> Inbox {
        let mut inbox = Inbox::default();
        events.iter().for_each(|(id, account, sequence)| inbox.add(id, *sequence, change(account, *sequence)));
        inbox
    }

    #[test]
    fn repeats_pass_and_every_kind_of_loss_fails() {
        let all = [("a", "ann", 1), ("b", "ann", 2), ("c", "bob", 1)];
        let acknowledged = [change("ann", 2)];
        let nobody = Inbox::default();
        let complete = inbox(&[all, all].concat()).check(&acknowledged, &inbox(&all));
        assert_eq!((complete.events, complete.repeats, complete.faults), (3, 3, 0));
        for (events, other, fault) in [
            (&all[..1], &nobody, "ann has no session.linked for session s2"),
            (&all[1..], &nobody, "ann got event 2 before event 1"),
            (&[all[1], all[0]][..], &nobody, "ann got event 2 before event 1"),
            (&all[..2], &inbox(&all), "only the other consumer got c, event 1 of bob"),
            (&[all[0], all[1], ("d", "ann", 2)][..], &nobody, "b and d are both event 2 of their account"),
            (&[all[0], all[1], ("e", "", 0)][..], &nobody, "event e reports a gap or is unreadable"),
        ] {
            assert_eq!(inbox(events).check(&acknowledged, other).examples, [fault]);
        }
    }
}
