//! The state of each journey, and the public summary of it in plain language.
//!
//! **Invariant:** the message has no text that a client supplied. It names only regions and common platforms. It
//! has no figures either, so it changes only when the records of faults do.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::diagnosis::is_users_error;
use crate::facts::FactKind;
use crate::faults::{Fault, FaultState, Severity};
use crate::limits::{LONG_INTERVAL_SECONDS, SUCCESSES_MIN};
use crate::outcome::Outcome;
use crate::snapshot::{Anomaly, Snapshot};
use crate::steps::labels::{self, OTHER, UNKNOWN, common_platform};
use crate::steps::{Journey, Loss, Step, StepInterval, Success, totals};

/// A success that is older says nothing about the present.
const SUCCESS_AGE_MS_MAX: u64 = 120_000;
/// Nor does one after this many of the usual gaps between successes.
const GAPS_MAX: u64 = 6;
/// Time after the start of a fact in which the attempts that were under way can still succeed.
const IN_FLIGHT_MS: u64 = 15_000;
const RESOLVED_SHOWN_MS: u64 = 900_000;

/// From best known to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum JourneyState {
    /// No fault is known, but there are not enough users to tell.
    #[default]
    Unknown,
    Operational,
    Recovering,
    Degraded,
    Outage,
}

impl JourneyState {
    pub fn title(self) -> &'static str {
        ["Not enough users to tell", "Working", "Recovering", "Some problems", "Outage"][self as usize]
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JourneyStatus {
    pub journey: Journey,
    pub state: JourneyState,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    pub state: JourneyState,
    pub journeys: Vec<JourneyStatus>,
    pub message: String,
    /// The end of the last fault that users were told of, if it was lately and no other is open.
    pub resolved_ms: Option<u64>,
}

impl Summary {
    /// `window` is the longest of the present.
    pub fn new(window: &Snapshot, faults: &[Fault]) -> Self {
        let journeys = Journey::ALL.map(|journey| JourneyStatus { journey, state: judge(window, faults, journey) });
        let [linking, _, signing_in, connected] = journeys.map(|it| it.state);
        let worst = journeys.iter().map(|it| it.state).max().filter(|state| *state >= JourneyState::Recovering);
        let state_of = |fault: &Fault| fault.journeys.iter().filter_map(|it| told_state(window, fault, *it)).min();
        let told = faults.iter().filter(|fault| state_of(fault).is_some());
        let resolved_ms = told.clone().map(|fault| fault.ended_ms).max();
        let resolved_ms =
            resolved_ms.filter(|ms| worst.is_none() && window.taken_at_ms.abs_diff(*ms) < RESOLVED_SHOWN_MS);
        let active: Vec<_> = told.filter(|fault| state_of(fault) == Some(FaultState::Active)).collect();
        let mut sentences = symptoms(&active, &journeys);
        let mut say = |sentence: &str| sentences.push(sentence.to_owned());
        if resolved_ms.is_some() {
            say("An earlier problem has been resolved.");
        }
        match (worst, linking) {
            (Some(JourneyState::Recovering), _) => say("The service is recovering from a problem. You can try again."),
            (Some(_), _) => {}
            (None, _) if lacks_gateway(faults) => {
                say("A part of the service does not report, so its state is not known.")
            }
            (None, JourneyState::Unknown) => say("There are not enough users to tell how well linking a device works."),
            (None, _) => say("Linking a device is working normally."),
        }
        let state = worst.unwrap_or(linking);
        let state = if window.incidents.is_empty() { state } else { state.max(JourneyState::Degraded) };
        if !window.incidents.is_empty() {
            say("The operator has declared an incident.");
        }
        if signing_in.max(connected) >= JourneyState::Degraded {
            say("Do not sign out of a device that still works.");
        } else if state >= JourneyState::Degraded {
            say("Devices that are already linked stay signed in; do not sign out of them.");
        }
        Self { state, journeys: journeys.into(), message: sentences.join(" "), resolved_ms }
    }
}

/// Whether users have completed the journey since the fault began.
pub fn has_succeeded_during(window: &Snapshot, fault: &Fault, journey: Journey) -> bool {
    let last_ms = window.last_success_ms(journey.goal());
    last_ms > fault.started_ms.saturating_add(IN_FLIGHT_MS).max(fault.last_loss_ms.saturating_sub(SUCCESS_AGE_MS_MAX))
}

/// Whether a whole minute near the fault's end had no success, which shows that the fault did affect users.
fn had_stopped(window: &Snapshot, fault: &Fault, journey: Journey) -> bool {
    let since_ms = fault.started_ms.max(fault.last_loss_ms.saturating_sub(SUCCESS_AGE_MS_MAX + 30_000));
    let this_minute_ms = window.taken_at_ms - window.taken_at_ms % 60_000;
    let is_near_end = |age_seconds: &u32| {
        let start_ms = this_minute_ms.saturating_sub(1_000 * u64::from(*age_seconds));
        since_ms <= start_ms && start_ms + 60_000 <= fault.last_loss_ms
    };
    let has_no_success = |age_seconds| {
        let mut steps = window.step_series.iter().filter(|it| it.age_seconds == age_seconds).flat_map(|it| &it.steps);
        !steps.any(|it| it.step == journey.goal() && it.succeeded > 0)
    };
    (60..window.window_seconds).step_by(60).filter(is_near_end).any(has_no_success)
}

/// The state of the fault as users are told of it for this journey, if they are.
pub(crate) fn told_state(window: &Snapshot, fault: &Fault, journey: Journey) -> Option<FaultState> {
    fault.journeys.iter().find(|it| **it == journey)?;
    // A link takes the same way as every other journey.
    let witness = [Journey::Linking, journey].into_iter().find(|it| {
        fault.kind().is_some_and(FactKind::yields_to_users)
            && fault.journeys.contains(it)
            && has_succeeded_during(window, fault, *it)
    });
    match witness {
        None => Some(fault.state),
        // Users notice the end before the probe does.
        Some(it) => had_stopped(window, fault, it).then_some(fault.state.max(FaultState::Recovering)),
    }
}

fn judge(window: &Snapshot, faults: &[Fault], journey: Journey) -> JourneyState {
    let states = faults.iter().filter(|fault| fault.is_open()).filter_map(|fault| {
        let is_total = |it: &Anomaly| it.severity == Severity::Outage && Journey::of(it.step) == journey;
        Some(match told_state(window, fault, journey)? {
            FaultState::Recovering => JourneyState::Recovering,
            _ if fault.is_fact() && fault.severity == Severity::Outage => JourneyState::Outage,
            _ if fault.symptoms.iter().any(is_total) => JourneyState::Outage,
            _ => JourneyState::Degraded,
        })
    });
    states.max().unwrap_or_else(|| {
        // A rate that has always been bad opens no fault. The losses of a fault that has ended are not the present's.
        let start_ms = window.taken_at_ms.saturating_sub(1_000 * u64::from(window.window_seconds));
        let had_fault = faults.iter().any(|it| it.last_seen_ms >= start_ms && it.journeys.contains(&journey));
        let is_usual = had_fault || Success::new(window).share(journey, &totals(&window.groups)) >= Some(0.5);

        let works = is_succeeding(window, journey) && is_usual && !lacks_gateway(faults);
        if works { JourneyState::Operational } else { JourneyState::Unknown }
    })
}

/// Whether enough users have completed the journey, nobody has failed since the last, and that was as lately as the
/// pace of the others suggests.
fn is_succeeding(window: &Snapshot, journey: Journey) -> bool {
    let succeeded = window.succeeded(journey.goal());
    let last_ms = window.last_success_ms(journey.goal());
    let age_ms = window.taken_at_ms.saturating_sub(last_ms);
    let has_success = |it: &&StepInterval| it.steps.iter().any(|it| it.step == journey.goal() && it.succeeded > 0);
    let first = window.step_series.iter().find(has_success);
    let first_seconds = first.map_or(window.window_seconds, |it| it.age_seconds.saturating_add(LONG_INTERVAL_SECONDS));
    let gap_ms = (1_000 * u64::from(first_seconds)).saturating_sub(age_ms) / succeeded.max(1);
    // These steps lose users in a healthy service too.
    let steps = journey.steps().iter().filter(|it| !matches!(it, Step::Answer | Step::HistoryStart | Step::StayLinked));
    let mut losses = steps.flat_map(|step| window.counts(*step)).flat_map(|count| &count.losses);
    let is_news = |it: &Loss| it.last_ms > last_ms && it.declined < it.count && !is_users_error(&it.reason);
    let age_ms_max = match losses.any(is_news) {
        true => IN_FLIGHT_MS,
        false => (GAPS_MAX * gap_ms).clamp(2 * IN_FLIGHT_MS, SUCCESS_AGE_MS_MAX),
    };
    succeeded >= SUCCESSES_MIN && age_ms < age_ms_max
}

/// Nobody counts the users of a gateway that is cut off.
fn lacks_gateway(faults: &[Fault]) -> bool {
    faults.iter().any(|it| it.state == FaultState::Active && it.kind() == Some(FactKind::GatewayMissing))
}

/// What users see, and where.
fn symptoms(faults: &[&Fault], journeys: &[JourneyStatus]) -> Vec<String> {
    let state = |journey| journeys.iter().find(|it| it.journey == journey).map(|it| it.state);
    let mut symptoms = BTreeSet::new();
    for fault in faults {
        let cause = fault.symptoms.iter().find(|it| it.severity > Severity::Notice);
        let journeys = cause.map_or_else(|| fault.journeys.clone(), |it| vec![Journey::of(it.step)]);
        for journey in journeys.into_iter().filter(|it| state(*it) >= Some(JourneyState::Degraded)) {
            symptoms.insert((
                journey,
                symptom(journey, cause, fault.is_slowness(), state(journey) == Some(JourneyState::Outage)),
            ));
        }
    }
    let mut sentences: Vec<_> = symptoms.into_iter().map(|(_, sentence)| sentence.to_owned()).collect();
    sentences.dedup();
    // With several faults, users could not tell which group has which.
    if let [fault] = faults {
        sentences.extend(place(fault));
    }
    sentences
}

fn symptom(journey: Journey, anomaly: Option<&Anomaly>, is_slow: bool, is_total: bool) -> &'static str {
    match (journey, anomaly.map(|it| (it.step, it.outcome))) {
        (Journey::LoadingHistory, None) if is_slow => "Loading history is slower than usual.",
        (Journey::LoadingHistory, _) if is_total => "Newly linked devices are not getting their history.",
        (Journey::LoadingHistory, _) => "Some newly linked devices are not getting their history in time.",
        (Journey::Linking, _) if is_slow => "Linking a device is slower than usual.",
        _ if is_slow => "Signing in and connecting are slower than usual.",
        (Journey::SigningIn, _) if is_total => "Most users cannot sign in.",
        (Journey::SigningIn, _) => "Some users cannot sign in.",
        (_, Some((Step::StayLinked, _))) => "Some devices have to be linked again and again.",
        (_, Some((Step::SignOut, _))) => "Unusually many devices are being signed out.",
        (Journey::StayingConnected, _) if is_total => "Most devices cannot connect or renew their sessions.",
        (Journey::StayingConnected, _) => "Some devices cannot connect or renew their sessions.",
        (_, Some((_, Outcome::ScanUnfinished | Outcome::Denied))) => {
            "Unusually many scanned codes do not end in a link."
        }
        _ if is_total => "Most attempts to link a device are failing.",
        _ => "Some attempts to link a device are failing.",
    }
}

fn place(fault: &Fault) -> Option<String> {
    let Some(Anomaly { dimension, value, .. }) = fault.symptoms.first() else {
        let regions =
            Some(fault.regions.join(", ")).filter(|it| !it.is_empty() && fault.severity != Severity::Outage)?;
        return Some(format!("This affects the region{} {regions}.", if fault.regions.len() > 1 { "s" } else { "" }));
    };
    let platform = common_platform(value);
    Some(match dimension.as_str() {
        labels::REGION | labels::HOME_REGION => format!("Failures are more frequent in the region {value}."),
        labels::PLATFORM | labels::APPROVER_PLATFORM if ![OTHER, UNKNOWN].contains(&platform) => {
            format!("Failures are more frequent on the platform {platform}.")
        }
        labels::APPROVER_APP_VERSION => "One version of the phone app is affected.".to_owned(),
        labels::APP_VERSION => "One version of an app is affected.".to_owned(),
        _ => return None,
    })
}
