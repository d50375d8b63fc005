//! Finds waves of sign-outs. A sign-out is no failed attempt, so it is compared with the sessions in use.

use std::collections::{BTreeMap, BTreeSet};

use super::rates::rise_ms;
use super::{Finding, GAIN_MIN};
use crate::analysis::{Analysis, has_subsided, poisson_gain};
use crate::faults::{Difference, Severity};
use crate::outcome::sum;
use crate::snapshot::Anomaly;
use crate::steps::labels::{self, APP_VERSION, APPROVER_PREFIX, OPERATOR, OTHER, PLATFORM, UNKNOWN};
use crate::steps::{Labels, Loss, Step, UserGroup};

/// Fewest users in a wave.
const WAVE_MIN: f64 = 10.0;
/// A wave has at least this many times the usual users.
const WAVE_FACTOR: f64 = 1.5;
/// The shortest baseline from which a usual number is taken.
const PAST_SECONDS_MIN: u64 = 45;
/// Without an established baseline, sign-outs in this share of the sessions that were seen are a wave.
const UNFAMILIAR_SHARE: f64 = 0.25;
/// A label is named if it has this share of the excess.
const NAMED_SHARE_MIN: f64 = 0.7;
/// A wave is short by nature, so a shorter window does not show its end.
const RECOVERY_SECONDS_MIN: u32 = 60;
/// The most by which more links excuse more sign-outs. A wave itself causes links.
const LINK_GROWTH_MAX: f64 = 2.0;
/// An operator's sweep ends these sessions all at once.
const IDLE: &str = "COMPANION_IDLE";
const SIGNED_OUT_PREFIX: &str = "signed_out_";

pub(crate) fn find(window: &Analysis, shorter: &[&Analysis]) -> Vec<Finding> {
    let reasons = window.rows(Step::SignOut).flat_map(|(_, count)| &count.losses).map(|loss| loss.reason.as_str());
    let reasons: BTreeSet<_> = reasons.filter(|reason| *reason != IDLE).collect();
    reasons.into_iter().filter_map(|reason| wave(window, shorter, reason)).collect()
}

/// The links and the connected sessions, which follow the daily cycle. A session both renews a token and opens a watch.
fn activity(groups: &[UserGroup]) -> [f64; 2] {
    let succeeded = |step| sum(groups.iter().filter_map(|it| it.step(step)).map(|it| it.succeeded)) as f64;
    [succeeded(Step::Link), succeeded(Step::Connect) / 2.0]
}

fn sign_outs<'a>(groups: &'a [UserGroup], reason: &'a str) -> impl Iterator<Item = (&'a Labels, &'a Loss)> + Clone {
    let loss = move |group: &'a UserGroup| group.step(Step::SignOut)?.losses.iter().find(|loss| loss.reason == reason);
    groups.iter().filter_map(move |group| Some((&group.labels, loss(group)?)))
}

fn wave(window: &Analysis, shorter: &[&Analysis], reason: &str) -> Option<Finding> {
    let snapshot = &window.snapshot;
    let past = &snapshot.baseline;
    let now = sign_outs(&snapshot.groups, reason);
    let mut weights = window.weights(now.clone().map(|(_, loss)| loss));
    // Without links there is no telling a shared proxy from a single user. Sign-outs at least need a session.
    weights.set_aside.take_if(|_| window.links() == 0);
    let [links, connections] = activity(&snapshot.groups);
    let [past_links, past_connections] = activity(&past.groups);
    let (active, was_active) = (links + connections, past_links + past_connections);
    let length = f64::from(snapshot.window_seconds) / past.seconds.max(1) as f64;
    let link_growth = links / past_links.max(1.0);
    // The window may lie between two waves of renewals.
    let growth = if past_connections > 0.0 {
        (active / was_active).max(link_growth.min(LINK_GROWTH_MAX * length))
    } else {
        link_growth
    };
    let has_past = past.seconds >= PAST_SECONDS_MIN && !past.groups.is_empty();
    let scale = length.max(growth);
    let usual = |loss: &Loss| if has_past { scale * loss.users() as f64 } else { 0.0 };
    let count: f64 = now.clone().map(|(_, loss)| weights.split(loss).0).sum();
    let expected: f64 = sign_outs(&past.groups, reason).map(|(_, loss)| usual(loss)).sum();
    // A short past may have missed a few by chance.
    let highest = WAVE_FACTOR * expected + 1.0 + 2.0 * scale;
    let exceeds_past = count > highest && poisson_gain(count, highest) >= GAIN_MIN;
    let is_large = count >= UNFAMILIAR_SHARE * active.max(was_active) && snapshot.window_seconds >= 300;
    let is_high = (has_past && exceeds_past) || (!past.is_established() && is_large);
    let has_ended = shorter.iter().any(|recent| {
        let scale = activity(&recent.snapshot.groups).iter().sum::<f64>() / active.max(1.0);
        let recent = &recent.snapshot;
        let now = sum(sign_outs(&recent.groups, reason).map(|(_, loss)| loss.users())) as f64;
        recent.window_seconds >= RECOVERY_SECONDS_MIN && has_subsided(now, scale * count, scale * expected.min(count))
    });
    if count < WAVE_MIN || has_ended || (!is_high && past.is_established()) {
        return None;
    }
    // A short past may already have the wave. Then only siblings can show it.
    let expected = if is_high { expected } else { 0.0 };
    let mut shares = BTreeMap::<(&str, &str), f64>::new();
    let before = sign_outs(&past.groups, reason).chain(sign_outs(&past.label_totals, reason)).filter(|_| is_high);
    let counted = now.clone().map(|(labels, loss)| (labels, weights.split(loss).0));
    for (labels, users) in counted.chain(before.map(|(labels, loss)| (labels, -usual(loss)))) {
        labels.iter().for_each(|label| *shares.entry(label).or_default() += users / (count - expected).max(1.0));
    }
    shares.retain(|(_, value), share| *share >= NAMED_SHARE_MIN && ![OTHER, UNKNOWN].contains(value));
    let suspects =
        shares.into_iter().map(|(label, share)| (label, share.min(1.0), share_in_use(window, reason, label)));
    let suspects: Vec<_> = suspects.collect();
    if !is_high && !suspects.iter().any(|suspect| stands_out(suspect, count, window.links() as f64)) {
        return None;
    }
    let culprit = culprit(&suspects, reason);
    let platform = culprit.filter(|(dimension, _)| dimension.ends_with(APP_VERSION)).and_then(|(dimension, value)| {
        let (labels, _) = now.clone().filter(|it| it.0.get(dimension) == Some(value)).max_by_key(|it| it.1.count)?;
        labels.get(&dimension.replace(APP_VERSION, PLATFORM))
    });
    let mut losses = Loss::default();
    now.for_each(|(_, loss)| losses.add(loss));
    losses.first_ms = losses.first_ms.max(rise_ms(snapshot, Step::SignOut));
    let anomaly = Anomaly {
        platform: platform.unwrap_or_default().to_owned(),
        count: losses.count,
        expected: expected as u64,
        severity: Severity::Critical,
        ..Anomaly::new(Step::SignOut, reason, Labels::from_iter(culprit))
    };
    Some(Finding { losses, differences: Difference::largest(suspects.into_iter()), ..anomaly.into() })
}

