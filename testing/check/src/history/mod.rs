//! The history format. A history records what clients requested and received, as JSON Lines with one [`Event`] per
//! line. Unknown fields are ignored. An unknown `kind`, `op`, `outcome` or `note` is an error.
//!
//! ```json
//! {"id":7,"client":"phone","at_us":1200,"kind":"call","op":"unlink","account":"a","session":"5e","request":"91"}
//! {"id":7,"client":"phone","at_us":5200,"kind":"return","op":"unlink","outcome":"ok","set_version":5,"tombstones":[]}
//! ```
//!
//! `kind` is `call` with an [`Operation`], `return` with an [`Outcome`], or `note` with a [`Note`]. Variants are
//! written in snake case. Ids are any consistently spelled text.
//!
//! A call without a return is *unknown*: it may take effect at any later time, or never. After an unknown write, the
//! client continues under a new name (`phone~1`), as does a gateway that restarts without its state. A retry is a new
//! operation with the same `request`.
//!
//! # Fields of an `ok` return
//!
//! [`Answer`] describes the fields. `?` marks an optional one. A mutation may also give its `log_index`.
//!
//! | `op` | Fields |
//! |---|---|
//! | `register` | `session`, `seq`, `set_version` |
//! | `open`, `open_code` | `ticket`, `policy_version`?, `node`? |
//! | `scan_code` | `ticket`, `device_key` |
//! | `approve` | `session`, `seq`, `set_version`, `sessions`, `by`? |
//! | `watch_linked` | `account`, `session`, `seq`, `set_version`, `sessions`, `policy_version`? |
//! | `list` | `sessions`, `set_version` |
//! | `validate` | as `check`, and `set_version`, `age_ms`?, `shard`?, `log_index`? |
//! | `check` | `verdict`, `tombstones`?, `problem`?, `held`? |
//! | `renew` | `token`, `key` |
//! | `revocations` | `shard`, `tombstones`, `snapshot`? |
//! | `unlink` | `set_version`, `tombstones`, `by`?; or `held`, which counts as unknown |
//! | `unlink_others` | `set_version`, `tombstones`, `by`? |
//! | `replace_primary` | `session`, `set_version`, `tombstones` |
//! | `delete` | `set_version`, `tombstones` |
//! | `why` | `tombstones`? |
//! | `watch` | `told` |
//! | Handoff calls | `handoffs` |
//! | `start_rollout` | `policy_version` |
//! | `open_incident` | `incident` |
//!
//! # Writing another checker
//!
//! Use line numbers as time, and pair calls with returns by `id`. Treat attempts with one `request`, or approvals of
//! one `ticket`, as one command. Fold watch events per `client` and `account`. Then sort mutations by the version that
//! they produced, and compare that order with real time and with every set and verdict. Versions are dense, so this
//! needs no search.

pub mod handoff;
pub mod linking;
pub mod note;
pub mod operation;
pub mod reader;
pub mod recorder;

use serde::{Deserialize, Serialize};

pub use crate::history::handoff::{HandoffLimits, HandoffState, HandoffStatus, Party};
pub use crate::history::linking::{IncidentStatus, LinkingState, RolloutAction, RolloutState, RolloutStatus};
pub use crate::history::note::{Note, RecoveredAccount, StoredTicket, TicketState};
pub use crate::history::operation::{Level, Operation};

/// Maximum events per history. A recorder drops further events and reports that from [`crate::Recorder::finish`].
pub const EVENTS_MAX: usize = 4_000_000;

/// Clients whose name begins with this flood the nodes on purpose. Their calls are checked like any other, but are no
/// measure of availability.
pub const STORM_CLIENT_PREFIX: &str = "storm/";

