//! The catalogue of faults: their names, parameters and counters.
//!
//! An [`Injection`] is plain data, generated from the seed or read from a scenario file, and the minimiser can drop it.
//! `World::inject` applies or rejects it. Only applied faults are counted.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! faults {
    ($($(#[$doc:meta])* $name:ident = $word:literal,)*) => {
        /// A kind of fault. The declaration order matters: code compares variants to select groups of them.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum Fault {
            $($(#[$doc])* $name,)*
        }

        impl Fault {
            pub const ALL: &[Self] = &[$(Self::$name,)*];

            /// The name used in histories, summaries and on the command line.
            pub fn as_str(self) -> &'static str {
                match self {
                    $(Self::$name => $word,)*
                }
            }
        }
    };
}

faults! {
    MessageLoss = "message_loss",
    MessageDelay = "message_delay",
    MessageDuplicate = "message_duplicate",
    /// A message between nodes overtakes earlier ones.
    MessageReorder = "message_reorder",
    /// A device's write reaches the node after its connection has broken.
    RequestDelay = "request_delay",
    /// A device's write that has succeeded reaches the node again.
    RequestReplay = "request_replay",
    FeedReplay = "feed_replay",
    /// A revocation feed message overtakes earlier ones.
    FeedReorder = "feed_reorder",
    Partition = "partition",
    /// Some nodes can receive but not send.
    OneWayPartition = "one_way_partition",
    /// Connections between two nodes are closed, and so is each new one.
    ProxyDown = "proxy_down",
    /// Two nodes cannot reach each other, but both reach the rest.
    PartialPartition = "partial_partition",
    /// Connections break, and both ends notice.
    ConnectionReset = "connection_reset",
    /// Connections stop delivering, and neither end notices.
    HalfOpen = "half_open",
    /// DNS lookups fail on a node. Existing connections keep working.
    NamesGone = "names_gone",
    /// A process is killed. Its writes survive, synced or not.
    Crash = "crash",
    /// Like `Crash`, but the peers see its connections close at once.
    CrashAndClose = "crash_and_close",
    /// A process is killed at a failpoint.
    CrashAtPoint = "crash_at_point",
    PowerLoss = "power_loss",
    UnsyncedLost = "unsynced_lost",
    /// A power loss interrupted a sync.
    TornWrite = "torn_write",
    /// A sync fails, which must stop the node.
    SyncError = "sync_error",
    /// Reads fail although the data is intact.
    ReadError = "read_error",
    DiskFull = "disk_full",
    /// Free space falls below the point at which a node avoids leading, but writes still succeed.
    DiskLow = "disk_low",
    SlowDisk = "slow_disk",
    /// Bits flip in the Raft log or the stored vote.
    BitRotLog = "bit_rot_log",
    /// Bits flip in state machine records.
    BitRotState = "bit_rot_state",
    /// A node loses its data directory.
    Wipe = "wipe",
    /// A node can no longer open its store.
    StoreDamaged = "store_damaged",
    /// A node restarts from an older copy of its data directory.
    OlderCopy = "older_copy",
    /// A replica loses an intact state machine record.
    StateDivergence = "state_divergence",
    /// A process is frozen and later resumed.
    Pause = "pause",
    ClockSkew = "clock_skew",
    ClockDrift = "clock_drift",
    ClockJump = "clock_jump",
    /// Processes crash repeatedly.
    RestartStorm = "restart_storm",
    /// A request takes effect, but its reply is dropped.
    ReplyLost = "reply_lost",
    LeaderTransfer = "leader_transfer",
    /// A node restarts with a wrong configuration, and later with the correct one.
    BadConfig = "bad_config",
    /// A node on the last release restarts on the current one.
    Upgrade = "upgrade",
    /// A node restarts on the last release.
    Rollback = "rollback",
    /// An operator tries to raise the cluster version.
    FinalizeUpgrade = "finalize_upgrade",
    /// A node fails just after it has applied a command, preferably a rare one.
    AimedAtCommand = "aimed_at_command",
    /// A node fails just after it has won an election.
    AimedAtElection = "aimed_at_election",
    /// A node fails just after it has applied a step of a membership change.
    AimedAtMembership = "aimed_at_membership",
    /// Nodes run with unusual Raft settings.
    Knobs = "knobs",
    /// Many devices pair at once.
    Stampede = "stampede",
    /// Clients retry without backoff.
    RetryStorm = "retry_storm",
    /// A recorded request is sent again.
    Replay = "replay",
    /// Another account's primary scans the code.
    WrongPhone = "wrong_phone",
    /// A watch is interrupted and resumed on another node.
    BrokenWatch = "broken_watch",
    AbandonedTicket = "abandoned_ticket",
    /// Most of the load goes to one account.
    HotAccount = "hot_account",
    /// The primary approves a device key other than the companion's.
    SwappedKey = "swapped_key",
    Malformed = "malformed",
    Oversized = "oversized",
    /// A client presents a forged token that names another region's signing key.
    ForeignToken = "foreign_token",
    /// A watcher reads its stream slowly.
    SlowReader = "slow_reader",
    /// Many watches open and close at the same time.
    StreamFlood = "stream_flood",
    /// Strangers request typed codes for an account while its owner pairs by one.
    StrangerCodes = "stranger_codes",
    /// The source of a handoff goes offline, and resumes when it returns.
    SourceGone = "source_gone",
    CompanionGone = "companion_gone",
    HandoffSkipped = "handoff_skipped",
    /// One side gives up on a handoff.
    HandoffFailed = "handoff_failed",
    /// The companion is unlinked during its handoff.
    HandoffUnlinked = "handoff_unlinked",
    /// The account migrates during a handoff.
    HandoffMoved = "handoff_moved",
}

impl Fault {
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|fault| fault.as_str() == name)
    }

    /// Whether the workload injects this fault, as opposed to the world.
    pub fn is_client_fault(self) -> bool {
        self >= Self::Stampede
    }

    /// Whether the fault can keep nodes from working together.
    pub fn disturbs_nodes(self) -> bool {
        let is_for_clients = (Self::RequestDelay..=Self::FeedReorder).contains(&self) || self == Self::ReplyLost;
        let is_harmless = matches!(self, Self::ClockSkew | Self::ClockDrift | Self::DiskLow | Self::FinalizeUpgrade);
        !is_for_clients && !is_harmless
    }

    /// Whether this client fault disturbs a handoff, on an account of its own.
    pub fn is_handoff_fault(self) -> bool {
        (Self::SourceGone..=Self::HandoffMoved).contains(&self)
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

/// A fault with its parameters. Nodes are zero-based indexes, times are simulated milliseconds, and rates are per 1,000
/// messages. The fault heals after `for_ms`; 0 means that it lasts until `World::heal`.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "fault", rename_all = "snake_case")]
pub enum Injection {
    /// Drops messages.
    MessageLoss { per_mille: u32, for_ms: u64 },
    /// Delays messages by up to `extra_ms`.
    MessageDelay { per_mille: u32, extra_ms: u64, for_ms: u64 },
    /// Duplicates messages between nodes.
    MessageDuplicate { per_mille: u32, for_ms: u64 },
    /// Reorders messages between nodes.
    MessageReorder { per_mille: u32, for_ms: u64 },
    /// Delivers writes of devices seconds late.
    RequestDelay { per_mille: u32, for_ms: u64 },
    /// Delivers writes of devices again, seconds later.
    RequestReplay { per_mille: u32, for_ms: u64 },
    /// Delivers revocation feed messages again, much later.
    FeedReplay { per_mille: u32, for_ms: u64 },
    /// Reorders revocation feed messages.
    FeedReorder { per_mille: u32, for_ms: u64 },
    /// Isolates `nodes` from the other nodes and, if `clients` is set, from the clients.
    Partition { nodes: Vec<usize>, clients: bool, for_ms: u64 },
    /// Drops outbound traffic of `nodes`. They still receive.
    OneWayPartition { nodes: Vec<usize>, clients: bool, for_ms: u64 },
    /// Closes each connection between `a` and `b` when it is used, as a proxy without a backend does.
    ProxyDown { a: usize, b: usize, for_ms: u64 },
    /// Blocks traffic between `a` and `b`.
    PartialPartition { a: usize, b: usize, for_ms: u64 },
    /// Resets all connections of the node.
    ConnectionReset { node: usize },
    /// Makes the node's existing connections half-open.
    HalfOpen { node: usize },
    /// Fails the node's DNS lookups.
    NamesGone { node: usize, for_ms: u64 },
    /// Kills the process and restarts it after `down_ms`. With 0 it stays down until started explicitly.
    Crash { node: usize, down_ms: u64 },
    /// Like `Crash`, but the machine closes the process's connections at once, as after SIGKILL.
    CrashAndClose { node: usize, down_ms: u64 },
    /// Kills the process at a failpoint, after letting it pass `skip` times. It stays armed over restarts.
    CrashAtPoint { node: usize, point: String, skip: u32, down_ms: u64 },
    /// Cuts the power. Each machine loses the last `lose_per_mille` of its unsynced writes.
    PowerLoss { nodes: Vec<usize>, lose_per_mille: u32, down_ms: u64 },
    /// Cuts the power during the next sync, whose data is lost.
    TornWrite { node: usize, down_ms: u64 },
    /// Fails the next sync.
    SyncError { node: usize, down_ms: u64 },
    /// Fails the node's next `reads` reads.
    ReadError { node: usize, reads: u32 },
    /// Limits the disk's free space.
    DiskFull { node: usize, free_bytes: u64, for_ms: u64 },
    /// Leaves only the reserve for sign-outs free.
    DiskLow { node: usize, for_ms: u64 },
    /// Delays each sync by up to `sync_ms_max`.
    SlowDisk { node: usize, sync_ms_max: u64, for_ms: u64 },
    /// Flips one bit in each of `records` log records, which may include the vote.
    BitRotLog { node: usize, records: u32 },
    /// Flips one bit in each of `records` state machine records.
    BitRotState { node: usize, records: u32 },
    /// Erases the data directory and restarts the node after `down_ms`.
    Wipe { node: usize, down_ms: u64 },
    /// Stops the node until a peer confirms that it may start again with an empty store.
    StoreDamaged { node: usize },
    /// Copies the disk. After `age_ms`, once the other nodes are healthy, restarts the node from that copy.
    OlderCopy { node: usize, age_ms: u64, down_ms: u64 },
    /// Deletes a state machine record that no client depends on.
    StateDivergence { node: usize },
    /// Freezes the process.
    Pause { node: usize, for_ms: u64 },
    /// Offsets the wall clock.
    ClockSkew { node: usize, skew_ms: i64 },
    /// Speeds up the wall and monotonic clocks by `ppm` parts per million.
    ClockDrift { node: usize, ppm: i64 },
    /// Steps the wall clock. With `monotonic`, a forward step also moves the monotonic clock.
    ClockJump { node: usize, by_ms: i64, monotonic: bool },
    /// Kills each of `nodes` `times` times, `every_ms` apart, and restarts it `down_ms` after each kill.
    RestartStorm { nodes: Vec<usize>, times: u32, every_ms: u64, down_ms: u64 },
    /// Drops the node's next `answers` replies to client mutations.
    ReplyLost { node: usize, answers: u32 },
    /// Transfers leadership of every shard that `node` leads to `to`.
    LeaderTransfer { node: usize, to: usize },
    /// Restarts the process without its region's keys, and again with them when the fault heals.
    BadConfig { node: usize, for_ms: u64 },
    /// Restarts a node of the last release on the current one.
    Upgrade { node: usize, down_ms: u64 },
    /// Restarts the node on the last release, unless the upgrade may have been finalized.
    Rollback { node: usize, down_ms: u64 },
    /// Sends FinalizeUpgrade to the node.
    FinalizeUpgrade { node: usize },
    /// Waits for a command. The effect then lasts for `down_ms`.
    AimedAtCommand { effect: AimedEffect, down_ms: u64 },
    /// Waits for an election.
    AimedAtElection { effect: AimedEffect, down_ms: u64 },
    /// Waits for a membership change.
    AimedAtMembership { effect: AimedEffect, down_ms: u64 },
}

/// What an aimed fault does to its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AimedEffect {
    Crash,
    PowerLoss,
    Partition,
    Pause,
}

