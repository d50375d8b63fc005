//! A client's report as a signal: what several users report alike is not the problem of one.

use super::Report;
use super::errors::ErrorKind;
use crate::analysis::Analysis;
use crate::analysis::group::{APPROVER_PLATFORM, PLATFORM};
use crate::analysis::measure::{Kind, Measure};
use crate::outcome::sum;
use crate::snapshot::Stage;
use crate::steps::{Labels, Step, labels};

/// Users, including the one who asks, whose reports put a local cause in doubt.
const SIMILAR_USERS_MIN: f64 = 3.0;
/// The same as a share of similar users' successes. In a large service, some networks always fail.
const SIMILAR_SHARE_MIN: f64 = 0.05;

impl Report {
    /// The dimensions that the report states.
    pub fn labels(&self) -> Labels {
        let policy = self.policy_version.map(|version| version.to_string()).unwrap_or_default();
        let stated = [
            (labels::APP_VERSION, &self.app_version),
            (labels::APPROVER_APP_VERSION, &self.approver_app_version),
            (labels::PLATFORM, &self.platform),
            (labels::APPROVER_PLATFORM, &self.approver_platform),
            (labels::REGION, &self.region),
            (labels::HOME_REGION, &self.home_region),
            (labels::POLICY_VERSION, &policy),
        ];
        stated.into_iter().map(|(name, value)| (name, value.trim())).filter(|(_, value)| !value.is_empty()).collect()
    }

    /// The dimensions under which the report is counted. The others would let a client invent regions and policies.
    pub fn counted_labels(&self) -> Labels {
        let is_of_app =
            |dimension: &str| dimension.ends_with(labels::PLATFORM) || dimension.ends_with(labels::APP_VERSION);
        self.labels().iter().filter(|(dimension, _)| is_of_app(dimension)).collect()
    }

    /// The step at which the report is counted. Signing in has no stage, and a phone learns its home region from it.
    pub fn counted_step(&self) -> Step {
        match self.stage {
            Stage::Unknown if !self.home_region.is_empty() => Step::Connect,
            Stage::Unknown if labels::is_phone(&self.platform) => Step::SignIn,
            stage => Step::of_stage(stage),
        }
    }

    /// The name under which the report is counted. `None` for a refusal, which a server has counted already.
    pub fn counted_error(&self) -> Option<&'static str> {
        match ErrorKind::of(&self.error, &self.scope) {
            ErrorKind::Network if self.is_timeout() && self.stage == Stage::Scan && !self.is_by_approver() => None,
            ErrorKind::Network if self.is_timeout() => Some("TIMEOUT"),
            ErrorKind::Network => Some("NETWORK"),
            ErrorKind::Storage => Some("STORAGE"),
            ErrorKind::Other if !self.error.is_empty() => Some("OTHER"),
            _ => None,
        }
    }

    /// Only the approver knows its own app.
    pub fn is_by_approver(&self) -> bool {
        !self.approver_platform.is_empty()
    }

    pub(super) fn is_timeout(&self) -> bool {
        self.error.trim().eq_ignore_ascii_case("TIMEOUT")
    }
}

/// Whether several users of the client's platform have reported its error at its step.
pub(super) fn is_shared(window: &Analysis, report: &Report) -> bool {
    let measure = Measure { step: report.counted_step(), kind: Kind::Reported };
    let own = if report.is_by_approver() { APPROVER_PLATFORM } else { PLATFORM };
    let group = window.names.key(&report.labels()).project(&[own]);
    let similar = window.losses(&measure, group).filter(|it| Some(it.reason.as_str()) == report.counted_error());
    let weights = window.weights(similar.clone());
    let users: f64 = similar.map(|it| weights.split(it).0).sum();
    let successes = sum(window.rows(measure.step).filter(|(key, _)| group.contains(key)).map(|(_, it)| it.succeeded));
    users.round() >= SIMILAR_USERS_MIN.max(SIMILAR_SHARE_MIN * successes as f64)
}
