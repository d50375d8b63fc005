//! Inline SVG charts. Lengths are percentages and labels are HTML, so that text keeps its size at any width.

use askama::Template;

use super::Tone;
use crate::limits::ROWS_MAX;

/// Formats a share of a chart's width or height. A share above zero stays visible.
pub(super) fn length(share: f64) -> String {
    position(if share > 0.0 { share.max(0.01) } else { 0.0 })
}

pub(super) fn position(share: f64) -> String {
    format!("{:.2}%", share.clamp(0.0, 1.0) * 100.0)
}

#[derive(Default)]
pub(crate) struct Bar {
    label: String,
    value: String,
    note: String,
    width: String,
    tone: Tone,
}

impl Bar {
    pub(crate) fn new(label: &str, value: &str, share: f64, tone: Tone) -> Self {
        Self { label: label.to_owned(), value: value.to_owned(), width: length(share), tone, ..Self::default() }
    }

    pub(crate) fn note(self, note: &str) -> Self {
        Self { note: note.to_owned(), ..self }
    }
}

#[derive(Template)]
#[template(path = "bars.html")]
pub(crate) struct Bars {
    bars: Vec<Bar>,
}

impl Bars {
    pub(crate) fn new(bars: impl IntoIterator<Item = Bar>) -> Self {
        Self { bars: bars.into_iter().take(ROWS_MAX).collect() }
    }
}
