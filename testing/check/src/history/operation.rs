//! The client operations in a history.

use serde::{Deserialize, Serialize};

use crate::history::{HandoffLimits, RolloutAction};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum Operation {
    /// Creates an account with its primary session.
    Register {
        account: String,
        device_key: String,
    },
    Open {
        device_key: String,
    },
    Scan {
        account: String,
        ticket: String,
    },
    /// The primary approves a ticket, which links the companion.
    Approve {
        account: String,
        ticket: String,
        /// The companion's key.
        device_key: String,
        request: String,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        replaces: Option<String>,
    },
    Deny {
        account: String,
        ticket: String,
    },
    Cancel {
        ticket: String,
    },
    List {
        account: String,
        #[serde(default)]
        level: Level,
    },
    /// Requests a node's verdict on a session.
    Validate {
        account: String,
        session: String,
        #[serde(default)]
        level: Level,
        /// The token presented in place of the ids: one that `renew` issued for this session, or a forged one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        token: Option<String>,
    },
    /// A gateway checks a token locally. The check returns at once, even if all nodes are down.
    Check {
        account: String,
        session: String,
        /// A token that `renew` issued for this session, or a forged one.
        token: String,
    },
    /// A gateway waits for the next revocations on its feed, from any shard.
    Revocations,
    /// A device requests a new token. Changes no state.
    Renew {
        account: String,
        session: String,
    },
    /// Rotates a region's token-signing key or ticket key.
    TurnKey {
        /// The key being replaced. The id of a ticket key contains `.ticket.`.
        key: String,
        /// The key is retired at once, which invalidates everything it signed.
        retires: bool,
    },
    Unlink {
        account: String,
        session: String,
        /// The request id, which the tombstone will cite.
        request: String,
    },
    UnlinkOthers {
        account: String,
        keep: String,
        /// The request id, which the tombstones will cite.
        request: String,
        /// The session set version whose sessions are to end; if absent, the current one.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        set_version: Option<u64>,
    },
    Why {
        account: String,
        session: String,
    },
    /// The companion watches its ticket. Returns with the new session or the ticket's failure.
    WatchLinked {
        ticket: String,
        device_key: String,
    },
    /// A companion opens a ticket for the given account, to be paired by a typed code.
    OpenCode {
        device_key: String,
        account: String,
    },
    /// The primary submits a typed code.
    ScanCode {
        account: String,
        /// The code differs from every code displayed for this account.
        #[serde(default)]
        wrong: bool,
        /// The request id. Retries with one id are one attempt at the code.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        request: Option<String>,
        /// The ticket that has this code, if the client knows that it was opened at cluster version 2 or later.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ticket: Option<String>,
    },
    /// Waits for the next events of an account watch.
    Watch {
        account: String,
        /// The watcher's `set_version`; 0 if it has none.
        from: u64,
    },
    /// Replaces the primary. Ends the old primary's session, and the companions' unless they are kept.
    ReplacePrimary {
        account: String,
        /// The new primary's key.
        device_key: String,
        keep_companions: bool,
        /// The request id, which the tombstones will cite.
        request: String,
        /// The sessions that the command ends, if the caller knows them.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ends: Option<Vec<String>>,
    },
    /// Replaces a session's device key. Ends no session.
    RotateKey {
        account: String,
        session: String,
        device_key: String,
        request: String,
    },
    /// An operator locks the account, which suspends its sessions without ending them.
    Lock {
        account: String,
        request: String,
    },
    Unlock {
        account: String,
        request: String,
    },
    /// An operator migrates the account to another home region. Ends no session.
    MoveHome {
        account: String,
        to: String,
        request: String,
    },
    /// The primary pins or unpins a companion.
    Pin {
        account: String,
        session: String,
        pinned: bool,
        request: String,
    },
    /// An operator imports an account whose companions are past their quarantine and not pinned.
    Import {
        account: String,
        primary: String,
        companions: Vec<String>,
    },
    /// The source begins a history handoff. In every handoff call, `session` is the caller.
    BeginHandoff {
        account: String,
        session: String,
        companion: String,
        #[serde(default)]
        limits: HandoffLimits,
    },
    HandoffHeartbeat {
        account: String,
        session: String,
        companion: String,
        attempt: u64,
    },
    AckChunks {
        account: String,
        session: String,
        attempt: u64,
    },
    ResumeHandoffs {
        account: String,
        session: String,
    },
    SkipHandoff {
        account: String,
        session: String,
    },
    FailHandoff {
        account: String,
        session: String,
        companion: String,
        attempt: u64,
    },
    /// Waits for the next status on a handoff watch.
    WatchHandoff {
        account: String,
        companion: String,
    },
    /// A stranger scans a ticket in the account's name, with a proof that no device of the account signed.
    ForgedScan {
        account: String,
    },
    /// An operator starts the rollout of a linking policy.
    StartRollout {
        request: String,
    },
    ChangeRollout {
        policy_version: u64,
        action: RolloutAction,
        request: String,
    },
    OpenIncident {
        request: String,
    },
    UpdateIncident {
        incident: u64,
        request: String,
    },
    CloseIncident {
        incident: u64,
        request: String,
    },
    /// Deletes the account and ends all its sessions.
    Delete {
        account: String,
        request: String,
    },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    /// Sees everything acknowledged before the call.
    #[default]
    Linearizable,
    /// Reads one replica and may be stale. Exempt from the real-time checks, but not from the version checks.
    Local,
}

impl Operation {
    /// The operations that gateways perform locally. They continue while all nodes are down, so they are no measure of
    /// node availability.
    pub const GATEWAY_LOCAL: [&str; 2] = ["check", "revocations"];

