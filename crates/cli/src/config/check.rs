//! What a node refuses to start with, told in one line that names the key. `serve --check` runs the very same.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, bail};
use kindred_core::limits::SHARDS_PER_REGION_MAX;
use kindred_wire::token::ISSUER_BYTES_MAX;

use super::{Config, OFF};

/// Most regions.
const REGIONS_MAX: usize = 64;
/// Most nodes.
const PEERS_MAX: usize = 256;
/// Longest name of a node or region.
const NAME_BYTES_MAX: usize = 64;
/// Most worker threads.
const WORKERS_MAX: usize = 1_024;
/// Longest election timeout, ms: a shard without a leader for longer than this is no setting, it is a mistake.
const ELECTION_MS_MAX: u64 = 60_000;
/// Within this time a node may be back, ms: a restart must cost no votes.
const REPLACE_AFTER_MS_MIN: u64 = 5_000;
/// A week, ms.
const REPLACE_AFTER_MS_MAX: u64 = 604_800_000;
/// Most entries between two snapshots.
const SNAPSHOT_EVERY_MAX: u64 = 10_000_000;

impl Config {
    /// Says what is wrong first.
    pub fn check(&self) -> anyhow::Result<()> {
        self.check_node()?;
        self.check_listen()?;
        self.check_cluster()?;
        self.check_raft()?;
        if !(REPLACE_AFTER_MS_MIN..=REPLACE_AFTER_MS_MAX).contains(&self.placement.replace_after_ms) {
            bail!("placement.replace_after_ms must be {REPLACE_AFTER_MS_MIN} to {REPLACE_AFTER_MS_MAX}");
        }
        self.check_tokens()?;
        self.limits.check()?;
        self.tls.as_ref().with_context(|| format!("no section [tls]; {}", super::tls::WHAT_TO_WRITE))?.check()?;
        if !matches!(self.telemetry.log_format.as_str(), "text" | "json") {
            bail!("telemetry.log_format `{}` must be `text` or `json`", self.telemetry.log_format);
        }
        self.telemetry.filter().map(drop)
    }

    fn check_node(&self) -> anyhow::Result<()> {
        check_name("node.name", &self.node.name)?;
        if let Some(address) = &self.node.address {
            check_peer("node.address", address)?;
        }
        if self.address().is_none() {
            bail!(
                "node.name `{}` is not in cluster.peers; correct it, or, if it is to join a cluster, give node.address",
                self.node.name
            );
        }
        if !self.node.zone.is_empty() {
            check_name("node.zone", &self.node.zone)?;
        }
        if !self.cluster.regions.contains(&self.node.region) {
            bail!("node.region `{}` is not in cluster.regions", self.node.region);
        }
        if self.node.worker_threads > WORKERS_MAX {
            bail!("node.worker_threads must be 0 to {WORKERS_MAX}; 0 is one per core");
        }
        Ok(())
    }

    fn check_listen(&self) -> anyhow::Result<()> {
        let mut taken = BTreeSet::new();
        for (key, address) in [
            ("listen.gateway", &self.listen.gateway),
            ("listen.node", &self.listen.node),
            ("listen.operations", &self.listen.operations),
            ("listen.web", &self.listen.web),
        ] {
            if ["listen.operations", "listen.web"].contains(&key) && address == OFF {
                continue;
            }
            let port = check_address(key, address)?;
            if port != 0 && !taken.insert(address) {
                bail!("{key} `{address}` is the address of another listener; give each its own port");
            }
        }
        Ok(())
    }

    fn check_cluster(&self) -> anyhow::Result<()> {
        let cluster = &self.cluster;
        if cluster.peers.is_empty() {
            bail!("cluster.peers names nobody; give the nodes of a new cluster, or one of an old one");
        }
        if cluster.regions.len() > REGIONS_MAX || cluster.peers.len() > PEERS_MAX {
            bail!("cluster.regions has at most {REGIONS_MAX} and cluster.peers at most {PEERS_MAX}");
        }
        let mut regions = BTreeSet::new();
        for region in &cluster.regions {
            check_name("cluster.regions", region)?;
            if !regions.insert(region) {
                bail!("cluster.regions names `{region}` twice; each region has one place in the order");
            }
        }
        let mut addresses = BTreeSet::new();
        for (name, address) in &cluster.peers {
            let key = format!("cluster.peers.{name}");
            check_name("cluster.peers", name)?;
            check_peer(&key, address)?;
            if !addresses.insert(address) {
                bail!("{key} `{address}` is the address of another node; every node has its own");
            }
        }
        if cluster.shards_per_region == 0 || cluster.shards_per_region > SHARDS_PER_REGION_MAX {
            bail!("cluster.shards_per_region must be 1 to {SHARDS_PER_REGION_MAX}");
        }
        Ok(())
    }

