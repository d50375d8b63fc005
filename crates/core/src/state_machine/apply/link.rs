//! The account's decision on an approved ticket: link, refuse, cancel or expire. It is made once (I6), and recorded
//! under [`Key::Outcome`] unless the same command also settles a compact ticket.

use super::ticket::check_policy_limit;
use super::{Origin, StepResult, Tx};
use crate::account::lifetime;
use crate::account::permissions::{self, Action, Permission};
use crate::crypto::canonical::sha256;
use crate::id::{AccountId, PublicKey, RequestId, SessionId, TicketId};
use crate::limits;
use crate::model::{
    Account, Actor, Approval, ApprovalKind, Device, EndReason, Receipt, Rejection, Role, Scan, Session, Ticket,
    TicketOutcome,
};
use crate::mutant;
use crate::outcome::{Effect, Outcome};
use crate::state::{Key, ReadError, Record, Timer, record};
use crate::state_machine::command::{Command, Decision, Invocation};

/// The fields of [`Command::Link`], borrowed from that command or from a ticket.
struct Link<'a> {
    origin: Origin,
    ticket: &'a TicketId,
    device_key: &'a PublicKey,
    device: &'a Device,
    approval: &'a Approval,
    approver_key: Option<&'a PublicKey>,
    companions_max: Option<u32>,
    session_lifetime_ms: u64,
}

