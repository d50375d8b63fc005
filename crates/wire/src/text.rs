//! Turns the bytes of a file into text.

use std::borrow::Cow;

/// The bytes are in an encoding that Kindred does not read.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is not {encoding} text; save the file as UTF-8")]
pub struct NotText {
    line: usize,
    encoding: &'static str,
}

/// Decodes UTF-8, or the encoding that a byte-order mark names. Line endings become `\n`.
pub fn decode(bytes: &[u8]) -> Result<String, NotText> {
    let (text, encoding, has_errors) = encoding_rs::UTF_8.decode(bytes);
    check(text, encoding, |c| c == '\0' || (has_errors && c == char::REPLACEMENT_CHARACTER))
}

/// Like [`decode`], but replaces invalid bytes. For formats with comments, which may be in another encoding.
pub fn decode_lossy(bytes: &[u8]) -> Result<String, NotText> {
    let (text, encoding, _) = encoding_rs::UTF_8.decode(bytes);
    check(text, encoding, |c| c == '\0')
}

fn check(
    text: Cow<'_, str>,
    encoding: &'static encoding_rs::Encoding,
    is_invalid: impl Fn(char) -> bool,
) -> Result<String, NotText> {
    // Text that was copied from a web page can hold zero-width spaces.
    let text = text.replace('\u{200b}', "").replace("\r\n", "\n").replace('\r', "\n");
    match text.lines().position(|line| line.contains(&is_invalid)) {
        Some(index) => Err(NotText { line: index + 1, encoding: encoding.name() }),
        None => Ok(text),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_saved_form_has_the_same_words() {
        for bytes in kindred_test_support::saved_forms("a é\n🔑\n") {
            assert!(decode(&bytes).unwrap().split_whitespace().eq(["a", "é", "🔑"]), "{bytes:?}");
        }
    }

    #[test]
    fn other_encodings_are_rejected_with_advice() {
        let latin = b"a\n# caf\xe9\n";
        assert_eq!(decode(latin).unwrap_err().to_string(), "line 2 is not UTF-8 text; save the file as UTF-8");
        assert_eq!(decode_lossy(latin).unwrap(), "a\n# caf\u{fffd}\n");
        // UTF-16 without a mark, and UTF-32.
        for bytes in [&b"a\0b\0"[..], b"\xff\xfe\0\0a\0\0\0"] {
            assert!(decode(bytes).is_err() && decode_lossy(bytes).is_err(), "{bytes:?}");
        }
    }
}
