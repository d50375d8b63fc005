//! Limits on what clients may hold at once and start per minute, in all and for each client address.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

use kindred_admission::{Clock, RateLimit, Refusal, Scope};
use kindred_core::env::Env;
use parking_lot::Mutex;

use crate::{Limits, metrics};

pub(crate) struct Quotas {
    pub(crate) connections: Arc<Concurrency>,
    pub(crate) requests: Arc<Concurrency>,
    pub(crate) request_rate: AddressRate,
    pub(crate) anonymous_write_rate: AddressRate,
}

impl Quotas {
    pub(crate) fn new(limits: &Limits, env: &Env) -> Self {
        let clock = env.clock.clone();
        let clock = Clock::new(move || clock.monotonic_ms());
        Self {
            connections: Concurrency::new(
                metrics::CONNECTIONS,
                limits.connections_max,
                limits.connections_per_address_max,
            ),
            requests: Concurrency::new(metrics::REQUESTS, limits.requests_max, limits.requests_per_address_max),
            request_rate: AddressRate::new(limits.requests_per_minute, &clock),
            anonymous_write_rate: AddressRate::new(limits.anonymous_writes_per_minute, &clock),
        }
    }
}

/// One IPv6 subscriber has at least a /64, so its addresses count as one.
fn subscriber(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(_) => address,
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
    }
}

/// Counts the connections or requests that are open.
pub(crate) struct Concurrency {
    gauge: &'static str,
    total_max: usize,
    per_address_max: usize,
    counts: Mutex<Counts>,
}

#[derive(Default)]
struct Counts {
    total: usize,
    by_address: BTreeMap<IpAddr, usize>,
}

/// Which limit was reached.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Exceeded {
    Total,
    Address,
}

/// Counts against the limits until it is dropped.
pub(crate) struct Permit(Arc<Concurrency>, Option<IpAddr>);

impl Concurrency {
    fn new(gauge: &'static str, total_max: usize, per_address_max: usize) -> Arc<Self> {
        Arc::new(Self { gauge, total_max, per_address_max, counts: Mutex::default() })
    }

    /// Without an address, only the total is limited.
    pub(crate) fn acquire(self: &Arc<Self>, address: Option<IpAddr>) -> Result<Permit, Exceeded> {
        let (address, mut counts) = (address.map(subscriber), self.counts.lock());
        if counts.total >= self.total_max {
            return Err(Exceeded::Total);
        }
        if let Some(address) = address {
            let held = counts.by_address.get(&address).copied().unwrap_or(0);
            if held >= self.per_address_max {
                return Err(Exceeded::Address);
            }
            counts.by_address.insert(address, held + 1);
        }
        counts.total += 1;
        ::metrics::gauge!(self.gauge).set(counts.total as f64);
        Ok(Permit(self.clone(), address))
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut counts = self.0.counts.lock();
        counts.total -= 1;
        ::metrics::gauge!(self.0.gauge).set(counts.total as f64);
        if let Some(address) = self.1
            && let Some(held @ 2..) = counts.by_address.remove(&address)
        {
            counts.by_address.insert(address, held - 1);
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
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn permits_are_limited_per_subscriber_and_in_all_until_dropped() {
        let limit = Concurrency::new(metrics::REQUESTS, 3, 2);
        let mut held = vec![limit.acquire(Some(ip("2001:db8::1"))), limit.acquire(Some(ip("2001:db8::2")))];
        assert_eq!(limit.acquire(Some(ip("2001:db8::3"))).err(), Some(Exceeded::Address));
        held.push(limit.acquire(Some(ip("2001:db8:0:1::1"))));
        assert!(held.iter().all(Result::is_ok));
        assert_eq!(limit.acquire(None).err(), Some(Exceeded::Total));
        held.clear();
        let counts = limit.counts.lock();
        assert_eq!((counts.total, counts.by_address.len()), (0, 0));
    }

    #[test]
    fn a_subscriber_shares_one_rate() {
        let rate = AddressRate::new(2, &Clock::new(|| 0));
        let wait_s = |address| rate.take(ip(address)).err().map(|refusal| refusal.retry_after.as_secs());
        let addresses = ["2001:db8::1", "2001:db8::2", "2001:db8::3", "2001:db8:0:1::1", "192.0.2.1"];
        assert_eq!(addresses.map(wait_s), [None, None, Some(30), None, None]);
    }
}
