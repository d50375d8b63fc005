//! Translates the reference model's operations into commands, and replies back into the model's strings.

use std::collections::BTreeMap;

use kindred_core::crypto::canonical::sha256;
use kindred_core::id::{AccountId, PublicKey, SessionId, Signature, TicketId};
use kindred_core::model::{
    Account, Approval, ApprovalKind, Device, DirectoryState, Method, Rejection, Requester, Role, Scan, TicketOutcome,
    TicketState,
};
use kindred_core::state_machine::apply::link_command;
use kindred_core::state_machine::command::{Command, Decision, Invocation, Principal};
use kindred_core::state_machine::outcome::{Outcome, Reply};
use kindred_core::state_machine::state::{Key, Record};

use super::model::{self, Caller, Op, Tamper};
use super::{ENVELOPE, REGION, Shard, account, claim, invocation, key, operator, request, ticket_id, unknown_session};

/// A real shard, with the mapping between its ids and the model's numbers.
#[derive(Clone, Default)]
pub struct Bridge {
    pub shard: Shard,
    ids: BTreeMap<(u8, u64), (SessionId, PublicKey)>,
    seqs: BTreeMap<SessionId, u64>,
}

pub fn ticket(t: u8) -> TicketId {
    ticket_id(model::ticket_key(t), opened_by(t))
}

fn account_number(id: &AccountId) -> u8 {
    id.as_bytes().last().unwrap() - b'0'
}

fn placeholder_key(a: u8) -> PublicKey {
    key(200 + a)
}

fn opened_by(t: u8) -> u64 {
    5_000 + u64::from(t)
}

impl Bridge {
    pub fn entry(&mut self, elapsed_ms: u64, commands: Vec<Invocation>) -> Vec<String> {
        let replies = self.shard.entry(elapsed_ms, commands);
        for record in self.shard.memory.records.values() {
            let Record::Account(account) = record else { continue };
            for session in &account.sessions {
                self.ids.insert((account_number(&account.id), session.seq), (session.id, session.device_key));
                self.seqs.insert(session.id, session.seq);
            }
        }
        // A session linked and ended within one entry appears only as a tombstone or stub.
        for (key, record) in &self.shard.memory.records {
            if let (Key::Stub(of, id), Record::Stub(stub)) = (key, record) {
                let a = account_number(of);
                self.ids.entry((a, stub.seq)).or_insert((*id, placeholder_key(a)));
                self.seqs.insert(*id, stub.seq);
            }
            if let (Key::Tombstone(of, id), Record::Tombstone(tombstone)) = (key, record) {
                let a = account_number(of);
                self.ids.insert((a, tombstone.session.seq), (*id, tombstone.session.device_key));
                self.seqs.insert(*id, tombstone.session.seq);
            }
        }
        replies.iter().map(|(reply, _)| self.format_reply(reply)).collect()
    }

    fn session(&self, a: u8, seq: u64) -> (SessionId, PublicKey) {
        self.ids.get(&(a, seq)).copied().unwrap_or((unknown_session(0xE0 + a), placeholder_key(a)))
    }

    fn principal(&self, a: u8, caller: Caller) -> Principal {
        if caller.operator {
            return operator();
        }
        let session = self.session(a, caller.seq).0;
        let key = key(if caller.forged { 250 } else { caller.key });
        Principal::Session { session, key, auth_epoch: caller.epoch }
    }

