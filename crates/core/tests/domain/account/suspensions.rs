//! While the home region is unreachable, another region stores the primary's unlink and denies the session (I23).

use crate::support::signing::*;
use crate::support::*;
use kindred_core::account::suspension::{SignedUnlink, Suspension};
use kindred_core::crypto::canonical::{DeviceProof, proof_bytes};
use kindred_core::crypto::nonce::nonce;
use kindred_core::limits::{
    SUSPENSION_LINGERS_MS, SUSPENSION_MS_MAX, SUSPENSION_NOTICE_INTERVAL_MS, SUSPENSION_NOTICE_TTL_MS, SUSPENSIONS_MAX,
};
use kindred_core::model::SuspensionNotice;
use kindred_core::outcome::CommitResult;
use kindred_core::request_hash;
use kindred_core::state_machine::authenticate::{AuthenticationContext, authenticate};
use kindred_core::state_machine::command::{Submission, suspend_command};

const HOME: ShardId = ShardId(100);
const REMOTE: ShardId = ShardId(200);
/// The ticket key of the region that stores the suspensions.
const OTHER_KEY: TicketKey = TicketKey([0x55; 32]);

/// An account with a primary (key 1) and two companions, and an empty shard in another region.
struct World {
    home: Shard,
    remote: Shard,
    id: AccountId,
    primary: Session,
    laptop: Session,
    tablet: Session,
}

impl World {
    fn new() -> Self {
        let mut home = Shard::default();
        let id = account(1);
        home.submit(Principal::Key(public_key(1)), register(&id, public_key(1))).unwrap();
        let primary = home.account(&id).sessions[0].clone();
        let [laptop, tablet] = [10, 11].map(|n| home.linked(&id, &primary, n));
        home.pass_quarantine();
        Self { home, remote: Shard::default(), id, primary: primary.into(), laptop, tablet }
    }

    fn home_account(&self) -> Account {
        self.home.account(&self.id)
    }

    /// The primary's proof for unlinking `target`, with a nonce of the other region.
    fn proof(&self, number: u64, target: &SessionId) -> DeviceProof {
        let account = Some(self.id.clone());
        let session = Some(self.primary.id);
        let request = request(number);
        let nonce = nonce(&OTHER_KEY, REMOTE, self.remote.now()).to_vec();
        let auth_epoch = self.home_account().auth_epoch;
        let proof = DeviceProof { account, session, request, auth_epoch, nonce, signature: Signature([0; 64]) };
        let hash = request_hash::unlink(&self.id, target);
        let bytes = proof_bytes(&CLUSTER, request_hash::METHOD_UNLINK, &proof, &hash);
        DeviceProof { signature: signature(1, &bytes), ..proof }
    }

    /// Admits and applies a Suspend in the other region.
    fn suspend(&mut self, number: u64, target: &SessionId) -> Reply {
        let proof = self.proof(number, target);
        let command = suspend_command(&self.home_account(), target, &proof, self.home.now())
            .expect("the suspension is authorized");
        let submission = submission(Principal::Key(public_key(9)), command, proof);
        let invocation = authenticated(&self.remote, REMOTE, &submission).unwrap();
        self.remote.run(invocation)
    }

    /// The Unlink that the other region's leader forwards to the home region.
    fn forwarded_unlink(&self, of: &Suspension) -> Submission {
        let command = unlink(&self.id, of.session);
        submission(Principal::Cluster, command, of.unlink.as_ref().unwrap().proof(&self.id))
    }

    fn lift(&mut self, target: &SessionId, number: u64, has_ended: bool) {
        let account = self.id.clone();
        let session = *target;
        let request = request(number);
        self.remote.by_cluster(Command::Lift { account, session, request, has_ended }).unwrap();
    }

    fn suspended(&self) -> Vec<Suspension> {
        match self.remote.query(&Query::Suspensions(self.id.clone())) {
            Answer::Suspensions(all) => all,
            other => panic!("{other:?}"),
        }
    }

    fn notices(&self, after: u64) -> Vec<SuspensionNotice> {
        match self.remote.query(&Query::Revoked(after)) {
            Answer::Revoked { entries, .. } => {
                assert!(entries.iter().all(|(_, batch)| batch.sessions.is_empty()), "a suspension ends no session");
                entries.into_iter().flat_map(|(_, batch)| batch.notices).collect()
            }
            other => panic!("{other:?}"),
        }
    }

