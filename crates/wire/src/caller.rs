//! The authenticated peer of a connection: the role and name in its certificate.

use std::sync::Arc;

use kindred_core::limits::LABEL_BYTES_MAX;

/// Request metadata key with which a gateway replaces `requester.location` in OpenTicket.
pub const LOCATION_METADATA: &str = "kindred-location-bin";
/// Request metadata key with which a gateway names its client's place in words, in OpenTicket and ScanTicket.
pub const PLACE_METADATA: &str = "kindred-place-bin";
/// Request metadata key with which a gateway passes the `Origin` header of an OpenTicket request.
pub const ORIGIN_METADATA: &str = "kindred-origin";
/// Request metadata key with which a gateway passes its client's IP address, for rate limits and to compare networks.
pub const CLIENT_ADDRESS_METADATA: &str = "kindred-client-address";
/// Request metadata key for WatchTicket. Its value is the latest version of the ticket that the caller has seen.
pub const TICKET_VERSION_METADATA: &str = "kindred-ticket-version";
/// Request metadata key that confirms a call during an incident. Its value is the incident's id.
pub const CONFIRM_INCIDENT_METADATA: &str = "kindred-confirm-incident";
/// Request metadata key with which a gateway tells StartRecovery how many ms ago, at least, the owner logged in.
pub const LOGIN_AGE_METADATA: &str = "kindred-login-age-ms";
/// Request metadata key with which a gateway says that the login's age is only that of its JWT, which may have been
/// refreshed since the owner logged in. Its value is `true`.
pub const LOGIN_UNDATED_METADATA: &str = "kindred-login-undated";
/// Request metadata key with which a gateway says by how many ms a login may be older, because its time is rounded.
pub const LOGIN_ROUNDING_METADATA: &str = "kindred-login-rounding-ms";
/// Request metadata key with which a gateway passes the owner's name to Register, Join and StartRecovery, in UTF-8.
pub const ACCOUNT_NAME_METADATA: &str = "kindred-account-name-bin";
/// Request metadata key with which an operator gives the reason for a change: a code, and optionally [`SHOWN_SUFFIX`].
pub const REASON_METADATA: &str = "kindred-reason";

/// Begins the name of each caller that is a backend. No certificate can have such a name.
pub const BACKEND_PREFIX: &str = "backend:";
/// The length of a reason code.
pub const REASON_BYTES_MAX: usize = 32;
/// Follows the name of a [`ReasonedActor`] if devices may see the reason. It does not count as part of its length.
pub const SHOWN_SUFFIX: &str = ":shown";

/// Whether `text` matches `[a-z0-9_.-]{1,32}`.
pub fn is_reason_code(text: &str) -> bool {
    let is_allowed = |byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'.' | b'-');
    (1..=REASON_BYTES_MAX).contains(&text.len()) && text.bytes().all(is_allowed)
}

/// The parts of an actor's name of the form `KIND:NAME:REASON`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReasonedActor<'a> {
    /// `backend` or `operator`.
    pub kind: &'a str,
    /// The name of the backend's key, or in the operator's certificate.
    pub name: &'a str,
    /// The reason code.
    pub reason: &'a str,
    /// Whether devices may see the reason.
    pub is_shown: bool,
}

impl<'a> ReasonedActor<'a> {
    /// Returns `None` for an actor that gave no reason.
    pub fn parse(actor: &'a str) -> Option<Self> {
        let (kind, rest) = actor.split_once(':').filter(|(kind, _)| matches!(*kind, "backend" | "operator"))?;
        let (name, reason) = rest.split_once(':')?;
        let shown = reason.strip_suffix(SHOWN_SUFFIX);
        Some(Self { kind, name, reason: shown.unwrap_or(reason), is_shown: shown.is_some() })
    }
}

/// The name of the backend's key, if the actor is a backend.
pub fn backend_name(actor: &str) -> Option<&str> {
    actor.strip_prefix(BACKEND_PREFIX)?.split(':').next()
}

/// The reason in an actor's name, if the actor asked that devices be shown it.
pub fn shown_reason(actor: &str) -> Option<&str> {
    ReasonedActor::parse(actor).filter(|actor| actor.is_shown).map(|actor| actor.reason)
}

/// A caller's role. [`crate::methods::METHODS`] lists the roles that may call each RPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// A server process in the cluster.
    Node,
    /// A server that makes calls on behalf of devices.
    Gateway,
    /// A person or program that administers the service.
    Operator,
    /// A probe, which may only report that its own rounds fail.
    Probe,
}

impl Role {
    /// Every role.
    pub const ALL: [Self; 4] = [Self::Node, Self::Gateway, Self::Operator, Self::Probe];

    /// The role's name in SPIFFE ids and configuration.
    pub fn name(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Gateway => "gateway",
            Self::Operator => "operator",
            Self::Probe => "probe",
        }
    }

    /// Parses a name returned by [`Self::name`].
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.name() == name)
    }
}

/// The authenticated caller, stored in a request's extensions. A request without one is refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Caller {
    /// The caller's role, which determines the methods it may call.
    pub role: Role,
    /// The caller's name within its role, for auditing; at most 64 bytes. Empty on a plaintext listener, which grants
    /// its configured role to every connection, and for a certificate that all nodes share.
    pub name: Arc<str>,
}

impl Caller {
    /// A caller on a plaintext listener that grants `role`.
    pub fn anonymous(role: Role) -> Self {
        Self { role, name: Arc::from("") }
    }

    /// This operator under the name `operator:NAME:REASON`, for a value of [`REASON_METADATA`]. Returns `None` if the
    /// code is invalid, or if that name is too long to be recorded.
    pub fn with_reason(&self, value: &str) -> Option<Self> {
        let code = value.strip_suffix(SHOWN_SUFFIX).unwrap_or(value);
        let fits = "operator::".len() + self.name.len() + code.len() <= LABEL_BYTES_MAX;
        (is_reason_code(code) && fits)
            .then(|| Self { role: self.role, name: format!("operator:{}:{value}", self.name).into() })
    }

    /// Returns true if the caller is anonymous or authenticated as `name`.
    pub fn may_act_as(&self, name: &str) -> bool {
        self.name.is_empty() || *self.name == *name
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operator_reason_is_a_valid_code_that_fits_beside_the_name() {
        let actor = |name: &str, value: &str| {
            Caller { role: Role::Operator, name: name.into() }.with_reason(value).map(|caller| caller.name)
        };
        let shown = actor("ann", "fraud:shown").unwrap();
        let expected = ReasonedActor { kind: "operator", name: "ann", reason: "fraud", is_shown: true };
        assert_eq!(ReasonedActor::parse(&shown), Some(expected));
        assert_eq!(shown_reason(&actor("ann", "shown").unwrap()), None);
        for value in ["", ":shown", "a:b", "Fraud", &"r".repeat(REASON_BYTES_MAX + 1)] {
            assert_eq!(actor("ann", value), None, "{value}");
        }
        assert!(actor(&"n".repeat(53), "r:shown").is_some() && actor(&"n".repeat(54), "r").is_none());
    }
}
