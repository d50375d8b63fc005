//! The chart of success over time, with the usual level, the fault's span, markers, and the number of users below.

use std::ops::Range;

use askama::Template;
use kindred_process::output::thousands;
use kindred_reports::health::series::{Point, SMOOTHED_INTERVALS_MAX, Series};
use kindred_reports::health::timeline::{Event, clock};
use kindred_reports::health::{count, percent};

use super::charts::{length, position};
use super::text::{duration, share};

/// Changes within this share of the width have one marker, so that the numbers do not overlap on a phone.
const MARKER_GAP: f64 = 0.05;

#[derive(Clone)]
struct Dot {
    x: String,
    y: String,
}

struct Line {
    from: Dot,
    to: Dot,
}

struct Span {
    x: String,
    width: String,
}

struct Column {
    description: String,
    span: Span,
    /// The tops of two bars, which the chart clips at its bottom.
    users_y: String,
    lost_y: String,
}

struct Marker {
    x: String,
    text: String,
    more: usize,
}

#[derive(Template)]
#[template(path = "trend.html")]
pub(crate) struct Trend {
    title: &'static str,
    description: String,
    lines: Vec<Line>,
    usual_y: Option<String>,
    usual: String,
    fault: Option<Span>,
    markers: Vec<Marker>,
    columns: Vec<Column>,
    top: String,
    interval: String,
    times: [String; 3],
}

impl Trend {
    pub(crate) fn new(series: &Series, events: &[Event], period: &Range<u64>) -> Self {
        let span = |part: &Range<u64>, filled: f64| {
            let left = place(part.start, period);
            Span { x: position(left), width: position((place(part.end, period) - left) * filled) }
        };
        let top = series.points.iter().map(|point| point.users).max().unwrap_or_default();
        let column = |point: &Point| Column {
            description: format!(
                "Up to {}: lost {} of {}",
                clock(point.period.end, period.end),
                point.lost,
                count(point.users, "user")
            ),
            span: span(&point.period, 0.85),
            users_y: position(1.0 - share(point.users, top)),
            lost_y: position(1.0 - share(point.lost, top)),
        };
        let fault = series.fault.as_ref().map(|fault| Span {
            width: length(place(fault.end, period) - place(fault.start, period)),
            ..span(fault, 1.0)
        });
        let shares = || series.points.iter().filter_map(|point| point.share);
        let interval_ms = series.points.iter().map(|point| point.period.end.saturating_sub(point.period.start)).max();
        Self {
            title: series.title,
            description: format!(
                "Lowest {}, latest {}",
                percent(shares().reduce(f64::min)),
                percent(shares().next_back())
            ),
            lines: lines(&series.points, period),
            usual_y: series.usual.map(|usual| position(1.0 - usual)),
            usual: percent(series.usual),
            fault,
            markers: markers(events, period),
            columns: series.points.iter().filter(|point| point.users > 0).map(column).collect(),
            top: thousands(top),
            interval: duration(interval_ms.unwrap_or_default()),
            times: [period.start, period.start.midpoint(period.end), period.end].map(|ms| clock(ms, period.end)),
        }
    }
}

/// A time as a share of the chart's width.
fn place(wall_ms: u64, period: &Range<u64>) -> f64 {
    share(wall_ms.saturating_sub(period.start), period.end - period.start)
}

/// Joins each point to the one before it. A long time without users stays a gap.
fn lines(points: &[Point], period: &Range<u64>) -> Vec<Line> {
    let dot = |point: &Point| {
        let x = position(place(point.period.start.midpoint(point.period.end), period));
        point.share.map(|share| Dot { x, y: position(1.0 - share) })
    };
    let line = |(index, point): (usize, &Point)| {
        let to = dot(point)?;
        let from = points[..index].iter().rev().take(SMOOTHED_INTERVALS_MAX).find_map(dot);
        Some(Line { from: from.unwrap_or_else(|| to.clone()), to })
    };
    points.iter().enumerate().filter_map(line).collect()
}

fn markers(events: &[Event], period: &Range<u64>) -> Vec<Marker> {
    let mut markers = Vec::<Marker>::new();
    let mut last_x = 0.0;
    for event in events.iter().filter(|event| event.kind.is_change() && period.contains(&event.wall_ms)) {
        let x = place(event.wall_ms, period);
        match markers.last_mut() {
            Some(marker) if x - last_x < MARKER_GAP => marker.more += 1,
            _ => {
                let text = format!("{} {}", clock(event.wall_ms, period.end), event.text);
                markers.push(Marker { x: position(x), text, more: 0 });
                last_x = x;
            }
        }
    }
    markers
}

#[cfg(test)]
mod tests {
    use kindred_health::funnel::{Funnel, Interval};
    use kindred_health::legacy::{SavedCounts, with_steps};
    use kindred_health::snapshot::{self, Snapshot};
    use kindred_reports::health::answer::{Answer, Scope};
    use kindred_reports::health::timeline::{events, period};

    use super::*;

    fn trend(snapshot: &Snapshot) -> Trend {
        Trend::new(&Series::new(snapshot, &Answer::new(snapshot, Scope::Present)), &events(snapshot), &period(snapshot))
    }

    #[test]
    fn points_and_markers_share_one_time_axis() {
        let point = |age_seconds, linked, failed| Interval { age_seconds, linked, failed, ..Interval::default() };
        let marker = |wall_ms| snapshot::Marker::new(wall_ms, "node a".into(), "started".into());
        let chart = trend(&with_steps(
            Snapshot {
                taken_at_ms: 30_000,
                window_seconds: 20,
                funnel: Funnel { series: vec![point(10, 20, 0), point(0, 5, 15)], ..Funnel::default() },
                markers: [1_000, 20_000, 20_100, 25_000].map(marker).into(),
                ..Snapshot::default()
            },
            &SavedCounts::default(),
        ));
        let Line { from, to } = &chart.lines[1];
        assert_eq!([&*from.x, &*from.y, &*to.x, &*to.y], ["25.00%", "0.00%", "75.00%", "75.00%"]);
        assert_eq!(
            chart.markers.iter().map(|it| (&*it.x, it.more)).collect::<Vec<_>>(),
            [("50.00%", 1), ("75.00%", 0)]
        );
        assert!(!trend(&Snapshot::default()).to_string().contains("NaN"));
    }
}
