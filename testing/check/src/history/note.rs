//! History events other than operations: injected faults and observations from inside the cluster.

use serde::{Deserialize, Serialize};

use crate::history::LinkingState;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "note", rename_all = "snake_case")]
pub enum Note {
    Kill {
        node: String,
        /// The shard that the node led or was selected for.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        shard: Option<u32>,
        /// What the kill targeted: a failpoint (such as `link.committed`), the node's role (`follower`, `leader`,
        /// `frontend`), `region` for all nodes of a region, or `power_loss` for all nodes.
        point: String,
        /// The log index that the node had reached when it was killed.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        log_index: Option<u64>,
    },
    /// A node was paused. Its connections stay open.
    Freeze {
        node: String,
    },
    Thaw {
        node: String,
    },
    Restart {
        node: String,
    },
    /// Any other fault, such as a partition, a slow disk or a clock jump.
    Fault {
        /// The kind, named as in a scenario file: `partition`, `message_loss`, `clock_jump` and so on.
        fault: String,
        /// The affected node; absent if the fault affects all nodes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        node: Option<String>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        peer: Option<String>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        detail: Option<String>,
    },
    /// A lasting fault was removed.
    Healed {
        fault: String,
        /// The affected node; absent if the fault affected all nodes.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        node: Option<String>,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        peer: Option<String>,
    },
    /// A node considers itself the shard's leader.
    Leader {
        shard: u32,
        node: String,
        term: u64,
    },
    Installed {
        shard: u32,
        node: String,
        /// The last entry in the snapshot.
        log_index: u64,
    },
    /// The cluster was recovered from one node's data directory. There is one note per shard, before service resumes.
    Recovered {
        shard: u32,
        /// The node whose data directory was used.
        node: String,
        /// The last surviving committed entry. The effects of later entries are lost.
        log_index: u64,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        accounts: Vec<RecoveredAccount>,
    },
    /// A node's copy of the linking state changed. A new process starts with the default state.
    Linking {
        node: String,
        /// Grows with every change, and is the same on all nodes.
        revision: u64,
        #[serde(flatten)]
        state: LinkingState,
    },
    /// The rate limits of every node; 0 means none.
    Limits {
        account_per_minute: u32,
    },
    /// A scenario step finished. The step `serve` starts a *fault-free period*, which lasts until the next fault. The
    /// step `transit` bounds the transit time of messages. From `quorum_lost` to `quorum_possible`, no shard has a
    /// quorum.
    Step {
        name: String,
        ms: u64,
    },
    /// A call outside this history has ended the session, as the simulator's reference model has verified. Only a
    /// revocation can show that session here.
    EndedElsewhere {
        session: String,
        reason: String,
    },
    /// All tickets that a replica has on its disk or in memory at the end of the run.
    Tickets {
        shard: u32,
        node: String,
        tickets: Vec<StoredTicket>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveredAccount {
    pub account: String,
    /// The version at which the account resumes; higher than any it had before.
    pub set_version: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredTicket {
    pub ticket: String,
    pub state: TicketState,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
    /// The companion's key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub device_key: Option<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TicketState {
    Open,
    Scanned,
    Approved,
    Linked,
    Refused,
    Expired,
    Denied,
    Cancelled,
    Locked,
}

impl TicketState {
    pub fn is_terminal(self) -> bool {
        !matches!(self, Self::Open | Self::Scanned | Self::Approved)
    }
}
