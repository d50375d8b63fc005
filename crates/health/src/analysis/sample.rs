//! One measure's counts as cells, and the groups of cells that may have a fault.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::CELLS_MAX;
use super::group::{
    APPROVER_PLATFORM, APPROVER_VERSION, CANDIDATE, Dimension, Group, HOME_REGION, Name, Names, OS, PLATFORM, POLICY,
    REGION, VERSION,
};
use super::measure::{Kind, Measure, SLOW};
use super::weights::Weights;
use crate::diagnosis::is_server_error;
use crate::outcome::sum;
use crate::steps::StepCount;

/// The dimensions of the groups that may have a fault, each with the log-likelihood that such a fault must add. Of two
/// groups that fit equally well, the lower penalty wins.
const SUSPECTS: [(&[Dimension], f64); 16] = [
    (&[POLICY, CANDIDATE], 5.79),
    (&[POLICY], 5.8),
    (&[REGION], 6.0),
    (&[HOME_REGION], 6.05),
    (&[PLATFORM], 6.1),
    (&[APPROVER_PLATFORM], 6.2),
    (&[VERSION], 6.3),
    (&[APPROVER_VERSION], 6.4),
    (&[PLATFORM, VERSION], 6.5),
    (&[APPROVER_PLATFORM, APPROVER_VERSION], 6.6),
    (&[REGION, PLATFORM], 9.0),
    (&[POLICY, REGION], 9.0),
    (&[POLICY, PLATFORM], 9.0),
    (&[POLICY, PLATFORM, VERSION], 9.0),
    (&[PLATFORM, APPROVER_PLATFORM], 9.1),
    (&[VERSION, APPROVER_VERSION], 9.2),
];
/// The same for any one detail, and for a detail together with an app version or a system.
const DETAIL_PENALTIES: [f64; 2] = [6.7, 10.0];
/// A group with fewer failures cannot outweigh its penalty.
const SUSPECT_FAILURES_MIN: f64 = 1.5;
/// A cell's usual rate is estimated from ever narrower groups. Each estimate is the prior of the next.
const USUAL_LEVELS: [&[Dimension]; 5] = [
    &[],
    &[PLATFORM],
    &[PLATFORM, APPROVER_PLATFORM],
    &[PLATFORM, VERSION, APPROVER_PLATFORM, APPROVER_VERSION],
    &[PLATFORM, VERSION, APPROVER_PLATFORM, APPROVER_VERSION, REGION],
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
    /// The failures for each of the sample's reasons.
    reasons: Vec<f64>,
    has_successes: bool,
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
    reasons: Vec<String>,
}

impl Sample {
    pub(crate) fn new<'a>(
        rows: impl Iterator<Item = (Group, &'a StepCount)>,
        measure: &Measure,
        weights: &Weights,
    ) -> Self {
        let mut sample = Self { cells: Vec::new(), reasons: Vec::new() };
        let mut cells = BTreeMap::<Group, Cell>::new();
        for (key, count) in rows {
            let key = if is_unattributed(&key, count) { without_companion(&key) } else { key };
            sample.add(cells.entry(key).or_insert_with(|| Cell { key, ..Cell::default() }), count, measure, weights);
        }
        let mut cells: Vec<_> = cells.into_values().filter(|cell| cell.tally != Tally::default()).collect();
        if cells.len() > CELLS_MAX {
            cells.sort_by(|a, b| b.tally.attempts.total_cmp(&a.tally.attempts));
            cells.truncate(CELLS_MAX);
        }
        cells.iter_mut().for_each(|cell| cell.reasons.resize(sample.reasons.len(), 0.0));
        let mut partial: Vec<_> = cells.extract_if(.., |cell| !cell.has_successes).collect();
        sample.cells = cells;
        // Cells with fewer dimensions come later, because they may be spread over the others.
        partial.sort_by_cached_key(|cell| Reverse(cell.key.rank()));
        partial.into_iter().for_each(|cell| sample.place(cell));
        sample
    }

