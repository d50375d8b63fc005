//! The error for an invalid plan or step, and checks that several of them share.

use std::fmt::Display;
use std::ops::RangeInclusive;

use super::app_version::AppVersion;
use super::limits::{LIST_ITEMS_MAX, TEXT_BYTES_MAX};
use crate::limits::LABEL_BYTES_MAX;

/// Why a plan or a step is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field}: {problem}")]
pub struct LinkingError {
    /// Path of the field in the request or its plan, such as `stages[1].percent`.
    pub field: String,
    pub problem: String,
}

impl LinkingError {
    pub fn new(field: impl Into<String>, problem: impl Into<String>) -> Self {
        Self { field: field.into(), problem: problem.into() }
    }

    /// Prefixes the field's path.
    #[must_use]
    pub fn within(self, parent: &str) -> Self {
        Self { field: format!("{parent}.{}", self.field), ..self }
    }
}

pub(super) type Checked = Result<(), LinkingError>;

pub(super) fn require(is_valid: bool, field: &str, problem: impl Into<String>) -> Checked {
    if is_valid { Ok(()) } else { Err(LinkingError::new(field, problem)) }
}

pub(super) fn in_range<T: PartialOrd + Display>(field: &str, value: T, range: RangeInclusive<T>) -> Checked {
    require(range.contains(&value), field, format!("must be from {} to {}, not {value}", range.start(), range.end()))
}

pub(super) fn duration_in_range(field: &str, ms: u64, range: RangeInclusive<u64>) -> Checked {
    let [low, high, given] = [*range.start(), *range.end(), ms].map(duration);
    require(range.contains(&ms), field, format!("must be from {low} to {high}, not {given}"))
}

/// A duration in the largest unit that divides it.
pub fn duration(ms: u64) -> String {
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m"), (1_000, "s")];
    let (size, unit) = units.into_iter().find(|(size, _)| ms >= *size && ms.is_multiple_of(*size)).unwrap_or((1, "ms"));
    format!("{}{unit}", ms / size)
}

pub(super) fn short_list(field: &str, items: usize) -> Checked {
    require(items <= LIST_ITEMS_MAX, field, format!("has {items} entries; the limit is {LIST_ITEMS_MAX}"))
}

/// Excludes what could break a line or reorder the text around it.
fn is_plain(text: &str) -> bool {
    !text.chars().any(|c| c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'))
}

pub(super) fn label(field: &str, text: &str) -> Checked {
    let is_valid = (1..=LABEL_BYTES_MAX).contains(&text.len()) && is_plain(text) && text.trim() == text;
    require(
        is_valid,
        field,
        format!("names must have 1 to {LABEL_BYTES_MAX} bytes, without control characters or outer spaces"),
    )
}

pub(super) fn app_version(field: &str, text: &str) -> Checked {
    let is_valid = label(field, text).is_ok() && AppVersion::parse(text).is_some();
    require(
        is_valid,
        field,
        format!("must be a version such as 2.10 or 1.2.3-beta, of at most {LABEL_BYTES_MAX} bytes"),
    )
}

pub(super) fn line(field: &str, text: &str) -> Checked {
    let bytes = text.len();
    require(bytes <= TEXT_BYTES_MAX, field, format!("has {bytes} bytes; the limit is {TEXT_BYTES_MAX}"))?;
    require(is_plain(text), field, "must be one line without control characters")
}

pub(super) fn public_message(text: &str) -> Checked {
    require(!text.trim().is_empty(), "message", "must not be empty, because users see it")?;
    line("message", text)
}