    /// Builds the command for `op` from the state before its entry; `None` if that is impossible.
    pub fn command(&self, number: u64, op: &Op) -> Option<Invocation> {
        let (principal, command) = match *op {
            Op::Claim { a, claim: c } => {
                (Principal::Cluster, Command::Claim { account: account(a), claim: claim(c), home: REGION })
            }
            Op::Confirm { a, claim: c } => {
                (Principal::Cluster, Command::ConfirmClaim { account: account(a), claim: claim(c), home_epoch: 1 })
            }
            Op::Register { a, claim: c, key: k, forged } => {
                let (account, device_key, device) = (account(a), key(k), Device::default());
                let principal = Principal::Key(key(if forged { 250 } else { k }));
                (principal, Command::Register { account, claim: claim(c), home: REGION, device_key, device })
            }
            Op::SetLimit { a, caller, limit } => {
                (self.principal(a, caller), Command::SetLimit { account: account(a), limit })
            }
            Op::Unlink { a, caller, target } => {
                let session = self.session(a, target).0;
                (self.principal(a, caller), Command::Unlink { account: account(a), session })
            }
            Op::UnlinkOthers { a, caller, keep, version } => {
                let keep = self.session(a, keep).0;
                (self.principal(a, caller), Command::UnlinkOthers { account: account(a), keep, set_version: version })
            }
            Op::Lock { a, caller, locked } => {
                (self.principal(a, caller), Command::Lock { account: account(a), locked })
            }
            Op::Pin { a, caller, target, pinned } => {
                let session = self.session(a, target).0;
                (self.principal(a, caller), Command::Pin { account: account(a), session, pinned })
            }
            Op::Rotate { a, caller, key: k } => {
                let session = self.session(a, caller.seq).0;
                let command = Command::RotateDeviceKey { account: account(a), session, device_key: key(k) };
                (self.principal(a, caller), command)
            }
            Op::Replace { a, caller, key: k, keep, ref ends } => {
                let ends = ends.iter().map(|seq| self.session(a, *seq).0).collect();
                let (account, device_key, device) = (account(a), key(k), Device::default());
                let command = Command::ReplacePrimary { account, device_key, device, keep_companions: keep, ends };
                (self.principal(a, caller), command)
            }
            Op::Delete { a, caller, version } => {
                (self.principal(a, caller), Command::Delete { account: account(a), set_version: version })
            }
            Op::Revoke { a, caller, target } => {
                let session = self.session(a, target).0;
                (self.principal(a, caller), Command::Revoke { account: account(a), session })
            }
            Op::Mark { a, claim: c } => {
                (Principal::Cluster, Command::MarkDeleted { account: account(a), claim: claim(c) })
            }
            Op::Tick => (Principal::Cluster, Command::Tick),
            _ => return self.ticket_command(number, op),
        };
        Some(invocation(request(number), principal, command))
    }

    fn ticket_command(&self, number: u64, op: &Op) -> Option<Invocation> {
        let number = if let Op::Open { t, .. } = *op { opened_by(t) } else { number };
        let of_device = |t: u8, forged: bool| Principal::Key(key(if forged { 250 } else { model::ticket_key(t) }));
        let (principal, command) = match *op {
            Op::Open { t, forged } => {
                let (device_key, requester) = (key(model::ticket_key(t)), Requester::default());
                let open = Command::Open {
                    ticket: ticket(t),
                    device_key,
                    method: Method::Qr,
                    requester,
                    key: None,
                    terms: None,
                    code_digest: None,
                };
                (of_device(t, forged), open)
            }
            Op::Scan { t, a, caller } => {
                let (approver, approver_key) = (self.session(a, caller.seq).0, key(caller.key));
                let account = account(a);
                let scan = Scan {
                    account,
                    home: REGION,
                    approver,
                    approver_key,
                    auth_epoch: caller.epoch,
                    scanned_at_ms: 0,
                    location: None,
                };
                (self.principal(a, caller), Command::Scan { ticket: ticket(t), scan })
            }
            Op::Approve { t, caller, approval } => {
                let envelope = ENVELOPE.to_vec();
                let approve = Command::Approve {
                    ticket: ticket(t),
                    approval: self.approval(t, &approval),
                    envelope,
                    number: None,
                };
                (self.principal(approval.a, caller), approve)
            }
            Op::Deny { t, a, caller } => (self.principal(a, caller), Command::Deny { ticket: ticket(t) }),
            Op::Cancel { t, forged } => (of_device(t, forged), Command::Cancel { ticket: ticket(t) }),
            Op::Expire { t } => (Principal::Cluster, Command::Expire { tickets: vec![ticket(t)] }),
            Op::Settle { t, a, .. } => {
                let outcome = self.shard.outcome(&account(a), &ticket(t))?;
                (Principal::Cluster, Command::Settle { ticket: ticket(t), outcome })
            }
            Op::Link { t, approval } => return Some(self.link(t, &approval)),
            Op::Decide { t, a, cancelled } => {
                let decision = if cancelled { Decision::Cancelled } else { Decision::Expired };
                (Principal::Cluster, Command::DecideTicket { account: account(a), ticket: ticket(t), decision })
            }
            _ => return None,
        };
        Some(invocation(request(number), principal, command))
    }

    /// The saga's Link, checked to equal the one that production code builds.
    fn link(&self, t: u8, approval: &model::Approval) -> Invocation {
        let mut command = super::link(ticket(t), model::ticket_key(t), self.approval(t, approval));
        if let Command::Link { approver_key, .. } = &mut command {
            *approver_key = Some(key(approval.key));
        }
        let link =
            Invocation { policy_version: 0, ..invocation(super::RequestId(ticket(t).0), Principal::Cluster, command) };
        if let Some(Record::Ticket(ticket)) = self.shard.memory.records.get(&Key::Ticket(ticket(t)))
            && let TicketState::Approved { approval: existing, .. } = &ticket.state
            && *existing == self.approval(t, approval)
        {
            assert_eq!(link_command(ticket), Some(link.clone()));
        }
        link
    }

