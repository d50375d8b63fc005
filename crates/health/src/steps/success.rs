//! The headline: the share of users who got what they came for in time.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::counts::add_steps;
use super::{Step, StepCount, UserGroup};
use crate::merge::add;
use crate::snapshot::Snapshot;

/// What a user came for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Journey {
    /// From the first request to complete history.
    Linking,
    SigningIn,
    StayingConnected,
}

impl Journey {
    pub const ALL: [Self; 3] = [Self::Linking, Self::SigningIn, Self::StayingConnected];

    pub fn of(step: Step) -> Self {
        let journey = Self::ALL.into_iter().find(|journey| journey.steps().contains(&step));
        journey.unwrap_or(Self::StayingConnected)
    }

    pub fn steps(self) -> &'static [Step] {
        use Step::{Answer, Approve, Connect, History, HistoryStart, Link, Open, Scan, SignIn, StayLinked};
        match self {
            Self::Linking => &[Open, Scan, Answer, Approve, Link, HistoryStart, History],
            Self::SigningIn => &[SignIn],
            Self::StayingConnected => &[Connect, StayLinked],
        }
    }

    /// The name in JSON and in metric labels.
    pub fn name(self) -> &'static str {
        match self {
            Self::Linking => "linking",
            Self::SigningIn => "signing_in",
            Self::StayingConnected => "staying_connected",
        }
    }

    pub fn title(self) -> &'static str {
        match self {
            Self::Linking => "Linking a device",
            Self::SigningIn => "Signing in",
            Self::StayingConnected => "Staying connected",
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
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
#[non_exhaustive]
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

/// The [`totals`] for each combination of values that `dimensions` have. The values are joined by spaces.
pub fn by_dimension(groups: &[UserGroup], dimensions: &[&str]) -> BTreeMap<String, Vec<StepCount>> {
    let mut sums = BTreeMap::new();
    for group in groups {
        if let Some(values) = dimensions.iter().map(|it| group.labels.get(it)).collect::<Option<Vec<_>>>() {
            add_steps(sums.entry(values.join(" ")).or_default(), &group.steps);
        }
    }
    sums
}

/// Computes the success of journeys, for a snapshot or for any part of it.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Success {
    /// An app need not use handoffs.
    expects_history: bool,
    /// Users normally ask for their sign-outs, so only those during a wave are losses.
    has_wave: bool,
}

impl Success {
    pub fn new(snapshot: &Snapshot) -> Self {
        let mut segments = snapshot.finest_segments().iter().chain(&snapshot.baseline.segments);
        let since_ms = snapshot.taken_at_ms.saturating_sub(1_000 * u64::from(snapshot.window_seconds));
        let faults = snapshot.faults.iter().filter(|fault| fault.last_loss_ms >= since_ms);
        Self {
            expects_history: segments.any(|segment| segment.history_begun > 0 || segment.history_complete > 0),
            has_wave: faults.flat_map(|fault| &fault.symptoms).any(|symptom| symptom.step == Step::SignOut),
        }
    }

    /// Whether a step is part of what this cluster's users come for.
    pub fn applies(self, step: Step) -> bool {
        self.expects_history || step != Step::HistoryStart
    }

    /// The share of users, from 0 to 1, who get through every step. It is the product of the steps' success rates,
    /// because a window holds only a part of many journeys. `None` if nobody attempted a step.
    pub fn share<T: Into<StepTotal>>(self, journey: Journey, steps: impl IntoIterator<Item = T>) -> Option<f64> {
        let as_loss = |total: StepTotal| match total.step {
            Step::SignOut if self.has_wave => StepTotal { step: Step::Connect, ..total },
            _ => total,
        };
        let mut sums = Vec::new();
        add_totals(&mut sums, steps.into_iter().map(Into::into).map(as_loss));
        let steps = sums.into_iter().filter(|total| total.succeeded > 0 || total.lost > 0);
        let steps = steps.filter(|total| journey.steps().contains(&total.step) && self.applies(total.step));
        steps.map(|total| total.succeeded as f64 / (total.succeeded as f64 + total.lost as f64)).reduce(|a, b| a * b)
    }
}
