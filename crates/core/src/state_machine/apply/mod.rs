//! `apply`, the only place where a shard's state changes. Deterministic: equal state and entry give equal results
//! (I14).

mod access;
pub(crate) mod account;
mod account_migration;
mod account_recovery;
mod activity;
mod code;
mod directory;
mod disaster_recovery;
mod erase;
mod event_log;
mod handoff;
mod history;
mod import;
mod join;
mod lifetime;
mod link;
mod manage;
mod region_keys;
mod registration;
mod registry;
mod replies;
mod revocations;
mod slot_migration;
mod suspensions;
pub(crate) mod ticket;

pub(crate) use replies::{reply_key, stored_reply, ticket_of};
pub(crate) use ticket::rejection_for;

use std::collections::BTreeMap;

use crate::account::event_log::AccountEvent;
use crate::account::permissions::Action;
use crate::crypto::canonical::sha256;
use crate::id::{AccountId, Digest, RegionIndex, RequestId, SessionId};
use crate::limits;
use crate::model::{KeyFloor, Rejection, Stub, SuspensionNotice, Ticket, TicketState, TokenFloor};
use crate::mutant;
use crate::outcome::{Aggregate, Effect, OutboxItem, Outcome, Reply};
use crate::state::{self, Change, Key, ReadError, Record, Shard, Timer, View, record};
use crate::state_machine::command::{Command, Entry, Invocation, Principal};
use crate::state_machine::events::Event;

/// Result of one command: a reply, unless the state could not be read.
type StepResult = Result<Reply, ReadError>;

/// Result of applying one entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ApplyResult {
    /// Writes in key order, one per key. Must be committed atomically with the applied index.
    pub changes: Vec<Change>,
    /// One reply per command, in order, with the log index that produced it (an earlier one for a retry).
    pub replies: Vec<(Reply, u64)>,
    /// The accounts, tickets and feeds whose watchers must be notified.
    pub touched: Vec<Aggregate>,
    /// Shard time after the entry.
    pub time_ms: u64,
    /// True if the outbox gained items.
    pub effects: bool,
    /// What the entry did, for pairing health.
    pub events: Vec<Event>,
}

/// Applies one entry. `region` is the shard's home region (any value for a directory shard).
///
/// # Panics
/// If the entry would violate an invariant ([`crate::invariants`]). The replica must stop rather than
/// continue with a corrupt session set.
pub fn apply(view: &dyn View, entry: &Entry, log_index: u64, region: RegionIndex) -> Result<ApplyResult, ReadError> {
    let shard = Shard::of(view)?;
    let elapsed_ms = entry.elapsed_ms.min(limits::SHARD_TIME_STEP_MS_MAX);
    mutant!(let elapsed_ms = crate::mutants::apply_uncapped_wall(entry, elapsed_ms));
    let time_ms = shard.time_ms + elapsed_ms;
    let has_activity = time_ms <= shard.last_activity_ms + limits::SILENCE_MS;
    let idle_ms = shard.idle_ms + if has_activity { elapsed_ms } else { 0 };
    mutant!(let idle_ms = crate::mutants::idle_clock_uncapped(&shard, entry, idle_ms));
    let mut tx = Tx {
        view,
        writes: BTreeMap::new(),
        removals: BTreeMap::new(),
        revoked: Vec::new(),
        shrunk_accounts: Vec::new(),
        status_indexes: Vec::new(),
        notices: Vec::new(),
        token_floors: Vec::new(),
        key_floors: Vec::new(),
        touched: Vec::new(),
        effects: false,
        events: Vec::new(),
        account_events: Vec::new(),
        shard: Shard { time_ms, idle_ms, ..shard },
        log_index,
        wall_ms: entry.wall_ms,
        steady_wall_ms: entry.steady_wall_ms,
        region,
        entropy: Digest(entry.entropy),
        is_compact: entry.is_compact,
        event_retention_ms: entry.event_retention_ms,
        has_revocation_rules: entry.has_revocation_rules,
        has_removal_rules: entry.has_removal_rules,
        has_lock_events: entry.has_lock_events,
    };
    let mut replies = Vec::with_capacity(entry.commands.len());
    for (position, invocation) in (0u64..).zip(&entry.commands) {
        tx.entropy = sha256(&[&entry.entropy, &log_index.to_be_bytes(), &position.to_be_bytes()]);
        let numbered = tx.account_events.len();
        let (reply, decided_at) = tx.run_once(invocation)?;
        tx.cover_lost_sessions(invocation, &reply)?;
        replies.push((reply, decided_at));
        tx.end_handoffs()?;
        tx.number_events(numbered)?;
    }
    tx.write_events();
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

/// Builds the Link command for an APPROVED ticket; `None` in any other state. Every caller gets the same invocation.
pub fn link_command(ticket: &Ticket) -> Option<Invocation> {
    let TicketState::Approved { approval, scan, .. } = &ticket.state else { return None };
    Some(Invocation {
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
            session_lifetime_ms: ticket.session_lifetime_ms,
        },
    })
}

