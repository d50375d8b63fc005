//! `apply`, the only place where a shard's state changes. Deterministic: equal state and entry give equal results
//! (I14).

mod account;
mod account_migration;
mod account_recovery;
mod activity;
mod code;
mod directory;
mod erase;
mod handoff;
mod import;
mod manage;
mod recovery;
mod region_keys;
mod registry;
mod revocations;
mod slot_migration;
mod suspensions;
mod ticket;

pub(crate) use ticket::rejection_for;

use std::collections::BTreeMap;

use crate::crypto::canonical::{Canonical, sha256};
use crate::crypto::request_hash;
use crate::id::{AccountId, Digest, KeyType, PublicKey, RegionIndex, RequestId, SessionId};
use crate::limits;
use crate::model::{Method, Rejection, Stub, SuspensionNotice, Ticket, TicketState};
use crate::state_machine::command::{Command, Entry, Envelope, Principal};
use crate::state_machine::events::Event;
use crate::state_machine::outcome::{Aggregate, Effect, IdempotencyRecord, OutboxItem, Outcome, Reply};
use crate::state_machine::state::{self, ApplyResult, Key, ReadError, Record, Shard, Timer, View};

/// Result of one command: a reply, unless the state could not be read.
type StepResult = Result<Reply, ReadError>;

/// Applies one entry. `region` is the shard's home region (any value for a directory shard).
///
/// # Panics
/// If the entry would violate an invariant ([`crate::state_machine::invariants`]). The replica must stop rather than
/// continue with a corrupt session set.
pub fn apply(view: &dyn View, entry: &Entry, log_index: u64, region: RegionIndex) -> Result<ApplyResult, ReadError> {
    let shard = Shard::of(view)?;
    let elapsed_ms = entry.elapsed_ms.min(limits::SHARD_TIME_STEP_MS_MAX);
    #[cfg(kindred_mutants)]
    let elapsed_ms = if crate::mutants::is("apply-uncapped-wall") { entry.elapsed_ms } else { elapsed_ms };
    let time_ms = shard.time_ms + elapsed_ms;
    let has_activity = time_ms <= shard.last_activity_ms + limits::SILENCE_MS;
    let idle_ms = shard.idle_ms + if has_activity { elapsed_ms } else { 0 };
    #[cfg(kindred_mutants)]
    let idle_ms = if crate::mutants::is("idle-clock-uncapped") { shard.idle_ms + entry.elapsed_ms } else { idle_ms };
    let mut tx = Tx {
        view,
        writes: BTreeMap::new(),
        removals: BTreeMap::new(),
        revoked: Vec::new(),
        shrunk_accounts: Vec::new(),
        status_indexes: Vec::new(),
        notices: Vec::new(),
        touched: Vec::new(),
        effects: false,
        events: Vec::new(),
        shard: Shard { time_ms, idle_ms, ..shard },
        log_index,
        wall_ms: entry.wall_ms,
        region,
        entropy: Digest(entry.entropy),
        assigns_status_indexes: entry.assigns_status_indexes,
    };
    let mut replies = Vec::with_capacity(entry.commands.len());
    for (position, envelope) in (0u64..).zip(&entry.commands) {
        tx.entropy = sha256(&[&entry.entropy, &log_index.to_be_bytes(), &position.to_be_bytes()]);
        replies.push(tx.run_once(envelope)?);
        tx.end_handoffs()?;
    }
    tx.write_revocations();
    tx.write_removals();
    let shard = Record::Shard(tx.shard.clone());
    tx.put(Key::Shard, shard);
    tx.touched.sort();
    tx.touched.dedup();
    Ok(ApplyResult {
        changes: tx.writes.into_iter().map(|(key, record)| (key, record.map(|record| *record))).collect(),
        replies,
        touched: tx.touched,
        time_ms: tx.shard.time_ms,
        effects: tx.effects,
        events: tx.events,
    })
}

/// Builds the Link command for an APPROVED ticket; `None` in any other state. Every caller gets the same envelope.
pub fn link_command(ticket: &Ticket) -> Option<Envelope> {
    let TicketState::Approved { approval, scan, .. } = &ticket.state else { return None };
    Some(Envelope {
        request: RequestId(ticket.id.0),
        policy_version: ticket.policy_version(),
        principal: Principal::Cluster,
        command: Command::Link {
            ticket: ticket.id,
            device_key: ticket.device_key,
            device: ticket.requester.device.clone(),
            approval: approval.clone(),
            approver_key: Some(scan.approver_key),
            companions_max: ticket.terms.as_ref().and_then(|terms| terms.companions_max),
        },
    })
}

