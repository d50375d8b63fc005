//! The text of `kindred ctl status`. It fits on one screen, whatever the size of the cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write as _};

use kindred_process::output::{fields, lines, table, thousands, timestamp};
use kindred_process::text::escaped;

use super::gateways::{Gateway, IN_STEP_MS, clock_offset};
use super::{Finding, Level, Linking, Node, Report, ShardCounts, USERS_AFFECTED};
use crate::topology::{count, named, size};

pub const SCREEN_LINES_MAX: usize = CLUSTER_LINES_MAX + TABLE_HEAD_LINES + GATEWAYS_MAX + 1;
pub const SCREEN_COLUMNS_MAX: usize = 120;
/// Everything above the table of gateways.
const CLUSTER_LINES_MAX: usize = 38;
const GATEWAYS_MAX: usize = 6;
const FINDINGS_LINES_MAX: usize = 14;
/// The faults that precede the cluster's problems. They leave room for the worst of those.
const LEADING_FAULTS_MAX: usize = 2;
const LABEL_COLUMNS: usize = 11;
/// A table's header, its rule, and the empty line above.
const TABLE_HEAD_LINES: usize = 3;
const GONE: &str = "gone";

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let users = match self.status {
            _ if self.notices.iter().all(|notice| notice.kind != USERS_AFFECTED) => "",
            Level::Healthy => ", but users are affected",
            _ => ", and users are affected",
        };
        let mut text = format!("The cluster is {}{users}.\n", self.status);
        self.write_findings(&mut text)?;
        if !self.nodes.is_empty() {
            let rows: Vec<_> = self.summary().into_iter().map(|(name, value)| (name, escaped(&value))).collect();
            write!(text, "\n{}", fields(&rows))?;
            let lines_left = CLUSTER_LINES_MAX.saturating_sub(text.lines().count() + TABLE_HEAD_LINES);
            write!(text, "\n{}", self.node_table(lines_left))?;
        }
        if let Some(gateways) = self.gateways.as_deref().filter(|all| !all.is_empty()) {
            write!(text, "\n{}", gateway_table(gateways))?;
        }
        text.lines().try_for_each(|line| writeln!(f, "{}", cut(line, SCREEN_COLUMNS_MAX)))
    }
}

impl Report {
    fn write_findings(&self, text: &mut String) -> fmt::Result {
        let leading = self.notices.iter().take(LEADING_FAULTS_MAX).take_while(|it| it.kind == USERS_AFFECTED).count();
        let (faults, notices) = self.notices.split_at(leading);
        let findings: Vec<_> = faults.iter().chain(&self.problems).chain(notices).collect();
        if !findings.is_empty() {
            text.push('\n');
        }
        let mut written = 0;
        for (index, Finding { kind, level, message, next_step, .. }) in findings.iter().enumerate() {
            let lines = [wrap(&escaped(message), 2), wrap(&escaped(next_step), 3)].concat();
            written += lines.len();
            if written > FINDINGS_LINES_MAX {
                return writeln!(text, "and {} more; --output json lists all", findings.len() - index);
            }
            let mut label = match level {
                _ if *kind == USERS_AFFECTED => "fault".to_owned(),
                Level::Healthy => "notice".to_owned(),
                _ => level.to_string(),
            };
            for line in lines {
                writeln!(text, "{:LABEL_COLUMNS$}{line}", std::mem::take(&mut label))?;
            }
        }
        Ok(())
    }

    fn clocks(&self) -> String {
        let offsets = self.nodes.iter().filter_map(|node| Some((&node.name, node.clock_offset_ms?)));
        let mut offsets: Vec<_> = offsets.collect();
        offsets.sort_by_key(|(_, ms)| std::cmp::Reverse(ms.unsigned_abs()));
        let mut parts: Vec<_> = offsets
            .iter()
            .filter(|(_, ms)| ms.unsigned_abs() >= IN_STEP_MS)
            .map(|(node, ms)| format!("{node} is {}", clock_offset(*ms)))
            .collect();
        parts.push(format!("in step on {}", count(offsets.len() - parts.len(), "node")));
        if offsets.is_empty() { "not reported".to_owned() } else { parts.join(", ") }
    }

    fn members(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.state != GONE)
    }

    fn summary(&self) -> Vec<(&'static str, String)> {
        let ShardCounts { total, with_quorum, with_all_voters } = self.shards;
        let tolerance = self.tolerance.map(|tolerance| match (tolerance.quorum, tolerance.nodes) {
            (false, _) => "none: a shard has no quorum".to_owned(),
            (true, 0) if self.members().count() == 1 => "none: a single node tolerates no failure".to_owned(),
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
        let archive = self.archive.as_ref().map(|it| format!("{} s behind, in {}", it.lag_ms / 1_000, it.location));
        rows.push(("archive", archive.unwrap_or("off; `kindred ctl backup save` starts it".into())));
        rows.extend(self.balance.copies().map(|copies| ("copying", copies)));
        rows.extend([
            ("tolerance", tolerance.unwrap_or_default()),
            ("settings", settings),
            ("clocks", self.clocks()),
            ("upgrade", format!("cluster version {}, {finalized}", self.upgrade.cluster_version)),
            ("rollout", linking(rollout)),
            ("incidents", linking(incidents)),
            ("gateways", self.gateways.as_deref().map_or("not reported".into(), gateway_counts)),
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
                node.state.clone(),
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

fn gateway_counts(gateways: &[Gateway]) -> String {
    let mut states = BTreeMap::<&str, usize>::new();
    gateways.iter().for_each(|gateway| *states.entry(gateway.state.as_str()).or_default() += 1);
    let counts: Vec<_> = states.into_iter().map(|(state, count)| format!("{count} {state}")).collect();
    if counts.is_empty() { "none has reported".to_owned() } else { counts.join(", ") }
}

fn gateway_table(gateways: &[Gateway]) -> String {
    let mut rows = table(&["gateway", "state", "version", ">connections", "expiry", "refusing"]);
    for gateway in gateways.iter().take(GATEWAYS_MAX) {
        let expiry = timestamp(gateway.first_expiry().map_or(0, |certificate| certificate.expires_ms));
        let refusals = gateway
            .recent_refusals()
            .map(|it| format!("{} {} {}", thousands(it.count), it.short_reason(), it.latest).trim_end().to_owned());
        let refusals = Vec::from_iter(refusals).join(", ");
        rows.add_row([
            cut_middle(&escaped(&gateway.name), 24),
            gateway.state.clone(),
            cut_middle(&escaped(&gateway.release), 21),
            if gateway.is_live() { thousands(gateway.connections) } else { "-".to_owned() },
            expiry.split(' ').next().unwrap_or_default().to_owned(),
            if refusals.is_empty() { "-".to_owned() } else { cut(&escaped(&refusals), 44) },
        ]);
    }
    match gateways.len().saturating_sub(GATEWAYS_MAX) {
        0 => lines(&rows),
        more => format!("{} and {more} more; --output json lists all\n", lines(&rows)),
    }
}

/// Breaks a finding's text at spaces. The last line takes all that remains.
fn wrap(text: &str, lines_max: usize) -> Vec<String> {
    let mut lines = Vec::<String>::new();
    for word in text.split(' ') {
        let is_last = lines.len() == lines_max;
        let fits = |line: &str| LABEL_COLUMNS + line.chars().count() + word.chars().count() < SCREEN_COLUMNS_MAX;
        match lines.last_mut() {
            Some(line) if is_last || fits(line) => line.extend([" ", word]),
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

fn rollout(linking: &Linking) -> String {
    let current = linking.rollout.as_ref().map_or("none".to_owned(), |rollout| {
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
