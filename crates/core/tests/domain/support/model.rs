//! Reference model of the domain rules (`docs/design/invariants.md`), in plain sets and maps and independent of
//! `apply`.
//!
//! Replies are strings. A command that breaks several rules may be rejected for any of them, so the model takes the
//! real reply, checks that it is permitted, and continues from it.

use std::collections::{BTreeMap, BTreeSet};

const HOUR_MS: u64 = 3_600_000;

/// The caller: a session number, with the key and `auth_epoch` that it uses.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Caller {
    pub seq: u64,
    pub key: u8,
    pub forged: bool,
    pub epoch: u64,
    pub operator: bool,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Tamper {
    Envelope,
    Key,
    Ticket,
    Account,
    Approver,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Approval {
    pub a: u8,
    pub seq: u64,
    /// The approver's key at the scan. Not signed.
    pub key: u8,
    pub epoch: u64,
    pub victim: Option<u64>,
    pub lifetime_ms: u64,
    pub tamper: Option<Tamper>,
}

impl Approval {
    fn signed(&self) -> Self {
        Self { key: 0, ..*self }
    }
}

#[derive(Clone, Debug, PartialEq)]
pub enum Op {
    Claim { a: u8, claim: u8 },
    Confirm { a: u8, claim: u8 },
    Register { a: u8, claim: u8, key: u8, forged: bool },
    SetLimit { a: u8, caller: Caller, limit: u32 },
    Unlink { a: u8, caller: Caller, target: u64 },
    UnlinkOthers { a: u8, caller: Caller, keep: u64, version: u64 },
    Open { t: u8, forged: bool },
    Scan { t: u8, a: u8, caller: Caller },
    Approve { t: u8, caller: Caller, approval: Approval },
    Deny { t: u8, a: u8, caller: Caller },
    Cancel { t: u8, forged: bool },
    Expire { t: u8 },
    Settle { t: u8, a: u8, outcome: String },
    Link { t: u8, approval: Approval },
    Decide { t: u8, a: u8, cancelled: bool },
    Lock { a: u8, caller: Caller, locked: bool },
    Pin { a: u8, caller: Caller, target: u64, pinned: bool },
    Rotate { a: u8, caller: Caller, key: u8 },
    Replace { a: u8, caller: Caller, key: u8, keep: bool, ends: Vec<u64> },
    Delete { a: u8, caller: Caller, version: u64 },
    Revoke { a: u8, caller: Caller, target: u64 },
    Mark { a: u8, claim: u8 },
    Tick,
}

impl Op {
    /// The scope of the request id, and the arguments that identify a retry.
    fn idempotency(&self) -> Option<(String, String)> {
        let (scope, arguments) = match self {
            Self::Register { a, claim, key, .. } => (format!("account {a}"), format!("register {claim} {key}")),
            Self::SetLimit { a, limit, .. } => (format!("account {a}"), format!("limit {limit}")),
            Self::Unlink { a, target, .. } => (format!("account {a}"), format!("unlink {target}")),
            Self::UnlinkOthers { a, keep, .. } => (format!("account {a}"), format!("others {keep}")),
            Self::Open { t, .. } => (format!("ticket {t}"), "open".into()),
            Self::Scan { t, a, caller } => (format!("ticket {t}"), format!("scan {a} {}", caller.seq)),
            Self::Approve { t, approval, .. } => (format!("ticket {t}"), format!("{:?}", approval.signed())),
            Self::Lock { a, locked, .. } => (format!("account {a}"), format!("lock {locked}")),
            Self::Pin { a, target, pinned, .. } => (format!("account {a}"), format!("pin {target} {pinned}")),
            Self::Rotate { a, caller, key } => (format!("account {a}"), format!("rotate {} {key}", caller.seq)),
            Self::Replace { a, key, keep, .. } => (format!("account {a}"), format!("replace {key} {keep}")),
            Self::Delete { a, .. } => (format!("account {a}"), "delete".into()),
            Self::Revoke { a, target, .. } => (format!("account {a}"), format!("revoke {target}")),
            Self::Deny { t, .. } => (format!("ticket {t}"), "deny".into()),
            Self::Cancel { t, .. } => (format!("ticket {t}"), "cancel".into()),
            _ => return None,
        };
        Some((scope, arguments))
    }

    /// The ticket that is the scope of the request id.
    fn ticket(&self) -> Option<u8> {
        match self {
            Self::Open { t, .. }
            | Self::Scan { t, .. }
            | Self::Approve { t, .. }
            | Self::Deny { t, .. }
            | Self::Cancel { t, .. } => Some(*t),
            _ => None,
        }
    }
}

/// The device key of ticket `t`. Tickets share five keys, so that devices link repeatedly.
pub fn ticket_key(t: u8) -> u8 {
    100 + t % 5
}

#[derive(Clone, Debug)]
pub struct Member {
    pub key: u8,
    pub primary: bool,
    pub quarantine_until: u64,
    pub pinned: bool,
    pub generation: u64,
    pub record_version: u64,
}

impl Member {
    pub fn new(key: u8, primary: bool, quarantine_until: u64) -> Self {
        Self { key, primary, quarantine_until, pinned: false, generation: 1, record_version: 1 }
    }
}

#[derive(Clone, Debug, Default)]
pub struct AccountModel {
    pub epoch: u64,
    pub version: u64,
    pub limit: u32,
    pub last_seq: u64,
    pub locked: bool,
    pub live: BTreeMap<u64, Member>,
    pub ended: BTreeMap<u64, (String, u8)>,
}

#[derive(Clone, Debug)]
pub enum Phase {
    Open,
    Scanned(u8, Caller, u64),
    Approved(u8, Approval),
    Closed(String),
}

#[derive(Clone, Debug)]
pub struct TicketModel {
    pub phase: Phase,
    pub deadline: u64,
    closed_at: u64,
    /// A compact ticket's first four successful requests, which last as long as it does.
    replies: BTreeMap<u64, (String, String, u64)>,
    has_other_replies: bool,
}

#[derive(Clone, Debug, Default)]
pub struct Model {
    pub now: u64,
    pub claims: BTreeMap<u8, (u8, bool)>,
    pub accounts: BTreeMap<u8, AccountModel>,
    pub tickets: BTreeMap<u8, TicketModel>,
    pub outcomes: BTreeMap<(u8, u8), String>,
    /// Deleted accounts, in their final state.
    pub deleted: BTreeMap<u8, AccountModel>,
    pub marked: BTreeSet<u8>,
    replies: BTreeMap<(String, u64), (String, String, u64)>,
}

impl Model {
    /// Checks the real reply to one command and advances the model.
    pub fn step(&mut self, request: u64, op: &Op, reply: &str) -> Result<(), String> {
        let same = |expected: String| if reply == expected { Ok(()) } else { Err(format!("expected: {expected}")) };
        let id = op.idempotency();
        if let Some((scope, arguments)) = &id
            && let Some((earlier, stored, _)) = self.stored_reply(op, scope, request)
        {
            return same(if earlier != arguments { "no RequestIdReused".into() } else { self.retry_reply(op, stored) });
        }
        let violations = self.violations(op);
        match reply.strip_prefix("no ") {
            Some(rule) if violations.contains(rule) => {}
            Some(_) => return Err(format!("permitted rejections: {violations:?}")),
            None if !violations.is_empty() => return Err(format!("expected one of these rejections: {violations:?}")),
            None => {
                let expected = self.accept(op, reply)?;
                same(expected)?;
            }
        }
        if let Some((scope, arguments)) = id {
            self.store_reply(op, scope, request, (arguments, reply.to_owned(), self.now));
        }
        Ok(())
    }

    fn stored_reply(&self, op: &Op, scope: &str, request: u64) -> Option<&(String, String, u64)> {
        let separate = self.replies.get(&(scope.to_owned(), request));
        let Some(t) = op.ticket().filter(|_| crate::is_compact()) else { return separate };
        let ticket = self.tickets.get(&t)?;
        ticket.replies.get(&request).or(separate.filter(|_| ticket.has_other_replies))
    }

    fn store_reply(&mut self, op: &Op, scope: String, request: u64, stored: (String, String, u64)) {
        if let Some(t) = op.ticket().filter(|_| crate::is_compact()) {
            let Some(ticket) = self.tickets.get_mut(&t) else { return };
            if !stored.1.starts_with("no ") && ticket.replies.len() < 4 {
                ticket.replies.insert(request, stored);
                return;
            }
            ticket.has_other_replies = true;
        }
        self.replies.insert((scope, request), stored);
    }

    /// The reply to a retry: the stored one, with the ticket's current state.
    fn retry_reply(&self, op: &Op, stored: &str) -> String {
        let Some(t) = &op.ticket() else { return stored.to_owned() };
        match self.tickets.get(t).map(|ticket| &ticket.phase) {
            _ if stored.starts_with("no ") => stored.to_owned(),
            None => "no TicketNotFound".into(),
            Some(Phase::Closed(closed)) if closed.starts_with("refused ") && matches!(op, Op::Approve { .. }) => {
                closed.replacen("refused", "no", 1)
            }
            Some(_) => self.ticket(*t),
        }
    }

    fn violations(&self, op: &Op) -> BTreeSet<String> {
        let mut violations = BTreeSet::new();
        let mut reject_if = |broken: bool, rule: &str| _ = broken && violations.insert(rule.to_owned());
        match op {
            Op::Claim { a, claim } => {
                reject_if(
                    self.claims.get(a).is_some_and(|c| c.0 != *claim) || self.marked.contains(a),
                    "AccountExists",
                );
            }
            Op::Confirm { a, claim } => {
                reject_if(!self.claims.contains_key(a), "AccountNotFound");
                reject_if(self.claims.get(a).is_some_and(|c| c.0 != *claim), "AccountExists");
            }
            Op::Register { a, forged, .. } => {
                reject_if(*forged, "ProofInvalid");
                reject_if(self.accounts.contains_key(a) || self.deleted.contains_key(a), "AccountExists");
            }
            Op::SetLimit { a, caller, limit } => {
                violations.extend(self.owner_violations(*a, caller));
                let mut reject_if = |broken: bool, rule: &str| _ = broken && violations.insert(rule.to_owned());
                reject_if(!(1..=64).contains(limit), "InvalidRequest limit");
            }
            Op::Unlink { a, caller, target } => {
                violations.extend(self.actor_violations(*a, caller));
                let Some(account) = self.accounts.get(a) else { return violations };
                if let Some(named) = account.live.get(target) {
                    violations.extend(self.end_violations(*a, caller, *target, named));
                    if account.locked && !caller.operator && caller.seq != *target {
                        violations.insert("AccountLocked".into());
                    }
                } else if !account.ended.contains_key(target) {
                    violations.insert("SessionUnknown".into());
                }
            }
            Op::UnlinkOthers { a, caller, keep, version } => {
                violations.extend(self.actor_violations(*a, caller));
                let Some(account) = self.accounts.get(a) else { return violations };
                let mut reject_if = |broken: bool, rule: &str| _ = broken && violations.insert(rule.to_owned());
                reject_if(!caller.operator && account.locked, "AccountLocked");
                reject_if(!caller.operator && caller.seq != *keep, "CallerNotAllowed");
                reject_if(!account.live.contains_key(keep), "SessionUnknown");
                reject_if(*version != account.version, &format!("SetVersionConflict {}", account.version));
                let quarantined = self.member(*a, caller).filter(|m| !m.primary && self.now < m.quarantine_until);
                reject_if(
                    quarantined.is_some(),
                    &format!("QuarantinedActor {}", quarantined.map_or(0, |m| m.quarantine_until)),
                );
            }
            Op::Open { forged, .. } => reject_if(*forged, "ProofInvalid"),
            Op::Scan { .. } | Op::Approve { .. } | Op::Deny { .. } | Op::Cancel { .. } | Op::Settle { .. } => {
                return self.ticket_violations(op);
            }
            Op::Expire { .. } | Op::Link { .. } | Op::Decide { .. } | Op::Tick => {}
            _ => return self.manage_violations(op),
        }
        violations
    }

    pub(super) fn member(&self, a: u8, caller: &Caller) -> Option<&Member> {
        self.accounts.get(&a).filter(|_| !caller.operator).and_then(|account| account.live.get(&caller.seq))
    }

    pub(super) fn actor_violations(&self, a: u8, caller: &Caller) -> Vec<String> {
        let Some(account) = self.accounts.get(&a) else { return vec!["AccountNotFound".into()] };
        match (account.live.get(&caller.seq), account.ended.get(&caller.seq)) {
            _ if caller.operator => vec![],
            (None, Some((reason, key))) if !caller.forged && caller.key == *key => {
                vec![format!("SessionEnded {} {reason}", caller.seq)]
            }
            (None, _) => vec!["ProofInvalid".into()],
            (Some(member), _) if caller.forged || caller.key != member.key => vec!["ProofInvalid".into()],
            (Some(_), _) if caller.epoch != account.epoch => vec![format!("EpochChanged {}", account.epoch)],
            (Some(_), _) => vec![],
        }
    }

    /// The reasons, if any, for which `caller` may not end session `target`.
    fn end_violations(&self, a: u8, caller: &Caller, target: u64, named: &Member) -> Vec<String> {
        match self.member(a, caller) {
            None => vec![],
            Some(_) if named.primary => vec!["CallerNotAllowed".into()],
            Some(actor)
                if !actor.primary && caller.seq != target && named.pinned && self.now >= actor.quarantine_until =>
            {
                vec![format!("SessionPinned {target}")]
            }
            Some(actor) if !actor.primary && caller.seq != target && self.now < actor.quarantine_until => {
                vec![format!("QuarantinedActor {}", actor.quarantine_until)]
            }
            Some(_) => vec![],
        }
    }

    fn ticket_violations(&self, op: &Op) -> BTreeSet<String> {
        let (Op::Scan { t, .. }
        | Op::Approve { t, .. }
        | Op::Deny { t, .. }
        | Op::Cancel { t, .. }
        | Op::Settle { t, .. }) = op
        else {
            return BTreeSet::new();
        };
        let mut violations = BTreeSet::new();
        if let Op::Scan { caller, .. } = op
            && (caller.forged || caller.operator)
        {
            violations.insert("ProofInvalid".to_owned());
        }
        let Some(ticket) = self.tickets.get(t) else {
            violations.insert("TicketNotFound".to_owned());
            return violations;
        };
        let late = self.now >= ticket.deadline;
        let closed = match &ticket.phase {
            Phase::Closed(closed) => match closed.as_str() {
                "expired" => "TicketExpired",
                "denied" => "TicketDenied",
                "cancelled" => "TicketCancelled",
                closed => closed.strip_prefix("refused ").unwrap_or("TicketAlreadyUsed"),
            },
            Phase::Approved(..) => "TicketAlreadyUsed",
            _ => "",
        };
        let mut reject_if = |broken: bool, rule: &str| _ = broken && violations.insert(rule.to_owned());
        match (op, &ticket.phase) {
            (Op::Cancel { forged, .. }, _) => reject_if(*forged, "ProofInvalid"),
            (Op::Settle { .. }, _) => {}
            (Op::Scan { a, .. }, phase) => {
                reject_if(!closed.is_empty(), closed);
                reject_if(closed.is_empty() && late, "TicketExpired");
                reject_if(matches!(phase, Phase::Scanned(by, ..) if by != a), "TicketAlreadyUsed");
            }
            (Op::Deny { .. }, Phase::Closed(closed)) if closed == "denied" => {}
            (Op::Approve { approval, .. }, Phase::Approved(_, existing)) if existing.signed() == approval.signed() => {}
            (Op::Approve { .. } | Op::Deny { .. }, Phase::Open) => reject_if(true, "TicketNotReady"),
            (Op::Deny { a, caller, .. }, Phase::Scanned(by, scan, _)) => {
                let same = (a, caller.seq, caller.key) == (by, scan.seq, scan.key);
                reject_if(caller.operator || caller.forged || !same, "ProofInvalid");
            }
            (Op::Approve { caller, approval, .. }, Phase::Scanned(by, scan, at)) => {
                let alike = approval.a == *by && approval.seq == scan.seq && approval.tamper.is_none();
                reject_if(!alike, "ApprovalInvalid");
                reject_if(caller != scan || approval.a != *by, "ProofInvalid");
                reject_if(approval.epoch != scan.epoch, &format!("EpochChanged {}", scan.epoch));
                reject_if(late || self.now > at + approval.lifetime_ms, "TicketExpired");
            }
            _ => reject_if(true, closed),
        }
        violations
    }

    /// Every reason for which the account's shard may refuse the link.
    fn link_violations(&self, t: u8, approval: &Approval) -> BTreeSet<String> {
        let mut violations = BTreeSet::new();
        let Some(account) = self.accounts.get(&approval.a) else { return BTreeSet::from(["AccountNotFound".into()]) };
        let mut reject_if = |broken: bool, rule: &str| _ = broken && violations.insert(rule.to_owned());
        reject_if(approval.epoch != account.epoch, &format!("EpochChanged {}", account.epoch));
        reject_if(account.live.get(&approval.seq).is_none_or(|m| m.key != approval.key), "ApprovalInvalid");
        reject_if(account.locked, "AccountLocked");
        let stays = |seq: &u64| Some(*seq) != approval.victim;
        let same = account.live.iter().find(|(seq, m)| stays(seq) && m.key == ticket_key(t));
        reject_if(same.is_some(), &format!("DeviceKeyAlreadyLinked {}", same.map_or(0, |(seq, _)| *seq)));
        let companions = account.live.iter().filter(|(seq, m)| stays(seq) && !m.primary).count();
        let full = companions >= usize::try_from(account.limit).unwrap();
        reject_if(full, &format!("CompanionLimitReached {companions}/{}", account.limit));
        if let Some(victim) = approval.victim {
            reject_if(!account.live.contains_key(&victim), "SessionUnknown");
            let (seq, key, epoch) = (approval.seq, approval.key, approval.epoch);
            let caller = Caller { seq, key, forged: false, epoch, operator: false };
            violations.extend(
                account.live.get(&victim).into_iter().flat_map(|m| self.end_violations(approval.a, &caller, victim, m)),
            );
        }
        violations
    }

    /// Applies a valid operation and returns the expected reply.
    fn accept(&mut self, op: &Op, reply: &str) -> Result<String, String> {
        let now = self.now;
        Ok(match op {
            Op::Claim { a, claim } => format!("claimed {}", self.claims.entry(*a).or_insert((*claim, false)).0),
            Op::Confirm { a, .. } => {
                self.claims.get_mut(a).unwrap().1 = true;
                "done".into()
            }
            Op::Register { a, key, .. } => {
                let account = AccountModel { epoch: 1, limit: 4, ..AccountModel::default() };
                self.accounts.insert(*a, account).map_or(Ok(()), |_| Err("registered twice"))?;
                format!("registered {} v1", self.add_session(*a, Member::new(*key, true, 0)))
            }
            Op::SetLimit { a, limit, .. } => {
                self.accounts.get_mut(a).unwrap().limit = *limit;
                "done".into()
            }
            Op::Unlink { a, caller, target } => {
                let by_primary = self.member(*a, caller).is_some_and(|m| m.primary);
                let reason = match caller {
                    Caller { operator: true, .. } => "AdminRevoked",
                    caller if caller.seq == *target => "SelfLogout",
                    _ if by_primary => "UserUnlinkedFromPrimary",
                    _ => "UserUnlinkedFromSibling",
                };
                if self.accounts[a].live.contains_key(target) {
                    self.end_sessions(*a, &[*target], reason);
                }
                format!("ended {target} {}", self.accounts[a].ended[target].0)
            }
            Op::UnlinkOthers { a, caller, keep, .. } => {
                let spared = self.member(*a, caller).is_some_and(|m| !m.primary);
                let spared = |m: &Member| m.primary || (spared && m.pinned);
                let others = self.accounts[a].live.iter().filter(|(seq, m)| *seq != keep && !spared(m));
                let others: Vec<u64> = others.map(|(seq, _)| *seq).collect();
                self.end_sessions(*a, &others, "LogoutOthers");
                let account = self.accounts.get_mut(a).unwrap();
                account.epoch += 1;
                format!("ended {others:?} v{} e{}", account.version, account.epoch)
            }
            Op::Open { .. }
            | Op::Scan { .. }
            | Op::Approve { .. }
            | Op::Deny { .. }
            | Op::Cancel { .. }
            | Op::Expire { .. }
            | Op::Settle { .. } => self.accept_ticket_op(op),
            Op::Link { t, approval } => match self.outcomes.get(&(approval.a, *t)) {
                Some(outcome) => format!("decided {outcome}"),
                None => self.link(*t, approval, reply)?,
            },
            Op::Decide { t, a, cancelled } => {
                let outcome = if *cancelled { "cancelled" } else { "expired" };
                format!("decided {}", self.outcomes.entry((*a, *t)).or_insert_with(|| outcome.into()))
            }
            Op::Tick => {
                self.tickets.retain(|_, t| !matches!(t.phase, Phase::Closed(_)) || now < t.closed_at + 24 * HOUR_MS);
                self.replies.retain(|_, (_, _, at)| now < *at + 24 * HOUR_MS);
                let compact: Vec<_> = self.tickets.keys().copied().filter(|_| crate::is_compact()).collect();
                compact.into_iter().for_each(|t| _ = self.accept_ticket_op(&Op::Expire { t }));
                "done".into()
            }
            _ => self.accept_manage_op(op),
        })
    }

    fn accept_ticket_op(&mut self, op: &Op) -> String {
        let now = self.now;
        match op {
            Op::Open { t, .. } => {
                let fresh = TicketModel {
                    phase: Phase::Open,
                    deadline: now + 160_000,
                    closed_at: 0,
                    replies: BTreeMap::new(),
                    has_other_replies: false,
                };
                self.tickets.entry(*t).or_insert(fresh);
                self.ticket(*t)
            }
            Op::Scan { t, a, caller } => self.set_phase(*t, Phase::Scanned(*a, *caller, now)),
            Op::Approve { t, approval, .. } => self.set_phase(*t, Phase::Approved(approval.a, *approval)),
            Op::Deny { t, .. } => self.set_phase(*t, Phase::Closed("denied".into())),
            Op::Cancel { t, .. } => match self.tickets[t].phase {
                Phase::Open | Phase::Scanned(..) => self.set_phase(*t, Phase::Closed("cancelled".into())),
                _ => self.ticket(*t),
            },
            Op::Expire { t } => {
                let due = self.tickets.get(t).filter(|ticket| now >= ticket.deadline);
                if due.is_some_and(|ticket| matches!(ticket.phase, Phase::Open | Phase::Scanned(..))) {
                    self.set_phase(*t, Phase::Closed("expired".into()));
                }
                "done".into()
            }
            Op::Settle { t, outcome, .. } => match self.tickets[t].phase {
                Phase::Approved(..) => self.set_phase(*t, Phase::Closed(outcome.clone())),
                _ => self.ticket(*t),
            },
            _ => String::new(),
        }
    }

    fn link(&mut self, t: u8, approval: &Approval, reply: &str) -> Result<String, String> {
        let violations = self.link_violations(t, approval);
        let outcome = if let Some(rule) = reply.strip_prefix("decided refused ") {
            violations.contains(rule).then_some(()).ok_or(format!("permitted link refusals: {violations:?}"))?;
            format!("refused {rule}")
        } else if !violations.is_empty() {
            return Err(format!("expected one of these link refusals: {violations:?}"));
        } else {
            let version = self.accounts[&approval.a].version;
            if let Some(victim) = approval.victim {
                self.end_sessions(approval.a, &[victim], "ReplacedByLink");
                self.accounts.get_mut(&approval.a).unwrap().version = version;
            }
            let member = Member::new(ticket_key(t), false, self.now + 24 * HOUR_MS);
            format!("linked {} v{version}-v{}", self.add_session(approval.a, member), version + 1)
        };
        self.outcomes.insert((approval.a, t), outcome.clone());
        Ok(format!("decided {outcome}"))
    }

    pub(super) fn add_session(&mut self, a: u8, member: Member) -> u64 {
        let account = self.accounts.get_mut(&a).unwrap();
        account.last_seq += 1;
        account.version += 1;
        account.live.insert(account.last_seq, member);
        account.last_seq
    }

    pub(super) fn end_sessions(&mut self, a: u8, named: &[u64], reason: &str) {
        let account = self.accounts.get_mut(&a).unwrap();
        for seq in named {
            let member = account.live.remove(seq).unwrap();
            account.ended.insert(*seq, (reason.to_owned(), member.key));
        }
        account.version += u64::from(!named.is_empty());
    }

    fn set_phase(&mut self, t: u8, phase: Phase) -> String {
        let ticket = self.tickets.get_mut(&t).unwrap();
        // A terminal state is final. Only a repeated Deny gets here with one.
        if !matches!(ticket.phase, Phase::Closed(_)) {
            ticket.phase = phase;
            ticket.closed_at = self.now;
        }
        self.ticket(t)
    }

    fn ticket(&self, t: u8) -> String {
        match &self.tickets[&t].phase {
            Phase::Open => "ticket open".into(),
            Phase::Scanned(a, caller, _) => format!("ticket scanned {a}/{}", caller.seq),
            Phase::Approved(a, _) => format!("ticket approved {a}"),
            Phase::Closed(closed) => format!("ticket {closed}"),
        }
    }

    /// The state as comparable lines of text.
    pub fn describe(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (a, (claim, home)) in &self.claims {
            let marked = self.marked.contains(a);
            lines.push(format!("claim {a}: {claim} home {} deleted {marked}", *home && !marked));
        }
        for (a, x) in &self.accounts {
            let live = x.live.iter().map(|(seq, m)| {
                (*seq, m.key, m.primary, m.quarantine_until, (m.pinned, m.generation, m.record_version))
            });
            let live: Vec<_> = live.collect();
            let dead: Vec<_> = x.ended.iter().map(|(seq, (reason, key))| (*seq, *key, reason.clone())).collect();
            lines.push(format!(
                "account {a}: e{} v{} limit {} locked {} live {live:?} dead {dead:?}",
                x.epoch, x.version, x.limit, x.locked
            ));
        }
        for (a, x) in &self.deleted {
            let stubs: Vec<_> = x.ended.iter().map(|(seq, (reason, _))| (*seq, reason.clone())).collect();
            lines.push(format!("deleted {a}: v{} stubs {stubs:?}", x.version));
        }
        lines.extend(self.tickets.keys().map(|t| format!("{t}: {}", self.ticket(*t))));
        lines.extend(self.outcomes.iter().map(|((a, t), outcome)| format!("{t} at {a}: {outcome}")));
        lines
    }
}
