//! The identity of a segment. Its platforms and versions are strings that clients choose.

use crate::limits::LABEL_BYTES_MAX;
use crate::snapshot::{Cohort, Segment};
use crate::steps::{Labels, labels};

/// Stands for the platforms or app versions beyond the limit on segments.
pub const OTHER: &str = "other";
/// Stands for a platform or app version that is empty or could not be looked up.
pub const UNKNOWN: &str = "unknown";
/// Stands for the platform of an operator who ends a session.
pub const OPERATOR: &str = "operator";
/// The platforms that may appear in metric labels and in the public summary.
const COMMON_PLATFORMS: [&str; 9] =
    ["android", "desktop", "ios", "ipados", "linux", "macos", UNKNOWN, "web", "windows"];

/// Makes a client's string safe to show. Letters, digits, ASCII punctuation and inner spaces stay; control characters,
/// direction marks and everything else become `?`.
pub fn label(text: &str) -> String {
    let mut label = String::new();
    push_label(&mut label, text);
    label
}

/// Appends the [`label`] of `text`.
pub(crate) fn push_label(to: &mut String, text: &str) {
    if (1..=LABEL_BYTES_MAX).contains(&text.len()) && text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return to.push_str(text);
    }
    let start = to.len();
    let is_plain = |c: char| c.is_ascii_graphic() || c.is_alphanumeric() || c == ' ';
    for c in text.trim().chars().map(|c| if is_plain(c) { c } else { '?' }) {
        if to.len() - start + c.len_utf8() > LABEL_BYTES_MAX {
            break;
        }
        to.push(c);
    }
    to.truncate(start + to[start..].trim_end().len());
    if to.len() == start {
        to.push_str(UNKNOWN);
    }
}

/// Maps a platform to a closed set, ignoring ASCII case.
pub fn common_platform(platform: &str) -> &'static str {
    COMMON_PLATFORMS.into_iter().find(|common| common.eq_ignore_ascii_case(platform)).unwrap_or(OTHER)
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SegmentKey {
    region: String,
    platform: String,
    app_version: String,
    policy_version: u64,
    cohort: Cohort,
    /// Empty if it is not known, as is the approver's app.
    home_region: String,
    /// Platform and version.
    approver: (String, String),
}

impl SegmentKey {
    pub fn new(region: &str, (platform, app_version): (&str, &str), policy_version: u64, cohort: Cohort) -> Self {
        let platform = label(platform);
        let app_version = label(app_version);
        let (home_region, approver) = Default::default();
        Self { region: region.to_owned(), platform, app_version, policy_version, cohort, home_region, approver }
    }

    /// Adds what is known of the approving side.
    #[must_use]
    pub fn with_approver(self, home_region: &str, app: Option<(&str, &str)>) -> Self {
        let approver = app.map(|(platform, version)| (label(platform), label(version))).unwrap_or_default();
        Self { home_region: home_region.to_owned(), approver, ..self }
    }

    pub(crate) fn without_approver(&self) -> Self {
        self.clone().with_approver("", None)
    }

    pub(crate) fn has_approver(&self) -> bool {
        !self.home_region.is_empty() || !self.approver.0.is_empty()
    }

    pub fn region(&self) -> &str {
        &self.region
    }

    pub fn platform(&self) -> &str {
        &self.platform
    }

    pub fn cohort(&self) -> Cohort {
        self.cohort
    }

    /// The segment's dimensions, followed by `details`.
    pub(crate) fn labels(&self, details: [&str; 2]) -> Labels {
        let policy = self.policy_version.to_string();
        let mut text = String::with_capacity(192 + details[0].len() + details[1].len());
        for (dimension, value) in [
            (labels::APP_VERSION, self.app_version.as_str()),
            (labels::APPROVER_APP_VERSION, &self.approver.1),
            (labels::PLATFORM, &self.platform),
            (labels::APPROVER_PLATFORM, &self.approver.0),
            (labels::REGION, &self.region),
            (labels::HOME_REGION, &self.home_region),
            (labels::POLICY_VERSION, &policy),
            (labels::COHORT, if self.cohort == Cohort::Candidate { "candidate" } else { "" }),
        ] {
            if !value.is_empty() {
                text.extend([dimension, "=", value, "\n"]);
            }
        }
        text.extend(details);
        Labels(text)
    }

    pub(crate) fn of(segment: &Segment) -> Self {
        let Segment { region, platform, app_version, approver_platform, approver_app_version, .. } = segment;
        let approver = (!approver_platform.is_empty()).then_some((&**approver_platform, &**approver_app_version));
        Self::new(region, (platform, app_version), segment.policy_version, segment.cohort)
            .with_approver(&segment.home_region, approver)
    }

    /// The segment that takes this one's counts beyond the limit. Clients cannot invent any part of it.
    pub(crate) fn overflow(&self) -> Self {
        let approver = (!self.approver.0.is_empty()).then(|| (common_platform(&self.approver.0), OTHER));
        Self::new(&self.region, (common_platform(&self.platform), OTHER), self.policy_version, self.cohort)
            .with_approver(&self.home_region, approver)
    }

    /// Puts this key's names on `counts`.
    pub(crate) fn name(self, counts: Segment) -> Segment {
        let Self { region, platform, app_version, policy_version, cohort, home_region, approver } = self;
        let (approver_platform, approver_app_version) = approver;
        let counts = Segment { home_region, approver_platform, approver_app_version, ..counts };
        Segment { region, platform, app_version, policy_version, cohort, ..counts }
    }
}
