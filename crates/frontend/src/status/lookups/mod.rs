//! Follows one user, for support.
//!
//! **Invariant:** an account's lookup describes each ticket and handoff with the code of the ticket's own lookup, so
//! the two cannot disagree.

mod ticket;

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all};
use kindred_core::env::Env;
use kindred_core::id::{AccountId, SessionId, TicketId};
use kindred_core::limits::{HANDOFF_KEPT_MS, HANDOFF_TIMEOUT_MS_MAX};
use kindred_wire::convert;
use kindred_wire::pb::handoff::v1::State;
use kindred_wire::pb::session::v1::Device;
use kindred_wire::pb::status::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::routing::health::{HealthRequest, TicketNote};
use kindred_wire::status::Failure;
use tokio::time::timeout;

use self::ticket::describe_ticket;
use crate::handoff::summary::{LiveCompanion, read_companion};
use crate::health::cluster::ClusterHealth;
use crate::request::reply::invalid;
use crate::routing::ShardRouter;
use crate::routing::accounts::AccountRouter;
use crate::subsystems::Subsystems;
use crate::ticket_notes::{TICKETS_MAX, code_digest};

/// How long a ticket's lookup waits for the account's shard.
const ACCOUNT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Lookups {
    env: Env,
    router: Arc<ShardRouter>,
    accounts: Arc<AccountRouter>,
    health: Arc<ClusterHealth>,
}

impl Lookups {
    pub(super) fn new(shared: &Subsystems) -> Self {
        Self {
            env: shared.env.clone(),
            router: shared.router.clone(),
            accounts: shared.accounts.clone(),
            health: shared.health.clone(),
        }
    }

