//! Determines who requests an account mutation: the device whose proof it carries, or else the calling operator.

use http::Extensions;
use kindred_core::crypto::canonical::DeviceProof;
use kindred_core::id::{AccountId, PublicKey, RequestId, SessionId};
use kindred_core::state_machine::command::{Command, Principal, Submission};
use kindred_wire::caller::{Caller, Role};
use kindred_wire::convert;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;

use super::submission::{SignedRequest, trusted_submission};

/// The requester of a mutation. The shard leader verifies a device's proof. An operator's certificate was verified in
/// the TLS handshake.
#[allow(clippy::large_enum_variant)] // values are short-lived
pub(crate) enum RequestPrincipal {
    Device {
        signed: SignedRequest,
        account: AccountId,
    },
    Operator {
        name: String,
        account: AccountId,
        request: RequestId,
    },
    /// The bearer of a valid token for this session.
    TokenHolder {
        session: SessionId,
        account: AccountId,
        request: RequestId,
    },
}

impl RequestPrincipal {
    /// Identifies the requester. The request fields `account` and `request_id` are used only if there is no proof.
    pub(crate) fn from_request(
        extensions: &Extensions,
        proof: Option<pb::DeviceProof>,
        account: &[u8],
        request_id: &[u8],
    ) -> Result<Self, Failure> {
        if proof.is_some() {
            let signed = SignedRequest::decode(proof)?;
            let account = signed.account()?;
            signed.session()?;
            return Ok(Self::Device { signed, account });
        }
        Ok(Self::Operator {
            name: require_operator(extensions)?,
            account: convert::account_id(account, "account")?,
            request: convert::request_id(request_id, "request_id")?,
        })
    }

    pub(crate) fn account(&self) -> &AccountId {
        match self {
            Self::Device { account, .. } | Self::Operator { account, .. } | Self::TokenHolder { account, .. } => {
                account
            }
        }
    }

    pub(crate) fn request(&self) -> RequestId {
        match self {
            Self::Device { signed, .. } => signed.proof.request,
            Self::Operator { request, .. } | Self::TokenHolder { request, .. } => *request,
        }
    }

    /// The requester's session. `None` for an operator.
    pub(crate) fn session(&self) -> Option<SessionId> {
        match self {
            Self::Device { signed, .. } => signed.proof.session,
            Self::TokenHolder { session, .. } => Some(*session),
            Self::Operator { .. } => None,
        }
    }

    pub(crate) fn submission(&self, command: Command) -> Submission {
        let principal = match self {
            Self::Device { signed, .. } => return signed.submission(command),
            Self::Operator { name, .. } => Principal::Operator(name.clone()),
            Self::TokenHolder { session, .. } => Principal::Token(*session),
        };
        trusted_submission(self.request(), principal, command)
    }
}

/// Returns the calling operator's name. Fails for any other role.
pub(crate) fn require_operator(extensions: &Extensions) -> Result<String, Failure> {
    match extensions.get::<Caller>() {
        Some(Caller { role: Role::Operator, name }) => Ok(name.to_string()),
        _ => Err(Failure::new(Reason::CallerNotAllowed)),
    }
}

/// Decodes the proof of possession for a new key, and checks that it names `device_key`.
pub(crate) fn possession_proof(proof: Option<pb::DeviceProof>, device_key: &PublicKey) -> Result<DeviceProof, Failure> {
    let (proof, key) = convert::decode_proof(proof).map_err(|_| Failure::from(convert::Invalid("possession")))?;
    if key != *device_key {
        return Err(Failure::new(Reason::ProofInvalid));
    }
    Ok(proof)
}
