//! The settings of admission control. These defaults are also the configuration defaults.

/// Every limit applies to one node. A rate or maximum of 0 means no limit.
///
/// A rate of `n` per minute allows a burst of `n`, and then one attempt every `1 / n` minutes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Config {
    /// False turns off the rate limits, the bound on open tickets, the queues and the incident throttle.
    pub enabled: bool,
    /// Tickets scanned by the devices of one account.
    pub account_per_minute: u32,
    /// Tickets opened by one device key.
    pub device_per_minute: u32,
    /// Tickets opened from one client address prefix. A carrier's NAT puts thousands of users behind one.
    pub address_per_minute: u32,
    /// Tickets opened through one gateway certificate.
    pub gateway_per_minute: u32,
    /// Tickets that this node has issued and that could still be open.
    pub open_tickets_max: u32,
    /// New pairings are queued once commits take this many times as long as without load. A lower value favours the
    /// latency of other calls, and a higher one throughput.
    pub latency_factor: u32,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            enabled: true,
            account_per_minute: 120,
            device_per_minute: 60,
            address_per_minute: 1_200,
            gateway_per_minute: 120_000,
            open_tickets_max: 100_000,
            // In a storm, a commit's latency includes its wait in the low-priority queue. This leaves room for it.
            latency_factor: 32,
        }
    }
}

impl Config {
    /// Only the adaptive limits, the queues and the incident throttle. For load generators, whose few accounts and
    /// addresses act for many users.
    pub fn without_rate_limits() -> Self {
        Self {
            account_per_minute: 0,
            device_per_minute: 0,
            address_per_minute: 0,
            gateway_per_minute: 0,
            open_tickets_max: 0,
            ..Self::default()
        }
    }
}
