//! Finds a release of the phone app whose users sign in and connect, but do not scan. A scanner that reads no code
//! sends nothing, and a new release has no earlier scans that could stop.

use std::collections::BTreeMap;

use super::Finding;
use super::traffic::{Level, NOT_SCANNED, shortfall};
use crate::analysis::Analysis;
use crate::faults::Severity;
use crate::outcome::Outcome;
use crate::recorder::{OTHER, UNKNOWN};
use crate::snapshot::Anomaly;
use crate::steps::labels::{APP_VERSION, APPROVER_APP_VERSION, APPROVER_PLATFORM, PLATFORM};
use crate::steps::{Labels, Step, UserGroup};

/// The weight, in scans, of the assumption that a release scans as often as its siblings.
const PRIOR_SCANS: f64 = 2.0;

/// A platform and an app version.
type Release<'a> = (&'a str, &'a str);

#[derive(Clone, Copy, Default)]
struct Usage {
    scans: f64,
    connections: f64,
}

pub(super) fn idle_release(window: &Analysis, shorter: &[&Analysis], gain_min: f64) -> Option<Finding> {
    // Only the past shows whether an old release could ever scan.
    let past = Some(levels(&window.snapshot.baseline.groups)).filter(|past| !past.is_empty())?;
    let latest = shorter.iter().find(|it| it.snapshot.window_seconds >= 60).map(|it| levels(&it.snapshot.groups));
    let is_still_idle = |release: &Release<'_>| {
        latest.as_ref().is_none_or(|latest| latest.get(release).is_some_and(|level| level.has_stopped(0.0)))
    };
    let adjusted = levels(&window.snapshot.groups).into_iter().map(|(release, level)| {
        let usual = past.get(&release).copied().unwrap_or_default();
        let habit = (usual.now + PRIOR_SCANS) / (usual.expected + PRIOR_SCANS);
        (release, Level { expected: level.expected * habit.min(1.0), ..level })
    });
    let idle = adjusted.filter(|(release, level)| level.has_stopped(gain_min) && is_still_idle(release));
    let ((platform, version), level) = idle.max_by(|a, b| a.1.expected.total_cmp(&b.1.expected))?;
    let anomaly = Anomaly {
        outcome: Outcome::Other,
        severity: Severity::Warning,
        platform: platform.to_owned(),
        ..Anomaly::new(Step::Scan, NOT_SCANNED, Labels::from_iter([(APPROVER_APP_VERSION, version)]))
    };
    Some(shortfall(level, anomaly))
}

/// The scans of each release in use, and its part of its platform's scans if all releases scanned alike.
fn levels(groups: &[UserGroup]) -> BTreeMap<Release<'_>, Level> {
    let mut releases = BTreeMap::<Release<'_>, Usage>::new();
    for group in groups {
        let release = |platform, version| group.labels.get(platform).zip(group.labels.get(version));
        for count in &group.steps {
            match count.step {
                Step::Scan => release(APPROVER_PLATFORM, APPROVER_APP_VERSION)
                    .into_iter()
                    .for_each(|it| releases.entry(it).or_default().scans += count.attempts() as f64),
                Step::SignIn | Step::Connect => release(PLATFORM, APP_VERSION)
                    .into_iter()
                    .for_each(|it| releases.entry(it).or_default().connections += count.succeeded as f64),
                _ => {}
            }
        }
    }
    releases.retain(|(_, version), usage| usage.connections > 0.0 && ![OTHER, UNKNOWN].contains(version));
    let mut platforms = BTreeMap::<&str, Usage>::new();
    for ((platform, _), usage) in &releases {
        let all = platforms.entry(platform).or_default();
        all.scans += usage.scans;
        all.connections += usage.connections;
    }
    let levels = releases.into_iter().map(|(release, own)| {
        let all = platforms[release.0];
        (release, Level { now: own.scans, expected: all.scans * own.connections / all.connections })
    });
    levels.collect()
}
