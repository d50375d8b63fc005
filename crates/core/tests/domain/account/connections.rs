//! Gateway connections: a session has one at a time, and replacing it ends no session (I21).

use crate::support::*;
use kindred_core::disaster_recovery::incarnation::with_incarnation;
use kindred_core::limits::LABEL_BYTES_MAX;
use kindred_core::model::Connection;

struct Fixture {
    shard: Shard,
    id: AccountId,
    primary: Session,
    laptop: Session,
}

impl Fixture {
    fn new() -> Self {
        let (mut shard, id, primary) = Shard::with_account();
        let laptop = shard.linked(&id, &primary, 2);
        Self { shard, id, primary, laptop }
    }

    fn connect_as(&mut self, principal: Principal, gateway: &str, continues: u64) -> Reply {
        let account = self.id.clone();
        let session = self.laptop.id;
        self.shard.submit(principal, Command::Connect { account, session, gateway: gateway.into(), continues })
    }

    /// Connects the laptop and returns the connection's number and gateway.
    fn connect(&mut self, gateway: &str, continues: u64) -> Result<(u64, String), Rejection> {
        match self.connect_as(Principal::Token(self.laptop.id), gateway, continues)? {
            Outcome::Session(session) => {
                let Connection { number, gateway, .. } = session.connection.expect("a connection");
                Ok((number, gateway))
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn new_connection_takes_over_without_ending_a_session() {
    let mut fixture = Fixture::new();
    let before = fixture.shard.account(&fixture.id);
    assert_eq!(fixture.connect("east", 0), Ok((1, "east".into())));
    assert_eq!(fixture.connect("west", 0), Ok((2, "west".into())));
    assert_eq!(
        fixture.connect("west", 0),
        Ok((3, "west".into())),
        "a second connection at the same gateway gets a new number"
    );
    let after = fixture.shard.account(&fixture.id);
    assert_eq!((after.set_version, after.set_digest), (before.set_version, before.set_digest));
    assert_eq!(after.sessions[0], fixture.primary, "a sibling is untouched");
    assert_eq!(after.sessions[1].connection_number(), 3);
}

#[test]
fn connection_resumes_even_after_a_lost_reply() {
    let mut fixture = Fixture::new();
    assert_eq!(fixture.connect("east", 0), Ok((1, "east".into())));
    assert_eq!(fixture.connect("east", 1), Ok((2, "east".into())), "reconnects to the same gateway");
    assert_eq!(fixture.connect("west", 2), Ok((3, "west".into())), "reconnects to another gateway");
    // The reply with number 3 was lost, so the device keeps resuming number 2 at different gateways.
    for (number, gateway) in [(4, "south"), (5, "south"), (6, "north")] {
        assert_eq!(fixture.connect(gateway, 2), Ok((number, gateway.into())));
    }
    assert_eq!(fixture.connect("north", 6), Ok((7, "north".into())));
    let Err(Rejection::ConnectionReplaced(by)) = fixture.connect("south", 2) else {
        panic!("expected ConnectionReplaced")
    };
    assert_eq!((by.number, by.gateway.as_str()), (7, "north"));
}

#[test]
fn cloned_device_cannot_keep_resuming() {
    for (one, other) in [("east", "east"), ("east", "west")] {
        let mut fixture = Fixture::new();
        // Both copies start with connection 1, and each reconnects whenever it is displaced.
        fixture.connect(one, 0).unwrap();
        let mut known = [1, 1];
        let mut turns = 0;
        while let Ok((number, _)) = fixture.connect([one, other][turns % 2], known[turns % 2]) {
            known[turns % 2] = number;
            turns += 1;
            assert!(turns < 10, "the copies keep displacing each other");
        }
        assert_eq!(turns, 2, "{one} and {other}");
        assert_eq!(fixture.connect(one, 0), Ok((4, one.into())), "a new connection always takes over");
    }
}

#[test]
fn connect_needs_the_sessions_token() {
    let mut fixture = Fixture::new();
    let by_primary = fixture.shard.principal(&fixture.id, &fixture.primary);
    for principal in [Principal::Token(fixture.primary.id), by_primary, operator(), Principal::Cluster] {
        assert_eq!(fixture.connect_as(principal.clone(), "east", 0), Err(Rejection::ProofInvalid), "{principal:?}");
    }
    for gateway in ["".to_owned(), "g".repeat(65)] {
        assert_eq!(fixture.connect(&gateway, 0), Err(Rejection::InvalidRequest("gateway")));
    }
}

#[test]
fn locked_or_ended_session_cannot_connect() {
    let mut fixture = Fixture::new();
    let lock = |locked| Command::Lock { account: account(1), locked };
    fixture.shard.by_operator(lock(true)).unwrap();
    assert_eq!(fixture.connect("east", 0), Err(Rejection::AccountLocked));
    fixture.shard.by_operator(lock(false)).unwrap();
    fixture.connect("east", 0).unwrap();
    fixture.shard.by_operator(unlink(&fixture.id, fixture.laptop.id)).unwrap();
    let Ok(Outcome::Ended(tombstone)) = fixture.connect_as(Principal::Token(fixture.laptop.id), "east", 1) else {
        panic!("expected the tombstone")
    };
    assert_eq!((tombstone.reason, tombstone.session.connection_number()), (EndReason::AdminRevoked, 1));
}

#[test]
fn status_indexes_are_unique_per_shard() {
    let mut fixture = Fixture::new();
    let (_, stranger) = fixture.shard.registered(7);
    let tablet = fixture.shard.linked(&fixture.id, &fixture.primary, 3);
    let indexes = [&fixture.primary, &fixture.laptop, &stranger, &tablet].map(|session| session.status_index);
    assert_eq!(indexes, [1, 2, 3, 4]);
    let unlink = unlink(&fixture.id, tablet.id);
    fixture.shard.by_operator(unlink).unwrap();
    assert_eq!(fixture.shard.linked(&fixture.id, &fixture.primary, 3).status_index, 5, "indexes are never reused");
}

#[test]
fn connection_lost_in_recovery_resumes() {
    let mut fixture = Fixture::new();
    let east = "e".repeat(LABEL_BYTES_MAX);
    (0..2).for_each(|_| _ = fixture.connect("west", 0).unwrap());
    assert!(fixture.connect(&east, 5).is_err(), "unknown connection without a recovery");
    fixture.shard.index = with_incarnation(fixture.shard.index, 1);
    assert!(fixture.connect(&east, 1).is_err(), "replaced before the recovery");
    assert_eq!(fixture.connect(&east, 5), Ok((with_incarnation(1, 1), east)));
}
