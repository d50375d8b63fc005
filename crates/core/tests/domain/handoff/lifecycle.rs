//! The states of a handoff, who may change them, and the removal of its record.

use kindred_core::handoff::{SESSION_ENDED, Stall, State};
use kindred_core::invariants::check_handoff_isolation;
use kindred_core::limits::*;
use kindred_core::state_machine::query::handoffs::Selector;
use proptest::prelude::*;

use super::*;

#[test]
fn progress_never_decreases_and_the_last_chunk_completes() {
    let mut world = World::begun();
    for (side, chunks, expected) in [
        (Side::Source, 4, (4, 0)),
        (Side::Source, 2, (4, 0)),
        // The source's progress may still be in another node's buffer.
        (Side::Companion, 6, (6, 6)),
        (Side::Companion, 1, (6, 6)),
        (Side::Source, u32::MAX, (CHUNKS, 6)),
    ] {
        assert_eq!(world.report(side, chunks), DONE);
        let handoff = world.handoff();
        assert_eq!((handoff.is_open(), (handoff.chunks_sent, handoff.chunks_acked)), (true, expected));
    }
    assert_eq!(world.report(Side::Companion, CHUNKS), DONE);
    let completed = world.handoff();
    let phone = world.phone.clone();
    let laptop = world.laptop.clone();
    assert_eq!(completed.state, State::Completed);

    world.shard.sleep(1);
    let late = [world.begin(&phone), world.step(&laptop, HandoffStep::Skip), world.step(&phone, fail_step(1))];
    assert_eq!((late, world.report(Side::Source, 1)), ([DONE; 3], DONE));
    assert_eq!(world.handoff(), completed);
}

#[test]
fn begin_replaces_only_own_stalled_or_ended_attempts() {
    let mut world = World::begun();
    let phone = world.phone.clone();
    let tablet = world.tablet.clone();
    let old = world.report_of(Side::Companion, CHUNKS);
    let begin = |world: &mut World, by: &Session| {
        assert_eq!(world.begin(by), DONE);
        (world.handoff().attempt, world.handoff().source.unwrap())
    };
    assert_eq!(begin(&mut world, &tablet), (1, phone.id), "the phone is still in time");
    assert_eq!(begin(&mut world, &phone), (2, phone.id));
    world.shard.sleep(HANDOFF_FIRST_HEARTBEAT_MS);
    assert_eq!(begin(&mut world, &tablet), (3, tablet.id), "the phone has stalled");
    assert_eq!(world.step(&tablet, fail_step(3)), DONE);
    assert_eq!(world.handoff().state, State::Failed { by: Side::Source, failure: "no space".into() });
    assert_eq!(begin(&mut world, &phone), (4, phone.id));
    world.shard.sleep(HANDOFF_TOTAL_MS);
    assert_eq!(begin(&mut world, &tablet), (5, tablet.id), "expired, although no Tick has run");

    let current = world.handoff();
    assert_eq!(
        [world.shard.by_cluster(Command::ReportHandoffs(vec![old])), world.step(&phone, fail_step(4))],
        [DONE; 2]
    );
    assert_eq!((world.timers(), world.handoff()), (vec![current.due_ms], current));
}

#[test]
fn retried_begin_starts_one_attempt() {
    let mut world = World::new();
    let by = world.shard.principal(&world.ann, &world.phone);
    let timeouts = [Timeouts::default(), Timeouts::default(), Timeouts { stall_ms: 5_000, ..Timeouts::default() }];
    let replies = timeouts.map(|timeouts| {
        let command = world.command(begin_step(timeouts));
        world.shard.run(invocation(request(1), by.clone(), command))
    });
    assert_eq!((replies, world.handoff().attempt), ([DONE, DONE, Err(Rejection::RequestIdReused)], 1));
}

#[test]
fn skip_is_final_with_or_without_an_attempt() {
    for (mut world, attempt) in [(World::new(), 0), (World::begun(), 1)] {
        let phone = world.phone.clone();
        let laptop = world.laptop.clone();
        assert_eq!([world.step(&laptop, HandoffStep::Skip), world.begin(&phone)], [DONE; 2]);
        let handoff = world.handoff();
        assert_eq!((handoff.state, handoff.attempt, handoff.source), (State::Skipped, attempt, Some(phone.id)));
    }
}

