//! Events of the world and their conversion to history notes.

use kindred_check::{Note, RecoveredAccount};

use crate::faults::Injection;
use crate::world::node::ExitCause;

#[derive(Clone, Debug, PartialEq)]
pub struct Event {
    /// Simulated time of the event.
    pub at_us: u64,
    pub kind: EventKind,
}

/// What happened in the simulated cluster. Nodes are identified by index.
#[derive(Clone, Debug, PartialEq)]
pub enum EventKind {
    Started {
        node: usize,
        is_restart: bool,
    },
    /// The simulator killed a process or cut its machine's power.
    Killed {
        node: usize,
        /// `crash`, `power_loss`, `wipe`, `older_copy` or `torn_write`.
        cause: &'static str,
        /// Unsynced write batches that were lost.
        lost: usize,
    },
    /// A process died at a failpoint or of an error.
    Died {
        node: usize,
        death: ExitCause,
    },
    Paused {
        node: usize,
    },
    Resumed {
        node: usize,
    },
    Injected(Injection),
    Healed(Injection),
    /// A node now considers itself the leader of a shard.
    Leader {
        shard: u32,
        node: usize,
        term: u64,
    },
    /// A node belongs to a different cluster than the first one observed.
    SecondCluster {
        node: usize,
        cluster: String,
    },
    Installed {
        shard: u32,
        node: usize,
        /// The snapshot's last entry.
        log_index: u64,
    },
    /// A node's copy of the linking state changed.
    Linking {
        node: usize,
        /// The version of the registry that holds it.
        revision: u64,
        state: kindred_check::LinkingState,
    },
    /// Disaster recovery rebuilt a shard.
    Recovered {
        shard: u32,
        /// The surviving node from which the shard was rebuilt.
        node: usize,
        /// The last committed entry that the survivor had.
        log_index: u64,
        /// The shard's accounts after the recovery.
        accounts: Vec<RecoveredAccount>,
    },
}

impl EventKind {
    /// Converts the event to a history note; `name` maps a node index to its name. A pause is recorded by its effect
    /// and not also as an injection, so that readers do not count it twice.
    pub fn to_note(&self, name: impl Fn(usize) -> String) -> Option<Note> {
        let kill = |node: usize, point: &str, log_index| Note::Kill {
            node: name(node),
            shard: None,
            point: point.to_owned(),
            log_index,
        };
        Some(match self {
            Self::Started { is_restart: false, .. } | Self::SecondCluster { .. } => return None,
            Self::Started { node, is_restart: true } => Note::Restart { node: name(*node) },
            Self::Killed { node, cause, .. } => kill(*node, cause, None),
            Self::Died { node, death: ExitCause::Failpoint { point, log_index } } => {
                kill(*node, point, Some(*log_index))
            }
            Self::Died { node, death: ExitCause::Storage(_) } => kill(*node, "sync_error", None),
            Self::Died { node, death: ExitCause::Start(_) } => kill(*node, "start", None),
            Self::Died { node, death: ExitCause::Panic(_) } => kill(*node, "panic", None),
            Self::Paused { node } => Note::Freeze { node: name(*node) },
            Self::Resumed { node } => Note::Thaw { node: name(*node) },
            Self::Injected(Injection::Pause { .. }) | Self::Healed(Injection::Pause { .. }) => return None,
            Self::Injected(injection) => Note::Fault {
                fault: injection.fault().as_str().to_owned(),
                node: injection.node().map(&name),
                peer: peer(injection).map(&name),
                detail: serde_json::to_string(injection).ok(),
            },
            Self::Healed(injection) => Note::Healed {
                fault: injection.fault().as_str().to_owned(),
                node: injection.node().map(&name),
                peer: peer(injection).map(&name),
            },
            Self::Leader { shard, node, term } => Note::Leader { shard: *shard, node: name(*node), term: *term },
            Self::Installed { shard, node, log_index } => {
                Note::Installed { shard: *shard, node: name(*node), log_index: *log_index }
            }
            Self::Linking { node, revision, state } => {
                Note::Linking { node: name(*node), revision: *revision, state: state.clone() }
            }
            Self::Recovered { shard, node, log_index, accounts } => {
                Note::Recovered { shard: *shard, node: name(*node), log_index: *log_index, accounts: accounts.clone() }
            }
        })
    }
}

fn peer(injection: &Injection) -> Option<usize> {
    match injection {
        Injection::ProxyDown { b, .. } | Injection::PartialPartition { b, .. } => Some(*b),
        Injection::LeaderTransfer { to, .. } => Some(*to),
        _ => None,
    }
}
