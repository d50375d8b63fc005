//! Renders a run as one HTML file with inline style, script and data, so that it works offline.

use serde::Serialize;

use super::lanes::Lanes;
use super::record::{Row, RunRecord};
use crate::tool::summary::{PlannedFaultSummary, Violation};

const TEMPLATE: &str = include_str!("timeline/page.html");
const STYLE: &str = include_str!("timeline/style.css");
/// One script in four files: layout, drawing, side panels and user input.
const SCRIPT: &str = concat!(
    include_str!("timeline/lanes.js"),
    include_str!("timeline/draw.js"),
    include_str!("timeline/panels.js"),
    include_str!("timeline/input.js")
);

#[derive(Serialize)]
struct Data<'a> {
    title: String,
    replay: String,
    end_us: u64,
    lanes: Lanes,
    rows: &'a [Row],
    violations: &'a [Violation],
    broken: Option<&'a str>,
    plan: &'a [PlannedFaultSummary],
    facts: Vec<(&'static str, String)>,
}

pub fn html(record: &RunRecord) -> anyhow::Result<String> {
    let summary = &record.summary;
    let total = summary.operations_total();
    let title = match summary.scenario.as_str() {
        "" => "history".to_owned(),
        scenario => format!("{scenario}, seed {}, {}", summary.seed, summary.network),
    };
    let mutant = summary.mutant.as_deref().map(|name| format!(" --mutant {name}")).unwrap_or_default();
    let replay = match summary.scenario.as_str() {
        "" => String::new(),
        scenario => format!("sim run {scenario} --seed {} --network {}{mutant}", summary.seed, summary.network),
    };
    let data = Data {
        title: title.clone(),
        replay: record.replay.clone().unwrap_or(replay),
        end_us: record.end_us.max(summary.simulated_ms * 1000),
        lanes: Lanes::new(record),
        rows: &record.rows,
        violations: &record.violations,
        broken: summary.broken.as_deref(),
        plan: &summary.plan,
        facts: vec![
            ("operations", format!("{} ok, {} refused, {} unknown", total.ok, total.refused, total.unknown)),
            ("faults", summary.faults.values().sum::<u64>().to_string()),
            ("leader changes", summary.leader_changes.to_string()),
            ("snapshots", summary.snapshots_installed.to_string()),
            ("restarts", summary.restarts.to_string()),
        ],
    };
    // Escape `<` so that the data cannot close its script element.
    let json = serde_json::to_string(&data)?.replace('<', "\\u003c");
    let title = title.replace('&', "&amp;").replace('<', "&lt;");
    let parts = [("{{title}}", title.as_str()), ("{{style}}", STYLE), ("{{script}}", SCRIPT), ("{{data}}", &json)];
    Ok(parts.iter().fold(TEMPLATE.to_owned(), |page, (placeholder, text)| page.replacen(placeholder, text, 1)))
}

#[cfg(test)]
mod tests {
    use kindred_check::Event;

    use super::*;

    fn page(client: &str) -> String {
        let line = format!(r#"{{"id":1,"client":"{client}","at_us":5,"kind":"call","op":"open","device_key":"k"}}"#);
        let events: Vec<Event> = vec![serde_json::from_str(&line).unwrap()];
        html(&RunRecord::new(Default::default(), &events).unwrap()).unwrap()
    }

    #[test]
    fn page_is_self_contained() {
        let page = page("phone");
        for word in ["http://", "https://", "src=", "@import", "url(", "{{"] {
            assert!(!page.contains(word), "{word}");
        }
        assert!(page.contains(r#""who":"phone""#));
    }

    #[test]
    fn data_cannot_close_its_script_element() {
        let page = page("</script><script>alert(1)");
        assert!(!page.contains("alert(1)</script>") && !page.contains("<script>alert"));
    }
}
