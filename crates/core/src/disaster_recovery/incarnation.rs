//! Incarnations keep counters unique across a disaster recovery that lost acknowledged writes. See
//! `docs/how-to/disaster-recovery.md`.
//!
//! ```text
//!   bits 40 and up: incarnation │ bits 0 to 39: counter
//! ```
//!
//! Log indexes, terms and feed positions carry the incarnation, as do an account's `set_version`, `next_session_seq`,
//! `record_version` and both epochs. Numbers issued in the lost log tail are therefore never reissued (I4, I24),
//! earlier approvals and proofs are void (I22), and a client that saw lost state finds its view outdated.
//!
//! Only a disaster recovery sets the low bits of `auth_epoch` to 0. Zero therefore means that the account existed at
//! the recovery and that nothing has raised its epoch since. See [`allows_readmission`].
//!
//! **Invariant:** a disaster recovery ends no session and changes no session record.

use std::collections::BTreeSet;

use crate::limits::INCARNATION_NUMBERS;
use crate::model::Account;

/// The incarnation that a log index or a term belongs to.
pub const fn of(number: u64) -> u64 {
    number / INCARNATION_NUMBERS
}

/// Moves a log index or term into `incarnation`, above every value of earlier incarnations.
pub const fn with_incarnation(number: u64, incarnation: u64) -> u64 {
    incarnation * INCARNATION_NUMBERS + number % INCARNATION_NUMBERS
}

/// Initial value of a counter for an account created at `log_index`: `number`, offset by the incarnation, because a
/// recovery may have lost an account with the same id.
pub const fn initial(number: u64, log_index: u64) -> u64 {
    number.saturating_add(of(log_index) * INCARNATION_NUMBERS)
}

/// Moves a counter into the next incarnation.
pub(crate) const fn next_incarnation(number: u64) -> u64 {
    number.saturating_add(INCARNATION_NUMBERS)
}

/// Whether lost sessions may be readmitted: the account existed at the disaster recovery and has had no UnlinkOthers,
/// Lock or ReplacePrimary since (I22). Only stored entries and those of 0.4.0 nodes readmit a session.
pub const fn allows_readmission(account: &Account) -> bool {
    account.auth_epoch.is_multiple_of(INCARNATION_NUMBERS)
}

/// Whether `numbers` are all the session numbers issued before `next`. Recoveries leave gaps in the high bits, but the
/// low bits must count up without any.
pub fn is_complete_sequence(numbers: &BTreeSet<u64>, next: u64) -> bool {
    let counted = (1_u64..).zip(numbers).all(|(count, number)| number % INCARNATION_NUMBERS == count);
    let issued = u64::try_from(numbers.len()).unwrap_or(u64::MAX);
    counted && next % INCARNATION_NUMBERS == issued + 1 && numbers.last().is_none_or(|last| *last < next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_incarnations_have_greater_numbers() {
        let lost = with_incarnation(7_000_000, 0);
        let first = with_incarnation(12, 1);
        assert_eq!((lost, of(lost), of(first)), (7_000_000, 0, 1));
        assert!(first > lost && with_incarnation(3, 2) > with_incarnation(INCARNATION_NUMBERS - 1, 1));
        assert_eq!((initial(1, 12), initial(1, first)), (1, INCARNATION_NUMBERS + 1));
    }

    #[test]
    fn sequence_is_complete_across_incarnations() {
        let late = |number| with_incarnation(number, 1);
        let numbers = BTreeSet::from([1, 2, late(3), late(4)]);
        assert!(is_complete_sequence(&numbers, late(5)) && is_complete_sequence(&BTreeSet::from([1, 2]), late(3)));
        assert!(!is_complete_sequence(&numbers, late(6)), "last number is missing");
        assert!(!is_complete_sequence(&BTreeSet::from([1, late(3)]), late(4)), "a number before the gap is missing");
        assert!(!is_complete_sequence(&numbers, 5), "`next` is not above all numbers");
    }
}
