//! Link budgets: the rate limits on opening and scanning tickets, and the bound on open tickets.
//!
//! Each has a `check`, which changes nothing and may run before the proof is verified, and a `charge`, which must run
//! only after it. A charge that is dropped stays paid, because a caller that hangs up may still have had its effect.
//!
//! **Invariant:** one request is paid for at most once, however often it is repeated.

pub(crate) mod guesses;
mod open_tickets;
#[cfg(test)]
mod tests;

use parking_lot::{Mutex, MutexGuard};

use self::open_tickets::OpenTickets;
use crate::address::AddressPrefix;
use crate::config::Config;
use crate::expiring::Expiring;
use crate::limits::PAID_ATTEMPTS_MAX;
use crate::rate_limit::{Clock, RateLimit};
use crate::refusal::{Refusal, Scope};

/// How long the retry of a scan is free. Longer than any ticket's lifetime.
const PAID_SCAN_TTL_MS: u64 = 5 * 60_000;

type TicketKey = [u8; 16];

/// Whom a new ticket counts against.
#[derive(Clone, Copy, Debug)]
pub struct OpenKeys<'a> {
    /// The same for every retry of the request.
    pub ticket: [u8; 16],
    pub ttl_ms: u64,
    pub device: &'a [u8],
    pub address: Option<AddressPrefix>,
    pub gateway: &'a str,
}

#[derive(Clone, Copy, Debug)]
pub struct ScanKeys<'a> {
    pub account: &'a [u8],
    /// A digest that is the same for every retry of the request, and differs for any other request.
    pub request: [u8; 32],
}

pub struct Budgets {
    clock: Clock,
    account: Option<RateLimit>,
    device: Option<RateLimit>,
    address: Option<RateLimit>,
    gateway: Option<RateLimit>,
    bounds_tickets: bool,
    tickets: Mutex<OpenTickets>,
    paid_scans: Mutex<Expiring<[u8; 32], ()>>,
}

impl Budgets {
    pub fn new(config: &Config, clock: Clock) -> Self {
        Self {
            account: RateLimit::per_minute(Scope::Account, config.account_per_minute, &clock),
            device: RateLimit::per_minute(Scope::Device, config.device_per_minute, &clock),
            address: RateLimit::per_minute(Scope::Address, config.address_per_minute, &clock),
            gateway: RateLimit::per_minute(Scope::Gateway, config.gateway_per_minute, &clock),
            bounds_tickets: config.open_tickets_max > 0,
            tickets: Mutex::new(OpenTickets::new(config.open_tickets_max as usize)),
            paid_scans: Mutex::new(Expiring::new(PAID_ATTEMPTS_MAX)),
            clock,
        }
    }

    /// False if no limit applies to new tickets, so that they need not be charged.
    pub fn limits_tickets(&self) -> bool {
        self.bounds_tickets || self.device.is_some() || self.address.is_some() || self.gateway.is_some()
    }

    pub fn limits_scans(&self) -> bool {
        self.account.is_some()
    }

    pub fn open_tickets(&self) -> usize {
        self.tickets().len()
    }

    /// Whether this node has already issued the ticket.
    pub fn is_issued(&self, ticket: &[u8; 16]) -> bool {
        self.tickets().is_paid(ticket)
    }

    /// Stops counting a ticket that was approved.
    pub fn close_ticket(&self, ticket: &[u8; 16]) {
        self.tickets().remove(ticket);
    }

    pub fn check_open(&self, keys: &OpenKeys<'_>) -> Result<(), Refusal> {
        self.check_open_in(&self.tickets(), keys)
    }

    /// Returns `None` if the ticket is already paid for.
    pub fn charge_open<'a>(&'a self, keys: OpenKeys<'a>) -> Result<Option<OpenCharge<'a>>, Refusal> {
        // The lock makes the check and the charges one step.
        let mut tickets = self.tickets();
        if tickets.is_paid(&keys.ticket) {
            return Ok(None);
        }
        self.check_open_in(&tickets, &keys)?;
        self.open_limits(&keys).try_for_each(|(limit, key)| limit.charge(key))?;
        let is_first = !tickets.contains(&keys.ticket);
        tickets.insert(&keys, false, self.clock.now_ms().saturating_add(keys.ttl_ms));
        Ok(Some(OpenCharge { budgets: self, keys, is_first, is_refunded: false }))
    }

