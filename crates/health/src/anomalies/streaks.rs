//! Finds a step at which several users in a row have failed alike. With few users, that shows long before a rate does.

use std::collections::BTreeMap;

use super::Finding;
use crate::analysis::Analysis;
use crate::analysis::measure::{Kind, Measure};
use crate::faults::Severity;
use crate::outcome::sum;
use crate::snapshot::Anomaly;
use crate::steps::{GatewayRefusal, Journey, Labels, Loss, Step};

const USERS_MIN: f64 = 3.0;
/// The highest chance of the streak at a reason's highest normal rate, and at its usual one. Each user may start one.
const CHANCES_MAX: [f64; 2] = [1.1e-3, 1e-6];
/// Losses arrive in batches, so a busy service has short streaks all the time.
const WITHOUT_SUCCESS_MS_MIN: u64 = 15_000;
/// Any crawler causes these.
const NOT_OF_USERS: [GatewayRefusal; 2] = [GatewayRefusal::Tls, GatewayRefusal::Request];

/// `longest` is the window that knows the last success.
pub(super) fn find(window: &Analysis, longest: &Analysis) -> Vec<Finding> {
    let mut findings = Vec::new();
    for step in Journey::ALL.into_iter().flat_map(Journey::steps).copied() {
        let last_success_ms = longest.snapshot.last_success_ms(step);
        if window.snapshot.taken_at_ms.saturating_sub(last_success_ms) < WITHOUT_SUCCESS_MS_MIN {
            continue;
        }
        let mut by_reason = BTreeMap::<&str, Loss>::new();
        let losses = window.snapshot.counts(step).flat_map(|count| &count.losses);
        for loss in losses.filter(|loss| loss.first_ms > last_success_ms && loss.declined == 0) {
            by_reason.entry(&loss.reason).or_default().add(loss);
        }
        findings.extend(by_reason.into_iter().filter_map(|(reason, losses)| judge(window, step, reason, losses)));
    }
    findings
}

fn judge(window: &Analysis, step: Step, reason: &str, losses: Loss) -> Option<Finding> {
    let past = || window.snapshot.baseline.groups.iter().filter_map(|group| group.step(step));
    let lost = past().flat_map(|count| &count.losses).filter(|loss| loss.reason == reason).map(Loss::users);
    let usual = sum(lost) as f64 / sum(past().map(|count| count.attempts())).max(1) as f64;
    let rates = [Measure { step, kind: Kind::Lost }.normal_rate_max(reason), usual];
    let (users, _) = window.weights([&losses].into_iter()).split(&losses);
    let is_of_users = GatewayRefusal::from_name(reason).is_none_or(|refusal| !NOT_OF_USERS.contains(&refusal));
    let anomaly = Anomaly {
        count: losses.users(),
        total: losses.users(),
        severity: Severity::Warning,
        ..Anomaly::new(step, reason, Labels::default())
    };
    let is_unlikely = rates.into_iter().zip(CHANCES_MAX).all(|(rate, max)| libm::pow(rate, users) <= max);
    (is_of_users && users >= USERS_MIN && is_unlikely).then(|| Finding { losses, ..anomaly.into() })
}
