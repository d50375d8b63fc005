//! Builds the QR payload or pairing code that a companion displays, and resolves a scanned or typed one to its ticket.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::code::Code;
use kindred_core::crypto::canonical::REF_LEN;
use kindred_core::crypto::nonce::nonce;
use kindred_core::crypto::request_hash::{METHOD_SCAN, scan, scan_code};
use kindred_core::id::{Digest, RegionIndex, TicketId};
use kindred_core::limits::{NONCE_TTL_MS, QR_TICKET_TTL_MS};
use kindred_core::model::{Account, Method, Scan};
use kindred_core::state_machine::command::{Command, Submission};
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::convert;
use kindred_wire::pb::pairing::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::shards::Consistency;
use kindred_wire::status::Failure;

use crate::context::{ServiceContext, SignedRequest, invalid, unexpected};
use crate::pairing::ticket_read::TicketRead;

/// How long after an account migration the former home region is searched for a code. It covers a ticket's lifetime
/// and differences between wall clocks.
const FORMER_HOME_SEARCHED_MS: u64 = 15 * 60_000;

/// Enough for a payload with a P-256 key and a region name of usual length.
const QR_PAYLOAD_CAPACITY: usize = 176;

// The nonce in a QR payload outlives its ticket.
const _: () = assert!(NONCE_TTL_MS > QR_TICKET_TTL_MS);

/// What the approver scanned or typed.
pub(crate) enum ScanInput {
    /// The reference from a QR code. It starts with the ticket id.
    Reference(TicketId, Vec<u8>),
    Code(Code),
}

impl ScanInput {
    pub(crate) fn parse(reference: &[u8], code: &str) -> Result<Self, Failure> {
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
    pub(crate) fn arguments(&self) -> Digest {
        match self {
            Self::Reference(_, reference) => scan(reference),
            Self::Code(code) => scan_code(code),
        }
    }
}

impl ServiceContext {
    pub(crate) async fn scan_submission(
        &self,
        signed: &SignedRequest,
        scan: Scan,
        input: &ScanInput,
        account: &Account,
    ) -> Result<(TicketId, Submission), Failure> {
        let (id, command, reference) = match input {
            ScanInput::Reference(id, reference) => (*id, Command::Scan { ticket: *id, scan }, reference.clone()),
            ScanInput::Code(code) => {
                // Only the account's own sessions may learn that it has a ticket.
                if !self.is_valid_proof(&scan.approver_key, METHOD_SCAN, &signed.proof, &input.arguments()) {
                    return Err(Failure::new(Reason::ProofInvalid));
                }
                let ticket = match Box::pin(self.indexed_ticket(account, scan.home, code)).await? {
                    Some(ticket) => ticket,
                    None => Box::pin(self.latest_code_ticket(&scan)).await?,
                };
                // The leader of the ticket's shard checks the code and fills in `attempt_digest` and `is_correct`.
                let command = Command::ScanCode { ticket, scan, attempt_digest: Digest([0; 32]), is_correct: false };
                (ticket, command, code.letters().to_vec())
            }
        };
        Ok((id, Submission { reference: Some(reference), ..signed.submission(command) }))
    }

    /// Finds the ticket that has this code. Index entries stay behind when an account migrates.
    async fn indexed_ticket(
        &self,
        account: &Account,
        home: RegionIndex,
        code: &Code,
    ) -> Result<Option<TicketId>, Failure> {
        if self.shards().cluster_version() < ClusterVersion::LINKING_POLICY {
            return Ok(None);
        }
        let now_ms = self.env().clock.wall_ms();
        let last_move = account.migration.last_move.as_ref();
        let recent_move = last_move.filter(|moved| now_ms.saturating_sub(moved.wall_ms) < FORMER_HOME_SEARCHED_MS);
        let query = Query::CodeIndex(account.id.clone(), code.lookup_digest(&account.id));
        for region in [Some(home), recent_move.map(|moved| moved.from)].into_iter().flatten() {
            let shard = self.account_shard(region, &account.id)?;
            match self.query(shard, query.clone(), Consistency::Linearizable).await?.answer {
                Answer::CodeIndex(None) => {}
                Answer::CodeIndex(ticket) => return Ok(ticket),
                _ => return Err(unexpected()),
            }
        }
        Ok(None)
    }

    /// Finds the account's latest CODE ticket, whatever its state. A code that is not indexed is checked against it:
    /// either the ticket was opened at cluster version 1, or the code is wrong and uses one of its attempts.
    async fn latest_code_ticket(&self, scan: &Scan) -> Result<TicketId, Failure> {
        let shard = self.account_shard(scan.home, &scan.account)?;
        let query = Query::Code(scan.account.clone());
        match self.query(shard, query, Consistency::Linearizable).await?.answer {
            Answer::Code(Some(code)) => Ok(code.ticket),
            Answer::Code(None) => Err(Failure::new(Reason::TicketNotFound)),
            _ => Err(unexpected()),
        }
    }

    /// Builds the QR payload or pairing code that the companion should display now.
    pub(super) fn ticket_offer(&self, read: &TicketRead) -> pb::Offered {
        let answer = &read.answer;
        let reference_ttl_ms = answer.reference_ttl_ms;
        match answer.ticket.method {
            Method::Qr => pb::Offered {
                reference: convert::raw(&answer.reference),
                qr_payload: self.qr_payload(read),
                reference_ttl_ms,
                code: String::new(),
            },
            Method::Code { .. } => {
                let code = Code::from_letters(&answer.reference).map(|code| code.formatted()).unwrap_or_default();
                pb::Offered { code, reference_ttl_ms, ..pb::Offered::default() }
            }
        }
    }

    /// Builds the QR code's text (`docs/reference/encoding.md`). The nonce for the scan dates from the opening, so that
    /// the text changes only with the reference. A node without the ticket's key omits it.
    fn qr_payload(&self, read: &TicketRead) -> String {
        let (ticket, mut text) = (&read.answer.ticket, String::with_capacity(QR_PAYLOAD_CAPACITY));
        text.push_str("kindred://link/1?r=");
        URL_SAFE_NO_PAD.encode_string(&read.answer.reference, &mut text);
        text.push_str("&k=");
        URL_SAFE_NO_PAD.encode_string(ticket.device_key.as_bytes(), &mut text);
        if let Some(key) = self.shards().ticket_keys(ticket.id.region()).of(ticket) {
            text.push_str("&n=");
            URL_SAFE_NO_PAD.encode_string(nonce(key, read.shard, ticket.opened_at_ms), &mut text);
        }
        text.push_str("&g=");
        text.push_str(&self.region_name(ticket.id.region()));
        text
    }
}
