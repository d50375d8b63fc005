//! Stored replies, which make a retried request idempotent. A compact ticket carries its own
//! ([`crate::model::TicketReplies`]); all others have a key each.

use std::sync::Arc;

use super::Tx;
use crate::crypto::canonical::Canonical;
use crate::id::{Digest, KeyType, PublicKey, ShardId};
use crate::limits::{RESULT_TTL_MS, TICKET_REPLIES_MAX};
use crate::model::{InlineReply, Method, Rejection, Ticket, TicketReplies, TicketState};
use crate::mutant;
use crate::outcome::{Aggregate, IdempotencyRecord, Outcome, Reply};
use crate::request_hash;
use crate::state::{Key, ReadError, Record, Timer, record};
use crate::state_machine::command::{Command, Invocation};

/// The reply to a retry, with the log position of the first attempt.
pub(crate) struct StoredReply {
    pub reply: Reply,
    pub log_index: u64,
    pub shard: Option<ShardId>,
}

impl Tx<'_> {
    /// Runs the command and stores its reply, unless a reply is already stored under its request id.
    pub(super) fn run_once(&mut self, invocation: &Invocation) -> Result<(Reply, u64), ReadError> {
        if !self.shard.accepts_writes(|| invocation.command.slot()) {
            return Ok((Err(Rejection::WrongShard), self.log_index));
        }
        let key = reply_key(invocation);
        mutant!(let key = key.filter(|_| !crate::mutants::skips_stored_reply(&invocation.command)));
        let Some(key) = key else {
            return Ok((self.run(invocation)?, self.log_index));
        };
        let ticket = ticket_of(&key, |key| self.get(key))?;
        let reply = if self.is_compact && ticket.is_none() && matches!(key, Key::TicketReply(..)) {
            // Replies are stored only about a ticket that exists, because one that is opened later would not find them.
            let is_open = matches!(invocation.command, Command::Open { .. });
            match if is_open { self.open(invocation, None)? } else { self.run(invocation)? } {
                Err(rejection) => return Ok((Err(rejection), self.log_index)),
                opened => opened,
            }
        } else if let Some(stored) = stored_reply(invocation, &key, ticket, |key| self.get(key))? {
            return Ok((stored.reply, stored.log_index));
        } else {
            self.run(invocation)?
        };
        Ok((self.store_reply(invocation, key, reply)?, self.log_index))
    }

    /// Stores `reply` and returns it. A ticket in it is replaced by the one that is now stored.
    fn store_reply(&mut self, invocation: &Invocation, key: Key, reply: Reply) -> Result<Reply, ReadError> {
        let request = invocation.request;
        let command_hash = fingerprint(invocation);
        let log_index = self.log_index;
        let has_room = |replies: &TicketReplies| replies.inline.len() < TICKET_REPLIES_MAX;
        mutant! { if crate::mutants::linked_ticket_forgets_reply(&reply) { return Ok(reply) } }
        let mut reply = match reply {
            Err(Rejection::AccountElsewhere(_)) => return Ok(reply),
            // A device keeps its request id when its user logs in again.
            Err(Rejection::InvalidRequest("login")) if self.has_revocation_rules => return Ok(reply),
            Ok(Outcome::Ticket(ticket)) if ticket.replies.as_ref().is_some_and(has_room) => {
                let inline = InlineReply { request, command_hash: first_half(&command_hash), log_index, shard: None };
                return Ok(Ok(Outcome::Ticket(self.update_replies(ticket, |replies| replies.inline.push(inline)))));
            }
            other => other,
        };
        let stored = match &reply {
            // Do not copy the ticket and its envelope into the stored reply; a retry reads the ticket itself.
            Ok(Outcome::Ticket(_)) => Ok(Outcome::Done),
            other => other.clone(),
        };
        let ticket = ticket_of(&key, |key| self.get(key))?;
        let ticket = ticket.filter(|ticket| ticket.replies.as_ref().is_some_and(|replies| !replies.has_overflow));
        if let Some(ticket) = ticket {
            let marked = self.update_replies(ticket, |replies| replies.has_overflow = true);
            if let Ok(Outcome::Ticket(ticket)) = &mut reply {
                *ticket = marked;
            }
        }
        match &key {
            Key::TicketReply(ticket, request) => self.schedule_ticket_reply_removal(ticket, request)?,
            Key::AccountReply(account, _) => {
                self.set_timer(self.now() + RESULT_TTL_MS, Timer::AccountReplyRemoval(account.clone(), request));
            }
            _ => {}
        }
        self.put(key, Record::Reply(IdempotencyRecord { command_hash, log_index, reply: stored, shard: None }));
        Ok(reply)
    }

    fn update_replies(&mut self, mut ticket: Arc<Ticket>, update: impl FnOnce(&mut TicketReplies)) -> Arc<Ticket> {
        // Dropping the pointer that the command has just written avoids a copy.
        self.delete(Key::Ticket(ticket.id));
        if let Some(replies) = &mut Arc::make_mut(&mut ticket).replies {
            update(replies);
        }
        self.put(Key::Ticket(ticket.id), Record::Ticket(ticket.clone()));
        ticket
    }
}

