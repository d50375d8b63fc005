//! Finds the most likely cause of a client's failure, as a pure function of snapshots and the client's report.
//!
//! docs/design/overload-and-rollouts.md explains the method.

mod attribution;
mod conclusion;
mod errors;
mod model;
#[cfg(test)]
mod tests;

use attribution::{Attribution, Finding};
use conclusion::Conclusion;
use errors::ErrorKind;
pub use model::{Advice, Cause, Diagnosis, Evidence, Report};

use crate::analysis::{Analysis, COMPANION};
pub use crate::analysis::{CELLS_MAX, FAULTS_MAX};
use crate::anomalies::sessions;
use crate::outcome::{DENIED, Outcome};
use crate::snapshot::{Anomaly, IncidentNotice, Snapshot, Stage};

/// Fewest attempts in a snapshot from which anything is inferred.
pub const ATTEMPTS_MIN: u64 = 30;
/// Fewest attempts with which a region, platform, app version or policy is called faulty or healthy.
pub const GROUP_ATTEMPTS_MIN: u64 = 20;
/// Failures with which a smaller group may still be called faulty. The guardrail waits for as many, so a rollback does
/// not leave its policy with too few attempts to be named.
pub const GROUP_FAILURES_MIN: u64 = crate::guardrail::CANDIDATE_FAILURES_MIN;
/// Smallest clock offset that counts as a cause.
pub const CLOCK_OFFSET_MS_MIN: u64 = 60_000;
/// The share of a fault's failures that must have the client's error for the fault to override what the error says.
const SAME_ERROR_SHARE_MIN: f64 = 0.25;

/// Returns the most likely cause of the failure in `report`, the figures behind it, and advice.
pub fn diagnose(snapshot: &Snapshot, report: &Report) -> Diagnosis {
    diagnose_recent(&[&Analysis::new(snapshot.clone())], report)
}

/// Like [`diagnose`], from windows that all end now, shortest first. A fresh fault is then not diluted by earlier
/// successes, a small one gets a large sample, and a past one is forgotten as soon as there is newer evidence.
pub fn diagnose_recent(windows: &[&Analysis], report: &Report) -> Diagnosis {
    let empty = Analysis::default();
    let latest = windows.first().copied().unwrap_or(&empty);
    let kind = ErrorKind::of(&report.error, &report.scope);
    let (own, related) = outcomes(report, kind);
    let mut best = attribute(latest, windows, own, report);
    for outcome in related {
        // A fault that stops links also leaves few handoffs to judge by.
        let is_fallback = report.stage == Stage::History && *outcome == Outcome::LinkFailed;
        if !is_fallback || matches!(best.finding, Finding::Inconclusive) {
            let other = attribute(latest, windows, *outcome, report);
            best = if weight(&other) > weight(&best) { other } else { best };
        }
    }
    let snapshot = &latest.snapshot;
    let applies = |incident: &&IncidentNotice| incident.region.is_empty() || is_clients(&incident.region, report);
    let incidents: Vec<_> = snapshot.incidents.iter().filter(applies).cloned().collect();
    let fault = match best.finding {
        Finding::Fault { group, rival } => Some(Conclusion::fault(&best, &group, rival, kind)),
        _ => None,
    };
    let trouble = Trouble { fault, wave: wave(windows, report, kind), snapshot, incidents: &incidents };
    let Conclusion { cause, subject, device, advice, message } = conclude(report, kind, &best, trouble);
    let evidence = best.evidence();
    let is_partial = !snapshot.nodes_missing.is_empty();
    Diagnosis { cause, subject, advice, message, evidence, incidents, is_partial, device: device.to_owned() }
}

pub(crate) fn is_server_error(reason: &str) -> bool {
    ErrorKind::of(reason, "") == ErrorKind::Server
}

/// The outcome that the client had, and others that can look the same to it.
fn outcomes(report: &Report, kind: ErrorKind) -> (Outcome, &'static [Outcome]) {
    use Outcome::{HandoffFailed, HandoffNotBegun, HandoffSkipped, HandoffStalled, LinkFailed, ScanUnfinished};
    match (report.stage, kind) {
        _ if report.error.trim().eq_ignore_ascii_case(DENIED) => (Outcome::Denied, &[]),
        (Stage::History, _) => (HandoffStalled, &[HandoffFailed, HandoffNotBegun, HandoffSkipped, LinkFailed]),
        // The device would have to go through all of them again.
        (_, ErrorKind::SignedOut) => (LinkFailed, &[ScanUnfinished, HandoffStalled, HandoffFailed]),
        (Stage::Open | Stage::Session, _) => (LinkFailed, &[]),
        (_, ErrorKind::Expired | ErrorKind::Network | ErrorKind::Other) => (LinkFailed, &[ScanUnfinished]),
        _ => (LinkFailed, &[]),
    }
}

/// Takes the window with the strongest evidence of a fault, or else the longest. It stops at a fault that has ended.
fn attribute<'a>(
    shortest: &'a Analysis,
    windows: &[&'a Analysis],
    outcome: Outcome,
    report: &'a Report,
) -> Attribution<'a> {
    let mut best = Attribution::new(shortest, outcome, report);
    for (index, window) in windows.iter().enumerate().skip(1) {
        let next = Attribution::new(window, outcome, report);
        if let Finding::Fault { group, .. } = next.finding
            && window.has_ended(next.model, &group, &windows[..index])
        {
            break;
        }
        if !matches!(best.finding, Finding::Fault { .. }) || weight(&next) >= weight(&best) {
            best = next;
        }
    }
    best
}

