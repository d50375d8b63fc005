//! What an entry did to pairings, handoffs and sessions, for pairing health.
//!
//! Events are an output of `apply` and are never stored. Each describes a change of state, so a retried command has
//! none, and neither has a record that a migration or import copies.

use crate::handoff::{Handoff, State};
use crate::id::{AccountId, PublicKey, RegionIndex, RequestId, SessionId, TicketId};
use crate::model::{
    Account, Actor, Device, EndReason, Method, Rejection, Session, SetChange, Ticket, TicketState, TicketTerms,
};

/// An observation for pairing health. Backends receive the separate [event log](crate::account::event_log).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    Ticket(Box<TicketEvent>),
    /// A session has been linked, and may now get its history.
    Linked(Box<Link>),
    HandoffBegan {
        companion: Box<Companion>,
        is_first: bool,
    },
    HandoffEnded(Box<HandoffEnd>),
    SignedOut(Box<SignOut>),
}

/// Identifies a newly linked session, which is the receiver of a handoff.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Companion {
    pub account: AccountId,
    pub session: SessionId,
}

/// A new companion session.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Link {
    pub companion: Companion,
    /// Without its display name.
    pub device: Device,
    pub ticket: Option<TicketId>,
    pub policy_version: u64,
    /// Time since the account linked a companion with the same platform and name, if it still had one.
    pub lookalike_age_ms: Option<u64>,
}

/// Why a session ended, and which kind of device ended it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignOut {
    pub account: AccountId,
    pub reason: EndReason,
    pub command: RequestId,
    /// The device that ended the session, as it was linked. `None` if no device of the account did.
    pub actor: Option<Device>,
    /// The operator or backend that ended it, as in its tombstone.
    pub operator: Option<String>,
    /// The device that was signed out, as it was linked.
    pub device: Device,
}

/// The device that scanned a ticket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Approver {
    pub account: AccountId,
    pub home: RegionIndex,
    pub session: SessionId,
}

/// A step of a pairing, with the attributes by which pairing health groups it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TicketEvent {
    pub ticket: TicketId,
    pub device_key: PublicKey,
    /// Without its display name.
    pub device: Device,
    pub terms: Option<TicketTerms>,
    pub approver: Option<Approver>,
    /// Time until the ticket's deadline.
    pub ttl_ms: u64,
    pub step: TicketStep,
}

/// Durations are in shard time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TicketStep {
    Opened {
        is_code: bool,
    },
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
    /// Scanned, and not approved by the deadline.
    Unapproved,
    /// Denied, cancelled, locked, or approved and then not linked. A ticket that nobody scanned expires without a step.
    Ended {
        reason: Rejection,
        was_scanned: bool,
        was_approved: bool,
    },
}

/// The outcome and duration of a handoff attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HandoffEnd {
    pub companion: Companion,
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
    let was_scanned = *before != S::Open;
    let was_approved = approval.is_some() || matches!(before, S::Approved { .. });
    let ended = |reason| Some(TicketStep::Ended { reason, was_scanned, was_approved });
    let step = match &ticket.state {
        S::Open if ticket.version == 1 => Some(TicketStep::Opened { is_code: ticket.method != Method::Qr }),
        S::Scanned(scan) if !was_scanned => Some(TicketStep::Scanned { account: scan.account.clone(), since_open_ms }),
        S::Linked { .. } => Some(TicketStep::Linked { since_open_ms }),
        S::Refused { reason, .. } if was_approved => ended(reason.clone()),
        S::Expired if was_approved => ended(Rejection::TicketExpired),
        S::Expired if was_scanned => Some(TicketStep::Unapproved),
        S::Denied => ended(Rejection::TicketDenied),
        S::Cancelled => ended(Rejection::TicketCancelled),
        S::Locked => ended(Rejection::TicketLocked),
        S::Open | S::Scanned(_) | S::Approved { .. } | S::Refused { .. } | S::Expired => None,
    };
    let approver = [&ticket.state, before].into_iter().find_map(|state| match state {
        S::Scanned(scan) | S::Approved { scan, .. } => {
            Some(Approver { account: scan.account.clone(), home: scan.home, session: scan.approver })
        }
        _ => None,
    });
    approval.into_iter().chain(step).map(move |step| {
        Event::Ticket(Box::new(TicketEvent {
            ticket: ticket.id,
            device_key: ticket.device_key,
            device: unnamed(&ticket.requester.device),
            terms: ticket.terms.clone(),
            approver: approver.clone(),
            ttl_ms: ticket.deadline_ms.saturating_sub(now_ms),
            step,
        }))
    })
}

fn unnamed(Device { platform, app_version, .. }: &Device) -> Device {
    Device { platform: platform.clone(), app_version: app_version.clone(), display_name: Vec::new() }
}

/// The events of a change to the sessions of the account that was `before`.
pub(crate) fn of_change(before: &Account, change: &SetChange) -> impl Iterator<Item = Event> {
    let linked = change.added.iter().filter(|session| session.is_paired());
    let linked = linked.map(|session| {
        let is_alike =
            |it: &Device| it.platform == session.device.platform && it.display_name == session.device.display_name;
        let lookalikes = before.sessions.iter().filter(|other| other.is_paired() && is_alike(&other.device));
        // A device that is linked for a limited time is expected to link again.
        let lookalikes = lookalikes.filter(|other| other.lifetime_ms == 0 && session.lifetime_ms == 0);
        Event::Linked(Box::new(Link {
            companion: Companion { account: before.id.clone(), session: session.id },
            device: unnamed(&session.device),
            ticket: session.ticket,
            policy_version: session.policy_version,
            lookalike_age_ms: lookalikes.map(|other| session.linked_at_ms.saturating_sub(other.linked_at_ms)).min(),
        }))
    });
    linked.chain(change.ended.iter().map(|tombstone| {
        // An account recovery is the act of the session that it adds.
        let mut sessions = before.sessions.iter().map(|session| -> &Session { session }).chain(&change.added);
        let actor = sessions.find(|session| tombstone.actor == Actor::Session(session.id));
        Event::SignedOut(Box::new(SignOut {
            account: before.id.clone(),
            reason: tombstone.reason,
            command: tombstone.command,
            actor: actor.map(|session| unnamed(&session.device)),
            operator: if let Actor::Operator(name) = &tombstone.actor { Some(name.clone()) } else { None },
            device: unnamed(&tombstone.session.device),
        }))
    }))
}

/// The event of a handoff whose record changes from `stored` to `next`, if that begins or ends an attempt.
pub(crate) fn of_handoff(
    account: &AccountId,
    stored: Option<&Handoff>,
    next: Option<&Handoff>,
    now_ms: u64,
) -> Option<Event> {
    let next = next.filter(|next| stored.is_none_or(|it| (&it.state, it.attempt) != (&next.state, next.attempt)))?;
    let companion = Companion { account: account.clone(), session: next.companion };
    if next.is_open() {
        return Some(Event::HandoffBegan { companion: Box::new(companion), is_first: stored.is_none() });
    }
    let open = stored.filter(|stored| stored.is_open());
    let took_ms = open.map_or(0, |open| now_ms.saturating_add(open.timeouts.total_ms).saturating_sub(open.due_ms));
    Some(Event::HandoffEnded(Box::new(HandoffEnd { companion, state: next.state.clone(), took_ms })))
}
