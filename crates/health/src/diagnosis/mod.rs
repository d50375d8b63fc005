//! Finds the most likely cause of a client's failure, as a pure function of snapshots and the client's report.
//!
//! docs/design/health.md explains the method.

mod attribution;
mod conclusion;
mod errors;
mod model;
mod reports;
#[cfg(test)]
mod tests;

use attribution::{Attribution, Finding};
use conclusion::Conclusion;
use errors::ErrorKind;
use kindred_wire::reason::Reason;
pub use model::{Advice, Cause, Diagnosis, Evidence, Report, SafeStep};

use crate::analysis::measure::{Kind, Measure};
use crate::analysis::{Analysis, COMPANION};
pub use crate::analysis::{CELLS_MAX, FAULTS_MAX};
use crate::anomalies::sign_outs;
use crate::faults::{Fault, FaultState, Severity, open_worst_first};
use crate::snapshot::{Anomaly, IncidentNotice, Snapshot, Stage};
use crate::steps::labels::APPROVER_PREFIX;
use crate::steps::{Journey, Labels, Step};

/// Fewest attempts in a snapshot from which anything is inferred.
pub const ATTEMPTS_MIN: u64 = 30;
/// Fewest attempts with which a region, platform, app version or policy is called faulty or healthy.
pub const GROUP_ATTEMPTS_MIN: u64 = 20;
/// Failures with which a smaller group may still be called faulty. The guardrail waits for as many, so a rollback does
/// not leave its policy with too few attempts to be named.
pub const GROUP_FAILURES_MIN: u64 = crate::guardrail::CANDIDATE_FAILURES_MIN;
/// Smallest clock offset that counts as a cause.
pub const CLOCK_OFFSET_MS_MIN: u64 = 60_000;
/// An older success may be from before the client's first attempt, which it repeats for half a minute.
const SUCCESS_AGE_MS_MAX: u64 = 25_000;
/// The share of a fault's failures that must have the client's error for the fault to override what the error says.
const SAME_ERROR_SHARE_MIN: f64 = 0.25;

/// Returns the most likely cause of the failure in `report`, the figures behind it, and advice.
pub fn diagnose(snapshot: &Snapshot, report: &Report) -> Diagnosis {
    diagnose_client(&[&Analysis::new(snapshot.clone())], &snapshot.faults, report, &Labels::default())
}

/// Like [`diagnose`], for a client that also has the labels in `details`. The `windows` all end now, shortest first. A
/// fresh fault is then not diluted by earlier successes, and a small one gets a large sample.
pub fn diagnose_client(windows: &[&Analysis], faults: &[Fault], report: &Report, details: &Labels) -> Diagnosis {
    let empty = Analysis::default();
    let snapshot = &windows.first().copied().unwrap_or(&empty).snapshot;
    let kind = ErrorKind::of(&report.error, &report.scope);
    let labels: Labels = report.labels().iter().chain(details.iter()).collect();
    let steps = steps(report, kind);
    let best = attribute(windows, steps, report, &labels);
    let applies = |incident: &&IncidentNotice| incident.region.is_empty() || is_clients(&incident.region, report);
    let incidents: Vec<_> = snapshot.incidents.iter().filter(applies).cloned().collect();
    let fault = best.and_then(|best| match best.finding {
        Finding::Fault { group, rival } => Some(Conclusion::fault(&best, &group, rival, report)),
        _ => None,
    });
    let known = || known_fault(faults, steps, report, &labels).map(|symptom| Conclusion::known(symptom, report));
    let wave = (0..windows.len())
        .filter(|_| kind == ErrorKind::SignedOut)
        .find_map(|index| sign_outs::find(windows[index], &windows[..index]).pop().map(|finding| finding.anomaly));
    let is_shared = windows.iter().any(|window| reports::is_shared(window, report));
    let longest = windows.last().map_or(snapshot, |it| &it.snapshot);
    let fact = known_fact(longest, faults, steps, report);
    let success_ms = longest.last_success_ms(Journey::of(steps[0]).goal());
    let is_idle = longest.taken_at_ms.saturating_sub(success_ms) > SUCCESS_AGE_MS_MAX;
    let trouble = Trouble { fault: fault.or_else(known), fact, wave, is_shared, is_idle, incidents: &incidents };
    let mut conclusion = conclude(report, kind, best.as_ref(), trouble);
    // A minimum version opens a record only if hardly any version meets it.
    let is_known = || known_fault(faults, steps, report, &labels).is_some_and(|it| it.reason == report.error);
    if kind == ErrorKind::Outdated && conclusion.cause != Cause::Rollout && is_known() {
        conclusion = Conclusion::strict_policy();
    }
    let steps = conclusion.safe_steps(report, &labels);
    let Conclusion { cause, subject, device, advice, message, .. } = conclusion;
    let evidence = best.map(|best| best.evidence()).unwrap_or_default();
    let is_partial = !snapshot.nodes_missing.is_empty();
    Diagnosis { cause, subject, advice, message, evidence, incidents, is_partial, device: device.to_owned(), steps }
}

