//! One outcome's counts as cells, and the groups of cells that may have a fault.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::CELLS_MAX;
use super::group::Dimension::{
    ApproverPlatform, ApproverVersion, Candidate, HomeRegion, Platform, Policy, Region, Version,
};
use super::group::{Dimension, Group, Name, Names};
use crate::diagnosis::is_server_error;
use crate::merge::add;
use crate::outcome::Outcome;
use crate::recorder::UNKNOWN;
use crate::snapshot::Segment;

/// The dimensions of the groups that may have a fault, each with the log-likelihood that such a fault must add. Of two
/// groups that fit equally well, the lower penalty wins.
const SUSPECTS: [(&[Dimension], f64); 15] = [
    (&[Policy, Candidate], 5.79),
    (&[Policy], 5.8),
    (&[Region], 6.0),
    (&[HomeRegion], 6.05),
    (&[Platform], 6.1),
    (&[ApproverPlatform], 6.2),
    (&[Version], 6.3),
    (&[ApproverVersion], 6.4),
    (&[Platform, Version], 6.5),
    (&[ApproverPlatform, ApproverVersion], 6.6),
    (&[Region, Platform], 9.0),
    (&[Policy, Region], 9.0),
    (&[Policy, Platform], 9.0),
    (&[Policy, Platform, Version], 9.0),
    (&[Platform, ApproverPlatform], 9.1),
];
/// A cell's usual rate is estimated from ever narrower groups. Each estimate is the prior of the next.
const USUAL_LEVELS: [&[Dimension]; 5] = [
    &[],
    &[Platform],
    &[Platform, ApproverPlatform],
    &[Platform, Version, ApproverPlatform, ApproverVersion],
    &[Platform, Version, ApproverPlatform, ApproverVersion, Region],
];
/// The weight of such a prior, in attempts.
const PRIOR_ATTEMPTS: f64 = 50.0;

/// Counts are fractional, because failures with unknown dimensions are spread over several cells.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Tally {
    pub attempts: f64,
    pub failures: f64,
    /// Further failed attempts, of the source that is left out of the verdict.
    pub set_aside: f64,
}

impl Tally {
    fn add(&mut self, other: Self, share: f64) {
        self.attempts += share * other.attempts;
        self.failures += share * other.failures;
        self.set_aside += share * other.set_aside;
    }

    pub(crate) fn rate(self) -> f64 {
        self.failures / self.attempts.max(1.0)
    }

    /// Failures and attempts as they were counted.
    pub(crate) fn shown(self) -> (u64, u64) {
        [self.failures, self.attempts].map(|count| libm::round(count + self.set_aside) as u64).into()
    }
}

/// The attempts that agree in every dimension.
#[derive(Debug, Default)]
pub(crate) struct Cell {
    pub key: Group,
    pub tally: Tally,
    pub reasons: BTreeMap<Name, f64>,
    /// Its failure rate in the baseline; 0 unless that is established.
    pub usual: f64,
}

pub(crate) struct Suspect {
    pub group: Group,
    pub penalty: f64,
    /// Indexes into the sample's cells.
    pub cells: Vec<usize>,
}

pub(crate) struct Sample {
    pub cells: Vec<Cell>,
    oldest_policy: Option<Name>,
}

impl Sample {
    pub(crate) fn new(names: &Names, segments: &[Segment], outcome: Outcome, set_aside: Option<u32>) -> Self {
        // Whole numbers at first, so that the order of the segments does not matter.
        let mut sums = BTreeMap::<Group, (u64, u64, BTreeMap<Name, u64>)>::new();
        let used = || segments.iter().filter(|segment| outcome.total(segment) > 0);
        for segment in used() {
            let key = names.key(segment);
            let key = if is_unattributed(segment) { key.project(&[Region, HomeRegion]) } else { key };
            let (successes, left_out, reasons) = sums.entry(key).or_default();
            add(successes, outcome.total(segment) - outcome.count(segment));
            for reason in outcome.reasons(segment) {
                let own = reason.sources.count(set_aside).min(reason.count);
                add(left_out, own);
                add(reasons.entry(names.number(&reason.reason)).or_default(), reason.count - own);
            }
        }
        let cells = sums.into_iter().map(|(key, (successes, left_out, reasons))| {
            let reasons: BTreeMap<_, _> = reasons.into_iter().map(|(name, count)| (name, count as f64)).collect();
            let failures: f64 = reasons.values().sum();
            let tally = Tally { attempts: failures + successes as f64, failures, set_aside: left_out as f64 };
            Cell { key, tally, reasons, usual: 0.0 }
        });
        let mut cells: Vec<_> = cells.collect();
        cells.sort_by(|a, b| b.tally.attempts.total_cmp(&a.tally.attempts));
        cells.truncate(CELLS_MAX);
        let oldest_policy = used().map(|it| it.policy_version).min().map(|it| names.number(&it.to_string()));
        // Cells with fewer dimensions come later, because they may be spread over the others.
        cells.sort_by_key(|cell| (cell.tally.failures == cell.tally.attempts, Reverse(cell.key.rank())));
        let mut sample = Self { cells: Vec::with_capacity(cells.len()), oldest_policy };
        cells.into_iter().for_each(|cell| sample.place(cell));
        sample
    }

