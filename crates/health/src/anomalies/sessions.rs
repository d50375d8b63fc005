//! Finds waves of sign-outs and of refused renewals, and sessions that have stopped renewing.

use std::collections::{BTreeMap, BTreeSet};

use super::GAIN_MIN;
use crate::analysis::{Analysis, has_subsided, poisson_gain};
use crate::outcome::{Outcome, sum};
use crate::snapshot::{Anomaly, Segment, SessionCount, SessionEvent, Snapshot};
use crate::sources::to_set_aside;

/// Fewest events in a wave.
const WAVE_MIN: f64 = 10.0;
/// A wave has at least this many times the usual events.
const WAVE_FACTOR: f64 = 1.5;
/// The shortest baseline from which a usual number of events is taken.
const PAST_SECONDS_MIN: u64 = 300;
/// Without an established baseline, events in this share of the sessions that were seen are a wave.
const UNFAMILIAR_SHARE: f64 = 0.25;
/// Sessions have stopped renewing if no more than this share of the expected renewals arrives.
const RENEWALS_LEFT_MAX: f64 = 0.65;
/// An app is named if it has this share of the excess.
const APP_SHARE_MIN: f64 = 0.7;
/// The window for which renewals are expected.
const RENEWAL_WINDOW_SECONDS: u32 = 900;
/// A wave is short by nature, so a shorter window does not show its end.
const RECOVERY_SECONDS_MIN: u32 = 60;
/// An operator's sweep ends these sessions all at once.
const IDLE: &str = "COMPANION_IDLE";

/// The observed and the expected events, by platform and app version.
type ByApp<'a> = BTreeMap<(&'a str, &'a str), (f64, f64)>;

pub(crate) fn detect(window: &Analysis, shorter: &[&Analysis]) -> Vec<Anomaly> {
    let snapshot = &window.snapshot;
    let kinds = snapshot.sessions.iter().filter(|it| it.event != SessionEvent::Renewed && it.reason != IDLE);
    let kinds: BTreeSet<_> = kinds.map(|count| (count.event, count.reason.as_str())).collect();
    let waves = kinds.into_iter().filter_map(|(event, reason)| wave(window, shorter, event, reason));
    waves.chain(stopped(snapshot)).collect()
}

/// Follows the number of sessions that are in use, and so the daily cycle.
fn activity(segments: &[Segment], sessions: &[SessionCount]) -> f64 {
    let renewals = sessions.iter().filter(|count| count.event == SessionEvent::Renewed).map(|count| count.count);
    sum(segments.iter().map(|segment| segment.linked).chain(renewals)) as f64
}

fn wave(window: &Analysis, shorter: &[&Analysis], event: SessionEvent, reason: &str) -> Option<Anomaly> {
    let snapshot = &window.snapshot;
    let past = &window.snapshot.baseline;
    let is_kind = |count: &&SessionCount| count.event == event && count.reason == reason;
    let counts = || snapshot.sessions.iter().filter(is_kind);
    // Without links there is no telling a shared proxy from a single user. Sign-outs at least need a session.
    let set_aside = to_set_aside(counts().map(|count| &count.sources), window.links(), &snapshot.link_sources)
        .filter(|_| window.links() > 0 || event != SessionEvent::SignedOut);
    let active = activity(&snapshot.segments, &snapshot.sessions);
    let was_active = activity(&past.segments, &past.sessions);
    let scale = (f64::from(snapshot.window_seconds) / past.seconds.max(1) as f64).max(active / was_active.max(1.0));
    let mut apps = ByApp::new();
    for it in counts() {
        apps.entry((&it.platform, &it.app_version)).or_default().0 +=
            it.count.saturating_sub(it.sources.count(set_aside)) as f64;
    }
    let has_past = past.seconds >= PAST_SECONDS_MIN;
    for it in past.sessions.iter().filter(is_kind).filter(|_| has_past) {
        apps.entry((&it.platform, &it.app_version)).or_default().1 += scale * it.count as f64;
    }
    let (count, expected) = totals(&apps);
    let exceeds_past = count > WAVE_FACTOR * expected && poisson_gain(count, WAVE_FACTOR * expected + 1.0) >= GAIN_MIN;
    let is_large = count >= UNFAMILIAR_SHARE * active.max(was_active) && snapshot.window_seconds >= 300;
    let is_wave = count >= WAVE_MIN && ((has_past && exceeds_past) || (!past.is_established() && is_large));
    let has_ended = shorter.iter().map(|it| &it.snapshot).any(|recent| {
        let scale = activity(&recent.segments, &recent.sessions) / active.max(1.0);
        let now = sum(recent.sessions.iter().filter(is_kind).map(|count| count.count)) as f64;
        recent.window_seconds >= RECOVERY_SECONDS_MIN && has_subsided(now, scale * count, scale * expected.min(count))
    });
    let outcome = if event == SessionEvent::SignedOut { Outcome::SignedOut } else { Outcome::RenewalRefused };
    (is_wave && !has_ended).then(|| Anomaly {
        outcome,
        reason: reason.to_owned(),
        count: sum(counts().map(|count| count.count)),
        expected: expected as u64,
        window_seconds: snapshot.window_seconds,
        ..culprit(&apps, 1.0)
    })
}

