//! Finds the few faults that best explain a sample: stepwise selection in a noisy-OR model.
//!
//! An attempt succeeds if it survives its cell's usual failure rate, a rate that all cells share, and every fault whose
//! group contains it. A model's score is its binomial log-likelihood minus a penalty for each fault, so a group that
//! only overlaps a faulty one adds nothing and is left out.

use std::collections::BTreeMap;

use super::FAULTS_MAX;
use super::group::Group;
use super::sample::{Sample, Suspect};

/// The penalty for a shared rate above the normal one, which is a fault of the whole service.
pub(crate) const SERVICE_PENALTY: f64 = 3.0;
/// Usual rates are rounded to this many steps, so that cells can be pooled.
const USUAL_STEPS: f64 = 200.0;
/// Correlation of the attempts in one cell. It allows for healthy cells that differ by about a percentage point, and
/// caps the weight of any cell at 200 attempts.
const INTRA_CELL_CORRELATION: f64 = 0.005;
/// Groups that get a full fit in each step, after all were ranked by an approximation.
const SHORTLIST: usize = 12;
/// It spares a healthy sample most full fits. The approximation is lowest for a group with most of the traffic.
const SHORTLIST_GAIN_MIN: f64 = 0.5;
const SWEEPS_MAX: usize = 40;
const BISECTIONS: usize = 18;
/// Keeps logarithms finite.
const EPSILON: f64 = 1e-9;

/// Outcomes, discounted for overdispersion.
#[derive(Clone, Copy, Debug, Default)]
struct Outcomes {
    successes: f64,
    failures: f64,
    /// The chance of surviving the usual failure rate.
    usual: f64,
}

impl Outcomes {
    fn log_likelihood(self, survival: f64) -> f64 {
        let survival = survival.clamp(EPSILON, 1.0 - EPSILON);
        self.successes * libm::log(survival) + self.failures * libm::log(1.0 - survival)
    }
}

#[derive(Clone, Debug)]
struct Fit {
    /// Indexes of the faulty groups.
    faults: Vec<usize>,
    /// The chance of surviving the shared rate, then each fault.
    survival: Vec<f64>,
    score: f64,
}

/// A group whose attempts fail more often than the rest of the model explains.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Fault {
    pub group: Group,
    /// The share of otherwise successful attempts that it fails.
    pub effect: f64,
}

/// A group's failure rate beside the one that is predicted for it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Excess {
    pub expected: f64,
    /// Negative if the group does better than predicted.
    pub rate: f64,
    /// The log-likelihood that its own rate adds.
    pub gain: f64,
}

pub(crate) struct Regression {
    outcomes: Vec<Outcomes>,
    suspects: Vec<Suspect>,
    /// The highest shared failure rate that needs no explanation.
    normal: f64,
    best: Fit,
}

impl Regression {
    pub fn new(sample: &Sample, suspects: Vec<Suspect>, normal: f64) -> Self {
        let outcomes = sample.cells.iter().map(|cell| {
            let attempts = cell.tally.attempts;
            let weight = attempts / (1.0 + (attempts - 1.0) * INTRA_CELL_CORRELATION);
            let rate = cell.tally.rate();
            let usual = libm::round((1.0 - cell.usual) * USUAL_STEPS).max(1.0);
            Outcomes { successes: weight * (1.0 - rate), failures: weight * rate, usual: usual / USUAL_STEPS }
        });
        let best = Fit { faults: Vec::new(), survival: Vec::new(), score: 0.0 };
        let mut this = Self { outcomes: outcomes.collect(), suspects, normal, best };
        this.best = this.fit(Vec::new());
        for _ in 0..FAULTS_MAX {
            let Some(larger) = this.extend(&this.best, |_| true).filter(|fit| fit.score > this.best.score) else {
                break;
            };
            this.best = larger;
            this.reconsider();
        }
        this
    }

    /// Drops or replaces each fault if that scores better, since a later one may explain its failures.
    fn reconsider(&mut self) {
        for fault in self.best.faults.clone() {
            let smaller = self.without(|index| index == fault);
            let replaced = self.extend(&smaller, |_| true);
            for fit in [Some(smaller), replaced].into_iter().flatten() {
                if fit.score > self.best.score {
                    self.best = fit;
                }
            }
        }
    }

