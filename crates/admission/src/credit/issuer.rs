//! The node's side of credit: collects measurements, and divides the controller's rate among the gateways.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

use super::controller::{Controller, Delay, Window, smooth};
use super::{Claim, Credit, WaitingRoom};
use crate::address::AddressPrefix;
use crate::limits::{CREDIT_GATEWAYS_MAX, CREDIT_TTL};
use crate::refusal::{Refusal, Scope};

const WINDOW: Duration = Duration::from_millis(100);
/// A window with fewer samples lasts for up to [`SPARSE_WINDOW`].
const WINDOW_SAMPLES_MIN: usize = 8;
const SPARSE_WINDOW: Duration = Duration::from_millis(500);
/// The id under which all callers without a [`Claim`] count as one gateway.
const OTHER_CALLERS: u64 = 0;

/// Decides a node's credit. It has no timer: a window ends at the first call after its time.
pub struct CreditIssuer {
    state: Mutex<State>,
    other_callers: WaitingRoom,
}

struct State {
    controller: Controller,
    window: Window,
    window_started: Instant,
    gateways: BTreeMap<u64, Demand>,
    /// The same for every gateway. What one leaves unused raises it for the others.
    credit: Credit,
}

struct Demand {
    last_call: Instant,
    /// In the current window.
    calls: u32,
    per_second: f64,
    wants_more: bool,
}

impl Default for CreditIssuer {
    fn default() -> Self {
        let state = State {
            controller: Controller::default(),
            window: Window::default(),
            window_started: Instant::now(),
            gateways: BTreeMap::new(),
            credit: Credit::Unlimited,
        };
        Self { state: Mutex::new(state), other_callers: WaitingRoom::new(OTHER_CALLERS) }
    }
}

impl CreditIssuer {
    pub fn credit(&self) -> Credit {
        self.current().credit
    }

    /// Counts a new pairing that a gateway has admitted.
    pub fn observe_claim(&self, claim: Claim) {
        let now = Instant::now();
        let mut state = self.current();
        state.window.arrivals += 1;
        if state.gateways.len() < CREDIT_GATEWAYS_MAX || state.gateways.contains_key(&claim.gateway) {
            let unknown = Demand { last_call: now, calls: 0, per_second: 0.0, wants_more: false };
            let demand = state.gateways.entry(claim.gateway).or_insert(unknown);
            demand.last_call = now;
            demand.calls += 1;
            demand.wants_more = claim.wants_more;
        }
    }

    /// Admits a new pairing whose caller knows no credit. Such callers would otherwise take all that gateways give up.
    pub async fn admit_unclaimed(&self, device: &[u8], address: Option<AddressPrefix>) -> Result<(), Refusal> {
        self.other_callers.set_credit(self.credit());
        // A gateway repeats a call at the other nodes if the scope is the node.
        let refusal = |retry_after| Refusal { scope: Scope::Shard, retry_after };
        self.other_callers.enter(device, address).await.map_err(refusal)?;
        self.other_callers.leave(device);
        self.observe_claim(self.other_callers.claim());
        Ok(())
    }

    pub fn observe_delay(&self, kind: Delay, delay: Duration) {
        self.current().window.add(kind, delay.as_secs_f64());
    }

    /// Counts a ticket that was opened after this `delay`.
    pub fn observe_ticket(&self, delay: Duration) {
        let mut state = self.current();
        state.window.tickets += 1;
        state.window.add(Delay::Open, delay.as_secs_f64());
    }

    /// Records that a ticket was scanned at this `age`.
    pub fn observe_scan(&self, age: Duration) {
        self.state.lock().controller.observe_scan(age.as_secs_f64());
    }

    fn current(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        state.advance(Instant::now());
        state
    }
}

impl State {
    fn advance(&mut self, now: Instant) {
        let length = now.saturating_duration_since(self.window_started);
        if length < WINDOW || (length < SPARSE_WINDOW && self.window.samples() < WINDOW_SAMPLES_MIN) {
            return;
        }
        let length = length.as_secs_f64();
        self.window_started = now;
        self.gateways.retain(|_, demand| now < demand.last_call + CREDIT_TTL);
        for demand in self.gateways.values_mut() {
            smooth(&mut demand.per_second, f64::from(std::mem::take(&mut demand.calls)) / length, length);
        }
        // Without a gateway that obeys credit, the gate alone decides.
        if self.gateways.keys().all(|gateway| *gateway == OTHER_CALLERS) {
            self.controller.lift();
        }
        let is_exhausted = self.gateways.values().any(|demand| demand.wants_more);
        let rate = self.controller.adjust(std::mem::take(&mut self.window), length, is_exhausted);
        self.credit = rate.map_or(Credit::Unlimited, |rate| Credit::PerSecond(self.fair_share(rate)));
    }

    /// The max-min fair share of `rate`. It is never zero, because a gateway learns its credit only from replies.
    fn fair_share(&self, mut rate: f64) -> NonZeroU32 {
        let wanted = |demand: &Demand| if demand.wants_more { f64::INFINITY } else { demand.per_second };
        let mut demands: Vec<_> = self.gateways.values().map(wanted).collect();
        demands.sort_by(f64::total_cmp);
        let mut share = rate;
        for (satisfied, demand) in demands.iter().enumerate() {
            share = rate / (demands.len() - satisfied) as f64;
            rate -= demand.min(share);
        }
        NonZeroU32::new(share.round() as u32).unwrap_or(NonZeroU32::MIN)
    }
}