    fn add(&mut self, cell: &mut Cell, count: &StepCount, measure: &Measure, weights: &Weights) {
        let mut attempts = count.succeeded;
        if let Kind::Slow(bucket) = measure.kind {
            attempts = sum(count.durations.iter().copied());
            self.add_failures(cell, SLOW, sum(count.durations.iter().skip(bucket + 1).copied()) as f64);
        }
        cell.has_successes |= attempts > 0;
        cell.tally.attempts += attempts as f64;
        for loss in measure.list(count) {
            let (users, set_aside) = weights.split(loss);
            cell.tally.attempts += users;
            if measure.selects(loss) {
                cell.tally.set_aside += set_aside;
                self.add_failures(cell, &loss.reason, users);
            }
        }
    }

    fn add_failures(&mut self, cell: &mut Cell, reason: &str, failures: f64) {
        let index = self.reasons.iter().position(|known| known == reason).unwrap_or_else(|| {
            self.reasons.push(reason.to_owned());
            self.reasons.len() - 1
        });
        cell.reasons.resize(self.reasons.len(), 0.0);
        cell.reasons[index] += failures;
        cell.tally.failures += failures;
    }

    /// A gateway that refuses a call knows only some of its dimensions, so the cell has no successes to be compared
    /// with. Such failures are spread over the cells that agree in the known dimensions, by their attempts.
    fn place(&mut self, cell: Cell) {
        let is_host = |other: &Group| {
            // Only a key that lacks the policy says nothing about the cohort.
            cell.key.contains(other)
                && (cell.key.get(POLICY).is_none() || cell.key.get(CANDIDATE) == other.get(CANDIDATE))
        };
        let weight = self.tally(is_host).attempts;
        if weight == 0.0 {
            return self.cells.push(cell);
        }
        for host in self.cells.iter_mut().filter(|host| is_host(&host.key)) {
            let share = host.tally.attempts / weight;
            host.tally.add(cell.tally, share);
            host.reasons.iter_mut().zip(&cell.reasons).for_each(|(sum, count)| *sum += share * count);
        }
    }

    /// Sets each cell's usual rate. A new app version gets that of its platform. `details` has a cell for each detail
    /// of the `past`.
    pub(crate) fn learn(&mut self, past: &Self, details: &Self) {
        for dimensions in USUAL_LEVELS {
            let mut tallies = BTreeMap::<Group, Tally>::new();
            past.cells.iter().for_each(|it| tallies.entry(it.key.project(dimensions)).or_default().add(it.tally, 1.0));
            let prior = if dimensions.is_empty() { 0.0 } else { PRIOR_ATTEMPTS };
            for cell in &mut self.cells {
                let past = tallies.get(&cell.key.project(dimensions)).copied().unwrap_or_default();
                cell.usual = (past.failures + prior * cell.usual) / (past.attempts + prior).max(1.0);
            }
        }
        let overall = past.tally(|_| true).rate();
        let shrunk = |it: Tally| (it.failures + PRIOR_ATTEMPTS * overall) / (it.attempts + PRIOR_ATTEMPTS);
        let worse = details.cells.iter().filter(|it| it.key.has_details() && shrunk(it.tally) > 1.2 * overall);
        for detail in worse {
            let cells = self.cells.iter_mut().filter(|cell| detail.key.contains(&cell.key));
            cells.for_each(|cell| cell.usual = cell.usual.max(shrunk(detail.tally)));
        }
    }

    pub(crate) fn tally(&self, selects: impl Fn(&Group) -> bool) -> Tally {
        let mut sum = Tally::default();
        self.cells.iter().filter(|cell| selects(&cell.key)).for_each(|cell| sum.add(cell.tally, 1.0));
        sum
    }