#[test]
fn wrong_callers_are_refused() {
    let mut world = World::begun();
    let before = world.handoff();
    let phone = world.phone.clone();
    let laptop = world.laptop.clone();
    let tablet = world.tablet.clone();
    let account = world.ann.clone();
    let report = world.report_of(Side::Companion, CHUNKS);
    let forbidden = [
        world.begin(&laptop),
        world.step(&phone, HandoffStep::Skip),
        world.step(&tablet, fail_step(1)),
        world.shard.by_operator(world.command(fail_step(1))),
        world.shard.by_operator(Command::ReportHandoffs(vec![report])),
    ];
    assert_eq!(forbidden, [const { Err(Rejection::CallerNotAllowed) }; 5]);
    let unknown = Command::Handoff { account, companion: unknown_session(9), step: begin_step(Timeouts::default()) };
    assert_eq!(world.shard.submit(world.shard.principal(&world.ann, &phone), unknown), Err(Rejection::SessionUnknown));
    world.shard.by_operator(Command::Lock { account: world.ann.clone(), locked: true }).unwrap();
    assert_eq!((world.begin(&phone), world.handoff()), (Err(Rejection::AccountLocked), before));
}

#[test]
fn fields_are_bounded() {
    let begin = |chunks, references, stall_ms| HandoffStep::Begin {
        manifest: Manifest { chunks, total_bytes: u64::MAX, references },
        timeouts: Timeouts { stall_ms, ..Timeouts::default() },
    };
    let fail = |bytes| HandoffStep::Fail { attempt: 1, failure: "x".repeat(bytes) };
    let mut world = World::new();
    for (step, invalid) in [
        (begin(HANDOFF_CHUNKS_MAX, vec![vec![0; 64]; HANDOFF_REFERENCES_MAX], HANDOFF_TIMEOUT_MS_MAX), None),
        (begin(1, vec![], HANDOFF_TIMEOUT_MS_MIN), None),
        (begin(0, vec![], 0), Some("manifest.chunks")),
        (begin(HANDOFF_CHUNKS_MAX + 1, vec![], 0), Some("manifest.chunks")),
        (begin(1, vec![vec![]; HANDOFF_REFERENCES_MAX + 1], 0), Some("manifest.references")),
        (begin(1, vec![vec![0; HANDOFF_REFERENCE_BYTES_MAX], vec![0]], 0), Some("manifest.references")),
        (begin(1, vec![], HANDOFF_TIMEOUT_MS_MIN - 1), Some("timeouts.stall_ms")),
        (begin(1, vec![], HANDOFF_TIMEOUT_MS_MAX + 1), Some("timeouts.stall_ms")),
        (fail(HANDOFF_FAILURE_BYTES_MAX), None),
        (fail(HANDOFF_FAILURE_BYTES_MAX + 1), Some("failure")),
    ] {
        assert_eq!(step.invalid_field(), invalid);
        assert_eq!(world.step(&world.phone.clone(), step).is_ok(), invalid.is_none());
    }
    let reports = vec![world.report_of(Side::Source, 0); HANDOFF_REPORTS_MAX + 1];
    assert_eq!(world.shard.by_cluster(Command::ReportHandoffs(reports)), Err(Rejection::InvalidRequest("command")));
}

#[test]
fn abandoned_handoff_expires_and_is_removed() {
    let mut world = World::begun();
    world.sleep_and_tick(HANDOFF_TOTAL_MS - 1);
    assert!(world.handoff().is_open());
    world.sleep_and_tick(1);
    let stall = Stall { owner: Side::Source, silent_ms: HANDOFF_TOTAL_MS };
    assert_eq!(world.handoff().state, State::Expired(Some(stall)), "I13");
    world.sleep_and_tick(HANDOFF_KEPT_MS - 1);
    assert!(world.stored().is_some());
    world.sleep_and_tick(1);
    assert_eq!((world.stored(), world.timers()), (None, vec![]));
}

#[test]
fn acknowledgement_after_the_deadline_does_not_complete() {
    let mut world = World::begun();
    world.shard.sleep(HANDOFF_TOTAL_MS);
    assert_eq!(world.report(Side::Companion, CHUNKS), DONE);
    assert!(matches!(world.handoff(), Handoff { state: State::Expired(_), chunks_acked: 0, .. }));
}

#[test]
fn handoff_fails_when_either_session_ends() {
    for (by, references) in [(Side::Source, 1), (Side::Companion, 0)] {
        let mut world = World::begun();
        world.shard.by_operator(unlink(&world.ann, world.tablet.id)).unwrap();
        assert!(world.handoff().is_open(), "the tablet takes no part");
        let session = if by == Side::Source { world.phone.id } else { world.laptop.id };
        world.shard.by_operator(unlink(&world.ann, session)).unwrap();
        let handoff = world.handoff();
        assert_eq!(handoff.state, State::Failed { by, failure: SESSION_ENDED.into() });
        assert_eq!(handoff.manifest.references.len(), references);
        world.sleep_and_tick(HANDOFF_KEPT_MS);
        assert_eq!((world.stored(), world.timers()), (None, vec![]));
    }
}