    fn approval(&self, t: u8, spec: &model::Approval) -> Approval {
        let tampered = |with: Tamper| spec.tamper == Some(with);
        let device = if tampered(Tamper::Key) { key(251) } else { key(model::ticket_key(t)) };
        let envelope: &[u8] = if tampered(Tamper::Envelope) { b"another" } else { ENVELOPE };
        Approval {
            kind: spec.victim.map_or(ApprovalKind::Link, |v| ApprovalKind::LinkReplacing(self.session(spec.a, v).0)),
            account: account(if tampered(Tamper::Account) { 9 } else { spec.a }),
            auth_epoch: spec.epoch,
            ticket: ticket(if tampered(Tamper::Ticket) { t + 1 } else { t }),
            device_key_hash: sha256(&[device.as_bytes()]),
            approver: if tampered(Tamper::Approver) { unknown_session(0xEF) } else { self.session(spec.a, spec.seq).0 },
            envelope_hash: sha256(&[envelope]),
            lifetime_ms: spec.lifetime_ms,
            signature: Signature([9; 64]),
        }
    }

    fn format_reply(&self, reply: &Reply) -> String {
        match reply {
            Ok(Outcome::Done) => "done".into(),
            Ok(Outcome::Claimed(entry)) => format!("claimed {}", entry.claim.0[0]),
            Ok(Outcome::Registered { session, set_version }) => {
                format!("registered {} v{set_version}", self.seqs[session])
            }
            Ok(Outcome::Ticket(ticket)) => self.ticket(&ticket.state),
            Ok(Outcome::Decided(outcome)) => format!("decided {}", self.format_outcome(outcome)),
            Ok(Outcome::Ended(t)) => format!("ended {} {:?}", t.session.seq, t.reason),
            Ok(Outcome::EndedOthers { tombstones, set_version, auth_epoch }) => {
                let ended: Vec<_> = tombstones.iter().map(|t| t.session.seq).collect();
                format!("ended {ended:?} v{set_version} e{auth_epoch}")
            }
            Ok(Outcome::Installed { set_version, auth_epoch, .. }) => format!("installed v{set_version} e{auth_epoch}"),
            Ok(Outcome::EndedBefore(stub)) => format!("ended {} {:?} long ago", stub.seq, stub.reason),
            Ok(Outcome::Locked { locked, auth_epoch, .. }) => format!("locked {locked} e{auth_epoch}"),
            Ok(Outcome::Session(s) | Outcome::Changed { session: s, .. }) => {
                format!("session {} key {} r{} pinned {}", s.seq, s.device_key.0[0], s.record_version, s.pinned)
            }
            Ok(Outcome::Replaced { session, tombstones, set_version, auth_epoch }) => {
                let ended: Vec<_> = tombstones.iter().map(|t| t.session.seq).collect();
                format!("replaced {} {ended:?} v{set_version} e{auth_epoch}", self.seqs[session])
            }
            Ok(Outcome::AccountRecovery(recovery)) => format!("account recovery {}", recovery.is_some()),
            Ok(Outcome::Swept(swept)) => format!("swept {}", swept.len()),
            Ok(Outcome::Suspended { since_ms }) => format!("suspended since {since_ms}"),
            Ok(Outcome::Deleted { stubs, set_version }) => {
                let ended: Vec<_> = stubs.iter().map(|stub| stub.seq).collect();
                format!("deleted {ended:?} v{set_version}")
            }
            Err(rejection) => format!("no {}", self.format_rejection(rejection)),
        }
    }

    fn format_rejection(&self, rejection: &Rejection) -> String {
        match rejection {
            Rejection::EpochChanged { auth_epoch } => format!("EpochChanged {auth_epoch}"),
            Rejection::CompanionLimitReached { now, max } => format!("CompanionLimitReached {now}/{max}"),
            Rejection::DeviceKeyAlreadyLinked { session } => format!("DeviceKeyAlreadyLinked {}", self.seqs[session]),
            Rejection::QuarantinedActor { until_ms } => format!("QuarantinedActor {until_ms}"),
            Rejection::SessionEnded(t) => format!("SessionEnded {} {:?}", t.session.seq, t.reason),
            Rejection::SetVersionConflict { current } => format!("SetVersionConflict {current}"),
            Rejection::InvalidRequest(field) => format!("InvalidRequest {field}"),
            Rejection::SessionPinned { session } => format!("SessionPinned {}", self.seqs[session]),
            plain => format!("{plain:?}"),
        }
    }

