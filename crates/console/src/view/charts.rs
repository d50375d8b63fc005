//! Inline SVG charts. Lengths are percentages and labels are HTML, so that text keeps its size at any width.

use askama::Template;
use kindred_cli::output::thousands;

use super::Tone;
use super::text::share;
use crate::limits::ROWS_MAX;

/// Formats a share of a chart's width or height. A share above zero stays visible.
pub(super) fn length(share: f64) -> String {
    position(if share > 0.0 { share.max(0.01) } else { 0.0 })
}

fn position(share: f64) -> String {
    format!("{:.2}%", share.clamp(0.0, 1.0) * 100.0)
}

#[derive(Default)]
pub(crate) struct Bar {
    label: String,
    value: String,
    note: String,
    width: String,
    tone: Tone,
    /// In a funnel, the failures at this step, and the width of the bar with them.
    failed: String,
    width_with_failed: String,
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
    /// Replaces a chart that has no bars.
    empty: &'static str,
}

impl Bars {
    pub(crate) fn new(bars: impl IntoIterator<Item = Bar>) -> Self {
        Self { bars: bars.into_iter().take(ROWS_MAX).collect(), empty: "None." }
    }

    pub(crate) fn funnel(steps: &[FunnelStep]) -> Self {
        let top = FunnelStep::largest(steps);
        Self::new(steps.iter().map(|step| Bar {
            failed: if step.failed == 0 { String::new() } else { thousands(step.failed) },
            width_with_failed: length(share(step.total(), top)),
            ..Bar::new(step.name, &thousands(step.passed), share(step.passed, top), Tone::Good)
        }))
    }

    pub(crate) fn or_empty(self, empty: &'static str) -> Self {
        Self { empty, ..self }
    }
}

pub(crate) struct FunnelStep {
    pub(crate) name: &'static str,
    pub(crate) passed: u64,
    pub(crate) failed: u64,
}

impl FunnelStep {
    fn total(&self) -> u64 {
        self.passed.saturating_add(self.failed)
    }

    /// A later step can be the largest, because a pairing may have started before the window.
    fn largest(steps: &[Self]) -> u64 {
        steps.iter().map(Self::total).max().unwrap_or_default()
    }
}

pub(super) struct Rect {
    pub(super) x: String,
    pub(super) y: String,
    pub(super) width: String,
    pub(super) height: String,
    pub(super) class: &'static str,
}

impl Rect {
    /// A column that stands on `base`. All arguments are shares of the chart.
    pub(super) fn column(class: &'static str, (x, width): (f64, f64), base: f64, height: f64) -> Self {
        let y = position(1.0 - base - height);
        Self { x: position(x), y, width: position(width), height: position(height), class }
    }
}

/// A segment's funnel, small enough for a table cell.
#[derive(Template)]
#[template(path = "small_funnel.html")]
pub(crate) struct SmallFunnel {
    description: String,
    rects: Vec<Rect>,
}

impl SmallFunnel {
    pub(crate) fn new(steps: &[FunnelStep]) -> Self {
        let top = FunnelStep::largest(steps);
        let width = 1.0 / steps.len().max(1) as f64;
        let mut rects = Vec::new();
        let mut words = Vec::new();
        for (index, &FunnelStep { name, passed, failed }) in steps.iter().enumerate() {
            let place = (index as f64 * width, width * 0.85);
            rects.push(Rect::column("track", place, 0.0, 1.0));
            rects.push(Rect::column("linked", place, 0.0, share(passed, top)));
            rects.push(Rect::column("failed", place, share(passed, top), share(failed, top)));
            words.push(if failed == 0 {
                format!("{name}: {passed}")
            } else {
                format!("{name}: {passed} ({failed} failed)")
            });
        }
        Self { description: words.join(", "), rects }
    }
}
