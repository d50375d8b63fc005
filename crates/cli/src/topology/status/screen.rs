//! The text of `kindred ctl status`. It fits on one screen, whatever the size of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write as _};

use super::{Finding, Level, Linking, Node, Report, ShardCounts};
use crate::output::{fields, lines, table};
use crate::records::escaped;
use crate::topology::{count, named, size};

pub const SCREEN_LINES_MAX: usize = 32;
pub const SCREEN_COLUMNS_MAX: usize = 120;
const FINDINGS_MAX: usize = 5;
/// The node table's header, its rule, and the empty line above.
const TABLE_HEAD_LINES: usize = 3;
const GONE: &str = "gone";

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let users = match self.status {
            _ if self.anomalies.as_ref().is_none_or(Vec::is_empty) => "",
            Level::Healthy => ", but users are affected",
            _ => ", and users are affected",
        };
        let mut text = format!("The cluster is {}{users}.\n", self.status);
        let findings: Vec<_> = self.problems.iter().chain(&self.notices).collect();
        if !findings.is_empty() {
            text.push('\n');
        }
        for Finding { level, message, next_step, .. } in findings.iter().take(FINDINGS_MAX) {
            let label = if *level == Level::Healthy { "notice".to_owned() } else { level.to_string() };
            writeln!(text, "{label:9}  {}\n{:9}  {next_step}", escaped(message), "")?;
        }
        if findings.len() > FINDINGS_MAX {
            writeln!(text, "and {} more; --output json lists all", findings.len() - FINDINGS_MAX)?;
        }
        if !self.nodes.is_empty() {
            let rows: Vec<_> = self.summary().into_iter().map(|(name, value)| (name, escaped(&value))).collect();
            write!(text, "\n{}", fields(&rows))?;
            let lines_left = SCREEN_LINES_MAX.saturating_sub(text.lines().count() + TABLE_HEAD_LINES);
            write!(text, "\n{}", self.node_table(lines_left))?;
        }
        text.lines().try_for_each(|line| writeln!(f, "{}", cut(line, SCREEN_COLUMNS_MAX)))
    }
}

impl Report {
    fn members(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.state != GONE)
    }

    fn summary(&self) -> Vec<(&'static str, String)> {
        let ShardCounts { total, with_quorum, with_all_voters } = self.shards;
        let tolerance = self.tolerance.map(|tolerance| match (tolerance.quorum, tolerance.nodes) {
            (false, _) => "none: a shard has no quorum".to_owned(),
            (true, 0) => "none: one more failure can stop a shard".to_owned(),
            (true, _) => format!("survives the loss of {tolerance}"),
        });
        let settings = match self.differing_settings.as_slice() {
            [] if self.members().all(|node| node.version.is_none()) => "not reported".to_owned(),
            [] => "no differences".to_owned(),
            keys => format!("differ: {}", keys.join(", ")),
        };
        let finalized = if self.upgrade.finalized { "finalized" } else { "not finalized" };
        let linking = |describe: fn(&Linking) -> String| self.linking.as_ref().map_or("not reported".into(), describe);
        let mut rows = vec![
            ("nodes", self.node_counts()),
            ("versions", self.versions()),
            ("shards", format!("{total}: {with_quorum} with a quorum, {with_all_voters} with all voters caught up")),
            ("balance", self.balance.to_string()),
        ];
        rows.extend(self.balance.copies().map(|copies| ("copying", copies)));
        rows.extend([
            ("tolerance", tolerance.unwrap_or_default()),
            ("settings", settings),
            ("upgrade", format!("cluster version {}, {finalized}", self.upgrade.cluster_version)),
            ("rollout", linking(rollout)),
            ("incidents", linking(incidents)),
        ]);
        rows
    }

    fn node_counts(&self) -> String {
        let members = self.members().count();
        let reachable = self.members().filter(|node| node.reachable).count();
        let regions = self.members().map(|node| &node.region).collect::<BTreeSet<_>>().len();
        let mut text = format!("{reachable} of {members} reachable, in {}", count(regions, "region"));
        if self.nodes.len() > members {
            text += &format!("; {} decommissioned", self.nodes.len() - members);
        }
        if self.stale {
            text += " (as last known to the node that answered)";
        }
        text
    }

    fn versions(&self) -> String {
        let mut builds = BTreeMap::<String, usize>::new();
        for node in self.members() {
            *builds.entry(node.build().unwrap_or_else(|| "not reported".to_owned())).or_default() += 1;
        }
        let builds = builds.into_iter().map(|(build, nodes)| format!("{build} on {}", count(nodes, "node")));
        builds.collect::<Vec<_>>().join(", ")
    }

    /// The nodes that have a finding come first.
    fn node_table(&self, lines_max: usize) -> String {
        let findings = || self.problems.iter().chain(&self.notices);
        let mut nodes: Vec<_> = self.members().collect();
        nodes.sort_by_cached_key(|node| findings().position(|f| f.nodes.contains(&node.name)).unwrap_or(usize::MAX));
        let mut rows = table(&[
            "node",
            "region",
            "zone",
            "state",
            "reachable",
            ">replicas",
            ">voting",
            ">leading",
            ">size",
            "version",
        ]);
        let shown = if nodes.len() <= lines_max { nodes.len() } else { lines_max.saturating_sub(1) };
        let cell = |text: &str, width| if text.is_empty() { "-".to_owned() } else { cut_middle(&escaped(text), width) };
        for node in nodes.iter().take(shown) {
            rows.add_row([
                cell(&node.name, 24),
                cell(&node.region, 14),
                cell(&node.zone, 14),
                node.state.to_owned(),
                if node.reachable { "yes" } else { "no" }.to_owned(),
                node.replicas.to_string(),
                node.votes.to_string(),
                node.leads.to_string(),
                size(node.bytes),
                cell(&node.build().unwrap_or_default(), 21),
            ]);
        }
        match nodes.len() - shown {
            0 => lines(&rows),
            more => format!("{} and {more} more; `kindred ctl node list` shows all\n", lines(&rows)),
        }
    }
}

fn rollout(linking: &Linking) -> String {
    let current = linking.rollout.map_or("none".to_owned(), |rollout| {
        format!("policy {} is {}, stage {} of {}", rollout.policy_version, rollout.state, rollout.stage, rollout.stages)
    });
    format!("{current}; policy {} is active", linking.policy_version)
}

fn incidents(linking: &Linking) -> String {
    let ids: Vec<_> = linking.open_incidents.iter().map(|incident| incident.id).collect();
    if ids.is_empty() { "none open".to_owned() } else { format!("open: {}", named("incident", &ids)) }
}

fn cut(text: &str, chars_max: usize) -> String {
    if text.chars().count() <= chars_max {
        return text.to_owned();
    }
    text.chars().take(chars_max - 1).chain(['…']).collect()
}

/// Keeps both ends, because the names of nodes often differ only in their last characters.
fn cut_middle(text: &str, chars_max: usize) -> String {
    let chars: Vec<_> = text.chars().collect();
    if chars.len() <= chars_max {
        return text.to_owned();
    }
    let kept = (chars_max - 1) / 2;
    chars[..kept].iter().chain(&['…']).chain(&chars[chars.len() - kept..]).collect()
}
