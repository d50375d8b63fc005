//! The scans that wait for their owners' answers.
//!
//! A scan counts at its deadline, even if it was answered at once. Otherwise the last window before a quiet night would
//! hold only the scans that were never answered.

use std::collections::{BTreeMap, BTreeSet};

use crate::limits::FOLLOWED_MAX;
use crate::steps::{Attempt, Labels, NO_ANSWER, StepResult};

type Ticket = [u8; 16];

#[derive(Default)]
pub(super) struct Scan {
    /// They arrive from another node, possibly after the answer.
    pub labels: Labels,
    pub attempt: Attempt,
    pub result: Option<StepResult>,
}

#[derive(Default)]
pub(super) struct Answers {
    scans: BTreeMap<u128, Box<Scan>>,
    deadlines: BTreeSet<(u64, u128)>,
}

impl Answers {
    /// Beyond the limit, a scan is not counted.
    pub fn expect(&mut self, ticket: Ticket, due_ms: u64) {
        if self.scans.len() < FOLLOWED_MAX {
            self.scans.insert(u128::from_be_bytes(ticket), Box::default());
            self.deadlines.insert((due_ms, u128::from_be_bytes(ticket)));
        }
    }

    pub fn get(&mut self, ticket: Ticket) -> Option<&mut Scan> {
        self.scans.get_mut(&u128::from_be_bytes(ticket)).map(Box::as_mut)
    }

    /// Removes a scan whose deadline has passed, and returns it after that deadline.
    pub fn take_due(&mut self, now_ms: u64) -> Option<(u64, Box<Scan>, StepResult)> {
        self.deadlines.first().filter(|(due_ms, _)| *due_ms <= now_ms)?;
        let (due_ms, ticket) = self.deadlines.pop_first()?;
        let scan = self.scans.remove(&ticket)?;
        let result = scan.result.unwrap_or(StepResult::Lost(NO_ANSWER));
        Some((due_ms, scan, result))
    }
}
