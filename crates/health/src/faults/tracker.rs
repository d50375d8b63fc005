//! Opens, updates and ends the records of the faults that are inferred from anomalies.

use std::cmp::Reverse;

use super::{Fault, FaultState, Severity};
use crate::analysis::Analysis;
use crate::analysis::group::cause_of;
use crate::anomalies::{Finding, find};
use crate::diagnosis::Cause;
use crate::limits::{
    ANSWER_DEADLINE_MS, FAULT_QUIET_MS, OPEN_FAULTS_MAX, RETRY_GRACE_MS, SYMPTOMS_MAX, WINDOW_SECONDS_MAX,
};
use crate::outcome::sum;
use crate::snapshot::Anomaly;
use crate::steps::{Journey, Step, labels};

/// Time without a loss after which a fault is recovering, unless its losses were always rare.
const RECOVERING_MS: u64 = 45_000;
/// A fault with rare losses is recovering after this many of its usual gaps between them.
const RECOVERING_GAPS: u64 = 6;
/// The log-likelihood with which users' successes show that a fault is over. After a total failure, one is enough.
const RECOVERY_GAIN_MIN: f64 = 6.0;
/// Time without a loss after which such a fault has ended.
const RESOLVED_MS: u64 = 60_000;
/// The share of its group from which the end of a fault shows before its last losses are counted.
const LARGE_FAULT_SHARE: f64 = 0.3;
const ENDED_KEPT_MS: u64 = 1_000 * WINDOW_SECONDS_MAX as u64;

/// Applies the anomalies in the present's `windows` to the records, and returns them. Those that `facts` or earlier
/// faults explain are left out.
pub fn update(faults: &mut Vec<Fault>, facts: &[Fault], windows: &[&Analysis], now_ms: u64) -> Vec<Anomaly> {
    let mut findings = find(windows, |it| faults.iter().chain(facts).any(|fault| is_echo(fault, it, now_ms)));
    let anomalies = findings.iter().map(|finding| finding.anomaly.clone()).collect();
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
        // A long window goes on showing a fault that is over, and the group's ordinary losses must not revive it.
        let fault = &mut faults[index];
        let is_recent = finding.window_seconds <= fault.window_seconds.max(60);
        if fault.state == FaultState::Active
            || (is_recent && recovery_gains(fault, windows).next().is_none_or(|gain| gain < 0.0))
        {
            let last_ms = if finding.losses.last_ms == 0 { now_ms } else { finding.losses.last_ms };
            fault.state = if last_ms > fault.last_loss_ms { FaultState::Active } else { fault.state };
            fault.last_loss_ms = fault.last_loss_ms.max(last_ms).min(now_ms);
        } else if is_recent && finding.anomaly.delay_ms() > ANSWER_DEADLINE_MS {
            // Most of its users are counted only after the recovery has shown.
            fault.last_loss_ms = fault.last_loss_ms.max(finding.losses.last_ms).min(now_ms);
        }
        add_finding(fault, finding, now_ms);
    }
    faults.iter_mut().filter(|fault| fault.is_open()).for_each(|fault| advance(fault, windows, now_ms));
    faults.retain(|fault| fault.is_open() || now_ms.abs_diff(fault.last_seen_ms) < ENDED_KEPT_MS);
    anomalies
}

/// How well an anomaly serves as the cause of its fault.
fn rank(anomaly: &Anomaly) -> (bool, bool, u8) {
    (anomaly.directness() > 0, anomaly.is_named(), anomaly.directness())
}

/// Whether a finding is only what its window holds of a fact, or of a fault that has ended.
fn is_echo(fault: &Fault, finding: &Finding, now_ms: u64) -> bool {
    let new = &finding.anomaly;
    // A silence is counted at its deadline, and a refusal after its retries.
    let is_silence = matches!(new.step, Step::Answer | Step::HistoryStart | Step::History);
    let late_ms = match (fault.is_fact(), is_silence) {
        (true, true) => RETRY_GRACE_MS + ANSWER_DEADLINE_MS.max(new.delay_ms()),
        (true, false) => 2 * RETRY_GRACE_MS,
        (false, true) => ANSWER_DEADLINE_MS,
        (false, false) => 0,
    };
    let until_ms = fault.last_loss_ms.saturating_add(late_ms);
    let window_ms = 1_000 * u64::from(finding.window_seconds + finding.window_seconds / 10 + 10);
    let is_in_window = now_ms.saturating_sub(window_ms) < until_ms;
    if fault.is_fact() {
        let is_place = |dimension| matches!(cause_of(dimension).0, Cause::Server | Cause::Region);
        let is_of_servers =
            !new.is_named() || new.is_refused_by_servers() || new.labels.iter().any(|it| is_place(it.0));
        let is_proven = fault.kind().is_some_and(|kind| !kind.yields_to_users());
        let breaks = fault.journeys.contains(&Journey::of(new.step)) && new.step != Step::SignOut;
        let began_with_it = is_in_window && finding.losses.first_ms <= until_ms;
        return began_with_it && is_proven && breaks && (is_of_servers || fault.severity == Severity::Outage);
    }
    let is_known = |symptom: &Anomaly| symptom.is_same(new) || symptom.names(new) || new.names(symptom);
    let is_same =
        fault.symptoms.iter().any(is_known) || finding.losses.user_hashes.is_mostly_within(&fault.user_hashes);
    is_in_window && is_same && !fault.is_open()
}

