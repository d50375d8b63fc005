//! Determines who requests an account mutation: the device whose proof it carries, or else the calling operator.

use http::Extensions;
use kindred_core::canonical::DeviceProof;
use kindred_core::command::{Command, Envelope, Proven, Submission};
use kindred_core::id::{AccountId, DeviceKey, RequestId, SessionId};
use kindred_wire::caller::{Caller, Role};
use kindred_wire::convert;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;

use crate::front::{Asked, POLICY_VERSION, by_cluster};

/// The requester of a mutation. The shard leader verifies a device's proof. An operator's certificate was verified in
/// the TLS handshake.
pub(crate) enum By {
    Device {
        asked: Asked,
        account: AccountId,
    },
    Operator {
        name: String,
        account: AccountId,
        request: RequestId,
    },
    /// The bearer of a valid token for this session.
    Holder {
        session: SessionId,
        account: AccountId,
        request: RequestId,
    },
}

impl By {
    /// Identifies the requester. The request fields `account` and `request_id` are used only if there is no proof.
    pub(crate) fn of(
        extensions: &Extensions,
        proof: Option<pb::DeviceProof>,
        account: &[u8],
        request_id: &[u8],
    ) -> Result<Self, Failure> {
        if proof.is_some() {
            let (proof, key) = convert::proof_in(proof)?;
            let asked = Asked { proof, key };
            let account = asked.account()?;
            asked.session()?;
            return Ok(Self::Device { asked, account });
        }
        Ok(Self::Operator {
            name: operator(extensions)?,
            account: convert::account_id(account, "account")?,
            request: convert::request_id(request_id, "request_id")?,
        })
    }

    pub(crate) fn account(&self) -> &AccountId {
        match self {
            Self::Device { account, .. } | Self::Operator { account, .. } | Self::Holder { account, .. } => account,
        }
    }

    pub(crate) fn request(&self) -> RequestId {
        match self {
            Self::Device { asked, .. } => asked.proof.request,
            Self::Operator { request, .. } | Self::Holder { request, .. } => *request,
        }
    }

    /// The requester's session. `None` for an operator.
    pub(crate) fn session(&self) -> Option<SessionId> {
        match self {
            Self::Device { asked, .. } => asked.proof.session,
            Self::Holder { session, .. } => Some(*session),
            Self::Operator { .. } => None,
        }
    }

    pub(crate) fn submission(&self, command: Command) -> Submission {
        let proven = match self {
            Self::Device { asked, .. } => return asked.submission(command),
            Self::Operator { name, .. } => Proven::Operator(name.clone()),
            Self::Holder { session, .. } => Proven::Token(*session),
        };
        by_cluster(Envelope { request: self.request(), policy_version: POLICY_VERSION, proven, command })
    }
}

/// Returns the calling operator's name. Fails for any other role.
pub(crate) fn operator(extensions: &Extensions) -> Result<String, Failure> {
    match extensions.get::<Caller>() {
        Some(Caller { role: Role::Operator, name }) => Ok(name.to_string()),
        _ => Err(Failure::new(Reason::CallerNotAllowed)),
    }
}

/// Decodes the proof of possession for a new key, and checks that it names `device_key`.
pub(crate) fn possession(proof: Option<pb::DeviceProof>, device_key: &DeviceKey) -> Result<DeviceProof, Failure> {
    let (proof, key) = convert::proof_in(proof).map_err(|_| Failure::from(convert::Invalid("possession")))?;
    if key != *device_key {
        return Err(Failure::new(Reason::ProofInvalid));
    }
    Ok(proof)
}
