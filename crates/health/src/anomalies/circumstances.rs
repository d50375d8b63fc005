//! What else was happening when a fault began. Comparing groups cannot find a cause that affects them all.

use std::collections::BTreeSet;

use super::Finding;
use crate::analysis::measure::{REPORTED, SLOW};
use crate::diagnosis::is_server_error;
use crate::snapshot::{Anomaly, Snapshot};
use crate::steps::GatewayRefusal;

/// A change can precede the first loss that it causes by this much.
const LEAD_MS: u64 = 45_000;
/// The estimated start of a fault can be this much too early.
const START_ERROR_MS: u64 = 15_000;
/// A node counts as pausing for this long after a pause.
const PAUSING_MS: u64 = 120_000;
const NODES_NAMED_MAX: usize = 3;

#[derive(Clone, Debug, Default)]
pub(crate) struct Circumstances {
    trouble: Option<Trouble>,
    /// Deployments and operators' actions, as clauses after their times.
    changes: Vec<(u64, String)>,
    /// The last start of a node. Its counts from before then no longer tell users from retries.
    pub restart_ms: u64,
}

/// What is wrong with a server.
#[derive(Clone, Debug)]
struct Trouble {
    clause: String,
    advice: &'static str,
}

impl Circumstances {
    /// `snapshot` is the longest window.
    pub(super) fn new(finding: &Finding, snapshot: &Snapshot) -> Self {
        let reason = finding.anomaly.reason.as_str();
        let is_of_nodes = (is_server_error(reason) && reason != "RATE_LIMITED")
            || [GatewayRefusal::NoNode.name(), GatewayRefusal::NoCredit.name()].contains(&reason)
            || ([SLOW, REPORTED].contains(&reason) && !finding.anomaly.is_named());
        let starts = snapshot.markers.iter().filter(|marker| marker.node().is_some() && !marker.is_pause());
        Self {
            trouble: sick_nodes(snapshot).filter(|_| is_of_nodes),
            changes: changes(snapshot),
            restart_ms: starts.map(|marker| marker.wall_ms).max().unwrap_or_default(),
        }
    }

    pub(super) fn expired_certificate() -> Self {
        let clause = "its certificate for the nodes has expired".to_owned();
        let advice = "Renew that certificate, and take the gateway out of the load balancer until then.";
        Self { trouble: Some(Trouble { clause, advice }), ..Self::default() }
    }

    pub(crate) fn cause(&self, anomaly: &Anomaly) -> String {
        match &self.trouble {
            Some(trouble) => format!("{}, while {}", anomaly.cause(), trouble.clause),
            None => anomaly.cause(),
        }
    }

    pub(crate) fn next_step(&self, anomaly: &Anomaly, start_ms: u64) -> String {
        let advice = self.trouble.as_ref().map_or_else(|| anomaly.next_step(), |it| it.advice.to_owned());
        let period = start_ms.saturating_sub(LEAD_MS)..start_ms.saturating_add(START_ERROR_MS);
        match self.changes.iter().filter(|(wall_ms, _)| period.contains(wall_ms)).max() {
            Some((_, change)) => format!("{advice} Just before the fault, {change}."),
            None => advice,
        }
    }
}

fn sick_nodes(snapshot: &Snapshot) -> Option<Trouble> {
    let recent = snapshot.markers.iter().filter(|marker| snapshot.taken_at_ms.abs_diff(marker.wall_ms) < PAUSING_MS);
    let pausing: BTreeSet<_> = recent.filter(|marker| marker.is_pause()).filter_map(|marker| marker.node()).collect();
    let (nodes, state, advice): (Vec<_>, _, _) = match pausing.is_empty() {
        false => (pausing.into_iter().collect(), "pausing", "Check the host for swapping, CPU limits and suspension."),
        true => (
            snapshot.nodes_missing.iter().map(String::as_str).collect(),
            "not answering",
            "Start or reconnect the nodes that `kindred ctl status` shows as down.",
        ),
    };
    let clause = match &nodes[..] {
        [] => return None,
        [node] => format!("the node {node} is {state}"),
        _ if nodes.len() > NODES_NAMED_MAX => format!("{} nodes are {state}", nodes.len()),
        [others @ .., last] => format!("the nodes {} and {last} are {state}", others.join(", ")),
    };
    Some(Trouble { clause, advice })
}

fn changes(snapshot: &Snapshot) -> Vec<(u64, String)> {
    let markers = snapshot.markers.iter().filter(|it| !it.is_pause());
    let markers = markers.map(|it| (it.wall_ms, format!("the {} {}", it.subject, it.change)));
    let actions = snapshot.operator_actions.iter().filter(|it| it.outcome == "OK");
    let actions = actions.map(|it| {
        // A caller on a plaintext listener has no name.
        let operator = if it.operator.is_empty() { "an anonymous operator" } else { &it.operator };
        (it.wall_ms, format!("{operator} called {}", it.method.rsplit('/').next().unwrap_or("")))
    });
    markers.chain(actions).collect()
}
