//! Limits on what clients may hold at once and start per minute, in all and for each client address or session.
//!
//! **Invariant:** streams and each [`Lane`] of calls have limits of their own, so nothing that is idle or less valuable
//! can crowd out an unlink (P7).

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use kindred_admission::{Clock, RateLimit, Refusal, Scope};
use kindred_core::env::Env;
use kindred_core::id::SessionId;
use kindred_health::steps::GatewayRefusal;
use kindred_http::budget::{Budget, Limit, subscriber};
use parking_lot::Mutex;

use crate::health::Refused;
use crate::limits::{BUDGET_BYTES_MIN, BUDGET_BYTES_PER_CONNECTION};
use crate::request::pacer::Pacer;
use crate::{Limits, metrics};

/// A session may have the requests per address divided by this as streams.
const SESSION_STREAMS_DIVISOR: usize = 16;
/// An address may have the requests per address times this as streams without a session token.
const ADDRESS_STREAMS_FACTOR: usize = 4;
/// An address may start this many times as many streams as other requests. Behind a proxy that buffers, each of its
/// idle devices starts one every few seconds.
const WATCH_RATE_FACTOR: u32 = 10;
/// The memory of a verified account watch and its connection, which the limits on counts bound instead of the budget.
pub(crate) const WATCH_CREDIT_BYTES: usize = 48 * 1024;

pub(crate) struct Quotas {
    /// Also limits the total of connections.
    pub(crate) budget: Budget,
    pub(crate) connections: Arc<Concurrency>,
    pub(crate) streams: Arc<Concurrency>,
    /// Account watches in the pacer's long queue. They do not count as calls, because they wait much longer.
    pub(crate) queued_watches: Arc<Concurrency>,
    /// By [`Lane`].
    lanes: [CallQuota; 7],
    /// For the lanes that are [`Lane::is_paced`].
    pub(crate) reconnects: Pacer,
    pub(crate) anonymous_write_rate: AddressRate,
}

#[derive(Clone, Copy)]
pub(crate) enum Lane {
    /// Unlinking and validation.
    Urgent,
    Renewal,
    Other,
    /// An overloaded node delays its refusals of these, so they stay in progress for seconds.
    NewPairing,
    /// The start of any stream but an account's watch.
    Watch,
    Listing,
    AccountWatch,
}

impl Lane {
    /// Whether devices make such a call when they return after a restart.
    pub(crate) fn is_paced(self) -> bool {
        matches!(self, Self::Listing | Self::AccountWatch)
    }
}

pub(crate) struct CallQuota {
    pub(crate) in_progress: Arc<Concurrency>,
    pub(crate) rate: AddressRate,
}

impl Quotas {
    pub(crate) fn new(limits: &Limits, env: &Env) -> Self {
        let clock = env.clock.clone();
        let clock = Clock::new(move || clock.monotonic_ms());
        let total = limits.requests_max;
        let per_address = limits.requests_per_address_max;
        let lane = |(total, factor): (usize, u32)| CallQuota {
            in_progress: Concurrency::new(metrics::REQUESTS, total, per_address, 0),
            rate: AddressRate::new(limits.requests_per_minute.saturating_mul(factor), &clock),
        };
        let per_session = per_address.div_ceil(SESSION_STREAMS_DIVISOR);
        let connections_per_address = limits.connections_per_address_max;
        let streams_per_address = per_address * ADDRESS_STREAMS_FACTOR;
        let half = (total.div_ceil(2), 1);
        let calls = (total, 1);
        let watches = (total, WATCH_RATE_FACTOR);
        let budget_bytes = limits.connections_max.saturating_mul(BUDGET_BYTES_PER_CONNECTION).max(BUDGET_BYTES_MIN);
        Self {
            budget: Budget::new(budget_bytes, limits.connections_max, |limit| {
                metrics::record_rejection(if limit == Limit::Bytes { "memory" } else { "connections" });
            }),
            connections: Concurrency::new(metrics::CONNECTIONS, usize::MAX, connections_per_address, 0),
            streams: Concurrency::new(metrics::REQUESTS, limits.streams_max, streams_per_address, per_session),
            queued_watches: Concurrency::new(metrics::REQUESTS, limits.streams_max, 0, per_session),
            lanes: [half, half, calls, calls, watches, calls, watches].map(lane),
            reconnects: Pacer::new(limits.reconnects_max),
            anonymous_write_rate: AddressRate::new(limits.anonymous_writes_per_minute, &clock),
        }
    }

