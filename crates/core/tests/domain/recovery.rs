//! A shard after a lossy recovery: counters are not reused, and lost sessions and revocations are repaired (I24).

use crate::support::samples::{Samples, stub};
use crate::support::*;
use kindred_core::command::{Answer, Command, Outcome, Proven, Query, SessionStatus};
use kindred_core::id::{AccountId, SessionId};
use kindred_core::incarnation::{self, of, place};
use kindred_core::limits::{INCARNATION_NUMBERS, LABEL_BYTES_MAX, QUARANTINE_MS, REVOCATION_TTL_MS};
use kindred_core::model::{Account, Actor, ApprovalKind, EndReason, Rejection, Role, Session, Stub};
use kindred_core::moving::{Leaving, Moves};
use kindred_core::query::answer;
use kindred_core::recall::{Forgotten, Recall};
use kindred_core::region_keys::RegionKeys;
use kindred_core::state::{Key, Record, Timer};

/// A recovered shard that has a primary and a tablet, and the writes that it lost.
struct Story {
    shard: Shard,
    id: AccountId,
    phone: Session,
    tablet: Session,
    /// Linked in the lost log tail.
    laptop: Session,
    /// Revocations in the lost tail: the tablet, and a session that was both linked and ended there.
    ended: [Stub; 2],
}

impl Story {
    fn new() -> Self {
        let mut lost = Shard::default();
        let (id, phone) = lost.registered(1);
        let tablet = lost.linked(&id, &phone, 2);
        let then = lost.clone();
        let (laptop, guest) = (lost.linked(&id, &phone, 3), lost.linked(&id, &phone, 4));
        let ended = [&tablet, &guest].map(|session| {
            let by = proven(&lost.account(&id), &phone);
            let reply = lost.ask(by, Command::Unlink { account: id.clone(), session: session.id });
            Stub::from(&ended(&reply))
        });
        Self { shard: recovered(then), id, phone, tablet, laptop, ended }
    }

    fn recall(&mut self, recall: Recall) -> Outcome {
        self.shard.by_cluster(Command::Recall(recall)).unwrap()
    }

    fn live(&self) -> Vec<SessionId> {
        self.shard.account(&self.id).sessions.iter().map(|session| session.id).collect()
    }

    /// The session as its token describes it.
    fn forgotten(&self, session: &Session) -> Forgotten {
        Forgotten {
            account: self.id.clone(),
            session: session.id,
            device_key: session.device_key,
            key_generation: session.key_generation,
            platform: "web".into(),
            set_version: 3,
        }
    }

    fn readmit(&mut self, forgotten: Forgotten) -> Result<Outcome, Rejection> {
        self.shard.by_cluster(Command::Recall(Recall::Readmit(Box::new(forgotten))))
    }

    fn status(&self, session: SessionId) -> SessionStatus {
        let query = Query::Session(self.id.clone(), session);
        match answer(&self.shard.memory, &TICKET_KEYS, self.shard.now(), &query).unwrap() {
            Answer::Session { status, .. } => status,
            other => panic!("{other:?}"),
        }
    }
}

/// The shard after `kindred recover`.
fn recovered(then: Shard) -> Shard {
    let mut shard = then;
    let is_again = incarnation::is_recalling(&shard.clock());
    // The invariant checker's history does not apply across a recovery.
    shard.unwatched();
    shard.index = place(shard.index, of(shard.index) + 1);
    for record in shard.memory.records.values_mut() {
        match record {
            Record::Account(account) => *account = incarnation::account(account.clone(), is_again),
            Record::Shard(clock) => *clock = incarnation::shard(clock.clone()),
            _ => {}
        }
    }
    shard
}

#[test]
fn nothing_that_was_given_out_and_lost_is_given_out_again() {
    let mut story = Story::new();
    let account = story.shard.account(&story.id);
    assert_eq!(account.sessions, [story.phone.clone(), story.tablet.clone()], "sessions are unchanged");
    let epoch_of_before = Proven::Session { session: story.phone.id, key: story.phone.device_key, auth_epoch: 1 };
    assert!(account.auth_epoch >= INCARNATION_NUMBERS && account.set_version > INCARNATION_NUMBERS);
    let new = story.shard.linked(&story.id, &story.phone, 5);
    assert!(new.seq > story.laptop.seq + 1 && of(new.seq) == 1);
    let unlink = Command::Unlink { account: story.id.clone(), session: new.id };
    assert!(story.shard.ask(epoch_of_before, unlink.clone()).is_err(), "a proof from before the recovery is void");
    ended(&story.shard.ask(proven(&account, &story.phone), unlink));
    assert_eq!(story.live(), [story.phone.id, story.tablet.id]);
}

