//! While the home region is unreachable, another region stores the primary's unlink and denies the session (I23).

use crate::support::*;
use ed25519_dalek::{Signer as _, SigningKey};
use kindred_core::admit::{Gate, admit};
use kindred_core::arguments;
use kindred_core::canonical::{DeviceProof, TicketKey, proof_bytes};
use kindred_core::command::{Answer, Command, Committed, Envelope, Outcome, Proven, Query, Reply, Submission};
use kindred_core::id::{AccountId, ClusterId, DeviceKey, SessionId, ShardId, Signature};
use kindred_core::limits::{
    SUSPENSION_LINGERS_MS, SUSPENSION_MS_MAX, SUSPENSION_TOLD_EVERY_MS, SUSPENSION_TOLD_FOR_MS, SUSPENSIONS_MAX,
};
use kindred_core::model::{Account, EndReason, Rejection, Session};
use kindred_core::nonce::nonce;
use kindred_core::query::answer;
use kindred_core::suspension::{Notice, SignedUnlink, Suspension, held};
use kindred_core::ticket_keys::TicketKeys;

const CLUSTER: ClusterId = ClusterId([0xC1; 16]);
const HOME: ShardId = ShardId(100);
const ELSEWHERE: ShardId = ShardId(200);
/// Each region has its own key.
const OTHER_KEY: TicketKey = TicketKey([0x55; 32]);

fn signing(n: u8) -> SigningKey {
    SigningKey::from_bytes(&[n; 32])
}

fn public(n: u8) -> DeviceKey {
    DeviceKey(signing(n).verifying_key().to_bytes())
}

/// An account with a primary (key 1) and two companions, and an empty shard in another region.
struct World {
    home: Shard,
    elsewhere: Shard,
    id: AccountId,
    phone: Session,
    laptop: Session,
    tablet: Session,
}

impl World {
    fn new() -> Self {
        let mut home = Shard::default();
        let id = account(1);
        home.ask(Proven::Key(public(1)), register(&id, public(1))).unwrap();
        let phone = home.account(&id).sessions[0].clone();
        let [laptop, tablet] = [10, 11].map(|n| home.linked(&id, &phone, n));
        home.grow_up();
        Self { home, elsewhere: Shard::default(), id, phone, laptop, tablet }
    }

    fn known(&self) -> Account {
        self.home.account(&self.id)
    }

    /// The primary's proof for unlinking `target`, with a nonce of the other region.
    fn proof(&self, number: u64, target: &SessionId) -> DeviceProof {
        let (account, session, request) = (Some(self.id.clone()), Some(self.phone.id), request(number));
        let nonce = nonce(&OTHER_KEY, ELSEWHERE, self.elsewhere.now()).to_vec();
        let auth_epoch = self.known().auth_epoch;
        let proof = DeviceProof { account, session, request, auth_epoch, nonce, signature: Signature([0; 64]) };
        let hash = arguments::unlink(&self.id, target);
        let bytes = proof_bytes(&CLUSTER, arguments::METHOD_UNLINK, &proof, &hash);
        DeviceProof { signature: Signature(signing(1).sign(&bytes).to_bytes()), ..proof }
    }

    /// Admits and applies a Suspend in the other region.
    fn suspend(&mut self, number: u64, target: &SessionId) -> Reply {
        let proof = self.proof(number, target);
        let command = held(&self.known(), target, &proof, self.home.now()).expect("the suspension is authorized");
        let submission = submission(Proven::Key(public(9)), command, proof);
        let envelope = admitted(&self.elsewhere, (ELSEWHERE, &OTHER_KEY), &submission).unwrap();
        self.elsewhere.run(envelope)
    }

    /// The Unlink that the other region's leader forwards to the home region.
    fn sent_home(&self, of: &Suspension) -> Submission {
        let command = Command::Unlink { account: self.id.clone(), session: of.session };
        submission(Proven::Cluster, command, of.unlink.as_ref().unwrap().proof(&self.id))
    }

    fn lift(&mut self, target: &SessionId, number: u64, has_ended: bool) {
        let (account, session, request) = (self.id.clone(), *target, request(number));
        self.elsewhere.by_cluster(Command::Lift { account, session, request, has_ended }).unwrap();
    }

