//! Configuration validation, run at startup and by `serve --check`. Each error is one line and names the key.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, bail};
use kindred_core::cluster::new_region::is_valid_name;
use kindred_core::limits::{NODE_NAME_BYTES_MAX, NODES_MAX, REGIONS_MAX, SHARDS_PER_REGION_MAX};
use kindred_wire::token::{ISSUER_BYTES_MAX, is_valid_issuer};

use super::address::Address;
use super::{Config, Raft};

const MISSING_SECTION_HINT: &str = "add [tls] with mode = \"mutual\" and the PEM files certificate, key and trust \
     (`kindred certificates` generates them for development), or, on a private \
     network only, with mode = \"plaintext\"";

const WORKERS_MAX: usize = 1_024;
/// Upper bound on `raft.election_max_ms`. A longer timeout is almost certainly a mistake.
const ELECTION_MS_MAX: u64 = 60_000;
/// Lower bound on `placement.replace_after_ms`, so that a restarting voter is not replaced.
const REPLACE_AFTER_MS_MIN: u64 = 5_000;
/// Upper bound on `placement.replace_after_ms`: one week.
const REPLACE_AFTER_MS_MAX: u64 = 604_800_000;
const SNAPSHOT_EVERY_MAX: u64 = 10_000_000;

impl Config {
    pub fn check(&self) -> anyhow::Result<()> {
        self.check_node()?;
        self.check_listen()?;
        self.check_cluster()?;
        self.check_raft()?;
        let replace_after = REPLACE_AFTER_MS_MIN..=REPLACE_AFTER_MS_MAX;
        check_range("placement.replace_after_ms", self.placement.replace_after_ms, replace_after)?;
        self.check_tokens()?;
        self.account_recovery.wait()?;
        self.limits.check()?;
        self.admission.check()?;
        self.tls.as_ref().with_context(|| format!("missing [tls] section; {}", MISSING_SECTION_HINT))?.check()?;
        self.check_backend()?;
        self.check_events()?;
        if !matches!(self.telemetry.log_format.as_str(), "text" | "json") {
            bail!("telemetry.log_format `{}` must be `text` or `json`", self.telemetry.log_format);
        }
        self.telemetry.filter().map(drop)
    }

    /// Checks only what identifies a data directory.
    pub(super) fn check_offline(&self) -> anyhow::Result<()> {
        check_name("node.name", &self.node.name)?;
        self.check_cluster()
    }

    fn check_node(&self) -> anyhow::Result<()> {
        check_name("node.name", &self.node.name)?;
        if let Some(address) = &self.node.address {
            Address::check_advertised("node.address", address)?;
        }
        if self.address().is_none() {
            bail!(
                "node.name `{}` is not in cluster.peers; correct the name, or set node.address to join an existing \
                 cluster",
                self.node.name
            );
        }
        if let Some(ip) = self.node.ip.filter(|ip| ip.is_unspecified() || ip.is_multicast()) {
            bail!(
                "node.ip `{ip}` cannot be dialled; use the address at which other nodes reach this node, or remove it"
            );
        }
        if !self.node.zone.is_empty() {
            check_name("node.zone", &self.node.zone)?;
        }
        if !self.cluster.regions.contains(&self.node.region) {
            bail!("node.region `{}` is not in cluster.regions {:?}", self.node.region, self.cluster.regions);
        }
        if self.node.worker_threads > WORKERS_MAX {
            bail!("node.worker_threads must be between 0 (one per core) and {WORKERS_MAX}");
        }
        Ok(())
    }

    fn check_listen(&self) -> anyhow::Result<()> {
        let mut used = BTreeSet::new();
        for (key, address) in self.listen.enabled() {
            let port = Address::check(key, address)?.port;
            if port != 0 && !used.insert(address) {
                bail!("{key} `{address}` is already used by another listener; give each listener its own port");
            }
        }
        Ok(())
    }