impl Tx<'_> {
    /// Links an approved ticket's device, or refuses to, and records the outcome. A repeat returns that outcome.
    pub(super) fn link(&mut self, invocation: &Invocation) -> StepResult {
        let Command::Link { ticket, device_key, device, approval, approver_key, companions_max, session_lifetime_ms } =
            &invocation.command
        else {
            return Ok(Err(Rejection::InvalidRequest("command")));
        };
        let decided = self.ticket_outcome(&approval.account, ticket)?;
        mutant!(let decided = decided.filter(|_| !crate::mutants::link_twice()));
        if let Some(outcome) = decided {
            return Ok(Ok(Outcome::Decided(outcome)));
        }
        let origin = invocation.into();
        let approver_key = approver_key.as_ref();
        let companions_max = *companions_max;
        let session_lifetime_ms = *session_lifetime_ms;
        let link =
            Link { origin, ticket, device_key, device, approval, approver_key, companions_max, session_lifetime_ms };
        let outcome = match self.shared_account(&approval.account)? {
            Some(account) => self.link_undecided(&link, &account)?,
            None => TicketOutcome::Refused(Rejection::AccountNotFound),
        };
        self.record_outcome(&approval.account, ticket, &outcome);
        self.emit(Effect::Settle { ticket: *ticket, outcome: outcome.clone() });
        Ok(Ok(Outcome::Decided(outcome)))
    }

    /// Decides a SCANNED ticket in the command that approves it, as [`super::link_command`] would. `None` if the
    /// account is not writable in this shard. The caller must settle the ticket.
    pub(super) fn link_locally(
        &mut self,
        ticket: &Ticket,
        scan: &Scan,
        approval: &Approval,
    ) -> Result<Option<TicketOutcome>, ReadError> {
        if ticket.id.region() != self.region || scan.home != self.region {
            return Ok(None);
        }
        let Some(account) = self.shared_account(&scan.account)?.filter(|account| self.is_writable(account)) else {
            return Ok(None);
        };
        // A ticket that is still SCANNED has no outcome, unless a disaster recovery rolled it back.
        let needs_record = !ticket.is_compact() || self.is_in_repair_window();
        if needs_record && let Some(outcome) = self.ticket_outcome(&scan.account, &ticket.id)? {
            return Ok(Some(outcome));
        }
        let link = Link {
            origin: Origin { request: RequestId(ticket.id.0), policy_version: ticket.policy_version() },
            ticket: &ticket.id,
            device_key: &ticket.device_key,
            device: &ticket.requester.device,
            approval,
            approver_key: Some(&scan.approver_key),
            companions_max: ticket.terms.as_ref().and_then(|terms| terms.companions_max),
            session_lifetime_ms: ticket.session_lifetime_ms,
        };
        let outcome = self.link_undecided(&link, &account)?;
        if needs_record {
            self.record_outcome(&scan.account, &ticket.id, &outcome);
        }
        Ok(Some(outcome))
    }

    fn link_undecided(&mut self, link: &Link<'_>, account: &Account) -> Result<TicketOutcome, ReadError> {
        if let Some(reason) = self.lost_link(&account.id, link.ticket, Some(link.device_key))? {
            return Ok(TicketOutcome::Refused(reason));
        }
        Ok(self.try_link(link, account).map_or_else(TicketOutcome::Refused, TicketOutcome::Linked))
    }

    /// The refusal for a ticket that has linked a session although neither an outcome nor the ticket says so. That
    /// happens if the account left the ticket's shard and a disaster recovery then rolled that shard back.
    fn lost_link(
        &self,
        id: &AccountId,
        ticket: &TicketId,
        device_key: Option<&PublicKey>,
    ) -> Result<Option<Rejection>, ReadError> {
        if !self.is_compact || !self.is_in_repair_window() {
            return Ok(None);
        }
        let is_of_ticket = |session: &Session| session.ticket == Some(*ticket);
        let Some(account) = self.shared_account(id)? else { return Ok(None) };
        if let Some(live) = account.live_sessions().find(|session| is_of_ticket(session)) {
            return Ok(Some(Rejection::DeviceKeyAlreadyLinked { session: live.id }));
        }
        // The limit covers every account that is small enough to change its region. A larger one may have grown since,
        // or moved with its slot, so the key's latest session is checked too.
        let limit = if self.has_revocation_rules { limits::LOST_LINK_TOMBSTONES_MAX } else { usize::MAX };
        let mut stored = self.view.tombstones(id, limit)?;
        if stored.len() == limit
            && let Some(key) = device_key
            && let Some(session) = self.view.ended_by_key(id, key)?
        {
            stored.extend(self.tombstone(id, &session)?);
        }
        let has_ended = stored.iter().chain(self.written_tombstones(id)).any(|it| is_of_ticket(&it.session));
        Ok(has_ended.then_some(Rejection::TicketAlreadyUsed))
    }

    pub(super) fn decide(&mut self, account: &AccountId, ticket: &TicketId, decision: Decision) -> StepResult {
        let decided = self.ticket_outcome(account, ticket)?;
        mutant!(let decided = decided.filter(|_| !crate::mutants::decide_ignores_outcome()));
        if let Some(outcome) = decided {
            return Ok(Ok(Outcome::Decided(outcome)));
        }
        let outcome = match (self.lost_link(account, ticket, None)?, decision) {
            (Some(reason), _) => TicketOutcome::Refused(reason),
            (None, Decision::Cancelled) => TicketOutcome::Cancelled,
            (None, Decision::Expired) => TicketOutcome::Expired,
        };
        self.record_outcome(account, ticket, &outcome);
        self.emit(Effect::Settle { ticket: *ticket, outcome: outcome.clone() });
        Ok(Ok(Outcome::Decided(outcome)))
    }

    fn ticket_outcome(&self, account: &AccountId, id: &TicketId) -> Result<Option<TicketOutcome>, ReadError> {
        let recorded = record!(Outcome, self.get(&Key::Outcome(account.clone(), *id))?);
        if recorded.is_some() || id.region() != self.region || !self.shard.owns(|| Some(id.slot())) {
            return Ok(recorded);
        }
        Ok(self.shared_ticket(id)?.and_then(|ticket| ticket.outcome_at(account)))
    }

    fn record_outcome(&mut self, account: &AccountId, ticket: &TicketId, outcome: &TicketOutcome) {
        mutant! { if crate::mutants::skips_outcome(outcome) { return } }
        self.put(Key::Outcome(account.clone(), *ticket), Record::Outcome(outcome.clone()));
        self.set_timer(self.now() + limits::OUTCOME_TTL_MS, Timer::OutcomeRemoval(account.clone(), *ticket));
    }

    fn try_link(&mut self, link: &Link<'_>, before: &Account) -> Result<Receipt, Rejection> {
        let Link { origin, ticket, device_key, device, approval, companions_max, session_lifetime_ms, .. } = *link;
        let victim = check_link(before, link, self.now(), self.has_removal_rules)?;
        mutant!(let victim = victim.or(crate::mutants::policy_limit_evicts(before, companions_max)));
        check_policy_limit(before, victim.map(|(victim, _)| victim), companions_max)?;
        let mut account = before.clone();
        let mut ended = Vec::new();
        if let Some((victim, reason)) = victim
            && let Some(position) = account.sessions.iter().position(|s| s.id == victim)
        {
            let actor = Actor::Session(approval.approver);
            let session = account.sessions.remove(position);
            ended.push(self.new_tombstone(&account, session, reason, actor, origin));
        }
        mutant!(ended.extend(crate::mutants::relink_ends_platform(self, &mut account, device, approval, origin)));
        let left_ms = before.session(&approval.approver).and_then(|approver| self.time_left_ms(approver));
        mutant!(let left_ms = left_ms.filter(|_| !crate::mutants::session_outlives_approver()));
        // An overdue approver has 0 left, which would mean no limit (I52).
        let lifetime_ms = lifetime::shorter(session_lifetime_ms, left_ms.map_or(0, |left_ms| left_ms.max(1)));
        let session = self.new_session(&mut account, origin, Role::Companion, *device_key);
        let session = Session {
            device: device.clone(),
            linked_by: Some(approval.approver),
            ticket: Some(*ticket),
            quarantine_until_ms: self.now() + limits::QUARANTINE_MS,
            ..session.with_lifetime(lifetime_ms)
        };
        account.sessions.push(session.clone().into());
        let id = session.id;
        let seq = session.seq;
        let account = self.commit_set(before, account, vec![session], ended, origin.request);
        Ok(Receipt {
            session: id,
            seq,
            version_before: before.set_version,
            version_after: account.set_version,
            digest_after: account.set_digest,
            sessions_before: before.sessions.iter().map(|s| s.id).collect(),
            sessions_after: account.sessions.iter().map(|s| s.id).collect(),
            log_index: self.log_index,
        })
    }
}

