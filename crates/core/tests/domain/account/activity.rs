//! Idle expiry: the owner is warned, then the companion ends. An outage never causes it.

use crate::support::*;
use kindred_core::limits::{COMPANION_IDLE_MS, IDLE_WARNINGS_MS, SEEN_GRAIN_MS, SILENCE_MS};
use kindred_core::model::Actor;
use kindred_core::outcome::SweepResult;

const DAY_MS: u64 = 24 * HOUR_MS;

struct Fixture {
    shard: Shard,
    id: AccountId,
    primary: Session,
    companion: Session,
}

impl Fixture {
    fn new() -> Self {
        let (mut shard, id, primary) = Shard::with_account();
        let companion = shard.linked(&id, &primary, 2);
        Self { shard, id, primary, companion }
    }

    /// Advances `days` in which the `seen` sessions are active, plus an unrelated one that keeps the idle clock
    /// running.
    fn advance_days(&mut self, days: u64, seen: &[SessionId]) {
        for _ in 0..days * 12 {
            self.shard.sleep(2 * HOUR_MS);
            let all = seen.iter().chain([&unknown_session(9)]).map(|session| (self.id.clone(), *session)).collect();
            self.shard.by_cluster(Command::Touch { seen: all }).unwrap();
        }
    }

    fn sweep(&mut self, listed: &[SessionId]) -> Vec<SweepResult> {
        let sessions = listed.iter().map(|session| (self.id.clone(), *session)).collect();
        match self.shard.by_operator(Command::Sweep { sessions }) {
            Ok(Outcome::Swept(swept)) => swept,
            other => panic!("{other:?}"),
        }
    }

    fn current(&self, session: &Session) -> Session {
        self.shard.account(&self.id).sessions.into_iter().find(|s| s.id == session.id).expect("live").to_session()
    }
}

#[test]
fn idle_companion_ends_after_two_warnings_but_primary_does_not() {
    let mut fixture = Fixture::new();
    let both = [fixture.primary.id, fixture.companion.id];
    let primary = fixture.primary.id;
    let mut events = Vec::new();
    for day in 1..=60 {
        fixture.advance_days(1, &[]);
        for (swept, role) in fixture.sweep(&both).into_iter().zip(["primary", "companion"]) {
            match swept {
                SweepResult::Nothing => {}
                SweepResult::Warned { ends_in_ms } => events.push((day, role, ends_in_ms / DAY_MS)),
                SweepResult::Ended(tombstone) => {
                    assert_eq!(tombstone.reason, EndReason::CompanionIdle);
                    assert_eq!(tombstone.actor, Actor::Operator("ops".into()));
                    events.push((day, role, 0));
                }
            }
        }
    }
    let expected =
        [(23, "primary", 7), (28, "primary", 2), (38, "companion", 7), (43, "companion", 2), (45, "companion", 0)];
    assert_eq!(events, expected);
    assert_eq!(fixture.shard.live(&fixture.id), [primary]);
    assert_eq!(fixture.sweep(&both), [SweepResult::Nothing, SweepResult::Nothing], "a repeat finds nothing");
}

#[test]
fn late_sweep_still_gives_full_notice() {
    let mut fixture = Fixture::new();
    fixture.advance_days(300, &[]);
    let companion = [fixture.companion.id];
    let mut days = Vec::new();
    for day in 0..12 {
        if fixture.sweep(&companion) != [SweepResult::Nothing] {
            days.push(day);
        }
        fixture.advance_days(1, &[]);
    }
    assert_eq!(days, [0, 5, 7]);
}

#[test]
fn activity_resets_warnings() {
    let mut fixture = Fixture::new();
    let companion = [fixture.companion.id];
    fixture.advance_days(COMPANION_IDLE_MS / DAY_MS - 3, &[]);
    assert_eq!(fixture.sweep(&companion), [SweepResult::Warned { ends_in_ms: IDLE_WARNINGS_MS[0] }]);
    let warned = fixture.current(&fixture.companion.clone());
    assert_eq!((warned.activity.warnings, warned.record_version), (1, fixture.companion.record_version + 1));
    fixture.advance_days(1, &companion);
    assert_eq!(fixture.current(&warned).activity.warnings, 0);
    fixture.advance_days(30, &[]);
    assert_eq!(fixture.sweep(&companion), [SweepResult::Nothing]);
}

#[test]
fn idle_clock_stops_during_an_outage() {
    let mut fixture = Fixture::new();
    fixture.advance_days(30, &[]);
    let before = fixture.shard.clock();
    // The cluster runs for half a year, but no gateway reaches it.
    for _ in 0..180 {
        fixture.shard.sleep(DAY_MS);
    }
    let after = fixture.shard.clock();
    assert!(after.idle_ms <= before.idle_ms + SILENCE_MS, "{before:?} {after:?}");
    assert_eq!(fixture.sweep(&[fixture.companion.id]), [SweepResult::Nothing]);
    fixture.advance_days(9, &[]);
    assert!(
        matches!(fixture.sweep(&[fixture.companion.id])[..], [SweepResult::Warned { .. }]),
        "the idle clock resumes"
    );
}

#[test]
fn activity_is_recorded_once_a_day() {
    let mut fixture = Fixture::new();
    let before = fixture.shard.account(&fixture.id);
    fixture.advance_days(10, &[fixture.companion.id]);
    let after = fixture.shard.account(&fixture.id);
    assert_eq!((after.set_version, after.set_digest), (before.set_version, before.set_digest));
    assert_eq!(after.sessions[0], before.sessions[0], "the primary's record is unchanged");
    let updates = after.sessions[1].record_version - before.sessions[1].record_version;
    assert_eq!(updates, 10 * DAY_MS / SEEN_GRAIN_MS);
}

#[test]
fn sweep_skips_pinned_locked_and_unlisted_sessions() {
    let mut fixture = Fixture::new();
    let id = fixture.id.clone();
    let pinned = fixture.companion.id;
    fixture.shard.by_operator(Command::Pin { account: id.clone(), session: pinned, pinned: true }).unwrap();
    let other = fixture.shard.linked(&id, &fixture.primary, 3).id;
    fixture.advance_days(50, &[]);
    for _ in 0..4 {
        assert_eq!(fixture.sweep(&[pinned]), [SweepResult::Nothing], "a pinned session gets no warning");
        fixture.advance_days(8, &[]);
    }
    assert_eq!(fixture.shard.account(&id).sessions.len(), 3, "unlisted and pinned sessions stay");
    fixture.shard.by_operator(Command::Lock { account: id, locked: true }).unwrap();
    assert_eq!(fixture.sweep(&[other]), [SweepResult::Nothing], "sessions of a locked account are exempt");
}
