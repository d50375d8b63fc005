//! Decides when a connection has been silent for too long. It counts ticks instead of time, so that a pause of the
//! gateway is not taken for silence.

use std::time::Duration;

pub(super) const TICK: Duration = Duration::from_millis(100);
/// A connection may be silent for twice the usual time, plus this. With the shortest usual time, that is as long as
/// the followers in one region wait for their leader.
const MARGIN_TICKS: u32 = 5;
/// With this usual time, a connection may take its whole connect timeout.
const USUAL_TICKS_MAX: u32 = 50;
/// The usual time halves after this long without such a silence.
const HALF_LIFE_TICKS: u32 = 100;
/// The ticks in which another address must answer. If it leads to the same node, it may answer in one just before
/// that node pauses, and in one just after.
const WITNESSES_MIN: u32 = 3;
const PROBE_EVERY_TICKS: u32 = 3;
/// The extra time for the first answer after a handshake. Until a busy node has read a connection's first call, it
/// gives that connection a low priority.
const FIRST_ANSWER_TICKS: u32 = 40;

/// How soon a busy node reads a connection.
#[derive(Clone, Copy)]
pub(in crate::cluster) enum Priority {
    Urgent,
    Low,
}

impl Priority {
    pub(super) fn ping_interval(self) -> Duration {
        TICK * self.idle_ticks() + TICK / 2
    }

    /// The silence between two pings.
    fn idle_ticks(self) -> u32 {
        match self {
            Self::Urgent => 2,
            Self::Low => 20,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Finding {
    Nothing,
    /// The other addresses are silent too.
    NeedsWitness,
    Hung,
}

/// The silence of one connection, which starts with the attempt to connect.
#[derive(Default)]
pub(super) struct Silence {
    ticks: u32,
    witnesses: u32,
    has_ever_answered: bool,
    excused_ticks: u32,
}

impl Silence {
    /// Whether this tick counts as extra time for the first answer, and not as silence.
    pub(super) fn excuse_tick(&mut self) -> bool {
        let is_excused = !self.has_ever_answered && self.excused_ticks < FIRST_ANSWER_TICKS;
        self.excused_ticks += u32::from(is_excused);
        is_excused
    }
}

/// How long the connections to one address may be silent. It grows with the node's distance and load.
pub(super) struct Tolerance {
    idle_ticks: u32,
    /// The longest recent silence that ended with an answer.
    usual_ticks: u32,
    age_ticks: u32,
}

impl Tolerance {
    pub(super) fn new(priority: Priority) -> Self {
        Self { idle_ticks: priority.idle_ticks(), usual_ticks: priority.idle_ticks(), age_ticks: 0 }
    }

    pub(super) fn tick(&mut self) {
        self.age_ticks = (self.age_ticks + 1) % HALF_LIFE_TICKS;
        if self.age_ticks == 0 {
            self.usual_ticks = (self.usual_ticks / 2).max(self.idle_ticks);
        }
    }

    /// Whether a connection has answered as recently as usual.
    pub(super) fn is_answering(&self, silence: &Silence) -> bool {
        silence.has_ever_answered && silence.ticks <= self.usual_ticks + 1
    }

    /// Advances a connection by one tick, in which it or another address may have answered.
    pub(super) fn judge(&mut self, silence: &mut Silence, has_answered: bool, has_witness: bool) -> Finding {
        if has_answered {
            self.raise(silence.ticks);
            *silence = Silence { has_ever_answered: true, ..Silence::default() };
            return Finding::Nothing;
        }
        silence.ticks += 1;
        silence.witnesses += u32::from(has_witness && silence.ticks > self.idle_ticks);
        let Some(overdue_ticks) = silence.ticks.checked_sub(2 * self.usual_ticks + MARGIN_TICKS) else {
            return Finding::Nothing;
        };
        if silence.witnesses < WITNESSES_MIN {
            let is_due = overdue_ticks.is_multiple_of(PROBE_EVERY_TICKS);
            return if is_due { Finding::NeedsWitness } else { Finding::Nothing };
        }
        if !silence.has_ever_answered {
            // Connecting may only be slow, so the next attempt gets more time.
            self.raise(2 * self.usual_ticks);
        }
        Finding::Hung
    }

    fn raise(&mut self, ticks: u32) {
        if ticks >= self.usual_ticks {
            self.usual_ticks = ticks.min(USUAL_TICKS_MAX);
            self.age_ticks = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The tick at which a new connection is closed, if it and another address answer in the given ticks.
    fn closed_at(tolerance: &mut Tolerance, own: impl Fn(u32) -> bool, other: impl Fn(u32) -> bool) -> Option<u32> {
        let mut silence = Silence::default();
        (1..1_000).find(|tick| {
            tolerance.tick();
            tolerance.judge(&mut silence, own(*tick), other(*tick)) == Finding::Hung
        })
    }

    fn urgent() -> Tolerance {
        Tolerance::new(Priority::Urgent)
    }

    #[test]
    fn a_distant_node_or_a_low_priority_gets_more_time() {
        for (priority, period, tick) in [(Priority::Urgent, 3, 69), (Priority::Urgent, 6, 75), (Priority::Low, 3, 105)]
        {
            let own = |tick: u32| tick <= 60 && tick.is_multiple_of(period);
            assert_eq!(closed_at(&mut Tolerance::new(priority), own, |_| true), Some(tick));
        }
    }

    #[test]
    fn a_node_that_slows_down_gets_more_time_until_it_has_recovered() {
        let own = |tick| [1, 9, 25, 55].contains(&tick) || (100..=700).contains(&tick);
        assert_eq!(closed_at(&mut urgent(), own, |_| true), Some(709));
    }

    #[test]
    fn a_sole_node_keeps_its_connections_even_under_two_addresses() {
        assert_eq!(closed_at(&mut urgent(), |tick| tick < 10, |_| false), None);
        assert_eq!(closed_at(&mut urgent(), |tick| !(10..91).contains(&tick), |tick| !(13..90).contains(&tick)), None);
    }

    #[test]
    fn a_node_that_is_slow_to_connect_is_reached_in_the_end() {
        let mut tolerance = urgent();
        let attempts = [(); 5].map(|()| closed_at(&mut tolerance, |tick| tick > 55, |_| true));
        assert_eq!(attempts, [Some(9), Some(13), Some(21), Some(37), None]);
    }
}
