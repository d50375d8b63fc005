//! Durations in flags and in the configuration, such as `500ms`, `5s` or `1h 30m`.

use std::ops::RangeInclusive;
use std::time::Duration;

pub const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// Parses a duration with units. A bare number counts in `bare_unit`, for the flags and keys that always took one.
pub fn parse(text: &str, bare_unit: Duration) -> Result<Duration, String> {
    let text = text.trim();
    let parsed = match text.parse::<u64>() {
        Ok(count) => {
            let nanos = bare_unit.as_nanos().checked_mul(count.into()).filter(|n| *n <= Duration::MAX.as_nanos());
            nanos.map(Duration::from_nanos_u128).ok_or_else(|| "it is too long".to_owned())
        }
        Err(_) => humantime::parse_duration(text).map_err(|error| error.to_string()),
    };
    parsed.map_err(|cause| format!("`{text}` is not a duration ({cause}); examples: 500ms, 5s, 10m, 24h, 7d"))
}

/// A clap parser for a flag that holds whole milliseconds.
pub fn millis(text: &str) -> Result<u64, String> {
    whole(text, MILLISECOND)
}

/// A clap parser for a flag that holds whole seconds.
pub fn seconds(text: &str) -> Result<u64, String> {
    whole(text, SECOND)
}

/// A clap parser for a flag that holds seconds with a fraction.
pub fn fractional_seconds(text: &str) -> Result<f64, String> {
    let number = text.trim().parse().ok().filter(|seconds: &f64| !seconds.is_nan());
    number.map_or_else(|| Ok(parse(text, SECOND)?.as_secs_f64()), Ok)
}

/// Like [`millis`], within `range`.
pub fn millis_in(range: RangeInclusive<u64>) -> impl Fn(&str) -> Result<u64, String> + Clone {
    move |text| whole_in(text, MILLISECOND, &range)
}

/// Like [`seconds`], within `range`.
pub fn seconds_in<T: TryFrom<u64>>(range: RangeInclusive<u64>) -> impl Fn(&str) -> Result<T, String> + Clone {
    move |text| T::try_from(whole_in(text, SECOND, &range)?).map_err(|_| format!("`{text}` is too long"))
}

fn whole_in(text: &str, unit: Duration, range: &RangeInclusive<u64>) -> Result<u64, String> {
    let count = whole(text, unit)?;
    if !range.contains(&count) {
        let bound = |count: &u64| humantime::format_duration(unit.saturating_mul((*count).try_into().unwrap_or(!0)));
        return Err(format!("`{text}` must be between {} and {}", bound(range.start()), bound(range.end())));
    }
    Ok(count)
}

/// Parses a duration as a whole number of `unit`s.
pub fn whole(text: &str, unit: Duration) -> Result<u64, String> {
    let nanos = parse(text, unit)?.as_nanos();
    if !nanos.is_multiple_of(unit.as_nanos()) {
        return Err(format!("`{text}` must be a multiple of {}", humantime::format_duration(unit)));
    }
    u64::try_from(nanos / unit.as_nanos()).map_err(|_| format!("`{text}` is too long"))
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn units_and_bare_numbers_are_accepted() {
        for (text, ms) in [("75", 75), (" 5s ", 5_000), ("5 s", 5_000), ("1.5s", 1_500), ("1h 30m", 5_400_000)] {
            assert_eq!(millis(text), Ok(ms), "{text}");
        }
        assert_eq!((seconds("600"), seconds("24h"), seconds("7d")), (Ok(600), Ok(86_400), Ok(604_800)));
        assert_eq!((fractional_seconds("1.25"), fractional_seconds("1250ms")), (Ok(1.25), Ok(1.25)));
    }

    #[test]
    fn errors_say_what_is_allowed() {
        for text in ["", "s", "-5s", "1.5", "5 parsecs", "99999999999999999999999s"] {
            assert!(millis(text).unwrap_err().contains("examples: 500ms"), "{text}");
        }
        assert!(fractional_seconds("nan").is_err());
        assert_eq!(seconds("1500ms").unwrap_err(), "`1500ms` must be a multiple of 1s");
        assert_eq!(millis("18446744073709551615s").unwrap_err(), "`18446744073709551615s` is too long");
        assert_eq!(seconds_in::<u32>(60..=3_600)("2h").unwrap_err(), "`2h` must be between 1m and 1h");
        assert_eq!((seconds_in::<u32>(60..=3_600)("1h"), millis_in(0..=500)("0")), (Ok(3_600), Ok(0)));
    }

    #[test]
    fn whatever_parses_is_printed_as_the_same_duration() {
        let parts = ["0", "7", "999999999", "18446744073709551615", ".", " ", "-", "ns", "ms", "s", "h", "y", "µ"];
        let mut rng = StdRng::seed_from_u64(1);
        let mut parsed = 0;
        for _ in 0..20_000 {
            let text: String = (0..rng.random_range(1..7)).map(|_| parts[rng.random_range(..parts.len())]).collect();
            if let Ok(duration) = parse(&text, SECOND) {
                assert_eq!(parse(&humantime::format_duration(duration).to_string(), SECOND), Ok(duration), "{text}");
                parsed += 1;
            }
        }
        assert!(parsed > 500, "{parsed}");
    }
}
