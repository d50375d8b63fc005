//! The kinds of fact. To add one, add its row here, and report it where a process knows it.

use crate::faults::Severity;
use crate::steps::Journey::{self, Linking, SigningIn};

const ALL: &[Journey] = &Journey::ALL;

/// What makes a fact a fault record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Proof {
    /// The word of one process.
    Any,
    /// The same, but users who succeed show that it does not affect them.
    AnyUnlessUsersSucceed,
    /// The word of the subject, or of most other running nodes. A node that is cut off takes all others for down.
    MostNodes,
    /// The word of every running node. One that has a leader shows that the others are only cut off.
    AllNodes,
}

macro_rules! kinds {
    ($(
        $variant:ident $name:literal, $proof:ident, $severity:ident, $journeys:expr, $cause:literal, $advice:literal;
    )*) => {
        /// Of two facts with the same severity, the earlier kind is the likelier root cause.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum FactKind {
            $($variant,)*
        }

        impl FactKind {
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            pub(super) fn proof(self) -> Proof {
                match self { $(Self::$variant => Proof::$proof,)* }
            }

            /// Its severity if it affects some users, but not all.
            pub fn severity(self) -> Severity {
                match self { $(Self::$variant => Severity::$severity,)* }
            }

            /// The journeys that it breaks, unless the process knows better.
            pub fn journeys(self) -> &'static [Journey] {
                match self { $(Self::$variant => $journeys,)* }
            }

            /// A sentence without its full stop.
            pub fn cause(self, subject: &str) -> String {
                match self { $(Self::$variant => $cause,)* }.replace("{}", subject)
            }

            pub fn next_step(self) -> &'static str {
                match self { $(Self::$variant => $advice,)* }
            }
        }
    };
}

kinds! {
    NoQuorum "no_quorum", AllNodes, Critical, ALL,
        "A shard has no quorum",
        "Start the nodes that are down. If they are lost for good, see docs/how-to/disaster-recovery.md.";
    NoDirectoryQuorum "no_directory_quorum", AllNodes, Critical, &[SigningIn],
        "A directory shard has no quorum",
        "Start the voters that `kindred ctl shard list` shows as down.";
    DiskFull "disk_full", Any, Critical, &[Linking, SigningIn],
        "The node {} refuses writes, because its disk is almost full",
        "Free space or enlarge the volume, until 320 MiB are free.";
    DiskStalled "disk_stalled", Any, Critical, &[Linking, SigningIn],
        "The disk of the node {} does not complete a write",
        "Check that disk, its volume and the kernel's log.";
    NodeRefused "node_refused", Any, Notice, &[],
        "The node {} serves no users",
        "Read its log, or its /readyz.";
    LeaderLacksKeys "leader_lacks_keys", Any, Critical, &[Linking],
        "The node {} leads a shard without its region's keys",
        "Start a voter that has the region's key, or give it to this one; see docs/how-to/rotate-keys.md.";
    NoLoginKeys "no_login_keys", Any, Warning, &[SigningIn],
        "The gateway {} cannot load the keys that verify logins",
        "Check --jwks, and that the gateway can reach the identity provider.";
    GatewayNotAccepting "gateway_not_accepting", Any, Warning, ALL,
        "The gateway {} accepts no new connections",
        "Raise its limits on open files and on connections, or add gateways.";
    GatewayCertificateExpired "gateway_certificate_expired", Any, Warning, ALL,
        "The public certificate of the gateway {} has expired",
        "Renew it. The gateway reloads the files by itself.";
    GatewayCutOff "gateway_cut_off", Any, Warning, ALL,
        "The gateway {} finds no node that serves it in time",
        "Check that the nodes are ready, and the network and the certificates between them and the gateway.";
    GatewayLimitsProxy "gateway_limits_proxy", Any, Warning, &[Linking, SigningIn],
        "The gateway {} takes all users of a proxy for one address, and limits their rate",
        "Make the proxy send X-Forwarded-For, and list it in --trusted-proxy.";
    NoGateway "no_gateway", AnyUnlessUsersSucceed, Critical, ALL,
        "No public gateway is running or can reach the nodes",
        "Start a gateway, or check its log and its route to the nodes.";
    GatewaySlow "gateway_slow", Any, Warning, ALL,
        "The gateway {} waits long for every answer of its node",
        "Check the network between them, and the load on both.";
    GatewayMissing "gateway_missing", Any, Warning, &[],
        "The gateway {} has stopped reporting",
        "Start it, or check its log and its route to the nodes. It is forgotten after an hour.";
    ProbeFailed "probe_failed", AnyUnlessUsersSucceed, Warning, ALL,
        "The probe fails through {}",
        "Run `kindred probe`, which names the step and what to check.";
    NodeDown "node_down", MostNodes, Notice, &[],
        "The node {} is down or cut off",
        "Start it, or read its log. `kindred ctl status` says whether the cluster survives another failure.";
    KeyRefused "key_refused", Any, Notice, &[],
        "The key-encryption key of the node {} does not fit the cluster's",
        "Give it the same key file and order of regions as the others; see docs/how-to/rotate-keys.md.";
    DiskLow "disk_low", Any, Notice, &[],
        "The node {} is short of disk space, and leads no shard",
        "Free space or enlarge the volume, until 320 MiB are free.";
    FollowerDiskStalled "follower_disk_stalled", Any, Notice, &[],
        "The disk of the node {}, which leads no shard, does not complete a write",
        "Check that disk, its volume and the kernel's log.";
    LoginKeysStale "login_keys_stale", Any, Notice, &[],
        "The gateway {} cannot refresh the keys that verify logins",
        "Check that it can reach the identity provider. It uses the keys that it has for up to a day.";
    ArchiveLagging "archive_lagging", Any, Notice, &[],
        "The node {} cannot archive the log, so a restore would lose changes",
        "Check that the backup location is mounted or reachable, and that the nodes may list and write it.";
}

impl FactKind {
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| kind.name() == name)
    }

    /// Whether users who succeed show that the fact does not affect them.
    pub fn yields_to_users(self) -> bool {
        self.proof() == Proof::AnyUnlessUsersSucceed
    }
}
