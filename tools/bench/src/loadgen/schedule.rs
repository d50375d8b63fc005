//! Open-loop arrival times and key selection. Both are deterministic for a given seed.

use std::time::Duration;

use anyhow::Context as _;
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use rand_distr::{Distribution as _, Exp1, Zipf};

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, Default)]
pub(crate) enum Arrivals {
    /// Independent arrivals, as from many unrelated clients.
    #[default]
    Poisson,
    /// Evenly spaced arrivals.
    Constant,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Schedule {
    arrivals: Arrivals,
    per_second: f64,
    seed: u64,
}

impl Schedule {
    /// Creates a schedule with an average of `per_second` calls per second, which must be positive.
    pub(crate) fn new(arrivals: Arrivals, per_second: f64, seed: u64) -> Self {
        Self { arrivals, per_second, seed }
    }

    /// An endless sequence of start times, relative to the start of the run.
    pub(crate) fn starts(self) -> impl Iterator<Item = Duration> {
        let mut rng = StdRng::seed_from_u64(self.seed);
        let mut at_seconds = 0.0;
        std::iter::from_fn(move || {
            let gap: f64 = match self.arrivals {
                Arrivals::Constant => 1.0,
                Arrivals::Poisson => Exp1.sample(&mut rng),
            };
            at_seconds += gap / self.per_second;
            Duration::try_from_secs_f64(at_seconds).ok()
        })
    }

    /// Expected time until `calls` calls have started.
    pub(crate) fn expected(&self, calls: u64) -> Duration {
        Duration::try_from_secs_f64(calls as f64 / self.per_second).unwrap_or(Duration::MAX)
    }

    pub(crate) fn per_second(&self) -> f64 {
        self.per_second
    }
}

/// Orders calls that are grouped by account: the accounts are shuffled, then each makes its first call, then each its
/// second. So calls of one account are as far apart as possible, and share neither a log entry nor a row lock.
pub(crate) fn shuffle_across_accounts<T>(mut accounts: Vec<Vec<T>>, seed: u64) -> Vec<T> {
    accounts.shuffle(&mut StdRng::seed_from_u64(seed));
    let mut calls: Vec<_> = accounts.into_iter().flat_map(|calls| calls.into_iter().enumerate()).collect();
    calls.sort_by_key(|(pass, _)| *pass);
    calls.into_iter().map(|(_, call)| call).collect()
}

pub(crate) struct KeyPicker {
    count: usize,
    zipf: Option<Zipf<f64>>,
    rng: StdRng,
}

impl KeyPicker {
    /// Creates a picker that chooses key k of `count` in proportion to 1 / k^exponent. Exponent 0 is uniform.
    pub(crate) fn new(count: usize, exponent: f64, seed: u64) -> anyhow::Result<Self> {
        anyhow::ensure!(count > 0, "there are no keys to choose from");
        let zipf = (exponent > 0.0).then(|| Zipf::new(count as f64, exponent)).transpose();
        Ok(Self { count, zipf: zipf.context("invalid Zipf exponent")?, rng: StdRng::seed_from_u64(seed) })
    }

    pub(crate) fn pick(&mut self) -> usize {
        match &self.zipf {
            // Zipf samples are integers in `1..=count`.
            Some(zipf) => (zipf.sample(&mut self.rng) as usize).clamp(1, self.count) - 1,
            None => self.rng.random_range(0..self.count),
        }
    }

    /// A uniform number in `0..100`, which selects the next call of a mixed workload.
    pub(crate) fn percent(&mut self) -> u32 {
        self.rng.random_range(0..100)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shuffle_keeps_every_call_and_separates_those_of_one_account() {
        let mut calls = shuffle_across_accounts((0..100).map(|account| vec![account; 4]).collect(), 7);
        assert!(!calls[..100].is_sorted(), "the accounts are shuffled");
        assert!(calls.windows(100).all(|window| !window[1..].contains(&window[0])));
        calls.sort_unstable();
        assert_eq!(calls, (0..400).map(|call| call / 4).collect::<Vec<_>>());
    }

    #[test]
    fn constant_arrivals_are_evenly_spaced() {
        let starts: Vec<_> = Schedule::new(Arrivals::Constant, 200.0, 1).starts().take(3).collect();
        assert_eq!(starts, [5, 10, 15].map(Duration::from_millis));
    }

    #[test]
    fn poisson_arrivals_match_rate_distribution_and_seed() {
        let starts: Vec<_> = Schedule::new(Arrivals::Poisson, 1_000.0, 7).starts().take(20_000).collect();
        assert_eq!(starts, Schedule::new(Arrivals::Poisson, 1_000.0, 7).starts().take(20_000).collect::<Vec<_>>());
        assert_ne!(starts[..9], Schedule::new(Arrivals::Poisson, 1_000.0, 8).starts().take(9).collect::<Vec<_>>());
        assert!(starts.is_sorted());
        let seconds = starts[starts.len() - 1].as_secs_f64();
        assert!((19.5..20.5).contains(&seconds), "20,000 at 1,000 per second took {seconds} s");
        // With exponential gaps, a fraction 1/e is longer than the mean; with constant gaps, none is.
        let long = starts.windows(2).filter(|pair| pair[1] - pair[0] > Duration::from_millis(1)).count();
        assert!((7_000..7_700).contains(&long), "{long} of 20,000 gaps are longer than the mean");
    }

    #[test]
    fn zipf_frequency_follows_rank() {
        let mut keys = KeyPicker::new(1_000, 1.0, 3).unwrap();
        let mut counts = vec![0_u32; 1_000];
        for _ in 0..100_000 {
            counts[keys.pick()] += 1;
        }
        // The sum of 1/k up to 1,000 is 7.485, so the first key gets 13.4 % and the tenth 1.34 %.
        assert!((12_900..13_900).contains(&counts[0]), "first: {}", counts[0]);
        assert!((1_200..1_480).contains(&counts[9]), "tenth: {}", counts[9]);
    }

    #[test]
    fn zero_exponent_is_uniform() {
        let mut keys = KeyPicker::new(10, 0.0, 3).unwrap();
        let mut counts = [0_u32; 10];
        (0..10_000).for_each(|_| counts[keys.pick()] += 1);
        assert!(counts.iter().all(|count| (850..1_150).contains(count)), "{counts:?}");
        assert!(KeyPicker::new(0, 1.0, 3).is_err());
    }
}
