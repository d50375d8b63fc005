//! The input and output of a diagnosis. Their JSON forms are stable file formats.

use serde::{Deserialize, Serialize};

use crate::snapshot::{IncidentNotice, Stage};

/// What a client saw.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Report {
    pub stage: Stage,
    /// The name of an error reason, or `TIMEOUT`, `NETWORK` or `STORAGE`.
    pub error: String,
    pub region: String,
    /// The companion's, as is the version.
    pub platform: String,
    pub app_version: String,
    /// The client's clock minus the server's.
    pub clock_offset_ms: Option<i64>,
    /// From the refusal's metadata.
    pub policy_version: Option<u64>,
    /// From the refusal's metadata.
    pub scope: String,
    /// The account's home region. The companion does not know it, nor the approver's app.
    pub home_region: String,
    pub approver_platform: String,
    pub approver_app_version: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Cause {
    LocalClock,
    LocalNetwork,
    LocalState,
    AppVersion,
    Platform,
    Region,
    Rollout,
    Account,
    Server,
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Advice {
    KeepSession,
    Renew,
    Update,
    Wait,
    SwitchNetwork,
    Relink,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Diagnosis {
    pub cause: Cause,
    /// The affected region, platform, app version or policy version, if the cause has one.
    pub subject: String,
    /// Most important first.
    pub advice: Vec<Advice>,
    /// The cause and the advice in plain language.
    pub message: String,
    pub evidence: Vec<Evidence>,
    /// The open incidents that affect the client's region.
    pub incidents: Vec<IncidentNotice>,
    /// Whether some nodes are missing from the snapshot.
    pub is_partial: bool,
    /// `companion` or `approver`, if the cause is the app or the platform of that device.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub device: String,
    /// What the user can try, in order. Empty if nothing on the user's side can help.
    #[serde(default)]
    pub steps: Vec<SafeStep>,
}

/// Something that a user can try without risk to any session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum SafeStep {
    Refresh,
    OtherBrowser,
    PrivateWindow,
    CheckClock,
    OtherNetwork,
}

impl SafeStep {
    /// An instruction for the user.
    pub fn text(self) -> &'static str {
        match self {
            Self::Refresh => "Refresh the page, or restart the app.",
            Self::OtherBrowser => "Try another browser.",
            Self::PrivateWindow => "Try a private window.",
            Self::CheckClock => "Check the device's date and time.",
            Self::OtherNetwork => "Try another network.",
        }
    }
}

/// The failures of one group of attempts, and of the attempts that it was compared with.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Evidence {
    /// `region`, `home_region`, `platform`, `app_version`, `approver_platform`, `approver_app_version`,
    /// `policy_version`, another dimension such as `browser`, or `all`.
    pub dimension: String,
    pub value: String,
    pub attempts: u64,
    pub failures: u64,
    pub other_attempts: u64,
    pub other_failures: u64,
    /// The test statistic; higher is stronger.
    pub score: f64,
}
