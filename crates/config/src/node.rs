//! The `[node]` and `[listen]` sections.

use std::net::IpAddr;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use crate::OFF;
use crate::integer;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Node {
    /// The node's unique name in the cluster. It must be listed in `cluster.peers`, unless `node.address` is set. The
    /// data directory records the name, so a node cannot be renamed.
    pub name: String,
    /// The `host:port` at which other nodes reach this node's `listen.node`. Set it on a node that joins an existing
    /// cluster. Without it, the node uses its own entry in `cluster.peers`.
    #[serde(default)]
    pub address: Option<String>,
    /// This node's IP address, which other nodes try before they resolve its host name. Set it if the address changes
    /// at each restart, as in Kubernetes, so that they need not wait for DNS.
    ///
    /// They learn it in the handshake. The port is that of `listen.node`.
    #[serde(default)]
    pub ip: Option<IpAddr>,
    /// The region in which the node runs. It must be one of `cluster.regions`.
    pub region: String,
    /// The node's failure domain within its region, such as an availability zone or a rack. Set it so that the cluster
    /// can spread each shard's voters over zones.
    #[serde(default)]
    pub zone: String,
    /// The directory in which the node stores its replicas and their Raft logs. The node creates it if it is missing.
    /// Put it on a persistent disk, and give each node its own.
    pub data_dir: PathBuf,
    /// The number of threads that serve calls and run Raft, up to 1024. With 0, the node starts one per core. Set it if
    /// the node shares its machine with other busy processes.
    #[serde(default, deserialize_with = "integer")]
    pub worker_threads: usize,
}

/// Listen addresses, as `host:port`.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Listen {
    /// The address of the gRPC client API, which gateways, sidecars and `kindred ctl` take as `--address`. Browsers and
    /// phones connect to `kindred gateway` instead.
    pub gateway: String,
    /// The address for Raft and other traffic between nodes. Only the other nodes need to reach it.
    pub node: String,
    /// The address for `/livez`, `/readyz`, `/startupz` and `/metrics`, or `off`. It serves plain HTTP without
    /// authentication, so keep it on a private network.
    pub operations: String,
    /// The address that serves the tokens' public keys and status lists, or `off`. Set it if your services verify
    /// tokens with an ordinary JWT library. It serves plain HTTP without authentication; put it behind the TLS proxy
    /// for `tokens.issuer`.
    pub web: String,
    /// The address of the private API for your app's backend, or `off`. It requires `backend.keys`. Port 7404 is the
    /// convention.
    pub backend: String,
    /// The path of a file with up to 16 IP addresses, one per line. `listen.gateway` and `listen.node` also listen on
    /// these, each with its own port. The node rereads the file every second, so it can start on loopback and open to
    /// other machines without a restart. A missing file counts as empty.
    pub hosts_file: Option<PathBuf>,
}

impl Default for Listen {
    fn default() -> Self {
        Self {
            gateway: "127.0.0.1:7400".into(),
            node: "127.0.0.1:7401".into(),
            operations: "127.0.0.1:7402".into(),
            web: OFF.into(),
            backend: OFF.into(),
            hosts_file: None,
        }
    }
}

impl Listen {
    /// The key and address of each enabled listener, in the order in which a node binds them.
    pub(crate) fn enabled(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let optional =
            [("listen.operations", &self.operations), ("listen.web", &self.web), ("listen.backend", &self.backend)];
        let required = [("listen.node", &self.node), ("listen.gateway", &self.gateway)];
        required.into_iter().chain(optional.into_iter().filter(|(_, address)| *address != OFF))
    }
}