/// The transaction of one entry: its writes so far, layered over the view.
struct Tx<'a> {
    view: &'a dyn View,
    /// Boxed, because the map moves its values on every insert and a record is large.
    writes: BTreeMap<Key, Option<Box<Record>>>,
    /// Removals scheduled by this entry, by due time.
    removals: BTreeMap<u64, Vec<Timer>>,
    /// Sessions that this entry has ended so far.
    revoked: Vec<Stub>,
    /// Accounts in which the current command has ended a session, each with the sessions that it had before.
    shrunk_accounts: Vec<(AccountId, Vec<SessionId>)>,
    /// Status-list indexes of sessions that ended after migrating away.
    status_indexes: Vec<u64>,
    /// Suspension notices for gateways.
    notices: Vec<SuspensionNotice>,
    touched: Vec<Aggregate>,
    effects: bool,
    events: Vec<Event>,
    shard: Shard,
    log_index: u64,
    wall_ms: u64,
    region: RegionIndex,
    entropy: Digest,
    assigns_status_indexes: bool,
}

impl Tx<'_> {
    fn get(&self, key: &Key) -> Result<Option<Record>, ReadError> {
        match self.writes.get(key) {
            Some(written) => Ok(written.as_deref().cloned()),
            None => self.view.get(key),
        }
    }

    fn put(&mut self, key: Key, record: Record) {
        self.writes.insert(key, Some(Box::new(record)));
    }

    fn delete(&mut self, key: Key) {
        self.writes.insert(key, None);
    }

    fn now(&self) -> u64 {
        self.shard.time_ms
    }

    fn set_timer(&mut self, due_ms: u64, timer: Timer) {
        if timer.is_batchable() {
            self.removals.entry(due_ms).or_default().push(timer);
        } else {
            self.put(Key::Timer(due_ms, timer), Record::Timer);
        }
    }

    fn write_removals(&mut self) {
        for (due_ms, timers) in std::mem::take(&mut self.removals) {
            match <[Timer; 1]>::try_from(timers) {
                Ok([timer]) => self.put(Key::Timer(due_ms, timer), Record::Timer),
                Err(timers) => {
                    self.put(Key::Timer(due_ms, Timer::Removals(self.log_index)), Record::Removals(timers));
                }
            }
        }
    }

    fn emit(&mut self, effect: Effect) {
        self.emit_at(self.now(), effect);
    }

    fn emit_at(&mut self, due_ms: u64, effect: Effect) {
        let id = self.shard.next_effect;
        self.shard.next_effect += 1;
        let item = OutboxItem { id, due_ms, effect };
        self.put(Key::Outbox(id), Record::Outbox(item));
        self.effects = true;
    }

    /// Runs the command and stores its reply, unless a reply is already stored under its request id.
    fn run_once(&mut self, envelope: &Envelope) -> Result<(Reply, u64), ReadError> {
        if !self.shard.accepts_writes(|| envelope.command.slot()) {
            return Ok((Err(Rejection::WrongShard), self.log_index));
        }
        let Some((key, removal)) = reply_key(envelope) else {
            return Ok((self.run(envelope)?, self.log_index));
        };
        #[cfg(kindred_mutants)]
        if crate::mutants::is("replies-not-kept")
            || (crate::mutants::is("unlink-follows-device") && matches!(envelope.command, Command::Unlink { .. }))
        {
            return Ok((self.run(envelope)?, self.log_index));
        }
        let command_hash = fingerprint(envelope);
        if let Some(Record::Reply(stored)) = self.get(&key)? {
            return stored_reply(&stored, &command_hash, &envelope.command, |key| self.get(key));
        }
        let reply = self.run(envelope)?;
        if matches!(reply, Err(Rejection::AccountElsewhere(_))) {
            return Ok((reply, self.log_index));
        }
        let stored = match &reply {
            // Do not copy the ticket and its envelope into the stored reply; a retry reads the ticket itself.
            Ok(Outcome::Ticket(_)) => Ok(Outcome::Done),
            other => other.clone(),
        };
        let due_ms = match &key {
            Key::TicketReply(ticket, request) => self.ticket_reply_due_ms(ticket, request)?,
            _ => Some(self.now() + limits::RESULT_TTL_MS),
        };
        self.put(
            key,
            Record::Reply(IdempotencyRecord { command_hash, log_index: self.log_index, reply: stored, shard: None }),
        );
        if let Some(due_ms) = due_ms {
            self.set_timer(due_ms, removal);
        }
        Ok((reply, self.log_index))
    }

    fn run(&mut self, envelope: &Envelope) -> StepResult {
        if let Some(account) = envelope.command.home_account()
            && let Some(redirect) = self.redirect_for(account)?
        {
            return Ok(Err(Rejection::AccountElsewhere(redirect)));
        }
        match &envelope.command {
            Command::Claim { account, claim, home } => self.claim(account, claim, *home),
            Command::ConfirmClaim { account, claim, home_epoch } => self.confirm_claim(account, claim, *home_epoch),
            Command::Register { .. } => self.register(envelope),
            Command::SetLimit { account, limit } => self.set_limit(envelope, account, *limit),
            Command::Unlink { account, session } | Command::Revoke { account, session } => {
                self.unlink(envelope, account, session)
            }
            Command::UnlinkOthers { account, keep, set_version } => {
                self.unlink_others(envelope, account, keep, *set_version)
            }
            Command::Lock { account, locked } => self.lock(envelope, account, *locked),
            Command::Pin { account, session, pinned } => self.pin(envelope, account, session, *pinned),
            Command::RotateDeviceKey { account, session, device_key } => {
                self.rotate(envelope, account, session, device_key)
            }
            Command::ReplacePrimary { .. } => self.replace_primary(envelope),
            Command::AccountRecovery { account, step } => self.account_recovery(envelope, account, step),
            Command::Delete { account, set_version } => self.delete_account(envelope, account, *set_version),
            Command::MarkDeleted { account, claim } => self.mark_deleted(account, claim),
            Command::Link { .. } => self.link(envelope),
            Command::DecideTicket { account, ticket, decision } => self.decide(account, ticket, *decision),
            Command::Open { .. } => self.open(envelope),
            Command::Scan { ticket, scan } => self.scan(envelope, ticket, scan),
            Command::Approve { .. } => self.approve(envelope),
            Command::Deny { ticket } => self.deny(envelope, ticket),
            Command::Cancel { ticket } => self.cancel(envelope, ticket),
            Command::Expire { tickets } => self.expire(tickets),
            Command::Settle { ticket, outcome } => self.settle(ticket, outcome),
            Command::Tick => self.tick(),
            Command::AckEffects { effects } => self.ack_effects(effects),
            Command::ScanCode { ticket, scan, is_correct, .. } => self.scan_code(envelope, ticket, scan, *is_correct),
            Command::AttachCode { account, ticket, requester, lookup } => {
                self.attach_code(account, ticket, requester, *lookup)
            }
            Command::HoldCode { account, ticket } => self.hold_code(account, ticket),
            Command::DetachCode { account, ticket } => self.detach_code(account, ticket),
            Command::Install { .. } => self.install(envelope),
            Command::RegionKeys(step) => self.update_region_keys(&envelope.principal, step),
            Command::Registry(step) => self.registry(&envelope.principal, step),
            Command::MoveHome { account, to } => self.move_home(envelope, account, *to),
            Command::Move(step) => self.apply_move_step(step),
            Command::Transfer(step) => self.transfer(step),
            Command::Repair(repair) => self.repair(envelope, repair),
            Command::Handoff { account, companion, step } => self.handoff_step(envelope, (account, companion), step),
            Command::ReportHandoffs(reports) => self.report_handoffs(envelope, reports),
            Command::Touch { seen } => self.touch(seen),
            Command::Sweep { sessions } => self.sweep(envelope, sessions),
            Command::Connect { account, session, gateway, continues } => {
                self.connect(envelope, (account, session), gateway, *continues)
            }
            Command::Suspend { account, session, key, unlink } => {
                self.suspend(envelope, (account, session), (key, unlink))
            }
            Command::Lift { account, session, request, has_ended } => {
                self.lift((account, session), request, *has_ended)
            }
        }
    }

    /// Removes expired records. Ticket deadlines are not handled here: the leader proposes Expire for them.
    fn tick(&mut self) -> StepResult {
        // The view still contains timers that this entry deleted. Firing one again could remove a record written since
        // under the same key, such as a new reply to a request whose old reply just expired.
        let due = state::due_timers(self.view, self.now(), limits::TICK_REMOVALS_MAX, |due_ms, timer| {
            timer.is_removal() && !self.writes.contains_key(&Key::Timer(due_ms, timer.clone()))
        })?;
        let mut removed = 0;
        for (due_ms, timer) in due {
            if removed >= limits::TICK_REMOVALS_MAX {
                break;
            }
            let at = Key::Timer(due_ms, timer.clone());
            let is_done = match &timer {
                Timer::TombstoneAgeing(account, session) => {
                    removed += 1;
                    self.age_tombstone(account, session)?
                }
                Timer::Suspension(account, session) => {
                    removed += 1;
                    self.on_suspension_timer(account, session)?;
                    true
                }
                Timer::Handoff(account, companion) => {
                    removed += 1;
                    self.on_handoff_timer(account, companion)?;
                    true
                }
                Timer::Erasure(account) => {
                    let (erased, is_last) = self.erase_batch(account)?;
                    removed += erased;
                    is_last
                }
                other => {
                    let keys: Vec<_> = match self.get(&at)? {
                        Some(Record::Removals(timers)) => timers.iter().filter_map(Timer::removes).collect(),
                        _ => other.removes().into_iter().collect(),
                    };
                    removed += keys.len();
                    keys.into_iter().for_each(|key| self.delete(key));
                    true
                }
            };
            if is_done {
                self.delete(at);
            }
        }
        Ok(Ok(Outcome::Done))
    }

    fn ack_effects(&mut self, effects: &[u64]) -> StepResult {
        for id in effects.iter().take(limits::ACK_EFFECTS_MAX) {
            self.delete(Key::Outbox(*id));
        }
        Ok(Ok(Outcome::Done))
    }
}