    fn tick_after(&mut self, ms: u64) -> Vec<SuspensionNotice> {
        let before = self.remote.index;
        self.remote.sleep(ms);
        self.remote.tick(1);
        self.notices(before)
    }
}

fn submission(principal: Principal, command: Command, proof: DeviceProof) -> Submission {
    let invocation = invocation(proof.request, principal, command);
    Submission { envelope: invocation, proof: Some(proof), possession: None, reference: None, propose_within_ms: 5_000 }
}

fn run_authentication(shard: &Shard, id: ShardId, submission: &Submission) -> Result<Invocation, CommitResult> {
    let key = if id == HOME { TICKET_KEY } else { OTHER_KEY };
    let keys = TicketKeys::new(Some(key.id()), [key]);
    let context = AuthenticationContext { cluster: &CLUSTER, shard: id, keys: &keys, now_ms: shard.now() };
    authenticate(&shard.memory, &context, submission).unwrap()
}

fn authenticated(shard: &Shard, id: ShardId, submission: &Submission) -> Result<Invocation, Rejection> {
    run_authentication(shard, id, submission).map_err(|refused| refused.reply.unwrap_err())
}

#[test]
fn suspension_denies_one_session_until_home_ends_it() {
    let mut world = World::new();
    let laptop = world.laptop.id;
    assert_eq!(world.suspend(50, &laptop), Ok(Outcome::Suspended { since_ms: 0 }));
    let all = world.suspended();
    assert_eq!(
        all.iter().map(|suspension| suspension.session).collect::<Vec<_>>(),
        [laptop],
        "only the named session is suspended"
    );
    assert_eq!(
        world.notices(0),
        [SuspensionNotice { session: laptop, since_ms: 0, until_ms: SUSPENSION_NOTICE_TTL_MS }]
    );

    // The home region accepts it although it cannot check the other region's nonce.
    let sent = world.forwarded_unlink(&all[0]);
    let invocation = authenticated(&world.home, HOME, &sent).unwrap();
    let tombstone = ended(&world.home.run(invocation));
    assert_eq!((tombstone.session.id, tombstone.reason), (laptop, EndReason::UserUnlinkedFromPrimary));
    assert_eq!(tombstone.command, request(50), "uses the primary's request id");
    let again = run_authentication(&world.home, HOME, &sent).unwrap_err();
    assert_eq!(ended(&again.reply), tombstone, "a repeat gets the stored reply");
    world.lift(&laptop, 50, true);
    assert_eq!(world.suspended()[0].unlink, None, "stays suspended while the revocation propagates");
    assert_eq!(world.tick_after(SUSPENSION_LINGERS_MS), [], "the home region publishes the revocation");
    assert_eq!((world.suspended(), world.remote.clock().suspended_accounts), (vec![], 0));
}

#[test]
fn foreign_nonce_is_accepted_only_for_forwarded_unlink() {
    let mut world = World::new();
    let laptop = world.laptop.id;
    world.suspend(50, &laptop).unwrap();
    let sent = world.forwarded_unlink(&world.suspended()[0]);
    let authenticate_home = |submission: &Submission| authenticated(&world.home, HOME, submission);
    let mut by_device = sent.clone();
    by_device.envelope.principal = Principal::Key(public_key(1));
    assert!(matches!(authenticate_home(&by_device), Err(Rejection::NonceStale { .. })));
    let mut another = sent.clone();
    another.envelope.command = unlink(&world.id, world.tablet.id);
    assert_eq!(authenticate_home(&another), Err(Rejection::ProofInvalid), "it names another session");
    let mut forged = sent;
    forged.proof.as_mut().unwrap().signature.0[5] ^= 1;
    assert_eq!(authenticate_home(&forged), Err(Rejection::ProofInvalid));
}

