//! Limits on what clients may hold at once and start per minute, in all and for each client address.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::{Limits, metrics};

/// The `scope` of a refusal that concerns one client address.
pub(crate) const ADDRESS_SCOPE: &str = "address";
/// The `scope` of a refusal that concerns all clients of this gateway.
pub(crate) const GATEWAY_SCOPE: &str = "gateway";

const MINUTE: Duration = Duration::from_secs(60);
/// Addresses that a rate limit tracks. Further ones are not limited until some expire.
const ADDRESSES_MAX: usize = 100_000;
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct Quotas {
    pub(crate) connections: Arc<Concurrency>,
    pub(crate) requests: Arc<Concurrency>,
    pub(crate) request_rate: RateLimit,
    pub(crate) anonymous_write_rate: RateLimit,
}

impl Quotas {
    pub(crate) fn new(limits: &Limits) -> Self {
        Self {
            connections: Concurrency::new(
                metrics::CONNECTIONS,
                limits.connections_max,
                limits.connections_per_address_max,
            ),
            requests: Concurrency::new(metrics::REQUESTS, limits.requests_max, limits.requests_per_address_max),
            request_rate: RateLimit::new(limits.requests_per_minute),
            anonymous_write_rate: RateLimit::new(limits.anonymous_writes_per_minute),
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

/// A token bucket per address, which holds one minute's allowance.
pub(crate) struct RateLimit {
    cost: Duration,
    buckets: Mutex<Buckets>,
}

struct Buckets {
    /// When each bucket will be full again. A full bucket needs no entry.
    full_at: BTreeMap<IpAddr, Instant>,
    swept_at: Instant,
}

impl RateLimit {
    fn new(per_minute: u32) -> Self {
        let buckets = Buckets { full_at: BTreeMap::new(), swept_at: Instant::now() };
        Self { cost: MINUTE / per_minute.max(1), buckets: Mutex::new(buckets) }
    }

    /// Takes one token, or returns the time until there is one.
    pub(crate) fn take(&self, address: IpAddr, now: Instant) -> Result<(), Duration> {
        let (address, mut buckets) = (subscriber(address), self.buckets.lock());
        if now >= buckets.swept_at + SWEEP_INTERVAL {
            buckets.full_at.retain(|_, full_at| *full_at > now);
            buckets.swept_at = now;
        }
        let known = buckets.full_at.get(&address).copied();
        let full_at = known.map_or(now, |full_at| full_at.max(now)) + self.cost;
        if full_at > now + MINUTE {
            return Err(full_at - (now + MINUTE));
        }
        if known.is_some() || buckets.full_at.len() < ADDRESSES_MAX {
            buckets.full_at.insert(address, full_at);
        }
        Ok(())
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
    fn a_bucket_allows_a_burst_then_refills_and_is_forgotten() {
        let (limit, now) = (RateLimit::new(3), Instant::now());
        let take = |address, after_s| limit.take(ip(address), now + Duration::from_secs(after_s));
        assert_eq!([0; 4].map(|_| take("192.0.2.1", 0)), [Ok(()), Ok(()), Ok(()), Err(Duration::from_secs(20))]);
        assert_eq!(take("192.0.2.2", 0), Ok(()));
        assert_eq!([take("192.0.2.1", 20), take("192.0.2.1", 25)], [Ok(()), Err(Duration::from_secs(15))]);
        assert_eq!((take("192.0.2.3", 100), limit.buckets.lock().full_at.len()), (Ok(()), 1));
    }
}
