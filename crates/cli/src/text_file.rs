//! Reads text files as editors and shells save them.

use std::io::{self, Read as _};
use std::path::Path;

/// Far above any file that is read here. It stops a path such as /dev/zero from exhausting memory.
const BYTES_MAX: u64 = 16 << 20;

/// Reads UTF-8, with or without a byte-order mark, or UTF-16, which Windows PowerShell writes by default. Line endings
/// become `\n`. The caller adds the path to the error.
pub fn read(path: &Path) -> io::Result<String> {
    decode(&read_bytes(path)?, false).map_err(io::Error::other)
}

/// Like [`read`], but replaces invalid UTF-8. For formats with comments, which may be in a legacy encoding.
pub fn read_lossy(path: &Path) -> io::Result<String> {
    decode(&read_bytes(path)?, true).map_err(io::Error::other)
}

fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if std::fs::File::open(path)?.take(BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > BYTES_MAX {
        return Err(io::Error::other(format!("it is larger than {BYTES_MAX} bytes; check the path")));
    }
    Ok(bytes)
}

fn decode(bytes: &[u8], is_lossy: bool) -> Result<String, String> {
    let text = match bytes {
        // Without a byte-order mark, a first character from ASCII shows the byte order.
        [0xff, 0xfe, ..] | [1..0x80, 0, ..] => utf16(bytes, u16::from_le_bytes)?,
        [0xfe, 0xff, ..] | [0, 1..0x80, ..] => utf16(bytes, u16::from_be_bytes)?,
        _ if is_lossy => String::from_utf8_lossy(bytes).into_owned(),
        _ => String::from_utf8(bytes.to_vec()).map_err(|error| {
            let line = bytes[..error.utf8_error().valid_up_to()].split(|byte| *byte == b'\n').count();
            format!("line {line} is not UTF-8 text; save the file as UTF-8")
        })?,
    };
    Ok(text.trim_start_matches('\u{feff}').replace('\u{200b}', "").replace("\r\n", "\n").replace('\r', "\n"))
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, String> {
    let (pairs, rest) = bytes.as_chunks();
    let text: Result<String, _> = char::decode_utf16(pairs.iter().copied().map(unit)).collect();
    let text = text.ok().filter(|text| rest.is_empty() && !text.contains('\0'));
    text.ok_or_else(|| "it is neither UTF-8 nor UTF-16 text; save the file as UTF-8".to_owned())
}

/// Returns `text` in the forms in which people save it.
#[cfg(test)]
pub(crate) fn saved_forms(text: &str) -> Vec<Vec<u8>> {
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    vec![
        format!("\u{feff}{text}").into(),
        format!("\n{text}\n \n").into(),
        text.replace('\n', " \n").into(),
        text.replace('\n', "\r").into(),
        text.trim_end().into(),
        text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        windows.into(),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_saved_form_has_the_same_words() {
        for bytes in saved_forms("a é\n🔑\n") {
            assert!(decode(&bytes, false).unwrap().split_whitespace().eq(["a", "é", "🔑"]), "{bytes:?}");
        }
    }

    #[test]
    fn other_encodings_are_rejected_with_advice() {
        assert_eq!(decode(b"a\n# caf\xe9\n", false).unwrap_err(), "line 2 is not UTF-8 text; save the file as UTF-8");
        for bytes in [&b"\xff\xfea\0b"[..], b"\xff\xfe\0\xd8", b"\xff\xfe\0\0a\0\0\0"] {
            assert!(decode(bytes, true).unwrap_err().contains("save the file as UTF-8"), "{bytes:?}");
        }
    }
}