/// Whether the devices with a label end half as many sessions as they link, and far more than their siblings do. The
/// users of different platforms have different habits, so they are no siblings.
fn stands_out(&((dimension, _), share, in_use): &((&str, &str), f64, f64), sign_outs: f64, links: f64) -> bool {
    let has_siblings = dimension == APP_VERSION || dimension.starts_with(labels::APP_LABEL_PREFIX);
    let own = share * sign_outs;
    let gain = poisson_gain(own, in_use * sign_outs) + poisson_gain(sign_outs - own, (1.0 - in_use) * sign_outs);
    has_siblings && share > in_use && (WAVE_MIN..=2.0 * own).contains(&(in_use * links)) && gain >= GAIN_MIN
}

/// Whether the device that acts is usually the one that approved the link.
fn is_by_approver(reason: &str) -> bool {
    !["SELF_LOGOUT", "USER_UNLINKED_FROM_SIBLING"].contains(&reason)
}

/// The share of recent links whose device in the same role has this label.
fn share_in_use(window: &Analysis, reason: &str, (dimension, value): (&str, &str)) -> f64 {
    let dimension = match dimension.strip_prefix(SIGNED_OUT_PREFIX) {
        Some(of_companion) => of_companion.to_owned(),
        None if dimension == labels::BACKEND || value == OPERATOR => return 0.0,
        None if is_by_approver(reason) => format!("{APPROVER_PREFIX}{dimension}"),
        None => dimension.to_owned(),
    };
    let links = window
        .snapshot
        .groups
        .iter()
        .filter_map(|it| Some((it.labels.get(&dimension)?, it.step(Step::Link)?.succeeded)));
    let own = sum(links.clone().filter(|(other, _)| *other == value).map(|(_, count)| count));
    // Without links, every label counts as one that all devices have.
    (own as f64 + 0.01) / (sum(links.map(|(_, count)| count)) as f64 + 0.01)
}

/// The label whose share of the wave is furthest above its share of all devices. Some labels have a head start.
fn culprit<'a>(suspects: &[((&'a str, &'a str), f64, f64)], reason: &str) -> Option<(&'a str, &'a str)> {
    let scored = suspects.iter().filter_map(|&(label @ (dimension, _), share, in_use)| {
        let is_of_victim = dimension.starts_with(SIGNED_OUT_PREFIX);
        let head_start = match dimension {
            // The phone that replaces a session does what its owner asked for.
            _ if reason == "REPLACED_BY_LINK" && !is_of_victim => return None,
            labels::BACKEND | APP_VERSION => 0.04,
            PLATFORM => 0.03,
            labels::SIGNED_OUT_APP_VERSION => 0.02,
            labels::SIGNED_OUT_PLATFORM => 0.01,
            _ => -0.1,
        };
        // A label that misses a part of the wave explains it less well.
        Some((label, share * share - in_use + head_start)).filter(|(_, score)| *score > 0.0)
    });
    scored.max_by(|a, b| a.1.total_cmp(&b.1)).map(|(label, _)| label)
}