#[test]
fn sweep_that_ends_both_sessions_names_the_companion_in_either_order() {
    for source_position in [0, 1] {
        let mut world = World::new();
        let mut sessions = vec![(world.ann.clone(), world.laptop.id)];
        sessions.insert(source_position, (world.ann.clone(), world.tablet.id));
        // Two sweeps warn, and the third ends the sessions. The phone's activity keeps the idle clock running.
        for sweep in 1..=3 {
            for _ in 0..COMPANION_IDLE_MS / (2 * HOUR_MS) {
                world.shard.sleep(2 * HOUR_MS);
                world.shard.by_cluster(Command::Touch { seen: vec![(world.ann.clone(), world.phone.id)] }).unwrap();
            }
            if sweep == 3 {
                assert_eq!(world.begin(&world.tablet.clone()), DONE);
            }
            world.shard.by_operator(Command::Sweep { sessions: sessions.clone() }).unwrap();
        }
        assert_eq!(world.shard.live(&world.ann), [world.phone.id]);
        assert_eq!(world.handoff().state, State::Failed { by: Side::Companion, failure: SESSION_ENDED.into() });
    }
}

#[test]
fn deleting_the_account_removes_its_handoffs() {
    let mut world = World::begun();
    let report = world.report_of(Side::Source, 1);
    let set_version = world.shard.account(&world.ann).set_version;
    world.shard.by_operator(Command::Delete { account: world.ann.clone(), set_version }).unwrap();
    assert_eq!(world.shard.by_cluster(Command::ReportHandoffs(vec![report])), DONE);
    assert_eq!((world.stored(), world.timers()), (None, vec![]));
    let answer = world.shard.query(&Query::Handoffs(world.ann.clone(), Selector::To(world.laptop.id)));
    assert!(matches!(answer, Answer::Deleted(_)), "{answer:?}");
}

#[test]
fn query_selects_by_companion_or_by_open_participation() {
    let mut world = World::begun();
    let [phone, laptop, tablet] = [world.phone.id, world.laptop.id, world.tablet.id];
    let selectors = [
        Selector::To(laptop),
        Selector::To(phone),
        Selector::OpenFor(phone),
        Selector::OpenFor(laptop),
        Selector::OpenFor(tablet),
    ];
    let counts = |world: &World| {
        selectors.map(|selector| match world.shard.query(&Query::Handoffs(world.ann.clone(), selector)) {
            Answer::Handoffs(found) => found.handoffs.len(),
            other => panic!("{other:?}"),
        })
    };
    assert_eq!(counts(&world), [1, 0, 1, 1, 0]);
    assert_eq!(world.report(Side::Companion, CHUNKS), DONE);
    assert_eq!(counts(&world), [1, 0, 0, 0, 0]);
}

#[test]
fn isolation_check_detects_any_change() {
    let world = World::new();
    let before = world.shard.account(&world.ann);
    let after = Account { sessions: before.sessions[..2].to_vec(), ..before.clone() };
    assert_eq!(check_handoff_isolation(Some(&before), Some(&before)), Ok(()));
    for after in [Some(&after), None] {
        assert!(check_handoff_isolation(Some(&before), after).unwrap_err().contains("I12"));
    }
}

proptest! {
    #![proptest_config(seeded(64, 12))]

    /// I12 and I13 under any order of commands: the account never changes, and a record has exactly its one timer.
    #[test]
    fn history_keeps_account_and_one_timer(steps in prop::collection::vec((0..6u8, 0..3usize, 0..12u32), 1..40)) {
        let mut world = World::new();
        let account = world.shard.account(&world.ann);
        for (kind, actor, number) in steps {
            let by = &account.sessions[actor];
            let before = world.stored();
            match kind {
                0 => drop(world.begin(by)),
                1 if number == 0 => drop(world.step(by, HandoffStep::Skip)),
                2 => drop(world.step(by, fail_step(u64::from(number % 4)))),
                3 if before.is_some() => drop(world.report(Side::Source, number)),
                4 if before.is_some() => drop(world.report(Side::Companion, number)),
                _ => world.sleep_and_tick(4u64.pow(number + 3)),
            }
            prop_assert_eq!(&world.shard.account(&world.ann), &account);
            prop_assert_eq!(world.timers(), Vec::from_iter(world.stored().map(|handoff| handoff.due_ms)));
            if let (Some(before), Some(after)) = (before, world.stored()) {
                prop_assert!((after.attempt, after.chunks_acked) >= (before.attempt, before.chunks_acked));
                prop_assert!(after.due_ms > world.shard.now() && after.chunks_acked <= after.chunks_sent);
            }
        }
    }
}
