//! Gateways and clocks, for `kindred ctl status` and the console. Their findings are notices, because a rolling restart
//! of the nodes must not wait for a gateway.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use kindred_process::output::duration;
use kindred_wire::pb::status::v1 as pb;
use serde::{Deserialize, Serialize};

use super::{Finding, Level};
use crate::topology::named;

/// The least clock offset that is a finding. DPoP nonces tolerate 5 s.
const CLOCK_OFFSET_MS_MIN: u64 = 2_000;
/// A smaller offset is not shown.
pub(super) const IN_STEP_MS: u64 = 100;
const RECENT_MS: u64 = 300_000;

#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Gateway {
    pub name: String,
    pub instance: String,
    /// `live`, `stopped`, `missing` or `silent`.
    pub state: String,
    pub release: String,
    pub region: String,
    pub node: String,
    pub started_ms: u64,
    pub silent_ms: u64,
    pub clock_offset_ms: i64,
    pub connections: u64,
    /// The most frequent first.
    pub refusals: Vec<Refusal>,
    pub certificates: Vec<Certificate>,
    pub settings: BTreeMap<String, String>,
    pub differences: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Refusal {
    pub reason: String,
    /// Since the gateway's start.
    pub count: u64,
    pub age_ms: u64,
    pub latest: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Certificate {
    pub purpose: String,
    pub expires_ms: u64,
    pub expiring: bool,
}

impl Gateway {
    /// Those that need attention come first, and those that have stopped last.
    pub fn all(list: &pb::ListGatewaysReply) -> Vec<Self> {
        let mut all: Vec<_> = list.gateways.iter().map(Self::new).collect();
        all.sort_by_key(|it| (it.is_stopped(), it.is_live(), it.differences.is_empty()));
        all
    }

    fn new(standing: &pb::GatewayStanding) -> Self {
        let mut report = standing.report.clone().unwrap_or_default();
        report.refusals.sort_by_key(|it| Reverse(it.count));
        let refusals = report.refusals.into_iter().map(|it| Refusal {
            reason: it.reason,
            count: it.count,
            age_ms: it.age_ms.saturating_add(standing.silent_ms),
            latest: it.latest,
        });
        let certificates = report.certificates.into_iter();
        let certificates = certificates.map(|it| Certificate {
            purpose: it.purpose,
            expires_ms: it.expires_ms,
            expiring: it.is_expiring,
        });
        Self {
            name: report.name,
            instance: format!("{:016x}", report.instance),
            state: match standing.state() {
                pb::GatewayState::Live => "live",
                pb::GatewayState::Stopped => "stopped",
                pb::GatewayState::Missing => "missing",
                pb::GatewayState::Unspecified => "silent",
            }
            .to_owned(),
            release: report.release,
            region: report.region,
            node: standing.node.clone(),
            started_ms: report.started_ms,
            silent_ms: standing.silent_ms,
            clock_offset_ms: report.clock_offset_ms,
            connections: report.connections,
            refusals: refusals.collect(),
            certificates: certificates.collect(),
            settings: report.settings.into_iter().map(|it| (it.name, it.value)).collect(),
            differences: standing.differences.clone(),
        }
    }

    pub fn is_live(&self) -> bool {
        self.state == "live"
    }

    pub fn is_stopped(&self) -> bool {
        self.state == "stopped"
    }

    /// The reasons that have occurred in the last five minutes.
    pub fn recent_refusals(&self) -> impl Iterator<Item = &Refusal> {
        self.refusals.iter().filter(|refusal| refusal.age_ms < RECENT_MS)
    }

    pub fn first_expiry(&self) -> Option<&Certificate> {
        self.certificates.iter().min_by_key(|certificate| certificate.expires_ms)
    }
}

impl Refusal {
    /// `login audience` for GATEWAY_LOGIN_AUDIENCE.
    pub fn short_reason(&self) -> String {
        self.reason.trim_start_matches("GATEWAY_").replace('_', " ").to_lowercase()
    }
}

/// `in step`, `300 ms ahead` or `4 min 20 s behind`.
pub fn clock_offset(offset_ms: i64) -> String {
    match offset_ms.unsigned_abs() {
        0..IN_STEP_MS => "in step".to_owned(),
        ms => format!("{} {}", duration(ms), if offset_ms > 0 { "ahead" } else { "behind" }),
    }
}

pub fn findings(list: &pb::ListGatewaysReply) -> Vec<Finding> {
    let all = Gateway::all(list);
    let rule = |kind: &'static str, text: &str, next_step: &str, applies: &dyn Fn(&Gateway) -> bool| {
        let names: BTreeSet<_> = all.iter().filter(|it| applies(it)).map(|it| &it.name).collect();
        let names = Vec::from_iter(names);
        let message = format!("{text}: {}", named("gateway", &names));
        (!names.is_empty()).then(|| Finding::new(kind, Level::Healthy, message, next_step))
    };
    let differences: BTreeSet<_> = all.iter().flat_map(|it| &it.differences).map(String::as_str).collect();
    let findings = [
        rule(
            "gateway_missing",
            "missing without a clean stop",
            "Start it, or check its log and its route to the nodes. It is forgotten after an hour.",
            &|it| it.state == "missing",
        ),
        rule(
            "gateway_silent",
            "silent, perhaps because of a node",
            "Start or upgrade the nodes in its --address, and check that it runs.",
            &|it| it.state == "silent",
        ),
        rule(
            "gateways_differ",
            &format!("another value of {}", Vec::from_iter(differences).join(", ")),
            "Give the gateways of a region the same values. `kindred ctl status --output json` shows them.",
            &|it| !it.differences.is_empty(),
        ),
        rule("gateway_name_shared", "several processes have one name", "Give each its own --name.", &|it| {
            all.iter().filter(|other| other.is_live() && other.name == it.name).count() > 1
        }),
        rule(
            "gateway_certificate",
            "a certificate expires soon or has expired",
            "Renew it. The gateway reloads the files by itself.",
            &|it| !it.is_stopped() && it.certificates.iter().any(|certificate| certificate.expiring),
        ),
        rule("gateway_clock", "the clock differs from its node's", "Check NTP on both machines.", &|it| {
            it.is_live() && it.clock_offset_ms.unsigned_abs() >= CLOCK_OFFSET_MS_MIN
        }),
        clocks(&list.node_clock_offsets_ms),
    ];
    findings.into_iter().flatten().collect()
}