    pub(crate) fn calls(&self, lane: Lane) -> &CallQuota {
        &self.lanes[lane as usize]
    }
}

/// Whose limit a connection, call or stream counts against.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Holder {
    Address(IpAddr),
    Session(SessionId),
}

impl Holder {
    pub(crate) fn address(address: IpAddr) -> Self {
        Self::Address(subscriber(address))
    }
}

/// Counts the connections or requests that are open.
pub(crate) struct Concurrency {
    gauge: ::metrics::Gauge,
    total_max: usize,
    per_address_max: usize,
    per_session_max: usize,
    counts: Mutex<Counts>,
}

#[derive(Default)]
struct Counts {
    total: usize,
    by_holder: BTreeMap<Holder, Holding>,
}

#[derive(Clone, Copy, Default)]
struct Holding {
    permits: usize,
    /// How often a session has been refused a permit. It may wrap.
    refusals: u32,
}

/// Which limit was reached.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Exceeded {
    Total,
    Address,
    Session,
}

impl Exceeded {
    pub(crate) fn refused(&self) -> Refused {
        Refused::retryable(if *self == Self::Total { GatewayRefusal::Busy } else { GatewayRefusal::Rate })
    }
}

/// Counts against the limits until it is dropped.
pub(crate) struct Permit {
    limit: Arc<Concurrency>,
    holder: Option<Holder>,
    /// The value of [`Holding::refusals`] when this permit was granted.
    refusals: u32,
}

impl Concurrency {
    fn new(gauge: &'static str, total_max: usize, per_address_max: usize, per_session_max: usize) -> Arc<Self> {
        let gauge = ::metrics::gauge!(gauge);
        Arc::new(Self { gauge, total_max, per_address_max, per_session_max, counts: Mutex::default() })
    }

    pub(crate) fn total(&self) -> usize {
        self.counts.lock().total
    }

    /// Without a holder, only the total is limited.
    pub(crate) fn acquire(self: &Arc<Self>, holder: Option<Holder>) -> Result<Permit, Exceeded> {
        let mut counts = self.counts.lock();
        if counts.total >= self.total_max {
            return Err(Exceeded::Total);
        }
        let held = holder.and_then(|holder| counts.by_holder.get(&holder).copied()).unwrap_or_default();
        match holder {
            Some(Holder::Address(_)) if held.permits >= self.per_address_max => return Err(Exceeded::Address),
            Some(session @ Holder::Session(_)) if held.permits >= self.per_session_max => {
                counts.by_holder.entry(session).and_modify(|held| held.refusals = held.refusals.wrapping_add(1));
                return Err(Exceeded::Session);
            }
            Some(holder) => _ = counts.by_holder.insert(holder, Holding { permits: held.permits + 1, ..held }),
            None => {}
        }
        counts.total += 1;
        self.gauge.increment(1);
        Ok(Permit { limit: self.clone(), holder, refusals: held.refusals })
    }
}

impl Permit {
    /// Whether its session has been refused a further permit since it got this one.
    pub(crate) fn is_contested(&self) -> bool {
        let Some(session @ Holder::Session(_)) = self.holder else { return false };
        self.limit.counts.lock().by_holder.get(&session).is_some_and(|held| held.refusals != self.refusals)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut counts = self.limit.counts.lock();
        counts.total -= 1;
        self.limit.gauge.decrement(1);
        if let Some(holder) = self.holder
            && let Some(held @ Holding { permits: 2.., .. }) = counts.by_holder.remove(&holder)
        {
            counts.by_holder.insert(holder, Holding { permits: held.permits - 1, ..held });
        }
    }
}

