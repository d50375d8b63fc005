//! Gateway connections: a session has one at a time, and replacing it ends no session (I21).

use crate::support::*;
use kindred_core::command::{Command, Outcome, Proven, Reply};
use kindred_core::id::AccountId;
use kindred_core::incarnation::place;
use kindred_core::limits::LABEL_BYTES_MAX;
use kindred_core::model::{Connection, EndReason, Rejection, Session};

struct Home {
    shard: Shard,
    id: AccountId,
    phone: Session,
    laptop: Session,
}

impl Home {
    fn new() -> Self {
        let mut shard = Shard::default();
        let (id, phone) = shard.registered(1);
        let laptop = shard.linked(&id, &phone, 2);
        Self { shard, id, phone, laptop }
    }

    fn by(&mut self, proven: Proven, gateway: &str, continues: u64) -> Reply {
        let (account, session) = (self.id.clone(), self.laptop.id);
        self.shard.ask(proven, Command::Connect { account, session, gateway: gateway.into(), continues })
    }

    /// Connects the laptop and returns the connection's number and gateway.
    fn connect(&mut self, gateway: &str, continues: u64) -> Result<(u64, String), Rejection> {
        match self.by(Proven::Token(self.laptop.id), gateway, continues)? {
            Outcome::Session(session) => {
                let Connection { number, gateway, .. } = session.connection.expect("a connection");
                Ok((number, gateway))
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn whoever_asks_for_a_connection_takes_it_over_and_nobody_is_ended() {
    let mut home = Home::new();
    let before = home.shard.account(&home.id);
    assert_eq!(home.connect("east", 0), Ok((1, "east".into())));
    assert_eq!(home.connect("west", 0), Ok((2, "west".into())));
    assert_eq!(home.connect("west", 0), Ok((3, "west".into())), "a second connection at the same gateway gets a new number");
    let after = home.shard.account(&home.id);
    assert_eq!((after.set_version, after.set_digest), (before.set_version, before.set_digest));
    assert_eq!(after.sessions[0], home.phone, "a sibling is untouched");
    assert_eq!(after.sessions[1].connection_number(), 3);
}

#[test]
fn whoever_comes_back_by_itself_goes_on_wherever_it_is_also_if_an_answer_was_lost() {
    let mut home = Home::new();
    assert_eq!(home.connect("east", 0), Ok((1, "east".into())));
    assert_eq!(home.connect("east", 1), Ok((2, "east".into())), "reconnects to the same gateway");
    assert_eq!(home.connect("west", 2), Ok((3, "west".into())), "reconnects to another gateway");
    // The reply with number 3 was lost, so the device keeps resuming number 2 at different gateways.
    for (number, gateway) in [(4, "south"), (5, "south"), (6, "north")] {
        assert_eq!(home.connect(gateway, 2), Ok((number, gateway.into())));
    }
    assert_eq!(home.connect("north", 6), Ok((7, "north".into())));
    let Err(Rejection::ConnectionReplaced(by)) = home.connect("south", 2) else { panic!("expected ConnectionReplaced") };
    assert_eq!((by.number, by.gateway.as_str()), (7, "north"));
}

#[test]
fn two_copies_of_a_device_do_not_take_turns_not_even_at_one_gateway() {
    for (one, other) in [("east", "east"), ("east", "west")] {
        let mut home = Home::new();
        // Both copies start with connection 1, and each reconnects whenever it is displaced.
        home.connect(one, 0).unwrap();
        let mut known = [1, 1];
        let mut turns = 0;
        while let Ok((number, _)) = home.connect([one, other][turns % 2], known[turns % 2]) {
            known[turns % 2] = number;
            turns += 1;
            assert!(turns < 10, "the copies keep displacing each other");
        }
        assert_eq!(turns, 2, "{one} and {other}");
        assert_eq!(home.connect(one, 0), Ok((4, one.into())), "a new connection always takes over");
    }
}

#[test]
fn only_a_token_of_the_session_speaks_for_its_device() {
    let mut home = Home::new();
    let by_phone = proven(&home.shard.account(&home.id), &home.phone);
    for proven in [Proven::Token(home.phone.id), by_phone, Proven::Operator("ops".into()), Proven::Cluster] {
        assert_eq!(home.by(proven.clone(), "east", 0), Err(Rejection::ProofInvalid), "{proven:?}");
    }
    for gateway in ["".to_owned(), "g".repeat(65)] {
        assert_eq!(home.connect(&gateway, 0), Err(Rejection::InvalidRequest("gateway")));
    }
}

#[test]
fn a_locked_account_connects_nobody_and_a_session_that_has_ended_is_told_why() {
    let mut home = Home::new();
    let ops = || Proven::Operator("ops".into());
    let lock = |locked| Command::Lock { account: account(1), locked };
    home.shard.ask(ops(), lock(true)).unwrap();
    assert_eq!(home.connect("east", 0), Err(Rejection::AccountLocked));
    home.shard.ask(ops(), lock(false)).unwrap();
    home.connect("east", 0).unwrap();
    home.shard.ask(ops(), Command::Unlink { account: home.id.clone(), session: home.laptop.id }).unwrap();
    let Ok(Outcome::Ended(tombstone)) = home.by(Proven::Token(home.laptop.id), "east", 1) else {
        panic!("expected the tombstone")
    };
    assert_eq!((tombstone.reason, tombstone.session.connection_number()), (EndReason::AdminRevoked, 1));
}

#[test]
fn every_session_of_a_shard_has_a_place_of_its_own_in_the_status_lists() {
    let mut home = Home::new();
    let (_, stranger) = home.shard.registered(7);
    let tablet = home.shard.linked(&home.id.clone(), &home.phone.clone(), 3);
    let places = [&home.phone, &home.laptop, &stranger, &tablet].map(|session| session.status_index);
    assert_eq!(places, [1, 2, 3, 4]);
    let unlink = Command::Unlink { account: home.id.clone(), session: tablet.id };
    home.shard.ask(Proven::Operator("ops".into()), unlink).unwrap();
    assert_eq!(home.shard.linked(&home.id.clone(), &home.phone.clone(), 3).status_index, 5, "indexes are never reused");
}

#[test]
fn a_connection_that_a_recovery_has_lost_goes_on_and_one_that_was_replaced_before_does_not() {
    let (mut home, east) = (Home::new(), "e".repeat(LABEL_BYTES_MAX));
    (0..2).for_each(|_| _ = home.connect("west", 0).unwrap());
    assert!(home.connect(&east, 5).is_err(), "unknown connection without a recovery");
    home.shard.index = place(home.shard.index, 1);
    assert!(home.connect(&east, 1).is_err(), "replaced before the recovery");
    assert_eq!(home.connect(&east, 5), Ok((place(1, 1), east)));
}
