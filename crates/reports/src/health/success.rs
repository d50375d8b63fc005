//! The share of users who succeeded, by journey and by step, beside the usual one.

use std::cmp::Reverse;

use kindred_health::faults::Fault;
use kindred_health::snapshot::Snapshot;
use kindred_health::steps::{Journey, Loss, Step, StepCount, Success, totals};
use kindred_process::output::thousands;
use serde::Serialize;

use super::USERS_MIN;
use super::dimension::{Filter, select};
use super::timeline::period;

#[derive(Debug, Serialize)]
pub struct JourneyRow {
    #[serde(skip)]
    pub journey: Journey,
    /// `None` also if a fault broke the journey and no loss was counted, because its users may never have arrived.
    pub share: Option<f64>,
    pub usual: Option<f64>,
    /// The attempts that completed it. One device can connect many times.
    pub succeeded: u64,
    /// Distinct users. In history, a user counts once at each step, and again after a pause of a minute.
    pub lost: u64,
}

pub fn journeys(snapshot: &Snapshot) -> [JourneyRow; 4] {
    let success = Success::new(snapshot);
    let steps = totals(&snapshot.groups);
    let earlier = totals(&snapshot.baseline.groups);
    let since_ms = period(snapshot).start;
    Journey::ALL.map(|journey| {
        let users = |steps: &[StepCount]| users(steps.iter().filter(|it| journey.steps().contains(&it.step)));
        let lost = lost_users(steps.iter().filter(|it| journey.steps().contains(&it.step) && success.applies(it.step)));
        let breaks = |it: &Fault| it.journeys.contains(&journey) && !it.is_slowness() && it.last_loss_ms >= since_ms;
        let share = success.share(journey, &steps);
        JourneyRow {
            journey,
            share: share.filter(|share| *share < 1.0 || !snapshot.faults.iter().any(breaks)),
            usual: success.share(journey, &earlier).filter(|_| users(&earlier) >= USERS_MIN),
            succeeded: snapshot.succeeded(journey.goal()),
            lost,
        }
    })
}

#[derive(Debug)]
pub struct StepRow {
    pub count: StepCount,
    pub share: Option<f64>,
    pub usual: Option<f64>,
    pub usual_durations: Vec<u64>,
}

/// The steps that the users who match `filter` attempted, in order.
pub fn steps(snapshot: &Snapshot, filter: &Filter) -> Vec<StepRow> {
    let success = Success::new(snapshot);
    let steps = totals(select(&snapshot.groups, &snapshot.label_totals, filter, &[]));
    let earlier = totals(select(&snapshot.baseline.groups, &snapshot.baseline.label_totals, filter, &[]));
    let row = |count: StepCount| {
        let earlier = earlier.iter().find(|it| it.step == count.step && it.attempts() >= USERS_MIN);
        let usual_durations = earlier.map(|it| it.durations.clone()).unwrap_or_default();
        StepRow { share: rate(&count), usual: earlier.and_then(rate), usual_durations, count }
    };
    steps.into_iter().filter(|count| success.applies(count.step)).map(row).collect()
}

/// `None` for sign-outs, which are not a share of anything.
pub(super) fn rate(count: &StepCount) -> Option<f64> {
    let attempts = count.succeeded as f64 + count.lost() as f64;
    (count.step != Step::SignOut && attempts > 0.0).then(|| count.succeeded as f64 / attempts)
}

pub(super) fn users<'a>(steps: impl IntoIterator<Item = &'a StepCount>) -> u64 {
    steps.into_iter().map(StepCount::attempts).max().unwrap_or_default()
}

pub(super) fn lost_users<'a>(steps: impl IntoIterator<Item = &'a StepCount>) -> u64 {
    Loss::users_of(steps.into_iter().filter(|it| it.step != Step::SignOut).flat_map(|it| &it.losses))
}

/// The users who did not succeed, such as `20 of 44`.
pub fn lost(count: &StepCount) -> String {
    match count.step {
        Step::SignOut => thousands(count.lost()),
        _ => format!("{} of {}", thousands(count.lost()), thousands(count.attempts())),
    }
}

pub fn main_reason(count: &StepCount) -> &str {
    count.losses.iter().min_by_key(|loss| Reverse(loss.users())).map_or("", |loss| &loss.reason)
}

/// A line for each of the `max` most frequent reasons, with its users.
pub fn reasons(losses: &[Loss], max: usize) -> Vec<String> {
    let mut ranked: Vec<_> = losses.iter().collect();
    ranked.sort_by_key(|loss| Reverse(loss.users()));
    let lines = ranked.iter().take(max).map(|loss| format!("{} ({})", loss.reason, thousands(loss.users())));
    lines.chain((ranked.len() > max).then(|| format!("and {} more", ranked.len() - max))).collect()
}
