//! Authentication of typed codes with real keys: the leader checks the code and ignores what the caller claims.

use crate::support::signing::*;
use crate::support::*;
use kindred_core::code::{Code, MatchNumber};
use kindred_core::crypto::canonical::{DeviceProof, approval_bytes, proof_bytes};
use kindred_core::crypto::nonce::{NONCE_LEN, nonce};
use kindred_core::id::Digest;
use kindred_core::limits::NONCE_TTL_MS;
use kindred_core::outcome::CommitResult;
use kindred_core::state_machine::authenticate::{AuthenticationContext, authenticate};
use kindred_core::state_machine::command::Submission;
use kindred_core::state_machine::signed_request;

fn letters(code: &Code) -> Vec<u8> {
    code.letters().to_vec()
}

/// An account (primary: key 1) with an open CODE ticket (companion: key 2).
struct Fixture {
    shard: Shard,
    primary: Session,
    ticket: TicketId,
}

impl Fixture {
    fn new() -> Self {
        let mut shard = Shard::default();
        shard.submit(Principal::Key(public_key(1)), register(&account(1), public_key(1))).unwrap();
        let primary = shard.account(&account(1)).sessions[0].clone();
        let ticket = TicketId::compose(OTHER_REGION, Slot::of(public_key(2).as_bytes()), &public_key(2), &request(1));
        let method = Method::Code { account: account(1), wrong_tries: 0 };
        let requester = Requester::default();
        let key = Some(TICKET_KEY.id());
        let open = Command::Open {
            ticket,
            device_key: public_key(2),
            method,
            requester,
            key,
            terms: None,
            code_digest: None,
            context: None,
            session_lifetime_ms: 0,
        };
        shard.run(invocation(request(1), Principal::Key(public_key(2)), open)).unwrap();
        Self { shard, primary: primary.into(), ticket }
    }

    fn code(&self) -> Code {
        TICKET_KEY.code(&self.ticket)
    }

    fn wrong_code(&self) -> Code {
        TICKET_KEY.code(&TicketId([9; 16]))
    }

    fn signed(&self, by: u8, number: u64, of: &AccountId, command: Command, typed: Option<Vec<u8>>) -> Submission {
        let (method, hash) = signed_request::of_command(&command, typed.as_deref()).unwrap();
        let account = Some(of.clone());
        let session = Some(self.primary.id);
        let request = request(number);
        let nonce = nonce(&TICKET_KEY, SHARD, 0).to_vec();
        let mut proof = DeviceProof { account, session, request, auth_epoch: 1, nonce, signature: Signature([0; 64]) };
        proof.signature = signature(by, &proof_bytes(&CLUSTER, method, &proof, &hash));
        let invocation = invocation(request, Principal::Key(key(0xAB)), command);
        Submission {
            envelope: invocation,
            proof: Some(proof),
            possession: None,
            reference: typed,
            propose_within_ms: 5_000,
        }
    }

    /// A code attempt in which the caller sets `is_correct` to `claimed`.
    fn attempt(&self, by: u8, number: u64, code: &Code, claimed: bool) -> Submission {
        let scan = scan(&self.shard.account(&account(1)), &self.primary);
        let command =
            Command::ScanCode { ticket: self.ticket, scan, attempt_digest: Digest([7; 32]), is_correct: claimed };
        self.signed(by, number, &account(1), command, Some(letters(code)))
    }

    fn authenticate(&self, submission: &Submission) -> Result<Invocation, Box<CommitResult>> {
        authenticate(&self.shard.memory, &context(self.shard.now()), submission).unwrap().map_err(Box::new)
    }

    fn rejection(&self, submission: &Submission) -> Rejection {
        self.authenticate(submission).unwrap_err().reply.unwrap_err()
    }
}

fn is_correct(invocation: &Invocation) -> bool {
    match invocation.command {
        Command::ScanCode { is_correct, attempt_digest, .. } => {
            assert_ne!(attempt_digest, Digest([7; 32]), "the submitted digest must be replaced");
            is_correct
        }
        _ => panic!("{invocation:?}"),
    }
}