#[test]
fn a_session_that_was_forgotten_comes_back_once_under_its_own_id() {
    let mut story = Story::new();
    let (forgotten, laptop) = (story.forgotten(&story.laptop), story.laptop.id);
    let Ok(Outcome::Session(back)) = story.readmit(forgotten.clone()) else { panic!("not readmitted") };
    assert_eq!((back.id, back.device_key, back.role), (laptop, story.laptop.device_key, Role::Companion));
    assert!(back.seq > story.laptop.seq && back.quarantine_until_ms > story.shard.now(), "expected a new seq and quarantine");
    assert_eq!(story.live(), [story.phone.id, story.tablet.id, laptop]);
    assert_eq!(story.readmit(forgotten.clone()), Ok(Outcome::Session(back)), "readmission is idempotent");

    let by = proven(&story.shard.account(&story.id), &story.phone);
    let tombstone = ended(&story.shard.ask(by, Command::Unlink { account: story.id.clone(), session: laptop }));
    assert_eq!(story.readmit(forgotten), Ok(Outcome::Ended(Box::new(tombstone))), "the old token cannot revive an ended session");
}

#[test]
fn who_may_not_come_back_does_not() {
    let mut story = Story::new();
    let good = story.forgotten(&story.laptop);
    let refused = |story: &mut Story, forgotten| story.readmit(forgotten).unwrap_err();
    let recent = Forgotten { set_version: story.shard.account(&story.id).set_version, ..good.clone() };
    assert_eq!(refused(&mut story, recent), Rejection::SessionUnknown, "the token was issued after the recovery");
    let stolen = Forgotten { session: story.tablet.id, ..good.clone() };
    assert_eq!(refused(&mut story, stolen), Rejection::ProofInvalid, "a different key needs a later generation");
    let taken = Forgotten { device_key: story.tablet.device_key, ..good.clone() };
    let known = Rejection::DeviceKeyAlreadyLinked { session: story.tablet.id };
    assert_eq!(refused(&mut story, taken), known);
    let elsewhere = Forgotten { account: account(9), ..good.clone() };
    assert_eq!(refused(&mut story, elsewhere), Rejection::AccountNotFound);
    let by_itself = Command::Recall(Recall::Readmit(Box::new(good.clone())));
    assert_eq!(story.shard.ask(Proven::Key(key(3)), by_itself), Err(Rejection::CallerNotAllowed));

    (5..8).for_each(|n| drop(story.shard.link(&story.id.clone(), &story.phone.clone(), n, ApprovalKind::Link)));
    assert_eq!(refused(&mut story, good.clone()), Rejection::CompanionLimitReached { now: 4, max: 4 });
    story.shard.sleep(REVOCATION_TTL_MS);
    assert_eq!(refused(&mut story, good), Rejection::SessionUnknown, "the repair window has closed");
}

#[test]
fn whoever_signs_out_all_others_keeps_out_who_was_forgotten() {
    let mut story = Story::new();
    let laptop = story.forgotten(&story.laptop);
    // A second recovery does not prevent readmission.
    story.shard = recovered(story.shard.clone());
    assert!(matches!(story.readmit(laptop.clone()), Ok(Outcome::Session(_))));

    let mut story = Story::new();
    let account = story.shard.account(&story.id);
    let (keep, set_version) = (story.phone.id, account.set_version);
    let others = Command::UnlinkOthers { account: story.id.clone(), keep, set_version };
    story.shard.ask(proven(&account, &story.phone), others).unwrap();
    assert_eq!(story.live(), [story.phone.id]);
    assert_eq!(story.readmit(laptop.clone()), Err(Rejection::SessionUnknown), "UnlinkOthers also excludes lost sessions");
    story.shard = recovered(story.shard.clone());
    assert_eq!(story.readmit(laptop), Err(Rejection::SessionUnknown), "a second recovery does not undo that");
}

#[test]
fn an_account_that_was_registered_since_is_another_one() {
    let mut lost = Shard::default();
    lost.registered(2);
    let mut shard = recovered(lost.clone());
    let (id, phone) = lost.registered(1);
    let (again, _) = shard.registered(1);
    assert_eq!(again, id);
    let forgotten = Forgotten {
        account: id,
        session: phone.id,
        device_key: key(9),
        key_generation: 1,
        platform: "ios".into(),
        set_version: 1,
    };
    let readmit = Command::Recall(Recall::Readmit(Box::new(forgotten)));
    for mut shard in [shard.clone(), recovered(shard)] {
        assert_eq!(shard.by_cluster(readmit.clone()), Err(Rejection::SessionUnknown));
    }
}

