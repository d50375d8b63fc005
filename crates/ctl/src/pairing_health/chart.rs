//! Success over time, with one character for each interval.

use kindred_reports::health::percent;
use kindred_reports::health::series::{Point, Series};
use kindred_reports::health::timeline::Event;

const LEVELS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];

/// `None` without users.
pub(super) fn chart(series: &Series, events: &[Event]) -> Option<String> {
    let top = series.points.iter().map(|point| point.users).max().filter(|users| *users > 0)?;
    let level = |share: f64| LEVELS[(share.clamp(0.0, 1.0) * 7.0).round() as usize];
    let row = |name: &str, note: &str, symbol: &dyn Fn(&Point) -> Option<char>| {
        let symbols: String = series.points.iter().map(|point| symbol(point).unwrap_or(' ')).collect();
        if symbols.trim().is_empty() { String::new() } else { format!(" {name:8}|{symbols}|{note}\n") }
    };
    let usual = series.usual.map(|usual| format!(", usually {}", percent(Some(usual)))).unwrap_or_default();
    let is_faulty =
        |at: &Point| series.fault.as_ref().is_some_and(|it| it.start < at.period.end && at.period.start <= it.end);
    let has_change = |at: &Point| events.iter().any(|it| it.kind.is_change() && at.period.contains(&it.wall_ms));
    let rows = [
        row("success", &format!(" 0 to 100%{usual}"), &|at| at.share.map(level)),
        row("users", &format!(" up to {top}"), &|at| (at.users > 0).then(|| level(at.users as f64 / top as f64))),
        row("fault", "", &|at| is_faulty(at).then_some('=')),
        row("changes", "", &|at| has_change(at).then_some('^')),
    ];
    Some(format!("{} over time\n{}", series.title, rows.concat()))
}
