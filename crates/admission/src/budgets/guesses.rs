//! Limits the wrong codes that an account may try. A code without an account has no ticket that could count them.

use parking_lot::Mutex;

use crate::expiring::Expiring;
use crate::limits::{PAID_ATTEMPTS_MAX, WRONG_CODES_PER_MINUTE};
use crate::rate_limit::{Clock, RateLimit};
use crate::refusal::{Refusal, Scope};

/// How long the same code is free. A client repeats a scan for a new nonce, and after a failure.
const PAID_GUESS_TTL_MS: u64 = 60_000;

pub struct CodeGuesses {
    clock: Clock,
    limit: Option<RateLimit>,
    paid: Mutex<Expiring<[u8; 32], ()>>,
}

impl CodeGuesses {
    pub fn new(clock: &Clock) -> Self {
        Self {
            clock: clock.clone(),
            limit: RateLimit::per_minute(Scope::Account, WRONG_CODES_PER_MINUTE, clock),
            paid: Mutex::new(Expiring::new(PAID_ATTEMPTS_MAX)),
        }
    }

    /// Pays before the search, so that concurrent guesses cannot exceed the limit. `guess` is a digest of the account
    /// and the code. Returns `None` if it is already paid for.
    pub fn charge<'a>(&'a self, account: &'a [u8], guess: [u8; 32]) -> Result<Option<GuessCharge<'a>>, Refusal> {
        let now_ms = self.clock.now_ms();
        let mut paid = self.paid.lock();
        paid.remove_expired(now_ms);
        let Some(limit) = self.limit.as_ref().filter(|_| paid.get(&guess).is_none()) else { return Ok(None) };
        limit.charge(account)?;
        paid.insert(guess, (), now_ms + PAID_GUESS_TTL_MS);
        Ok(Some(GuessCharge { limit, account }))
    }
}

/// The payment for a guess. Refund it if the code was right.
pub struct GuessCharge<'a> {
    limit: &'a RateLimit,
    account: &'a [u8],
}

impl GuessCharge<'_> {
    pub fn refund(self) {
        self.limit.refund(self.account);
    }
}
