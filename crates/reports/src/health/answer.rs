//! The lead: what is wrong, for whom and since when, and the next step.

use std::cmp::Reverse;

use kindred_health::faults::{Fault, FaultState, Severity, open_worst_first};
use kindred_health::limits::USER_HASHES_MAX;
use kindred_health::snapshot::{Anomaly, Snapshot};

use super::success::journeys;
use super::timeline::clock;
use super::{USERS_MIN, capitalized, count, percent};

/// What a snapshot is asked about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Scope {
    /// Only an open fault can lead.
    Present,
    /// The worst fault leads, even if it has ended.
    History,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Verdict {
    #[default]
    Unknown,
    Healthy,
    Warning,
    Critical,
}

impl Verdict {
    pub fn of(fault: &Fault) -> Self {
        let is_severe = fault.severity >= Severity::Critical && fault.state != FaultState::Recovering;
        if is_severe { Self::Critical } else { Self::Warning }
    }
}

#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Answer<'a> {
    pub verdict: Verdict,
    /// One sentence.
    pub headline: String,
    /// Sentences, such as how many users are affected.
    pub detail: String,
    /// Empty if there is nothing to do.
    pub next_step: String,
    /// The fault and the anomaly that the headline is about.
    pub fault: Option<&'a Fault>,
    pub anomaly: Option<&'a Anomaly>,
    /// In the present, the open ones come first.
    pub other_faults: Vec<&'a Fault>,
}

impl<'a> Answer<'a> {
    pub fn new(snapshot: &'a Snapshot, scope: Scope) -> Self {
        let mut faults = open_worst_first(&snapshot.faults);
        faults.extend(snapshot.faults.iter().rev().filter(|fault| !fault.is_open()));
        if scope == Scope::History {
            faults.sort_by_key(|fault| Reverse((fault.severity, fault.users)));
        }
        let answer = if faults.first().is_some_and(|fault| fault.is_open() || scope == Scope::History) {
            Self::of_fault(faults.remove(0), snapshot.taken_at_ms)
        } else if !snapshot.unavailable_regions.is_empty() {
            Self::of_regions(&snapshot.unavailable_regions)
        } else if let Some(anomaly) =
            snapshot.anomalies.iter().filter(|it| !is_recorded(it, &faults)).max_by_key(|it| it.count)
        {
            Self::of_anomaly(anomaly)
        } else {
            Self::of_success(snapshot, scope)
        };
        Self { other_faults: faults, ..answer }
    }

    fn of_fault(fault: &'a Fault, now_ms: u64) -> Self {
        let mut detail = Vec::new();
        if fault.users > 0 {
            let about = if fault.users >= USER_HASHES_MAX as u64 { "about " } else { "" };
            let verb = if fault.is_open() { "has affected" } else { "affected" };
            detail.push(format!("It {verb} {about}{}.", count(fault.users, "user")));
        }
        if fault.state == FaultState::Recovering {
            detail.push("No further user has been affected lately, but it may return.".to_owned());
        }
        Self {
            verdict: Verdict::of(fault),
            headline: format!("{}, {}.", fault.cause, span(fault, now_ms)),
            detail: detail.join(" "),
            next_step: fault.next_step.clone(),
            fault: Some(fault),
            anomaly: fault.symptoms.first(),
            other_faults: Vec::new(),
        }
    }

    fn of_regions(regions: &[String]) -> Self {
        Self {
            verdict: Verdict::Critical,
            headline: format!("Some users in {} cannot link, because a shard has no leader.", regions.join(", ")),
            next_step: "Run `kindred ctl status` to find the nodes that are down.".to_owned(),
            ..Self::default()
        }
    }

    /// For an anomaly that has no fault record.
    fn of_anomaly(anomaly: &'a Anomaly) -> Self {
        Self {
            verdict: Verdict::Warning,
            headline: format!("{} are unusually frequent for {}.", capitalized(anomaly.title()), anomaly.group()),
            detail: format!("{}.", anomaly.figures()),
            next_step: "Find out what changed for these users, such as a release or a rollout.".to_owned(),
            anomaly: Some(anomaly),
            ..Self::default()
        }
    }

    fn of_success(snapshot: &Snapshot, scope: Scope) -> Self {
        let (sampled, sparse): (Vec<_>, Vec<_>) = journeys(snapshot).into_iter().partition(|it| it.users >= USERS_MIN);
        let ended_ms = snapshot.faults.iter().map(|fault| fault.ended_ms).max();
        let mut detail = Vec::new();
        detail.extend(ended_ms.map(|ms| format!("The last fault ended at {} UTC.", clock(ms, snapshot.taken_at_ms))));
        if !sampled.is_empty() && !sparse.is_empty() {
            let names: Vec<_> = sparse.iter().map(|it| it.journey.title().to_lowercase()).collect();
            detail.push(format!("There are too few users to judge {}.", names.join(" or ")));
        }
        let is = if scope == Scope::Present { "is" } else { "was" };
        // Detection excuses a rate that has always been bad.
        let poor = sampled.iter().find(|it| it.share.is_some_and(|share| share < 0.5));
        let (verdict, headline, next_step) = if sampled.is_empty() {
            let headline = format!("There are too few users to tell whether anything {is} wrong.");
            (Verdict::Unknown, headline, "Choose a longer period, or test the service with `kindred probe`.")
        } else if let Some(poor) = poor {
            let journey = poor.journey.title().to_lowercase();
            let headline = format!("No fault {is} open, but {journey} succeeded for {} of users.", percent(poor.share));
            (Verdict::Warning, headline, "See below at which step they were lost.")
        } else if snapshot.nodes_missing.is_empty() {
            (Verdict::Healthy, format!("Nothing {is} wrong."), "")
        } else {
            let headline = format!("Nothing {is} wrong for the users of the nodes that answered.");
            (Verdict::Unknown, headline, "Run `kindred ctl status` to check the other nodes.")
        };
        Self { verdict, headline, detail: detail.join(" "), next_step: next_step.to_owned(), ..Self::default() }
    }
}

fn is_recorded(anomaly: &Anomaly, faults: &[&Fault]) -> bool {
    faults.iter().flat_map(|fault| &fault.symptoms).any(|symptom| symptom.is_same(anomaly))
}

/// When users were affected, such as `since 14:02:10 UTC`.
pub fn span(fault: &Fault, now_ms: u64) -> String {
    let start = clock(fault.started_ms, now_ms);
    if fault.is_open() {
        format!("since {start} UTC")
    } else {
        format!("from {start} to {} UTC", clock(fault.ended_ms, fault.started_ms))
    }
}

/// A fault's severity and state, such as `critical, recovering`.
pub fn standing(fault: &Fault) -> String {
    format!("{}, {}", fault.severity.name(), fault.state.name())
}