#[test]
fn leader_checks_the_code_itself() {
    let fixture = Fixture::new();
    for claimed in [true, false] {
        assert!(is_correct(&fixture.authenticate(&fixture.attempt(1, 5, &fixture.code(), claimed)).unwrap()));
        assert!(!is_correct(&fixture.authenticate(&fixture.attempt(1, 5, &fixture.wrong_code(), claimed)).unwrap()));
    }
}

#[test]
fn log_distinguishes_codes_without_revealing_them() {
    let fixture = Fixture::new();
    let authenticated =
        |code: &Code| format!("{:?}", fixture.authenticate(&fixture.attempt(1, 5, code, false)).unwrap());
    let right = authenticated(&fixture.code());
    let wrong = authenticated(&fixture.wrong_code());
    assert_ne!(right, wrong);
    for (text, code) in [(&right, fixture.code()), (&wrong, fixture.wrong_code())] {
        let hex = kindred_core::id::hex(code.letters());
        let plain = String::from_utf8(letters(&code)).unwrap();
        let hashed = sha256(&[code.letters()]).to_string();
        for secret in [hex, plain, hashed] {
            assert!(!text.contains(&secret), "{secret} in {text}");
        }
    }
}

#[test]
fn attempt_with_invalid_proof_is_not_counted() {
    let fixture = Fixture::new();
    assert_eq!(fixture.rejection(&fixture.attempt(3, 5, &fixture.wrong_code(), false)), Rejection::ProofInvalid);
    assert_eq!(fixture.rejection(&fixture.attempt(3, 5, &fixture.code(), true)), Rejection::ProofInvalid);
    // The proof covers a different code than the one submitted.
    let swapped =
        Submission { reference: Some(letters(&fixture.wrong_code())), ..fixture.attempt(1, 5, &fixture.code(), false) };
    assert_eq!(fixture.rejection(&swapped), Rejection::ProofInvalid);
    let command = fixture.attempt(1, 5, &fixture.code(), false).envelope.command;
    let elsewhere = fixture.signed(1, 5, &account(2), command, Some(letters(&fixture.code())));
    assert_eq!(fixture.rejection(&elsewhere), Rejection::ProofInvalid);
    for typed in [None, Some(b"BCDFGHJ".to_vec()), Some(b"bcdfghjk".to_vec())] {
        let broken = Submission { reference: typed, ..fixture.attempt(1, 5, &fixture.code(), false) };
        assert_eq!(fixture.rejection(&broken), Rejection::InvalidRequest("code"));
    }
}

#[test]
fn attempt_with_stale_nonce_is_not_counted() {
    let fixture = Fixture::new();
    for code in [fixture.code(), fixture.wrong_code()] {
        let typed = fixture.attempt(1, 5, &code, true);
        assert!(authenticate(&fixture.shard.memory, &context(NONCE_TTL_MS), &typed).unwrap().is_ok());
        let late = authenticate(&fixture.shard.memory, &context(NONCE_TTL_MS + 1), &typed).unwrap().unwrap_err();
        assert!(matches!(&late.reply, Err(Rejection::NonceStale { nonce }) if nonce.len() == NONCE_LEN), "{late:?}");
        assert_eq!(late.log_index, 0);
    }
}

#[test]
fn retry_must_carry_the_same_code() {
    let mut fixture = Fixture::new();
    let wrong = fixture.attempt(1, 5, &fixture.wrong_code(), false);
    let invocation = fixture.authenticate(&wrong).unwrap();
    assert_eq!(fixture.shard.run(invocation), Err(Rejection::CodeMismatch { left: 4 }));
    assert_eq!(fixture.rejection(&wrong), Rejection::CodeMismatch { left: 4 });
    assert_eq!(fixture.rejection(&fixture.attempt(1, 5, &fixture.code(), false)), Rejection::RequestIdReused);
}

