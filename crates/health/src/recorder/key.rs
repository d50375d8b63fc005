//! The identity of a segment. Two of its parts are strings that clients choose.

use crate::limits::LABEL_BYTES_MAX;
use crate::snapshot::{Cohort, Segment};

/// Stands for the platforms or app versions beyond the limit on segments.
pub const OTHER: &str = "other";
/// Stands for a platform or app version that is empty or could not be looked up.
pub const UNKNOWN: &str = "unknown";
/// The platforms that may appear in metric labels and in the public summary.
const COMMON_PLATFORMS: [&str; 9] =
    ["android", "desktop", "ios", "ipados", "linux", "macos", UNKNOWN, "web", "windows"];

/// Makes a client's string safe to show. Letters, digits, ASCII punctuation and inner spaces stay; control characters,
/// direction marks and everything else become `?`.
pub fn label(text: &str) -> String {
    let is_plain = |c: char| c.is_ascii_graphic() || c.is_alphanumeric() || c == ' ';
    let mut label = String::with_capacity(text.len().min(LABEL_BYTES_MAX));
    for c in text.trim().chars().map(|c| if is_plain(c) { c } else { '?' }) {
        if label.len() + c.len_utf8() > LABEL_BYTES_MAX {
            break;
        }
        label.push(c);
    }
    label.truncate(label.trim_end().len());
    if label.is_empty() { UNKNOWN.to_owned() } else { label }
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
}

impl SegmentKey {
    pub fn new(region: &str, (platform, app_version): (&str, &str), policy_version: u64, cohort: Cohort) -> Self {
        let (platform, app_version) = (label(platform), label(app_version));
        Self { region: region.to_owned(), platform, app_version, policy_version, cohort }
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

    pub(crate) fn of(segment: &Segment) -> Self {
        Self::new(&segment.region, (&segment.platform, &segment.app_version), segment.policy_version, segment.cohort)
    }

    /// The segment that takes this one's counts beyond the limit. Clients cannot invent any part of it.
    pub(crate) fn overflow(&self) -> Self {
        Self::new(&self.region, (common_platform(&self.platform), OTHER), self.policy_version, self.cohort)
    }

    /// Puts this key's names on `counts`.
    pub(crate) fn name(self, counts: Segment) -> Segment {
        let Self { region, platform, app_version, policy_version, cohort } = self;
        Segment { region, platform, app_version, policy_version, cohort, ..counts }
    }
}