    pub(super) async fn ticket(&self, id: TicketId) -> Result<pb::GetTicketReply, Failure> {
        let (reply, note) = join(describe_ticket(&self.router, &id), self.note(id)).await;
        let mut reply = match reply {
            Err(failure) if failure.reason == Reason::TicketNotFound && note.refusal.is_some() => {
                return Ok(self.without_ticket(note).await);
            }
            reply => reply?,
        };
        self.add_scanner(&mut reply, &note).await;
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

    /// Describes a refusal whose ticket has been removed, or was never found.
    async fn without_ticket(&self, note: TicketNote) -> pb::GetTicketReply {
        let refusal = note.refusal.clone().unwrap_or_default();
        let mut reply = pb::GetTicketReply {
            state: "NO_TICKET".to_owned(),
            explanation: refused(&refusal),
            ticket: convert::raw(&note.ticket),
            account: convert::raw(&note.account),
            device: note.device.clone(),
            age_ms: self.env.clock.wall_ms().saturating_sub(refusal.wall_ms),
            last_refusal: Some(refusal),
            ..pb::GetTicketReply::default()
        };
        self.add_scanner(&mut reply, &note).await;
        reply
    }

    async fn add_scanner(&self, reply: &mut pb::GetTicketReply, note: &TicketNote) {
        let noted = [&note.approver, &note.refused_session].into_iter().find(|session| !session.is_empty());
        if let Some(session) = noted.filter(|_| reply.approver.is_empty() && reply.session.is_empty()) {
            (reply.account, reply.approver) = (convert::raw(&note.account), convert::raw(session));
        }
        let live = async {
            let account = AccountId::new(&reply.account)?;
            let (_, account, _) = timeout(ACCOUNT_TIMEOUT, self.accounts.read(&account, "")).await.ok()?.ok()?;
            let find = |id: &[u8]| account.sessions.iter().find(|session| session.id.as_bytes() == id);
            find(&reply.approver)
                .or_else(|| find(find(&reply.session)?.linked_by?.as_bytes()))
                .map(|it| convert::device(&it.device))
        };
        reply.approver_device = match (live.await, note.app.clone()) {
            (live, Some(app)) => {
                Some(Device { platform: app.platform, app_version: app.version, ..live.unwrap_or_default() })
            }
            (live, None) => live,
        };
    }

    pub(super) async fn find(&self, request: &pb::FindPairingsRequest) -> Result<pb::FindPairingsReply, Failure> {
        let around_ms = request.around_ms;
        if request.code.is_empty() == (around_ms == 0) {
            return Err(invalid("code").expecting("either a code or around_ms".to_owned()));
        }
        if around_ms == 0 {
            convert::decode_code(&request.code)?;
        }
        let request = HealthRequest { code: code_digest(&request.code), around_ms, ..Default::default() };
        let mut notes = self.health.ticket_notes(request).await;
        notes.sort_by_key(|note| note.wall_ms.abs_diff(if around_ms == 0 { u64::MAX } else { around_ms }));
        Ok(pb::FindPairingsReply { tickets: self.describe(notes).await })
    }

    /// Describes the first attempts that `notes` name, in their order.
    async fn describe(&self, mut notes: Vec<TicketNote>) -> Vec<pb::GetTicketReply> {
        let mut seen = BTreeSet::new();
        notes.retain(|note| {
            seen.insert(if note.ticket.is_empty() {
                [&note.code[..], &note.account].concat()
            } else {
                note.ticket.clone()
            })
        });
        let replies = notes.into_iter().take(TICKETS_MAX).map(|note| async {
            match TicketId::from_slice(&note.ticket) {
                Some(id) => self.listed_ticket(id).await,
                None => Some(self.without_ticket(note).await),
            }
        });
        join_all(replies).await.into_iter().flatten().collect()
    }

    pub(super) async fn pairings(&self, id: &AccountId) -> Result<pb::GetPairingsReply, Failure> {
        let request = HealthRequest { account: id.as_bytes().into(), ..Default::default() };
        let (read, notes) = join(self.accounts.read(id, ""), self.health.ticket_notes(request)).await;
        let (_, account, read) = read?;
        let age_ms = |at_ms: u64| read.shard_time_ms.saturating_sub(at_ms);
        let recent =
            account.live_sessions().filter(|it| age_ms(it.linked_at_ms) < HANDOFF_TIMEOUT_MS_MAX + HANDOFF_KEPT_MS);
        let recent: Vec<_> = recent.filter_map(|it| Some((it.id, it.ticket?, it.linked_wall_ms))).collect();

        let linked = recent.iter().map(|(_, id, wall_ms)| TicketNote {
            ticket: id.0.into(),
            wall_ms: *wall_ms,
            ..Default::default()
        });
        let mut attempts: Vec<_> = notes.iter().cloned().chain(linked).collect();
        attempts.sort_by_key(|note| Reverse(note.wall_ms));
        let stuck_at = |ticket: &TicketId| notes.iter().filter(|it| it.ticket == ticket.0).find_map(|it| it.stuck_at);
        let companions: Vec<_> = recent
            .iter()
            .map(|(session, ticket, _)| read_companion(&self.accounts, id, *session, stuck_at(ticket)))
            .collect();
        let (mut tickets, companions) = join(self.describe(attempts), join_all(companions)).await;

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
        let notes = self.health.ticket_notes(HealthRequest { ticket: id.0.into(), ..Default::default() }).await;
        let scan = notes.iter().filter(|note| !note.approver.is_empty()).max_by_key(|note| note.wall_ms);
        let is_current = |note: &&TicketNote| match (&note.refusal, scan) {
            // A later scan has overcome a refused one.
            (Some(refusal), Some(scan)) => scan.account == note.account && refusal.stage() != pb::Stage::Scan,
            (refusal, _) => refusal.is_some(),
        };
        let refused = notes.iter().filter(is_current).max_by_key(|note| note.wall_ms);
        TicketNote {
            refusal: refused.and_then(|note| note.refusal.clone()),
            app: notes.iter().find_map(|note| note.app.clone()),
            stuck_at: notes.iter().find_map(|note| note.stuck_at),
            ..refused.or(scan).cloned().unwrap_or_default()
        }
    }
}

fn refused(refusal: &pb::TicketRefusal) -> String {
    let step = if refusal.stage() == pb::Stage::Scan { "scan" } else { "approval" };
    let advice = Reason::from_name(&refusal.reason).map(|reason| format!(": {}", reason.advice())).unwrap_or_default();
    format!("The server refused the last {step} ({}){advice}.", refusal.reason)
}

/// A ticket that still waits does so because of the refusal, not because the user has yet to act.
fn with_refusal(reply: &pb::GetTicketReply, refusal: &pb::TicketRefusal) -> String {
    let refused = refused(refusal);
    match (reply.state.as_str(), refusal.stage()) {
        ("OPEN", pb::Stage::Scan) | ("SCANNED", _) => format!("{refused} The ticket accepts another until it expires."),
        _ => format!("{} {refused}", reply.explanation),
    }
}
