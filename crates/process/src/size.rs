//! Sizes in the configuration, such as `512KiB`, `4 GiB` or `1.5GB`.

const UNITS: [(&str, u64); 10] = [
    ("", 1),
    ("b", 1),
    ("kb", 1_000),
    ("mb", 1_000_000),
    ("gb", 1_000_000_000),
    ("tb", 1_000_000_000_000),
    ("kib", 1 << 10),
    ("mib", 1 << 20),
    ("gib", 1 << 30),
    ("tib", 1 << 40),
];

/// Parses a number of bytes, rounded down. The unit may be in either case; a bare number counts bytes.
pub fn parse(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let bytes = || {
        let (_, unit) = UNITS.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit.trim_start()))?;
        let digits: u128 = format!("{whole}{fraction}").parse().ok()?;
        let scale = 10u128.checked_pow(fraction.len().try_into().ok()?)?;
        u64::try_from(digits.checked_mul((*unit).into())? / scale).ok()
    };
    bytes().ok_or_else(|| format!("{text:?} is not a size; examples: 512KiB, 32MiB, 4GiB, 1.5GB"))
}

/// Like [`parse`], but `off` is `None`.
pub fn parse_or_off(text: &str) -> Result<Option<u64>, String> {
    if text.trim().eq_ignore_ascii_case("off") {
        return Ok(None);
    }
    parse(text).map(Some).map_err(|cause| format!("{cause}, or off"))
}

#[cfg(test)]
mod tests {
    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    #[test]
    fn units_and_bare_numbers_are_accepted() {
        for (text, bytes) in [("75", 75), (" 4 GiB ", 4 << 30), ("32mib", 32 << 20), ("1.5GB", 1_500_000_000)] {
            assert_eq!(parse(text), Ok(bytes), "{text}");
        }
        assert_eq!((parse_or_off("off"), parse_or_off("1KiB")), (Ok(None), Ok(Some(1_024))));
    }

    #[test]
    fn errors_say_what_is_allowed() {
        for text in ["", ".", "GiB", "-1", "+1", "4G", "1.2.3MiB", "4 GiB 2", "16777216TiB", "off"] {
            assert!(parse(text).unwrap_err().contains("examples: 512KiB"), "{text}");
        }
    }

    #[test]
    fn whatever_parses_is_the_same_size_in_bytes() {
        let parts = ["0", "7", "999999999", "18446744073709551615", ".", " ", "-", "B", "kB", "MiB", "TiB", "µ"];
        let mut rng = StdRng::seed_from_u64(1);
        let mut parsed = 0;
        for _ in 0..20_000 {
            let text: String = (0..rng.random_range(1..7)).map(|_| parts[rng.random_range(..parts.len())]).collect();
            if let Ok(bytes) = parse(&text) {
                assert_eq!(parse(&format!("{bytes} B")), Ok(bytes), "{text}");
                parsed += 1;
            }
        }
        assert!(parsed > 500, "{parsed}");
    }
}
