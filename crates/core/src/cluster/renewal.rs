//! How often devices renew their tokens.
//!
//! **Invariant:** only a bootstrap or an operator records an interval, so neither an upgrade nor a restore of a cluster
//! without one changes how often its devices renew (I62).

use crate::cluster::settings::{RENEWAL_INTERVAL, RENEWAL_INTERVAL_CHANGED, Settings};
use crate::limits::{TOKEN_RENEW_JITTER_MS, TOKEN_RENEW_MS, TOKEN_RENEW_MS_MAX, TOKEN_RENEW_MS_MIN};

/// Each unit and its milliseconds, largest first.
const UNITS: [(char, u64); 3] = [('h', 3_600_000), ('m', 60_000), ('s', 1_000)];

/// The mean time between two renewals of a device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RenewalInterval {
    ms: u64,
}

impl RenewalInterval {
    pub const MIN: Self = Self { ms: TOKEN_RENEW_MS_MIN };
    /// A new cluster starts with this one.
    pub const MAX: Self = Self { ms: TOKEN_RENEW_MS_MAX };
    /// The interval of a cluster that has recorded none.
    pub const UNRECORDED: Self = Self { ms: TOKEN_RENEW_MS };

    /// Reads a whole number with one unit, such as `30m`. `None` also if it is out of range.
    ///
    /// The state machine calls this, so what it accepts may change only with the cluster version.
    pub fn parse(text: &str) -> Option<Self> {
        let (number, unit_ms) = UNITS.iter().find_map(|(unit, ms)| Some((text.strip_suffix(*unit)?, *ms)))?;
        let ms = number.parse::<u64>().ok()?.checked_mul(unit_ms)?;
        (Self::MIN.ms..=Self::MAX.ms).contains(&ms).then_some(Self { ms }).filter(|_| !number.starts_with(['0', '+']))
    }

    pub fn of(recorded: &Settings) -> Self {
        recorded.0.get(RENEWAL_INTERVAL).and_then(|text| Self::parse(text)).unwrap_or(Self::UNRECORDED)
    }

    /// When the interval last changed, in ms since the Unix epoch.
    pub fn changed_ms(recorded: &Settings) -> Option<u64> {
        recorded.0.get(RENEWAL_INTERVAL_CHANGED)?.parse().ok()
    }

    pub(crate) fn record(self, recorded: &mut Settings, wall_ms: u64) {
        if self != Self::of(recorded) {
            recorded.0.insert(RENEWAL_INTERVAL.to_owned(), self.to_string());
            recorded.0.insert(RENEWAL_INTERVAL_CHANGED.to_owned(), wall_ms.to_string());
        }
    }

    pub const fn ms(self) -> u64 {
        self.ms
    }

    /// How much earlier or later a renewal may be due.
    pub const fn jitter_ms(self) -> u64 {
        self.ms * TOKEN_RENEW_JITTER_MS / TOKEN_RENEW_MS
    }

    /// The time until a new token is due for renewal.
    pub fn delay_ms(self, random: u16) -> u64 {
        self.ms - self.jitter_ms() + 2 * self.jitter_ms() * u64::from(random) / u64::from(u16::MAX)
    }
}

impl std::fmt::Display for RenewalInterval {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (unit, unit_ms) = UNITS.into_iter().find(|(_, ms)| self.ms.is_multiple_of(*ms)).ok_or(std::fmt::Error)?;
        write!(f, "{}{unit}", self.ms / unit_ms)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn only_intervals_within_the_limits_are_read() {
        let read = |text| RenewalInterval::parse(text).map(|interval| interval.to_string());
        assert_eq!(["60s", "90s", "10m", "60m"].map(|text| read(text).unwrap()), ["1m", "90s", "10m", "1h"]);
        for text in ["", "m", "600", "05m", "59s", "61m", "2h", "-1h", "0.5h", "60000ms", "18446744073709551615h"] {
            assert_eq!(read(text), None, "{text}");
        }
    }

    #[test]
    fn jitter_is_a_fifth_of_the_interval() {
        let minutes = |interval: RenewalInterval| [0, u16::MAX].map(|random| interval.delay_ms(random) / 60_000);
        assert_eq!([RenewalInterval::of(&Settings::default()), RenewalInterval::MAX].map(minutes), [[8, 12], [48, 72]]);
    }

    #[test]
    fn a_repeat_is_no_change() {
        let mut recorded = Settings::default();
        for (text, wall_ms, changed_ms) in [("10m", 1, None), ("1h", 2, Some(2)), ("60m", 3, Some(2))] {
            let interval = RenewalInterval::parse(text).unwrap();
            interval.record(&mut recorded, wall_ms);
            assert_eq!(RenewalInterval::of(&recorded), interval);
            assert_eq!(RenewalInterval::changed_ms(&recorded), changed_ms);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn any_text_is_refused_or_survives_a_round_trip(text in "[0-9]{1,4}[hms]|[0-9]{0,22}.{0,3}") {
            if let Some(interval) = RenewalInterval::parse(&text) {
                prop_assert_eq!(RenewalInterval::parse(&interval.to_string()), Some(interval));
            }
        }
    }
}