/// One line of a history.
///
/// Line order is event order: a `call` is written before the request is sent, a `return` after the reply is received.
/// `at_us` is used only for display and durations. Events can share it, because simulated time stands still while code
/// runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// Pairs an operation's call with its return. A note has an id of its own.
    pub id: u64,
    /// The client's name. A client has one operation in flight at a time, but may continue after an unknown outcome.
    pub client: String,
    /// Microseconds on the recorder's monotonic clock.
    pub at_us: u64,
    #[serde(flatten)]
    pub body: Body,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Body {
    Call(Operation),
    /// The operation completed, or the client gave up on it.
    Return {
        /// The operation's name, repeated for readability and `grep`.
        op: String,
        #[serde(flatten)]
        outcome: Outcome,
    },
    Note(Note),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub enum Outcome {
    Ok(Box<Answer>),
    /// The operation had no effect and never will. If it *may* have had one, the outcome is [`Outcome::Unknown`].
    Refused(Refusal),
    /// A rate limit or a full queue refused this attempt. Only the admission checkers rely on that; to the others the
    /// outcome is unknown.
    Throttled(Throttle),
    /// No reply, or OUTCOME_UNKNOWN. The operation may take effect at any time after its call, or never.
    Unknown,
}

/// A successful reply. Fields that it did not contain are absent.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Answer {
    /// The account, for a call that did not name it (`watch_linked`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
    /// The new session (`register`, `approve`, `watch_linked`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub seq: Option<u64>,
    /// The full session set at `set_version` (`list`, and the receipt of `approve`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sessions: Option<Vec<SetMember>>,
    /// The version that a mutation created or a read saw.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub set_version: Option<u64>,
    /// The ticket that was opened or scanned.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ticket: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub device_key: Option<String>,
    /// The verdict on the session (`validate`, `check`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub verdict: Option<Verdict>,
    /// Whether another region is holding an unlink until the home region is reachable. For `unlink`, no session has
    /// ended yet. For `validate` and `check`, SUSPENDED is due to that unlink and not to a lock.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub held: bool,
    /// Why the token was rejected, named as in the public API (`validate`, `check`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// A unique label for the issued token (`renew`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The key that signed the token (`renew`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// For `validate`, `check` and `why`, the session's tombstone. For `unlink` and `unlink_others`, all that the
    /// command created. For `revocations`, those delivered, in log order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tombstones: Vec<Tombstone>,
    /// The session that signed the request (`unlink`, `unlink_others`, `approve`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// The staleness that a `validate` reported.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub age_ms: Option<u64>,
    /// Log index at which the command was committed. For `validate`, the last entry applied to the state that it read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log_index: Option<u64>,
    /// The events of a `watch`, in order of delivery.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub told: Vec<WatchEvent>,
    /// The shard in which these sessions ended (`revocations`), or that was read (`validate`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shard: Option<u32>,
    /// The tombstones are part of a snapshot and not new revocations (`revocations`).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub snapshot: bool,
    /// The status in the reply to a handoff call. `resume_handoffs` may return any number.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub handoffs: Vec<HandoffStatus>,
    /// The linking policy of the ticket (`open`, `open_code`, `watch_linked`), or of the rollout (`start_rollout`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub policy_version: Option<u64>,
    /// The node that issued the ticket (`open`, `open_code`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// The new incident's id (`open_incident`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub incident: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "what", rename_all = "snake_case")]
pub enum WatchEvent {
    /// The full set. Sent when a watch starts from 0 or the requested changes are no longer retained.
    Snapshot { set_version: u64, sessions: Vec<SetMember> },
    /// The next change; its version is one above the last.
    Change {
        set_version: u64,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        added: Vec<SetMember>,
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        ended: Vec<Tombstone>,
    },
    /// The membership is unchanged since the last reported version.
    Same { set_version: u64 },
    /// The account was deleted. This is the last event.
    Deleted { set_version: u64 },
}

impl WatchEvent {
    pub fn set_version(&self) -> u64 {
        match self {
            Self::Snapshot { set_version, .. }
            | Self::Change { set_version, .. }
            | Self::Same { set_version }
            | Self::Deleted { set_version } => *set_version,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SetMember {
    pub id: String,
    /// The session's sequence number in its account. Absent if the reply lists only ids, as a receipt does.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seq: Option<u64>,
}

/// A verdict on a session, named as in the public API.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum Verdict {
    Valid,
    SignedOut,
    /// Provisionally denied; the device keeps its credentials.
    Suspended,
    /// The token must be renewed.
    Stale,
    /// Not a valid credential.
    Malformed,
    /// No verdict is possible right now.
    Undetermined,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// Why the call was refused, named as in the public API.
    pub reason: String,
    /// The ended session's tombstone, if the reason is SIGNED_OUT (the caller's session) or SESSION_ENDED.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tombstone: Option<Tombstone>,
    /// The linking policy that applied, if the refusal names one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub policy_version: Option<u64>,
}

impl Refusal {
    pub fn new(reason: &str) -> Self {
        Self { reason: reason.to_owned(), tombstone: None, policy_version: None }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Throttle {
    /// RATE_LIMITED or OVERLOADED.
    pub reason: String,
    /// The limit or queue that refused the call.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retry_after_ms: Option<u64>,
    /// Whether it was the limit on wrong codes, which shares the scope `account` with the limit on scans.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub wrong_codes: bool,
}

impl Throttle {
    /// The scopes of the limits on new links.
    pub const BUDGET_SCOPES: [&str; 6] = ["account", "device", "address", "gateway", "tickets", "incident"];
    /// The scopes of the queues, which any call may find full.
    pub const QUEUE_SCOPES: [&str; 2] = ["shard", "node"];

    /// Whether a limit on new links refused the call.
    pub fn is_budget(&self) -> bool {
        self.reason == "RATE_LIMITED" || self.scope.as_deref().is_some_and(|scope| Self::BUDGET_SCOPES.contains(&scope))
    }
}

impl std::fmt::Display for Throttle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let scope = self.scope.as_deref().unwrap_or("none");
        let delay_ms = self.retry_after_ms.unwrap_or(0);
        write!(f, "{} with scope {scope} and a delay of {delay_ms} ms", self.reason)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Tombstone {
    pub session: String,
    /// Why the session ended, named as in the public API, such as `SELF_LOGOUT`.
    pub reason: String,
    /// Request id of the command that ended the session.
    pub command: String,
    /// Log index of the command that ended the session.
    pub log_index: u64,
    /// The session set version at which the session ended; 0 if not reported.
    pub set_version: u64,
}

impl Tombstone {
    /// Whether this is the minimal form left after 90 days or account deletion, without command and version.
    pub fn is_stub(&self) -> bool {
        self.command.is_empty()
    }

    /// The first version without the session, if reported.
    pub fn version(&self) -> Option<u64> {
        Some(self.set_version).filter(|version| *version > 0)
    }

    /// Whether both tombstones can describe the same sign-out. A stub is compared only on the fields that it has.
    pub fn agrees(&self, other: &Self) -> bool {
        if self.is_stub() || other.is_stub() {
            let of = |t: &Self| (t.session.clone(), t.reason.clone(), t.log_index);
            return of(self) == of(other);
        }
        self == other
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn assert_round_trip(body: Body, fields: &str) {
        let event = Event { id: 7, client: "phone".into(), at_us: 12, body };
        let line = format!(r#"{{"id":7,"client":"phone","at_us":12,{fields}}}"#);
        assert_eq!(serde_json::to_string(&event).unwrap(), line);
        assert_eq!(serde_json::from_str::<Event>(&line).unwrap(), event);
    }

    #[test]
    fn format_is_stable() {
        let unlink = Operation::Unlink { account: "a".into(), session: "s".into(), request: "r".into() };
        assert_round_trip(
            Body::Call(unlink),
            r#""kind":"call","op":"unlink","account":"a","session":"s","request":"r""#,
        );
        let answer = Answer { verdict: Some(Verdict::SignedOut), set_version: Some(3), ..Answer::default() };
        assert_round_trip(
            Body::Return { op: "validate".into(), outcome: Outcome::Ok(Box::new(answer)) },
            r#""kind":"return","op":"validate","outcome":"ok","set_version":3,"verdict":"SIGNED_OUT""#,
        );
        assert_round_trip(
            Body::Return { op: "list".into(), outcome: Outcome::Unknown },
            r#""kind":"return","op":"list","outcome":"unknown""#,
        );
        let refusal = Refusal::new("TICKET_EXPIRED");
        assert_round_trip(
            Body::Return { op: "approve".into(), outcome: Outcome::Refused(refusal) },
            r#""kind":"return","op":"approve","outcome":"refused","reason":"TICKET_EXPIRED""#,
        );
        let kill = Note::Kill { node: "n1".into(), shard: Some(2), point: "link.committed".into(), log_index: Some(9) };
        assert_round_trip(
            Body::Note(kill),
            r#""kind":"note","note":"kill","node":"n1","shard":2,"point":"link.committed","log_index":9"#,
        );
    }

    #[test]
    fn gateway_operations_round_trip() {
        let account = "a".into();
        let session = "s".into();
        let token = "t".into();
        assert_round_trip(
            Body::Call(Operation::Check { account, session, token }),
            r#""kind":"call","op":"check","account":"a","session":"s","token":"t""#,
        );
        assert_round_trip(Body::Call(Operation::Revocations), r#""kind":"call","op":"revocations""#);
        let answer = Answer { shard: Some(100), snapshot: true, ..Answer::default() };
        assert_round_trip(
            Body::Return { op: "revocations".into(), outcome: Outcome::Ok(Box::new(answer)) },
            r#""kind":"return","op":"revocations","outcome":"ok","shard":100,"snapshot":true"#,
        );
    }

    #[test]
    fn admission_and_linking_events_round_trip() {
        let throttle = Throttle {
            reason: "RATE_LIMITED".into(),
            scope: Some("device".into()),
            retry_after_ms: Some(9),
            wrong_codes: false,
        };
        assert_round_trip(
            Body::Return { op: "open".into(), outcome: Outcome::Throttled(throttle) },
            concat!(
                r#""kind":"return","op":"open","outcome":"throttled","#,
                r#""reason":"RATE_LIMITED","scope":"device","retry_after_ms":9"#
            ),
        );
        let rollouts = vec![RolloutStatus { policy_version: 1, state: RolloutState::RolledBack, stage: 0 }];
        let state = LinkingState { rollouts, ..LinkingState::default() };
        assert_round_trip(
            Body::Note(Note::Linking { node: "n1".into(), revision: 4, state }),
            concat!(
                r#""kind":"note","note":"linking","node":"n1","revision":4,"active":0,"#,
                r#""rollouts":[{"policy_version":1,"state":"rolled_back","stage":0}],"incidents":[]"#
            ),
        );
    }

    #[test]
    fn reads_default_to_linearizable() {
        let line = r#"{"id":1,"client":"c","at_us":0,"kind":"call","op":"list","account":"a"}"#;
        let event: Event = serde_json::from_str(line).unwrap();
        assert!(matches!(event.body, Body::Call(op) if op.is_linearizable_read()));
    }
}