    fn check_tokens(&self) -> anyhow::Result<()> {
        match &self.tokens.issuer {
            Some(issuer) => check_issuer(issuer),
            None if self.tokens.status_lists => {
                bail!("tokens.status_lists needs tokens.issuer, under which gateways look for the lists")
            }
            None => Ok(()),
        }
    }

    fn check_raft(&self) -> anyhow::Result<()> {
        let raft = &self.raft;
        if raft.heartbeat_ms == 0 || raft.election_min_ms < raft.heartbeat_ms.saturating_mul(2) {
            bail!("raft.election_min_ms must be at least twice raft.heartbeat_ms, which is at least 1");
        }
        if raft.election_max_ms <= raft.election_min_ms || raft.election_max_ms > ELECTION_MS_MAX {
            bail!("raft.election_max_ms must be above raft.election_min_ms and at most {ELECTION_MS_MAX}");
        }
        if raft.snapshot_every_entries == 0 || raft.snapshot_every_entries > SNAPSHOT_EVERY_MAX {
            bail!("raft.snapshot_every_entries must be 1 to {SNAPSHOT_EVERY_MAX}");
        }
        Ok(())
    }

    /// Whether the node can keep its data where it is told to. Leaves nothing behind.
    pub fn check_data_dir(&self) -> anyhow::Result<()> {
        let dir = &self.node.data_dir;
        let failed = || format!("node.data_dir `{}` cannot be written; give a directory that can", dir.display());
        if dir.as_os_str().is_empty() {
            bail!("node.data_dir is empty; give a directory");
        }
        if dir.symlink_metadata().is_ok() {
            return tempfile::tempfile_in(dir).map(drop).with_context(failed);
        }
        // It would be made within the nearest directory that is there.
        let above =
            dir.ancestors().skip(1).map(|above| if above.as_os_str().is_empty() { Path::new(".") } else { above });
        let nearest = above.into_iter().find(|above| above.symlink_metadata().is_ok()).with_context(failed)?;
        tempfile::tempdir_in(nearest).map(drop).with_context(failed)
    }
}

/// Names go into identities, paths of metrics and messages.
pub fn check_name(key: &str, name: &str) -> anyhow::Result<()> {
    let is_good = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-');
    if name.is_empty() || name.len() > NAME_BYTES_MAX || !name.bytes().all(is_good) {
        bail!("{key}: `{name}` is no name; give 1 to {NAME_BYTES_MAX} of A-Z a-z 0-9 . _ -");
    }
    Ok(())
}

/// Whoever checks tokens takes it letter by letter, and finds the metadata behind it (RFC 8414 §2, §3).
fn check_issuer(issuer: &str) -> anyhow::Result<()> {
    let host = issuer.strip_prefix("https://").unwrap_or_default();
    let is_good = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || b".-:[]".contains(&byte);
    if host.is_empty() || issuer.len() > ISSUER_BYTES_MAX || !host.bytes().all(is_good) {
        bail!(
            "tokens.issuer `{issuer}` must be https:// and a host in small letters, at most {ISSUER_BYTES_MAX} characters, \
             without a path or a slash at its end"
        );
    }
    Ok(())
}

/// An address that others connect to.
fn check_peer(key: &str, address: &str) -> anyhow::Result<()> {
    if check_address(key, address)? == 0 {
        bail!("{key} `{address}`: give the port on which that node listens");
    }
    Ok(())
}

/// The port of `host:port`.
fn check_address(key: &str, address: &str) -> anyhow::Result<u16> {
    let parts = address.rsplit_once(':').filter(|(host, port)| {
        let is_bracketed = host.starts_with('[') && host.ends_with(']');
        let is_host =
            !host.is_empty() && (is_bracketed || !host.contains([':', '[', ']'])) && !host.contains(['/', ' ']);
        is_host && !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit())
    });
    let port = parts.and_then(|(_, port)| port.parse().ok());
    port.with_context(|| format!("{key} `{address}` is no address; write host:port, with a port of at most 65535"))
}