#[test]
fn suspended_session_cannot_void_its_unlink() {
    let mut world = World::new();
    let laptop = world.laptop.clone();
    world.suspend(50, &laptop.id).unwrap();
    let sent = world.forwarded_unlink(&world.suspended()[0]);
    let Account { auth_epoch, set_version, .. } = world.home_account();
    let thief = Principal::Session { session: laptop.id, key: laptop.device_key, auth_epoch };
    let others = Command::UnlinkOthers { account: world.id.clone(), keep: laptop.id, set_version };
    world.home.submit(thief, others).unwrap();
    assert!(world.home_account().auth_epoch > auth_epoch);

    let invocation = authenticated(&world.home, HOME, &sent).unwrap();
    assert_eq!(ended(&world.home.run(invocation)).session.id, laptop.id);
}

#[test]
fn rejected_unlink_lifts_the_suspension() {
    let mut world = World::new();
    let laptop = world.laptop.id;
    world.suspend(50, &laptop).unwrap();
    let sent = world.forwarded_unlink(&world.suspended()[0]);
    world.home.by_operator(Command::Revoke { account: world.id.clone(), session: world.primary.id }).unwrap();
    let invocation = authenticated(&world.home, HOME, &sent).unwrap();
    assert!(matches!(world.home.run(invocation), Err(Rejection::SessionEnded(_))));
    let before = world.remote.index;
    world.lift(&laptop, 49, false);
    assert_eq!(world.suspended().len(), 1, "Lift named a different request");
    world.lift(&laptop, 50, false);
    assert_eq!((world.suspended(), world.remote.clock().suspended_accounts), (vec![], 0));
    assert_eq!(world.notices(before), [SuspensionNotice { session: laptop, since_ms: 0, until_ms: 0 }]);
    assert!(world.home_account().sessions.iter().any(|session| session.id == laptop));
}

#[test]
fn suspension_needs_a_valid_unlink_by_the_primary() {
    let mut world = World::new();
    let laptop = world.laptop.id;
    let primary = world.primary.id;
    let now_ms = world.home.now();
    let known = world.home_account();
    let proof = world.proof(50, &laptop);
    let of_primary = world.proof(51, &primary);
    let is_authorized = |account: &Account, target: &SessionId, proof: &DeviceProof| {
        suspend_command(account, target, proof, now_ms).is_some()
    };
    assert!(is_authorized(&known, &laptop, &proof));
    assert!(
        is_authorized(&known, &laptop, &DeviceProof { auth_epoch: known.auth_epoch + 1, ..proof.clone() }),
        "a newer epoch may be current"
    );
    let later = Account { auth_epoch: known.auth_epoch + 1, ..known.clone() };
    assert!(!is_authorized(&later, &laptop, &proof), "an older epoch is void");
    assert!(!is_authorized(&Account { locked_at_ms: Some(1), ..known.clone() }, &laptop, &proof));
    assert!(!is_authorized(&known, &primary, &of_primary), "the primary cannot be suspended");
    assert!(!is_authorized(&known, &unknown_session(9), &proof), "unknown session");
    assert!(
        !is_authorized(&known, &laptop, &DeviceProof { session: Some(world.tablet.id), ..proof.clone() }),
        "signed by a sibling"
    );
    assert!(!is_authorized(&known, &laptop, &DeviceProof { session: Some(laptop), ..proof.clone() }), "itself");
    assert!(!is_authorized(&known, &laptop, &DeviceProof { account: Some(account(2)), ..proof.clone() }));
    assert!(!is_authorized(&known, &laptop, &DeviceProof { session: None, ..proof.clone() }));

    // The stored unlink must be what was signed, with the primary's known key.
    let command = suspend_command(&known, &laptop, &proof, now_ms).unwrap();
    let Command::Suspend { account, session, key, unlink } = command.clone() else { panic!("{command:?}") };
    let authenticate_remote = |command: Command, proof: &DeviceProof| {
        let submission = submission(Principal::Cluster, command, proof.clone());
        authenticated(&world.remote, REMOTE, &submission)
    };
    let other = |key, session, unlink| Command::Suspend { account: account.clone(), session, key, unlink };
    assert_eq!(
        authenticate_remote(other(public_key(2), session, unlink.clone()), &proof),
        Err(Rejection::ProofInvalid)
    );
    assert_eq!(authenticate_remote(other(key, world.tablet.id, unlink.clone()), &proof), Err(Rejection::ProofInvalid));
    let unsigned = SignedUnlink { auth_epoch: 9, ..unlink };
    assert_eq!(authenticate_remote(other(key, session, unsigned), &proof), Err(Rejection::ProofInvalid));
    assert!(authenticate_remote(command.clone(), &proof).is_ok());
    let stale = DeviceProof { nonce: nonce(&TICKET_KEY, HOME, 0).to_vec(), ..proof.clone() };
    let unlink = SignedUnlink::new(&stale).unwrap();
    assert_eq!(
        authenticate_remote(other(key, session, unlink), &stale),
        Err(Rejection::ProofInvalid),
        "the nonce is signed"
    );

    // The home region does not store suspensions.
    let by_primary = session_principal(&known, &world.primary);
    assert_eq!(world.home.submit(by_primary, command), Err(Rejection::InvalidRequest("home")));
}