/// Whether a step for the metadata shard comes from the cluster if it is bookkeeping, and from an operator otherwise.
fn has_allowed_sender(invocation: &Invocation) -> bool {
    if invocation.command.properties().action == Action::Bookkeeping {
        invocation.principal == Principal::Cluster
    } else {
        matches!(invocation.principal, Principal::Operator(_))
    }
}

/// The transaction of one entry: its writes so far, layered over the view.
pub(crate) struct Tx<'a> {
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
    token_floors: Vec<TokenFloor>,
    key_floors: Vec<KeyFloor>,
    touched: Vec<Aggregate>,
    effects: bool,
    events: Vec<Event>,
    /// What this entry adds to the event log.
    account_events: Vec<AccountEvent>,
    shard: Shard,
    log_index: u64,
    wall_ms: u64,
    steady_wall_ms: u64,
    region: RegionIndex,
    entropy: Digest,
    is_compact: bool,
    event_retention_ms: u64,
    has_revocation_rules: bool,
    has_removal_rules: bool,
    has_lock_events: bool,
}

/// What a session or a tombstone records about the command that made it.
#[derive(Clone, Copy)]
pub(crate) struct Origin {
    request: RequestId,
    policy_version: u64,
}

impl From<&Invocation> for Origin {
    fn from(invocation: &Invocation) -> Self {
        Self { request: invocation.request, policy_version: invocation.policy_version }
    }
}

