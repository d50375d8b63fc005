//! The lead: what is wrong, for whom and since when, and the next step.

use std::cmp::Reverse;
use std::ops::Range;

use kindred_health::faults::{Fault, FaultState, Severity, open_worst_first};
use kindred_health::limits::{SUCCESSES_MIN, USER_HASHES_MAX};
use kindred_health::snapshot::{Anomaly, Snapshot};
use kindred_health::steps::Journey;
use kindred_health::summary::{JourneyState, JourneyStatus};

use super::success::{JourneyRow, journeys};
use super::timeline::clock;
use super::{count, percent};

const POOR_USERS_MIN: u64 = 3;

/// What a snapshot is asked about.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scope {
    /// Only an open fault can lead.
    Present,
    /// The worst fault leads, even if it has ended.
    History,
    /// The fault leads for which an incident was open at this time.
    Incident(Range<u64>),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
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
        match &scope {
            Scope::Present => {}
            Scope::History => faults.sort_by_key(|fault| fault.rank()),
            Scope::Incident(open) => {
                // An outage comes before a notice, unless it was over when the notice of that time began.
                let current = snapshot.faults.iter().filter(|it| distance(it, open).0 == 0);
                let latest_ms = current.map(|it| it.started_ms).max().unwrap_or_default();
                let is_earlier = |it: &Fault| !it.is_open() && it.last_seen_ms < latest_ms;
                faults.sort_by_key(|it| (is_earlier(it), it.journeys.is_empty(), distance(it, open), it.rank()));
            }
        }
        let leads = |fault: &Fault| match &scope {
            Scope::Present => fault.is_open(),
            Scope::History => true,
            Scope::Incident(open) => fault.started_ms < open.end,
        };
        let answer = match faults.iter().position(|fault| leads(fault)) {
            Some(index) => Self::of_fault(faults.remove(index), snapshot.taken_at_ms),
            None => Self::of_success(snapshot, scope == Scope::Present, !faults.is_empty()),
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
        if fault.is_fact() && !fault.journeys.is_empty() {
            let extent = if fault.severity == Severity::Outage { "most" } else { "at least some" };
            let verb = match (fault.state == FaultState::Active, fault.is_slowness()) {
                (true, true) => "delays",
                (true, false) => "breaks",
                (false, true) => "delayed",
                (false, false) => "broke",
            };
            detail.push(format!("It {verb} {} for {extent} users.", names(fault.journeys.iter().copied(), "and")));
        }
        if fault.state == FaultState::Recovering {
            let evidence =
                if fault.is_fact() { "The cause has cleared" } else { "No further user has been affected lately" };
            detail.push(format!("{evidence}, but it may return."));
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

    fn of_success(snapshot: &Snapshot, is_present: bool, has_faults: bool) -> Self {
        let works = |row: &JourneyRow| match snapshot.journeys.iter().find(|it| it.journey == row.journey) {
            Some(JourneyStatus { state, .. }) => *state == JourneyState::Operational,
            None => row.succeeded >= SUCCESSES_MIN,
        };
        let rows = journeys(snapshot);
        let (working, unknown): (Vec<_>, Vec<_>) = rows.iter().partition(|row| works(row));
        let ended_ms = snapshot.faults.iter().map(|fault| fault.ended_ms).max().filter(|_| is_present);
        let mut detail = Vec::new();
        detail.extend(ended_ms.map(|ms| format!("The last fault ended at {} UTC.", clock(ms, snapshot.taken_at_ms))));
        if !unknown.is_empty() {
            detail.push(format!(
                "There are not enough users to tell for {}.",
                names(unknown.iter().map(|it| it.journey), "or")
            ));
        }
        let is = if is_present { "is" } else { "was" };
        // Detection excuses a rate that has always been bad. An app need not send history to every device.
        let is_poor = |it: &&JourneyRow| {
            it.journey != Journey::LoadingHistory
                && it.lost >= POOR_USERS_MIN
                && it.share.is_some_and(|share| share < 0.5)
        };
        let poor = rows.iter().find(is_poor).filter(|_| !has_faults);
        let (verdict, headline, next_step) = if let Some(poor) = poor {
            let journey = poor.journey.title().to_lowercase();
            let headline = format!("No fault {is} open, but {journey} succeeded for {} of users.", percent(poor.share));
            (Verdict::Warning, headline, "See below at which step they were lost.")
        } else if has_faults && !is_present {
            (Verdict::Unknown, "No fault was recorded until the incident was closed.".to_owned(), "")
        } else if working.is_empty() {
            let headline = format!("There are too few users to tell whether anything {is} wrong.");
            (Verdict::Unknown, headline, "Test the service with `kindred probe`.")
        } else if snapshot.nodes_missing.is_empty() {
            let names = names(working.iter().map(|it| it.journey), "or");
            // The last users of a period may still be waiting, and count in a later one.
            let lead = if is_present { "Nothing is wrong" } else { "No fault was found" };
            let headline = if unknown.is_empty() { format!("{lead}.") } else { format!("{lead} with {names}.") };
            (Verdict::Healthy, headline, "")
        } else {
            let headline = format!("No fault {is} known, but some nodes did not answer.");
            (Verdict::Unknown, headline, "Run `kindred ctl status` to check them.")
        };
        Self { verdict, headline, detail: detail.join(" "), next_step: next_step.to_owned(), ..Self::default() }
    }
}

/// How far a fault is from an incident that was open for `span`: active at its opening, during it, or before it.
fn distance(fault: &Fault, span: &Range<u64>) -> (u8, Reverse<u64>) {
    match (fault.started_ms <= span.start, fault.last_seen_ms >= span.start) {
        (true, true) => (0, Reverse(0)),
        (false, _) => (1, Reverse(0)),
        (true, false) => (2, Reverse(fault.last_loss_ms / 60_000)),
    }
}

/// Such as `linking a device and signing in`.
fn names(journeys: impl Iterator<Item = Journey>, conjunction: &str) -> String {
    match journeys.map(|journey| journey.title().to_lowercase()).collect::<Vec<_>>().as_slice() {
        [others @ .., last] if !others.is_empty() => format!("{} {conjunction} {last}", others.join(", ")),
        one => one.concat(),
    }
}

/// When users were affected, such as `since 14:02:10 UTC`.
pub fn span(fault: &Fault, now_ms: u64) -> String {
    let start = clock(fault.started_ms, now_ms);
    if fault.state == FaultState::Active {
        format!("since {start} UTC")
    } else {
        format!("from {start} to {} UTC", clock(fault.affected_until_ms().max(fault.ended_ms), fault.started_ms))
    }
}

/// A fault's severity and state, such as `critical, recovering`.
pub fn standing(fault: &Fault) -> String {
    format!("{}, {}", fault.severity.name(), fault.state.name())
}
