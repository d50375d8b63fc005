//! Follows one user, for support.
//!
//! **Invariant:** an account's lookup describes each ticket and handoff with the code of the ticket's own lookup, so
//! the two cannot disagree.

mod ticket;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use kindred_core::id::{AccountId, SessionId, TicketId};
use kindred_core::limits::{HANDOFF_KEPT_MS, HANDOFF_TIMEOUT_MS_MAX};
use kindred_wire::convert;
use kindred_wire::pb::handoff::v1::State;
use kindred_wire::pb::session::v1::Device;
use kindred_wire::pb::status::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::routing::health::TicketNote;
use kindred_wire::status::Failure;
use tokio::time::timeout;

use self::ticket::describe_ticket;
use crate::handoff::summary::{LiveCompanion, read_companion};
use crate::health::cluster::ClusterHealth;
use crate::health::ticket_log::TICKETS_MAX;
use crate::routing::ShardRouter;
use crate::routing::accounts::AccountRouter;
use crate::subsystems::Subsystems;

/// How long a ticket's lookup waits for the account's shard.
const ACCOUNT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Lookups {
    router: Arc<ShardRouter>,
    accounts: Arc<AccountRouter>,
    health: Arc<ClusterHealth>,
}

impl Lookups {
    pub(super) fn new(shared: &Subsystems) -> Self {
        Self { router: shared.router.clone(), accounts: shared.accounts.clone(), health: shared.health.clone() }
    }

    pub(super) async fn ticket(&self, id: TicketId) -> Result<pb::GetTicketReply, Failure> {
        let (reply, note) = join(describe_ticket(&self.router, &id), self.note(id)).await;
        let mut reply = reply?;
        let device = |app: kindred_wire::app::App| Device {
            platform: app.platform,
            app_version: app.version,
            ..Device::default()
        };
        reply.approver_device = note.app.map(device);
        if reply.approver.is_empty() && !note.approver.is_empty() {
            (reply.account, reply.approver) = (convert::raw(&note.account), convert::raw(&note.approver));
        }
        if let Some((account, session)) = AccountId::new(&reply.account).zip(SessionId::from_slice(&reply.session)) {
            let read = timeout(ACCOUNT_TIMEOUT, read_companion(&self.accounts, &account, session, note.stuck_at));
            match read.await {
                Ok(Ok(Some(LiveCompanion { approver, handoff }))) => {
                    reply.explanation += &format!(" The session exists. {}", handoff.explanation);
                    reply.approver = approver.map(|it| convert::raw(it.as_bytes())).unwrap_or_default();
                    reply.handoff = Some(handoff);
                }
                Ok(Ok(None)) => reply.explanation += " The session has ended since; the account's timeline says why.",
                _ => reply.explanation += " The account's shard did not say what has become of the session.",
            }
        } else if let Some(refusal) = note.refusal {
            reply.explanation = with_refusal(&reply, &refusal);
            reply.last_refusal = Some(refusal);
        }
        Ok(reply)
    }

    pub(super) async fn pairings(&self, id: &AccountId) -> Result<pb::GetPairingsReply, Failure> {
        let (read, notes) = join(self.accounts.read(id, ""), self.health.ticket_notes(&[], id.as_bytes())).await;
        let (_, account, read) = read?;
        let age_ms = |at_ms: u64| read.shard_time_ms.saturating_sub(at_ms);
        let recent =
            account.live_sessions().filter(|it| age_ms(it.linked_at_ms) < HANDOFF_TIMEOUT_MS_MAX + HANDOFF_KEPT_MS);
        let recent: Vec<_> = recent.filter_map(|it| Some((it.id, it.ticket?, it.linked_wall_ms))).collect();

        let noted = notes.iter().filter_map(|note| Some((TicketId::from_slice(&note.ticket)?, note.wall_ms)));
        let times: BTreeMap<_, _> =
            noted.chain(recent.iter().map(|(_, ticket, wall_ms)| (*ticket, *wall_ms))).collect();
        let mut ids: Vec<_> = times.into_iter().collect();
        ids.sort_by_key(|(_, wall_ms)| Reverse(*wall_ms));
        let tickets: Vec<_> = ids.into_iter().take(TICKETS_MAX).map(|(ticket, _)| self.listed_ticket(ticket)).collect();
        let stuck_at = |ticket: &TicketId| notes.iter().filter(|it| it.ticket == ticket.0).find_map(|it| it.stuck_at);
        let companions: Vec<_> = recent
            .iter()
            .map(|(session, ticket, _)| read_companion(&self.accounts, id, *session, stuck_at(ticket)))
            .collect();
        let (tickets, companions) = join(join_all(tickets), join_all(companions)).await;

        let mut tickets: Vec<_> = tickets.into_iter().flatten().collect();
        tickets.retain(|ticket| ticket.account.is_empty() || ticket.account == id.as_bytes());
        tickets.sort_by_key(|ticket| ticket.age_ms);
        let companions: Vec<_> = companions.into_iter().collect::<Result<_, _>>()?;
        let mut handoffs: Vec<_> = companions.into_iter().flatten().map(|companion| companion.handoff).collect();
        handoffs.retain(|it| it.is_stalled || it.status.as_ref().is_some_and(|it| it.state() != State::NotStarted));
        Ok(pb::GetPairingsReply { tickets, handoffs })
    }

    /// `None` if the ticket has been removed. One in a region that is down is still listed.
    async fn listed_ticket(&self, id: TicketId) -> Option<pb::GetTicketReply> {
        match self.ticket(id).await {
            Ok(reply) => Some(reply),
            Err(failure) if failure.reason == Reason::TicketNotFound => None,
            Err(failure) => Some(pb::GetTicketReply {
                ticket: convert::raw(id.as_bytes()),
                state: "UNKNOWN".to_owned(),
                explanation: format!("The ticket's shard did not answer ({}).", failure.reason.name()),
                is_stale: true,
                ..pb::GetTicketReply::default()
            }),
        }
    }

    /// Joins what the nodes remember of a ticket.
    async fn note(&self, id: TicketId) -> TicketNote {
        let notes = self.health.ticket_notes(id.as_bytes(), &[]).await;
        let scan = notes.iter().filter(|note| !note.approver.is_empty()).max_by_key(|note| note.wall_ms);
        let by_scanner = notes.iter().filter(|note| scan.is_none_or(|scan| scan.account == note.account));
        let refusal = by_scanner.filter_map(|note| note.refusal.clone()).max_by_key(|refusal| refusal.wall_ms);
        TicketNote {
            // A later scan has overcome a refused one.
            refusal: refusal.filter(|refusal| scan.is_none() || refusal.stage() != pb::Stage::Scan),
            app: notes.iter().find_map(|note| note.app.clone()),
            stuck_at: notes.iter().find_map(|note| note.stuck_at),
            ..scan.cloned().unwrap_or_default()
        }
    }
}

/// A ticket that still waits does so because of the refusal, not because the user has yet to act.
fn with_refusal(reply: &pb::GetTicketReply, refusal: &pb::TicketRefusal) -> String {
    let step = if refusal.stage() == pb::Stage::Scan { "scan" } else { "approval" };
    let advice = Reason::from_name(&refusal.reason).map(|reason| format!(": {}", reason.advice())).unwrap_or_default();
    let refused = format!("The server refused the last {step} ({}){advice}.", refusal.reason);
    match (reply.state.as_str(), refusal.stage()) {
        ("OPEN", pb::Stage::Scan) | ("SCANNED", _) => format!("{refused} The ticket accepts another until it expires."),
        _ => format!("{} {refused}", reply.explanation),
    }
}