#[test]
fn notice_is_renewed_daily_until_expiry() {
    let mut world = World::new();
    let laptop = world.laptop.id;
    world.suspend(50, &laptop).unwrap();
    assert_eq!(world.tick_after(SUSPENSION_NOTICE_INTERVAL_MS - 1), []);
    let days = SUSPENSION_MS_MAX / SUSPENSION_NOTICE_INTERVAL_MS;
    let mut until_ms = SUSPENSION_NOTICE_TTL_MS;
    for day in 1..days {
        let notices = world.tick_after(if day == 1 { 1 } else { SUSPENSION_NOTICE_INTERVAL_MS });
        assert!(world.remote.now() < until_ms, "notices must overlap");
        until_ms = world.remote.now() + SUSPENSION_NOTICE_TTL_MS;
        assert_eq!(notices, [SuspensionNotice { session: laptop, since_ms: 0, until_ms }], "day {day}");
    }
    let over = SuspensionNotice { session: laptop, since_ms: 0, until_ms: 0 };
    assert_eq!(world.tick_after(SUSPENSION_NOTICE_INTERVAL_MS), [over]);
    assert_eq!((world.suspended(), world.remote.clock().suspended_accounts), (vec![], 0));
}

#[test]
fn suspensions_are_bounded_and_latest_unlink_wins() {
    let mut world = World::new();
    let id = world.id.clone();
    let primary = world.primary.clone();
    let by = |auth_epoch| Principal::Session { session: primary.id, key: public_key(1), auth_epoch };
    let suspend = |n: usize, auth_epoch| {
        let unlink = SignedUnlink {
            signer: primary.id,
            request: request(1_000 * auth_epoch + n as u64),
            auth_epoch,
            nonce: vec![],
            signature: Signature([1; 64]),
        };
        let session = unknown_session(u8::try_from(n).unwrap());
        Command::Suspend { account: id.clone(), session, key: public_key(1), unlink }
    };
    for n in 0..SUSPENSIONS_MAX {
        world.remote.submit(by(1), suspend(n, 1)).unwrap();
    }
    assert_eq!(world.remote.submit(by(1), suspend(200, 1)), Err(Rejection::InvalidRequest("limit")));
    assert!(world.remote.submit(by(1), suspend(3, 1)).is_ok(), "already suspended");
    for (auth_epoch, counts) in [(2, 2_003), (1, 2_003)] {
        world.remote.submit(by(auth_epoch), suspend(3, auth_epoch)).unwrap();
        assert_eq!(world.suspended()[3].unlink.as_ref().unwrap().request, request(counts));
    }
    // The primary may have rotated its key within the same epoch.
    let Command::Suspend { account, session, key, unlink } = suspend(3, 2) else { panic!("expected Suspend") };
    let unlink = SignedUnlink { request: request(77), ..unlink };
    world.remote.submit(by(2), Command::Suspend { account, session, key, unlink }).unwrap();
    assert_eq!(world.suspended()[3].unlink.as_ref().unwrap().request, request(77));
    world.lift(&unknown_session(3), 2_003, false);
    assert_eq!(world.suspended().len(), SUSPENSIONS_MAX, "the latest unlink is still pending");
    world.lift(&unknown_session(3), 77, true);
    assert!(world.remote.submit(by(1), suspend(200, 1)).is_ok(), "an ended session's entry is evicted");
    assert_eq!((world.suspended().len(), world.remote.clock().suspended_accounts), (SUSPENSIONS_MAX, 1));
}
