//! Checks of a valid configuration against this machine, and warnings about settings that are probably mistakes.
//!
//! A setting that can work in some deployment, such as behind a proxy, is never an error.

use anyhow::{Context as _, bail};

use super::address::{Address, check_listeners};
use super::{Admission, Config, OFF, Raft};
use crate::region_keys::KekFile;

/// A leader counts a voter as down after one second without an acknowledgement, which must allow for a round trip.
const HEARTBEAT_MS_MAX: u64 = 500;
/// Below this, ordinary disk and scheduling delays start elections.
const ELECTION_MS_MIN: u64 = 100;
/// A gateway's watches and revocation stream each hold a stream of its connection.
const STREAMS_MIN: u64 = 16;
/// Below this, the refusals of an overload can delay commits past their target, which holds writes at the lowest limit.
const LATENCY_FACTOR_MIN: u64 = 16;
const SECTIONS: [&str; 14] = [
    "NODE",
    "LISTEN",
    "CLUSTER",
    "TLS",
    "TOKENS",
    "LIMITS",
    "RAFT",
    "PLACEMENT",
    "TELEMETRY",
    "TESTING",
    "ACCOUNTS",
    "BACKEND",
    "EVENTS",
    "WEBHOOKS",
];
/// The settings of an app's backend, which may share a shell with a node.
const CLIENT_VARIABLES: [&str; 2] = ["KINDRED_BACKEND_URL", "KINDRED_BACKEND_KEY"];

impl Config {
    /// Fails if the node cannot work on this machine, and otherwise returns warnings. It contacts no other node.
    pub fn preflight(&self, keks: &KekFile) -> anyhow::Result<Vec<String>> {
        let mut warnings = check_listeners(&self.listen)?;
        warnings.extend(self.check_reachability()?);
        warnings.extend(self.host_warnings());
        warnings.extend(self.key_warnings(keks));
        warnings.extend(self.timing_warnings());
        warnings.extend(self.other_warnings());
        warnings.extend(self.backend_warning());
        warnings.extend(self.webhook_warnings());
        warnings.extend(self.telemetry.log_filter()?.warnings().map(|warning| format!("telemetry.log: {warning}")));
        warnings.extend(std::env::vars_os().filter_map(|(name, _)| variable_warning(name.to_str()?)));
        Ok(warnings)
    }

    fn other_peers(&self) -> impl Iterator<Item = (&String, &String)> {
        self.cluster.peers.iter().filter(|(name, _)| **name != self.node.name)
    }

    /// Checks that other nodes reach `listen.node` at the address that this node announces.
    fn check_reachability(&self) -> anyhow::Result<Option<String>> {
        let own_text = self.address().context("node.address is not set")?;
        let key = match self.node.address {
            Some(_) => "node.address".to_owned(),
            None => format!("cluster.peers.{}", self.node.name),
        };
        let own = Address::check(&key, own_text)?;
        let listen = Address::check("listen.node", &self.listen.node)?;
        let others: Vec<_> = self.other_peers().filter_map(|(_, text)| Address::parse(text)).collect();
        let advice = "use the address at which they reach this node";
        if own.is_wildcard() && others.iter().any(|peer| peer.is_other_machine()) {
            bail!("{key} `{own_text}` is a wildcard, which nodes on other machines cannot dial; {advice}");
        }
        if own.is_wildcard() || (own.is_local_only() && others.iter().any(|peer| !peer.is_local_only())) {
            return Ok(Some(format!("{key} `{own_text}` is unreachable for nodes on other machines; {advice}")));
        }
        if let Some((name, _)) = self.other_peers().find(|(_, text)| *text == own_text) {
            return Ok(Some(format!(
                "{key} `{own_text}` is also cluster.peers.{name}; give each node its own address"
            )));
        }
        let is_other_host = match (own.ip, listen.ip) {
            _ if listen.is_wildcard() || self.listen.hosts_file.is_some() => false,
            (Some(own), Some(listen)) => own != listen,
            _ => listen.is_local_only(),
        };
        Ok((!others.is_empty() && (is_other_host || own.port != listen.port)).then(|| {
            format!(
                "other nodes dial `{own_text}` ({key}), but listen.node is `{}`; unless a proxy or NAT connects the \
                 two, make them agree",
                self.listen.node
            )
        }))
    }

