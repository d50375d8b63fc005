//! Draws the steps of a pairing.

use kindred_core::code::MatchNumber;
use kindred_core::crypto::canonical::sha256;
use kindred_core::id::{AccountId, RequestId, Signature, Slot, TicketId};
use kindred_core::model::{
    Approval, ApprovalKind, Method, Requester, RequesterContext, Scan, StepUp, Ticket, TicketState, TicketTerms,
};
use kindred_core::state::Record;
use kindred_core::state_machine::apply::link_command;
use kindred_core::state_machine::command::{Command, Decision, Invocation, Principal};
use rand::RngExt as _;
use rand::seq::IteratorRandom as _;

use super::cluster::{Cluster, REGIONS, shard_of};

const ENVELOPE: &[u8] = b"sealed for the companion";

impl Cluster {
    pub(super) fn open(&mut self) -> Option<()> {
        let region = self.pick(REGIONS);
        let device_key = self.key();
        let request = RequestId(self.rng.random());
        let ticket = TicketId::compose(region, Slot::of(device_key.as_bytes()), &device_key, &request);
        let method = match self.rng.random_bool(0.25) {
            true => Method::Code { account: self.account()?.1.id, wrong_tries: 0 },
            false if self.has_revocation_rules() && self.rng.random_bool(0.2) => Method::UnboundCode,
            false => Method::Qr,
        };
        let terms = self.is_compact.then(|| TicketTerms {
            policy_version: self.pick([0, 7]),
            trial: None,
            ttl_ms: self.pick([5_000, 160_000, 160_000]),
            step_up: self.pick([StepUp::Never, StepUp::DifferentContext, StepUp::Always]),
            companions_max: self.pick([None, None, Some(2)]),
            code_tries_max: self.pick([2, 5]),
        });
        let requester = Requester { device: self.device(), location: self.pick(["", "here"]).into() };
        // Derived from the request id, so that it draws no random number.
        let place = ["", "Ghent", "Lyon"][usize::from(request.0[0]) % 3].to_owned();
        let context = (self.is_compact && !place.is_empty())
            .then(|| Box::new(RequesterContext { place, ..RequesterContext::default() }));
        let command = Command::Open {
            ticket,
            device_key,
            method,
            requester,
            key: None,
            terms,
            code_digest: None,
            context,
            session_lifetime_ms: self.lifetime_ms(0.15),
        };
        let principal = self.signed_by(device_key);
        self.submit(shard_of(region), Invocation { request, policy_version: 0, principal, command });
        Some(())
    }

    /// Usually takes the next step of an unfinished ticket.
    pub(super) fn advance_ticket(&mut self) -> Option<()> {
        let shard = shard_of(self.pick(REGIONS));
        let is_any = self.rarely();
        let tickets = self.memory(shard).records.values().filter_map(|record| match record {
            Record::Ticket(ticket) if is_any || !ticket.state.is_terminal() => Some(ticket.clone()),
            _ => None,
        });
        let ticket = tickets.collect::<Vec<_>>().into_iter().choose(&mut self.rng)?;
        let (principal, command) = match (&ticket.state, self.rng.random_range(0..20)) {
            (TicketState::Approved { scan, .. }, 1..) => {
                let home = shard_of(self.home_of(&scan.account)?);
                let account = scan.account.clone();
                match self.pick([None, None, None, Some(Decision::Cancelled), Some(Decision::Expired)]) {
                    Some(decision) => self.send(
                        home,
                        Principal::Cluster,
                        Command::DecideTicket { account, ticket: ticket.id, decision },
                    ),
                    None => self.submit(home, link_command(&ticket)?),
                }
                return Some(());
            }
            (_, 0) => (self.signed_by(ticket.device_key), Command::Cancel { ticket: ticket.id }),
            (_, 1) => (Principal::Cluster, Command::Expire { tickets: vec![ticket.id] }),
            (TicketState::Scanned(scan), 2) => (self.scanner(scan), Command::Deny { ticket: ticket.id }),
            (TicketState::Scanned(scan), 6..) => (self.scanner(scan), self.approval(&ticket, scan)),
            _ => self.scan(&ticket)?,
        };
        self.send(shard, principal, command);
        Some(())
    }

    fn scan(&mut self, ticket: &Ticket) -> Option<(Principal, Command)> {
        let account = match &ticket.method {
            Method::Code { account, .. } if !self.rarely() => self.live(account)?.1,
            _ => self.account()?.1,
        };
        let approver = account.live_sessions().choose(&mut self.rng)?;
        let scan = Scan {
            account: account.id.clone(),
            home: account.home,
            approver: approver.id,
            approver_key: approver.device_key,
            auth_epoch: account.auth_epoch,
            scanned_at_ms: 0,
            location: self.pick([None, Some(""), Some("here"), Some("there")]).map(Into::into),
        };
        let principal = self.scanner(&scan);
        let is_correct = self.rng.random_bool(0.4);
        Some(match (ticket.method == Method::Qr) != self.rarely() {
            true => (principal, Command::Scan { ticket: ticket.id, scan }),
            false => {
                let attempt_digest = sha256(&[&[is_correct.into()]]);
                (principal, Command::ScanCode { ticket: ticket.id, scan, attempt_digest, is_correct })
            }
        })
    }

    fn approval(&mut self, ticket: &Ticket, scan: &Scan) -> Command {
        let replaced = self.live(&scan.account).filter(|_| self.rng.random_bool(0.3));
        let mut approval = Approval {
            kind: replaced
                .map_or(ApprovalKind::Link, |(shard, it)| ApprovalKind::LinkReplacing(self.target(shard, &it))),
            account: scan.account.clone(),
            auth_epoch: scan.auth_epoch,
            ticket: ticket.id,
            device_key_hash: sha256(&[ticket.device_key.as_bytes()]),
            approver: scan.approver,
            envelope_hash: sha256(&[ENVELOPE]),
            lifetime_ms: self.pick([1_000, 160_000, 160_000, 160_000]),
            signature: Signature([self.pick([8, 9]); 64]),
        };
        let mut number = Some(MatchNumber::of(&ticket.device_key, &ticket.id));
        match self.rng.random_range(0..40) {
            0 => approval.auth_epoch += 1,
            1 => approval.ticket.0[15] ^= 1,
            2 => approval.device_key_hash.0[0] ^= 1,
            3 => approval.approver.0[0] ^= 1,
            4 => approval.envelope_hash.0[0] ^= 1,
            5 => approval.account = AccountId::new(b"another").unwrap(),
            6 => number = MatchNumber::new(0),
            7..15 => number = None,
            _ => {}
        }
        let session_lifetime_ms = self.lifetime_ms(0.15);
        Command::Approve { ticket: ticket.id, approval, envelope: ENVELOPE.to_vec(), number, session_lifetime_ms }
    }
}
