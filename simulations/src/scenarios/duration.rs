//! Parses the durations of a scenario file.

use anyhow::Context as _;

pub(super) fn parse_ms(text: &str) -> anyhow::Result<u64> {
    u64::try_from(parse_signed_ms(text)?).with_context(|| format!("duration `{text}` must not be negative"))
}

/// Parses a duration such as `12.5s`, `300ms`, `2m` or `-1h`.
pub(super) fn parse_signed_ms(text: &str) -> anyhow::Result<i64> {
    let units = [("ms", 1.0), ("s", 1_000.0), ("m", 60_000.0), ("h", 3_600_000.0), ("d", 86_400_000.0)];
    let parsed = units.iter().find_map(|(unit, factor)| {
        let number: f64 = text.strip_suffix(unit)?.trim().parse().ok()?;
        Some(number * factor)
    });
    let parsed = parsed.filter(|ms: &f64| ms.is_finite() && ms.abs() <= 1e12);
    #[expect(clippy::cast_possible_truncation, reason = "bounded just above")]
    parsed
        .map(|ms| ms.round() as i64)
        .with_context(|| format!("invalid duration `{text}`; expected a value such as 300ms, 12.5s, 2m or 1h"))
}
