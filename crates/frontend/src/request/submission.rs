//! Builds the submissions that carry commands to a shard.

use kindred_core::crypto::canonical::DeviceProof;
use kindred_core::id::{AccountId, PublicKey, RequestId, SessionId};
use kindred_core::limits::PROPOSE_WITHIN_MS_MAX;
use kindred_core::state_machine::command::{Command, Invocation, Principal, Submission};
use kindred_wire::convert;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::status::Failure;

use super::reply::invalid;

/// A submission is dropped if no leader has proposed it within this time.
const PROPOSE_WITHIN_MS: u64 = 5_000;
/// The policy version in a command that no linking policy governs. A ticket carries its own version in its terms.
const NO_POLICY_VERSION: u64 = 0;

const _: () = assert!(PROPOSE_WITHIN_MS <= PROPOSE_WITHIN_MS_MAX);

/// A device's proof, and the key that it claims to be signed by.
pub(crate) struct SignedRequest {
    pub(crate) proof: DeviceProof,
    pub(crate) key: PublicKey,
}

impl SignedRequest {
    pub(crate) fn decode(proof: Option<pb::DeviceProof>) -> Result<Self, Failure> {
        let (proof, key) = convert::decode_proof(proof)?;
        Ok(Self { proof, key })
    }

    pub(crate) fn account(&self) -> Result<AccountId, Failure> {
        self.proof.account.clone().ok_or_else(|| invalid("proof.account"))
    }

    pub(crate) fn session(&self) -> Result<SessionId, Failure> {
        self.proof.session.ok_or_else(|| invalid("proof.session"))
    }

    /// Attaches this proof to `command`. The principal is unverified until the leader checks the proof.
    pub(crate) fn submission(&self, command: Command) -> Submission {
        let principal = match self.proof.session {
            Some(session) => Principal::Session { session, key: self.key, auth_epoch: self.proof.auth_epoch },
            None => Principal::Key(self.key),
        };
        Submission { proof: Some(self.proof.clone()), ..trusted_submission(self.proof.request, principal, command) }
    }
}

/// Builds a submission without a device proof, for a principal that this node vouches for.
pub(crate) fn trusted_submission(request: RequestId, principal: Principal, command: Command) -> Submission {
    unsigned_submission(Invocation { request, policy_version: NO_POLICY_VERSION, principal, command })
}

pub(crate) fn unsigned_submission(invocation: Invocation) -> Submission {
    Submission {
        envelope: invocation,
        proof: None,
        possession: None,
        reference: None,
        propose_within_ms: PROPOSE_WITHIN_MS,
    }
}

/// Builds the submission of an idempotent command that the cluster issues itself. It needs no request id.
pub(crate) fn cluster_submission(command: Command) -> Submission {
    trusted_submission(RequestId([0; RequestId::LEN]), Principal::Cluster, command)
}

pub(crate) fn operator_submission(request: RequestId, name: &str, command: Command) -> Submission {
    trusted_submission(request, Principal::Operator(name.to_owned()), command)
}

/// The session that a submission claims to come from.
pub(crate) fn calling_session(submission: &Submission) -> Option<SessionId> {
    match &submission.envelope.principal {
        Principal::Session { session, .. } | Principal::Token(session) => Some(*session),
        _ => None,
    }
}
