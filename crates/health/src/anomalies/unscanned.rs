//! Finds a new release whose codes nobody scans. A code that no camera can read causes no loss.

use std::collections::BTreeMap;

use super::{Finding, GAIN_MIN};
use crate::outcome::Outcome;
use crate::snapshot::{Anomaly, Snapshot};
use crate::steps::labels::{APP_VERSION, OTHER, PLATFORM, UNKNOWN};
use crate::steps::{Labels, Step, UserGroup};

pub(super) const NOT_SCANNED: &str = "NOT_SCANNED";

/// Anyone can open codes, and so does a forgotten tab of an old release, so the result is only a notice.
pub(super) fn find(snapshot: &Snapshot) -> Vec<Finding> {
    let (now, past) = (by_release(&snapshot.groups), by_release(&snapshot.baseline.groups));
    let unscanned = now.iter().filter(|(release, [_, scans])| {
        *scans == 0 && past.get(release).is_none_or(|[_, scans]| *scans == 0) && ![OTHER, UNKNOWN].contains(&release.1)
    });
    let findings = unscanned.filter_map(|(&(platform, version), &[opens, _])| {
        let siblings = now.iter().filter(|(other, _)| other.0 == platform && other.1 != version);
        let [all_opens, all_scans] = siblings.fold([0.0; 2], |sum, (_, it)| [0, 1].map(|at| sum[at] + it[at] as f64));
        let expected_scans = (opens as f64 * all_scans / all_opens.max(all_scans).max(1.0)).min(all_scans);
        let anomaly = Anomaly::new(Step::Scan, NOT_SCANNED, Labels::from_iter([(APP_VERSION, version)]));
        let anomaly =
            Anomaly { outcome: Outcome::Other, platform: platform.to_owned(), count: opens, total: opens, ..anomaly };
        (expected_scans >= GAIN_MIN).then(|| anomaly.into())
    });
    findings.collect()
}

/// The codes opened and the scans attempted, by platform and app version.
fn by_release(groups: &[UserGroup]) -> BTreeMap<(&str, &str), [u64; 2]> {
    let mut releases = BTreeMap::<_, [u64; 2]>::new();
    for group in groups {
        let Some(release) = group.labels.get(PLATFORM).zip(group.labels.get(APP_VERSION)) else { continue };
        let [opens, scans] = releases.entry(release).or_default();
        *opens = opens.saturating_add(group.step(Step::Open).map_or(0, |count| count.succeeded));
        *scans = scans.saturating_add(group.step(Step::Scan).map_or(0, |count| count.attempts()));
    }
    releases
}
