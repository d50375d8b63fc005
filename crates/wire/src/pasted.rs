//! Recovers text that a browser, terminal or chat program has escaped or wrapped.
//!
//! Only for values that contain no white space, quotes or brackets: QR payloads, codes, tokens and hexadecimal ids. An
//! account id may contain any byte, so it must never pass through here.

use kindred_core::id::unhex;
use percent_encoding::percent_decode_str;

/// Layers of escaping that are removed. A link in an HTML mail that passed through a redirector has three.
const LAYERS_MAX: usize = 4;

/// Undoes line wrapping, percent-encoding, HTML and backslash escapes and typographic substitutions, and trims quotes,
/// brackets and punctuation from both ends.
pub fn clean(text: &str) -> String {
    let mut text = normalize(text);
    for _ in 0..LAYERS_MAX {
        let decoded = percent_decode_str(&text).decode_utf8_lossy();
        let next = normalize(&html_escape::decode_html_entities(&decoded));
        if next == text {
            break;
        }
        text = next;
    }
    text.trim_matches(is_wrapper).to_owned()
}

/// Decodes a fixed-size id from hexadecimal, with or without a `0x` prefix.
pub fn hex_id<const N: usize>(text: &str) -> Option<[u8; N]> {
    hex_bytes(text)?.try_into().ok()
}

/// Like [`hex_id`], for a value of any size.
pub fn hex_bytes(text: &str) -> Option<Vec<u8>> {
    let text = clean(text);
    let digits = text.trim_matches('_');
    unhex(digits.strip_prefix("0x").unwrap_or(digits))
}

/// Extracts a JWT, for example from `Authorization: Bearer ...`. The result is not validated.
pub fn token(text: &str) -> String {
    let text = clean(text);
    // Every JWT starts with `{"` in base64url.
    text[text.find("eyJ").unwrap_or_default()..].to_owned()
}

fn normalize(text: &str) -> String {
    // A mail reply starts every line with `>`.
    let lines = text.lines().map(|line| line.trim_start_matches(['>', ' ']));
    let mut plain = String::with_capacity(text.len());
    for c in lines.flat_map(str::chars) {
        match c {
            // Editors replace two hyphens with an em dash.
            '\u{2014}' => plain.push_str("--"),
            '\u{2010}'..='\u{2015}' | '\u{2212}' | '\u{fe58}' | '\u{fe63}' => plain.push('-'),
            // The full-width forms of ASCII, as typed with a Chinese or Japanese input method.
            '\u{ff01}'..='\u{ff5e}' => plain.extend(char::from_u32(u32::from(c) - 0xfee0)),
            c if c.is_whitespace() || is_invisible(c) => {}
            c => plain.push(c),
        }
    }
    unescape(&plain).replace("<wbr>", "").replace("<br>", "").replace("<br/>", "")
}

/// Decodes the escapes of a JSON string, and drops the backslash that shells and Markdown put before punctuation.
fn unescape(text: &str) -> String {
    let mut parts = text.split('\\');
    let mut plain = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let code = part.strip_prefix('u').and_then(|rest| u32::from_str_radix(rest.get(..4)?, 16).ok());
        match code.and_then(char::from_u32) {
            Some(c) => plain.extend([c].into_iter().chain(part[5..].chars())),
            None => plain.push_str(part.strip_prefix(['n', 'r', 't']).unwrap_or(part)),
        }
    }
    plain
}

/// Soft hyphens, zero-width characters, direction marks, variation selectors and the byte-order mark.
fn is_invisible(c: char) -> bool {
    matches!(c, '\u{ad}' | '\u{34f}' | '\u{61c}' | '\u{180e}' | '\u{feff}')
        || matches!(c, '\u{200b}'..='\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2060}'..='\u{2069}')
        || matches!(c, '\u{fe00}'..='\u{fe0f}')
}

/// Excludes `-` and `_`, which are base64url digits.
fn is_wrapper(c: char) -> bool {
    "\"'`<>()[]{}*~.,;:!?‘’‚“”„«»‹›「」。、".contains(c)
}
