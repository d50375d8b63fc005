//! The users who wait for a turn, most of whom have been refused and will call again. Times are in microseconds.

use crate::address::AddressPrefix;
use crate::expiring::Expiring;
use crate::limits::{LINE_PLACE_TTL, LINE_PLACES_MAX, LINE_RETRY_MAX, RATE_KEYS_MAX};

pub(super) const SECOND: u64 = 1_000_000;
/// The places of one address prefix are at least this many turns apart, so that others fit between them.
const ADDRESS_SPACING: u64 = 4;
/// A prefix whose places reach this far into the future gets no more of them.
const ADDRESS_LEAD_MAX: u64 = 300 * SECOND;
/// A place outlasts a turn that brings no ticket, as after a stale nonce, but only this many.
const TURNS_MAX: u8 = 3;
/// Bounds the work of one call after a crowd has left.
const EXPIRIES_PER_CALL: usize = 64;

/// A hash of a device key.
pub(super) type User = u64;

#[derive(Clone, Copy)]
pub(super) struct Place {
    /// The lowest goes first. It is never before the user's first call, so only finitely many users can overtake.
    pub(super) rank: u64,
    /// When the user was told to return.
    pub(super) due: u64,
    /// The value of [`Line::turns`] at which all earlier users will have been served.
    expected_turn: u64,
    turns: u8,
}

pub(super) struct Line {
    places: Expiring<User, Place>,
    /// The expiry is the rank of the prefix's next place.
    addresses: Expiring<AddressPrefix, ()>,
    turns: u64,
}

impl Default for Line {
    fn default() -> Self {
        Self { places: Expiring::new(LINE_PLACES_MAX), addresses: Expiring::new(RATE_KEYS_MAX), turns: 0 }
    }
}

impl Line {
    pub(super) fn expire(&mut self, now: u64) {
        for _ in 0..EXPIRIES_PER_CALL {
            if self.places.pop_expired(now).is_none() && self.addresses.pop_expired(now).is_none() {
                return;
            }
        }
    }

    /// The user's place, which is new unless they have one. A full line does not remember it. `rate` is per second.
    pub(super) fn join(&mut self, user: User, address: Option<AddressPrefix>, rate: u64, now: u64) -> Place {
        if let Some(place) = self.places.get(&user) {
            return *place;
        }
        let rank = address.and_then(|address| self.addresses.expiry(&address)).unwrap_or(0).max(now);
        let place = Place { rank, due: now, expected_turn: self.turns + self.places.len() as u64, turns: 0 };
        if self.places.len() < LINE_PLACES_MAX && rank < now + ADDRESS_LEAD_MAX {
            self.keep(user, place, now);
            if let Some(address) = address {
                self.addresses.insert(address, (), rank + (ADDRESS_SPACING * SECOND / rate).min(SECOND));
            }
        }
        place
    }

    /// Returns how long a refused user should stay away: half of the expected wait, because jitter may double it.
    pub(super) fn defer(&mut self, user: User, rate: u64, now: u64) -> u64 {
        let delay = |ahead: u64| (ahead * SECOND / rate / 2).clamp(SECOND, LINE_RETRY_MAX.as_secs() * SECOND);
        let Some(mut place) = self.places.get(&user).copied() else { return delay(self.places.len() as u64) };
        if place.due <= now {
            place.due = now + delay(place.expected_turn.saturating_sub(self.turns));
            self.keep(user, place, now);
        }
        (place.due - now).max(SECOND)
    }

    pub(super) fn take_turn(&mut self, user: User, now: u64) {
        self.turns += 1;
        if let Some(place) = self.places.remove(&user).filter(|place| place.turns + 1 < TURNS_MAX) {
            self.keep(user, Place { turns: place.turns + 1, due: now, ..place }, now);
        }
    }

    pub(super) fn leave(&mut self, user: User) {
        self.places.remove(&user);
    }

    fn keep(&mut self, user: User, place: Place, now: u64) {
        self.places.insert(user, place, now + LINE_PLACE_TTL.as_secs() * SECOND);
    }
}
