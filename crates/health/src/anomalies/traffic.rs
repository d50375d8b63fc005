//! Finds users who have stopped arriving. A broken app or network may send nothing that could be counted as a loss.

use std::collections::BTreeMap;

use super::{Finding, GAIN_MIN};
use crate::analysis::group::Group;
use crate::analysis::{Analysis, poisson_gain};
use crate::faults::Severity;
use crate::outcome::Outcome;
use crate::snapshot::{Anomaly, SessionEvent, Snapshot};
use crate::steps::labels::{APP_VERSION, APPROVER_PREFIX, HOME_REGION, PLATFORM};
use crate::steps::{Labels, Step};

/// Codes are opened as before, but no longer scanned.
pub(super) const NOT_SCANNED: &str = "NOT_SCANNED";
/// One group neither opens nor scans, while the others go on.
pub(super) const NO_TRAFFIC: &str = "NO_TRAFFIC";

/// A group has stopped if no more than this share of its expected scans arrives.
const SCANS_LEFT_MAX: f64 = 0.25;
/// Traffic goes on if this share of it arrives.
const STEADY_SHARE: f64 = 0.65;
/// The log-likelihood with which all scans together must have fallen. Otherwise users have only changed groups.
pub(super) const FALL_GAIN_MIN: f64 = 3.0;
/// The window for which renewals are expected.
const RENEWAL_WINDOW_SECONDS: u32 = 900;

/// A count in the recent window, and what was expected of it.
#[derive(Clone, Copy, Default)]
pub(super) struct Level {
    pub now: f64,
    pub expected: f64,
}

impl Level {
    fn is_steady(self) -> bool {
        self.now >= (STEADY_SHARE * self.expected).max(10.0)
    }

    pub(super) fn has_stopped(self, gain_min: f64) -> bool {
        self.now <= SCANS_LEFT_MAX * self.expected && self.fall_gain() >= gain_min
    }

    fn fall_gain(self) -> f64 {
        if self.now < self.expected { poisson_gain(self.now, self.expected) } else { 0.0 }
    }
}

/// Compares the scans of the `recent` window with the rest of the `longer` one. Only scans prove that there are users,
/// so neither a spike of unscanned codes nor a night in which everything falls together is a finding.
pub(super) fn missing_scans(recent: &Analysis, longer: &Analysis) -> Option<Finding> {
    let scale = time_scale(&recent.snapshot, &longer.snapshot)?;
    let [opens, scans] = [Step::Open, Step::Scan].map(|step| levels(recent, longer, step, scale));
    let all_opens = opens.get(&Group::default()).copied().unwrap_or_default();
    let all = *scans.get(&Group::default()).filter(|all| all.fall_gain() >= FALL_GAIN_MIN)?;
    let missing = all.expected - all.now;
    let scans_per_open = all.expected / all_opens.expected.max(all.expected);
    let candidates = opens.keys().chain(scans.keys()).filter(|group| !group.is_placeholder()).filter_map(|group| {
        let dimension = longer.names.label(group).0;
        let is_known_later = dimension.starts_with(APPROVER_PREFIX) || dimension == HOME_REGION;
        let own_opens = opens.get(group).copied().unwrap_or_default();
        let mut own = scans.get(group).copied().unwrap_or_default();
        let others = Level { now: all.now - own.now, expected: all.expected - own.expected };
        // A new release has no past, but its codes should be scanned as often as the others' were.
        own.expected = own.expected.max(missing.min(own_opens.now * scans_per_open));
        let other_codes = Level { now: others.now, expected: (all_opens.now - own_opens.now) * scans_per_open };
        let is_opening = match is_known_later {
            true => all_opens.is_steady() && all_opens.expected - all_opens.now < missing / 3.0 && others.is_steady(),
            false => own_opens.is_steady() && (group.rank() == 0 || other_codes.is_steady()),
        };
        (own.has_stopped(GAIN_MIN) && own.expected >= missing / 2.0 && (is_opening || others.is_steady()))
            .then_some((group, own, is_opening))
    });
    let score = |(group, own, is_opening): &(&Group, Level, bool)| {
        (own.fall_gain() as u64, *is_opening, std::cmp::Reverse(group.dimension().map(|dimension| dimension.0)))
    };
    let (group, own, is_opening) = candidates.max_by_key(score)?;
    let (reason, severity) = if is_opening { (NOT_SCANNED, Severity::Warning) } else { (NO_TRAFFIC, Severity::Notice) };
    Some(shortfall(
        own,
        Anomaly { outcome: Outcome::Other, severity, ..Anomaly::new(Step::Scan, reason, longer.names.labels(group)) },
    ))
}

