//! Pairing tickets, approvals and their outcomes.

use super::{Device, Rejection, TicketReplies};
use crate::id::{AccountId, Digest, PublicKey, RegionIndex, RegionKeyId, RequestId, SessionId, Signature, TicketId};
use crate::limits::{CODE_TICKET_TTL_MS, CODE_TRIES_MAX, LABEL_BYTES_MAX, ORIGIN_BYTES_MAX, QR_TICKET_TTL_MS};
use crate::model::{StepUp, TicketTerms};

/// How a ticket reaches the approving device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Method {
    /// The companion shows a QR code that changes periodically.
    Qr,
    /// The companion shows a code, which the user types on a device of the named account.
    Code {
        /// The account that the user entered on the companion.
        account: AccountId,
        /// Failed attempts, initially 0. At [`Ticket::code_tries_max`] the ticket is LOCKED.
        wrong_tries: u8,
    },
    /// The companion shows a code that names no account. As with a QR code, the first scan binds the ticket (I54).
    UnboundCode,
}

/// The device requesting a link, shown to the owner before approval.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Requester {
    /// The companion's self-reported description.
    pub device: Device,
    /// Coarse location as seen by the companion's gateway.
    pub location: String,
}

/// What a gateway observed about the device that opened a ticket. Each field is empty if it is unknown.
///
/// **Invariant:** every scan of a ticket reports the context of the request that created it. No later call, not even a
/// retry from another network, changes it (I44).
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct RequesterContext {
    /// The IP version, then the prefix of the address. The whole address is never stored.
    pub network: Vec<u8>,
    /// A place in words, such as a city and a country.
    pub place: String,
    /// The origin of the web page.
    pub origin: String,
}

impl RequesterContext {
    /// Whether the device is on `network`; `None` if either is unknown or their IP versions differ.
    pub fn is_on(&self, network: &[u8]) -> Option<bool> {
        (self.network.first()? == network.first()?).then(|| self.network == network)
    }

    pub(crate) fn is_oversized(&self) -> bool {
        self.network.len().max(self.place.len()) > LABEL_BYTES_MAX || self.origin.len() > ORIGIN_BYTES_MAX
    }
}

/// A single-use, expiring pairing offer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ticket {
    /// The ticket's id, derived by [`TicketId::compose`].
    pub id: TicketId,
    /// The companion's key; everything in the ticket is bound to it.
    pub device_key: PublicKey,
    pub method: Method,
    /// Whether a second account scanned the ticket after the first. If so, the companion should open a new one.
    pub contested: bool,
    pub opened_by: RequestId,
    pub requester: Requester,
    /// `None` if no gateway reported anything, and before cluster version 3.
    pub context: Option<Box<RequesterContext>>,
    /// The ticket key from which its refs, code and watch secret are derived. `None` in older tickets.
    pub key: Option<RegionKeyId>,
    /// `None` if the ticket was opened at cluster version 1.
    pub terms: Option<TicketTerms>,
    /// Shard time of opening.
    pub opened_at_ms: u64,
    /// Shard time at which an OPEN or SCANNED ticket expires.
    pub deadline_ms: u64,
    /// The ticket's version, which starts at 1 and rises with every change.
    pub version: u64,
    pub state: TicketState,
    /// `None` if the ticket was opened at cluster version 1. Changing them does not raise `version`.
    pub replies: Option<TicketReplies>,
    /// The longest lifetime of the new session; 0 for no limit. The requester sets it, and the approval may lower it.
    pub session_lifetime_ms: u64,
    /// Goes into the QR codes of a ticket that a leader opened in memory. Otherwise 0.
    pub reference_salt: u64,
}

impl Ticket {
    /// Whether the ticket was opened by a compact entry ([`crate::state_machine::command::Entry::is_compact`]).
    pub fn is_compact(&self) -> bool {
        self.replies.is_some()
    }

    /// The decision of `account`, if this ticket may be its only record.
    pub fn outcome_at(&self, account: &AccountId) -> Option<TicketOutcome> {
        match &self.state {
            _ if !self.is_compact() => None,
            TicketState::Linked { account: at, receipt, .. } if at == account => {
                Some(TicketOutcome::Linked(receipt.clone()))
            }
            TicketState::Refused { account: at, reason } if at == account => {
                Some(TicketOutcome::Refused(reason.clone()))
            }
            _ => None,
        }
    }

    /// The account that this ticket waits for, if the ticket is APPROVED and both are in the same region.
    pub fn awaited_regional_account(&self) -> Option<&AccountId> {
        match &self.state {
            TicketState::Approved { scan, .. } if scan.home == self.id.region() => Some(&scan.account),
            _ => None,
        }
    }

    /// The version of the linking policy that the ticket was opened under; 0 if it has no terms.
    pub fn policy_version(&self) -> u64 {
        self.terms.as_ref().map_or(0, |terms| terms.policy_version)
    }

    /// The number of wrong codes that lock the ticket.
    pub fn code_tries_max(&self) -> u8 {
        self.terms.as_ref().map_or(CODE_TRIES_MAX, |terms| terms.code_tries_max.max(1))
    }