/// How closely a finding belongs to a record, if it does.
fn distance(fault: &Fault, finding: &Finding) -> Option<u8> {
    let new = &finding.anomaly;
    let cause = fault.symptoms.first()?;
    // A server's refusal does not make users link again, however much they have in common.
    if [[new, cause], [cause, new]].iter().any(|[a, b]| a.step == Step::StayLinked && b.is_refused_by_servers()) {
        return None;
    }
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
    let Finding { losses, differences, window_seconds, anomaly } = finding;
    fault.last_seen_ms = now_ms;
    fault.severity = fault.severity.max(anomaly.severity);
    fault.window_seconds = fault.window_seconds.min(*window_seconds);
    // Reports join any active fault, so their users may have another problem.
    let is_of_its_users =
        anomaly.directness() > 0 || fault.symptoms.first().is_none_or(|cause| cause.directness() == 0);
    if is_of_its_users && (*window_seconds == fault.window_seconds || anomaly.expected == 0) {
        count_users(fault, finding);
    }
    // What a window still has of a fault that is over may by chance be of one group.
    if fault.state != FaultState::Active {
        return;
    }
    let is_cause =
        add_symptom(&mut fault.symptoms, Anomaly { first_seen_ms: now_ms, last_seen_ms: now_ms, ..anomaly.clone() });
    if anomaly.severity > Severity::Notice && !fault.journeys.contains(&Journey::of(anomaly.step)) {
        fault.journeys.push(Journey::of(anomaly.step));
    }
    if is_cause {
        fault.cause = anomaly.cause();
        fault.next_step = anomaly.next_step();
        fault.differences.clone_from(differences);
    }
    if !losses.tickets.is_empty() && (is_cause || fault.tickets.is_empty()) {
        fault.tickets.clone_from(&losses.tickets);
    }
}

fn count_users(fault: &mut Fault, finding: &Finding) {
    let Finding { anomaly, losses, .. } = finding;
    let known = fault.user_hashes.count();
    fault.user_hashes.add(&losses.user_hashes);
    let people = fault.user_hashes.people();
    fault.users = if fault.users > 0
        && losses.other_users > 0
        && losses.sources.0.values().all(|count| *count < losses.other_users)
    {
        // After a restart there are only numbers, which may have a user who is known already.
        fault.users.saturating_add(fault.user_hashes.count().saturating_sub(known))
    } else {
        fault.users.max(people).max(if anomaly.total == 0 || anomaly.severity == Severity::Notice {
            losses.users()
        } else {
            anomaly.count.saturating_sub(anomaly.expected)
        })
    };
}