    fn suspended(&self) -> Vec<Suspension> {
        let query = Query::Suspensions(self.id.clone());
        match answer(&self.elsewhere.memory, &TICKET_KEYS, self.elsewhere.now(), &query).unwrap() {
            Answer::Suspensions(all) => all,
            other => panic!("{other:?}"),
        }
    }

    /// Suspension notices after this log index.
    fn notices(&self, after: u64) -> Vec<Notice> {
        match answer(&self.elsewhere.memory, &TICKET_KEYS, self.elsewhere.now(), &Query::Revoked(after)).unwrap() {
            Answer::Revoked { entries, .. } => {
                assert!(entries.iter().all(|(_, told)| told.sessions.is_empty()), "a suspension ends no session");
                entries.into_iter().flat_map(|(_, told)| told.notices).collect()
            }
            other => panic!("{other:?}"),
        }
    }

    fn tick_after(&mut self, ms: u64) -> Vec<Notice> {
        let before = self.elsewhere.index;
        self.elsewhere.sleep(ms);
        self.elsewhere.by_cluster(Command::Tick).unwrap();
        self.notices(before)
    }
}

fn submission(proven: Proven, command: Command, proof: DeviceProof) -> Submission {
    let envelope = envelope(proof.request, proven, command);
    Submission { envelope, proof: Some(proof), possession: None, reference: None, propose_within_ms: 5_000 }
}

fn at_the_door(
    shard: &Shard,
    (id, key): (ShardId, &TicketKey),
    submission: &Submission,
) -> Result<Envelope, Committed> {
    let keys = TicketKeys::new(Some(key.id()), [key.clone()]);
    let gate = Gate { cluster: &CLUSTER, shard: id, keys: &keys, now_ms: shard.now() };
    admit(&shard.memory, &gate, submission).unwrap()
}

fn admitted(shard: &Shard, of: (ShardId, &TicketKey), submission: &Submission) -> Result<Envelope, Rejection> {
    at_the_door(shard, of, submission).map_err(|refused| refused.reply.unwrap_err())
}

#[test]
fn what_the_phone_has_signed_denies_one_session_elsewhere_and_ends_it_at_home() {
    let mut world = World::new();
    let laptop = world.laptop.id;
    assert_eq!(world.suspend(50, &laptop), Ok(Outcome::Suspended { since_ms: 0 }));
    let all = world.suspended();
    assert_eq!(all.iter().map(|held| held.session).collect::<Vec<_>>(), [laptop], "only the named session is suspended");
    assert_eq!(world.notices(0), [Notice { session: laptop, since_ms: 0, until_ms: SUSPENSION_TOLD_FOR_MS }]);

    // The home region accepts it although it cannot check the other region's nonce.
    let sent = world.sent_home(&all[0]);
    let envelope = admitted(&world.home, (HOME, &TICKET_KEY), &sent).unwrap();
    let tombstone = ended(&world.home.run(envelope));
    assert_eq!((tombstone.session.id, tombstone.reason), (laptop, EndReason::UserUnlinkedFromPrimary));
    assert_eq!(tombstone.command, request(50), "uses the primary's request id");
    let again = at_the_door(&world.home, (HOME, &TICKET_KEY), &sent).unwrap_err();
    assert_eq!(ended(&again.reply), tombstone, "a repeat gets the stored reply");
    world.lift(&laptop, 50, true);
    assert_eq!(world.suspended()[0].unlink, None, "stays suspended while the revocation propagates");
    assert_eq!(world.tick_after(SUSPENSION_LINGERS_MS), [], "the home region publishes the revocation");
    assert_eq!((world.suspended(), world.elsewhere.clock().suspending), (vec![], 0));
}