/// A rate per subscriber, which may use a minute's allowance at once.
pub(crate) struct AddressRate(Option<RateLimit>);

impl AddressRate {
    fn new(per_minute: u32, clock: &Clock) -> Self {
        Self(RateLimit::per_minute(Scope::Address, per_minute.max(1), clock))
    }

    pub(crate) fn take(&self, address: IpAddr) -> Result<(), Refusal> {
        let Some(limit) = &self.0 else { return Ok(()) };
        match subscriber(address) {
            IpAddr::V4(address) => limit.charge(&address.octets()),
            IpAddr::V6(address) => limit.charge(&address.octets()),
        }
    }

    pub(crate) fn refund(&self, address: IpAddr) {
        let Some(limit) = &self.0 else { return };
        match subscriber(address) {
            IpAddr::V4(address) => limit.refund(&address.octets()),
            IpAddr::V6(address) => limit.refund(&address.octets()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn permits_are_limited_per_subscriber_and_in_all_until_dropped() {
        let limit = Concurrency::new(metrics::REQUESTS, 3, 2, 0);
        let mut held = vec![
            limit.acquire(Some(Holder::address(ip("2001:db8::1")))),
            limit.acquire(Some(Holder::address(ip("2001:db8::2")))),
        ];
        assert_eq!(limit.acquire(Some(Holder::address(ip("2001:db8::3")))).err(), Some(Exceeded::Address));
        held.push(limit.acquire(Some(Holder::address(ip("2001:db8:0:1::1")))));
        assert!(held.iter().all(Result::is_ok));
        assert_eq!(limit.acquire(None).err(), Some(Exceeded::Total));
        held.clear();
        let counts = limit.counts.lock();
        assert_eq!((counts.total, counts.by_holder.len()), (0, 0));
    }

    #[test]
    fn the_polls_of_an_office_use_up_no_other_rate() {
        let quotas = Quotas::new(&Limits::DEFAULT, &kindred_client::env::real());
        let office = ip("192.0.2.1");
        // A minute's polls of 5,000 devices.
        assert!((0..45_000).all(|_| quotas.calls(Lane::AccountWatch).rate.take(office).is_ok()));
        assert!(
            [Lane::Urgent, Lane::Renewal, Lane::Other].iter().all(|it| quotas.calls(*it).rate.take(office).is_ok())
        );
    }

    #[test]
    fn the_returning_devices_of_an_office_leave_room_for_its_pairings_and_unlinks() {
        let quotas = Quotas::new(&Limits::DEFAULT, &kindred_client::env::real());
        let start = |lane| quotas.calls(lane).in_progress.acquire(Some(Holder::address(ip("192.0.2.1")))).ok();
        let fill = |lane| std::iter::from_fn(|| start(lane)).collect::<Vec<_>>();
        let _returning = [Lane::Listing, Lane::AccountWatch, Lane::Renewal].map(fill);
        let room = [Lane::Urgent, Lane::Other, Lane::Watch].map(|lane| fill(lane).len());
        assert_eq!(room, [Limits::DEFAULT.requests_per_address_max; 3]);
    }

    #[test]
    fn a_subscriber_shares_one_rate() {
        let rate = AddressRate::new(2, &Clock::new(|| 0));
        let wait_s = |address| rate.take(ip(address)).err().map(|refusal| refusal.retry_after.as_secs());
        let addresses = ["2001:db8::1", "2001:db8::2", "2001:db8::3", "2001:db8:0:1::1", "192.0.2.1"];
        assert_eq!(addresses.map(wait_s), [None, None, Some(30), None, None]);
    }
}
