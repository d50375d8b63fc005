//! Finds the most likely cause of a client's failure, as a pure function of a snapshot and the client's report.
//!
//! docs/design/overload-and-rollouts.md explains the method.

mod attribution;
mod conclusion;
mod errors;
mod model;
mod regression;
mod sample;
#[cfg(test)]
mod tests;

use attribution::{Analysis, Finding};
use conclusion::Conclusion;
use errors::ErrorKind;
pub use model::{Advice, Cause, Diagnosis, Evidence, Report};
use sample::Sample;

use crate::snapshot::{IncidentNotice, Snapshot, Stage};

/// Fewest attempts in a snapshot from which anything is inferred.
pub const ATTEMPTS_MIN: u64 = 30;
/// Fewest attempts with which a region, platform, app version or policy is called faulty or healthy.
pub const GROUP_ATTEMPTS_MIN: u64 = 20;
/// Failures with which a smaller group may still be called faulty. The guardrail waits for as many, so a rollback does
/// not leave its policy with too few attempts to be named.
pub const GROUP_FAILURES_MIN: u64 = crate::guardrail::CANDIDATE_FAILURES_MIN;
/// Smallest clock offset that counts as a cause.
pub const CLOCK_OFFSET_MS_MIN: u64 = 60_000;
/// Most segments that are analysed. Those with the fewest attempts are left out.
pub const CELLS_MAX: usize = 2048;
/// Most simultaneous faults that are told apart.
pub const FAULTS_MAX: usize = 8;
/// The share of a fault's failures that must have the client's error for the fault to override what the error says.
const SAME_ERROR_SHARE_MIN: f64 = 0.25;

/// Returns the most likely cause of the failure in `report`, the figures behind it, and advice.
pub fn diagnose(snapshot: &Snapshot, report: &Report) -> Diagnosis {
    let analyse = |is_history| {
        let analysis = Analysis::new(Sample::new(snapshot, report.error.trim(), is_history), report);
        (analysis.finding(), analysis)
    };
    let (mut finding, mut analysis) = analyse(report.stage == Stage::History);
    // A fault that stops links also leaves few handoffs to judge by.
    if report.stage == Stage::History
        && matches!(finding, Finding::Inconclusive)
        && let links @ (Finding::Fault { .. }, _) = analyse(false)
    {
        (finding, analysis) = links;
    }
    let applies = |incident: &&IncidentNotice| incident.region.is_empty() || is_clients(&incident.region, report);
    let incidents: Vec<_> = snapshot.incidents.iter().filter(applies).cloned().collect();
    let Conclusion { cause, subject, advice, message } =
        conclude(snapshot, report, finding, analysis.sample.is_history, &incidents);
    let evidence = analysis.evidence(&finding);
    Diagnosis { cause, subject, advice, message, evidence, incidents, is_partial: !snapshot.nodes_missing.is_empty() }
}

fn conclude(
    snapshot: &Snapshot,
    report: &Report,
    finding: Finding<'_>,
    is_history: bool,
    incidents: &[IncidentNotice],
) -> Conclusion {
    let kind = ErrorKind::of(&report.error, &report.scope);
    let clock = report.clock_offset_ms.filter(|offset| offset.unsigned_abs() >= CLOCK_OFFSET_MS_MIN);
    let clock = clock.filter(|_| kind != ErrorKind::Server).map(|offset| Conclusion::clock(offset, report.stage));
    let (stated, clock) = match kind {
        ErrorKind::Proof | ErrorKind::Expired => (clock, None),
        ErrorKind::Incident => {
            let region = incidents.iter().map(|incident| incident.region.as_str()).min().unwrap_or_default();
            (Some(Conclusion::outage(region, "Some actions are restricted during an incident")), None)
        }
        ErrorKind::Storage
            if matches!(report.stage, Stage::Scan | Stage::Approve | Stage::History | Stage::Session) =>
        {
            (Some(Conclusion::storage_of_linked_device()), None)
        }
        ErrorKind::Outdated => {
            (Conclusion::from_error(kind, "").map(|outdated| outdated.about(report.app_version.trim())), None)
        }
        _ => (Conclusion::from_error(kind, report.error.trim()), clock),
    };
    if let Finding::Fault { group, tally, rival } = finding {
        // A policy can cause "too old" or "too many devices", and an app version can cause "bad proof". A limit's
        // scope and a sign-out are facts about this client, whatever happens to others.
        let can_override = match kind {
            ErrorKind::Outdated => group.cause() == Cause::Rollout,
            ErrorKind::Account => group.cause() == Cause::Rollout && report.scope.is_empty(),
            _ => matches!(kind, ErrorKind::Proof | ErrorKind::Expired | ErrorKind::Storage),
        };
        if stated.is_none() || (can_override && tally.same_error_share() >= SAME_ERROR_SHARE_MIN) {
            return Conclusion::fault(&group, tally, rival.map(|rival| rival.cause()), kind, is_history);
        }
    }
    stated.or_else(|| leaderless(snapshot, report, kind)).unwrap_or_else(|| match finding {
        Finding::Healthy => clock.unwrap_or_else(|| Conclusion::local(kind, report.stage)),
        _ => Conclusion::inconclusive(kind),
    })
}

/// Blames a shard without a leader in the client's region, which is known before the failures add up.
fn leaderless(snapshot: &Snapshot, report: &Report, kind: ErrorKind) -> Option<Conclusion> {
    let unavailable = &snapshot.unavailable_regions;
    let region = unavailable.iter().find(|region| is_clients(region, report))?;
    let is_everywhere =
        unavailable.len() > 1 && snapshot.segments.iter().all(|seen| unavailable.contains(&seen.region));
    let region = if is_everywhere { "" } else { region };
    matches!(kind, ErrorKind::Server | ErrorKind::Network)
        .then(|| Conclusion::outage(region, "Servers are unavailable"))
}

fn is_clients(region: &str, report: &Report) -> bool {
    region.eq_ignore_ascii_case(report.region.trim())
}
