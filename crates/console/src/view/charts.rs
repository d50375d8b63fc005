//! Inline SVG charts. Lengths are percentages and labels are HTML, so that text keeps its size at any width.

use askama::Template;
use kindred_cli::output::thousands;
use kindred_health::snapshot::Interval;

use super::Tone;
use super::text::{count, duration, share};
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

struct Rect {
    x: String,
    y: String,
    width: String,
    height: String,
    class: &'static str,
}

impl Rect {
    /// A column that stands on `base`. All arguments are shares of the chart.
    fn column(class: &'static str, (x, width): (f64, f64), base: f64, height: f64) -> Self {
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
        let (top, width) = (FunnelStep::largest(steps), 1.0 / steps.len().max(1) as f64);
        let (mut rects, mut words) = (Vec::new(), Vec::new());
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

struct TrendColumn {
    description: String,
    rects: Vec<Rect>,
}

/// Links and failures over time, stacked in front of the tickets opened.
#[derive(Template)]
#[template(path = "trend.html")]
pub(crate) struct Trend {
    description: String,
    columns: Vec<TrendColumn>,
    top: String,
    interval: String,
    window: String,
}

impl Trend {
    pub(crate) fn new(series: &[Interval], window_seconds: u32) -> Self {
        let series = &series[series.len().saturating_sub(ROWS_MAX)..];
        let gaps = series.windows(2).map(|pair| pair[0].age_seconds.abs_diff(pair[1].age_seconds));
        // The newest interval may be shorter than the others.
        let step = u64::from(gaps.max().unwrap_or(window_seconds));
        let height = |point: &Interval| point.opened.max(point.linked.saturating_add(point.failed));
        let top = series.iter().map(height).max().unwrap_or_default().max(1);
        let width = 1.0 / series.len().max(1) as f64;
        let column = |(index, point): (usize, &Interval)| {
            let place = ((index as f64 + 0.1) * width, width * 0.8);
            let (linked, failed) = (share(point.linked, top), share(point.failed, top));
            let age = duration(u64::from(point.age_seconds) * 1000);
            let when = if point.age_seconds == 0 { "Now".to_owned() } else { format!("{age} ago") };
            let Interval { opened, linked: links, failed: failures, .. } = point;
            TrendColumn {
                description: format!("{when}: {opened} opened, {links} linked, {failures} failed"),
                rects: vec![
                    Rect::column("opened", place, 0.0, share(point.opened, top)),
                    Rect::column("linked", place, 0.0, linked),
                    Rect::column("failed", place, linked, failed),
                ],
            }
        };
        let total = |of: fn(&Interval) -> u64| series.iter().map(of).fold(0, u64::saturating_add);
        let (links, failures) = (count(total(|at| at.linked), "link"), count(total(|at| at.failed), "failure"));
        Self {
            description: format!("{links} and {failures} over time"),
            columns: series.iter().enumerate().map(column).collect(),
            top: thousands(top),
            interval: duration(step * 1000),
            window: duration(u64::from(window_seconds) * 1000),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_stacked_on_links() {
        let point = |age_seconds, linked, failed| Interval { age_seconds, opened: 5, linked, failed };
        let trend = Trend::new(&[point(10, 0, 0), point(0, 6, 2)], 20);
        let geometry: Vec<_> = trend.columns[1].rects.iter().map(|rect| [&*rect.x, &*rect.y, &*rect.height]).collect();
        assert_eq!(geometry[1..], [["55.00%", "25.00%", "75.00%"], ["55.00%", "0.00%", "25.00%"]]);
        assert_eq!((&*trend.top, &*trend.interval), ("8", "10 s"));
        assert!(!Trend::new(&[], 0).to_string().contains("NaN"));
    }
}