#[test]
fn a_key_whose_rotation_was_forgotten_counts_again() {
    let mut story = Story::new();
    let rotated = Forgotten { device_key: key(20), key_generation: 2, ..story.forgotten(&story.tablet) };
    let Ok(Outcome::Session(back)) = story.readmit(rotated) else { panic!("rotation not restored") };
    assert_eq!((back.id, back.device_key, back.key_generation), (story.tablet.id, key(20), 2));
    assert_eq!(back.seq, story.tablet.seq);
}

#[test]
fn what_gateways_remember_stays_ended_and_is_told_last() {
    let mut story = Story::new();
    let [tablet, guest] = story.ended;
    let sessions = vec![(story.id.clone(), tablet.session)];
    let end = Recall::End { gateway: "edge-1".into(), sessions };
    story.recall(end.clone());
    assert_eq!(story.live().len(), 2, "Revoke needs a recorded revocation");

    story.recall(Recall::Note(vec![tablet, guest]));
    let came = Forgotten { session: guest.session, device_key: key(4), ..story.forgotten(&story.laptop) };
    // The status-list index predates the recovery and is reset.
    assert_eq!(story.readmit(came), Ok(Outcome::EndedBefore(Stub { status_index: 0, ..guest })));
    assert_eq!(story.shard.clock().last_revoked, 0, "nothing is published yet");
    story.recall(end.clone());
    let tombstone = story.shard.tombstone(&story.id, &tablet.session).unwrap();
    assert_eq!(tombstone.reason, EndReason::UserUnlinkedFromPrimary, "the original reason is kept");
    assert_eq!(tombstone.actor, Actor::Operator("recovery: edge-1".into()));
    assert_eq!(story.live(), [story.phone.id]);

    for _ in 0..2 {
        story.recall(Recall::Tell(vec![tablet.session, guest.session]));
        story.recall(end.clone());
    }
    let Answer::Revoked { entries, .. } =
        answer(&story.shard.memory, &TICKET_KEYS, story.shard.now(), &Query::Revoked(0)).unwrap()
    else {
        panic!("expected revocations")
    };
    let told: Vec<_> = entries.iter().flat_map(|(_, revoked)| &revoked.sessions).map(|stub| stub.session).collect();
    assert_eq!(told, [tablet.session, guest.session], "each is published once");
    assert!(matches!(story.status(guest.session), SessionStatus::Stub(stub) if stub.reason == guest.reason));

    story.shard.sleep(REVOCATION_TTL_MS);
    story.shard.by_cluster(Command::Tick).unwrap();
    assert_eq!(story.shard.count(|key| matches!(key, Key::Forgotten(_))), 0, "the record expires with the session's tokens");
}

#[test]
fn where_nothing_was_lost_nobody_can_say_that_somebody_had_ended() {
    let mut shard = Shard::default();
    let (id, phone) = shard.registered(1);
    let tablet = shard.linked(&id, &phone, 2);
    let (session, reason) = (tablet.id, EndReason::AdminRevoked);
    let said = Stub { session, seq: 2, reason, log_index: 1, status_index: 0 };
    for recall in [
        Recall::Note(vec![said]),
        Recall::End { gateway: "edge-1".into(), sessions: vec![(id.clone(), session)] },
        Recall::Tell(vec![session]),
    ] {
        shard.by_cluster(Command::Recall(recall)).unwrap();
    }
    assert_eq!(shard.account(&id).sessions.len(), 2);
}

#[test]
fn sessions_are_found_in_whichever_account_they_are() {
    let mut shard = Shard::default();
    let mut held: Vec<_> = (1..9).map(|n| shard.registered(n)).map(|(id, phone)| (id, phone.id)).collect();
    held.sort();
    let wanted = vec![held[5].1, nobody(77), held[2].1];
    let look = |after| answer(&shard.memory, &TICKET_KEYS, 0, &Query::Holders(after, wanted.clone())).unwrap();
    let Answer::Holders { held: found, last } = look(None) else { panic!("expected FindSessions") };
    assert_eq!((found, &last), (vec![held[2].clone(), held[5].clone()], &Some(held[7].0.clone())));
    assert_eq!(look(last), Answer::Holders { held: vec![], last: None });
}