    /// Whether an approval must carry the match number. A location that no gateway reported counts as different.
    pub fn needs_number_match(&self) -> bool {
        // Without a QR code to carry the companion's key, the owner must confirm the number derived from it.
        if self.method != Method::Qr {
            return true;
        }
        let scanned_from = match &self.state {
            TicketState::Scanned(scan) | TicketState::Approved { scan, .. } => scan.location.as_deref(),
            _ => None,
        };
        match self.terms.as_ref().map_or(StepUp::Never, |terms| terms.step_up) {
            StepUp::Never => false,
            StepUp::DifferentContext => scanned_from.is_none_or(|at| at.is_empty() || at != self.requester.location),
            StepUp::Always => true,
        }
    }

    /// Whether no device has scanned the ticket or typed a code for it. Either would have raised its version.
    pub fn is_unscanned(&self) -> bool {
        matches!(
            (&self.state, self.version),
            (TicketState::Open, 1) | (TicketState::Expired | TicketState::Cancelled, 2)
        )
    }
}

impl Method {
    /// The lifetime of a ticket that has no terms.
    pub(crate) fn default_ttl_ms(&self) -> u64 {
        match self {
            Self::Qr => QR_TICKET_TTL_MS,
            Self::Code { .. } | Self::UnboundCode => CODE_TICKET_TTL_MS,
        }
    }
}

/// State of a ticket, with the data that belongs to that state.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant)] // nearly every ticket becomes the largest one
pub enum TicketState {
    Open,
    /// Bound to an account; waiting for its decision.
    Scanned(Scan),
    /// Approved, and waiting for the account's shard to decide the link.
    Approved {
        scan: Scan,
        approval: Approval,
        /// Opaque bytes for the companion.
        envelope: Vec<u8>,
        /// Shard time of the approval.
        approved_at_ms: u64,
        /// The request that approved it; a retry of it gets the receipt.
        approved_by: RequestId,
    },
    /// The account's shard linked the companion.
    Linked {
        account: AccountId,
        receipt: Receipt,
        /// Opaque bytes for the companion.
        envelope: Vec<u8>,
    },
    /// The account's shard refused the link.
    Refused {
        account: AccountId,
        reason: Rejection,
    },
    Expired,
    /// The account's owner rejected the link.
    Denied,
    /// The companion abandoned the ticket.
    Cancelled,
    /// Too many wrong codes were typed.
    Locked,
}

impl TicketState {
    /// Whether the ticket is OPEN or SCANNED, and so expires at its deadline.
    pub fn is_waiting(&self) -> bool {
        matches!(self, Self::Open | Self::Scanned(_))
    }

    pub fn is_terminal(&self) -> bool {
        !matches!(self, Self::Open | Self::Scanned(_) | Self::Approved { .. })
    }
}

/// The approver of a ticket, from a linearizable read in the account's home region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scan {
    pub account: AccountId,
    /// The account's home region, recorded so that the link needs no directory lookup.
    pub home: RegionIndex,
    /// The session that scanned; only it may approve or deny.
    pub approver: SessionId,
    /// The approver's device key at the time of the scan.
    pub approver_key: PublicKey,
    /// The account's auth_epoch at the time of the scan.
    pub auth_epoch: u64,
    /// Shard time of the scan.
    pub scanned_at_ms: u64,
    /// Coarse location as seen by the approver's gateway. `None` if none was reported, and at cluster version 1.
    pub location: Option<String>,
}

/// What an approval asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApprovalKind {
    /// Add a session.
    Link,
    /// Add a session and end the named one.
    LinkReplacing(SessionId),
}

/// The approver's signed statement; see [`crate::crypto::canonical::approval_bytes`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Approval {
    /// Link, or link replacing a named session.
    pub kind: ApprovalKind,
    /// The account to link to.
    pub account: AccountId,
    /// The account's auth_epoch. The approval is void once that changes.
    pub auth_epoch: u64,
    /// The ticket being approved.
    pub ticket: TicketId,
    /// SHA-256 of the companion's device key, as the approver saw it.
    pub device_key_hash: Digest,
    /// The approving session.
    pub approver: SessionId,
    /// SHA-256 of the envelope.
    pub envelope_hash: Digest,
    /// How long the approval is valid after the scan, in the time of the ticket's shard.
    pub lifetime_ms: u64,
    /// Signature by the approver's device key over the other fields and the cluster id.
    pub signature: Signature,
}

impl Approval {
    /// Whether `other` is this approval, possibly signed again by the same `approver`.
    pub fn is_same(&self, other: &Self, approver: &PublicKey) -> bool {
        let signature = if approver.key_type().has_stable_signatures() { other.signature } else { self.signature };
        *self == Self { signature, ..other.clone() }
    }
}

/// Result of a link. Every retry returns the same receipt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The new session.
    pub session: SessionId,
    /// The new session's sequence number.
    pub seq: u64,
    /// set_version before the link.
    pub version_before: u64,
    /// set_version after the link.
    pub version_after: u64,
    /// Set digest after the link.
    pub digest_after: Digest,
    /// Live sessions before the link, ordered by seq.
    pub sessions_before: Vec<SessionId>,
    /// Live sessions after the link, ordered by seq.
    pub sessions_after: Vec<SessionId>,
    /// Log index at the account's shard.
    pub log_index: u64,
}

/// Final outcome of an approved ticket, decided once in the log of the account's shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TicketOutcome {
    Linked(Receipt),
    Refused(Rejection),
    /// Cancelled by the companion after the approval and before the link.
    Cancelled,
    /// Not linked in time.
    Expired,
}
