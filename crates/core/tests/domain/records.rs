//! Queries return what commands have written.

use kindred_core::code::Standing;
use kindred_core::command::{Answer, Brief, Command, Proven, Query, receipt_of};
use kindred_core::limits::{CODE_TICKET_TTL_MS, CODES_KEPT_MS, SILENCE_MS};
use kindred_core::model::{Device, DirectoryEntry, DirectoryState, EndReason};
use kindred_core::moving::{MoveStep, decided};
use kindred_core::state::{Key, Timer};

use crate::support::samples::Samples;
use crate::support::*;

#[test]
fn a_session_shows_the_device_that_it_came_with() {
    let (mut shard, ann) = (Shard::default(), account(1));
    let device = |platform: &str| Device { platform: platform.into(), ..Device::default() };
    let platforms =
        |shard: &Shard| shard.account(&ann).sessions.into_iter().map(|s| s.device.platform).collect::<Vec<_>>();
    let register = Command::Register {
        account: ann.clone(),
        claim: claim(1),
        home: REGION,
        device_key: key(1),
        device: device("ios"),
    };
    shard.ask(Proven::Key(key(1)), register).unwrap();
    let (known, ticket) = (shard.account(&ann), ticket_id(2, 1));
    let approval = approval(&known, &known.sessions[0], &ticket, 2);
    let link = Command::Link { ticket, device_key: key(2), device: device("web"), approval, approver_key: None };
    let linked = receipt(&shard.by_cluster(link));
    assert_eq!(platforms(&shard), ["ios", "web"]);
    let Answer::Outcome(Some(outcome)) = shard.says(&Query::Outcome(ann.clone(), ticket)) else { panic!("no outcome") };
    assert_eq!(receipt_of(&outcome), Some(&linked));
}

#[test]
fn a_token_ends_its_own_session_and_no_other() {
    let Samples { mut shard, account: ann, laptop, .. } = Samples::new();
    let unlink = Command::Unlink { account: ann.id.clone(), session: laptop.id };
    assert!(shard.ask(Proven::Token(ann.sessions[0].id), unlink.clone()).is_err(), "not even the primary's token");
    assert_eq!(reason(&shard.ask(Proven::Token(laptop.id), unlink)), EndReason::SelfLogout);
}

#[test]
fn many_sessions_at_once_are_told_apart() {
    let Samples { shard, account: ann, laptop, tablet, .. } = Samples::new();
    let asked = [laptop.id, tablet.session.id, nobody(1)].map(|session| (ann.id.clone(), session));
    let told = [Brief::Active { connection: 0 }, Brief::Ended(Box::new(tablet)), Brief::Unknown];
    assert_eq!(shard.says(&Query::Sessions(asked.into())), Answer::Sessions(told.map(|brief| (brief, Some(4))).into()));
}

#[test]
fn the_idle_clock_runs_with_entries_for_as_long_as_anybody_was_heard_of() {
    let mut shard = Shard::default();
    shard.entry(1_000, Vec::new());
    assert_eq!(shard.clock().idle_ms, 1_000);
    shard.sleep(SILENCE_MS);
    shard.entry(1_000, Vec::new());
    assert_eq!(shard.clock().idle_ms, SILENCE_MS);
}

#[test]
fn codes_are_kept_from_their_last_change_on_and_a_repeat_is_none() {
    let (mut shard, ann) = (Samples::new().shard, || account(1));
    let [first, second] = [1, 2].map(|n| ticket_id(7, n));
    let attach = |ticket| Command::AttachCode { account: ann(), ticket, requester: Default::default() };
    let hold = |ticket| Command::HoldCode { account: ann(), ticket };
    let detach = |ticket| Command::DetachCode { account: ann(), ticket };
    let steps = [
        (1, attach(first), true, Standing::Waiting),
        (1, hold(second), false, Standing::Waiting),
        (1, hold(first), true, Standing::Held),
        (CODE_TICKET_TTL_MS - 2, attach(second), true, Standing::Waiting),
        (1, detach(second), true, Standing::Over),
        (1, detach(second), false, Standing::Over),
        (1, detach(first), false, Standing::Over),
    ];
    let mut changed_ms = 0;
    for (later_ms, command, is_change, standing) in steps {
        shard.sleep(later_ms);
        shard.by_cluster(command.clone()).unwrap();
        changed_ms = if is_change { shard.now() } else { changed_ms };
        assert_eq!(shard.due(&Timer::CodesRemoval(ann())), [changed_ms + CODES_KEPT_MS], "{command:?}");
        assert!(
            matches!(shard.says(&Query::Code(ann())), Answer::Code(Some(code)) if code.standing == standing),
            "{command:?}"
        );
    }
    shard.ask(Proven::Operator("ops".into()), Command::Delete { account: ann(), set_version: 4 }).unwrap();
    assert_eq!(shard.count(|key| matches!(key, Key::Codes(_))), 0, "codes contain requester details and must be deleted");
}

#[test]
fn the_directory_says_what_becomes_of_luggage() {
    let (mut shard, ann) = (Shard::default(), || account(1));
    shard.by_cluster(Command::Claim { account: ann(), claim: claim(1), home: REGION }).unwrap();
    let Answer::Directory(Some(entry)) = shard.says(&Query::Directory(ann())) else { panic!("no entry") };
    let at = |home, home_epoch| {
        decided(
            &ann(),
            5,
            REGION,
            &DirectoryEntry { home, state: DirectoryState::Home { home_epoch }, ..entry.clone() },
        )
    };
    let forget = || Some(MoveStep::Forget { account: ann(), home_epoch: 5 });
    assert_eq!([at(REGION, 4), at(REGION, 6), at(ABROAD, 5)], [None, forget(), forget()]);
    assert_eq!(at(REGION, 5), Some(MoveStep::Enter { account: ann(), home_epoch: 5 }));
}

#[test]
fn an_account_on_its_way_is_not_changed_by_who_is_seen() {
    for (to, is_changed) in [(REGION, true), (ABROAD, false)] {
        let Samples { mut shard, account: ann, laptop, .. } = Samples::new();
        for _ in 0..25 {
            shard.by_cluster(Command::Touch { seen: vec![(ann.id.clone(), ann.sessions[0].id)] }).unwrap();
            shard.sleep(HOUR_MS);
        }
        shard.ask(Proven::Operator("ops".into()), Command::MoveHome { account: ann.id.clone(), to }).unwrap();
        shard.by_cluster(Command::Touch { seen: vec![(ann.id.clone(), laptop.id)] }).unwrap();
        assert_eq!(shard.account(&ann.id).sessions[1].presence.seen_wall_ms > laptop.presence.seen_wall_ms, is_changed);
    }
}