/// Matches every [`Injection`] whose only target is its `node` field, and binds that field.
macro_rules! single_node {
    ($node:ident) => {
        Self::ConnectionReset { node: $node }
            | Self::HalfOpen { node: $node }
            | Self::NamesGone { node: $node, .. }
            | Self::BadConfig { node: $node, .. }
            | Self::Crash { node: $node, .. }
            | Self::CrashAndClose { node: $node, .. }
            | Self::CrashAtPoint { node: $node, .. }
            | Self::TornWrite { node: $node, .. }
            | Self::SyncError { node: $node, .. }
            | Self::ReadError { node: $node, .. }
            | Self::DiskFull { node: $node, .. }
            | Self::SlowDisk { node: $node, .. }
            | Self::BitRotLog { node: $node, .. }
            | Self::BitRotState { node: $node, .. }
            | Self::Wipe { node: $node, .. }
            | Self::Pause { node: $node, .. }
            | Self::ClockSkew { node: $node, .. }
            | Self::ClockDrift { node: $node, .. }
            | Self::ClockJump { node: $node, .. }
            | Self::ReplyLost { node: $node, .. }
            | Self::DiskLow { node: $node, .. }
            | Self::OlderCopy { node: $node, .. }
            | Self::StateDivergence { node: $node }
            | Self::StoreDamaged { node: $node }
            | Self::Upgrade { node: $node, .. }
            | Self::Rollback { node: $node, .. }
            | Self::FinalizeUpgrade { node: $node }
    };
}

