//! Queries return what commands have written.

use kindred_core::code::CodeState;
use kindred_core::limits::{CODE_TICKET_TTL_MS, CODES_KEPT_MS, SHARD_TIME_STEP_MS_MAX, SILENCE_MS};
use kindred_core::migration::account::{MoveStep, resolve_staged};
use kindred_core::model::{DirectoryEntry, DirectoryState};
use kindred_core::outcome::receipt_of;
use kindred_core::state_machine::query::SessionStatusSummary;

use crate::support::samples::Samples;
use crate::support::*;

#[test]
fn session_records_its_device() {
    let mut shard = Shard::default();
    let ann = account(1);
    let device = |platform: &str| Device { platform: platform.into(), ..Device::default() };
    let platforms =
        |shard: &Shard| shard.account(&ann).sessions.into_iter().map(|s| s.device.platform.clone()).collect::<Vec<_>>();
    let register = Command::Register {
        account: ann.clone(),
        claim: claim(1),
        home: REGION,
        device_key: key(1),
        device: device("ios"),
        login: Default::default(),
    };
    shard.submit(Principal::Key(key(1)), register).unwrap();
    let known = shard.account(&ann);
    let ticket = ticket_id(2, 1);
    let approval = approval(&known, &known.sessions[0], &ticket, 2);
    let link = Command::Link {
        ticket,
        device_key: key(2),
        device: device("web"),
        approval,
        approver_key: None,
        companions_max: None,
        session_lifetime_ms: 0,
    };
    let linked = receipt(&shard.by_cluster(link));
    assert_eq!(platforms(&shard), ["ios", "web"]);
    let Answer::Outcome(Some(outcome)) = shard.query(&Query::Outcome(ann.clone(), ticket)) else {
        panic!("no outcome")
    };
    assert_eq!(receipt_of(&outcome), Some(&linked));
}

#[test]
fn token_ends_only_its_own_session() {
    let Samples { mut shard, account: ann, laptop, .. } = Samples::new();
    let unlink = unlink(&ann.id, laptop.id);
    assert!(
        shard.submit(Principal::Token(ann.sessions[0].id), unlink.clone()).is_err(),
        "not even the primary's token"
    );
    assert_eq!(reason(&shard.submit(Principal::Token(laptop.id), unlink)), EndReason::SelfLogout);
}

#[test]
fn batch_query_returns_each_status() {
    let Samples { shard, account: ann, laptop, tablet, .. } = Samples::new();
    let sessions = [laptop.id, tablet.session.id, unknown_session(1)].map(|session| (ann.id.clone(), session));
    let expected = [
        SessionStatusSummary::Active { connection: 0 },
        SessionStatusSummary::Ended(Box::new(tablet)),
        SessionStatusSummary::Unknown,
    ];
    assert_eq!(
        shard.query(&Query::Sessions(sessions.into())),
        Answer::Sessions(expected.map(|summary| (summary, Some(4))).into())
    );
}

#[test]
fn idle_clock_stops_without_activity() {
    let mut shard = Shard::default();
    shard.entry(1_000, Vec::new());
    assert_eq!(shard.clock().idle_ms, 1_000);
    shard.sleep(SILENCE_MS);
    shard.entry(1_000, Vec::new());
    assert_eq!(shard.clock().idle_ms, SILENCE_MS);
}

#[test]
fn code_retention_restarts_only_on_change() {
    let mut shard = Samples::new().shard;
    let ann = || account(1);
    let [first, second] = [1, 2].map(|n| ticket_id(7, n));
    let attach = |ticket| Command::AttachCode { account: ann(), ticket, requester: Default::default(), lookup: None };
    let hold = |ticket| Command::HoldCode { account: ann(), ticket };
    let detach = |ticket| Command::DetachCode { account: ann(), ticket };
    let steps = [
        (1, attach(first), true, CodeState::Waiting),
        (1, hold(second), false, CodeState::Waiting),
        (1, hold(first), true, CodeState::Held),
        (CODE_TICKET_TTL_MS - 2, attach(second), true, CodeState::Waiting),
        (1, detach(second), true, CodeState::Over),
        (1, detach(second), false, CodeState::Over),
        (1, detach(first), false, CodeState::Over),
    ];
    let mut changed_ms = 0;
    for (later_ms, command, is_change, state) in steps {
        shard.sleep(later_ms);
        shard.by_cluster(command.clone()).unwrap();
        changed_ms = if is_change { shard.now() } else { changed_ms };
        assert_eq!(shard.due(&Timer::CodesRemoval(ann())), [changed_ms + CODES_KEPT_MS], "{command:?}");
        assert!(
            matches!(shard.query(&Query::Code(ann())), Answer::Code(Some(code)) if code.state == state),
            "{command:?}"
        );
    }
    shard.by_operator(Command::Delete { account: ann(), set_version: 4 }).unwrap();
    assert_eq!(
        shard.count(|key| matches!(key, Key::Codes(_))),
        0,
        "codes contain requester details and must be deleted"
    );
}

#[test]
fn directory_entry_resolves_staged_payload() {
    let mut shard = Shard::default();
    let ann = || account(1);
    shard.by_cluster(Command::Claim { account: ann(), claim: claim(1), home: REGION }).unwrap();
    let Answer::Directory(Some(entry)) = shard.query(&Query::Directory(ann())) else { panic!("no entry") };
    let at = |home, home_epoch| {
        resolve_staged(
            &ann(),
            5,
            REGION,
            &DirectoryEntry { home, state: DirectoryState::Home { home_epoch }, ..entry.clone() },
        )
    };
    let discard = || Some(MoveStep::DiscardStaged { account: ann(), home_epoch: 5 });
    assert_eq!([at(REGION, 4), at(REGION, 6), at(OTHER_REGION, 5)], [None, discard(), discard()]);
    assert_eq!(at(REGION, 5), Some(MoveStep::Activate { account: ann(), home_epoch: 5 }));
}

#[test]
fn touch_skips_a_migrating_account() {
    for (to, is_changed) in [(REGION, true), (OTHER_REGION, false)] {
        let Samples { mut shard, account: ann, laptop, .. } = Samples::new();
        for _ in 0..25 {
            shard.by_cluster(Command::Touch { seen: vec![(ann.id.clone(), ann.sessions[0].id)] }).unwrap();
            shard.sleep(HOUR_MS);
        }
        shard.by_operator(Command::MoveHome { account: ann.id.clone(), to }).unwrap();
        shard.by_cluster(Command::Touch { seen: vec![(ann.id.clone(), laptop.id)] }).unwrap();
        assert_eq!(shard.account(&ann.id).sessions[1].activity.seen_wall_ms > laptop.activity.seen_wall_ms, is_changed);
    }
}

#[test]
fn shard_time_step_is_capped() {
    let mut shard = Shard::default();
    for (elapsed_ms, expected_ms) in [(0, 0), (700, 700), (u64::MAX, 700 + SHARD_TIME_STEP_MS_MAX)] {
        shard.entry(elapsed_ms, Vec::new());
        assert_eq!(shard.now(), expected_ms);
    }
}
