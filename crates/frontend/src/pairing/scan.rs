//! `ScanTicket`: resolves a scanned QR code or a typed code to its ticket, and submits the scan.

use std::sync::Arc;

use kindred_core::account::permissions::{self, Action};
use kindred_core::code::Code;
use kindred_core::crypto::canonical::REF_LEN;
use kindred_core::env::Env;
use kindred_core::id::{Digest, RegionIndex, TicketId};
use kindred_core::model::{Account, Rejection, Role, Scan, Ticket};
use kindred_core::outcome::CommitResult;
use kindred_core::request_hash::{METHOD_SCAN, scan, scan_code};
use kindred_core::state_machine::command::{Command, Submission};
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::convert;
use kindred_wire::pb::pairing::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::shards::Consistency;
use kindred_wire::status::{Failure, WHY};

use super::observation::{self, Observation};
use super::tickets::Tickets;
use super::unbound_codes;
use crate::admission::Admission;
use crate::admission::scan::ScanAttempt;
use crate::health::counting::calls::TrackedCall;
use crate::proofs::Proofs;
use crate::request::reply::{NonceResult, invalid, saturating_u32, unexpected};
use crate::request::submission::SignedRequest;
use crate::routing::ShardRouter;
use crate::routing::accounts::AccountRouter;
use crate::subsystems::Subsystems;

/// How long after an account migration the former home region is searched for a code. It covers a ticket's lifetime
/// and differences between wall clocks.
const FORMER_HOME_SEARCHED_MS: u64 = 15 * 60_000;
const QUARANTINE_ADVICE: &str =
    "a device cannot approve another in its first 24 hours; use the phone, or a device that was linked earlier";

/// What the approver scanned or typed.
enum ScanInput {
    /// The reference from a QR code. It starts with the ticket id.
    Reference(TicketId, Vec<u8>),
    Code(Code),
}

impl ScanInput {
    fn parse(reference: &[u8], code: &str) -> Result<Self, Failure> {
        match (reference.is_empty(), code.is_empty()) {
            (true, false) => Ok(Self::Code(convert::decode_code(code)?)),
            (false, false) => Err(invalid("code")),
            _ if reference.len() != REF_LEN => Err(invalid("reference")),
            _ => {
                let id = convert::ticket_id(&reference[..TicketId::LEN], "reference")?;
                Ok(Self::Reference(id, reference.to_vec()))
            }
        }
    }

    /// The hash of the arguments that a `ScanTicket` proof signs.
    fn arguments(&self) -> Digest {
        match self {
            Self::Reference(_, reference) => scan(reference),
            Self::Code(code) => scan_code(code),
        }
    }
}

/// The general advice is to open a new ticket, which only the companion can do.
fn advise_new_scan(failure: Failure) -> Failure {
    let why = "this QR code is no longer valid; scan the code that the other device shows now";
    if failure.reason == Reason::TicketNotFound { failure.with(WHY, why) } else { failure }
}

pub(super) struct Scanner {
    env: Env,
    router: Arc<ShardRouter>,
    accounts: Arc<AccountRouter>,
    proofs: Arc<Proofs>,
    admission: Arc<Admission>,
    tickets: Tickets,
}

impl Scanner {
    pub(super) fn new(shared: &Subsystems) -> Self {
        Self {
            env: shared.env.clone(),
            router: shared.router.clone(),
            accounts: shared.accounts.clone(),
            proofs: shared.proofs.clone(),
            admission: shared.admission.clone(),
            tickets: Tickets::new(shared),
        }
    }

    pub(super) async fn scan(
        &self,
        request: pb::ScanTicketRequest,
        Observation { location, context }: Observation,
        call: &mut TrackedCall,
    ) -> NonceResult<pb::ScanTicketReply> {
        let signed = SignedRequest::decode(request.proof)?;
        let account = signed.account()?;
        let approver = signed.session()?;
        let input = ScanInput::parse(&request.reference, &request.code)?;
        if let ScanInput::Reference(id, _) = &input {
            self.router.ticket_shard(id)?;
        }
        let attempt =
            ScanAttempt::admit(&self.admission, &signed, input.arguments(), matches!(input, ScanInput::Code(_)))?;
        // Do not reveal whether the account exists to a caller that has no session in it.
        let found = self.accounts.read_for_caller(Some(&approver), &account, &request.home_region).await;
        let (home, found, read) = found.map_err(|failure| match failure.reason {
            Reason::AccountNotFound => Failure::new(Reason::ProofInvalid),
            _ => failure,
        })?;
        let Some(session) = found.sessions.iter().find(|s| s.id == approver) else {
            return Err(Box::pin(self.proofs.not_live_failure(home, &signed, METHOD_SCAN, &input.arguments())).await);
        };
        call.set_approver(home, approver, &session.device);
        // The ticket's leader verifies the proof. An earlier refusal describes the account, so it is checked here.
        let refuse =
            |failure| match self.proofs.is_valid(&session.device_key, METHOD_SCAN, &signed.proof, &input.arguments()) {
                true => failure,
                false => Failure::new(Reason::ProofInvalid),
            };
        if signed.proof.auth_epoch != found.auth_epoch {
            return Err(refuse(Failure::from(&Rejection::EpochChanged { auth_epoch: found.auth_epoch })));
        }
        // The link would be refused, so fail before the owner is asked to approve.
        if found.locked_at_ms.is_some() {
            return Err(refuse(Failure::new(Reason::AccountLocked)));
        }
        if let Err(rejection) = permissions::authorize(&found, Action::Link, Some(session), None, read.shard_time_ms) {
            return Err(refuse(Failure::from(&rejection).with(WHY, QUARANTINE_ADVICE)));
        }
        // Only a QR ticket with terms compares locations.
        let compares_locations = matches!(input, ScanInput::Reference(..));
        let scan = Scan {
            account,
            home,
            approver,
            approver_key: session.device_key,
            auth_epoch: found.auth_epoch,
            scanned_at_ms: 0,
            location: location.filter(|_| compares_locations),
        };
        let submit = async {
            match &input {
                ScanInput::Reference(id, reference) => {
                    let command = Command::Scan { ticket: *id, scan };
                    self.submit(&signed, *id, command, reference, call).await.map_err(advise_new_scan)
                }
                ScanInput::Code(code) => Box::pin(self.submit_code(&signed, scan, code, &found, call)).await,
            }
        };
        let (ticket, committed) = attempt.run(&session.device_key, submit).await?;

        let companions = found.sessions.iter().filter(|s| s.role == Role::Companion).count();
        let companions_max = ticket.terms.as_ref().and_then(|terms| terms.companions_max);
        let registry = self.router.shards().registry();
        let reply = pb::ScanTicketReply {
            ticket: convert::raw(ticket.id.as_bytes()),
            device_key: convert::raw(ticket.device_key.as_bytes()),
            requester: Some(convert::requester(&ticket.requester)),
            ticket_ttl_ms: ticket.deadline_ms.saturating_sub(committed.shard_time_ms),
            ticket_age_ms: committed.shard_time_ms.saturating_sub(ticket.opened_at_ms),
            auth_epoch: found.auth_epoch,
            companions: saturating_u32(companions),
            companion_limit: found.companion_limit.min(companions_max.unwrap_or(u32::MAX)),
            log_index: committed.log_index,
            session_lifetime_ms: ticket.session_lifetime_ms,
            number_match: ticket.needs_number_match(),
            context: ticket.context.as_deref().map(|requester| observation::compare(requester, &context)),
            is_during_incident: [ticket.id.region(), home].iter().any(|it| registry.linking.incident(*it).is_some()),
        };
        Ok((reply, committed.nonce))
    }