    pub fn check_scan(&self, keys: &ScanKeys<'_>) -> Result<(), Refusal> {
        match &self.account {
            Some(limit) if !self.is_scan_paid(keys) => limit.check(keys.account),
            _ => Ok(()),
        }
    }

    /// Returns `None` if the scan is free or already paid for.
    pub fn charge_scan<'a>(&'a self, keys: ScanKeys<'a>) -> Result<Option<ScanCharge<'a>>, Refusal> {
        let Some(limit) = self.account.as_ref().filter(|_| !self.is_scan_paid(&keys)) else { return Ok(None) };
        limit.charge(keys.account)?;
        Ok(Some(ScanCharge { budgets: self, limit, keys, is_refunded: false }))
    }

    fn is_scan_paid(&self, keys: &ScanKeys<'_>) -> bool {
        let mut paid = self.paid_scans.lock();
        paid.remove_expired(self.clock.now_ms());
        paid.get(&keys.request).is_some()
    }

    fn tickets(&self) -> MutexGuard<'_, OpenTickets> {
        let mut tickets = self.tickets.lock();
        tickets.remove_expired(self.clock.now_ms());
        tickets
    }

    fn check_open_in(&self, tickets: &OpenTickets, keys: &OpenKeys<'_>) -> Result<(), Refusal> {
        if tickets.is_paid(&keys.ticket) {
            return Ok(());
        }
        self.open_limits(keys).try_for_each(|(limit, key)| limit.check(key))?;
        if tickets.contains(&keys.ticket) { Ok(()) } else { tickets.check_room(keys, self.clock.now_ms()) }
    }

    /// The rate limits that apply, from the narrowest to the widest, each with its key.
    fn open_limits<'a>(&'a self, keys: &'a OpenKeys<'a>) -> impl Iterator<Item = (&'a RateLimit, &'a [u8])> {
        let limits = [
            self.device.as_ref().zip(Some(keys.device)),
            self.address.as_ref().zip(keys.address.as_ref().map(AddressPrefix::as_bytes)),
            self.gateway.as_ref().zip(Some(keys.gateway.as_bytes())),
        ];
        limits.into_iter().flatten()
    }

    fn refund_open(&self, keys: &OpenKeys<'_>) {
        self.open_limits(keys).for_each(|(limit, key)| limit.refund(key));
    }
}

/// The payment for a new ticket. Drop it once the ticket is issued.
pub struct OpenCharge<'a> {
    budgets: &'a Budgets,
    keys: OpenKeys<'a>,
    /// False if another attempt of the same request may have opened the ticket.
    is_first: bool,
    is_refunded: bool,
}

impl OpenCharge<'_> {
    /// Returns the attempt. If the ticket `may_exist` nevertheless, it still counts as open.
    pub fn refund(mut self, may_exist: bool) {
        self.is_refunded = true;
        let mut tickets = self.budgets.tickets();
        self.budgets.refund_open(&self.keys);
        if self.is_first && !may_exist && !tickets.is_paid(&self.keys.ticket) {
            tickets.remove(&self.keys.ticket);
        }
    }
}

impl Drop for OpenCharge<'_> {
    fn drop(&mut self) {
        if self.is_refunded {
            return;
        }
        let keys = &self.keys;
        let mut tickets = self.budgets.tickets();
        if tickets.is_paid(&keys.ticket) {
            // A concurrent attempt of the same request has paid.
            self.budgets.refund_open(keys);
        } else {
            tickets.insert(keys, true, self.budgets.clock.now_ms().saturating_add(keys.ttl_ms));
        }
    }
}

/// The payment for a scan. Drop it once the scan is decided.
pub struct ScanCharge<'a> {
    budgets: &'a Budgets,
    limit: &'a RateLimit,
    keys: ScanKeys<'a>,
    is_refunded: bool,
}

impl ScanCharge<'_> {
    pub fn refund(mut self) {
        self.is_refunded = true;
    }
}

impl Drop for ScanCharge<'_> {
    fn drop(&mut self) {
        let mut paid = self.budgets.paid_scans.lock();
        if self.is_refunded || paid.get(&self.keys.request).is_some() {
            self.limit.refund(self.keys.account);
        } else {
            paid.insert(self.keys.request, (), self.budgets.clock.now_ms() + PAID_SCAN_TTL_MS);
        }
    }
}
