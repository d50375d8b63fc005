//! Success over time: at the step of the leading fault, or else through all of linking.

use std::ops::Range;

use kindred_health::faults::FaultState;
use kindred_health::funnel::Interval;
use kindred_health::outcome::sum;
use kindred_health::snapshot::Snapshot;
use kindred_health::steps::{Journey, Step, Success};

use super::USERS_MIN;
use super::answer::Answer;
use super::success::{journeys, steps};
use super::timeline::period;

/// An interval with few users is averaged with those before it, over at most this many in all. Later intervals are not
/// used, so that a fall never appears before its cause.
pub const SMOOTHED_INTERVALS_MAX: usize = 6;

#[derive(Debug)]
pub struct Point {
    pub period: Range<u64>,
    /// Smoothed. `None` without users, and for sign-outs.
    pub share: Option<f64>,
    pub users: u64,
    pub lost: u64,
}

#[derive(Debug)]
pub struct Series {
    pub title: &'static str,
    /// Oldest first.
    pub points: Vec<Point>,
    pub usual: Option<f64>,
    /// When the leading fault affected users, if that was within the snapshot's period.
    pub fault: Option<Range<u64>>,
}

#[derive(Clone, Copy, Default)]
struct Tally {
    succeeded: u64,
    lost: u64,
}

impl Series {
    pub fn new(snapshot: &Snapshot, answer: &Answer<'_>) -> Self {
        let step = answer.anomaly.and_then(|it| steps(snapshot, &[]).into_iter().find(|row| row.count.step == it.step));
        let [linking, ..] = journeys(snapshot);
        let (title, mut shown, usual) = match step {
            Some(row) => (row.count.step.title(), vec![row.count.step], row.usual),
            None => (Journey::Linking.title(), Journey::Linking.steps().to_vec(), linking.usual),
        };
        let success = Success::new(snapshot);
        shown.retain(|step| success.applies(*step));
        let whole = period(snapshot);
        let fault = answer.fault.map(|fault| {
            fault.started_ms.max(whole.start)..if fault.state == FaultState::Active {
                whole.end
            } else {
                fault.affected_until_ms().min(whole.end)
            }
        });
        Self { title, points: points(snapshot, &shown), usual, fault: fault.filter(|span| span.start <= span.end) }
    }
}

fn points(snapshot: &Snapshot, steps: &[Step]) -> Vec<Point> {
    let tallies: Vec<Vec<_>> =
        steps.iter().map(|step| snapshot.funnel.series.iter().map(|at| tally(snapshot, at, *step)).collect()).collect();
    let mut start_ms = period(snapshot).start;
    let mut points = Vec::new();
    for (index, interval) in snapshot.funnel.series.iter().enumerate() {
        let end_ms = snapshot.taken_at_ms.saturating_sub(1_000 * u64::from(interval.age_seconds));
        let here = || tallies.iter().map(|step| step[index]);
        let lost = sum(here().map(|it| it.lost));
        let users = here().map(|it| it.succeeded.saturating_add(it.lost)).fold(lost, u64::max);
        let share = tallies.iter().filter_map(|step| smoothed(&step[..=index])).reduce(|a, b| a * b);
        let share = share.filter(|_| users > 0 && !steps.contains(&Step::SignOut));
        points.push(Point { period: start_ms..end_ms, share, users, lost });
        start_ms = end_ms;
    }
    points
}

fn tally(snapshot: &Snapshot, interval: &Interval, step: Step) -> Tally {
    let counted = snapshot.step_series.iter().filter(|it| it.age_seconds == interval.age_seconds);
    let total = counted.flat_map(|it| &it.steps).find(|total| total.step == step);
    total.map(|total| Tally { succeeded: total.succeeded, lost: total.lost }).unwrap_or_default()
}

/// The success rate of the last interval. Earlier ones only make up for the users that it lacks.
fn smoothed(tallies: &[Tally]) -> Option<f64> {
    let mut succeeded = 0.0;
    let mut users = 0.0;
    for tally in tallies.iter().rev().take(SMOOTHED_INTERVALS_MAX) {
        let own = tally.succeeded as f64 + tally.lost as f64;
        let taken = own.min(USERS_MIN as f64 - users);
        succeeded += taken * tally.succeeded as f64 / own.max(1.0);
        users += taken;
    }
    (users > 0.0).then(|| succeeded / users)
}
