//! Points in time as people write them.

use time::format_description::well_known::Iso8601;
use time::{OffsetDateTime, PrimitiveDateTime};

pub fn now_ms() -> u64 {
    kindred_client::env::real().clock.wall_ms()
}

/// Parses a time or an age. It returns Unix milliseconds.
pub fn moment(text: &str) -> Result<u64, String> {
    parse(text, now_ms()).ok_or_else(|| {
        let examples = r#""2026-03-01 14:30", 2026-03-01T14:30:00+01:00, 90m, "an hour ago""#;
        format!("`{text}` is not a time or an age; examples: {examples}")
    })
}

fn parse(text: &str, now_ms: u64) -> Option<u64> {
    let text = text.trim();
    let lowercase = text.to_ascii_lowercase();
    let age = match lowercase.trim_end_matches("ago").trim_end() {
        "now" => "0s".to_owned(),
        "yesterday" => "1d".to_owned(),
        "half an hour" => "30m".to_owned(),
        age => {
            age.strip_prefix("an ").or(age.strip_prefix("a ")).map_or_else(|| age.to_owned(), |unit| format!("1{unit}"))
        }
    };
    if let Ok(age) = humantime::parse_duration(&age) {
        return Some(now_ms.saturating_sub(u64::try_from(age.as_millis()).ok()?));
    }
    let iso = text.to_ascii_uppercase().trim_end_matches("UTC").trim_end().replacen(' ', "T", 1).replace(' ', "");
    let iso = if iso.contains('T') { iso } else { iso + "T00:00" };
    let in_utc = || PrimitiveDateTime::parse(&iso, &Iso8601::PARSING).map(PrimitiveDateTime::assume_utc);
    let time = OffsetDateTime::parse(&iso, &Iso8601::PARSING).or_else(|_| in_utc()).ok()?;
    u64::try_from(time.unix_timestamp_nanos() / 1_000_000).ok().filter(|ms| *ms > 0)
}

#[cfg(test)]
mod tests {
    use kindred_process::output::timestamp;
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn times_are_accepted_as_people_write_them() {
        let now_ms = parse("2026-03-01 16:30:00Z", 0).unwrap();
        for text in ["2h", "2h ago", " 120m", "2026-03-01 14:30", "2026-03-01T15:30:00+01:00", "2026-03-01 14:30 UTC"] {
            assert_eq!(parse(text, now_ms), Some(now_ms - 7_200_000), "{text}");
        }
        for (text, minutes) in
            [("An hour ago", 60), ("half an hour ago", 30), ("20 minutes ago", 20), ("yesterday", 1_440)]
        {
            assert_eq!(parse(text, now_ms), Some(now_ms - 60_000 * minutes), "{text}");
        }
        assert_eq!(parse("2026-03-01", now_ms), Some(now_ms - 59_400_000));
        for text in ["", "14:30", "an", "soon", "2026-02-30", "1969-01-01", "90"] {
            assert_eq!(parse(text, now_ms), None, "{text}");
        }
    }

    #[test]
    fn every_printed_time_can_be_passed_back() {
        let mut random = StdRng::seed_from_u64(1);
        for _ in 0..2_000 {
            let ms = 1_000 * random.random_range(1..4_000_000_000_u64);
            assert_eq!(parse(&timestamp(ms), 0), Some(ms));
            assert_ne!(parse(&timestamp(ms)[..random.random_range(0..10)], 0), Some(ms));
        }
    }
}