/// The length of the recent window over that of the steady traffic before it. `None` if there was no such traffic.
fn time_scale(recent: &Snapshot, longer: &Snapshot) -> Option<f64> {
    let earlier = longer.step_series.iter().filter(|interval| interval.age_seconds > recent.window_seconds);
    let ages: Vec<_> =
        earlier.filter(|it| it.steps.iter().any(|total| total.step == Step::Scan)).map(|it| it.age_seconds).collect();
    let interval_seconds = longer.series.iter().rev().nth(1)?.age_seconds.max(1);
    let seconds = ages.first()? - recent.window_seconds;
    let is_steady = ages.len() >= 5 && ages.len() as f64 >= STEADY_SHARE * f64::from(seconds / interval_seconds);
    (is_steady && recent.nodes_missing.is_empty()).then(|| f64::from(recent.window_seconds) / f64::from(seconds))
}

/// The attempts at a step for each single label, and for the whole service.
fn levels(recent: &Analysis, longer: &Analysis, step: Step, scale: f64) -> BTreeMap<Group, Level> {
    let is_sampled = longer.rows(step).any(|(key, _)| !key.has_details());
    let mut levels = BTreeMap::<Group, Level>::new();
    let recent =
        recent.snapshot.groups.iter().filter_map(|it| Some((it.step(step)?, longer.names.key(&it.labels), true)));
    for (count, key, is_recent) in longer.rows(step).map(|(key, count)| (count, key, false)).chain(recent) {
        let key = if is_sampled { key.without_details() } else { key };
        let attempts = if step == Step::Open { count.succeeded } else { count.attempts() } as f64;
        for label in key.dimensions().map(|it| key.project(&[it])).chain([Group::default()]) {
            let level = levels.entry(label).or_default();
            level.now += if is_recent { attempts } else { 0.0 };
            level.expected += scale * if is_recent { -attempts } else { attempts };
        }
    }
    levels
}

/// Users move between versions all the time, so only a platform's total can show that sessions have stopped.
pub(super) fn stopped_renewals(snapshot: &Snapshot) -> Vec<Finding> {
    if snapshot.window_seconds != RENEWAL_WINDOW_SECONDS || !snapshot.nodes_missing.is_empty() {
        return Vec::new();
    }
    let mut platforms = BTreeMap::<&str, BTreeMap<&str, Level>>::new();
    let renewed = snapshot.sessions.iter().filter(|count| count.event == SessionEvent::Renewed).map(|it| (it, false));
    for (it, is_expected) in renewed.chain(snapshot.baseline.expected_renewals.iter().map(|it| (it, true))) {
        let level = platforms.entry(&it.platform).or_default().entry(&it.app_version).or_default();
        *(if is_expected { &mut level.expected } else { &mut level.now }) += it.count as f64;
    }
    let judge = |(platform, versions): (&str, BTreeMap<&str, Level>)| {
        let all = Level {
            now: versions.values().map(|it| it.now).sum(),
            expected: versions.values().map(|it| it.expected).sum(),
        };
        if all.now > STEADY_SHARE * all.expected || all.fall_gain() < GAIN_MIN {
            return None;
        }
        let version = versions.iter().find(|(version, own)| {
            own.expected - own.now >= 0.7 * (all.expected - all.now) && **version != crate::recorder::UNKNOWN
        });
        let (label, platform) =
            version.map_or(((PLATFORM, platform), ""), |(version, _)| ((APP_VERSION, *version), platform));
        let anomaly = Anomaly::new(Step::Connect, "", Labels::from_iter([label]));
        Some(shortfall(all, Anomaly { outcome: Outcome::RenewalStopped, platform: platform.to_owned(), ..anomaly }))
    };
    platforms.into_iter().filter_map(judge).collect()
}

pub(super) fn shortfall(level: Level, anomaly: Anomaly) -> Finding {
    Anomaly { count: (level.expected - level.now) as u64, total: level.expected as u64, ..anomaly }.into()
}
