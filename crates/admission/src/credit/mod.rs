//! Credit: a node tells its gateways how many new pairings it can take, and they refuse the rest themselves.
//!
//! ```text
//!   user ─► WaitingRoom (gateway) ── OpenTicket + Claim ─► CreditIssuer (node) ◄─ queue delays
//!                    ▲                                            │
//!                    └────────────── reply + Credit ──────────────┘
//! ```
//!
//! **Invariant (I58):** credit is limited only during an overload and is never zero, and a user who keeps returning
//! gets a turn.

mod controller;
mod issuer;
mod line;
#[cfg(test)]
mod tests;
mod waiting_room;

use std::fmt;
use std::num::NonZeroU32;

pub use self::controller::Delay;
pub use self::issuer::CreditIssuer;
pub use self::waiting_room::WaitingRoom;

/// The gRPC metadata of `OpenTicket` that holds a [`Claim`] in the request, and a [`Credit`] in the reply.
pub const CREDIT_METADATA: &str = "kindred-credit";

/// The new pairings that one gateway may pass on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Credit {
    Unlimited,
    PerSecond(NonZeroU32),
}

impl Credit {
    /// Ignores further words, which a later release may add.
    pub fn parse(text: &str) -> Option<Self> {
        match text.split(' ').next()? {
            "unlimited" => Some(Self::Unlimited),
            rate => rate.parse().ok().map(Self::PerSecond),
        }
    }
}

impl fmt::Display for Credit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unlimited => f.write_str("unlimited"),
            Self::PerSecond(rate) => rate.fmt(f),
        }
    }
}

/// What a gateway that obeys credit says about itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Claim {
    /// Random, because gateways may share a name and a certificate.
    gateway: u64,
    /// False if it admitted the call without knowing of a limit.
    pub is_limited: bool,
    wants_more: bool,
    /// The calls that it has refused since its previous claim.
    pub refusals: u32,
}

impl Claim {
    /// Ignores further words, which a later release may add.
    pub fn parse(text: &str) -> Option<Self> {
        let mut words = text.split(' ');
        Some(Self {
            gateway: words.next()?.parse().ok()?,
            is_limited: words.next()?.parse().ok()?,
            wants_more: words.next()?.parse().ok()?,
            refusals: words.next()?.parse().ok()?,
        })
    }
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} {} {}", self.gateway, self.is_limited, self.wants_more, self.refusals)
    }
}
