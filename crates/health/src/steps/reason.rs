//! Why an attempt at a step did not succeed.

use kindred_wire::reason::Reason;

use super::GatewayRefusal;

macro_rules! reasons {
    ($($(#[$doc:meta])* $variant:ident $name:literal,)*) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum LossReason {
            /// A node refused or failed.
            Refused(Reason),
            /// The user, the account's state or the caller's own rate limit ended the attempt.
            Declined(Reason),
            Gateway(GatewayRefusal),
            /// The name of a `kindred.session.v1.EndReason`.
            SignedOut(&'static str),
            $($(#[$doc])* $variant,)*
        }

        impl LossReason {
            /// The reason of a [`super::Loss`].
            pub fn name(self) -> &'static str {
                match self {
                    Self::Refused(reason) | Self::Declined(reason) => reason.name(),
                    Self::Gateway(refusal) => refusal.name(),
                    Self::SignedOut(name) => name,
                    $(Self::$variant => $name,)*
                }
            }

            /// A name does not say whether the attempt was declined. `None` for a sign-out, or a later release's name.
            pub fn from_name(name: &str) -> Option<Self> {
                match name {
                    $($name => Some(Self::$variant),)*
                    _ => Reason::from_name(name)
                        .map(Self::Refused)
                        .or(GatewayRefusal::from_name(name).map(Self::Gateway)),
                }
            }
        }
    };
}

reasons! {
    /// No answer to a scan arrived in time.
    NoAnswer "NO_ANSWER",
    RepeatedLink "REPEATED_LINK",
    // The rest are about history handoffs.
    NotBegun "NOT_BEGUN",
    /// It makes progress, but will miss its deadline.
    TooSlow "TOO_SLOW",
    NoProgress "NO_PROGRESS",
    Expired "EXPIRED",
    SourceStalled "SOURCE_STALLED",
    CompanionStalled "COMPANION_STALLED",
    SourceFailed "SOURCE_FAILED",
    CompanionFailed "COMPANION_FAILED",
    Skipped "SKIPPED",
    SessionEnded "SESSION_ENDED",
}

impl LossReason {
    pub fn is_declined(self) -> bool {
        matches!(self, Self::Declined(_) | Self::Skipped | Self::SessionEnded)
    }
}
