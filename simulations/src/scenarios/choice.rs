//! A number in a scenario file that the seed may choose from a list.

use std::ops::RangeInclusive;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use serde::Deserialize;

#[derive(Clone, Debug, Deserialize)]
#[serde(untagged, expecting = "expected a number or a list of numbers")]
pub(super) enum Choice {
    One(usize),
    Any(Vec<usize>),
}

impl Choice {
    fn values(&self) -> &[usize] {
        match self {
            Self::One(value) => std::slice::from_ref(value),
            Self::Any(values) => values,
        }
    }

    /// Whether there is a value, and all are in the range.
    pub(super) fn is_within(&self, range: RangeInclusive<usize>) -> bool {
        !self.values().is_empty() && self.values().iter().all(|value| range.contains(value))
    }

    pub(super) fn draw(&self, rng: &mut StdRng) -> usize {
        self.values().choose(rng).copied().unwrap_or_default()
    }
}
