//! Groups of users, worst first. A group is judged by all steps, so that no kind of loss leaves it looking healthy.

use std::collections::BTreeMap;

use kindred_health::snapshot::{Anomaly, Snapshot, failure_score};
use kindred_health::steps::labels::{
    APP_LABEL_PREFIX, APP_VERSION, CANDIDATE, COHORT, OPERATOR, PLATFORM, POLICY_VERSION, UNKNOWN,
};
use kindred_health::steps::{Journey, Step, StepCount, Success, UserGroup, totals};

use super::USERS_MIN;
use super::answer::Answer;
use super::dimension::{Filter, present, select};
use super::success::{lost_users, rate, users};

/// A group is failing if one step loses half of its users, and at least this many.
const FAILING_USERS_MIN: u64 = 3;

#[derive(Debug)]
pub struct GroupRow {
    /// Such as `web 5.3.0`.
    pub name: String,
    /// The filter that selects the group.
    pub labels: Vec<(String, String)>,
    pub linked: u64,
    /// The users who failed at any step.
    pub lost: u64,
    /// The product of the success rates of all journeys.
    pub share: Option<f64>,
    pub usual: Option<f64>,
    /// `None` if the group lost nobody.
    pub worst_step: Option<StepCount>,
    pub sign_outs: u64,
    /// An anomaly names the group, or a step loses half of its users.
    pub is_affected: bool,
    score: f64,
    /// Those of its busiest step.
    attempts: u64,
}

/// The dimension to show first.
pub fn leading_dimension(snapshot: &Snapshot, answer: &Answer<'_>) -> String {
    let named = answer.anomaly.map(|anomaly| anomaly.dimension.clone());
    named.filter(|name| present(snapshot).contains(name)).unwrap_or_else(|| APP_VERSION.to_owned())
}

/// A row for each combination of values that the dimensions `by` have among the users who match `filter`.
pub fn breakdown(snapshot: &Snapshot, by: &[String], filter: &Filter) -> Vec<GroupRow> {
    let by = with_platforms(by);
    let success = Success::new(snapshot);
    let steps_of = |groups: &[&UserGroup]| {
        let mut steps = totals(groups.iter().copied());
        steps.retain(|count| success.applies(count.step));
        steps
    };
    let share = |steps: &[StepCount]| {
        let known = Journey::ALL.into_iter().filter_map(|journey| success.share(journey, steps)).reduce(|a, b| a * b);
        // That its devices connect says nothing about a group whose codes have led to no link.
        let has_unused_codes =
            steps.iter().any(|it| it.step == Step::Open) && success.share(Journey::Linking, steps).is_none();
        known.filter(|share| *share < 1.0 || !has_unused_codes)
    };
    let baseline = split(select(&snapshot.baseline.groups, &snapshot.baseline.label_totals, filter, &by), &by);
    let mut rows = Vec::new();
    for (labels, members) in split(select(&snapshot.groups, &snapshot.label_totals, filter, &by), &by) {
        let steps = steps_of(&members);
        let earlier = baseline.get(&labels).map(|members| steps_of(members)).unwrap_or_default();
        let all = users(&steps);
        let score =
            |it: &StepCount| failure_score(it.lost(), if it.step == Step::SignOut { all } else { it.attempts() });
        let is_bad = |it: &StepCount| {
            let is_failing = it.lost() >= FAILING_USERS_MIN && rate(it).is_some_and(|rate| rate <= 0.5);
            is_failing || anomalies(snapshot).any(|anomaly| anomaly.step == it.step && names(anomaly, &labels))
        };
        let lossy = steps.iter().filter(|it| it.lost() > 0);
        rows.push(GroupRow {
            name: name(&labels, &members),
            attempts: all,
            linked: steps.iter().find(|it| it.step == Step::Link).map_or(0, |it| it.succeeded),
            lost: lost_users(&steps),
            share: share(&steps),
            usual: share(&earlier).filter(|_| users(&earlier) >= USERS_MIN),
            worst_step: lossy.max_by(|a, b| is_bad(a).cmp(&is_bad(b)).then(score(a).total_cmp(&score(b)))).cloned(),
            sign_outs: steps.iter().find(|it| it.step == Step::SignOut).map_or(0, StepCount::lost),
            is_affected: steps.iter().any(is_bad) || anomalies(snapshot).any(|anomaly| names(anomaly, &labels)),
            score: steps.iter().map(score).sum(),
            labels,
        });
    }
    rows.retain(|row| row.attempts > 0);
    rows.sort_by(|a, b| {
        b.is_affected.cmp(&a.is_affected).then(b.score.total_cmp(&a.score)).then(b.attempts.cmp(&a.attempts))
    });
    rows
}

/// The snapshot's anomalies, and those of its open faults, which do not flicker.
pub fn anomalies(snapshot: &Snapshot) -> impl Iterator<Item = &Anomaly> {
    let open = snapshot.faults.iter().filter(|fault| fault.is_open());
    open.flat_map(|fault| &fault.symptoms).chain(&snapshot.anomalies)
}

/// An app version means nothing without its platform.
fn with_platforms(by: &[String]) -> Vec<String> {
    let mut all = Vec::new();
    for name in by {
        let party = name.strip_suffix(APP_VERSION).filter(|_| !name.contains(APP_LABEL_PREFIX));
        all.extend(party.map(|party| format!("{party}{PLATFORM}")).filter(|platform| !by.contains(platform)));
        all.push(name.clone());
    }
    all
}

fn split<'a>(groups: Vec<&'a UserGroup>, by: &[String]) -> BTreeMap<Vec<(String, String)>, Vec<&'a UserGroup>> {
    let mut parts = BTreeMap::<_, Vec<_>>::new();
    for group in groups {
        let labels = by.iter().map(|name| Some((name.clone(), group.labels.get(name)?.to_owned())));
        if let Some(labels) = labels.collect::<Option<Vec<_>>>() {
            parts.entry(labels).or_default().push(group);
        }
    }
    parts
}

fn names(anomaly: &Anomaly, labels: &Filter) -> bool {
    labels.iter().any(|(name, value)| *name == anomaly.dimension && *value == anomaly.value)
        && labels.iter().all(|(name, value)| anomaly.labels.get(name).is_none_or(|named| named == value))
}

fn name(labels: &Filter, members: &[&UserGroup]) -> String {
    let is_candidate = members.iter().any(|group| group.labels.get(COHORT) == Some(CANDIDATE));
    let words = labels.iter().map(|(name, value)| match name.as_str() {
        POLICY_VERSION if is_candidate => format!("policy {value} (candidate)"),
        POLICY_VERSION => format!("policy {value}"),
        _ => value.clone(),
    });
    let mut words: Vec<_> = words.collect();
    words.dedup_by(|a, b| a == UNKNOWN && [UNKNOWN, OPERATOR].contains(&b.as_str()));
    words.join(" ").trim().to_owned()
}