    /// The selected cells' failures for each reason.
    pub(crate) fn reasons(&self, selects: impl Fn(&Group) -> bool) -> impl Iterator<Item = (&str, f64)> {
        let mut sums = vec![0.0; self.reasons.len()];
        for cell in self.cells.iter().filter(|cell| selects(&cell.key)) {
            sums.iter_mut().zip(&cell.reasons).for_each(|(sum, count)| *sum += count);
        }
        self.reasons.iter().map(String::as_str).zip(sums)
    }

    pub(crate) fn top_reason(&self, selects: impl Fn(&Group) -> bool) -> &str {
        self.reasons(selects).max_by(|a, b| a.1.total_cmp(&b.1)).map_or("", |(reason, _)| reason)
    }

    /// Every group that a fault may affect. The oldest policy is not a change, so it is none of them.
    pub(crate) fn suspects(&self, oldest_policy: Option<Name>) -> Vec<Suspect> {
        let mut suspects = Vec::new();
        // Gateways count without a region, so the only region would otherwise stand for what the nodes have counted.
        let regions = || self.cells.iter().filter_map(|cell| cell.key.get(REGION));
        let has_regions = regions().min() != regions().max();
        for (dimensions, penalty) in SUSPECTS.into_iter().filter(|(it, _)| has_regions || !it.contains(&REGION)) {
            self.add_suspects(&mut suspects, dimensions, penalty);
        }
        for detail in Dimension::all().filter(|it| it.is_detail()) {
            let [alone, paired] = DETAIL_PENALTIES.map(|penalty| penalty + 0.01 * detail.0 as f64);
            if self.add_suspects(&mut suspects, &[detail], alone) {
                for other in [VERSION, APPROVER_VERSION, OS].into_iter().filter(|other| *other != detail) {
                    self.add_suspects(&mut suspects, &[other, detail], paired);
                }
            }
        }
        let is_old = |group: &Group| group.get(POLICY).is_some() && group.get(POLICY) == oldest_policy;
        suspects.retain(|suspect| !is_old(&suspect.group) || suspect.group.get(CANDIDATE).is_some());
        suspects
    }

    /// Returns whether there were any.
    fn add_suspects(&self, suspects: &mut Vec<Suspect>, dimensions: &[Dimension], penalty: f64) -> bool {
        let values = |key: &Group| dimensions.iter().try_fold(0, |all, it| Some(all << 16 | u64::from(key.get(*it)?)));
        let cells = self.cells.iter().enumerate();
        let mut members: Vec<_> = cells.filter_map(|(index, cell)| Some((values(&cell.key)?, index))).collect();
        members.sort_unstable();
        let before = suspects.len();
        // Cells that lack a dimension are no siblings, unless it is one that only some users have.
        let all = if dimensions.iter().any(|it| it.is_optional()) { self.cells.len() } else { members.len() };
        for group in members.chunk_by(|a, b| a.0 == b.0).filter(|group| group.len() < all) {
            let cells = group.iter().map(|(_, index)| *index);
            if cells.clone().map(|index| self.cells[index].tally.failures).sum::<f64>() >= SUSPECT_FAILURES_MIN {
                let group = self.cells[group[0].1].key.project(dimensions);
                let penalty = penalty + f64::from(u8::from(group.is_placeholder()));
                suspects.push(Suspect { group, penalty, cells: cells.collect() });
            }
        }
        suspects.len() > before
    }
}

/// Whether the count holds only calls that the server failed before it knew the companion. Their failure rate is 100 %
/// by construction.
fn is_unattributed(key: &Group, count: &StepCount) -> bool {
    key.get(PLATFORM) == Some(Names::UNKNOWN)
        && count.succeeded == 0
        && (key.get(APPROVER_PLATFORM).is_some() || count.losses.iter().any(|loss| is_server_error(&loss.reason)))
}

fn without_companion(key: &Group) -> Group {
    Group::new(|dimension| key.get(dimension).filter(|_| ![POLICY, PLATFORM, VERSION].contains(&dimension)))
}