/// The key for the reply to `invocation`, unless a ticket carries it; `None` if the reply is not stored.
pub(crate) fn reply_key(invocation: &Invocation) -> Option<Key> {
    match invocation.command.aggregate()? {
        Aggregate::Account(account) => Some(Key::AccountReply(account, invocation.request)),
        Aggregate::Ticket(ticket) => Some(Key::TicketReply(ticket, invocation.request)),
        Aggregate::Revoked | Aggregate::Moves | Aggregate::Events | Aggregate::Leader => None,
    }
}

/// The ticket that a [`reply_key`] is about, if it exists.
pub(crate) fn ticket_of(
    key: &Key,
    get: impl Fn(&Key) -> Result<Option<Record>, ReadError>,
) -> Result<Option<Arc<Ticket>>, ReadError> {
    let Key::TicketReply(id, _) = key else { return Ok(None) };
    Ok(record!(Ticket, get(&Key::Ticket(*id))?))
}

/// The reply to `invocation` if it is a retry: the stored one, or the current ticket for commands that return a ticket.
/// `key` and `ticket` come from [`reply_key`] and [`ticket_of`].
pub(crate) fn stored_reply(
    invocation: &Invocation,
    key: &Key,
    ticket: Option<Arc<Ticket>>,
    get: impl Fn(&Key) -> Result<Option<Record>, ReadError>,
) -> Result<Option<StoredReply>, ReadError> {
    let replies = ticket.as_ref().and_then(|ticket| ticket.replies.as_ref());
    let inline = replies.and_then(|replies| replies.inline.iter().find(|inline| inline.request == invocation.request));
    let (is_same, reply, log_index, shard) = match inline {
        Some(inline) => {
            let is_same = inline.command_hash == first_half(&fingerprint(invocation));
            (is_same, Ok(Outcome::Done), inline.log_index, inline.shard)
        }
        None if replies.is_some_and(|replies| !replies.has_overflow) => return Ok(None),
        None => {
            let Some(Record::Reply(stored)) = get(key)? else { return Ok(None) };
            (stored.command_hash == fingerprint(invocation), stored.reply, stored.log_index, stored.shard)
        }
    };
    let reply = match (reply, ticket) {
        _ if !is_same => Err(Rejection::RequestIdReused),
        (Ok(Outcome::Done), Some(ticket)) => match (&ticket.state, &invocation.command) {
            (TicketState::Refused { reason, .. }, Command::Approve { .. }) => Err(reason.clone()),
            _ => Ok(Outcome::Ticket(ticket)),
        },
        (Ok(Outcome::Done), None) if matches!(key, Key::TicketReply(..)) => Err(Rejection::TicketNotFound),
        (reply, _) => reply,
    };
    Ok(Some(StoredReply { reply, log_index, shard }))
}

fn first_half(hash: &Digest) -> [u8; 16] {
    std::array::from_fn(|at| hash.0[at])
}