#[test]
fn only_the_clusters_own_nodes_bring_a_nonce_of_another_region_and_only_with_an_unlink() {
    let mut world = World::new();
    let laptop = world.laptop.id;
    world.suspend(50, &laptop).unwrap();
    let sent = world.sent_home(&world.suspended()[0]);
    let at_home = |submission: &Submission| admitted(&world.home, (HOME, &TICKET_KEY), submission);
    let mut by_device = sent.clone();
    by_device.envelope.proven = Proven::Key(public(1));
    assert!(matches!(at_home(&by_device), Err(Rejection::NonceStale { .. })));
    let mut another = sent.clone();
    another.envelope.command = Command::Unlink { account: world.id.clone(), session: world.tablet.id };
    assert_eq!(at_home(&another), Err(Rejection::ProofInvalid), "it names another session");
    let mut forged = sent;
    forged.proof.as_mut().unwrap().signature.0[5] ^= 1;
    assert_eq!(at_home(&forged), Err(Rejection::ProofInvalid));
}

#[test]
fn home_may_refuse_and_then_the_session_goes_on_everywhere() {
    let mut world = World::new();
    let laptop = world.laptop.id;
    world.suspend(50, &laptop).unwrap();
    let sent = world.sent_home(&world.suspended()[0]);
    for locked in [true, false] {
        let lock = Command::Lock { account: world.id.clone(), locked };
        world.home.ask(Proven::Operator("ops".into()), lock).unwrap();
    }
    let envelope = admitted(&world.home, (HOME, &TICKET_KEY), &sent).unwrap();
    assert!(matches!(world.home.run(envelope), Err(Rejection::EpochChanged { .. })));
    let before = world.elsewhere.index;
    world.lift(&laptop, 49, false);
    assert_eq!(world.suspended().len(), 1, "Lift named a different request");
    world.lift(&laptop, 50, false);
    assert_eq!((world.suspended(), world.elsewhere.clock().suspending), (vec![], 0));
    assert_eq!(world.notices(before), [Notice { session: laptop, since_ms: 0, until_ms: 0 }]);
    assert!(world.known().sessions.iter().any(|session| session.id == laptop));
}

#[test]
fn there_is_ground_for_it_only_where_the_primary_could_end_the_session_as_far_as_is_known() {
    let mut world = World::new();
    let (laptop, phone, now_ms) = (world.laptop.id, world.phone.id, world.home.now());
    let known = world.known();
    let (proof, of_phone) = (world.proof(50, &laptop), world.proof(51, &phone));
    let may =
        |account: &Account, target: &SessionId, proof: &DeviceProof| held(account, target, proof, now_ms).is_some();
    assert!(may(&known, &laptop, &proof));
    assert!(
        may(&known, &laptop, &DeviceProof { auth_epoch: known.auth_epoch + 1, ..proof.clone() }),
        "a newer epoch may be current"
    );
    let later = Account { auth_epoch: known.auth_epoch + 1, ..known.clone() };
    assert!(!may(&later, &laptop, &proof), "an older epoch is void");
    assert!(!may(&Account { locked_at_ms: Some(1), ..known.clone() }, &laptop, &proof));
    assert!(!may(&known, &phone, &of_phone), "the primary cannot be suspended");
    assert!(!may(&known, &nobody(9), &proof), "unknown session");
    assert!(!may(&known, &laptop, &DeviceProof { session: Some(world.tablet.id), ..proof.clone() }), "signed by a sibling");
    assert!(!may(&known, &laptop, &DeviceProof { session: Some(laptop), ..proof.clone() }), "itself");
    assert!(!may(&known, &laptop, &DeviceProof { account: Some(account(2)), ..proof.clone() }));
    assert!(!may(&known, &laptop, &DeviceProof { session: None, ..proof.clone() }));

    // The stored unlink must be what was signed, with the primary's known key.
    let command = held(&known, &laptop, &proof, now_ms).unwrap();
    let Command::Suspend { account, session, key, unlink } = command.clone() else { panic!("{command:?}") };
    let elsewhere = |command: Command, proof: &DeviceProof| {
        let submission = submission(Proven::Cluster, command, proof.clone());
        admitted(&world.elsewhere, (ELSEWHERE, &OTHER_KEY), &submission)
    };
    let other = |key, session, unlink| Command::Suspend { account: account.clone(), session, key, unlink };
    assert_eq!(elsewhere(other(public(2), session, unlink.clone()), &proof), Err(Rejection::ProofInvalid));
    assert_eq!(elsewhere(other(key, world.tablet.id, unlink.clone()), &proof), Err(Rejection::ProofInvalid));
    let unsigned = SignedUnlink { auth_epoch: 9, ..unlink };
    assert_eq!(elsewhere(other(key, session, unsigned), &proof), Err(Rejection::ProofInvalid));
    assert!(elsewhere(command.clone(), &proof).is_ok());
    let stale = DeviceProof { nonce: nonce(&TICKET_KEY, HOME, 0).to_vec(), ..proof.clone() };
    let unlink = SignedUnlink::new(&stale).unwrap();
    assert_eq!(elsewhere(other(key, session, unlink), &stale), Err(Rejection::ProofInvalid), "the nonce is signed");

    // The home region does not store suspensions.
    let by_phone = proven(&known, &world.phone);
    assert_eq!(world.home.ask(by_phone, command), Err(Rejection::InvalidRequest("home")));
}