/// The key under which the reply to `envelope` is stored, and the timer that removes it.
pub(crate) fn reply_key(envelope: &Envelope) -> Option<(Key, Timer)> {
    let request = envelope.request;
    match envelope.command.aggregate()? {
        Aggregate::Account(account) => {
            Some((Key::AccountReply(account.clone(), request), Timer::AccountReplyRemoval(account, request)))
        }
        Aggregate::Ticket(ticket) => {
            Some((Key::TicketReply(ticket, request), Timer::TicketReplyRemoval(ticket, request)))
        }
        Aggregate::Revoked | Aggregate::Moves => None,
    }
}

/// The reply to a retry: the stored one, or the ticket's current state for commands that return a ticket.
pub(crate) fn stored_reply(
    stored: &IdempotencyRecord,
    command_hash: &Digest,
    command: &Command,
    get: impl Fn(&Key) -> Result<Option<Record>, ReadError>,
) -> Result<(Reply, u64), ReadError> {
    if stored.command_hash != *command_hash {
        return Ok((Err(Rejection::RequestIdReused), stored.log_index));
    }
    if let (Ok(Outcome::Done), Some(Aggregate::Ticket(ticket))) = (&stored.reply, command.aggregate()) {
        let reply = match get(&Key::Ticket(ticket))? {
            Some(Record::Ticket(ticket)) => match &ticket.state {
                TicketState::Refused { reason, .. } if matches!(command, Command::Approve { .. }) => {
                    Err(reason.clone())
                }
                _ => Ok(Outcome::Ticket(ticket)),
            },
            _ => Err(Rejection::TicketNotFound),
        };
        return Ok((reply, stored.log_index));
    }
    Ok((stored.reply.clone(), stored.log_index))
}