pub(crate) fn is_server_error(reason: &str) -> bool {
    ErrorKind::of(reason, "") == ErrorKind::Server
}

/// Whether users or their accounts cause this error in a healthy service too.
pub(crate) fn is_users_error(reason: &str) -> bool {
    matches!(ErrorKind::of(reason, ""), ErrorKind::Account | ErrorKind::State | ErrorKind::Slip | ErrorKind::SignedOut)
}

/// The client's own step, and then those whose faults can look the same to it.
fn steps(report: &Report, kind: ErrorKind) -> &'static [Step] {
    use Step::{Answer, Approve, Connect, History, HistoryStart, Link, Open, Scan, SignIn, StayLinked};
    match (report.stage, kind) {
        _ if report.error.trim().eq_ignore_ascii_case(Reason::TicketDenied.name()) => &[Approve],
        (_, ErrorKind::Account) => &[Approve, Link, Scan, StayLinked],
        // The device would have to go through all of them again.
        (_, ErrorKind::SignedOut | ErrorKind::Storage) => &[Link, Open, Scan, Answer, Approve, History, StayLinked],
        (Stage::History, _) => &[History, HistoryStart],
        (Stage::Session, _) => &[Connect, SignIn, StayLinked, Open],
        (Stage::Open, _) => &[Open, Scan, Approve, Link],
        (Stage::Scan, _) => &[Scan, Open, Answer, Approve, Link],
        (Stage::Approve, _) => &[Approve, Answer, Link, Open, Scan],
        (Stage::Link, _) => &[Link, Approve, Answer, Open, Scan],
        (Stage::Unknown, ErrorKind::Proof) => &[SignIn, Connect, Open, Scan, Approve],
        (Stage::Unknown, _) => &[Link, Open, Scan, Answer, Approve, SignIn, Connect, StayLinked],
    }
}

/// Takes the measure and the window with the strongest evidence of a fault that has not ended. Without one, takes the
/// longest window of the first step that has enough attempts.
fn attribute<'a>(
    windows: &[&'a Analysis],
    steps: &[Step],
    report: &'a Report,
    labels: &'a Labels,
) -> Option<Attribution<'a>> {
    let mut best = None;
    for (position, step) in steps.iter().enumerate() {
        // Reports lack the other device's labels, so they name a cause only once they have opened a record.
        let selects =
            |it: &Measure| it.step == *step && (it.is_of_losses() || (position == 0 && it.kind != Kind::Reported));
        for (index, window) in windows.iter().enumerate() {
            let found: Vec<_> =
                window.models(selects).map(|model| Attribution::new(window, model, report, labels)).collect();
            let has_ended = |it: &Attribution<'_>| match it.finding {
                Finding::Fault { group, .. } => window.has_ended(it.model, &group, &windows[..index]),
                _ => false,
            };
            let is_past = found.iter().any(has_ended);
            for next in found.into_iter().filter(|it| !has_ended(it)) {
                let is_total = next.model.measure.kind == Kind::Lost && !is_past;
                // With so many measures, some are always a little worse by chance.
                let counts = match next.finding {
                    Finding::Fault { .. } => true,
                    Finding::Suspicious => is_total && (position == 0 || next.is_mostly_failing()),
                    Finding::Healthy | Finding::Inconclusive => is_total,
                };
                let rank = (weight(&next), std::cmp::Reverse(position));
                if counts && best.as_ref().is_none_or(|(highest, _)| rank >= *highest) {
                    best = Some((rank, next));
                }
            }
            if is_past {
                break;
            }
        }
    }
    best.map(|(_, best)| best)
}

