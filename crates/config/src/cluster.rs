//! The `[cluster]` section.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context as _, anyhow};
use kindred_core::id::ClusterId;
use kindred_process::size;
use serde::{Deserialize, Serialize};

use crate::integer;
use crate::{Config, at_least_minimum};

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Cluster {
    /// The id by which devices know the cluster, as 32 hexadecimal digits. A new cluster normally generates its own.
    /// Set it only if a new cluster will import another's accounts, to the value that `kindred ctl export` prints. It
    /// cannot change after the first start.
    #[serde(default)]
    pub id: Option<String>,
    /// The names of the cluster's regions, up to 64. The nodes of a new cluster need the same names in the same order.
    /// Afterwards, a node's list may be shorter or longer than the cluster's, as long as it begins with the same names.
    /// Appending a name adds no region; `kindred ctl region add` does.
    ///
    /// The order defines the region indexes.
    pub regions: Vec<String>,
    /// A table that maps node names to the `host:port` of their `listen.node`, with up to 256 entries. A new cluster
    /// consists of exactly these nodes, and each of them needs the same table. A node that is not listed joins the
    /// existing cluster, for which at least one listed node must be running.
    pub peers: BTreeMap<String, String>,
    /// The number of shards with which each region starts, from 1 to 100. Keep 1 for up to three nodes, because more
    /// shards on the same nodes cost more CPU. With more nodes, use the number of nodes in a region. The value must be
    /// the same on every node and can never change, but shards can be split later.
    #[serde(default = "default_shards", deserialize_with = "integer")]
    pub shards_per_region: u32,
    /// The size above which the cluster splits a shard in two, at least 64KiB. A smaller shard is copied to another
    /// node sooner. With `off`, size never causes a split.
    #[serde(default = "Cluster::default_split_above")]
    pub split_above: String,
    /// The path of the file from `kindred keys new`, whose keys encrypt the regions' token and ticket keys. Only the
    /// file's owner may have access to it (mode 0600). The node can lead the shards of a region only if the file has
    /// that region's key.
    pub key_encryption_key: PathBuf,
    /// When empty nodes form a new cluster. With `manual`, they wait for `kindred ctl init`. With `window`, they also
    /// do so at their first start, if that uses up the permit of `kindred keys new`. With `auto`, they do so whenever
    /// all of `peers` are empty, also after they have lost their disks, so use it only for a disposable cluster.
    #[serde(default)]
    pub bootstrap: Bootstrap,
}

/// When empty nodes may form a new cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase", try_from = "String")]
pub enum Bootstrap {
    /// Like `Manual`, and once with a [permit](crate::bootstrap_permit).
    #[default]
    Window,
    /// Only when an operator runs `kindred ctl init`.
    Manual,
    /// Whenever all peers are empty.
    Auto,
}

impl Config {
    /// How long after its start this node may form a cluster without an operator's request. It uses up the permit, so
    /// call it only when the node really starts.
    pub fn take_bootstrap_window(&self, env: &kindred_core::env::Env) -> std::time::Duration {
        let is_bootstrap_node = self.cluster.peers.keys().next().is_none_or(|first| *first == self.node.name);
        match self.cluster.bootstrap {
            Bootstrap::Window if is_bootstrap_node => {
                crate::bootstrap_permit::take(&self.cluster.key_encryption_key, env)
            }
            Bootstrap::Window | Bootstrap::Manual => std::time::Duration::ZERO,
            Bootstrap::Auto => std::time::Duration::MAX,
        }
    }
}

impl TryFrom<String> for Bootstrap {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        match text.as_str() {
            "window" => Ok(Self::Window),
            "manual" => Ok(Self::Manual),
            "auto" => Ok(Self::Auto),
            _ => Err(format!("invalid value `{text}`, expected `window`, `manual` or `auto`")),
        }
    }
}

impl Cluster {
    pub fn id(&self) -> anyhow::Result<Option<ClusterId>> {
        let parse = |text: &String| {
            let id = kindred_wire::pasted::hex_id(text).map(ClusterId);
            id.with_context(|| format!("cluster.id {text:?} is not a cluster id; use 32 hexadecimal digits"))
        };
        self.id.as_ref().map(parse).transpose()
    }

    pub fn default_split_above() -> String {
        "4GiB".into()
    }

    /// In bytes; `None` if it is off.
    pub fn split_above(&self) -> anyhow::Result<Option<u64>> {
        let bytes = size::parse_or_off(&self.split_above).and_then(|bytes| bytes.map(at_least_minimum).transpose());
        bytes.map_err(|cause| anyhow!("cluster.split_above: {cause}"))
    }
}

fn default_shards() -> u32 {
    1
}
