//! Authentication with real keys: principals, refs and stored replies.

mod proofs;

use crate::support::signing::*;
use crate::support::*;
use kindred_core::account::account_recovery::AccountRecoveryStep;
use kindred_core::account::permissions::{self, Action};
use kindred_core::cluster::registry::{DesiredState, RegistryStep};
use kindred_core::crypto::canonical::{DeviceProof, approval_bytes, proof_bytes};
use kindred_core::crypto::nonce::{NONCE_LEN, nonce};
use kindred_core::id::{AccountRecoveryId, ClusterId, Digest};
use kindred_core::limits;
use kindred_core::outcome::CommitResult;
use kindred_core::request_hash;
use kindred_core::state_machine::authenticate::{AuthenticationContext, authenticate};
use kindred_core::state_machine::command::{Decision, Submission};
use kindred_core::state_machine::query::window;
use kindred_core::state_machine::signed_request;

const OPENED_BY: u64 = 1;

/// An account (primary: key 1) and an open ticket (companion: key 2).
struct Fixture {
    shard: Shard,
    id: AccountId,
    primary: Session,
    ticket: TicketId,
}

fn device() -> Device {
    Device { platform: "web".into(), app_version: "1.2".into(), display_name: b"desk".to_vec() }
}

fn requester() -> Requester {
    Requester { device: device(), location: "Lyon".into() }
}

fn register() -> Command {
    Command::Register {
        account: account(1),
        claim: claim(1),
        home: REGION,
        device_key: public_key(1),
        device: device(),
        login: Default::default(),
    }
}

fn open_command() -> Command {
    open_by(2, OPENED_BY)
}

fn open_by(companion: u8, opened_by: u64) -> Command {
    let device_key = public_key(companion);
    let ticket = TicketId::compose(OTHER_REGION, Slot::of(device_key.as_bytes()), &device_key, &request(opened_by));
    Command::Open {
        ticket,
        device_key,
        method: Method::Qr,
        requester: requester(),
        key: Some(TICKET_KEY.id()),
        terms: None,
        code_digest: None,
        context: None,
        session_lifetime_ms: 0,
    }
}

impl Fixture {
    fn new() -> Self {
        let mut shard = Shard::default();
        shard.submit(Principal::Key(public_key(1)), register()).unwrap();
        let primary = shard.account(&account(1)).sessions[0].clone();
        shard.run(invocation(request(OPENED_BY), Principal::Key(public_key(2)), open_command())).unwrap();
        let Command::Open { ticket, .. } = open_command() else { panic!() };
        Self { shard, id: account(1), primary: primary.into(), ticket }
    }

    fn scanned() -> Self {
        let mut fixture = Self::new();
        let submission = fixture.scan();
        fixture.submit(&submission);
        assert!(matches!(fixture.shard.ticket(&fixture.ticket).state, TicketState::Scanned(_)));
        fixture
    }

    fn authenticate(&self, submission: &Submission) -> Result<Invocation, Box<CommitResult>> {
        authenticate(&self.shard.memory, &context(self.shard.now()), submission).unwrap().map_err(Box::new)
    }

    fn submit(&mut self, submission: &Submission) {
        let invocation = self.authenticate(submission).unwrap();
        self.shard.run(invocation).unwrap();
    }

    fn rejection(&self, submission: &Submission) -> Rejection {
        let committed = self.authenticate(submission).unwrap_err();
        assert_eq!(committed.log_index, 0, "expected a rejection at authentication, not from the log");
        committed.reply.unwrap_err()
    }

    fn by_primary(&self, number: u64, command: Command) -> Submission {
        signed(1, Some((&self.id, self.primary.id)), request(number), command, None)
    }

    fn by_companion(&self, number: u64, command: Command) -> Submission {
        signed(2, None, request(number), command, None)
    }

    fn scan(&self) -> Submission {
        let window = window(&self.shard.ticket(&self.ticket), self.shard.now()).0;
        self.scan_with(TICKET_KEY.reference(&self.ticket, window))
    }

    fn scan_with(&self, reference: Vec<u8>) -> Submission {
        let command = Command::Scan { ticket: self.ticket, scan: scan(&self.shard.account(&self.id), &self.primary) };
        signed(1, Some((&self.id, self.primary.id)), request(10), command, Some(reference))
    }

