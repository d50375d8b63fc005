//! A snapshot's outcomes as cells, and the groups of cells that one fault can affect.

use std::collections::BTreeMap;

use super::errors::ErrorKind;
use super::{CELLS_MAX, Cause, Report};
use crate::snapshot::{Cohort, Segment, Snapshot, Stage};

/// Stands for the platforms and versions beyond the limit on segments.
const OTHER: &str = "other";
/// The platform and version of a call that failed before its ticket was read.
const UNKNOWN: &str = "unknown";

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Tally {
    pub attempts: u64,
    pub failures: u64,
    /// The failures with the error that the client reported.
    pub same_error: u64,
}

impl Tally {
    fn plus(self, other: Self) -> Self {
        Self {
            attempts: self.attempts.saturating_add(other.attempts),
            failures: self.failures.saturating_add(other.failures),
            same_error: self.same_error.saturating_add(other.same_error),
        }
    }

    pub fn failure_rate(self) -> f64 {
        self.failures as f64 / self.attempts.max(1) as f64
    }

    pub fn same_error_share(self) -> f64 {
        self.same_error as f64 / self.failures.max(1) as f64
    }
}

/// Selects attempts. `None` matches any value, so the default is the whole service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Group<'a> {
    pub region: Option<&'a str>,
    pub platform: Option<&'a str>,
    pub version: Option<&'a str>,
    pub policy: Option<u64>,
    pub is_candidate: Option<bool>,
}

impl Group<'_> {
    /// Whether every attempt in `inner` is also in this group.
    pub fn contains(&self, inner: &Group<'_>) -> bool {
        fn allows<T: PartialEq>(outer: Option<T>, inner: Option<T>) -> bool {
            outer.is_none() || outer == inner
        }
        allows(self.region, inner.region)
            && allows(self.platform, inner.platform)
            && allows(self.version, inner.version)
            && allows(self.policy, inner.policy)
            && allows(self.is_candidate, inner.is_candidate)
    }

    /// The cause that a fault in this group has.
    pub fn cause(&self) -> Cause {
        match self {
            Self { policy: Some(_), .. } => Cause::Rollout,
            Self { version: Some(_), .. } => Cause::AppVersion,
            Self { region: Some(_), .. } => Cause::Region,
            Self { platform: Some(_), .. } => Cause::Platform,
            _ => Cause::Server,
        }
    }

    /// The dimension that gives the group its cause, and the group's value in it.
    pub fn label(&self) -> (&'static str, String) {
        match *self {
            Self { policy: Some(policy), .. } => ("policy_version", policy.to_string()),
            Self { version: Some(version), .. } => ("app_version", version.to_owned()),
            Self { region: Some(region), .. } => ("region", region.to_owned()),
            Self { platform: Some(platform), .. } => ("platform", platform.to_owned()),
            _ => ("all", String::new()),
        }
    }

    /// Whether the group is a mix of platforms or versions, which cannot be named as a cause.
    pub fn is_placeholder(&self) -> bool {
        [self.region, self.platform, self.version]
            .into_iter()
            .flatten()
            .any(|name| matches!(name, OTHER | UNKNOWN | ""))
    }
}

/// The attempts that agree in every dimension.
#[derive(Debug)]
pub(super) struct Cell<'a> {
    pub key: Group<'a>,
    pub tally: Tally,
}

#[derive(Debug)]
pub(super) struct Sample<'a> {
    pub cells: Vec<Cell<'a>>,
    /// Whether the attempts are history handoffs. Otherwise they are links.
    pub is_history: bool,
}

impl<'a> Sample<'a> {
    pub fn new(snapshot: &'a Snapshot, error: &str, is_history: bool) -> Self {
        let mut merged = BTreeMap::<Group<'a>, Tally>::new();
        let mut unattributed = BTreeMap::<Group<'a>, Tally>::new();
        let spellings = Spellings::new(snapshot);
        for segment in &snapshot.segments {
            let cells = if is_unattributed(segment) { &mut unattributed } else { &mut merged };
            let tally = cells.entry(spellings.key(segment)).or_default();
            *tally = tally.plus(count(segment, error, is_history));
        }
        let mut sample = Self { cells: largest(merged), is_history };
        for cell in largest(unattributed) {
            sample.impute(cell);
        }
        sample
    }

    /// Spreads failures of unknown devices over their region's cells, in proportion to attempts.
    fn impute(&mut self, unknown: Cell<'a>) {
        let region = Group { region: unknown.key.region, ..Group::default() };
        let mut weight_left = self.tally(|key| region.contains(key)).attempts;
        if weight_left == 0 {
            return self.cells.push(unknown);
        }
        let mut left = unknown.tally;
        for cell in self.cells.iter_mut().filter(|cell| region.contains(&cell.key)) {
            let weight = cell.tally.attempts.min(weight_left);
            let part = |count: u64| (u128::from(count) * u128::from(weight) / u128::from(weight_left.max(1))) as u64;
            let (failures, same_error) = (part(left.failures), part(left.same_error));
            cell.tally = cell.tally.plus(Tally { attempts: failures, failures, same_error });
            left.failures -= failures;
            left.same_error -= same_error;
            weight_left -= weight;
        }
    }

