//! How often each checker could have found a violation, and how often a fault kept it from looking.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CaseCounts {
    /// Cases in which the checker would have reported wrong behaviour.
    pub judged: u64,
    /// Cases in which it would have accepted any behaviour, because of a fault or an operator's action.
    pub excused: u64,
}

/// The cases of each checker, by the name of its violations.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct CheckerCounts(pub BTreeMap<String, CaseCounts>);

impl CheckerCounts {
    /// Lists the checkers, so that one without any case shows.
    pub fn of<'a>(checkers: impl IntoIterator<Item = &'a str>) -> Self {
        Self(checkers.into_iter().map(|name| (name.to_owned(), CaseCounts::default())).collect())
    }

    /// Counts one case. Returns whether the checker must judge it.
    pub fn judges(&mut self, checker: &str, is_excused: bool) -> bool {
        self.add(checker, CaseCounts { judged: u64::from(!is_excused), excused: u64::from(is_excused) });
        !is_excused
    }

    pub fn merge(&mut self, other: &Self) {
        other.0.iter().for_each(|(checker, counts)| self.add(checker, *counts));
    }

    pub fn never_judged(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter(|(_, counts)| counts.judged == 0).map(|(name, _)| name.as_str())
    }

    fn add(&mut self, checker: &str, more: CaseCounts) {
        match self.0.get_mut(checker) {
            Some(known) => {
                *known = CaseCounts { judged: known.judged + more.judged, excused: known.excused + more.excused }
            }
            None => _ = self.0.insert(checker.to_owned(), more),
        }
    }
}
