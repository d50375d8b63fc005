//! The part of a linking policy that a ticket carries, so that a later rollout or rollback does not change the ticket.

/// When a QR pairing needs a number match. A typed code always does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum StepUp {
    #[default]
    Never,
    /// Unless gateways report the same location for both devices.
    DifferentContext,
    Always,
}

/// A pairing's part in a rollout.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Trial {
    /// The version of the policy that is being rolled out.
    pub rollout: u64,
    /// Index of the stage that selected the pairing.
    pub stage: u8,
    /// Whether the pairing got the new policy. Otherwise it is in the control.
    pub is_candidate: bool,
}

/// The rules of one ticket, fixed when it is opened.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TicketTerms {
    pub policy_version: u64,
    pub trial: Option<Trial>,
    pub ttl_ms: u64,
    pub step_up: StepUp,
    /// An account with this many companions cannot add another through this ticket.
    pub companions_max: Option<u32>,
    /// Wrong codes that lock the ticket.
    pub code_tries_max: u8,
}