#[test]
fn gateways_are_told_again_each_day_and_after_a_month_it_is_over() {
    let mut world = World::new();
    let laptop = world.laptop.id;
    world.suspend(50, &laptop).unwrap();
    assert_eq!(world.tick_after(SUSPENSION_TOLD_EVERY_MS - 1), []);
    let days = SUSPENSION_MS_MAX / SUSPENSION_TOLD_EVERY_MS;
    let mut until_ms = SUSPENSION_TOLD_FOR_MS;
    for day in 1..days {
        let notices = world.tick_after(if day == 1 { 1 } else { SUSPENSION_TOLD_EVERY_MS });
        assert!(world.elsewhere.now() < until_ms, "notices must overlap");
        until_ms = world.elsewhere.now() + SUSPENSION_TOLD_FOR_MS;
        assert_eq!(notices, [Notice { session: laptop, since_ms: 0, until_ms }], "day {day}");
    }
    let over = Notice { session: laptop, since_ms: 0, until_ms: 0 };
    assert_eq!(world.tick_after(SUSPENSION_TOLD_EVERY_MS), [over]);
    assert_eq!((world.suspended(), world.elsewhere.clock().suspending), (vec![], 0));
}

#[test]
fn an_account_has_as_many_as_companions_at_most_and_the_latest_epoch_counts() {
    let mut world = World::new();
    let (id, phone) = (world.id.clone(), world.phone.clone());
    let by = |auth_epoch| Proven::Session { session: phone.id, key: public(1), auth_epoch };
    let suspend = |n: usize, auth_epoch| {
        let unlink = SignedUnlink {
            by: phone.id,
            request: request(1_000 * auth_epoch + n as u64),
            auth_epoch,
            nonce: vec![],
            signature: Signature([1; 64]),
        };
        let session = nobody(u8::try_from(n).unwrap());
        Command::Suspend { account: id.clone(), session, key: public(1), unlink }
    };
    for n in 0..SUSPENSIONS_MAX {
        world.elsewhere.ask(by(1), suspend(n, 1)).unwrap();
    }
    assert_eq!(world.elsewhere.ask(by(1), suspend(200, 1)), Err(Rejection::InvalidRequest("limit")));
    assert!(world.elsewhere.ask(by(1), suspend(3, 1)).is_ok(), "already suspended");
    for (auth_epoch, counts) in [(2, 2_003), (1, 2_003)] {
        world.elsewhere.ask(by(auth_epoch), suspend(3, auth_epoch)).unwrap();
        assert_eq!(world.suspended()[3].unlink.as_ref().unwrap().request, request(counts));
    }
    // The primary may have rotated its key within the same epoch.
    let Command::Suspend { account, session, key, unlink } = suspend(3, 2) else { panic!("expected Suspend") };
    let unlink = SignedUnlink { request: request(77), ..unlink };
    world.elsewhere.ask(by(2), Command::Suspend { account, session, key, unlink }).unwrap();
    assert_eq!(world.suspended()[3].unlink.as_ref().unwrap().request, request(77));
    world.lift(&nobody(3), 2_003, false);
    assert_eq!(world.suspended().len(), SUSPENSIONS_MAX, "the latest unlink is still pending");
    world.lift(&nobody(3), 77, true);
    assert!(world.elsewhere.ask(by(1), suspend(200, 1)).is_ok(), "an ended session's entry is evicted");
    assert_eq!((world.suspended().len(), world.elsewhere.clock().suspending), (SUSPENSIONS_MAX, 1));
}