    fn host_warnings(&self) -> impl Iterator<Item = String> {
        let peers = self.cluster.peers.iter().map(|(name, text)| (format!("cluster.peers.{name}"), text));
        let own = self.node.address.iter().map(|text| ("node.address".to_owned(), text));
        peers.chain(own).filter_map(move |(key, text)| {
            let address = Address::parse(text)?;
            if address.ip.is_none() && address.host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
                return Some(format!("{key} `{text}` looks like an IPv4 address but is not one; correct it"));
            }
            (address.is_wildcard() && Some(text) != self.address())
                .then(|| format!("{key} `{text}` is a wildcard, so it means this machine; use that node's address"))
        })
    }

    fn key_warnings(&self, keks: &KekFile) -> Vec<String> {
        let mut warnings = Vec::new();
        let file = self.cluster.key_encryption_key.display();
        let is_alone = self.other_peers().next().is_none();
        for region in self.cluster.regions.iter().filter(|region| is_alone || **region == self.node.region) {
            if !keks.has_key_for(region) {
                warnings.push(format!(
                    "cluster.key_encryption_key: {file} has no key for region `{region}`, so this node cannot lead its \
                     shards; unless another node can, use a file with that key"
                ));
            }
        }
        warnings
    }

    fn timing_warnings(&self) -> impl Iterator<Item = String> {
        let Raft { heartbeat_ms, election_min_ms, election_max_ms, .. } = self.raft;
        let failover_ms = election_min_ms + election_max_ms;
        let failover = format!("an election, which takes at least {failover_ms} ms with these Raft timings");
        select([
            (
                heartbeat_ms > HEARTBEAT_MS_MAX,
                format!(
                    "raft.heartbeat_ms is {heartbeat_ms}, but a voter that is silent for a second counts as down; use \
                     at most {HEARTBEAT_MS_MAX}"
                ),
            ),
            (
                election_min_ms < ELECTION_MS_MIN,
                format!(
                    "raft.election_min_ms is {election_min_ms}, so a short delay deposes a leader; use at least \
                     {ELECTION_MS_MIN}"
                ),
            ),
            (
                election_max_ms < election_min_ms + election_min_ms / 10,
                "raft.election_max_ms is so close to raft.election_min_ms that candidates will often split the vote; \
                 use about twice the minimum"
                    .to_owned(),
            ),
            (self.limits.call_ms < failover_ms, format!("limits.call_ms is shorter than {failover}; raise it")),
            (
                self.placement.replace_after_ms < failover_ms,
                format!("placement.replace_after_ms is shorter than {failover}; raise it"),
            ),
            (
                self.limits.connection_grace_ms < self.limits.call_ms,
                "limits.connection_grace_ms is shorter than limits.call_ms, so closing an old connection can cut off a \
                 call; make it at least as long"
                    .to_owned(),
            ),
        ])
    }

    fn other_warnings(&self) -> impl Iterator<Item = String> {
        let limits = &self.limits;
        let peers = self.other_peers().count() as u64;
        let data_dir = self.node.data_dir.to_string_lossy();
        let issuer = self.tokens.issuer.as_deref().and_then(|issuer| issuer.strip_prefix("https://"));
        let is_host = |text: &str| Address::parse(text).or(Address::parse(&format!("{text}:1"))).is_some();
        select([
            (
                limits.node_connections_max <= peers,
                format!("limits.node_connections_max leaves no spare connection for the {peers} other nodes; raise it"),
            ),
            (
                limits.streams_per_connection_max < STREAMS_MIN,
                format!(
                    "limits.streams_per_connection_max is below {STREAMS_MIN}, so watches can block calls; raise it"
                ),
            ),
            (
                self.admission.enabled && self.admission.latency_factor < LATENCY_FACTOR_MIN,
                format!(
                    "admission.latency_factor is {}, so few pairings may complete during an overload; remove it to use \
                     the default of {}",
                    self.admission.latency_factor,
                    Admission::default().latency_factor
                ),
            ),
            (
                data_dir.starts_with('~') || data_dir.contains('$') || data_dir.trim() != data_dir,
                format!("node.data_dir {data_dir:?} is used literally, with any `~`, `$` and spaces; check the path"),
            ),
            (
                issuer.is_some_and(|issuer| !is_host(issuer)),
                "tokens.issuer is not a valid URL; use https://host or https://host:port".to_owned(),
            ),
            (
                self.tokens.status_lists && self.listen.web == OFF,
                "tokens.status_lists is set, but listen.web is off; some node must serve the lists".to_owned(),
            ),
            (self.testing.points, "testing.points lets clients stall this node; never set it in production".to_owned()),
        ])
    }
}

fn select<const N: usize>(warnings: [(bool, String); N]) -> impl Iterator<Item = String> {
    warnings.into_iter().filter_map(|(applies, warning)| applies.then_some(warning))
}

/// Warns about a variable with one underscore after the section, which would be ignored.
fn variable_warning(name: &str) -> Option<String> {
    let (section, key) = name.strip_prefix("KINDRED_")?.split_once('_')?;
    // Kubernetes sets NAME_PORT* and NAME_SERVICE_* for every service in the namespace.
    let is_service = key.split('_').any(|word| word == "PORT" || word == "SERVICE");
    // An endpoint's name is a level of its own, and has no underscore.
    let key = if section == "WEBHOOKS" { key.replace('_', "__") } else { key.to_owned() };
    (SECTIONS.contains(&section) && !name.contains("__") && !is_service && !CLIENT_VARIABLES.contains(&name))
        .then(|| format!("the variable {name} is ignored; to set a key, name it KINDRED_{section}__{key}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ignored_variable_is_told_a_name_that_works() {
        for (name, advised) in [
            ("KINDRED_NODE_DATA_DIR", "KINDRED_NODE__DATA_DIR"),
            ("KINDRED_WEBHOOKS_APP_URL", "KINDRED_WEBHOOKS__APP__URL"),
        ] {
            assert!(variable_warning(name).unwrap().ends_with(advised), "{name}");
        }
        assert_eq!(CLIENT_VARIABLES.map(variable_warning), [None, None]);
    }
}