    /// A failure before the scan has no approver, and so no successes to be compared with. Such failures are spread
    /// over the cells that agree in the known dimensions, in proportion to their attempts.
    fn place(&mut self, cell: Cell) {
        let is_host = |other: &Group| {
            // Only a key that lacks the policy says nothing about the cohort.
            cell.key.contains(other)
                && (cell.key.get(Policy).is_none() || cell.key.get(Candidate) == other.get(Candidate))
        };
        let is_partial = cell.tally.failures == cell.tally.attempts && cell.key.get(ApproverVersion).is_none();
        let weight = if is_partial { self.tally(is_host).attempts } else { 0.0 };
        if weight == 0.0 {
            return self.cells.push(cell);
        }
        for host in self.cells.iter_mut().filter(|host| is_host(&host.key)) {
            let share = host.tally.attempts / weight;
            host.tally.add(cell.tally, share);
            cell.reasons.iter().for_each(|(name, count)| *host.reasons.entry(*name).or_default() += share * count);
        }
    }

    /// Sets each cell's usual rate. A new app version gets that of its platform.
    pub(crate) fn learn(&mut self, past: &Self) {
        for dimensions in USUAL_LEVELS {
            let mut tallies = BTreeMap::<Group, Tally>::new();
            past.cells.iter().for_each(|it| tallies.entry(it.key.project(dimensions)).or_default().add(it.tally, 1.0));
            let prior = if dimensions.is_empty() { 0.0 } else { PRIOR_ATTEMPTS };
            for cell in &mut self.cells {
                let past = tallies.get(&cell.key.project(dimensions)).copied().unwrap_or_default();
                cell.usual = (past.failures + prior * cell.usual) / (past.attempts + prior).max(1.0);
            }
        }
    }

    pub(crate) fn tally(&self, selects: impl Fn(&Group) -> bool) -> Tally {
        let mut sum = Tally::default();
        self.cells.iter().filter(|cell| selects(&cell.key)).for_each(|cell| sum.add(cell.tally, 1.0));
        sum
    }

    /// The share of the selected cells' failures that each reason has.
    pub(crate) fn reasons(&self, selects: impl Fn(&Group) -> bool) -> BTreeMap<Name, f64> {
        let failures = self.tally(&selects).failures.max(1.0);
        let mut shares = BTreeMap::new();
        for (name, count) in self.cells.iter().filter(|cell| selects(&cell.key)).flat_map(|cell| &cell.reasons) {
            *shares.entry(*name).or_default() += count / failures;
        }
        shares
    }

    /// Every group that a fault may affect.
    pub(crate) fn suspects(&self) -> Vec<Suspect> {
        let mut suspects = Vec::new();
        for (dimensions, penalty) in SUSPECTS {
            let mut groups = BTreeMap::<Group, Vec<usize>>::new();
            for (index, cell) in self.cells.iter().enumerate() {
                let group = cell.key.project(dimensions);
                // The oldest policy is not a change, so it is not a suspect.
                let is_old = group.get(Policy).is_some() && group.get(Policy) == self.oldest_policy;
                if group.rank() == dimensions.len() && (!is_old || group.get(Candidate).is_some()) {
                    groups.entry(group).or_default().push(index);
                }
            }
            let proper = groups.into_iter().filter(|(_, cells)| cells.len() < self.cells.len());
            suspects.extend(proper.map(|(group, cells)| Suspect {
                group,
                penalty: penalty + f64::from(u8::from(group.is_placeholder())),
                cells,
            }));
        }
        suspects
    }
}

/// Whether the segment holds only calls that the server failed before it knew the device. Their failure rate is 100 %
/// by construction.
fn is_unattributed(segment: &Segment) -> bool {
    segment.platform == UNKNOWN
        && segment.linked == 0
        && segment.failures.iter().any(|failure| is_server_error(&failure.reason))
}
