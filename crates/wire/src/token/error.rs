//! The reasons for which a token is rejected.

use crate::pb::session::v1 as pb;

/// Why a token was rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", self.advice())]
pub enum TokenError {
    /// Not a well-formed Kindred JWT.
    Unreadable,
    /// The signature does not verify under the key that `kid` names.
    Signature,
    /// The token's `iss` is not this cluster's issuer.
    Issuer,
    /// The token was issued for another audience.
    Audience,
    /// The token was signed by a key of a region other than the home region that it names.
    Region,
    /// The token is bound to a device key other than the one the caller presented.
    Holder,
    /// The token has expired.
    Expired,
    /// `kid` names a key that is not published.
    Key,
    /// The session's device key was rotated after the token was issued.
    Rotated,
}

impl TokenError {
    /// Every error.
    pub const ALL: [Self; 9] = [
        Self::Unreadable,
        Self::Signature,
        Self::Issuer,
        Self::Audience,
        Self::Region,
        Self::Holder,
        Self::Expired,
        Self::Key,
        Self::Rotated,
    ];

    /// Returns true if the token is merely outdated, and false if it was never valid for this verifier.
    pub fn is_stale(self) -> bool {
        matches!(self, Self::Expired | Self::Key | Self::Rotated)
    }

    /// The protobuf enum value.
    pub fn proto(self) -> pb::TokenProblem {
        match self {
            Self::Unreadable => pb::TokenProblem::TokenUnreadable,
            Self::Signature => pb::TokenProblem::TokenSignature,
            Self::Issuer => pb::TokenProblem::TokenIssuer,
            Self::Audience => pb::TokenProblem::TokenAudience,
            Self::Region => pb::TokenProblem::TokenRegion,
            Self::Holder => pb::TokenProblem::TokenHolder,
            Self::Expired => pb::TokenProblem::TokenExpired,
            Self::Key => pb::TokenProblem::TokenKey,
            Self::Rotated => pb::TokenProblem::TokenRotated,
        }
    }

    /// Converts from the protobuf enum. Returns `None` if it is unspecified.
    pub fn from_proto(value: pb::TokenProblem) -> Option<Self> {
        Self::ALL.into_iter().find(|problem| problem.proto() == value)
    }

    fn advice(self) -> &'static str {
        match self {
            Self::Unreadable => "the token is malformed or is not a Kindred token; the device must renew it",
            Self::Signature => "the token's signature is invalid; the device must renew it",
            Self::Issuer => "the token was issued by another cluster; the device must renew it",
            Self::Audience => "the token is for another audience; the device must renew it for this one",
            Self::Region => "the token was not signed by its home region; the device must renew it",
            Self::Holder => "the token is bound to another device; the device must renew its own token",
            Self::Expired => "the token has expired; the device must renew it",
            Self::Key => "the token's signing key is no longer published; the device must renew it",
            Self::Rotated => "the device key was rotated after the token was issued; the device must renew it",
        }
    }
}
