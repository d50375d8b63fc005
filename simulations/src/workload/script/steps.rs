//! The steps of a script, as written in a scenario file.

use serde::Deserialize;

use crate::faults::Injection;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verb {
    /// Registers the account in the region `home`.
    Register,
    /// Links a companion: open, scan, approve and watch.
    Link,
    /// Links a companion by typed code, after `times` wrong codes.
    LinkByCode,
    Open,
    Scan,
    Approve,
    ApproveAgain,
    /// Sends the approval once to one node, with a short timeout.
    ApproveOnce,
    Deny,
    Cancel,
    /// Waits for the ticket's outcome as the companion.
    Watch,
    Unlink,
    UnlinkAgain,
    UnlinkOthers,
    Validate,
    /// Counts the account's sessions.
    List,
    /// Queries why a session ended.
    Why,
    RotateKey,
    /// Replaces the primary. Companions stay linked unless `keep` is false.
    ReplacePrimary,
    Lock,
    Unlock,
    /// Migrates the account to the region `home`.
    Move,
    /// Waits for any migration to finish and returns the home region.
    Lives,
    /// Reconciles with a session list, signed by the primary, that omits this session.
    SignListWithout,
    /// Runs the idle sweep on the session.
    Sweep,
    Renew,
    /// Presents the latest token of a session that a recovery lost.
    ComeBack,
    /// Connects the device to the gateway `by`, taking over any existing connection.
    Connect,
    /// Resumes the device's previous connection to the gateway `by`.
    Reconnect,
    /// Verifies the session's latest token locally at a gateway.
    Edge,
    /// Starts the node `at`, which joins the cluster.
    Start,
    /// Drains the node `at`: it keeps its replicas but stops voting.
    Drain,
    Undrain,
    Decommission,
    /// Waits until the node `at` has left, then stops it.
    Retire,
    /// Waits until every node has its replicas and the voters match the placement.
    Settle,
    /// Sets the region `home` to zone survival, so that all voters of its shards are in that region.
    VoteAtHome,
    /// Destroys all nodes except `at` and recovers the cluster from it.
    Recover,
    Fault,
    Heal,
    Wait,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Step {
    pub verb: Verb,
    pub account: String,
    /// The device whose session or ticket is meant: a companion's name in the script, or `phone`.
    pub companion: String,
    /// The acting device. Defaults to the primary.
    pub by: Option<String>,
    /// The app that the companion reports.
    pub app: Option<String>,
    /// The companion that a link replaces.
    pub replaces: Option<String>,
    /// The home region for a registration or migration.
    pub home: Option<String>,
    /// Index of the target node, or of the node that the companion calls.
    pub at: usize,
    /// Index of the node that the primary calls first.
    pub through: usize,
    /// Disables failover to other nodes.
    pub is_pinned: bool,
    pub times: usize,
    /// Whether companions stay linked when the primary is replaced.
    pub keep: bool,
    /// Duration or timeout, in simulated ms.
    pub for_ms: u64,
    pub injection: Option<Injection>,
    /// The accepted outcomes: `ok`, an error reason, a verdict, a sign-out reason or a session count.
    pub expect: Vec<String>,
}