/// Hashes what the caller requested. Fields added by frontends, gateways and leaders (a fresh read, a version, a
/// location, a key) are excluded, so that a retry through another node counts as the same request.
#[deny(clippy::wildcard_enum_match_arm, clippy::match_wildcard_for_single_variants)]
fn fingerprint(invocation: &Invocation) -> Digest {
    let c = |name: &str| Canonical::new("kindred/command/v1").bytes(name.as_bytes());
    let signer = invocation.principal.key().map_or(KeyType::Ed25519, PublicKey::key_type);
    match &invocation.command {
        // The home region is excluded: it comes from the claim and may change before a retry.
        Command::Register { account, claim, device_key, device, .. } => c("register")
            .bytes(request_hash::register(account, device_key, device).as_bytes())
            .bytes(claim.as_bytes())
            .digest(),
        Command::SetLimit { account, limit } => c("set-limit").bytes(account.as_bytes()).u64((*limit).into()).digest(),
        Command::SetName { account, name } => c("set-name").bytes(account.as_bytes()).bytes(name.as_bytes()).digest(),
        Command::Open { ticket, device_key, requester, method, session_lifetime_ms, .. } => {
            let bytes = c("open")
                .bytes(ticket.as_bytes())
                .bytes(device_key.as_bytes())
                .bytes(requester.device.platform.as_bytes())
                .bytes(requester.device.app_version.as_bytes())
                .bytes(&requester.device.display_name);
            let bytes = match method {
                Method::Qr => bytes,
                Method::Code { account, .. } => bytes.bytes(account.as_bytes()),
                Method::UnboundCode => bytes.option(None),
            };
            match session_lifetime_ms {
                0 => bytes.digest(),
                // The label tells the number from an account id of eight bytes.
                lifetime_ms => bytes.bytes(b"lifetime").u64(*lifetime_ms).digest(),
            }
        }
        Command::Scan { ticket, scan } => {
            c("scan").bytes(ticket.as_bytes()).bytes(scan.account.as_bytes()).bytes(scan.approver.as_bytes()).digest()
        }
        Command::ScanCode { ticket, scan, attempt_digest, .. } => c("scan-code")
            .bytes(ticket.as_bytes())
            .bytes(scan.account.as_bytes())
            .bytes(scan.approver.as_bytes())
            .bytes(attempt_digest.as_bytes())
            .digest(),
        // The approval's hash covers the envelope; a mismatch is rejected as ApprovalInvalid.
        Command::Approve { ticket, approval, number, session_lifetime_ms, .. } => c("approve")
            .bytes(ticket.as_bytes())
            .bytes(request_hash::approve_with_lifetime(signer, approval, *number, *session_lifetime_ms).as_bytes())
            .digest(),
        Command::Deny { ticket } => c("deny").bytes(ticket.as_bytes()).digest(),
        Command::Cancel { ticket } => c("cancel").bytes(ticket.as_bytes()).digest(),
        Command::Unlink { account, session } => {
            c("unlink").bytes(account.as_bytes()).bytes(session.as_bytes()).digest()
        }
        Command::UnlinkOthers { account, keep, .. } => {
            c("unlink-others").bytes(account.as_bytes()).bytes(keep.as_bytes()).digest()
        }
        Command::Revoke { account, session } => {
            c("revoke").bytes(account.as_bytes()).bytes(session.as_bytes()).digest()
        }
        Command::Lock { account, locked } => c("lock").bytes(account.as_bytes()).u64((*locked).into()).digest(),
        Command::Pin { account, session, pinned } => {
            c("pin").bytes(request_hash::pin(account, session, *pinned).as_bytes()).digest()
        }
        Command::RotateDeviceKey { account, session, device_key } => {
            c("rotate").bytes(request_hash::rotate(account, session, device_key).as_bytes()).digest()
        }
        Command::ReplacePrimary { account, device_key, device, keep_companions, .. } => c("replace-primary")
            .bytes(request_hash::replace_primary(account, device_key, device, *keep_companions).as_bytes())
            .digest(),
        Command::AccountRecovery { account, step } => {
            let (method, arguments) = step.signed_request(account);
            c(method).bytes(arguments.as_bytes()).digest()
        }
        Command::Delete { account, .. } => c("delete").bytes(account.as_bytes()).digest(),
        Command::SignOutPrimary { account, end_companions, .. } => {
            c("sign-out-primary").bytes(account.as_bytes()).u64((*end_companions).into()).digest()
        }
        Command::RevokeAccess { account, end_companions, .. } => {
            c("revoke-access").bytes(account.as_bytes()).u64((*end_companions).into()).digest()
        }
        Command::MoveHome { account, to } => c("move-home").bytes(account.as_bytes()).u64(to.0.into()).digest(),
        Command::Connect { account, session, gateway, continues } => c("connect")
            .bytes(account.as_bytes())
            .bytes(session.as_bytes())
            .bytes(gateway.as_bytes())
            .u64(*continues)
            .digest(),
        Command::Handoff { account, companion, step } => {
            let (method, arguments) = crate::handoff::request_hash::of_step(account, companion, step);
            c(method).bytes(arguments.as_bytes()).digest()
        }
        // Inherently idempotent; no reply is stored.
        Command::Claim { .. }
        | Command::ConfirmClaim { .. }
        | Command::MarkDeleted { .. }
        | Command::Expire { .. }
        | Command::StoreTicket(_)
        | Command::Settle { .. }
        | Command::Link { .. }
        | Command::Join(_)
        | Command::DecideTicket { .. }
        | Command::Tick
        | Command::AckEffects { .. }
        | Command::AttachCode { .. }
        | Command::HoldCode { .. }
        | Command::DetachCode { .. }
        | Command::Install { .. }
        | Command::RegionKeys(_)
        | Command::Registry(_)
        | Command::Move(_)
        | Command::Transfer(_)
        | Command::Repair(_)
        | Command::Touch { .. }
        | Command::ReportHandoffs(_)
        | Command::Sweep { .. }
        | Command::Suspend { .. }
        | Command::HoldEvents { .. }
        | Command::RevokeUnclaimed { .. }
        | Command::SaveWebhook { .. }
        | Command::Lift { .. } => c("none").digest(),
    }
}
