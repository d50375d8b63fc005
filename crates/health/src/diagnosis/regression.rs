//! Finds the few faults that best explain a sample: stepwise selection in a noisy-OR model.
//!
//! An attempt succeeds if it survives the baseline failure rate and every fault whose group contains it. A model's
//! score is its binomial log-likelihood minus a penalty for each fault, so a group that only overlaps a faulty one
//! adds nothing and is left out.

use std::collections::BTreeMap;

use super::sample::{Group, Sample};
use super::{Cause, FAULTS_MAX};

/// The highest baseline failure rate that needs no explanation.
const NORMAL_RATE_MAX: f64 = 0.05;
/// The penalty for a higher baseline, which is a fault of the whole service.
const SERVICE_PENALTY: f64 = 3.0;
/// Correlation of the attempts in one cell. It allows for healthy cells that differ by about a percentage point, and
/// caps the weight of any cell at 200 attempts.
const INTRA_CELL_CORRELATION: f64 = 0.005;
/// Groups that get a full fit in each step, after all were ranked by an approximation.
const SHORTLIST: usize = 12;
const SWEEPS_MAX: usize = 40;
const BISECTIONS: usize = 18;
/// Keeps logarithms finite.
const EPSILON: f64 = 1e-9;

/// The log-likelihood that a fault must add. Of two groups that fit equally well, the lower penalty wins.
fn penalty(group: &Group<'_>) -> f64 {
    let base = match (group.policy, group.region, group.platform, group.version) {
        (Some(_), None, None, None) => 5.8,
        (None, Some(_), None, None) => 6.0,
        (None, None, Some(_), None) => 6.1,
        (None, None, None, Some(_)) => 6.3,
        (None, None, Some(_), Some(_)) => 6.5,
        _ => 9.0,
    };
    if group.is_placeholder() { base + 1.0 } else { base }
}

/// Outcomes, discounted for overdispersion.
#[derive(Clone, Copy, Debug, Default)]
struct Outcomes {
    successes: f64,
    failures: f64,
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
    /// The chance of surviving the baseline, then each fault.
    survival: Vec<f64>,
    score: f64,
}

/// A group whose attempts fail more often than the rest of the model explains.
#[derive(Clone, Copy, Debug)]
pub(super) struct Fault<'a> {
    pub group: Group<'a>,
    /// The share of otherwise successful attempts that it fails.
    pub effect: f64,
}

pub(super) struct Regression<'a> {
    outcomes: Vec<Outcomes>,
    groups: Vec<(Group<'a>, Vec<usize>)>,
    best: Fit,
}

