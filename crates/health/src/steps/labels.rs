//! The dimensions by which users are grouped. Every party to a step has some.

use std::collections::BTreeMap;

use kindred_wire::labels::{ClientLabels, STANDARD_LABELS};
use serde::{Deserialize, Serialize};

use crate::limits::LABEL_BYTES_MAX;

pub const REGION: &str = "region";
pub const HOME_REGION: &str = "home_region";
pub const PLATFORM: &str = "platform";
pub const APP_VERSION: &str = "app_version";
pub const APPROVER_PLATFORM: &str = "approver_platform";
pub const APPROVER_APP_VERSION: &str = "approver_app_version";
pub const POLICY_VERSION: &str = "policy_version";
/// Present only in a rollout, as [`CANDIDATE`] or [`CONTROL`].
pub const COHORT: &str = "cohort";
pub const CANDIDATE: &str = "candidate";
pub const CONTROL: &str = "control";
/// Present only when a ticket is opened for a typed code.
pub const METHOD: &str = "method";
/// In a sign-out, [`PLATFORM`] and [`APP_VERSION`] are those of the device that acted.
pub const SIGNED_OUT_PLATFORM: &str = "signed_out_platform";
pub const SIGNED_OUT_APP_VERSION: &str = "signed_out_app_version";
pub const BACKEND: &str = "backend";
pub const GATEWAY: &str = "gateway";
pub const NODE: &str = "node";
pub const NODE_RELEASE: &str = "node_release";
/// Begins the dimensions of the device that scans and approves.
pub const APPROVER_PREFIX: &str = "approver_";
/// Begins the dimensions of the app's own labels.
pub const APP_LABEL_PREFIX: &str = "label.";

/// Stands for the platforms or app versions beyond the limit on groups.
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
fn push_label(to: &mut String, text: &str) {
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

/// A phone begins by signing in, and any other device by asking for a code.
pub fn is_phone(platform: &str) -> bool {
    matches!(common_platform(platform.trim()), "ios" | "android")
}

/// Whether a dimension is dropped when there are too many groups. The groups that keep it are then a sample.
pub fn is_detail(dimension: &str) -> bool {
    let is_of_app = dimension.ends_with(PLATFORM) || dimension.ends_with(APP_VERSION);
    let is_kept = is_of_app || [REGION, HOME_REGION, POLICY_VERSION, COHORT, METHOD, BACKEND].contains(&dimension);
    !is_kept || dimension.contains(APP_LABEL_PREFIX)
}

/// A value for each of some dimensions. They are kept as lines of `dimension=value`, which are quick to join and to
/// compare. In JSON they are an object.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(from = "BTreeMap<String, String>", into = "BTreeMap<String, String>")]
pub struct Labels(pub(crate) String);

impl Labels {
    /// Adds a label whose value is made safe to show.
    pub fn push(&mut self, dimension: &str, value: &str) {
        self.push_as("", dimension, value);
    }

    /// Like [`Self::push`], for the party whose dimensions begin with `prefix`.
    pub fn push_as(&mut self, prefix: &str, dimension: &str, value: &str) {
        if self.0.is_empty() {
            self.0.reserve(128);
        }
        self.0.extend([prefix, dimension, "="]);
        push_label(&mut self.0, value);
        self.0.push('\n');
    }

    /// Adds the [`Self::as_str`] of other labels.
    pub fn append(&mut self, other: &str) {
        self.0.push_str(other);
    }

    /// Adds what a device says about itself.
    pub fn push_client(&mut self, prefix: &str, client: &ClientLabels) {
        for (name, value) in client.iter() {
            if !STANDARD_LABELS.contains(&name) {
                self.push_as(prefix, &[APP_LABEL_PREFIX, name].concat(), value);
            } else if let Some(product) = name.strip_suffix("_version").and_then(|product| client.get(product)) {
                // Version 17 of one system has nothing in common with version 17 of another.
                self.push_as(prefix, name, &[product, value].join(" "));
            } else {
                self.push_as(prefix, name, value);
            }
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.split('\n').filter_map(|line| line.split_once('='))
    }

    pub fn get(&self, dimension: &str) -> Option<&str> {
        self.iter().find(|(name, _)| *name == dimension).map(|(_, value)| value)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The form in protobuf messages.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub(crate) fn has_details(&self) -> bool {
        self.iter().any(|(dimension, _)| is_detail(dimension))
    }

    pub(crate) fn without_details(&self) -> Self {
        self.iter().filter(|(dimension, _)| !is_detail(dimension)).collect()
    }

    /// The group that takes this one's counts beyond the limit. Clients cannot invent any part of it.
    pub(crate) fn overflow(&self) -> Self {
        let kept = self.iter().filter(|(dimension, _)| !is_detail(dimension));
        kept.map(|(dimension, value)| match dimension {
            _ if dimension.ends_with(PLATFORM) => (dimension, common_platform(value)),
            _ if dimension.ends_with(APP_VERSION) => (dimension, OTHER),
            _ => (dimension, value),
        })
        .collect()
    }
}

impl<'a> FromIterator<(&'a str, &'a str)> for Labels {
    fn from_iter<T: IntoIterator<Item = (&'a str, &'a str)>>(pairs: T) -> Self {
        let mut labels = Self::default();
        pairs.into_iter().for_each(|(dimension, value)| labels.push(dimension, value));
        labels
    }
}

impl From<BTreeMap<String, String>> for Labels {
    fn from(map: BTreeMap<String, String>) -> Self {
        map.iter().map(|(dimension, value)| (dimension.as_str(), value.as_str())).collect()
    }
}

impl From<Labels> for BTreeMap<String, String> {
    fn from(labels: Labels) -> Self {
        labels.iter().map(|(dimension, value)| (dimension.to_owned(), value.to_owned())).collect()
    }
}
