//! When shards held the fenced copy of a migrating account. Faults can prolong that for any time, and a listing that
//! reads one region after another may meanwhile repeat the account.

use std::collections::BTreeMap;

use super::abstraction::Access;
use super::{Conformance, Position};
use crate::spec::Subject;

#[derive(Clone, Debug, Default)]
pub(super) struct Fences(BTreeMap<Subject, Vec<Fence>>);

#[derive(Clone, Debug)]
struct Fence {
    since: Position,
    until_us: Option<u64>,
}

impl Fences {
    /// Notes what the shard of `at` may now do with the subject.
    pub(super) fn note(&mut self, at: Position, subject: &Subject, access: Access) {
        let mut fences = self.0.get_mut(subject).into_iter().flatten();
        match (fences.find(|it| it.since.shard == at.shard && it.until_us.is_none()), access == Access::Fenced) {
            (Some(fence), false) => fence.until_us = Some(at.at_us),
            (None, true) => self.0.entry(subject.clone()).or_default().push(Fence { since: at, until_us: None }),
            _ => {}
        }
    }

    /// Ends the fences of a shard whose records are replaced.
    pub(super) fn end_all(&mut self, at: Position) {
        for fence in self.0.values_mut().flatten().filter(|it| it.since.shard == at.shard) {
            fence.until_us.get_or_insert(at.at_us);
        }
    }
}

impl Conformance {
    /// How many fenced copies of the subject existed at some time in this period.
    pub fn fenced_copies(&self, subject: &Subject, from_us: u64, until_us: u64) -> usize {
        let fences = self.fences.0.get(subject).into_iter().flatten();
        fences.filter(|it| it.since.at_us <= until_us && it.until_us.is_none_or(|end_us| from_us <= end_us)).count()
    }
}