impl<'a> Regression<'a> {
    pub fn new(sample: &Sample<'a>) -> Self {
        let outcomes = sample.cells.iter().map(|cell| {
            let attempts = cell.tally.attempts as f64;
            let weight = attempts / (1.0 + (attempts - 1.0) * INTRA_CELL_CORRELATION);
            let rate = cell.tally.failure_rate();
            Outcomes { successes: weight * (1.0 - rate), failures: weight * rate }
        });
        let best = Fit { faults: Vec::new(), survival: Vec::new(), score: 0.0 };
        let mut this = Self { outcomes: outcomes.collect(), groups: sample.groups(), best };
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

    /// The failure rate outside all faulty groups.
    pub fn baseline(&self) -> f64 {
        1.0 - self.best.survival[0]
    }

    pub fn faults(&self) -> impl Iterator<Item = Fault<'a>> + '_ {
        let faults = self.best.faults.iter().zip(&self.best.survival[1..]);
        faults.map(|(&index, survival)| Fault { group: self.groups[index].0, effect: 1.0 - survival })
    }

    /// The log-likelihood that a fault in `group` adds to the other selected faults.
    pub fn gain(&self, group: &Group<'_>) -> f64 {
        if *group == Group::default() {
            let patterns = self.patterns(&self.best.faults);
            let likelihood = |floor| maximize(&patterns, self.best.faults.len(), floor).1;
            return (likelihood(0.0) - likelihood(1.0 - NORMAL_RATE_MAX)).max(0.0);
        }
        let Some(index) = self.groups.iter().position(|(known, _)| known == group) else { return 0.0 };
        let smaller = self.without(|fault| fault == index);
        let larger = self.fit([smaller.faults.as_slice(), &[index]].concat());
        (larger.score + penalty(group) - smaller.score).max(0.0)
    }

    /// The best replacement for the fault in `group` that has another cause, and how much lower it scores.
    pub fn rival(&self, group: &Group<'_>) -> Option<(Group<'a>, f64)> {
        let smaller = self.without(|fault| self.groups[fault].0 == *group);
        let fit = self.extend(&smaller, |other| other.cause() != group.cause() && !other.is_placeholder())?;
        let is_replacement = group.cause() != Cause::Server || 1.0 - fit.survival[0] <= 2.0 * NORMAL_RATE_MAX;
        let rival = self.groups[*fit.faults.last()?].0;
        is_replacement.then_some((rival, self.best.score - fit.score))
    }

    fn without(&self, is_dropped: impl Fn(usize) -> bool) -> Fit {
        self.fit(self.best.faults.iter().copied().filter(|&fault| !is_dropped(fault)).collect())
    }

    /// The best model that has one more fault than `base`.
    fn extend(&self, base: &Fit, is_allowed: impl Fn(&Group<'a>) -> bool) -> Option<Fit> {
        let survival: Vec<_> = self.masks(&base.faults).into_iter().map(|mask| product(&base.survival, mask)).collect();
        let allowed = (0..self.groups.len()).filter(|i| !base.faults.contains(i) && is_allowed(&self.groups[*i].0));
        let mut ranked: Vec<_> = allowed.filter_map(|index| Some((index, self.excess(index, &survival)?))).collect();
        ranked.sort_by(|a, b| b.1.total_cmp(&a.1));
        let fits =
            ranked.iter().take(SHORTLIST).map(|&(index, _)| self.fit([base.faults.as_slice(), &[index]].concat()));
        fits.max_by(|a, b| a.score.total_cmp(&b.score))
    }

    /// The G statistic of a group's pooled failures against those predicted, if there are more.
    fn excess(&self, index: usize, survival: &[f64]) -> Option<f64> {
        let (mut pooled, mut predicted) = (Outcomes::default(), 0.0);
        for &cell in &self.groups[index].1 {
            let Outcomes { successes, failures } = self.outcomes[cell];
            pooled.successes += successes;
            pooled.failures += failures;
            predicted += (successes + failures) * survival[cell];
        }
        let attempts = pooled.successes + pooled.failures;
        let gain = || pooled.log_likelihood(pooled.successes / attempts) - pooled.log_likelihood(predicted / attempts);
        (pooled.successes < predicted).then(gain)
    }

    /// For each cell, a bit for the baseline and one for each fault that affects it.
    fn masks(&self, faults: &[usize]) -> Vec<u32> {
        let mut masks = vec![1; self.outcomes.len()];
        for (bit, &fault) in faults.iter().enumerate() {
            self.groups[fault].1.iter().for_each(|&cell| masks[cell] |= 2 << bit);
        }
        masks
    }

    /// Pools the cells that the same faults affect, so that fitting does not depend on the number of cells.
    fn patterns(&self, faults: &[usize]) -> Vec<(u32, Outcomes)> {
        let mut patterns = BTreeMap::<u32, Outcomes>::new();
        for (mask, cell) in self.masks(faults).into_iter().zip(&self.outcomes) {
            let pooled = patterns.entry(mask).or_default();
            pooled.successes += cell.successes;
            pooled.failures += cell.failures;
        }
        patterns.into_iter().collect()
    }

    fn fit(&self, faults: Vec<usize>) -> Fit {
        let patterns = self.patterns(&faults);
        let (mut survival, mut score) = maximize(&patterns, faults.len(), 1.0 - NORMAL_RATE_MAX);
        if survival[0] < 1.0 - NORMAL_RATE_MAX + 1e-4 {
            let (free, likelihood) = maximize(&patterns, faults.len(), 0.0);
            if likelihood - SERVICE_PENALTY > score {
                (survival, score) = (free, likelihood - SERVICE_PENALTY);
            }
        }
        score -= faults.iter().map(|&fault| penalty(&self.groups[fault].0)).sum::<f64>();
        Fit { faults, survival, score }
    }
}

fn product(survival: &[f64], mask: u32) -> f64 {
    survival.iter().enumerate().filter(|(bit, _)| mask & (1 << bit) != 0).map(|(_, chance)| chance).product()
}

/// The maximum-likelihood survival chances and their log-likelihood, by coordinate ascent. The likelihood is concave in
/// their logarithms, so there is one maximum.
fn maximize(patterns: &[(u32, Outcomes)], faults: usize, baseline_min: f64) -> (Vec<f64>, f64) {
    let mut survival = vec![1.0; faults + 1];
    survival[0] = 1.0 - NORMAL_RATE_MAX;
    for _ in 0..SWEEPS_MAX {
        let mut change = 0.0_f64;
        for bit in (0..=faults).rev() {
            let affected = patterns.iter().filter(|(mask, _)| mask & (1 << bit) != 0);
            let affected: Vec<_> =
                affected.map(|&(mask, seen)| (product(&survival, mask ^ (1 << bit)), seen)).collect();
            let (mut low, mut high) = (if bit == 0 { baseline_min } else { 0.0 }, 1.0);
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
    let likelihood = patterns.iter().map(|&(mask, seen)| seen.log_likelihood(product(&survival, mask))).sum();
    (survival, likelihood)
}
