//! Helpers for testing decoders: a seeded byte mutator and a bound on allocations.
//!
//! Linking this crate installs a counting global allocator.
#![allow(clippy::unwrap_used, clippy::expect_used)]

pub mod allocation;
pub mod fuzz;

/// Returns `text` in the forms in which people save it.
pub fn saved_forms(text: &str) -> Vec<Vec<u8>> {
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    vec![
        format!("\u{feff}{text}").into(),
        format!("\n{text}\n \n").into(),
        text.replace('\n', " \n").into(),
        text.replace('\n', "\r").into(),
        text.trim_end().into(),
        windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
        windows.into(),
    ]
}
