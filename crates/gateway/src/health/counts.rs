//! What the gateway has counted and not yet reported.

use std::collections::BTreeMap;
use std::net::IpAddr;

use http::HeaderMap;
use kindred_core::env::Env;
use kindred_core::id::SessionId;
use kindred_health::limits::RETRY_GRACE_MS;
use kindred_health::steps::{Attempt, GatewayRefusal, GroupTable, LossReason, Step, StepResult, UserGroup};
use kindred_wire::gateways::report_text;
use kindred_wire::pb::status::v1::GatewayRefusalCount;
use parking_lot::Mutex;

use super::{Refused, User};
use crate::GatewayName;

/// Refusals that are further apart belong to separate blips. The SDKs retry sooner.
const STREAK_GAP_MS: u64 = 20_000;
/// Retryable refusals are losses once a streak has this many, and has outlasted [`RETRY_GRACE_MS`].
const STREAK_MIN: u64 = 3;
/// A session that opens this many watches within a minute does not stay connected.
const REPEATS_MIN: u8 = 6;
/// The same for renewals. A client whose tokens are refused replaces this many before it slows down.
const RENEWALS_MIN: u8 = 3;
/// Sessions whose watches and renewals are followed in one minute.
const SESSIONS_MAX: usize = 65_536;

pub(crate) struct Counts {
    gateway: GatewayName,
    env: Env,
    groups: Mutex<GroupTable>,
    totals: Mutex<BTreeMap<GatewayRefusal, Total>>,
    sessions: Mutex<Sessions>,
}

#[derive(Default)]
struct Total {
    count: u64,
    latest_value: String,
    latest_ms: u64,
    streak: u64,
    streak_began_ms: u64,
}

#[derive(Default)]
struct Sessions {
    minute: u64,
    calls: BTreeMap<SessionId, Calls>,
}

#[derive(Default)]
struct Calls {
    watches: u8,
    polls: u8,
    renewals: u8,
}

impl Total {
    /// Returns whether the refusal is a loss.
    fn add(&mut self, refused: &Refused, now_ms: u64) -> bool {
        if self.count == 0 || now_ms.saturating_sub(self.latest_ms) > STREAK_GAP_MS {
            self.streak = 0;
            self.streak_began_ms = now_ms;
        }
        self.count += 1;
        self.streak += 1;
        self.latest_ms = now_ms;
        self.latest_value.clone_from(&refused.value);
        !refused.is_retryable || (self.streak >= STREAK_MIN && now_ms >= self.streak_began_ms + RETRY_GRACE_MS)
    }
}

impl Counts {
    pub(crate) fn new(gateway: &GatewayName, env: &Env) -> Self {
        Self {
            gateway: gateway.clone(),
            env: env.clone(),
            groups: Mutex::default(),
            totals: Mutex::default(),
            sessions: Mutex::default(),
        }
    }

    /// Returns whether the refusal is a loss. Without a step, it is only in the totals.
    pub(crate) fn refusal(&self, user: User<'_>, step: Option<Step>, refused: &Refused) -> bool {
        let is_loss = self.totals.lock().entry(refused.reason).or_default().add(refused, self.env.clock.monotonic_ms());
        if let Some(step) = step.filter(|_| is_loss) {
            self.record(user, step, StepResult::Lost(LossReason::Gateway(refused.reason)));
        }
        is_loss
    }

    /// Like [`Self::refusal`], before any request has been read.
    pub(crate) fn connection_refusal(&self, address: IpAddr, step: Option<Step>, refused: &Refused) {
        self.refusal(User { headers: &HeaderMap::new(), address, account: None }, step, refused);
    }

    /// Counts an accepted account watch. A client that polls is meant to open many.
    pub(crate) fn watch(&self, user: User<'_>, session: SessionId, is_poll: bool) {
        match self.add_call(session, |calls| if is_poll { &mut calls.polls } else { &mut calls.watches }) {
            1 => self.record(user, Step::Connect, StepResult::Succeeded(None)),
            REPEATS_MIN.. if !is_poll => {
                self.record(user, Step::Connect, StepResult::Lost(LossReason::Gateway(GatewayRefusal::Reconnects)))
            }
            _ => {}
        }
    }

    /// Times a call whose success the node has counted, but without the way from this gateway.
    pub(crate) fn duration(&self, user: User<'_>, step: Option<Step>, took: std::time::Duration) {
        if let Some(step @ (Step::SignIn | Step::Open | Step::Approve)) = step {
            self.record(user, step, StepResult::Took(took.as_millis() as u64));
        }
    }

    /// Follows a renewal, whose success the node has counted.
    pub(crate) fn renewal(&self, user: User<'_>, session: SessionId) {
        if self.add_call(session, |calls| &mut calls.renewals) >= RENEWALS_MIN {
            self.record(user, Step::Connect, StepResult::Lost(LossReason::Gateway(GatewayRefusal::Renewals)));
        }
    }

    /// Returns the session's calls of one kind in this minute.
    fn add_call(&self, session: SessionId, kind: impl FnOnce(&mut Calls) -> &mut u8) -> u8 {
        let mut sessions = self.sessions.lock();
        let minute = self.env.clock.monotonic_ms() / 60_000;
        if sessions.minute != minute {
            *sessions = Sessions { minute, calls: BTreeMap::new() };
        }
        if sessions.calls.len() >= SESSIONS_MAX && !sessions.calls.contains_key(&session) {
            return 1;
        }
        let count = kind(sessions.calls.entry(session).or_default());
        *count = count.saturating_add(1);
        *count
    }

    fn record(&self, user: User<'_>, step: Step, result: StepResult) {
        let Some(labels) = user.labels(self.gateway.as_str(), step) else { return };
        let attempt = if matches!(result, StepResult::Lost(_)) { user.attempt() } else { Attempt::default() };
        // The node dates the losses by its own clock.
        self.groups.lock().record(0, &labels, step, result, &attempt);
    }

    pub(super) fn take_groups(&self) -> Vec<UserGroup> {
        let table = std::mem::take(&mut *self.groups.lock());
        table.into_groups()
    }

    pub(super) fn totals(&self) -> Vec<GatewayRefusalCount> {
        let now_ms = self.env.clock.monotonic_ms();
        let row = |(reason, total): (&GatewayRefusal, &Total)| GatewayRefusalCount {
            reason: reason.name().to_owned(),
            count: total.count,
            age_ms: now_ms.saturating_sub(total.latest_ms),
            latest: report_text(&total.latest_value),
        };
        self.totals.lock().iter().map(row).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_retryable_refusal_is_a_loss() {
        let mut total = Total::default();
        let refused = Refused::retryable(GatewayRefusal::NoNode);
        let losses = [1, 2, 3, 9, 11, 60, 75].map(|second| total.add(&refused, second * 1_000));
        assert_eq!(losses, [false, false, false, false, true, false, false]);
    }

    #[test]
    fn repeated_watches_lose_one_user_and_polls_none() {
        let counts = Counts::new(&GatewayName::default(), &kindred_client::env::real());
        let user = User { headers: &HeaderMap::new(), address: [192, 0, 2, 1].into(), account: None };
        for (is_poll, lost) in [(true, 0), (false, 1)] {
            (0..2 * REPEATS_MIN).for_each(|_| counts.watch(user, SessionId([1; 16]), is_poll));
            assert_eq!(counts.take_groups()[0].steps[0].lost(), lost);
        }
    }
}