/// 1 for sign-outs, which have no total.
fn share(anomaly: &Anomaly) -> f64 {
    anomaly.count as f64 / anomaly.total.max(anomaly.count).max(1) as f64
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
            // After the end, a long window has all of the losses, but no longer their rate.
            true => new.count > cause.count && share(&new) >= 0.9 * share(cause),
            false => new.count / 2 > cause.count && new.directness() >= cause.directness(),
        };
        // One refusal at several steps is told by the step with the most users.
        if cause.reason == new.reason && cause.step != new.step {
            // Phones and companions take different steps, so a platform stands out in one without being the cause.
            let [was_platform, is_platform] = [cause, &new].map(|it| it.dimension == labels::PLATFORM);
            if was_platform != is_platform {
                return was_platform && new.count >= cause.count / 4;
            }
            return new.count / 2 > cause.count
                || (new.is_named() && !cause.is_named() && new.count >= cause.count / 2);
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

/// For each window in which the fault's group made attempts, shortest first: the log-likelihood that the group now
/// fails as usual, and not as it did during the fault.
fn recovery_gains(fault: &Fault, windows: &[&Analysis]) -> impl Iterator<Item = f64> {
    let cause = fault.symptoms.first().filter(|cause| cause.total > 0 && cause.directness() > 1);
    windows.iter().filter_map(move |window| {
        let cause = cause?;
        let group = window.names.key(&cause.labels);
        let counts = |step| window.rows(step).filter(|(key, _)| group.contains(key)).map(|(_, count)| count);
        let losses = counts(cause.step).flat_map(|it| &it.losses).filter(|it| it.reason == cause.reason);
        let [usual, faulty] =
            [cause.expected, cause.count].map(|count| (count as f64 / cause.total as f64).clamp(0.001, 0.999));
        let succeeded = |step| sum(counts(step).map(|it| it.succeeded)) as f64;
        // Silences are counted late, so the users who have begun and not finished stand in for them. That is too rough
        // for a small fault, and chance alone leaves some unfinished.
        let (lost, succeeded) = if cause.delay_ms() > 0 && faulty >= LARGE_FAULT_SHARE {
            let [begun, finished] = around_silence(cause.step).map(succeeded);
            ((begun - finished - libm::sqrt(begun)).max(0.0), finished)
        } else {
            (sum(losses.map(|it| it.users())) as f64, succeeded(cause.step))
        };
        let gain = lost * libm::log(usual / faulty) + succeeded * libm::log((1.0 - usual) / (1.0 - faulty));
        (lost + succeeded > 0.0).then_some(gain)
    })
}

/// The steps whose successes come just before the wait of `step`, and at its end.
fn around_silence(step: Step) -> [Step; 2] {
    if step == Step::Answer { [Step::Scan, Step::Approve] } else { [Step::Link, Step::History] }
}

/// The latest time at which a user can have met the fault. A silence cannot begin after the group's last attempt.
fn last_exposure_ms(fault: &Fault, window: &Analysis) -> Option<u64> {
    let cause = fault.symptoms.first().filter(|cause| cause.delay_ms() > 0)?;
    let group = window.names.key(&cause.labels);
    let begun = window.rows(around_silence(cause.step)[0]).filter(|(key, _)| group.contains(key));
    let last_ms = begun.map(|(_, count)| count.last_success_ms).max()?;
    Some(last_ms.clamp(fault.affected_until_ms().min(fault.last_loss_ms), fault.last_loss_ms))
}

fn advance(fault: &mut Fault, windows: &[&Analysis], now_ms: u64) {
    let quiet_ms = FAULT_QUIET_MS.max(1_000 * u64::from(fault.window_seconds));
    let gap_ms = fault.last_loss_ms.saturating_sub(fault.started_ms) / fault.users.max(3);
    let without_loss_ms = now_ms.saturating_sub(fault.last_loss_ms);
    // A longer window has the successes from before the fault.
    let recent = &windows[..windows
        .partition_point(|it| 1_000 * u64::from(it.snapshot.window_seconds) < now_ms.saturating_sub(fault.started_ms))];
    let has_recovered = recovery_gains(fault, recent).take(2).any(|gain| gain >= RECOVERY_GAIN_MIN);
    // After a rollback, the fault's group has no users who could succeed.
    let is_used =
        |step| windows.last().is_some_and(|longest| longest.snapshot.last_success_ms(step) > fault.last_loss_ms);
    let has_stopped = without_loss_ms >= quiet_ms.max(gap_ms.saturating_mul(2 * RECOVERING_GAPS))
        && fault.symptoms.first().is_some_and(|cause| is_used(cause.step));
    let exposed_ms = windows.last().and_then(|longest| last_exposure_ms(fault, longest)).unwrap_or(fault.last_loss_ms);
    let is_quiet =
        now_ms.saturating_sub(exposed_ms) >= RECOVERING_GAPS.saturating_mul(gap_ms).clamp(RECOVERING_MS, quiet_ms);
    // A time in the future comes from a clock that has been corrected since.
    if now_ms.abs_diff(fault.last_seen_ms) >= quiet_ms
        || has_stopped
        || (has_recovered && without_loss_ms >= RESOLVED_MS)
    {
        fault.state = FaultState::Ended;
        fault.ended_ms = fault.affected_until_ms().min(now_ms);
    } else if has_recovered || is_quiet {
        fault.state = FaultState::Recovering;
    }
}
