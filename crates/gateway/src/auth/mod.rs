//! The credentials that the gateway checks itself: session tokens, and the identity provider's JWTs.

pub(crate) mod jwks;
pub(crate) mod owner;
pub(crate) mod session;

use kindred_wire::reason::Reason;
use kindred_wire::status::{Failure, WHY};
use tonic::Status;

/// The credential that a PROOF_INVALID from the gateway is about.
#[derive(Clone, Copy)]
pub(crate) enum Credential {
    Token,
    Dpop,
    OwnerToken,
}

impl Credential {
    /// `why` must not quote the credential.
    pub(crate) fn invalid(self, why: impl ToString) -> Status {
        let name = match self {
            Self::Token => "token",
            Self::Dpop => "dpop",
            Self::OwnerToken => "owner_token",
        };
        Failure::new(Reason::ProofInvalid).with("credential", name).with(WHY, why).into()
    }
}
