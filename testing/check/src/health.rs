//! Compares what health has said with the users' own record of a run. Times are in ms since the Unix epoch.

use std::ops::Range;

/// How long into an outage health may still deny it.
pub const NOTICED_MS: u64 = 15_000;
/// How long after users succeed again health may still say that they fail.
const RECOVERED_MS: u64 = 60_000;
/// How far a fault's start and end may be from the truth.
const TIME_ERROR_MS: u64 = 10_000;

/// An outage that was caused, or one that a report names.
#[derive(Clone, Debug)]
pub struct Outage {
    pub during: Range<u64>,
    /// False if the cluster survives it, so that only operators are told.
    pub breaks_linking: bool,
}

/// One user's attempt to link a device.
#[derive(Clone, Debug)]
pub struct Attempt {
    pub during: Range<u64>,
    pub has_succeeded: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Claim {
    /// Linking works, or there are not enough users to tell.
    Calm,
    Recovering,
    Failing,
}

/// What one interface said about the present, at some time between the call and its reply.
#[derive(Clone, Debug)]
pub struct Statement {
    pub interface: &'static str,
    pub during: Range<u64>,
    pub claim: Claim,
}

#[derive(Debug, Default)]
pub struct Record {
    pub outages: Vec<Outage>,
    pub attempts: Vec<Attempt>,
    pub statements: Vec<Statement>,
}

impl Record {
    /// Describes each false statement, and each fault that a report on the whole run has wrong or lacks.
    pub fn check(&self, reported: &[Outage]) -> Vec<String> {
        let mut errors = Vec::new();
        for statement in self.statements.iter().filter(|it| !self.is_true(it)) {
            errors.push(format!("{statement:?} is false"));
        }
        for claim in [Claim::Calm, Claim::Recovering, Claim::Failing] {
            if !self.statements.iter().any(|it| it.claim == claim) {
                errors.push(format!("no statement is {claim:?}"));
            }
        }
        for outage in self.outages.iter().filter(|outage| !reported.iter().any(|it| it.is_same(outage))) {
            errors.push(format!("{outage:?} is not reported"));
        }
        for fault in reported.iter().filter(|it| it.breaks_linking) {
            if !self.outages.iter().any(|outage| outage.is_same(fault)) {
                errors.push(format!("{fault:?} did not happen"));
            }
        }
        errors
    }

    fn is_true(&self, Statement { during, claim, .. }: &Statement) -> bool {
        let mut outages = self.outages.iter().filter(|outage| outage.breaks_linking);
        match claim {
            Claim::Failing => outages.any(|it| {
                it.during.start <= during.end && during.start <= self.recovered_ms(it).saturating_add(RECOVERED_MS)
            }),
            _ => !outages.any(|it| it.during.start + NOTICED_MS < during.start && during.end < it.during.end),
        }
    }

    fn recovered_ms(&self, outage: &Outage) -> u64 {
        let successes = self.attempts.iter().filter(|it| it.has_succeeded).map(|it| it.during.end);
        successes.filter(|ms| *ms > outage.during.end).min().unwrap_or(outage.during.end)
    }
}

impl Outage {
    fn is_same(&self, other: &Self) -> bool {
        self.breaks_linking == other.breaks_linking
            && self.during.start.abs_diff(other.during.start) <= TIME_ERROR_MS
            && self.during.end.abs_diff(other.during.end) <= TIME_ERROR_MS
    }
}

#[cfg(test)]
mod tests {
    use super::Claim::{Calm, Failing, Recovering};
    use super::*;

    #[test]
    fn late_invented_and_missing_faults_are_found() {
        let outage = |start: u64, end: u64| Outage { during: 1_000 * start..1_000 * end, breaks_linking: true };
        let errors = |extra: Option<(u64, Claim)>, reported: &[Outage]| {
            let said = [(114, Calm), (116, Failing), (205, Recovering), (269, Failing)].into_iter().chain(extra);
            let statement = |(second, claim)| Statement { interface: "", during: outage(second, second).during, claim };
            let attempts = vec![Attempt { during: 209_000..210_000, has_succeeded: true }];
            let record =
                Record { outages: vec![outage(100, 200)], attempts, statements: said.map(statement).collect() };
            record.check(reported).len()
        };
        assert_eq!(errors(None, &[outage(105, 209)]), 0);
        for wrong in [(99, Failing), (116, Calm), (199, Recovering), (271, Failing)] {
            assert_eq!(errors(Some(wrong), &[outage(100, 200)]), 1, "{wrong:?}");
        }
        assert_eq!([errors(None, &[]), errors(None, &[outage(100, 211)])], [1, 2]);
    }
}