    /// The operation's name, as in the `op` field of a history line.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Register { .. } => "register",
            Self::Open { .. } => "open",
            Self::Scan { .. } => "scan",
            Self::Approve { .. } => "approve",
            Self::Deny { .. } => "deny",
            Self::Cancel { .. } => "cancel",
            Self::List { .. } => "list",
            Self::Validate { .. } => "validate",
            Self::Check { .. } => "check",
            Self::Revocations => "revocations",
            Self::Renew { .. } => "renew",
            Self::TurnKey { .. } => "turn_key",
            Self::Unlink { .. } => "unlink",
            Self::UnlinkOthers { .. } => "unlink_others",
            Self::Why { .. } => "why",
            Self::WatchLinked { .. } => "watch_linked",
            Self::OpenCode { .. } => "open_code",
            Self::ScanCode { .. } => "scan_code",
            Self::Watch { .. } => "watch",
            Self::ReplacePrimary { .. } => "replace_primary",
            Self::RotateKey { .. } => "rotate_key",
            Self::Lock { .. } => "lock",
            Self::Unlock { .. } => "unlock",
            Self::MoveHome { .. } => "move_home",
            Self::Pin { .. } => "pin",
            Self::Import { .. } => "import",
            Self::BeginHandoff { .. } => "begin_handoff",
            Self::HandoffHeartbeat { .. } => "handoff_heartbeat",
            Self::AckChunks { .. } => "ack_chunks",
            Self::ResumeHandoffs { .. } => "resume_handoffs",
            Self::SkipHandoff { .. } => "skip_handoff",
            Self::FailHandoff { .. } => "fail_handoff",
            Self::WatchHandoff { .. } => "watch_handoff",
            Self::ForgedScan { .. } => "forged_scan",
            Self::StartRollout { .. } => "start_rollout",
            Self::ChangeRollout { .. } => "change_rollout",
            Self::OpenIncident { .. } => "open_incident",
            Self::UpdateIncident { .. } => "update_incident",
            Self::CloseIncident { .. } => "close_incident",
            Self::Delete { .. } => "delete",
        }
    }

    pub fn account(&self) -> Option<&str> {
        match self {
            Self::Register { account, .. }
            | Self::Scan { account, .. }
            | Self::Approve { account, .. }
            | Self::Deny { account, .. }
            | Self::List { account, .. }
            | Self::Validate { account, .. }
            | Self::Check { account, .. }
            | Self::Renew { account, .. }
            | Self::Unlink { account, .. }
            | Self::UnlinkOthers { account, .. }
            | Self::Why { account, .. }
            | Self::OpenCode { account, .. }
            | Self::ScanCode { account, .. }
            | Self::Watch { account, .. }
            | Self::ReplacePrimary { account, .. }
            | Self::RotateKey { account, .. }
            | Self::Lock { account, .. }
            | Self::Unlock { account, .. }
            | Self::MoveHome { account, .. }
            | Self::Pin { account, .. }
            | Self::Import { account, .. }
            | Self::BeginHandoff { account, .. }
            | Self::HandoffHeartbeat { account, .. }
            | Self::AckChunks { account, .. }
            | Self::ResumeHandoffs { account, .. }
            | Self::SkipHandoff { account, .. }
            | Self::FailHandoff { account, .. }
            | Self::WatchHandoff { account, .. }
            | Self::ForgedScan { account }
            | Self::Delete { account, .. } => Some(account),
            Self::Open { .. }
            | Self::Cancel { .. }
            | Self::WatchLinked { .. }
            | Self::TurnKey { .. }
            | Self::StartRollout { .. }
            | Self::ChangeRollout { .. }
            | Self::OpenIncident { .. }
            | Self::UpdateIncident { .. }
            | Self::CloseIncident { .. }
            | Self::Revocations => None,
        }
    }

    /// Whether the operation is a linearizable `list` or `validate`. A `why` is never linearizable.
    pub fn is_linearizable_read(&self) -> bool {
        matches!(
            self,
            Self::List { level: Level::Linearizable, .. } | Self::Validate { level: Level::Linearizable, .. }
        )
    }

    /// The request id that identifies retries of one command, if the operation has one.
    pub fn request(&self) -> Option<&str> {
        match self {
            Self::Approve { request, .. }
            | Self::Unlink { request, .. }
            | Self::UnlinkOthers { request, .. }
            | Self::ReplacePrimary { request, .. }
            | Self::RotateKey { request, .. }
            | Self::Lock { request, .. }
            | Self::Unlock { request, .. }
            | Self::MoveHome { request, .. }
            | Self::Pin { request, .. }
            | Self::Delete { request, .. } => Some(request),
            _ => None,
        }
    }

    /// The companion's key, if the operation opens a ticket.
    pub fn opening_key(&self) -> Option<&str> {
        match self {
            Self::Open { device_key } | Self::OpenCode { device_key, .. } => Some(device_key),
            _ => None,
        }
    }

    /// The ticket of an operation that can report a link.
    pub fn link_ticket(&self) -> Option<&str> {
        match self {
            Self::Approve { ticket, .. } | Self::WatchLinked { ticket, .. } => Some(ticket),
            _ => None,
        }
    }

    pub fn is_read(&self) -> bool {
        matches!(
            self,
            Self::List { .. }
                | Self::Validate { .. }
                | Self::Renew { .. }
                | Self::Why { .. }
                | Self::Watch { .. }
                | Self::WatchHandoff { .. }
                | Self::Check { .. }
                | Self::Revocations
        )
    }
}
