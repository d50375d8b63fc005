//! The measure of health: at each step, the users who succeeded and those who did not, whatever the reason.

pub(crate) mod counts;
pub mod labels;
mod reason;
mod refusal;
mod success;
mod table;
mod users;

pub use counts::{Attempt, Loss, StepCount, StepResult, UserGroup};
pub use labels::Labels;
pub use reason::LossReason;
pub use refusal::GatewayRefusal;
use serde::{Deserialize, Serialize};
pub(crate) use success::add_totals;
pub use success::{Journey, StepInterval, StepTotal, Success, totals};
pub use table::GroupTable;
pub use users::Users;

use crate::outcome::Outcome;
use crate::snapshot::Stage;

/// Something that a user needs to succeed. `kindred.status.v1.Step` describes each.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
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

    /// The stage of the funnel that the step belongs to. `None` outside a pairing.
    pub fn stage(self) -> Option<Stage> {
        match self {
            Self::Open => Some(Stage::Open),
            Self::Scan => Some(Stage::Scan),
            Self::Answer | Self::Approve => Some(Stage::Approve),
            Self::Link => Some(Stage::Link),
            Self::HistoryStart | Self::History => Some(Stage::History),
            _ => None,
        }
    }

    /// The class of a loss in metrics, in the guardrail and in an anomaly's JSON.
    pub(crate) fn outcome(self, reason: &str) -> Outcome {
        use LossReason::{CompanionFailed, Gateway, Refused, SessionEnded, Skipped, SourceFailed};
        match (self, LossReason::from_name(reason)) {
            (Self::Approve, Some(Refused(kindred_wire::reason::Reason::TicketDenied))) => Outcome::Denied,
            (Self::Open | Self::Scan | Self::Approve | Self::Link, _) => Outcome::LinkFailed,
            (Self::Answer, _) => Outcome::ScanUnfinished,
            (Self::HistoryStart, _) => Outcome::HandoffNotBegun,
            (Self::History, Some(Skipped)) => Outcome::HandoffSkipped,
            (Self::History, Some(SourceFailed | CompanionFailed | SessionEnded)) => Outcome::HandoffFailed,
            (Self::History, _) => Outcome::HandoffStalled,
            (Self::Connect, Some(Gateway(_))) => Outcome::Other,
            (Self::Connect, _) => Outcome::RenewalRefused,
            (Self::SignOut, _) => Outcome::SignedOut,
            _ => Outcome::Other,
        }
    }
}