impl Injection {
    pub fn fault(&self) -> Fault {
        match self {
            Self::MessageLoss { .. } => Fault::MessageLoss,
            Self::MessageDelay { .. } => Fault::MessageDelay,
            Self::MessageDuplicate { .. } => Fault::MessageDuplicate,
            Self::MessageReorder { .. } => Fault::MessageReorder,
            Self::RequestDelay { .. } => Fault::RequestDelay,
            Self::RequestReplay { .. } => Fault::RequestReplay,
            Self::AimedAtCommand { .. } => Fault::AimedAtCommand,
            Self::AimedAtElection { .. } => Fault::AimedAtElection,
            Self::AimedAtMembership { .. } => Fault::AimedAtMembership,
            Self::FeedReplay { .. } => Fault::FeedReplay,
            Self::FeedReorder { .. } => Fault::FeedReorder,
            Self::Partition { .. } => Fault::Partition,
            Self::OneWayPartition { .. } => Fault::OneWayPartition,
            Self::ProxyDown { .. } => Fault::ProxyDown,
            Self::PartialPartition { .. } => Fault::PartialPartition,
            Self::ConnectionReset { .. } => Fault::ConnectionReset,
            Self::HalfOpen { .. } => Fault::HalfOpen,
            Self::NamesGone { .. } => Fault::NamesGone,
            Self::Crash { .. } => Fault::Crash,
            Self::CrashAndClose { .. } => Fault::CrashAndClose,
            Self::CrashAtPoint { .. } => Fault::CrashAtPoint,
            Self::PowerLoss { .. } => Fault::PowerLoss,
            Self::TornWrite { .. } => Fault::TornWrite,
            Self::SyncError { .. } => Fault::SyncError,
            Self::ReadError { .. } => Fault::ReadError,
            Self::DiskFull { .. } => Fault::DiskFull,
            Self::SlowDisk { .. } => Fault::SlowDisk,
            Self::BitRotLog { .. } => Fault::BitRotLog,
            Self::BitRotState { .. } => Fault::BitRotState,
            Self::Wipe { .. } => Fault::Wipe,
            Self::StoreDamaged { .. } => Fault::StoreDamaged,
            Self::Pause { .. } => Fault::Pause,
            Self::ClockSkew { .. } => Fault::ClockSkew,
            Self::ClockDrift { .. } => Fault::ClockDrift,
            Self::ClockJump { .. } => Fault::ClockJump,
            Self::RestartStorm { .. } => Fault::RestartStorm,
            Self::ReplyLost { .. } => Fault::ReplyLost,
            Self::LeaderTransfer { .. } => Fault::LeaderTransfer,
            Self::BadConfig { .. } => Fault::BadConfig,
            Self::DiskLow { .. } => Fault::DiskLow,
            Self::OlderCopy { .. } => Fault::OlderCopy,
            Self::StateDivergence { .. } => Fault::StateDivergence,
            Self::Upgrade { .. } => Fault::Upgrade,
            Self::Rollback { .. } => Fault::Rollback,
            Self::FinalizeUpgrade { .. } => Fault::FinalizeUpgrade,
        }
    }