    /// The failure rate that all cells share, beyond their usual ones.
    pub fn shared_rate(&self) -> f64 {
        1.0 - self.best.survival[0]
    }

    /// How far the shared rate is above the normal one.
    pub fn service_effect(&self) -> f64 {
        self.shared_rate() - self.normal
    }

    pub fn faults(&self) -> impl Iterator<Item = Fault> + '_ {
        let faults = self.best.faults.iter().zip(&self.best.survival[1..]);
        faults.map(|(&index, survival)| Fault { group: self.suspects[index].group, effect: 1.0 - survival })
    }

    /// The log-likelihood that a fault in `group` adds to the other selected faults.
    pub fn gain(&self, group: &Group) -> f64 {
        if *group == Group::default() {
            let patterns = self.patterns(&self.best.faults);
            let likelihood = |floor| maximize(&patterns, self.best.faults.len(), floor).1;
            return (likelihood(0.0) - likelihood(1.0 - self.normal)).max(0.0);
        }
        let Some(index) = self.suspects.iter().position(|suspect| suspect.group == *group) else { return 0.0 };
        let smaller = self.without(|fault| fault == index);
        let larger = self.fit([smaller.faults.as_slice(), &[index]].concat());
        (larger.score + self.suspects[index].penalty - smaller.score).max(0.0)
    }

    /// Compares `cells` with what the model predicts if neither `group` nor the whole service has a fault.
    pub fn excess_without(&self, group: &Group, cells: impl Iterator<Item = usize>) -> Excess {
        let mut survival = self.best.survival.clone();
        survival[0] = survival[0].max(1.0 - self.normal);
        if let Some(at) = self.best.faults.iter().position(|fault| self.suspects[*fault].group == *group) {
            survival[at + 1] = 1.0;
        }
        let masks = self.masks(&self.best.faults);
        self.excess(cells, |cell| product(&survival, masks[cell]))
    }

    /// The best replacement for the fault in `group` that has another cause, and how much lower it scores.
    pub fn rival(&self, group: &Group) -> Option<(Group, f64)> {
        let smaller = self.without(|fault| self.suspects[fault].group == *group);
        let fit = self.extend(&smaller, |other| {
            other.cause() != group.cause() && !other.is_placeholder() && !other.has_details()
        })?;
        let is_replacement = *group != Group::default() || 1.0 - fit.survival[0] <= self.normal + 1e-3;
        let rival = self.suspects[*fit.faults.last()?].group;
        is_replacement.then_some((rival, self.best.score - fit.score))
    }

    fn without(&self, is_dropped: impl Fn(usize) -> bool) -> Fit {
        self.fit(self.best.faults.iter().copied().filter(|&fault| !is_dropped(fault)).collect())
    }

    /// The best model that has one more fault than `base`.
    fn extend(&self, base: &Fit, is_allowed: impl Fn(&Group) -> bool) -> Option<Fit> {
        let survival: Vec<_> = self.masks(&base.faults).into_iter().map(|mask| product(&base.survival, mask)).collect();
        let allowed = self.suspects.iter().enumerate();
        let allowed = allowed.filter(|(index, suspect)| !base.faults.contains(index) && is_allowed(&suspect.group));
        let excesses = allowed.map(|(index, it)| (index, self.excess(it.cells.iter().copied(), |cell| survival[cell])));
        let mut ranked: Vec<_> = excesses.filter(|(_, it)| it.rate > 0.0 && it.gain >= SHORTLIST_GAIN_MIN).collect();
        ranked.sort_by(|a, b| b.1.gain.total_cmp(&a.1.gain));
        let fits =
            ranked.iter().take(SHORTLIST).map(|&(index, _)| self.fit([base.faults.as_slice(), &[index]].concat()));
        fits.max_by(|a, b| a.score.total_cmp(&b.score))
    }

    /// Compares the cells' pooled failures with those that `survival` predicts on top of their usual ones.
    fn excess(&self, cells: impl Iterator<Item = usize>, survival: impl Fn(usize) -> f64) -> Excess {
        let mut pooled = Outcomes::default();
        let mut predicted = 0.0;
        for cell in cells {
            let Outcomes { successes, failures, usual } = self.outcomes[cell];
            pooled.successes += successes;
            pooled.failures += failures;
            predicted += (successes + failures) * usual * survival(cell);
        }
        let attempts = (pooled.successes + pooled.failures).max(EPSILON);
        let observed = pooled.successes / attempts;
        let predicted = predicted / attempts;
        let gain = pooled.log_likelihood(observed) - pooled.log_likelihood(predicted);
        Excess { expected: 1.0 - predicted, rate: predicted - observed, gain }
    }

    /// For each cell, a bit for the shared rate and one for each fault that affects it.
    fn masks(&self, faults: &[usize]) -> Vec<u32> {
        let mut masks = vec![1; self.outcomes.len()];
        for (bit, &fault) in faults.iter().enumerate() {
            self.suspects[fault].cells.iter().for_each(|&cell| masks[cell] |= 2 << bit);
        }
        masks
    }

    /// Pools the cells that the same faults affect, so that fitting does not depend on the number of cells.
    fn patterns(&self, faults: &[usize]) -> Vec<(u32, Outcomes)> {
        let mut patterns = BTreeMap::<(u32, u64), Outcomes>::new();
        for (mask, cell) in self.masks(faults).into_iter().zip(&self.outcomes) {
            let empty = Outcomes { usual: cell.usual, ..Outcomes::default() };
            let pooled = patterns.entry((mask, cell.usual.to_bits())).or_insert(empty);
            pooled.successes += cell.successes;
            pooled.failures += cell.failures;
        }
        patterns.into_iter().map(|((mask, _), pooled)| (mask, pooled)).collect()
    }

    fn fit(&self, faults: Vec<usize>) -> Fit {
        let patterns = self.patterns(&faults);
        let (mut survival, mut score) = maximize(&patterns, faults.len(), 1.0 - self.normal);
        if survival[0] < 1.0 - self.normal + 1e-4 {
            let (free, likelihood) = maximize(&patterns, faults.len(), 0.0);
            if likelihood - SERVICE_PENALTY > score {
                (survival, score) = (free, likelihood - SERVICE_PENALTY);
            }
        }
        score -= faults.iter().map(|&fault| self.suspects[fault].penalty).sum::<f64>();
        Fit { faults, survival, score }
    }
}

