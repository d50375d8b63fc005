//! The headline: the share of users who got what they came for in time.

use serde::{Deserialize, Serialize};

use super::counts::add_steps;
use super::{Step, StepCount, UserGroup};
use crate::merge::add;
use crate::outcome::sum;
use crate::snapshot::Snapshot;

/// What a user came for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Journey {
    Linking,
    LoadingHistory,
    SigningIn,
    StayingConnected,
}

impl Journey {
    pub const ALL: [Self; 4] = [Self::Linking, Self::LoadingHistory, Self::SigningIn, Self::StayingConnected];

    pub fn of(step: Step) -> Self {
        let journey = Self::ALL.into_iter().find(|journey| journey.steps().contains(&step));
        journey.unwrap_or(Self::StayingConnected)
    }

    pub fn steps(self) -> &'static [Step] {
        use Step::{Answer, Approve, Connect, History, HistoryStart, Link, Open, Scan, SignIn, StayLinked};
        match self {
            Self::Linking => &[Open, Scan, Answer, Approve, Link],
            Self::LoadingHistory => &[HistoryStart, History],
            Self::SigningIn => &[SignIn],
            Self::StayingConnected => &[Connect, StayLinked],
        }
    }

    /// The step whose success completes the journey.
    pub fn goal(self) -> Step {
        match self {
            Self::Linking => Step::Link,
            Self::LoadingHistory => Step::History,
            Self::SigningIn => Step::SignIn,
            Self::StayingConnected => Step::Connect,
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|journey| journey.name() == name)
    }

    /// The name in JSON and in metric labels.
    pub fn name(self) -> &'static str {
        match self {
            Self::Linking => "linking",
            Self::LoadingHistory => "loading_history",
            Self::SigningIn => "signing_in",
            Self::StayingConnected => "staying_connected",
        }
    }

    pub fn title(self) -> &'static str {
        match self {
            Self::Linking => "Linking a device",
            Self::LoadingHistory => "Loading history",
            Self::SigningIn => "Signing in",
            Self::StayingConnected => "Staying connected",
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StepTotal {
    pub step: Step,
    pub succeeded: u64,
    /// Users.
    pub lost: u64,
}

impl From<&StepCount> for StepTotal {
    fn from(count: &StepCount) -> Self {
        Self { step: count.step, succeeded: count.succeeded, lost: count.lost() }
    }
}

/// The results of all steps in a part of a window.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct StepInterval {
    /// Time from the end of the interval to the end of the window.
    pub age_seconds: u32,
    pub steps: Vec<StepTotal>,
}

pub(crate) fn add_totals(sum: &mut Vec<StepTotal>, totals: impl IntoIterator<Item = StepTotal>) {
    for total in totals {
        match sum.binary_search_by_key(&total.step, |known| known.step) {
            Ok(at) => {
                add(&mut sum[at].succeeded, total.succeeded);
                add(&mut sum[at].lost, total.lost);
            }
            Err(at) => sum.insert(at, total),
        }
    }
}

/// The counts of all `groups` together, in the order of the steps.
pub fn totals<'a>(groups: impl IntoIterator<Item = &'a UserGroup>) -> Vec<StepCount> {
    let mut sum = Vec::new();
    groups.into_iter().for_each(|group| add_steps(&mut sum, &group.steps));
    sum
}

/// Computes the success of journeys, for a snapshot or for any part of it.
#[derive(Clone, Copy, Debug)]
pub struct Success {
    /// An app need not use handoffs for most links. Only the period itself decides that, so its figures never change.
    expects_history: bool,
    /// Users normally ask for their sign-outs, so only those during a wave are losses.
    has_wave: bool,
}

impl Success {
    pub fn new(snapshot: &Snapshot) -> Self {
        let since_ms = snapshot.taken_at_ms.saturating_sub(1_000 * u64::from(snapshot.window_seconds));
        let faults = snapshot.faults.iter().filter(|fault| fault.last_loss_ms >= since_ms);
        let has_symptom = |step| faults.clone().flat_map(|fault| &fault.symptoms).any(|symptom| symptom.step == step);
        let [begun, due] = [|it: &StepCount| it.succeeded, StepCount::attempts]
            .map(|of| sum(snapshot.counts(Step::HistoryStart).map(of)));
        Self {
            expects_history: begun > due / 2 || has_symptom(Step::HistoryStart),
            has_wave: has_symptom(Step::SignOut),
        }
    }

    /// Whether a step is part of what this cluster's users come for.
    pub fn applies(self, step: Step) -> bool {
        self.expects_history || step != Step::HistoryStart
    }

    /// The share of users, from 0 to 1, who get through every step. It is the product of the steps' success rates,
    /// because a window holds only a part of many journeys. `None` if nobody has either completed or lost it.
    pub fn share<T: Into<StepTotal>>(self, journey: Journey, steps: impl IntoIterator<Item = T>) -> Option<f64> {
        let as_loss = |total: StepTotal| match total.step {
            Step::SignOut if self.has_wave => StepTotal { step: Step::Connect, ..total },
            _ => total,
        };
        let mut sums = Vec::new();
        add_totals(&mut sums, steps.into_iter().map(Into::into).map(as_loss));
        sums.retain(|it| {
            (it.succeeded > 0 || it.lost > 0) && journey.steps().contains(&it.step) && self.applies(it.step)
        });
        if !sums.iter().any(|total| total.step == journey.goal() && total.succeeded > 0) {
            return sums.iter().any(|total| total.lost > 0).then_some(0.0);
        }
        Some(sums.iter().map(|total| total.succeeded as f64 / (total.succeeded as f64 + total.lost as f64)).product())
    }
}