    fn approval(&self, kind: ApprovalKind) -> Approval {
        let approval = Approval {
            kind,
            account: self.id.clone(),
            auth_epoch: 1,
            ticket: self.ticket,
            device_key_hash: sha256(&[public_key(2).as_bytes()]),
            approver: self.primary.id,
            envelope_hash: sha256(&[ENVELOPE]),
            lifetime_ms: 160_000,
            signature: Signature([0; 64]),
        };
        sign(approval, &CLUSTER, 1)
    }

    fn approve(&self, approval: Approval) -> Submission {
        self.by_primary(20, crate::support::approve(self.ticket, approval))
    }

    fn unlink(&self) -> Submission {
        self.by_primary(30, unlink(&self.id, unknown_session(5)))
    }
}

fn sign(mut approval: Approval, cluster: &ClusterId, by: u8) -> Approval {
    approval.signature = signature(by, &approval_bytes(cluster, &approval));
    approval
}

fn signed(
    by: u8,
    session: Option<(&AccountId, SessionId)>,
    request: RequestId,
    command: Command,
    reference: Option<Vec<u8>>,
) -> Submission {
    let (method, hash) = signed_request::of_command(&command, reference.as_deref()).unwrap();
    let (account, session) = session.map_or((None, None), |(account, id)| (Some(account.clone()), Some(id)));
    let auth_epoch = u64::from(session.is_some());
    let nonce = nonce(&TICKET_KEY, SHARD, 0).to_vec();
    let proof = DeviceProof { account, session, request, auth_epoch, nonce, signature: Signature([0; 64]) };
    let proof = resigned(by, &CLUSTER, method, proof, &hash);
    // Authentication must ignore the claimed principal, so claim a wrong one.
    let invocation = invocation(request, Principal::Key(PublicKey::ed25519([0xAB; 32])), command);
    Submission { envelope: invocation, proof: Some(proof), possession: None, reference, propose_within_ms: 5_000 }
}

/// Adds the proof of possession for the command's new key.
fn with_possession(mut submission: Submission, by: u8) -> Submission {
    let (method, hash) = signed_request::of_command(&submission.envelope.command, None).unwrap();
    let proof = DeviceProof { session: None, auth_epoch: 0, ..submission.proof.clone().unwrap() };
    submission.possession = Some(resigned(by, &CLUSTER, method, proof, &hash));
    submission
}

fn resigned(by: u8, cluster: &ClusterId, method: &str, proof: DeviceProof, hash: &Digest) -> DeviceProof {
    let signature = signature(by, &proof_bytes(cluster, method, &proof, hash));
    DeviceProof { signature, ..proof }
}