#[test]
fn replica_without_key_counts_no_attempt() {
    let fixture = Fixture::new();
    let typed = fixture.attempt(1, 5, &fixture.code(), true);
    let refused = authenticate(
        &fixture.shard.memory,
        &AuthenticationContext { keys: &TicketKeys::default(), ..context(0) },
        &typed,
    )
    .unwrap()
    .unwrap_err();
    assert_eq!((refused.reply, refused.log_index), (Err(Rejection::TicketNotFound), 0));
}

#[test]
fn code_survives_key_rotation_but_not_retirement() {
    let mut fixture = Fixture::new();
    let next = TicketKey([1; 32]);
    let rotated = TicketKeys::new(Some(next.id()), [TICKET_KEY, next.clone()]);
    let wrong = fixture.attempt(1, 5, &fixture.wrong_code(), false);
    let authenticate_with = |keys: &TicketKeys, fixture: &Fixture| {
        authenticate(&fixture.shard.memory, &AuthenticationContext { keys, ..context(0) }, &wrong)
            .unwrap()
            .map_err(|refused| refused.reply)
    };
    let invocation = authenticate_with(&rotated, &fixture).unwrap();
    assert_eq!(fixture.shard.run(invocation), Err(Rejection::CodeMismatch { left: 4 }));
    for keys in [&rotated, &*TICKET_KEYS] {
        assert_eq!(
            authenticate_with(keys, &fixture),
            Err(Err(Rejection::CodeMismatch { left: 4 })),
            "an identical retry gets the stored reply"
        );
    }
    // Without the key the attempt cannot be compared, so it must not be reported as a reused request id.
    assert_eq!(
        authenticate_with(&TicketKeys::new(Some(next.id()), [next]), &fixture),
        Err(Err(Rejection::TicketNotFound))
    );
}

#[test]
fn code_ticket_rejects_a_ref() {
    let fixture = Fixture::new();
    let Command::ScanCode { ticket, scan, .. } = fixture.attempt(1, 5, &fixture.code(), true).envelope.command else {
        panic!()
    };
    let reference = TICKET_KEY.reference(&ticket, 0);
    let by_ref = fixture.signed(1, 6, &account(1), Command::Scan { ticket, scan }, Some(reference));
    assert_eq!(fixture.rejection(&by_ref), Rejection::TicketNotFound);
}

#[test]
fn approval_proof_covers_the_match_number() {
    let mut fixture = Fixture::new();
    let scan = fixture.authenticate(&fixture.attempt(1, 5, &fixture.code(), true)).unwrap();
    fixture.shard.run(scan).unwrap();
    let mut approval = Approval {
        kind: ApprovalKind::Link,
        account: account(1),
        auth_epoch: 1,
        ticket: fixture.ticket,
        device_key_hash: sha256(&[public_key(2).as_bytes()]),
        approver: fixture.primary.id,
        envelope_hash: sha256(&[ENVELOPE]),
        lifetime_ms: 180_000,
        signature: Signature([0; 64]),
    };
    approval.signature = signature(1, &approval_bytes(&CLUSTER, &approval));
    let number = MatchNumber::of(&public_key(2), &fixture.ticket);
    let approve = |number| {
        let ticket = fixture.ticket;
        let approval = approval.clone();
        Command::Approve { ticket, approval, envelope: ENVELOPE.to_vec(), number, session_lifetime_ms: 0 }
    };
    let valid = fixture.signed(1, 8, &account(1), approve(Some(number)), None);
    assert!(fixture.authenticate(&valid).is_ok());
    for other in [None, MatchNumber::new((number.number() + 1) % 10_000)] {
        let mut changed = valid.clone();
        changed.envelope.command = approve(other);
        assert_eq!(fixture.rejection(&changed), Rejection::ProofInvalid);
    }
}

#[test]
fn leader_checks_an_unbound_code_itself() {
    let mut fixture = Fixture { ticket: ticket_id(9, 1), ..Fixture::new() };
    fixture.shard.run(open_unbound(9, 1)).unwrap();
    for (code, expected) in [(TICKET_KEY.unbound_code(&fixture.ticket), true), (fixture.code(), false)] {
        assert_eq!(is_correct(&fixture.authenticate(&fixture.attempt(1, 5, &code, !expected)).unwrap()), expected);
    }
}