/// Ranks findings: a fault with the client's own error, any fault by its score, a doubt, health, and too few attempts.
fn weight(attribution: &Attribution<'_>) -> (u8, f64) {
    match attribution.finding {
        Finding::Fault { group, .. } => {
            (3 + u8::from(has_clients_error(attribution)), attribution.model.regression.gain(&group))
        }
        Finding::Suspicious => (2, 0.0),
        Finding::Healthy => (1, 0.0),
        Finding::Inconclusive => (0, 0.0),
    }
}

fn has_clients_error(attribution: &Attribution<'_>) -> bool {
    let Finding::Fault { group, .. } = attribution.finding else { return false };
    attribution.same_error_share(|key| group.contains(key)) >= SAME_ERROR_SHARE_MIN
}

/// The cause of an open fault that users have been told of, and that this client may have met.
fn known_fault<'a>(faults: &'a [Fault], steps: &[Step], report: &Report, labels: &Labels) -> Option<&'a Anomaly> {
    let may_have = |(dimension, value): (&str, &str)| match labels.get(dimension) {
        Some(own) => own.eq_ignore_ascii_case(value),
        // A client knows its own device, but not the other one.
        None => {
            dimension.starts_with(APPROVER_PREFIX) != report.is_by_approver()
                || !crate::steps::labels::is_detail(dimension)
        }
    };
    // A phone that names no stage is signing in or connecting.
    let is_pairing = report.stage != Stage::Unknown || report.counted_step() == Step::Link;
    let has_step = |step: Step| steps.contains(&step) && (is_pairing || step.stage().is_none());
    let applies = |it: &&Anomaly| it.severity > Severity::Notice && has_step(it.step) && it.labels.iter().all(may_have);
    let current =
        open_worst_first(faults).into_iter().filter(|it| it.state == FaultState::Active || it.step() == Step::History);
    current.into_iter().find_map(|fault| fault.symptoms.iter().find(applies))
}

/// What is wrong beyond the client's own device.
struct Trouble<'a> {
    fault: Option<Conclusion>,
    fact: Option<Conclusion>,
    wave: Option<Anomaly>,
    /// Whether other users report the same.
    is_shared: bool,
    /// Whether nobody has completed the client's journey just now, so that earlier successes say nothing.
    is_idle: bool,
    incidents: &'a [IncidentNotice],
}

