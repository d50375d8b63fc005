//! What a client's error says about the cause, before any statistics.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ErrorKind {
    SignedOut,
    /// The device cannot read or write its own keys.
    Storage,
    /// Another connection uses the same session.
    Duplicate,
    Account,
    DeviceLimit,
    AddressLimit,
    Outdated,
    Incident,
    /// No reply arrived.
    Network,
    /// A signature or nonce was refused.
    Proof,
    /// The device's view of its session or account is wrong or out of date.
    State,
    /// The user mistyped a code, or used one that is no longer valid.
    Slip,
    /// Either the user was too slow, or the scan or the approval was lost.
    Expired,
    Server,
    /// Any other refusal.
    Refused,
    Other,
}

impl ErrorKind {
    pub fn of(error: &str, scope: &str) -> Self {
        match (error.trim().to_ascii_uppercase().as_str(), scope.trim().to_ascii_lowercase().as_str()) {
            ("SIGNED_OUT", _) => Self::SignedOut,
            ("STORAGE", _) => Self::Storage,
            ("CONNECTION_REPLACED", _) => Self::Duplicate,
            (_, "account") => Self::Account,
            (_, "device") => Self::DeviceLimit,
            (_, "address") => Self::AddressLimit,
            (_, "incident") | ("INCIDENT_FROZEN", _) => Self::Incident,
            ("ACCOUNT_LOCKED" | "ACCOUNT_NOT_FOUND" | "ACCOUNT_EXISTS" | "ACCOUNT_MOVING", _) => Self::Account,
            ("COMPANION_LIMIT_REACHED" | "QUARANTINED_ACTOR" | "SESSION_PINNED" | "TICKET_DENIED", _) => Self::Account,
            ("CLIENT_OUTDATED", _) => Self::Outdated,
            ("TIMEOUT" | "NETWORK", _) => Self::Network,
            ("PROOF_INVALID" | "APPROVAL_INVALID" | "NONCE_STALE", _) => Self::Proof,
            ("SESSION_UNKNOWN" | "DEVICE_KEY_ALREADY_LINKED" | "REQUEST_ID_REUSED" | "EPOCH_CHANGED", _) => Self::State,
            ("SET_VERSION_CONFLICT" | "WOULD_DROP_SIBLINGS" | "TICKET_NOT_READY", _) => Self::State,
            ("TICKET_NOT_FOUND" | "TICKET_ALREADY_USED" | "TICKET_CANCELLED", _) => Self::Slip,
            ("TICKET_EXPIRED", _) => Self::Expired,
            ("CODE_MISMATCH" | "TICKET_LOCKED", _) => Self::Slip,
            ("OVERLOADED" | "RATE_LIMITED" | "SHARD_UNAVAILABLE" | "DISK_FULL", _) => Self::Server,
            ("OUTCOME_UNKNOWN" | "NEW_TICKET", _) => Self::Server,
            (name, _) if kindred_wire::reason::Reason::from_name(name).is_some() => Self::Refused,
            _ => Self::Other,
        }
    }
}
