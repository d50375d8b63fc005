//! Sizes in the configuration, such as `512KiB`, `4 GiB` or `1.5GB`.

/// Parses a number of bytes. The unit may be in either case; a bare number counts bytes.
pub fn parse(text: &str) -> Result<u64, String> {
    let size = text.trim().parse::<bytesize::ByteSize>().ok().map(|size| size.0);
    // The library saturates.
    let size = size.filter(|bytes| *bytes < u64::MAX);
    size.ok_or_else(|| format!("{:?} is not a size; examples: 512KiB, 32MiB, 4GiB, 1.5GB", text.trim()))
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
        for text in ["", ".", "GiB", "-1", "1.2.3MiB", "4 GiB 2", "16777216TiB", "off"] {
            assert!(parse(text).unwrap_err().contains("examples: 512KiB"), "{text}");
        }
    }
}