    /// Milliseconds until the fault heals; 0 if it does not heal by itself or has no duration.
    pub fn for_ms(&self) -> u64 {
        match self {
            Self::MessageLoss { for_ms, .. }
            | Self::MessageDelay { for_ms, .. }
            | Self::MessageDuplicate { for_ms, .. }
            | Self::MessageReorder { for_ms, .. }
            | Self::RequestDelay { for_ms, .. }
            | Self::RequestReplay { for_ms, .. }
            | Self::FeedReplay { for_ms, .. }
            | Self::FeedReorder { for_ms, .. }
            | Self::Partition { for_ms, .. }
            | Self::OneWayPartition { for_ms, .. }
            | Self::ProxyDown { for_ms, .. }
            | Self::PartialPartition { for_ms, .. }
            | Self::NamesGone { for_ms, .. }
            | Self::BadConfig { for_ms, .. }
            | Self::DiskFull { for_ms, .. }
            | Self::DiskLow { for_ms, .. }
            | Self::SlowDisk { for_ms, .. }
            | Self::Pause { for_ms, .. } => *for_ms,
            _ => 0,
        }
    }

    /// Retargets the fault at current cluster members. A single target that is not a member is mapped to one. A list
    /// drops its non-members but keeps at least one node. A pair stays two different nodes.
    pub fn retarget(&mut self, members: &[usize]) {
        let retarget =
            |node: &mut usize| *node = if members.contains(node) { *node } else { members[*node % members.len()] };
        match self {
            Self::Partition { nodes, .. }
            | Self::OneWayPartition { nodes, .. }
            | Self::PowerLoss { nodes, .. }
            | Self::RestartStorm { nodes, .. } => {
                if !nodes.iter().any(|node| members.contains(node)) {
                    nodes.iter_mut().take(1).for_each(retarget);
                }
                nodes.retain(|node| members.contains(node));
            }
            Self::ProxyDown { a, b, .. }
            | Self::PartialPartition { a, b, .. }
            | Self::LeaderTransfer { node: a, to: b } => {
                [&mut *a, &mut *b].into_iter().for_each(retarget);
                if a == b {
                    *b = members.iter().copied().find(|member| member != a).unwrap_or(*a);
                }
            }
            single_node!(node) => retarget(node),
            _ => {}
        }
    }

