//! Keeps users' text from acting on a terminal, or from reordering what a reader sees.

use std::borrow::Cow;

/// Whether `c` is a control character, breaks a line, or changes the direction of the text around it.
pub fn is_active(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{206f}')
}

/// Escapes every [active](is_active) character as JSON does, so that a line of JSON keeps its value.
pub fn inert_line(text: &str) -> Cow<'_, str> {
    if !text.contains(is_active) {
        return text.into();
    }
    let escape = |c: char| match c {
        '\n' => r"\n".to_owned(),
        _ if is_active(c) => format!(r"\u{:04x}", u32::from(c)),
        _ => c.to_string(),
    };
    text.chars().map(escape).collect()
}

/// [`inert_line`] for each line.
pub fn inert_lines(text: &str) -> String {
    text.split('\n').map(inert_line).collect::<Vec<_>>().join("\n")
}

/// Removes control characters, and escapes those that change the direction of text.
pub fn printable(text: &str) -> String {
    inert_line(&text.replace(char::is_control, "")).into_owned()
}

/// Shows control and invisible characters as escapes, so that a client's text cannot move the cursor, reorder a line
/// or pass for another value.
pub fn escaped(text: &str) -> String {
    let escape = |c: char| if matches!(c, '"' | '\'' | '\\') { c.to_string() } else { c.escape_debug().to_string() };
    text.chars().map(escape).collect()
}

#[cfg(test)]
mod tests {
    use kindred_test_support::fuzz;

    use super::*;

    #[test]
    fn only_active_characters_are_escaped() {
        assert_eq!(inert_line("a\u{202e}b\u{1b}[2J\u{9b}\r\n"), r"a\u202eb\u001b[2J\u009b\u000d\n");
        assert_eq!(inert_lines("a\u{2067}\nb\n"), "a\\u2067\nb\n");
        let names = "هاتف 電話 👩\u{200d}💻";
        assert_eq!(inert_line(names), names);
    }

    #[test]
    fn json_keeps_its_value() {
        fuzz::run_text(1, &["a\\\u{202e}\"\u{7f}\u{85}\u{2028}\n\u{61c}"], 1_000, |text| {
            let json = serde_json::to_string(text).unwrap();
            let line = inert_line(&json);
            assert!(!line.contains(is_active), "{line}");
            assert_eq!(serde_json::from_str::<String>(&line).unwrap(), text);
        });
    }
}