fn product(survival: &[f64], mask: u32) -> f64 {
    survival.iter().enumerate().filter(|(bit, _)| mask & (1 << bit) != 0).map(|(_, chance)| chance).product()
}

/// The maximum-likelihood survival chances and their log-likelihood, by coordinate ascent. The likelihood is concave in
/// their logarithms, so there is one maximum.
fn maximize(patterns: &[(u32, Outcomes)], faults: usize, shared_min: f64) -> (Vec<f64>, f64) {
    let mut survival = vec![1.0; faults + 1];
    survival[0] = shared_min.max(0.95);
    for _ in 0..SWEEPS_MAX {
        let mut change = 0.0_f64;
        for bit in (0..=faults).rev() {
            let affected = patterns.iter().filter(|(mask, _)| mask & (1 << bit) != 0);
            let affected: Vec<_> =
                affected.map(|&(mask, seen)| (seen.usual * product(&survival, mask ^ (1 << bit)), seen)).collect();
            let mut low = if bit == 0 { shared_min } else { 0.0 };
            let mut high = 1.0;
            for _ in 0..BISECTIONS {
                let middle = f64::midpoint(low, high);
                let slope = |&(rest, seen): &(f64, Outcomes)| {
                    seen.successes - seen.failures * middle * rest / (1.0 - middle * rest)
                };
                if affected.iter().map(slope).sum::<f64>() > 0.0 { low = middle } else { high = middle }
            }
            let chance = f64::midpoint(low, high);
            change = change.max((chance - survival[bit]).abs());
            survival[bit] = chance;
        }
        if change < 1e-4 {
            break;
        }
    }
    let likelihood = patterns.iter().map(|&(mask, seen)| seen.log_likelihood(seen.usual * product(&survival, mask)));
    let likelihood = likelihood.sum();
    (survival, likelihood)
}
