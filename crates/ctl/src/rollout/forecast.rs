//! Estimates from recent traffic how many devices a policy would refuse.

use std::collections::BTreeMap;

use kindred_core::linking::missed_minimum;
use kindred_health::funnel::Segment;
use kindred_health::guardrail::REFUSED_SHARE_MAX;
use kindred_health::outcome::{Outcome, sum};
use kindred_health::snapshot::Stage;
use kindred_process::output::thousands;
use kindred_process::text::escaped;
use kindred_wire::pb::admin::v1::LinkingPolicy;
use serde::Serialize;

/// Most apps that the text names.
const APPS_MAX: usize = 5;

/// Of the last hour's requests for a ticket.
#[derive(Debug, Default, PartialEq, Serialize)]
pub(super) struct Forecast {
    requests: u64,
    refused: u64,
    /// The most refused first.
    apps: Vec<RefusedApp>,
    /// The platforms on which more than the guardrail's limit would be refused.
    mostly_refused: Vec<String>,
}

#[derive(Debug, PartialEq, Serialize)]
struct RefusedApp {
    platform: String,
    app_version: String,
    refused: u64,
}

impl Forecast {
    pub(super) fn new(policy: &LinkingPolicy, segments: &[Segment]) -> Self {
        let mut apps = BTreeMap::<_, u64>::new();
        let mut platforms = BTreeMap::<_, (u64, u64)>::new();
        for segment in segments {
            let not_opened = Outcome::LinkFailed.reasons(segment).filter(|it| it.stage == Stage::Open);
            let requests = sum(not_opened.map(|it| it.count).chain([segment.opened]));
            let refused = refused(policy, segment, requests);
            *apps.entry((&segment.platform, &segment.app_version)).or_default() += refused;
            let platform = platforms.entry(&segment.platform).or_default();
            *platform = (platform.0 + refused, platform.1 + requests);
        }
        let apps = apps.into_iter().filter(|(_, refused)| *refused > 0).map(|((platform, version), refused)| {
            RefusedApp { platform: platform.clone(), app_version: version.clone(), refused }
        });
        let mut apps: Vec<_> = apps.collect();
        apps.sort_by_key(|app| std::cmp::Reverse(app.refused));
        let most = platforms.iter().filter(|(_, (refused, of))| *refused as f64 > REFUSED_SHARE_MAX * *of as f64);
        Self {
            requests: sum(platforms.values().map(|counts| counts.1)),
            refused: sum(platforms.values().map(|counts| counts.0)),
            mostly_refused: most.map(|(platform, _)| (*platform).clone()).collect(),
            apps,
        }
    }

    pub(super) fn describe(&self) -> String {
        if self.requests == 0 {
            return "No ticket was requested in the last hour, so the share of refusals is unknown.\n".to_owned();
        }
        let share = 100.0 * self.refused as f64 / self.requests as f64;
        let [refused, requests] = [self.refused, self.requests].map(thousands);
        let mut text =
            format!("The policy would refuse {refused} of the last hour's {requests} ticket requests ({share:.1}%).\n");
        for RefusedApp { platform, app_version, refused } in self.apps.iter().take(APPS_MAX) {
            text += &format!("  {} {}: {}\n", escaped(platform), escaped(app_version), thousands(*refused));
        }
        if !self.mostly_refused.is_empty() {
            let platforms = escaped(&self.mostly_refused.join(", "));
            text += &format!("Warning: that is most devices on {platforms}. Check min_app_versions and methods.\n");
        }
        text
    }
}

fn refused(policy: &LinkingPolicy, segment: &Segment, requests: u64) -> u64 {
    if missed_minimum(&policy.min_app_versions, &segment.platform, &segment.app_version).is_some() {
        return requests;
    }
    let by_method = [("qr", segment.opened.saturating_sub(segment.opened_by_code)), ("code", segment.opened_by_code)];
    let is_allowed = |method: &str| policy.methods.is_empty() || policy.methods.iter().any(|it| it == method);
    sum(by_method.into_iter().filter(|(method, _)| !is_allowed(method)).map(|(_, opened)| opened))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn outdated_apps_and_forbidden_methods_are_counted_once() {
        let segment = |platform: &str, version: &str, opened, opened_by_code| {
            let platform = platform.to_owned();
            let app_version = version.to_owned();
            Segment { platform, app_version, opened, opened_by_code, ..Segment::default() }
        };
        let segments = [segment("web", "2.0", 60, 10), segment("web", "2.1", 20, 5), segment("mac", "1.0", 20, 1)];
        let min_app_versions = [("Web".to_owned(), "2.1".to_owned())].into();
        let policy = LinkingPolicy { min_app_versions, methods: vec!["qr".into()], ..LinkingPolicy::default() };
        let forecast = Forecast::new(&policy, &segments);
        assert_eq!((forecast.refused, forecast.requests, &forecast.mostly_refused), (66, 100, &vec!["web".to_owned()]));
        assert!(!Forecast::new(&LinkingPolicy::default(), &segments).describe().contains("Warning"));
    }
}
