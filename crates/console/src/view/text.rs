//! Formats figures, and makes invisible characters visible.

use std::fmt::Write as _;

pub(crate) use kindred_process::output::duration;
use kindred_process::text::is_active;
pub(crate) use kindred_reports::health::count;

/// Replaces control and bidirectional formatting characters with their code points, so that a device name cannot
/// reorder or hide the text around it.
pub(crate) fn reveal(text: &str) -> String {
    let mut revealed = String::with_capacity(text.len());
    for c in text.chars() {
        if is_active(c) && c != '\n' {
            // Writing to a string cannot fail.
            let _ = write!(revealed, "[U+{:04X}]", u32::from(c));
        } else {
            revealed.push(c);
        }
    }
    revealed
}

/// `part / whole`, limited to 0 to 1. It is 0 if `whole` is.
pub(crate) fn share(part: u64, whole: u64) -> f64 {
    if whole == 0 { 0.0 } else { (part as f64 / whole as f64).min(1.0) }
}

/// Formats a share. Only none is 0% and only all is 100%.
pub(crate) fn percent(part: u64, whole: u64) -> String {
    if whole == 0 { "–".to_owned() } else { kindred_reports::health::percent(Some(share(part, whole))) }
}

/// Capitalizes a message from the cluster and ends it with a full stop.
pub(crate) fn sentence(text: &str) -> String {
    let mut chars = text.trim_end_matches('.').chars();
    chars.next().map(|first| format!("{}{}.", first.to_uppercase(), chars.as_str())).unwrap_or_default()
}

pub(crate) fn or<'a>(text: &'a str, fallback: &'a str) -> &'a str {
    if text.is_empty() { fallback } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hidden_characters_are_shown_and_other_scripts_are_kept() {
        assert_eq!(reveal("a\u{202e}b\u{1b}[0m\u{2066}\0"), "a[U+202E]b[U+001B][0m[U+2066][U+0000]");
        let names = "هاتف 電話 👩\u{200d}💻";
        assert_eq!(reveal(names), names);
    }

    #[test]
    fn rounding_hides_no_failure() {
        let shares = [(0, 0), (0, 9), (1, 100_000), (1, 3), (99_999, 100_000), (7, 5)];
        assert_eq!(shares.map(|(part, whole)| percent(part, whole)), ["–", "0%", "0.1%", "33.3%", "99.9%", "100%"]);
    }

    #[test]
    fn durations_have_no_zero_parts() {
        let durations = [250, 10_000, 4_100, 300_000, 310_000, 3_600_000].map(duration);
        assert_eq!(durations, ["250 ms", "10 s", "4.1 s", "5 min", "5 min 10 s", "1 h"]);
    }
}
