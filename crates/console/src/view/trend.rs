//! Charts of counts over time.

use askama::Template;
use kindred_cli::output::{thousands, timestamp};
use kindred_health::outcome::sum;
use kindred_health::snapshot::{Interval, Snapshot};

use super::charts::Rect;
use super::text::{duration, share};
use crate::limits::ROWS_MAX;

/// One count in a chart. The layers are stacked, except that the one of class [`BACKDROP`] stands behind them.
pub(crate) struct Layer {
    class: &'static str,
    label: &'static str,
    count: fn(&Interval) -> u64,
}

const BACKDROP: &str = "opened";

pub(crate) const LINKS: &[Layer] = &[
    Layer { class: BACKDROP, label: "Opened", count: |at| at.opened },
    Layer { class: "linked", label: "Linked", count: |at| at.linked },
    Layer { class: "failed", label: "Failed", count: |at| at.failed },
    Layer { class: "unfinished", label: "Denied or never approved", count: |at| at.unfinished },
];
pub(crate) const HANDOFFS: &[Layer] = &[
    Layer { class: "linked", label: "Complete", count: |at| at.history_complete },
    Layer { class: "failed", label: "Stalled or failed", count: |at| at.history_failed },
];
pub(crate) const SIGN_OUTS: &[Layer] =
    &[Layer { class: "unfinished", label: "Sessions ended", count: |at| at.sign_outs }];

struct Column {
    description: String,
    rects: Vec<Rect>,
}

#[derive(Template)]
#[template(path = "trend.html")]
pub(crate) struct Trend {
    description: String,
    layers: &'static [Layer],
    columns: Vec<Column>,
    top: String,
    interval: String,
    start: String,
    end: String,
}

impl Trend {
    pub(crate) fn new(snapshot: &Snapshot, layers: &'static [Layer]) -> Self {
        let series = &snapshot.series[snapshot.series.len().saturating_sub(ROWS_MAX)..];
        let gaps = series.windows(2).map(|pair| pair[0].age_seconds.abs_diff(pair[1].age_seconds));
        // The newest interval may be shorter than the others.
        let step = u64::from(gaps.max().unwrap_or(snapshot.window_seconds));
        let height = |point: &Interval, is_backdrop: bool| {
            sum(layers.iter().filter(|it| (it.class == BACKDROP) == is_backdrop).map(|it| (it.count)(point)))
        };
        let top = series.iter().map(|at| height(at, true).max(height(at, false))).max().unwrap_or_default().max(1);
        let width = 1.0 / series.len().max(1) as f64;
        let time = |age_seconds: u32| timestamp(snapshot.taken_at_ms.saturating_sub(1_000 * u64::from(age_seconds)));
        let describe = |points: &[Interval]| {
            let words = layers.iter().map(|it| format!("{}: {}", it.label, sum(points.iter().map(it.count))));
            words.collect::<Vec<_>>().join(", ")
        };
        let column = |(index, point): (usize, &Interval)| {
            let place = ((index as f64 + 0.1) * width, width * 0.8);
            let mut base = 0.0;
            let rects = layers.iter().map(|layer| {
                let height = share((layer.count)(point), top);
                let rect = Rect::column(layer.class, place, base, height);
                base += if layer.class == BACKDROP { 0.0 } else { height };
                rect
            });
            let description = format!("Up to {}. {}", time(point.age_seconds), describe(std::slice::from_ref(point)));
            Column { description, rects: rects.collect() }
        };
        Self {
            description: format!("Over time. {}", describe(series)),
            layers,
            columns: series.iter().enumerate().map(column).collect(),
            top: thousands(top),
            interval: duration(step * 1000),
            start: time(snapshot.window_seconds),
            end: time(0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_are_stacked_on_links() {
        let point =
            |age_seconds, linked, failed| Interval { age_seconds, opened: 5, linked, failed, ..Default::default() };
        let snapshot = Snapshot { series: vec![point(10, 0, 0), point(0, 6, 2)], ..Snapshot::default() };
        let trend = Trend::new(&snapshot, LINKS);
        let geometry: Vec<_> = trend.columns[1].rects.iter().map(|rect| [&*rect.x, &*rect.y, &*rect.height]).collect();
        assert_eq!(geometry[1..3], [["55.00%", "25.00%", "75.00%"], ["55.00%", "0.00%", "25.00%"]]);
        assert_eq!((&*trend.top, &*trend.interval), ("8", "10 s"));
        assert!(!Trend::new(&Snapshot::default(), LINKS).to_string().contains("NaN"));
    }
}