    fn format_outcome(&self, outcome: &TicketOutcome) -> String {
        match outcome {
            TicketOutcome::Linked(r) => {
                assert_eq!(r.version_after, r.version_before + 1);
                assert_eq!(r.sessions_after.last(), Some(&r.session));
                format!("linked {} v{}-v{}", r.seq, r.version_before, r.version_after)
            }
            TicketOutcome::Refused(reason) => format!("refused {}", self.format_rejection(reason)),
            TicketOutcome::Cancelled => "cancelled".into(),
            TicketOutcome::Expired => "expired".into(),
        }
    }

    fn ticket(&self, state: &TicketState) -> String {
        let state = match state {
            TicketState::Open => "open".into(),
            TicketState::Scanned(scan) => {
                let seq = self.seqs.get(&scan.approver).copied().unwrap_or_default();
                format!("scanned {}/{seq}", account_number(&scan.account))
            }
            TicketState::Approved { scan, .. } => format!("approved {}", account_number(&scan.account)),
            TicketState::Linked { receipt, .. } => self.format_outcome(&TicketOutcome::Linked(receipt.clone())),
            TicketState::Refused { reason, .. } => format!("refused {}", self.format_rejection(reason)),
            TicketState::Expired => "expired".into(),
            TicketState::Denied => "denied".into(),
            TicketState::Cancelled => "cancelled".into(),
            TicketState::Locked => "locked".into(),
        };
        format!("ticket {state}")
    }

    /// The shard's state in the format of [`model::Model::describe`].
    pub fn describe(&self, tickets: u8) -> Vec<String> {
        let records = &self.shard.memory.records;
        let mut lines = Vec::new();
        for record in records.values() {
            if let Record::Directory(entry) = record {
                let home = entry.state == DirectoryState::Home { home_epoch: 1 };
                let a = account_number(&entry.account);
                let deleted = entry.state == DirectoryState::Deleted;
                lines.push(format!("claim {a}: {} home {home} deleted {deleted}", entry.claim.0[0]));
            }
        }
        lines.extend(records.values().filter_map(|record| match record {
            Record::Account(account) => Some(self.account(account)),
            _ => None,
        }));
        lines.extend(records.iter().filter_map(|(key, record)| match (key, record) {
            (Key::Deleted(of), Record::Deleted(deletion)) => Some(self.deleted(of, deletion.set_version)),
            _ => None,
        }));
        for t in 0..tickets {
            if let Some(Record::Ticket(found)) = records.get(&Key::Ticket(ticket(t))) {
                lines.push(format!("{t}: {}", self.ticket(&found.state)));
            }
        }
        for a in 0..9 {
            for t in 0..tickets {
                let outcome = self.shard.outcome(&account(a), &ticket(t));
                lines.extend(outcome.map(|outcome| format!("{t} at {a}: {}", self.format_outcome(&outcome))));
            }
        }
        lines
    }

    fn account(&self, x: &Account) -> String {
        let live = x.sessions.iter().map(|s| {
            let records = (s.pinned, s.key_generation, s.record_version);
            (s.seq, s.device_key.0[0], s.role == Role::Primary, s.quarantine_until_ms, records)
        });
        let live: Vec<_> = live.collect();
        let dead = self.shard.memory.records.iter().filter_map(|(key, record)| match (key, record) {
            (Key::Tombstone(of, _), Record::Tombstone(t)) if *of == x.id => {
                Some((t.session.seq, t.session.device_key.0[0], format!("{:?}", t.reason)))
            }
            _ => None,
        });
        let mut dead: Vec<_> = dead.collect();
        dead.sort();
        let a = account_number(&x.id);
        let (e, v, limit) = (x.auth_epoch, x.set_version, x.companion_limit);
        let locked = x.locked_at_ms.is_some();
        format!("account {a}: e{e} v{v} limit {limit} locked {locked} live {live:?} dead {dead:?}")
    }

    /// Describes a deleted account. Tombstones and stubs are equivalent, because erasure is gradual.
    fn deleted(&self, of: &AccountId, version: u64) -> String {
        let ended = self.shard.memory.records.iter().filter_map(|(key, record)| match (key, record) {
            (Key::Tombstone(id, _), Record::Tombstone(t)) if id == of => {
                Some((t.session.seq, format!("{:?}", t.reason)))
            }
            (Key::Stub(id, _), Record::Stub(stub)) if id == of => Some((stub.seq, format!("{:?}", stub.reason))),
            _ => None,
        });
        let mut stubs: Vec<_> = ended.collect();
        stubs.sort();
        format!("deleted {}: v{version} stubs {stubs:?}", account_number(of))
    }
}
