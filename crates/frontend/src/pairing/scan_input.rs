//! Builds the QR payload or pairing code that a companion displays, and resolves a scanned or typed one to its ticket.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kindred_core::code::Code;
use kindred_core::crypto::canonical::REF_LEN;
use kindred_core::crypto::request_hash::{METHOD_SCAN, scan, scan_code};
use kindred_core::id::{Digest, TicketId};
use kindred_core::model::{Method, Scan};
use kindred_core::state_machine::command::{Command, Submission};
use kindred_core::state_machine::query::{Answer, Query, TicketAnswer};
use kindred_wire::convert;
use kindred_wire::pb::pairing::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::shards::Consistency;
use kindred_wire::status::Failure;

use crate::context::{ServiceContext, SignedRequest, invalid, unexpected};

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
    ) -> Result<(TicketId, Submission), Failure> {
        let (id, command, reference) = match input {
            ScanInput::Reference(id, reference) => (*id, Command::Scan { ticket: *id, scan }, reference.clone()),
            ScanInput::Code(code) => {
                let ticket = self.code_ticket(signed, &scan, input).await?;
                // The leader of the ticket's shard checks the code and fills in `attempt_digest` and `is_correct`.
                let command = Command::ScanCode { ticket, scan, attempt_digest: Digest([0; 32]), is_correct: false };
                (ticket, command, code.letters().to_vec())
            }
        };
        Ok((id, Submission { reference: Some(reference), ..signed.submission(command) }))
    }

    /// Finds the account's latest ticket for pairing by typed code, whatever its state. Verifies the device proof
    /// first, because only the account's own sessions may learn that such a ticket exists.
    async fn code_ticket(&self, signed: &SignedRequest, scan: &Scan, input: &ScanInput) -> Result<TicketId, Failure> {
        if !self.is_valid_proof(&scan.approver_key, METHOD_SCAN, &signed.proof, &input.arguments()) {
            return Err(Failure::new(Reason::ProofInvalid));
        }
        let shard = self.account_shard(scan.home, &scan.account)?;
        let query = Query::Code(scan.account.clone());
        match self.query(shard, query, Consistency::Linearizable).await?.answer {
            Answer::Code(Some(code)) => Ok(code.ticket),
            Answer::Code(None) => Err(Failure::new(Reason::TicketNotFound)),
            _ => Err(unexpected()),
        }
    }

    /// Builds the QR payload or pairing code that the companion should display now.
    pub(crate) fn ticket_offer(&self, answer: &TicketAnswer) -> pb::Offered {
        let reference_ttl_ms = answer.reference_ttl_ms;
        match answer.ticket.method {
            Method::Qr => pb::Offered {
                reference: convert::raw(&answer.reference),
                qr_payload: self.qr_payload(answer),
                reference_ttl_ms,
                code: String::new(),
            },
            Method::Code { .. } => {
                let code = Code::from_letters(&answer.reference).map(|code| code.formatted()).unwrap_or_default();
                pb::Offered { code, reference_ttl_ms, ..pb::Offered::default() }
            }
        }
    }

    /// Builds the QR code's text, `kindred://link/1?r=<ref>&k=<device key>&g=<region>` (`docs/reference/encoding.md`).
    fn qr_payload(&self, answer: &TicketAnswer) -> String {
        let reference = URL_SAFE_NO_PAD.encode(&answer.reference);
        let key = URL_SAFE_NO_PAD.encode(answer.ticket.device_key.as_bytes());
        format!("kindred://link/1?r={reference}&k={key}&g={}", self.region_name(answer.ticket.id.region()))
    }
}
