//! The names of dimensions, and the groups of users that have them.

use std::collections::BTreeSet;

use kindred_health::snapshot::Snapshot;
use kindred_health::steps::UserGroup;
use kindred_health::steps::labels::{
    APP_LABEL_PREFIX, APP_VERSION, APPROVER_APP_VERSION, APPROVER_PREFIX, BACKEND, COHORT, GATEWAY, HOME_REGION,
    METHOD, NODE, NODE_RELEASE, PLATFORM, POLICY_VERSION, REGION, SIGNED_OUT_APP_VERSION, SIGNED_OUT_PLATFORM,
    is_detail,
};
use kindred_wire::labels::STANDARD_LABELS;

/// Dimensions, each with the value that a group must have.
pub type Filter = [(String, String)];

/// A dimension's name in labels, from any spelling that a flag or a URL accepts.
pub fn canonical(name: &str) -> String {
    if let Some((party, label)) = name.split_once('.') {
        return format!("{}.{label}", party.replace('-', "_"));
    }
    let name = name.replace('-', "_");
    match name.as_str() {
        "version" => APP_VERSION,
        "approver_version" => APPROVER_APP_VERSION,
        "policy" | COHORT => POLICY_VERSION,
        "home" => HOME_REGION,
        other => other,
    }
    .to_owned()
}

/// Whether a snapshot of this release can have the dimension.
pub fn is_known(dimension: &str) -> bool {
    let of_device = dimension.strip_prefix(APPROVER_PREFIX).unwrap_or(dimension);
    [PLATFORM, APP_VERSION].contains(&of_device)
        || STANDARD_LABELS.contains(&of_device)
        || of_device.starts_with(APP_LABEL_PREFIX)
        || [SIGNED_OUT_PLATFORM, SIGNED_OUT_APP_VERSION].contains(&dimension)
        || [REGION, HOME_REGION, POLICY_VERSION, BACKEND, GATEWAY, NODE, NODE_RELEASE].contains(&dimension)
}

/// The dimensions that a snapshot has. The app's own labels come last, because clients can invent them.
pub fn present(snapshot: &Snapshot) -> Vec<String> {
    let labels = snapshot.groups.iter().chain(&snapshot.label_totals).flat_map(|group| group.labels.iter());
    let names: BTreeSet<_> = labels.map(|(name, _)| (name.contains(APP_LABEL_PREFIX), name)).collect();
    names.into_iter().filter(|(_, name)| ![COHORT, METHOD].contains(name)).map(|(_, name)| name.to_owned()).collect()
}

/// Such as `approver OS version`.
pub fn title(dimension: &str) -> String {
    let (name, label) = dimension.split_once('.').map_or((dimension, None), |(name, label)| (name, Some(label)));
    let words = name.split('_').map(|word| if word == "os" { "OS" } else { word });
    words.chain(label).collect::<Vec<_>>().join(" ")
}

/// The groups that match `filter`. History has a detail only in `label_totals`, apart from every other dimension.
pub(super) fn select<'a>(
    groups: &'a [UserGroup],
    label_totals: &'a [UserGroup],
    filter: &Filter,
    by: &[String],
) -> Vec<&'a UserGroup> {
    let has_detail = filter.iter().map(|(name, _)| name).chain(by).any(|name| is_detail(name));
    let source = if has_detail && !label_totals.is_empty() { label_totals } else { groups };
    let matches =
        |group: &&UserGroup| filter.iter().all(|(name, value)| group.labels.get(name) == Some(value.as_str()));
    source.iter().filter(matches).collect()
}