    pub fn tally(&self, selects: impl Fn(&Group<'a>) -> bool) -> Tally {
        self.cells.iter().filter(|cell| selects(&cell.key)).fold(Tally::default(), |sum, cell| sum.plus(cell.tally))
    }

    /// The group that the client is known to be in, in the snapshot's spelling.
    pub fn locate(&self, report: &'a Report) -> Group<'a> {
        let find = |reported: &'a str, field: fn(&Group<'a>) -> Option<&'a str>| {
            let reported = reported.trim();
            let names = || self.cells.iter().filter_map(|cell| field(&cell.key));
            let listed = names().find(|name| name.eq_ignore_ascii_case(reported));
            let listed = listed.or_else(|| names().find(|name| *name == OTHER));
            (!reported.is_empty()).then(|| listed.unwrap_or(reported))
        };
        Group {
            region: find(&report.region, |key| key.region),
            platform: find(&report.platform, |key| key.platform),
            version: find(&report.app_version, |key| key.version),
            policy: report.policy_version,
            is_candidate: None,
        }
    }

    /// Every group that a fault may affect, with the indexes of its cells.
    pub fn groups(&self) -> Vec<(Group<'a>, Vec<usize>)> {
        let oldest_policy = self.cells.iter().map(|cell| cell.key.policy).min().flatten();
        let mut groups = BTreeMap::<Group<'a>, Vec<usize>>::new();
        for (index, cell) in self.cells.iter().enumerate() {
            let Group { region, platform, version, policy, is_candidate } = cell.key;
            let all = Group::default();
            let mut add = |group| groups.entry(group).or_default().push(index);
            add(Group { region, ..all });
            add(Group { platform, ..all });
            add(Group { version, ..all });
            add(Group { platform, version, ..all });
            add(Group { region, platform, ..all });
            if is_candidate == Some(true) {
                add(Group { policy, is_candidate, ..all });
            }
            // The oldest policy is not a change, so it is not a suspect.
            if policy > oldest_policy {
                add(Group { policy, ..all });
                add(Group { policy, region, ..all });
                add(Group { policy, platform, ..all });
                add(Group { policy, platform, version, ..all });
            }
        }
        groups.into_iter().filter(|(_, cells)| cells.len() < self.cells.len()).collect()
    }
}

/// One spelling for the names that differ only in ASCII case or surrounding space, by their lower-case form.
struct Spellings<'a>(BTreeMap<String, &'a str>);

impl<'a> Spellings<'a> {
    fn new(snapshot: &'a Snapshot) -> Self {
        let mut spellings = BTreeMap::new();
        for segment in &snapshot.segments {
            for name in [&segment.region, &segment.platform, &segment.app_version].map(|name| name.trim()) {
                let spelling = spellings.entry(name.to_ascii_lowercase()).or_insert(name);
                *spelling = name.max(*spelling);
            }
        }
        Self(spellings)
    }

    fn key(&self, segment: &Segment) -> Group<'a> {
        let spelling = |name: &str| self.0.get(&name.trim().to_ascii_lowercase()).copied();
        Group {
            region: spelling(&segment.region),
            platform: spelling(&segment.platform),
            version: spelling(&segment.app_version),
            policy: Some(segment.policy_version),
            is_candidate: Some(segment.cohort == Cohort::Candidate),
        }
    }
}

fn count(segment: &Segment, error: &str, is_history: bool) -> Tally {
    let successes = if is_history { segment.history_complete } else { segment.linked };
    let failures = segment.failures.iter().filter(|failure| (failure.stage == Stage::History) == is_history);
    failures.fold(Tally { attempts: successes, ..Tally::default() }, |sum, failure| {
        let same_error = if failure.reason.eq_ignore_ascii_case(error) { failure.count } else { 0 };
        sum.plus(Tally { attempts: failure.count, failures: failure.count, same_error })
    })
}

/// Whether the segment holds only calls that the server failed before it knew the device. Their failure rate is 100 %
/// by construction.
fn is_unattributed(segment: &Segment) -> bool {
    segment.platform == UNKNOWN
        && segment.linked == 0
        && segment.failures.iter().any(|failure| ErrorKind::of(&failure.reason, "") == ErrorKind::Server)
}

fn largest(cells: BTreeMap<Group<'_>, Tally>) -> Vec<Cell<'_>> {
    let used = cells.into_iter().filter(|(_, tally)| tally.attempts > 0);
    let mut cells: Vec<_> = used.map(|(key, tally)| Cell { key, tally }).collect();
    cells.sort_by_key(|cell| std::cmp::Reverse(cell.tally.attempts));
    cells.truncate(CELLS_MAX);
    cells
}