    async fn submit(
        &self,
        signed: &SignedRequest,
        id: TicketId,
        command: Command,
        reference: &[u8],
        call: &mut TrackedCall,
    ) -> Result<(Arc<Ticket>, CommitResult), Failure> {
        call.set_ticket(id);
        let submission = Submission { reference: Some(reference.to_vec()), ..signed.submission(command) };
        self.tickets.submit_step(&id, submission).await
    }

    /// Looks for the code among the account's own, then among those without an account.
    async fn submit_code(
        &self,
        signed: &SignedRequest,
        scan: Scan,
        code: &Code,
        account: &Account,
        call: &mut TrackedCall,
    ) -> Result<(Arc<Ticket>, CommitResult), Failure> {
        // Only the account's own sessions may learn that it has a ticket, or use up its guesses.
        if !self.proofs.is_valid(&scan.approver_key, METHOD_SCAN, &signed.proof, &scan_code(code)) {
            return Err(Failure::new(Reason::ProofInvalid));
        }
        let found = match self.indexed_ticket(account, scan.home, code).await? {
            Some(ticket) => Ok(Some(ticket)),
            None => unbound_codes::find(&self.router, &self.admission, &account.id, code).await,
        };
        // The failure of that search matters only if the account has no ticket of its own to try.
        let explain = |failure: Failure| match &found {
            Err(cause) if failure.reason == Reason::TicketNotFound => cause.clone(),
            _ => failure,
        };
        let ticket = match found {
            Ok(Some(ticket)) => ticket,
            _ => self.latest_code_ticket(&scan).await.map_err(explain)?,
        };
        // The leader of the ticket's shard checks the code and fills in `attempt_digest` and `is_correct`.
        let command = Command::ScanCode { ticket, scan, attempt_digest: Digest([0; 32]), is_correct: false };
        self.submit(signed, ticket, command, code.letters(), call).await.map_err(explain)
    }

    /// Finds the ticket that has this code. Index entries stay behind when an account migrates.
    async fn indexed_ticket(
        &self,
        account: &Account,
        home: RegionIndex,
        code: &Code,
    ) -> Result<Option<TicketId>, Failure> {
        let now_ms = self.env.clock.wall_ms();
        let last_move = account.migration.last_move.as_ref();
        let recent_move = last_move.filter(|moved| now_ms.saturating_sub(moved.wall_ms) < FORMER_HOME_SEARCHED_MS);
        let query = Query::CodeIndex(account.id.clone(), account.code_index_digest(code.lookup_digest(&account.id)));
        for region in [Some(home), recent_move.map(|moved| moved.from)].into_iter().flatten() {
            let shard = self.router.account_shard(region, &account.id)?;
            match self.router.query(shard, query.clone(), Consistency::Linearizable).await?.answer {
                Answer::CodeIndex(None) => {}
                Answer::CodeIndex(ticket) => return Ok(ticket),
                _ => return Err(unexpected()),
            }
        }
        Ok(None)
    }

    /// Finds the account's latest CODE ticket, whatever its state. A code that is not indexed is checked against it:
    /// either the ticket has no terms, or the code is wrong and uses one of its attempts.
    async fn latest_code_ticket(&self, scan: &Scan) -> Result<TicketId, Failure> {
        let shard = self.router.account_shard(scan.home, &scan.account)?;
        let query = Query::Code(scan.account.clone());
        match self.router.query(shard, query, Consistency::Linearizable).await?.answer {
            Answer::Code(Some(code)) => Ok(code.ticket),
            Answer::Code(None) => Err(Failure::new(Reason::TicketNotFound)),
            _ => Err(unexpected()),
        }
    }
}