    /// Every node that the fault names.
    pub fn targets(&self) -> Vec<usize> {
        match self {
            Self::Partition { nodes, .. }
            | Self::OneWayPartition { nodes, .. }
            | Self::PowerLoss { nodes, .. }
            | Self::RestartStorm { nodes, .. } => nodes.clone(),
            Self::ProxyDown { a, b, .. }
            | Self::PartialPartition { a, b, .. }
            | Self::LeaderTransfer { node: a, to: b } => vec![*a, *b],
            single_node!(node) => vec![*node],
            _ => Vec::new(),
        }
    }

    /// The target node, if there is exactly one. For a pair of nodes, the first.
    pub fn node(&self) -> Option<usize> {
        match self {
            single_node!(node) | Self::LeaderTransfer { node, .. } => Some(*node),
            Self::Partition { nodes, .. }
            | Self::OneWayPartition { nodes, .. }
            | Self::PowerLoss { nodes, .. }
            | Self::RestartStorm { nodes, .. } => (nodes.len() == 1).then(|| nodes[0]),
            Self::ProxyDown { a, .. } | Self::PartialPartition { a, .. } => Some(*a),
            _ => None,
        }
    }
}

/// Failpoints for [`Injection::CrashAtPoint`]:
/// - `link.*`: the stages of a Link command, in order.
/// - `ticket.*`: the steps of the pairing saga.
/// - `*.mid`: detected by the disk tap. A committed entry's result is not written yet; a snapshot is partly received;
///   the log is about to be purged.
/// - `move.*`: between the steps of an account migration.
pub const FAILPOINTS: [&str; 16] = [
    "link.proposed",
    "link.appended",
    "link.synced",
    "link.applied",
    "link.answered",
    "link.committed",
    "ticket.approved",
    "ticket.settled",
    "apply.mid",
    "snapshot.mid",
    "purge.mid",
    "move.begun",
    "move.brought",
    "move.fenced",
    "move.committed",
    "move.entered",
];

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InjectError {
    /// The network does not support the fault. See `docs/testing.md`.
    #[error("{0} is not supported on this network")]
    Network(Fault),
    #[error("{0}: the node does not exist or is in the wrong state for this fault")]
    Node(Fault),
    /// At most a minority of nodes may have lost or corrupted data.
    #[error("{0}: a majority of nodes must keep their data")]
    Majority(Fault),
}

/// How often each kind of fault has fired.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct FaultCounts(BTreeMap<Fault, u64>);

impl FaultCounts {
    pub fn add(&mut self, fault: Fault) {
        self.add_many(fault, 1);
    }

    pub fn add_many(&mut self, fault: Fault, times: u64) {
        if times > 0 {
            *self.0.entry(fault).or_default() += times;
        }
    }

    pub fn get(&self, fault: Fault) -> u64 {
        self.0.get(&fault).copied().unwrap_or(0)
    }

    pub fn merge(&mut self, other: &Self) {
        other.iter().for_each(|(fault, times)| self.add_many(fault, times));
    }

    /// The kinds that have fired, in declaration order.
    pub fn iter(&self) -> impl Iterator<Item = (Fault, u64)> {
        self.0.iter().map(|(fault, times)| (*fault, *times))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retargeted_pair_is_two_members() {
        let members = [0, 2, 7];
        for (a, b) in (0..9).flat_map(|a| (0..9).map(move |b| (a, b))).filter(|(a, b)| a != b) {
            let mut injection = Injection::PartialPartition { a, b, for_ms: 1 };
            injection.retarget(&members);
            let targets = injection.targets();
            assert!(targets[0] != targets[1] && targets.iter().all(|node| members.contains(node)), "{injection:?}");
        }
    }
}
