//! Idle expiry: the owner is warned, then the companion ends. An outage never causes it.

use crate::support::*;
use kindred_core::command::{Command, Outcome, Proven, Swept};
use kindred_core::id::{AccountId, SessionId};
use kindred_core::limits::{COMPANION_IDLE_MS, IDLE_WARNINGS_MS, SEEN_GRAIN_MS, SILENCE_MS};
use kindred_core::model::{Actor, EndReason, Session};

const DAY_MS: u64 = 24 * HOUR_MS;

/// An account with a primary and one companion.
struct Home {
    shard: Shard,
    id: AccountId,
    phone: Session,
    companion: Session,
}

impl Home {
    fn new() -> Self {
        let mut shard = Shard::default();
        let (id, phone) = shard.registered(1);
        let companion = shard.linked(&id, &phone, 2);
        Self { shard, id, phone, companion }
    }

    /// Advances `days` in which the `seen` sessions are active, plus an unrelated one that keeps the idle clock
    /// running.
    fn live(&mut self, days: u64, seen: &[SessionId]) {
        for _ in 0..days * 12 {
            self.shard.sleep(2 * HOUR_MS);
            let all = seen.iter().chain([&nobody(9)]).map(|session| (self.id.clone(), *session)).collect();
            self.shard.by_cluster(Command::Touch { seen: all }).unwrap();
        }
    }

    fn sweep(&mut self, named: &[SessionId]) -> Vec<Swept> {
        let sessions = named.iter().map(|session| (self.id.clone(), *session)).collect();
        match self.shard.ask(Proven::Operator("ops".into()), Command::Sweep { sessions }) {
            Ok(Outcome::Swept(swept)) => swept,
            other => panic!("{other:?}"),
        }
    }

    fn of(&self, session: &Session) -> Session {
        self.shard.account(&self.id).sessions.into_iter().find(|s| s.id == session.id).expect("live")
    }
}

#[test]
fn a_companion_ends_after_45_idle_days_and_two_warnings_and_a_phone_never() {
    let mut home = Home::new();
    let (both, phone) = ([home.phone.id, home.companion.id], home.phone.id);
    let mut told = Vec::new();
    for day in 1..=60 {
        home.live(1, &[]);
        for (swept, who) in home.sweep(&both).into_iter().zip(["phone", "companion"]) {
            match swept {
                Swept::Nothing => {}
                Swept::Warned { ends_in_ms } => told.push((day, who, ends_in_ms / DAY_MS)),
                Swept::Ended(tombstone) => {
                    assert_eq!(tombstone.reason, EndReason::CompanionIdle);
                    assert_eq!(tombstone.actor, Actor::Operator("ops".into()));
                    told.push((day, who, 0));
                }
            }
        }
    }
    let expected =
        [(23, "phone", 7), (28, "phone", 2), (38, "companion", 7), (43, "companion", 2), (45, "companion", 0)];
    assert_eq!(told, expected);
    assert_eq!(home.shard.account(&home.id).sessions.iter().map(|s| s.id).collect::<Vec<_>>(), [phone]);
    assert_eq!(home.sweep(&both), [Swept::Nothing, Swept::Nothing], "a repeat finds nothing");
}

#[test]
fn however_late_the_sweep_there_are_seven_days_from_the_first_warning_to_the_end() {
    let mut home = Home::new();
    home.live(300, &[]);
    let companion = [home.companion.id];
    let mut days = Vec::new();
    for day in 0..12 {
        if home.sweep(&companion) != [Swept::Nothing] {
            days.push(day);
        }
        home.live(1, &[]);
    }
    assert_eq!(days, [0, 5, 7]);
}

#[test]
fn whoever_is_heard_of_in_time_stays_and_is_warned_anew() {
    let mut home = Home::new();
    let companion = [home.companion.id];
    home.live(COMPANION_IDLE_MS / DAY_MS - 3, &[]);
    assert_eq!(home.sweep(&companion), [Swept::Warned { ends_in_ms: IDLE_WARNINGS_MS[0] }]);
    let warned = home.of(&home.companion.clone());
    assert_eq!((warned.presence.warnings, warned.record_version), (1, home.companion.record_version + 1));
    home.live(1, &companion);
    assert_eq!(home.of(&warned).presence.warnings, 0);
    home.live(30, &[]);
    assert_eq!(home.sweep(&companion), [Swept::Nothing]);
}

#[test]
fn nobody_is_idle_while_nobody_at_all_is_heard_of() {
    let mut home = Home::new();
    home.live(30, &[]);
    let before = home.shard.clock();
    // The cluster runs for half a year, but no gateway reaches it.
    for _ in 0..180 {
        home.shard.sleep(DAY_MS);
    }
    let after = home.shard.clock();
    assert!(after.idle_ms <= before.idle_ms + SILENCE_MS, "{before:?} {after:?}");
    assert_eq!(home.sweep(&[home.companion.id]), [Swept::Nothing]);
    home.live(9, &[]);
    assert!(matches!(home.sweep(&[home.companion.id])[..], [Swept::Warned { .. }]), "the idle clock resumes");
}

#[test]
fn a_session_is_noted_once_a_day_and_changes_nobody_else() {
    let mut home = Home::new();
    let before = home.shard.account(&home.id);
    home.live(10, &[home.companion.id]);
    let after = home.shard.account(&home.id);
    assert_eq!((after.set_version, after.set_digest), (before.set_version, before.set_digest));
    assert_eq!(after.sessions[0], before.sessions[0], "the primary's record is unchanged");
    let noted = after.sessions[1].record_version - before.sessions[1].record_version;
    assert_eq!(noted, 10 * DAY_MS / SEEN_GRAIN_MS);
}

#[test]
fn the_pinned_the_locked_and_the_unnamed_are_spared() {
    let mut home = Home::new();
    let ops = || Proven::Operator("ops".into());
    let (id, pinned) = (home.id.clone(), home.companion.id);
    home.shard.ask(ops(), Command::Pin { account: id.clone(), session: pinned, pinned: true }).unwrap();
    let other = home.shard.linked(&id, &home.phone, 3).id;
    home.live(50, &[]);
    for _ in 0..4 {
        assert_eq!(home.sweep(&[pinned]), [Swept::Nothing], "a pinned session gets no warning");
        home.live(8, &[]);
    }
    assert_eq!(home.shard.account(&id).sessions.len(), 3, "unlisted and pinned sessions stay");
    home.shard.ask(ops(), Command::Lock { account: id, locked: true }).unwrap();
    assert_eq!(home.sweep(&[other]), [Swept::Nothing], "sessions of a locked account are exempt");
}