impl Tx<'_> {
    fn get(&self, key: &Key) -> Result<Option<Record>, ReadError> {
        match self.writes.get(key) {
            Some(written) => Ok(written.as_deref().cloned()),
            None => self.view.get(key),
        }
    }

    pub(crate) fn put(&mut self, key: Key, record: Record) {
        self.writes.insert(key, Some(Box::new(record)));
    }

    pub(crate) fn delete(&mut self, key: Key) {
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

    fn run(&mut self, invocation: &Invocation) -> StepResult {
        if let Some(account) = invocation.command.home_account()
            && let Some(redirect) = self.redirect_for(account)?
        {
            return Ok(Err(Rejection::AccountElsewhere(redirect)));
        }
        match &invocation.command {
            Command::Claim { account, claim, home } => self.claim(account, claim, *home),
            Command::ConfirmClaim { account, claim, home_epoch } => self.confirm_claim(account, claim, *home_epoch),
            Command::Register { .. } => self.register(invocation),
            Command::Join(join) => self.join(invocation, join),
            Command::SetName { account, name } => self.set_name(invocation, account, name),
            Command::SetLimit { account, limit } => self.set_limit(invocation, account, *limit),
            Command::Unlink { account, session } | Command::Revoke { account, session } => {
                self.unlink(invocation, account, session)
            }
            Command::UnlinkOthers { account, keep, set_version } => {
                self.unlink_others(invocation, account, keep, *set_version)
            }
            Command::SignOutPrimary { account, end_companions, set_version, keeps_wait } => {
                self.sign_out_primary(invocation, account, *end_companions, *set_version, *keeps_wait)
            }
            Command::SaveWebhook { name, progress } => self.save_webhook(name, progress, &[]),
            Command::HoldEvents { name, progress, events } => self.save_webhook(name, progress, events),
            Command::RevokeAccess { account, end_companions, set_version } => {
                self.revoke_access(invocation, account, *end_companions, *set_version)
            }
            Command::RevokeUnclaimed { account } => self.revoke_unclaimed(account),
            Command::Lock { account, locked } => self.lock(invocation, account, *locked),
            Command::Pin { account, session, pinned } => self.pin(invocation, account, session, *pinned),
            Command::RotateDeviceKey { account, session, device_key } => {
                self.rotate(invocation, account, session, device_key)
            }
            Command::ReplacePrimary { .. } => self.replace_primary(invocation),
            Command::AccountRecovery { account, step } => self.account_recovery(invocation, account, step),
            Command::Delete { account, set_version } => self.delete_account(invocation, account, *set_version),
            Command::MarkDeleted { account, claim } => self.mark_deleted(account, claim),
            Command::Link { .. } => self.link(invocation),
            Command::DecideTicket { account, ticket, decision } => self.decide(account, ticket, *decision),
            Command::Open { ticket, .. } => self.open(invocation, self.shared_ticket(ticket)?),
            Command::StoreTicket(ticket) => self.store_ticket(ticket),
            Command::Scan { ticket, scan } => self.scan(invocation, ticket, scan),
            Command::Approve { .. } => self.approve(invocation),
            Command::Deny { ticket } => self.deny(invocation, ticket),
            Command::Cancel { ticket } => self.cancel(invocation, ticket),
            Command::Expire { tickets } => self.expire(tickets),
            Command::Settle { ticket, outcome } => self.settle(ticket, outcome),
            Command::Tick => self.tick(),
            Command::AckEffects { effects } => self.ack_effects(effects),
            Command::ScanCode { ticket, scan, is_correct, .. } => self.scan_code(invocation, ticket, scan, *is_correct),
            Command::AttachCode { account, ticket, requester, lookup } => {
                self.attach_code(account, ticket, requester, *lookup)
            }
            Command::HoldCode { account, ticket } => self.hold_code(account, ticket),
            Command::DetachCode { account, ticket } => self.detach_code(account, ticket),
            Command::Install { .. } => self.install(invocation),
            Command::RegionKeys(step) => self.update_region_keys(invocation, step),
            Command::Registry(step) => self.registry(invocation, step),
            Command::MoveHome { account, to } => self.move_home(invocation, account, *to),
            Command::Move(step) => self.apply_move_step(step),
            Command::Transfer(step) => self.transfer(step),
            Command::Repair(repair) => self.repair(invocation, repair),
            Command::Handoff { account, companion, step } => self.handoff_step(invocation, account, companion, step),
            Command::ReportHandoffs(reports) => self.report_handoffs(invocation, reports),
            Command::Touch { seen } => self.touch(seen),
            Command::Sweep { sessions } => self.sweep(invocation, sessions),
            Command::Connect { account, session, gateway, continues } => {
                self.connect(invocation, account, session, gateway, *continues)
            }
            Command::Suspend { account, session, key, unlink } => {
                self.suspend(invocation, account, session, key, unlink)
            }
            Command::Lift { account, session, request, has_ended } => self.lift(account, session, request, *has_ended),
        }
    }

    /// Removes expired records, and expires sessions and compact tickets. The leader proposes Expire for other tickets.
    fn tick(&mut self) -> StepResult {
        // The view still contains timers that this entry deleted. Firing one again could remove a record written since
        // under the same key, such as a new reply to a request whose old reply just expired.
        let is_unfired = |due_ms, timer: &Timer| !self.writes.contains_key(&Key::Timer(due_ms, timer.clone()));
        let mut due = self.view.wall_timers(self.steady_wall_ms, limits::TICK_EXPIRIES_MAX)?;
        due.retain(|(due_ms, timer)| is_unfired(*due_ms, timer));
        due.extend(state::due_timers(self.view, self.now(), limits::TICK_REMOVALS_MAX, |due_ms, timer| {
            timer.is_removal() && is_unfired(due_ms, timer)
        })?);
        let mut removed = 0;
        let mut expired = 0;
        for (due_ms, timer) in due {
            if removed >= limits::TICK_REMOVALS_MAX || expired >= limits::TICK_EXPIRIES_MAX {
                break;
            }
            let at = Key::Timer(due_ms, timer.clone());
            let is_done = match &timer {
                Timer::TombstoneAgeing(account, session) => {
                    removed += 1;
                    self.age_tombstone(account, session)?
                }
                Timer::SessionExpiry(account, session) => {
                    expired += 1;
                    self.on_session_expiry(account, session)?;
                    true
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
                Timer::HandoffStall(account, companion) => {
                    removed += 1;
                    self.on_stall_timer(account, companion)?;
                    true
                }
                Timer::PieceRemoval(account, set, number) => {
                    removed += 1;
                    self.on_piece_timer(account, *set, *number)?;
                    true
                }
                Timer::Erasure(account) => {
                    let (erased, is_last) = self.erase_batch(account)?;
                    removed += erased;
                    is_last
                }
                other => {
                    let timers = record!(Removals, self.get(&at)?).unwrap_or_else(|| vec![other.clone()]);
                    for timer in timers {
                        if let Timer::TicketExpiry(ticket) = timer {
                            removed += 1;
                            self.on_ticket_expiry(&ticket)?;
                        } else if let Some(key) = timer.removes() {
                            removed += 1;
                            self.delete(key);
                        }
                    }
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