fn clocks(offsets: &BTreeMap<String, i64>) -> Option<Finding> {
    let spread_ms = offsets.values().max()?.abs_diff(*offsets.values().min()?);
    let wrong = offsets.iter().filter(|(_, ms)| ms.unsigned_abs() >= CLOCK_OFFSET_MS_MIN / 2);
    let nodes: Vec<_> = wrong.map(|(node, _)| node.clone()).collect();
    let message = format!("clocks are {} apart: {}", duration(spread_ms), named("node", &nodes));
    let finding = Finding::new("clocks_differ", Level::Healthy, message, "Check NTP on the nodes' machines.");
    (spread_ms >= CLOCK_OFFSET_MS_MIN).then_some(Finding { nodes, ..finding })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_finding_names_its_gateway_or_node() {
        let gateway = |name: &str, state: pb::GatewayState| pb::GatewayStanding {
            report: Some(pb::GatewayReport { name: name.into(), ..Default::default() }),
            state: state.into(),
            ..Default::default()
        };
        let twin = gateway("a", pb::GatewayState::Live);
        let list = pb::ListGatewaysReply {
            gateways: vec![
                twin.clone(),
                twin,
                gateway("b", pb::GatewayState::Missing),
                gateway("c", pb::GatewayState::Stopped),
            ],
            node_clock_offsets_ms: [("x".into(), 0), ("y".into(), -4_000)].into(),
        };
        let expected = [
            "missing without a clean stop: gateway b",
            "several processes have one name: gateway a",
            "clocks are 4 s apart: node y",
        ];
        assert_eq!(Vec::from_iter(findings(&list).into_iter().map(|finding| finding.message)), expected);
    }
}
