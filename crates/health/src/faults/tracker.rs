//! Opens, updates and ends the records of faults.

use std::cmp::Reverse;

use super::{Fault, FaultState, Severity};
use crate::anomalies::Finding;
use crate::limits::{FAULT_QUIET_MS, OPEN_FAULTS_MAX, SYMPTOMS_MAX, WINDOW_SECONDS_MAX};
use crate::snapshot::Anomaly;

/// Time without a loss after which a fault is recovering, unless its losses were always rare.
const RECOVERING_MS: u64 = 45_000;
/// A fault with rare losses is recovering after this many of its usual gaps between them.
const RECOVERING_GAPS: u64 = 6;
/// The longest window.
const AFTERMATH_MS: u64 = 900_000;
const ENDED_KEPT_MS: u64 = 1_000 * WINDOW_SECONDS_MAX as u64;

/// Applies the `findings` of the present to the records.
pub fn update(faults: &mut Vec<Fault>, findings: &[Finding], now_ms: u64) {
    let mut findings: Vec<_> = findings
        .iter()
        .filter(|it| !faults.iter().any(|fault| is_echo(fault, it, now_ms) || is_aftermath(fault, &it.anomaly, now_ms)))
        .collect();
    findings.sort_by_key(|finding| Reverse((rank(&finding.anomaly), finding.anomaly.count)));
    for finding in &findings {
        let open = faults.iter().enumerate().filter(|(_, fault)| fault.is_open());
        let best = open.clone().filter_map(|(index, fault)| Some((distance(fault, finding)?, index))).min();
        let index = match best {
            Some((_, index)) => index,
            None if open.count() < OPEN_FAULTS_MAX => {
                faults.push(new_record(finding, now_ms, faults.len()));
                faults.len() - 1
            }
            None => continue,
        };
        add_finding(&mut faults[index], finding, now_ms);
    }
    faults.iter_mut().filter(|fault| fault.is_open()).for_each(|fault| advance(fault, now_ms));
    faults.retain(|fault| fault.is_open() || now_ms.abs_diff(fault.last_seen_ms) < ENDED_KEPT_MS);
}

/// How well an anomaly serves as the cause of its fault.
fn rank(anomaly: &Anomaly) -> (bool, bool, u8) {
    (anomaly.directness() > 0, anomaly.is_named(), anomaly.directness())
}

/// Whether a finding is only what a long window still holds of a fault that is over.
fn is_echo(fault: &Fault, finding: &Finding, now_ms: u64) -> bool {
    let is_in_window = now_ms.abs_diff(fault.last_seen_ms) < 1_000 * u64::from(finding.window_seconds + 60);
    let new = &finding.anomaly;
    let is_known = |symptom: &Anomaly| symptom.is_same(new) || symptom.names(new) || new.names(symptom);
    let is_same =
        fault.symptoms.iter().any(is_known) || finding.losses.user_hashes.is_mostly_within(&fault.user_hashes);
    fault.state != FaultState::Active
        && is_in_window
        && is_same
        && finding.window_seconds > fault.window_seconds
        && (fault.state == FaultState::Ended || now_ms.abs_diff(fault.last_seen_ms) > RECOVERING_MS)
}

/// Whether scans have fallen only because the users of a fault no longer retry, or have left a bad release.
fn is_aftermath(fault: &Fault, new: &Anomaly, now_ms: u64) -> bool {
    let explains = |cause: &Anomaly| {
        let has_losses = cause.directness() > 0 && !cause.is_of_scans() && !cause.is_of_missing_gateway();
        has_losses && (cause.has_same_party(new) || !new.is_named())
    };
    new.is_of_scans()
        && now_ms.abs_diff(fault.last_seen_ms) < AFTERMATH_MS
        && fault.symptoms.first().is_some_and(explains)
}

/// How closely a finding belongs to a record, if it does.
fn distance(fault: &Fault, finding: &Finding) -> Option<u8> {
    let new = &finding.anomaly;
    let cause = fault.symptoms.first()?;
    let any = |matches: &dyn Fn(&Anomaly) -> bool| fault.symptoms.iter().any(matches);
    let is_active = fault.state == FaultState::Active;
    let criteria = [
        any(&|symptom| symptom.is_same(new)),
        new.names(cause) || any(&|symptom| symptom.names(new)),
        cause.has_same_party(new) && (new.is_named() || is_active),
        finding.losses.user_hashes.is_mostly_within(&fault.user_hashes),
        // A gateway or a shard refuses for one reason at several steps, where the same users have other labels.
        is_active
            && any(&|symptom| {
                symptom.reason == new.reason && (symptom.step != new.step || symptom.dimension != new.dimension)
            }),
        // A report lacks the other device's labels, so it may seem to come from another group.
        is_active && (new.directness() == 0 || cause.directness() == 0) && (!new.is_named() || !cause.is_named()),
    ];
    criteria.iter().position(|is_met| *is_met).map(|index| index as u8)
}

fn new_record(finding: &Finding, now_ms: u64, number: usize) -> Fault {
    Fault {
        id: format!("{now_ms:x}-{number}"),
        started_ms: if finding.losses.first_ms == 0 { now_ms } else { finding.losses.first_ms.min(now_ms) },
        detected_ms: now_ms,
        window_seconds: finding.window_seconds,
        ..Fault::default()
    }
}