fn incarnations(account: &Account) -> [u64; 4] {
    [account.set_version, account.next_session_seq, account.auth_epoch, account.record_version].map(of)
}

#[test]
fn every_counter_goes_on_behind_what_may_be_lost_and_a_move_is_over() {
    let samples = Samples::new();
    let leaving = Some(Leaving { to: ABROAD, home_epoch: 2, since_ms: 0, is_fenced: true, by: "ops".into() });
    let before = Account { moves: Moves { leaving: leaving.clone(), ..Moves::default() }, ..samples.account.clone() };
    let mut after = incarnation::account(before.clone(), false);
    assert_eq!((incarnations(&after), of(after.home_epoch), &after.moves.leaving), ([1; 4], 1, &None));
    let change = (Key::Change(account(1), 4), Record::Change(samples.change(4)));
    let luggage =
        incarnation::luggage(samples.luggage(vec![(Key::Account(account(1)), Record::Account(before)), change]), false);
    after.moves.leaving = leaving;
    assert_eq!(
        (of(luggage.home_epoch), luggage.records),
        (1, vec![(Key::Account(account(1)), Record::Account(after))])
    );
    assert_eq!(incarnation::region_keys(RegionKeys { version: 7, keys: Vec::new() }).version, place(7, 1));
    assert!(incarnation::shard(samples.shard.clock()).last_status_index > 1_000_000);
    assert_eq!([place(place(7, 1), 3), incarnation::begun(7, place(9, 3))], [3 << 40 | 7; 2]);
}

#[test]
fn an_import_after_a_recovery_is_not_mistaken_for_one_that_was_lost() {
    let (mut bundle, mut shard) = (Samples::new().bundle(), Shard::default());
    shard.index = place(0, 1);
    shard.unwatched();
    bundle.account.home = ABROAD;
    bundle.account.moves.leaving =
        Some(Leaving { to: REGION, home_epoch: 2, since_ms: 0, is_fenced: false, by: "ops".into() });
    let install = Command::Install { bundle: Box::new(bundle.clone()), claim: claim(1), home: REGION };
    shard.ask(Proven::Operator("ops".into()), install.clone()).unwrap();
    let ann = shard.account(&account(1));
    assert_eq!((incarnations(&ann), ann.past[0].version), ([1; 4], ann.record_version));
    assert_eq!((ann.home, ann.moves), (REGION, Moves::default()));
    assert_eq!(ann.sessions[1].presence.seen_wall_ms, bundle.account.sessions[1].presence.seen_wall_ms);
    let registered = recovered(Samples::new().shard).ask(Proven::Operator("ops".into()), install);
    assert_eq!(registered, Err(Rejection::AccountExists), "a device has registered under that claim");
}

#[test]
fn who_comes_back_is_what_its_token_says() {
    let mut story = Story::new();
    let laptop = story.forgotten(&story.laptop);
    let shown = |bytes| Forgotten { platform: "x".repeat(bytes), key_generation: 4, ..laptop.clone() };
    assert_eq!(story.readmit(shown(LABEL_BYTES_MAX + 1)), Err(Rejection::SessionUnknown));
    story.shard.sleep(HOUR_MS);
    let Ok(Outcome::Session(back)) = story.readmit(shown(LABEL_BYTES_MAX)) else { panic!("not readmitted") };
    assert_eq!((back.device.platform.len(), back.key_generation), (LABEL_BYTES_MAX, 4));
    assert_eq!(back.quarantine_until_ms, story.shard.now() + QUARANTINE_MS);
}

#[test]
fn only_ends_from_before_the_recovery_are_noted_and_for_as_long_as_tokens_last() {
    let mut story = Story::new();
    let (before, since) = (story.ended[0], Stub { log_index: story.shard.index, ..stub(9) });
    story.recall(Recall::Note(vec![before, since]));
    let due = [before, since].map(|stub| story.shard.due(&Timer::ForgottenRemoval(stub.session)));
    assert_eq!(due, [vec![story.shard.now() + REVOCATION_TTL_MS], vec![]]);
    story.recall(Recall::End { gateway: "g".repeat(LABEL_BYTES_MAX), sessions: vec![(account(1), before.session)] });
    let actor = story.shard.tombstone(&story.id, &before.session).unwrap().actor;
    assert!(matches!(actor, Actor::Operator(name) if name.len() == LABEL_BYTES_MAX));
}