/// Validates a link. Returns the session that it replaces, if any.
fn check_link(
    account: &Account,
    link: &Link<'_>,
    now_ms: u64,
    has_removal_rules: bool,
) -> Result<Option<(SessionId, EndReason)>, Rejection> {
    let Link { ticket, device_key, approval, approver_key, .. } = *link;
    let is_current = approval.auth_epoch == account.auth_epoch;
    mutant!(let is_current = is_current || crate::mutants::link_ignores_epoch());
    if !is_current {
        return Err(Rejection::EpochChanged { auth_epoch: account.auth_epoch });
    }
    let approver = account.sessions.iter().find(|s| s.id == approval.approver).ok_or(Rejection::ApprovalInvalid)?;
    // The approver has rotated its key since signing, which voids the approval.
    if approver_key.is_some_and(|key| *key != approver.device_key) {
        return Err(Rejection::ApprovalInvalid);
    }
    let is_for_key = approval.device_key_hash == sha256(&[device_key.as_bytes()]);
    mutant!(let is_for_key = is_for_key || crate::mutants::approval_key_unchecked());
    if approval.ticket != *ticket || !is_for_key {
        return Err(Rejection::ApprovalInvalid);
    }
    // In earlier entries a quarantine does not bind an approver, as if it were over.
    let quarantine_ms = if has_removal_rules { now_ms } else { u64::MAX };
    permissions::authorize(account, Action::Link, Some(approver), None, quarantine_ms)?;
    let victim = match approval.kind {
        ApprovalKind::Link => None,
        ApprovalKind::LinkReplacing(id) => {
            let victim = account.sessions.iter().find(|s| s.id == id).ok_or(Rejection::SessionUnknown)?;
            match permissions::authorize(account, Action::LinkReplacing, Some(approver), Some(victim), now_ms)? {
                Permission::Ends(reason) => Some((id, reason)),
                Permission::Allow | Permission::Skip => return Err(Rejection::CallerNotAllowed),
            }
        }
    };
    let stays = |s: &&crate::model::SharedSession| victim.is_none_or(|(victim, _)| victim != s.id);
    let same = account.sessions.iter().filter(stays).find(|s| s.device_key == *device_key);
    mutant!(let same = same.filter(|_| !crate::mutants::link_twice()));
    if let Some(same) = same {
        return Err(Rejection::DeviceKeyAlreadyLinked { session: same.id });
    }
    let companions = account.sessions.iter().filter(stays).filter(|s| s.role == Role::Companion).count();
    let now = u32::try_from(companions).unwrap_or(u32::MAX);
    if now >= account.companion_limit {
        mutant! { if let Some(it) = crate::mutants::limit_evicts_oldest(account, victim, now) { return Ok(Some(it)) } }
        return Err(Rejection::CompanionLimitReached { now, max: account.companion_limit });
    }
    Ok(victim)
}
