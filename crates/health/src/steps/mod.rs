//! The measure of health: at each step, the users who succeeded and those who did not, whatever the reason.

pub(crate) mod counts;
pub mod labels;
mod refusal;
mod success;
mod table;
mod users;

pub use counts::{Attempt, Loss, StepCount, StepResult, UserGroup};
pub use labels::Labels;
pub use refusal::GatewayRefusal;
use serde::{Deserialize, Serialize};
pub(crate) use success::add_totals;
pub use success::{Journey, StepInterval, StepTotal, Success, by_dimension, totals};
pub use table::GroupTable;
pub use users::Users;

use crate::outcome::{DENIED, Outcome, SKIPPED};
use crate::snapshot::Stage;

/// No answer to a scan arrived in time.
pub const NO_ANSWER: &str = "NO_ANSWER";
pub const NOT_BEGUN: &str = "NOT_BEGUN";
/// A handoff makes progress, but will miss its deadline.
pub const TOO_SLOW: &str = "TOO_SLOW";
pub const REPEATED_LINK: &str = "REPEATED_LINK";

/// Something that a user needs to succeed. `kindred.status.v1.Step` describes each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Step {
    #[default]
    Unknown,
    SignIn,
    Open,
    Scan,
    Answer,
    Approve,
    Link,
    HistoryStart,
    History,
    Connect,
    StayLinked,
    SignOut,
}

impl Step {
    /// A heading, such as `Getting a code`.
    pub fn title(self) -> &'static str {
        match self {
            Self::Unknown => "Reaching the service",
            Self::SignIn => "Signing in",
            Self::Open => "Getting a code",
            Self::Scan => "Scanning",
            Self::Answer => "Answering a scan",
            Self::Approve => "Approving",
            Self::Link => "Completing a link",
            Self::HistoryStart => "Starting history",
            Self::History => "Loading history",
            Self::Connect => "Staying connected",
            Self::StayLinked => "Staying linked",
            Self::SignOut => "Staying signed in",
        }
    }

    /// The step that a refusal at `stage` belongs to.
    pub fn of_stage(stage: Stage) -> Self {
        match stage {
            Stage::Open => Self::Open,
            Stage::Scan => Self::Scan,
            Stage::Approve => Self::Approve,
            Stage::Link | Stage::Unknown => Self::Link,
            Stage::History => Self::History,
            Stage::Session => Self::Connect,
        }
    }

    /// The class of a loss in metrics and in an anomaly's JSON.
    pub(crate) fn outcome(self, reason: &str) -> Outcome {
        match self {
            Self::Approve if reason == DENIED => Outcome::Denied,
            Self::Open | Self::Scan | Self::Approve | Self::Link => Outcome::LinkFailed,
            Self::Answer => Outcome::ScanUnfinished,
            Self::HistoryStart => Outcome::HandoffNotBegun,
            Self::History if reason == SKIPPED => Outcome::HandoffSkipped,
            Self::History if reason.ends_with("FAILED") || reason.ends_with("ENDED") => Outcome::HandoffFailed,
            Self::History => Outcome::HandoffStalled,
            Self::Connect if GatewayRefusal::from_name(reason).is_none() => Outcome::RenewalRefused,
            Self::SignOut => Outcome::SignedOut,
            _ => Outcome::Other,
        }
    }
}