/// Hashes what the caller requested. Fields added by frontends, gateways and leaders (a fresh read, a version, a
/// location, a key) are excluded, so that a retry through another node counts as the same request.
pub(crate) fn fingerprint(envelope: &Envelope) -> Digest {
    let c = |name: &str| Canonical::new("kindred/command/v1").bytes(name.as_bytes());
    let signer = envelope.principal.key().map_or(KeyType::Ed25519, PublicKey::key_type);
    match &envelope.command {
        // The home region is excluded: it comes from the claim and may change before a retry.
        Command::Register { account, claim, device_key, device, .. } => c("register")
            .bytes(request_hash::register(account, device_key, device).as_bytes())
            .bytes(claim.as_bytes())
            .digest(),
        Command::SetLimit { account, limit } => c("set-limit").bytes(account.as_bytes()).u64((*limit).into()).digest(),
        Command::Open { ticket, device_key, requester, method, .. } => {
            let bytes = c("open")
                .bytes(ticket.as_bytes())
                .bytes(device_key.as_bytes())
                .bytes(requester.device.platform.as_bytes())
                .bytes(requester.device.app_version.as_bytes())
                .bytes(&requester.device.display_name);
            match method {
                Method::Qr => bytes.digest(),
                Method::Code { account, .. } => bytes.bytes(account.as_bytes()).digest(),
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
        Command::Approve { ticket, approval, number, .. } => c("approve")
            .bytes(ticket.as_bytes())
            .bytes(request_hash::approve_by(signer, approval, *number).as_bytes())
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
        | Command::Settle { .. }
        | Command::Link { .. }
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
        | Command::Lift { .. } => c("none").digest(),
    }
}