/// Users move between versions all the time, so only a platform's total can show that sessions have stopped.
fn stopped(snapshot: &Snapshot) -> Vec<Anomaly> {
    if snapshot.window_seconds != RENEWAL_WINDOW_SECONDS || !snapshot.nodes_missing.is_empty() {
        return Vec::new();
    }
    let mut platforms = BTreeMap::<&str, ByApp<'_>>::new();
    let renewed = snapshot.sessions.iter().filter(|count| count.event == SessionEvent::Renewed).map(|it| (it, false));
    for (it, is_expected) in renewed.chain(snapshot.baseline.expected_renewals.iter().map(|it| (it, true))) {
        let counts = platforms.entry(&it.platform).or_default().entry((&it.platform, &it.app_version)).or_default();
        *(if is_expected { &mut counts.1 } else { &mut counts.0 }) += it.count as f64;
    }
    let judge = |apps: ByApp<'_>| {
        let (count, expected) = totals(&apps);
        (count <= RENEWALS_LEFT_MAX * expected && poisson_gain(count, expected) >= GAIN_MIN).then(|| Anomaly {
            outcome: Outcome::RenewalStopped,
            count: (expected - count) as u64,
            total: expected as u64,
            window_seconds: snapshot.window_seconds,
            ..culprit(&apps, -1.0)
        })
    };
    platforms.into_values().filter_map(judge).collect()
}

fn totals(apps: &ByApp<'_>) -> (f64, f64) {
    apps.values().fold((0.0, 0.0), |sum, counts| (sum.0 + counts.0, sum.1 + counts.1))
}

/// Names the app version or else the platform that has most of the excess, or of the deficit if `sign` is -1.
fn culprit(apps: &ByApp<'_>, sign: f64) -> Anomaly {
    let excess = |selects: &dyn Fn(&(&str, &str)) -> bool| -> f64 {
        apps.iter().filter(|(app, _)| selects(app)).map(|(_, (count, expected))| sign * (count - expected)).sum()
    };
    let most = APP_SHARE_MIN * excess(&|_| true);
    let named = |dimension: &str, value: &str, platform: &str| Anomaly {
        dimension: dimension.to_owned(),
        value: value.to_owned(),
        platform: platform.to_owned(),
        ..Anomaly::default()
    };
    let worst = apps.keys().map(|app| (app, excess(&|it| it == app))).max_by(|a, b| a.1.total_cmp(&b.1));
    match worst {
        Some(((platform, version), own)) if own >= most && *version != crate::recorder::UNKNOWN => {
            named("app_version", version, platform)
        }
        Some(((platform, _), _)) if excess(&|it| it.0 == *platform) >= most => named("platform", platform, ""),
        _ => named("all", "", ""),
    }
}