    fn check_cluster(&self) -> anyhow::Result<()> {
        let cluster = &self.cluster;
        cluster.id()?;
        cluster.split_above()?;
        if cluster.peers.is_empty() {
            bail!(
                "cluster.peers is empty; list all nodes of a new cluster, or one running node of an existing cluster"
            );
        }
        if cluster.regions.len() > REGIONS_MAX || cluster.peers.len() > NODES_MAX {
            bail!("cluster.regions allows at most {REGIONS_MAX} entries and cluster.peers at most {NODES_MAX}");
        }
        let mut regions = BTreeSet::new();
        for region in &cluster.regions {
            check_name("cluster.regions", region)?;
            if !regions.insert(region) {
                bail!("cluster.regions lists `{region}` twice; remove the duplicate");
            }
        }
        let mut addresses = BTreeSet::new();
        for (name, address) in &cluster.peers {
            let key = format!("cluster.peers.{name}");
            check_name("cluster.peers", name)?;
            Address::check_advertised(&key, address)?;
            if !addresses.insert(address) {
                bail!("{key} `{address}` is already used by another node; give each node its own address");
            }
        }
        if !(1..=SHARDS_PER_REGION_MAX).contains(&cluster.shards_per_region) {
            bail!("cluster.shards_per_region must be between 1 and {SHARDS_PER_REGION_MAX}");
        }
        Ok(())
    }

    fn check_tokens(&self) -> anyhow::Result<()> {
        match &self.tokens.issuer {
            Some(issuer) => check_issuer(issuer),
            None if self.tokens.status_lists => {
                bail!(
                    "tokens.status_lists requires tokens.issuer, because gateways fetch the lists from the issuer URL"
                )
            }
            None => Ok(()),
        }
    }

    fn check_raft(&self) -> anyhow::Result<()> {
        let Raft { heartbeat_ms, election_min_ms, election_max_ms, snapshot_every_entries, .. } = self.raft;
        self.raft.snapshot_rate()?;
        if heartbeat_ms == 0 || election_min_ms < heartbeat_ms.saturating_mul(2) {
            bail!(
                "raft.heartbeat_ms ({heartbeat_ms}) must be at least 1, and raft.election_min_ms ({election_min_ms}) \
                 at least twice that"
            );
        }
        if election_max_ms <= election_min_ms || election_max_ms > ELECTION_MS_MAX {
            bail!(
                "raft.election_max_ms ({election_max_ms}) must be greater than raft.election_min_ms \
                 ({election_min_ms}) and at most {ELECTION_MS_MAX}"
            );
        }
        check_range("raft.snapshot_every_entries", snapshot_every_entries, 1..=SNAPSHOT_EVERY_MAX)
    }

    /// Checks that the data directory is writable or can be created. Leaves no files behind.
    pub fn check_data_dir(&self) -> anyhow::Result<()> {
        let dir = &self.node.data_dir;
        let unwritable = || format!("node.data_dir `{}` is not a writable directory", dir.display());
        if dir.as_os_str().is_empty() {
            bail!("node.data_dir is empty; set it to a directory path");
        }
        if dir.symlink_metadata().is_ok() {
            return tempfile::tempfile_in(dir).map(drop).with_context(unwritable);
        }
        let mut ancestors =
            dir.ancestors().skip(1).map(|path| if path == Path::new("") { Path::new(".") } else { path });
        let nearest = ancestors.find(|path| path.symlink_metadata().is_ok()).with_context(unwritable)?;
        tempfile::tempdir_in(nearest).map(drop).with_context(unwritable)
    }
}

/// Checks that `name` is safe to use in certificate identities, metrics and messages.
pub fn check_name(key: &str, name: &str) -> anyhow::Result<()> {
    if !is_valid_name(name) {
        let name = name.escape_debug();
        bail!("{key}: invalid name `{name}`; use 1 to {NODE_NAME_BYTES_MAX} characters from A-Z a-z 0-9 . _ -");
    }
    Ok(())
}

pub(super) fn check_range(key: &str, value: u64, range: RangeInclusive<u64>) -> anyhow::Result<()> {
    let show = |number: &u64| match key.ends_with("_ms") && *number >= 1_000 {
        true => format!("{number} ({})", humantime::format_duration(Duration::from_millis(*number))),
        false => number.to_string(),
    };
    if !range.contains(&value) {
        bail!("{key} is {}, but must be between {} and {}", show(&value), show(range.start()), show(range.end()));
    }
    Ok(())
}

fn check_issuer(issuer: &str) -> anyhow::Result<()> {
    if !is_valid_issuer(issuer) {
        bail!(
            "tokens.issuer `{issuer}` must be https:// followed by a lowercase host, with no path or trailing slash \
             and at most {ISSUER_BYTES_MAX} characters"
        );
    }
    Ok(())
}
