//! What an entry did to pairings, handoffs and sessions, for pairing health.
//!
//! Events are an output of `apply` and are never stored. Each describes a change of state, so a retried command has
//! none, and neither has a record that a migration or import copies.

use crate::handoff::{Handoff, State};
use crate::id::{AccountId, PublicKey, SessionId, TicketId};
use crate::linking::terms::TicketTerms;
use crate::model::{Device, EndReason, Rejection, Ticket, TicketState};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    Ticket(Box<TicketEvent>),
    HandoffEnded(Box<HandoffEnd>),
    SignedOut(EndReason),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TicketEvent {
    pub ticket: TicketId,
    pub device_key: PublicKey,
    /// Without its display name.
    pub device: Device,
    pub terms: Option<TicketTerms>,
    pub step: TicketStep,
}

/// Durations are in shard time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TicketStep {
    Opened,
    Scanned {
        account: AccountId,
        since_open_ms: u64,
    },
    Approved {
        since_scan_ms: u64,
    },
    Linked {
        since_open_ms: u64,
    },
    /// Denied, cancelled, locked, or approved and then not linked. A ticket that was abandoned has no such step.
    Ended {
        reason: Rejection,
        was_scanned: bool,
        was_approved: bool,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandoffEnd {
    pub account: AccountId,
    pub companion: SessionId,
    pub state: State,
    /// Time since the attempt began, or 0 if it had ended before.
    pub took_ms: u64,
}

/// The events of a ticket that has just left the state `before`.
pub(crate) fn of_ticket(before: &TicketState, ticket: &Ticket, now_ms: u64) -> impl Iterator<Item = Event> {
    use TicketState as S;
    // If the account is in the ticket's shard, one command both approves and settles.
    let approval = match (before, &ticket.state) {
        (S::Scanned(scan), S::Approved { .. } | S::Linked { .. } | S::Refused { .. }) => {
            Some(TicketStep::Approved { since_scan_ms: now_ms.saturating_sub(scan.scanned_at_ms) })
        }
        _ => None,
    };
    let since_open_ms = now_ms.saturating_sub(ticket.opened_at_ms);
    let (was_scanned, was_approved) = (*before != S::Open, approval.is_some() || matches!(before, S::Approved { .. }));
    let ended = |reason| Some(TicketStep::Ended { reason, was_scanned, was_approved });
    let step = match &ticket.state {
        S::Open if ticket.version == 1 => Some(TicketStep::Opened),
        S::Scanned(scan) if !was_scanned => Some(TicketStep::Scanned { account: scan.account.clone(), since_open_ms }),
        S::Linked { .. } => Some(TicketStep::Linked { since_open_ms }),
        S::Refused { reason, .. } if was_approved => ended(reason.clone()),
        S::Expired if was_approved => ended(Rejection::TicketExpired),
        S::Denied => ended(Rejection::TicketDenied),
        S::Cancelled => ended(Rejection::TicketCancelled),
        S::Locked => ended(Rejection::TicketLocked),
        S::Open | S::Scanned(_) | S::Approved { .. } | S::Refused { .. } | S::Expired => None,
    };
    approval.into_iter().chain(step).map(move |step| {
        let Device { platform, app_version, .. } = &ticket.requester.device;
        Event::Ticket(Box::new(TicketEvent {
            ticket: ticket.id,
            device_key: ticket.device_key,
            device: Device { platform: platform.clone(), app_version: app_version.clone(), display_name: Vec::new() },
            terms: ticket.terms.clone(),
            step,
        }))
    })
}

/// The event of a handoff whose record changes from `stored` to `next`, if that ends it.
pub(crate) fn of_handoff(
    account: &AccountId,
    stored: Option<&Handoff>,
    next: Option<&Handoff>,
    now_ms: u64,
) -> Option<Event> {
    let next = next.filter(|next| !next.is_open() && stored.is_none_or(|stored| stored.state != next.state))?;
    let open = stored.filter(|stored| stored.is_open());
    let took_ms = open.map_or(0, |open| now_ms.saturating_add(open.timeouts.total_ms).saturating_sub(open.due_ms));
    let end = HandoffEnd { account: account.clone(), companion: next.companion, state: next.state.clone(), took_ms };
    Some(Event::HandoffEnded(Box::new(end)))
}