/// Ranks findings: a fault with the client's own error, any fault by its score, a doubt, and then the rest.
fn weight(attribution: &Attribution<'_>) -> (u8, f64) {
    match attribution.finding {
        Finding::Fault { group, .. } => {
            (2 + u8::from(has_clients_error(attribution)), attribution.model.regression.gain(&group))
        }
        Finding::Suspicious => (1, 0.0),
        Finding::Healthy | Finding::Inconclusive => (0, 0.0),
    }
}

fn has_clients_error(attribution: &Attribution<'_>) -> bool {
    let Finding::Fault { group, .. } = attribution.finding else { return false };
    attribution.same_error_share(|key| group.contains(key)) >= SAME_ERROR_SHARE_MIN
}

/// The wave of sign-outs or of refused renewals that the client's session may be part of.
fn wave(windows: &[&Analysis], report: &Report, kind: ErrorKind) -> Option<Anomaly> {
    let is_own_app = |wave: &Anomaly| match wave.dimension.as_str() {
        "app_version" => wave.value.eq_ignore_ascii_case(report.app_version.trim()),
        "platform" => wave.value.eq_ignore_ascii_case(report.platform.trim()),
        _ => true,
    };
    let mut waves = (0..windows.len()).flat_map(|index| sessions::detect(windows[index], &windows[..index]));
    match kind {
        ErrorKind::SignedOut => waves.find(|wave| wave.outcome == Outcome::SignedOut),
        _ if report.stage != Stage::Session => None,
        _ => waves.find(|it| it.reason.eq_ignore_ascii_case(report.error.trim()) && is_own_app(it)),
    }
}

/// What is wrong beyond the client's own device.
struct Trouble<'a> {
    fault: Option<Conclusion>,
    wave: Option<Anomaly>,
    snapshot: &'a Snapshot,
    incidents: &'a [IncidentNotice],
}

fn conclude(report: &Report, kind: ErrorKind, attribution: &Attribution<'_>, trouble: Trouble<'_>) -> Conclusion {
    let Trouble { fault, wave, snapshot, incidents } = trouble;
    if let Some(wave) = wave {
        return Conclusion::wave(&wave);
    }
    let incident_region = incidents.iter().map(|incident| incident.region.as_str()).min();
    let clock = report.clock_offset_ms.filter(|offset| offset.unsigned_abs() >= CLOCK_OFFSET_MS_MIN);
    let clock = clock.filter(|_| kind != ErrorKind::Server).map(|offset| Conclusion::clock(offset, report.stage));
    let (stated, clock) = match kind {
        ErrorKind::Proof | ErrorKind::Expired => (clock, None),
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
    let leaderless = leaderless(snapshot, report);
    let is_unanswered = matches!(kind, ErrorKind::Server | ErrorKind::Network);
    // A policy can cause "too old" or "too many devices". Any other fact about the account stands.
    let is_by_policy = fault.as_ref().is_some_and(|fault| fault.cause == Cause::Rollout)
        && has_clients_error(attribution)
        && (kind == ErrorKind::Outdated || (kind == ErrorKind::Account && report.scope.is_empty()));
    // So can an app that denies by itself.
    let is_overruled = is_by_policy || (fault.is_some() && attribution.model.outcome == Outcome::Denied);
    let own = match (stated, &fault, &leaderless) {
        (Some(stated), ..) if !is_overruled => stated,
        (_, Some(fault), _) => return fault.clone(),
        (_, _, Some(leaderless)) if is_unanswered => return leaderless.clone(),
        _ => match attribution.finding {
            Finding::Healthy => clock.unwrap_or_else(|| Conclusion::local(kind, report.stage)),
            finding => Conclusion::inconclusive(kind, matches!(finding, Finding::Suspicious)),
        },
    };
    // Users who are told that the problem is theirs reinstall, sign out and link again. That must wait.
    let incident = incident_region.map(|region| Conclusion::outage(region, "An incident is open"));
    let elsewhere = snapshot.unavailable_regions.first().filter(|_| is_unanswered && report.home_region.is_empty());
    let elsewhere = elsewhere.map(|_| Conclusion::inconclusive(kind, true));
    let is_failing = matches!(attribution.finding, Finding::Suspicious) && attribution.is_mostly_failing();
    let doubt = is_failing.then(|| Conclusion::inconclusive(kind, true));
    match (own.cause, fault.or(leaderless).or(incident).or(doubt)) {
        (Cause::LocalClock | Cause::LocalNetwork | Cause::LocalState, Some(wider)) => wider.despite(&own, kind),
        (Cause::Unknown, Some(wider)) => wider,
        (Cause::LocalNetwork, None) if kind == ErrorKind::Network => elsewhere.unwrap_or(own),
        _ => own,
    }
}

/// Blames a shard without a leader in one of the client's regions, which is known before the failures add up.
fn leaderless(snapshot: &Snapshot, report: &Report) -> Option<Conclusion> {
    let unavailable = &snapshot.unavailable_regions;
    let region = unavailable.iter().find(|region| is_clients(region, report))?;
    let is_everywhere =
        unavailable.len() > 1 && snapshot.segments.iter().all(|seen| unavailable.contains(&seen.region));
    Some(Conclusion::outage(if is_everywhere { "" } else { region }, "Servers are unavailable"))
}

fn is_clients(region: &str, report: &Report) -> bool {
    [&report.region, &report.home_region].iter().any(|own| region.eq_ignore_ascii_case(own.trim()))
}
