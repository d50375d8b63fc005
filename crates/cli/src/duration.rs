//! Durations in flags and in the configuration, such as `500ms`, `5s` or `1h 30m`.

use std::time::Duration;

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
    whole(text, Duration::from_millis(1))
}

/// A clap parser for a flag that holds whole seconds.
pub fn seconds(text: &str) -> Result<u64, String> {
    whole(text, Duration::from_secs(1))
}

/// Parses a duration as a whole number of `unit`s.
pub fn whole(text: &str, unit: Duration) -> Result<u64, String> {
    let nanos = parse(text, unit)?.as_nanos();
    if !nanos.is_multiple_of(unit.as_nanos()) {
        return Err(format!("`{text}` must be a multiple of {}", humantime::format_duration(unit)));
    }
    u64::try_from(nanos / unit.as_nanos()).map_err(|_| format!("`{text}` is too long"))
}