fn add_finding(fault: &mut Fault, finding: &Finding, now_ms: u64) {
    let Finding { losses, differences, circumstances, window_seconds, .. } = finding;
    let anomaly = &mut finding.anomaly.clone();
    // The users of a missing gateway have not arrived at the others.
    if anomaly.is_of_scans() && fault.symptoms.iter().any(Anomaly::is_of_missing_gateway) {
        anomaly.severity = Severity::Warning;
    }
    fault.last_seen_ms = now_ms;
    // A long window goes on showing a fault that is over, and the group's ordinary losses must not revive it.
    if fault.state == FaultState::Active || *window_seconds <= fault.window_seconds.max(60) {
        let last_ms = if losses.last_ms == 0 { now_ms } else { losses.last_ms };
        fault.last_loss_ms = fault.last_loss_ms.max(last_ms).min(now_ms);
    }
    fault.severity = fault.severity.max(anomaly.severity);
    fault.window_seconds = fault.window_seconds.min(*window_seconds);
    count_users(fault, finding);
    let is_cause =
        add_symptom(&mut fault.symptoms, Anomaly { first_seen_ms: now_ms, last_seen_ms: now_ms, ..anomaly.clone() });
    if is_cause {
        fault.cause = circumstances.cause(anomaly);
        fault.next_step = circumstances.next_step(anomaly, fault.started_ms);
        fault.differences.clone_from(differences);
    }
    if !losses.tickets.is_empty() && (is_cause || fault.tickets.is_empty()) {
        fault.tickets.clone_from(&losses.tickets);
    }
}

fn count_users(fault: &mut Fault, finding: &Finding) {
    let Finding { anomaly, losses, circumstances, .. } = finding;
    let known = fault.user_hashes.count();
    fault.user_hashes.add(&losses.user_hashes);
    let people = fault.user_hashes.people();
    fault.users = if circumstances.restart_ms > fault.detected_ms {
        // The history keeps only numbers, in which a user who retries counts once a minute.
        fault.users.saturating_add(fault.user_hashes.count().saturating_sub(known))
    } else {
        fault.users.max(people).max(if anomaly.total == 0 { losses.users() } else { anomaly.count })
    };
}

/// Keeps each symptom's worst figures. Returns whether `new` now gives the fault its cause.
fn add_symptom(symptoms: &mut Vec<Anomaly>, mut new: Anomaly) -> bool {
    // A cause changes only on more evidence than it ever had, so that a fading fault keeps its name.
    let is_cause = symptoms.first().is_none_or(|cause| {
        let is_stale =
            new.last_seen_ms.abs_diff(cause.last_seen_ms) >= 15_000 && new.directness() >= cause.directness();
        let factor = if new.is_named() && !new.has_same_party(cause) { 1 } else { 2 };
        let is_better =
            rank(&new) > rank(cause) && (new.count >= cause.count / 2 || new.directness() > cause.directness());
        let is_worse = match cause.reason == new.reason {
            true => new.count > cause.count,
            false => new.count / 2 > cause.count && new.directness() >= cause.directness(),
        };
        // One refusal at several steps is told by the step with the most users.
        if cause.reason == new.reason && cause.step != new.step {
            // Phones and companions take different steps, so a platform stands out in one without being the cause.
            let is_telling = new.is_named() && new.dimension != crate::steps::labels::PLATFORM;
            return new.count / 2 > cause.count || (is_telling && !cause.is_named() && new.count >= cause.count / 2);
        }
        is_better || (cause.is_same(&new) && is_worse) || (is_stale && new.count / factor > cause.count)
    });
    let mut at = symptoms.len();
    if let Some(index) = symptoms.iter().position(|known| known.is_same(&new)) {
        let known = symptoms.remove(index);
        let (first_seen_ms, last_seen_ms) = (known.first_seen_ms, new.last_seen_ms);
        let severity = known.severity.max(new.severity);
        new = Anomaly {
            first_seen_ms,
            last_seen_ms,
            severity,
            ..if is_cause || (index > 0 && new.count > known.count) { new } else { known }
        };
        at = index;
    }
    if is_cause {
        symptoms.retain(|known| !new.names(known));
    }
    symptoms.insert(if is_cause { 0 } else { at }, new);
    // The symptoms that page are the last to make room.
    symptoms[1..].sort_by_key(|symptom| Reverse(symptom.severity));
    symptoms.truncate(SYMPTOMS_MAX);
    is_cause
}

fn advance(fault: &mut Fault, now_ms: u64) {
    let gap_ms = fault.last_loss_ms.saturating_sub(fault.started_ms) / fault.users.max(10);
    let quiet_ms = FAULT_QUIET_MS.max(1_000 * u64::from(fault.window_seconds));
    // A time in the future comes from a clock that has been corrected since.
    fault.state = if now_ms.abs_diff(fault.last_seen_ms) >= quiet_ms {
        fault.ended_ms = fault.last_loss_ms.min(now_ms);
        FaultState::Ended
    } else if now_ms.saturating_sub(fault.last_loss_ms)
        >= RECOVERING_GAPS.saturating_mul(gap_ms).clamp(RECOVERING_MS, quiet_ms)
    {
        FaultState::Recovering
    } else {
        FaultState::Active
    };
}