fn conclude(
    report: &Report,
    kind: ErrorKind,
    attribution: Option<&Attribution<'_>>,
    trouble: Trouble<'_>,
) -> Conclusion {
    let Trouble { fault, fact, wave, is_shared, is_idle, incidents } = trouble;
    let finding = attribution.map_or(Finding::Inconclusive, |it| it.finding);
    if let Some(wave) = wave {
        return Conclusion::wave(&wave);
    }
    let incident_region = incidents.iter().map(|incident| incident.region.as_str()).min();
    let clock = report.clock_offset_ms.filter(|offset| offset.unsigned_abs() >= CLOCK_OFFSET_MS_MIN);
    let clock = clock.filter(|_| kind != ErrorKind::Server).map(|offset| Conclusion::clock(offset, report.stage));
    let (stated, clock) = match kind {
        ErrorKind::Proof => (clock, None),
        ErrorKind::Incident => {
            let what = "Some actions are restricted during an incident";
            (Some(Conclusion::outage(incident_region.unwrap_or_default(), what)), None)
        }
        ErrorKind::Storage
            if matches!(report.stage, Stage::Scan | Stage::Approve | Stage::History | Stage::Session) =>
        {
            (Some(Conclusion::storage_of_linked_device()), None)
        }
        ErrorKind::Outdated => (
            Conclusion::from_error(kind, "").map(|outdated| outdated.about(report.app_version.trim(), COMPANION)),
            None,
        ),
        _ => (Conclusion::from_error(kind, report.error.trim()), clock),
    };
    // A policy can cause "too old" or "too many devices", and an app can deny scans or fill an account by itself.
    let has_error = attribution.is_some_and(has_clients_error);
    let is_filled = report.error == "COMPANION_LIMIT_REACHED"
        && attribution.is_some_and(|it| it.model.measure.step == Step::StayLinked);
    let is_overruled = fault.as_ref().is_some_and(|fault| match kind {
        ErrorKind::Outdated => has_error && fault.cause == Cause::Rollout,
        // Waiting lifts no lock, however many accounts have one.
        ErrorKind::Account if report.error == "ACCOUNT_LOCKED" => false,
        ErrorKind::Expired => true,
        ErrorKind::Slip => has_error,
        ErrorKind::Account => (has_error || is_filled) && report.scope.is_empty(),
        _ => false,
    });
    let own = match (stated, &fact, &fault) {
        (Some(stated), ..) if !is_overruled => stated,
        (_, Some(known), _) | (_, _, Some(known)) => return known.clone(),
        _ => match finding {
            _ if kind == ErrorKind::Server => Conclusion::server_error(),
            Finding::Healthy if is_idle => clock.unwrap_or_else(|| Conclusion::inconclusive(false)),
            Finding::Healthy => clock.unwrap_or_else(|| Conclusion::local(kind, report)),
            finding => Conclusion::inconclusive(matches!(finding, Finding::Suspicious)),
        },
    };
    // Users who are told that the problem is theirs reinstall, sign out and link again. That must wait.
    let incident = incident_region.map(|region| Conclusion::outage(region, "An incident is open"));
    let is_failing = matches!(finding, Finding::Suspicious) && attribution.is_some_and(Attribution::is_mostly_failing);
    let doubt = (is_failing || is_shared).then(|| Conclusion::inconclusive(true));
    match (own.cause, fact.or(fault).or(incident).or(doubt)) {
        // A mistyped code is mistyped whatever else is wrong.
        _ if report.error.trim() == Reason::CodeMismatch.name() => own,
        (Cause::LocalClock | Cause::LocalNetwork | Cause::LocalState, Some(wider)) => wider.despite(&own, kind),
        (Cause::Unknown, Some(wider)) => wider,
        _ => own,
    }
}

/// A fact that breaks the client's journey, or did so a moment ago.
fn known_fact(window: &Snapshot, faults: &[Fault], steps: &[Step], report: &Report) -> Option<Conclusion> {
    let journeys = if report.stage == Stage::Unknown || report.stage == Stage::Session { steps } else { &steps[..1] };
    let is_unanswered = matches!(ErrorKind::of(&report.error, &report.scope), ErrorKind::Server | ErrorKind::Network);
    let mut facts = open_worst_first(faults).into_iter().filter(|fault| fault.is_fact());
    facts.find_map(|fault| {
        journeys.iter().find_map(|step| crate::summary::told_state(window, fault, Journey::of(*step)))?;
        let own = fault.regions.iter().find(|region| is_clients(region, report));
        let region = match own {
            _ if fault.regions.is_empty() || fault.severity == Severity::Outage => "",
            Some(own) => own,
            // A companion does not know the account's region.
            _ if is_unanswered && report.home_region.is_empty() && report.stage != Stage::Open => {
                return Some(Conclusion::outage("", "Some servers have a known problem"));
            }
            _ => return None,
        };
        Some(Conclusion::outage(region, "The servers have a known problem"))
    })
}

fn is_clients(region: &str, report: &Report) -> bool {
    [&report.region, &report.home_region].iter().any(|own| region.eq_ignore_ascii_case(own.trim()))
}
