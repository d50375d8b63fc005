//! Decides how many attempts an endpoint gets at once.
//!
//! First attempts and retries have separate allowances, so events that keep failing cannot delay new ones.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::endpoint::{DeliveryFailure, FailureKind};
use super::held::Delivery;

const IN_FLIGHT_MAX: usize = 32;
const RETRY_FIRST_MS: u64 = 1_000;
pub(super) const RETRY_MS_MAX: u64 = 60_000;
/// Limits the backoff of an event that is set aside, and the wait that an endpoint can ask for.
pub(super) const WAIT_MS_MAX: u64 = 3_600_000;
/// Events that must fail, with no success in between, before the endpoint counts as down.
const FAILURES_UNTIL_DOWN: usize = 3;
/// An app may answer 410 for a user that it has deleted, so neither one account nor the events of deletions can
/// disable an endpoint.
const GONE_ACCOUNTS_UNTIL_DISABLED: usize = 3;

/// Times are monotonic.
pub(super) struct Throttle {
    /// The allowance. It halves whenever the endpoint is unavailable, and grows by one with each success.
    window: usize,
    /// First attempts and retries in flight.
    in_flight: [usize; 2],
    /// The events that have failed for the first time since the last success.
    failed: Vec<u64>,
    gone_accounts: BTreeSet<Bytes>,
    /// Retries since the endpoint went down.
    probes: u32,
    probe_at_ms: u64,
    paused_until_ms: u64,
    pub(super) is_disabled: bool,
}

impl Throttle {
    pub(super) fn new(is_disabled: bool) -> Self {
        Self {
            window: IN_FLIGHT_MAX,
            in_flight: [0; 2],
            failed: Vec::new(),
            gone_accounts: BTreeSet::new(),
            probes: 0,
            probe_at_ms: 0,
            paused_until_ms: 0,
            is_disabled,
        }
    }

    pub(super) fn allows(&self, is_retry: bool, now_ms: u64) -> bool {
        let limit = if is_retry && self.is_down() { usize::from(now_ms >= self.probe_at_ms) } else { self.window };
        !self.is_disabled && now_ms >= self.paused_until_ms && self.in_flight[usize::from(is_retry)] < limit
    }

    pub(super) fn on_started(&mut self, is_retry: bool, now_ms: u64) {
        self.in_flight[usize::from(is_retry)] += 1;
        if is_retry && self.is_down() {
            self.probes += 1;
            self.probe_at_ms = now_ms + backoff_ms(self.probes, RETRY_MS_MAX);
        }
    }

    pub(super) fn on_finished(&mut self, is_retry: bool) {
        self.in_flight[usize::from(is_retry)] -= 1;
    }

    /// If this ends an outage, returns the events that began to fail during it.
    pub(super) fn on_success(&mut self) -> Vec<u64> {
        self.window = (self.window + 1).min(IN_FLIGHT_MAX);
        self.probes = 0;
        self.probe_at_ms = 0;
        self.gone_accounts.clear();
        if !self.is_down() {
            self.failed.clear();
        }
        std::mem::take(&mut self.failed)
    }

    pub(super) fn on_first_failure(&mut self, number: u64) {
        self.failed.push(number);
    }

    pub(super) fn on_failure(&mut self, failure: &DeliveryFailure, delivery: &Delivery, now_ms: u64) {
        match failure.kind {
            FailureKind::Refused | FailureKind::Error => {}
            FailureKind::Gone if ["session.ended", "account.deleted"].contains(&&*delivery.type_name) => {}
            FailureKind::Unavailable => {
                self.window = self.window.div_ceil(2);
                self.paused_until_ms = self.paused_until_ms.max(now_ms + requested_wait_ms(failure));
            }
            FailureKind::Gone => {
                self.gone_accounts.insert(delivery.account.clone());
                self.is_disabled |= self.gone_accounts.len() >= GONE_ACCOUNTS_UNTIL_DISABLED;
            }
        }
    }

    /// Forgets the events that have left the queue.
    pub(super) fn retain(&mut self, is_queued: impl Fn(&u64) -> bool) {
        self.failed.retain(is_queued);
    }

    pub(super) fn is_down(&self) -> bool {
        self.failed.len() >= FAILURES_UNTIL_DOWN
    }
}

pub(super) fn backoff_ms(doublings: u32, max_ms: u64) -> u64 {
    (RETRY_FIRST_MS << doublings.min(16)).min(max_ms)
}

pub(super) fn requested_wait_ms(failure: &DeliveryFailure) -> u64 {
    failure.retry_after.map_or(0, |wait| u64::try_from(wait.as_millis()).unwrap_or(u64::MAX).min(WAIT_MS_MAX))
}