type Case = (&'static str, Fixture, Submission);

fn case(name: &'static str, fixture: Fixture, build: impl Fn(&Fixture) -> Submission) -> Case {
    let submission = build(&fixture);
    (name, fixture, submission)
}

/// Every command that a device can submit, correctly signed, with a fixture that authenticates it.
fn valid_submissions() -> Vec<Case> {
    let mut register = signed(1, None, request(40), register(), None);
    let proof = DeviceProof { account: Some(account(1)), ..register.proof.clone().unwrap() };
    let hash = request_hash::register(&account(1), &public_key(1), &device());
    register.proof = Some(resigned(1, &CLUSTER, request_hash::METHOD_REGISTER, proof, &hash));
    let empty = || Fixture { shard: Shard::default(), ..Fixture::new() };
    let replacing = ApprovalKind::LinkReplacing(unknown_session(5));
    let others = |keep| Command::UnlinkOthers { account: account(1), keep, set_version: 1 };
    let mut all = vec![
        ("register", empty(), register),
        case("open", empty(), |f| f.by_companion(OPENED_BY, open_command())),
        case("scan", Fixture::new(), Fixture::scan),
        case("approve", Fixture::scanned(), |f| f.approve(f.approval(ApprovalKind::Link))),
        case("approve replacing", Fixture::scanned(), |f| f.approve(f.approval(replacing))),
        case("deny", Fixture::scanned(), |f| f.by_primary(21, Command::Deny { ticket: f.ticket })),
        case("cancel", Fixture::scanned(), |f| f.by_companion(22, Command::Cancel { ticket: f.ticket })),
        case("unlink", Fixture::new(), Fixture::unlink),
        case("unlink others", Fixture::new(), |f| f.by_primary(31, others(f.primary.id))),
        case("set limit", Fixture::new(), |f| f.by_primary(32, Command::SetLimit { account: account(1), limit: 5 })),
    ];
    all.extend(valid_manage_submissions());
    all
}

fn valid_manage_submissions() -> Vec<Case> {
    let fixture = Fixture::new();
    let id = account(1);
    let pin = fixture.by_primary(33, Command::Pin { account: id.clone(), session: unknown_session(5), pinned: true });
    let delete = Fixture::new().by_primary(34, Command::Delete { account: id.clone(), set_version: 1 });
    let session = fixture.primary.id;
    let rotate = Command::RotateDeviceKey { account: id.clone(), session, device_key: public_key(4) };
    let rotate = with_possession(fixture.by_primary(35, rotate), 4);
    let device = device();
    let ends = vec![session];
    let replace =
        Command::ReplacePrimary { account: id, device_key: public_key(4), device, keep_companions: true, ends };
    let replace = with_possession(fixture.by_primary(36, replace), 4);
    vec![
        ("pin", fixture, pin),
        ("delete", Fixture::new(), delete),
        ("rotate", Fixture::new(), rotate),
        ("replace primary", Fixture::new(), replace),
        case("sign out", Fixture::new(), |f| f.by_primary(37, f.shard.sign_out(&f.id, false))),
        case("approve recovery", Fixture::new(), |f| f.by_primary(38, recovery_step(approve_step(1)))),
    ]
}

fn approve_step(n: u8) -> AccountRecoveryStep {
    AccountRecoveryStep::Approve { recovery: AccountRecoveryId([n; 16]) }
}

fn recovery_step(step: AccountRecoveryStep) -> Command {
    Command::AccountRecovery { account: account(1), step }
}

fn proof(submission: &mut Submission) -> &mut DeviceProof {
    submission.proof.as_mut().unwrap()
}

#[test]
fn ref_is_valid_for_two_windows() {
    let fixture = Fixture::new();
    let shown = |window| fixture.scan_with(TICKET_KEY.reference(&fixture.ticket, window));
    for (age_ms, accepted) in [
        (0, [true, false, false, false]),
        (59_999, [true, false, false, false]),
        (60_000, [true, true, false, false]),
        (79_999, [true, true, false, false]),
        (80_000, [false, true, true, false]),
        (100_000, [false, false, true, true]),
    ] {
        let mut fixture = Fixture::new();
        fixture.shard.sleep(age_ms);
        for (window, accepted) in (0u16..).zip(accepted) {
            let result = fixture.authenticate(&shown(window)).map_err(|rejected| rejected.reply.unwrap_err());
            assert_eq!(result.is_ok(), accepted, "window {window} after {age_ms} ms");
            assert!(accepted || result == Err(Rejection::TicketNotFound));
        }
    }
}

#[test]
fn ticket_keeps_its_key_across_rotation() {
    let mut fixture = Fixture::new();
    let next = TicketKey([1; 32]);
    let rotated = TicketKeys::new(Some(next.id()), [TICKET_KEY, next.clone()]);
    let retired = TicketKeys::new(Some(next.id()), [next.clone()]);
    let authenticate_with = |keys: &TicketKeys, fixture: &Fixture, submission: &Submission| {
        let ctx = AuthenticationContext { keys, ..context(fixture.shard.now()) };
        authenticate(&fixture.shard.memory, &ctx, submission).unwrap().map_err(|rejected| rejected.reply)
    };
    let scan = fixture.scan();
    assert!(authenticate_with(&rotated, &fixture, &scan).is_ok());
    assert_eq!(authenticate_with(&retired, &fixture, &scan), Err(Err(Rejection::TicketNotFound)));

    // The leader picks the key, overriding the submitted one.
    let opened = signed(3, None, request(9), open_by(3, 9), None);
    let invocation = authenticate_with(&rotated, &fixture, &opened).unwrap();
    let Ok(Outcome::Ticket(ticket)) = fixture.shard.run(invocation) else { panic!("expected an open ticket") };
    assert_eq!(ticket.key, Some(next.id()));
    let Err(Ok(Outcome::Ticket(again))) = authenticate_with(&TICKET_KEYS, &fixture, &opened) else {
        panic!("expected the stored reply")
    };
    assert_eq!(again, ticket);
}

#[test]
fn forged_ref_is_rejected() {
    let fixture = Fixture::new();
    let real = TICKET_KEY.reference(&fixture.ticket, 0);
    let mut forged = real.clone();
    forged[33] ^= 1;
    let other_region = TicketKey([1; 32]).reference(&fixture.ticket, 0);
    let other_ticket = TICKET_KEY.reference(&TicketId([9; 16]), 0);
    for reference in [forged, other_region, other_ticket, real[..33].to_vec(), Vec::new()] {
        assert_eq!(fixture.rejection(&fixture.scan_with(reference)), Rejection::TicketNotFound);
    }
    let without = Submission { reference: None, ..fixture.scan() };
    assert_eq!(fixture.rejection(&without), Rejection::InvalidRequest("ref"));
    // A replica without the region's key cannot check the ref and must reject it.
    let keyless = authenticate(
        &fixture.shard.memory,
        &AuthenticationContext { keys: &TicketKeys::default(), ..context(0) },
        &fixture.scan(),
    )
    .unwrap();
    assert!(keyless.is_err());
}

#[test]
fn ref_of_expired_ticket_reports_expiry() {
    let mut fixture = Fixture::new();
    let early = fixture.scan();
    fixture.shard.sleep(limits::QR_TICKET_TTL_MS);
    assert_eq!(fixture.rejection(&early), Rejection::TicketExpired);
}

#[test]
fn stored_reply_precedes_proof_and_epoch_checks() {
    let mut fixture = Fixture::new();
    let limit = fixture.by_primary(32, Command::SetLimit { account: fixture.id.clone(), limit: 5 });
    fixture.submit(&limit);
    let decided_at = fixture.shard.index;
    let others = Command::UnlinkOthers { account: fixture.id.clone(), keep: fixture.primary.id, set_version: 1 };
    let others = fixture.by_primary(33, others);
    fixture.submit(&others);

    let again = fixture.authenticate(&limit).unwrap_err();
    assert_eq!((again.reply, again.log_index), (Ok(Outcome::Done), decided_at), "stored reply despite the old epoch");
    let mut garbled = limit.clone();
    proof(&mut garbled).signature = Signature([0; 64]);
    assert_eq!(
        fixture.authenticate(&garbled).unwrap_err().reply,
        Ok(Outcome::Done),
        "stored reply despite an invalid proof"
    );
    let other = fixture.by_primary(32, Command::SetLimit { account: fixture.id.clone(), limit: 6 });
    let reused = fixture.authenticate(&other).unwrap_err();
    assert_eq!((reused.reply, reused.log_index), (Err(Rejection::RequestIdReused), decided_at));

    // A new request under the old epoch is authenticated, then rejected by apply.
    let fresh = fixture.by_primary(34, Command::SetLimit { account: fixture.id.clone(), limit: 7 });
    let invocation = fixture.authenticate(&fresh).unwrap();
    assert_eq!(fixture.shard.run(invocation), Err(Rejection::EpochChanged { auth_epoch: 2 }));
    assert!(matches!(fixture.authenticate(&fresh).unwrap_err().reply, Err(Rejection::EpochChanged { .. })));
}

#[test]
fn ended_session_needs_its_key_to_get_its_tombstone() {
    let mut fixture = Fixture::new();
    let primary = fixture.primary.clone();
    fixture.shard.by_operator(unlink(&fixture.id, primary.id)).unwrap();
    let invocation = fixture.authenticate(&fixture.unlink()).unwrap();
    assert!(matches!(fixture.shard.run(invocation), Err(Rejection::SessionEnded(_))));
    let command = unlink(&fixture.id, unknown_session(5));
    let forged = signed(3, Some((&fixture.id, primary.id)), request(50), command, None);
    assert_eq!(fixture.rejection(&forged), Rejection::ProofInvalid);
}

#[test]
fn cluster_commands_reject_other_principals() {
    let fixture = Fixture::scanned();
    let ticket = fixture.ticket;
    let account = fixture.id.clone();
    let commands = [
        Command::Claim { account: account.clone(), claim: claim(1), home: REGION },
        Command::ConfirmClaim { account: account.clone(), claim: claim(1), home_epoch: 1 },
        Command::Expire { tickets: vec![ticket] },
        Command::Settle { ticket, outcome: TicketOutcome::Cancelled },
        Command::Link {
            ticket,
            device_key: public_key(2),
            device: device(),
            approval: fixture.approval(ApprovalKind::Link),
            approver_key: None,
            companions_max: None,
            session_lifetime_ms: 0,
        },
        Command::MarkDeleted { account: account.clone(), claim: claim(1) },
        Command::DecideTicket { account, ticket, decision: Decision::Cancelled },
        Command::Tick,
        Command::AckEffects { effects: vec![0] },
    ];
    for command in commands {
        let submission = |principal| {
            let invocation = invocation(request(60), principal, command.clone());
            Submission { envelope: invocation, ..fixture.unlink() }
        };
        let session = Principal::Session { session: fixture.primary.id, key: public_key(1), auth_epoch: 1 };
        for principal in [Principal::Key(public_key(1)), session, operator()] {
            assert_eq!(fixture.rejection(&submission(principal)), Rejection::CallerNotAllowed, "{command:?}");
        }
        assert_eq!(fixture.authenticate(&submission(Principal::Cluster)).unwrap().principal, Principal::Cluster);
    }
}

#[test]
fn cluster_principal_cannot_replace_a_proof() {
    for (name, fixture, mut submission) in valid_submissions() {
        submission.proof = None;
        submission.envelope.principal = Principal::Cluster;
        assert_eq!(fixture.rejection(&submission), Rejection::ProofInvalid, "{name}");
    }
}

#[test]
fn invalid_ticket_step_is_rejected_at_authentication() {
    let fixture = Fixture::new();
    assert_eq!(fixture.rejection(&fixture.approve(fixture.approval(ApprovalKind::Link))), Rejection::TicketNotReady);
    let unknown = TicketId([9; 16]);
    let approval = sign(Approval { ticket: unknown, ..fixture.approval(ApprovalKind::Link) }, &CLUSTER, 1);
    for submission in [
        fixture.by_primary(20, crate::support::approve(unknown, approval)),
        fixture.by_primary(21, Command::Deny { ticket: unknown }),
        fixture.by_companion(22, Command::Cancel { ticket: unknown }),
    ] {
        assert_eq!(fixture.rejection(&submission), Rejection::TicketNotFound);
    }
    for (end, expected) in [
        (TicketOutcome::Cancelled, Rejection::TicketCancelled),
        (TicketOutcome::Expired, Rejection::TicketExpired),
        (TicketOutcome::Refused(Rejection::CallerNotAllowed), Rejection::CallerNotAllowed),
    ] {
        let mut fixture = Fixture::scanned();
        let approve = fixture.approve(fixture.approval(ApprovalKind::Link));
        fixture.submit(&approve);
        fixture.shard.by_cluster(Command::Settle { ticket: fixture.ticket, outcome: end }).unwrap();
        let late = fixture.by_primary(25, Command::Deny { ticket: fixture.ticket });
        assert_eq!(fixture.rejection(&late), expected);
    }
    let mut fixture = Fixture::scanned();
    let deny = fixture.by_primary(21, Command::Deny { ticket: fixture.ticket });
    fixture.submit(&deny);
    assert_eq!(fixture.rejection(&fixture.approve(fixture.approval(ApprovalKind::Link))), Rejection::TicketDenied);
}

#[test]
fn unknown_account_is_rejected() {
    let fixture = Fixture::new();
    let unknown = account(9);
    let command = unlink(&unknown, unknown_session(5));
    let submission = signed(1, Some((&unknown, fixture.primary.id)), request(30), command, None);
    assert_eq!(fixture.rejection(&submission), Rejection::AccountNotFound);
}

#[test]
fn operator_is_authenticated_only_for_operator_actions() {
    let lock = Command::Lock { account: account(1), locked: true };
    let revoke = Command::Revoke { account: account(1), session: unknown_session(5) };
    let mut all = valid_submissions();
    all.push(("lock", Fixture::new(), signed(1, None, request(70), register(), None)));
    all.last_mut().unwrap().2.envelope.command = lock;
    all.push(("revoke", Fixture::new(), signed(1, None, request(71), register(), None)));
    all.last_mut().unwrap().2.envelope.command = revoke;
    for (name, fixture, submission) in all {
        let action = submission.envelope.command.properties().action;
        let mut by_operator = Submission { proof: None, ..submission.clone() };
        by_operator.envelope.principal = operator();
        match permissions::is_for_operators(action) {
            true => assert!(fixture.authenticate(&by_operator).is_ok(), "{name}"),
            false => assert_eq!(fixture.rejection(&by_operator), Rejection::CallerNotAllowed, "{name}"),
        }
        // Devices cannot submit operator-only commands.
        if matches!(name, "lock" | "revoke") {
            assert_eq!(fixture.rejection(&submission), Rejection::CallerNotAllowed, "{name}");
        }
    }
}

/// Covers the rows of the permission table that authentication enforces rather than `apply`.
#[test]
fn authentication_follows_the_permission_table() {
    use permissions::{ActorKind, Rule, Target};
    let fixture = Fixture::new();
    let bundle = kindred_core::migration::bundle::Bundle {
        account: fixture.shard.account(&fixture.id),
        tombstones: Vec::new(),
        stubs: Vec::new(),
        key_hashes: Vec::new(),
        linked: Vec::new(),
        time_ms: 0,
        idle_ms: 0,
        pieces: None,
    };
    let install = Command::Install { bundle: Box::new(bundle), claim: claim(1), home: REGION };
    let retire = kindred_core::crypto::region_keys::KeyStep::Retire(kindred_core::id::RegionKeyId(public_key(3).0));
    let drain = RegistryStep::SetState { name: "eu-0".into(), desired: DesiredState::Drain };
    let rows = [
        (Action::Begin, fixture.by_companion(OPENED_BY + 1, open_command())),
        (Action::Decide, fixture.scan()),
        (Action::Install, unsigned(Principal::Key(public_key(2)), install)),
        (Action::RotateKeys, unsigned(Principal::Key(public_key(2)), Command::RegionKeys(retire))),
        (Action::PlaceNodes, unsigned(Principal::Key(public_key(2)), Command::Registry(drain))),
        (Action::Bookkeeping, unsigned(Principal::Key(public_key(2)), Command::Tick)),
    ];
    for (action, original) in rows {
        assert_eq!(original.envelope.command.properties().action, action);
        for actor in [ActorKind::Primary, ActorKind::Key, ActorKind::Operator, ActorKind::Cluster] {
            let claims = |principal| Submission {
                reference: original.reference.clone(),
                ..unsigned(principal, original.envelope.command.clone())
            };
            let submission = match actor {
                ActorKind::Operator => claims(operator()),
                ActorKind::Cluster => claims(Principal::Cluster),
                // Sign if the command can be signed: as the primary's session, or with the companion's bare key.
                _ if original.proof.is_some() => {
                    let (key, session) =
                        if actor == ActorKind::Key { (2, None) } else { (1, Some((&fixture.id, fixture.primary.id))) };
                    let Invocation { request, command, .. } = original.envelope.clone();
                    signed(key, session, request, command, original.reference.clone())
                }
                _ => claims(Principal::Key(public_key(if actor == ActorKind::Key { 2 } else { 1 }))),
            };
            let rejection = fixture.authenticate(&submission).err().map(|rejected| rejected.reply.unwrap_err());
            let expected = match permissions::rule(action, Target::Whole, actor) {
                Rule::Allow => None,
                Rule::NoProof => Some(Rejection::ProofInvalid),
                _ => Some(Rejection::CallerNotAllowed),
            };
            assert_eq!(rejection, expected, "{action:?} by {actor:?}");
        }
    }
}

fn unsigned(principal: Principal, command: Command) -> Submission {
    let invocation = invocation(request(80), principal, command);
    Submission { envelope: invocation, proof: None, possession: None, reference: None, propose_within_ms: 5_000 }
}
