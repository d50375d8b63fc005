//! `kindred ctl health`: the answer, and then the evidence for it.

use std::collections::BTreeMap;

use kindred_client::Client;
use kindred_connect::RpcContext as _;
use kindred_health::faults::Fault;
use kindred_health::funnel::Segment;
use kindred_health::latency;
use kindred_health::limits::{HISTORY_KEPT_SECONDS, SHORT_INTERVAL_SECONDS, WINDOW_SECONDS_MAX};
use kindred_health::snapshot::{Anomaly, Snapshot};
use kindred_health::steps::Loss;
use kindred_health::steps::labels::{
    APP_VERSION, APPROVER_APP_VERSION, GATEWAY, HOME_REGION, PLATFORM, POLICY_VERSION, REGION,
};
use kindred_process::duration;
use kindred_process::output::{self, Exit, Output, lines, table, thousands, timestamp};
use kindred_reports::health::answer::{Answer, Scope, span, standing};
use kindred_reports::health::breakdown::{GroupRow, breakdown, leading_dimension};
use kindred_reports::health::series::Series;
use kindred_reports::health::success::{self, JourneyRow};
use kindred_reports::health::timeline::{self, Event};
use kindred_reports::health::{dimension, percent};
use serde::Serialize;

use crate::period;

use super::chart::chart;
use super::{escaped, incident_lines};

/// Without `--by`, each of these has a table if it has several values.
const MAIN_DIMENSIONS: [&str; 7] =
    [PLATFORM, APP_VERSION, APPROVER_APP_VERSION, REGION, HOME_REGION, POLICY_VERSION, GATEWAY];

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Length of the window, from 10s to 8d. A window above 1h comes from the stored history.
    #[arg(
        long,
        value_name = "DURATION",
        default_value = "5m",
        value_parser = duration::seconds_in::<u32>(SHORT_INTERVAL_SECONDS.into()..=HISTORY_KEPT_SECONDS.into())
    )]
    window: u32,
    /// Read the history of a window that ends at this time, such as "2026-03-01 14:30" (UTC), or this long ago.
    #[arg(long, value_name = "TIME", value_parser = period::moment)]
    until: Option<u64>,
    /// Show one table of groups, by these dimensions, comma-separated.
    ///
    /// A device has platform, app-version, os, os-version, browser, browser-version and label.NAME. With the prefix
    /// approver-, they describe the device that scanned. The others are region, home-region, policy, gateway, backend,
    /// node, node-release, signed-out-platform and signed-out-app-version.
    #[arg(long, value_name = "DIMENSION", value_delimiter = ',')]
    by: Vec<String>,
    /// Most groups, faults, events or reasons in a list; 0 shows all. JSON output always has all.
    #[arg(long, value_name = "ROWS", default_value_t = 10)]
    limit: usize,
}

#[derive(Serialize)]
struct Json<'a> {
    #[serde(flatten)]
    snapshot: &'a Snapshot,
    success: BTreeMap<&'static str, JourneyRow>,
}

impl Args {
    fn is_history(&self) -> bool {
        self.until.is_some() || self.window > WINDOW_SECONDS_MAX
    }
}

pub async fn run(client: &Client, args: &Args, output: Output) -> anyhow::Result<()> {
    let snapshot = match args.is_history() {
        true => client.health_history(args.window, args.until.unwrap_or_default()).await,
        false => client.health(args.window).await,
    };
    let snapshot: Snapshot = snapshot.rpc_context("get pairing health")?.into();
    check_dimensions(&snapshot, &args.by)?;
    if output == Output::Json {
        let success = success::journeys(&snapshot).map(|row| (row.journey.name(), row)).into();
        return output::json(&Json { snapshot: &snapshot, success });
    }
    print!("{}", describe(&snapshot, args));
    Ok(())
}

/// The nodes of a later release may count dimensions that this one does not know.
fn check_dimensions(snapshot: &Snapshot, by: &[String]) -> anyhow::Result<()> {
    for given in by {
        let name = dimension::canonical(given);
        if !dimension::is_known(&name) && !dimension::present(snapshot).contains(&name) {
            let given = escaped(given);
            return Err(Exit::usage(format!("--by: `{given}` is not a dimension; see `kindred ctl health --help`")));
        }
    }
    Ok(())
}

fn describe(snapshot: &Snapshot, args: &Args) -> String {
    let answer = Answer::new(snapshot, if args.is_history() { Scope::History } else { Scope::Present });
    let limit = if args.limit == 0 { usize::MAX } else { args.limit };
    let events = timeline::events(snapshot);
    let mut sections = vec![lead(&answer), heading(snapshot), journeys(snapshot)];
    sections.extend(chart(&Series::new(snapshot, &answer), &events));
    sections.extend(answer.fault.and_then(differences));
    sections.extend(anomalies(&snapshot.anomalies, args.is_history()));
    sections.extend(other_faults(&answer.other_faults, snapshot.taken_at_ms, limit));
    sections.extend(latest_events(&events, limit));
    sections.extend(steps(snapshot, limit));
    sections.push(funnel(snapshot));
    if args.by.is_empty() {
        sections.extend(main_groups(snapshot, &answer, limit));
    } else {
        let by: Vec<_> = args.by.iter().map(|name| dimension::canonical(name)).collect();
        let none = || format!("This window has no counts by {}.\n", escaped(&args.by.join(" and ")));
        sections.push(groups(&by, &breakdown(snapshot, &by, &[]), limit).unwrap_or_else(none));
    }
    sections.join("\n")
}

fn lead(answer: &Answer<'_>) -> String {
    let parts = [
        ("", answer.headline.clone()),
        ("", answer.detail.clone()),
        ("Next step: ", answer.next_step.clone()),
        ("Fault: ", answer.fault.map(|it| format!("{} ({})", it.id, standing(it))).unwrap_or_default()),
        ("Sample tickets: ", answer.fault.map(|it| it.tickets.join(" ")).unwrap_or_default()),
    ];
    let parts = parts.iter().filter(|(_, text)| !text.is_empty());
    parts.map(|(label, text)| format!("{label}{}\n", escaped(text))).collect()
}

fn heading(snapshot: &Snapshot) -> String {
    let reporting = snapshot.nodes_reporting.len();
    let mut text = format!(
        "Pairing health for the {} until {}, from {reporting} of {} nodes\n",
        window(snapshot.window_seconds),
        timestamp(snapshot.taken_at_ms),
        reporting + snapshot.nodes_missing.len()
    );
    if !snapshot.nodes_missing.is_empty() {
        let nodes = escaped(&snapshot.nodes_missing.join(", "));
        text += &format!("Partial: no answer from {nodes}. The calls served there are missing.\n");
    }
    text + &incident_lines(&snapshot.incidents)
}

fn window(seconds: u32) -> String {
    match seconds {
        3_601.. => output::duration(1_000 * u64::from(seconds)),
        _ if seconds.is_multiple_of(60) => format!("{} min", seconds / 60),
        _ => format!("{seconds} s"),
    }
}

fn anomalies(anomalies: &[Anomaly], is_history: bool) -> Option<String> {
    let line = |anomaly: &Anomaly| {
        let first = timestamp(anomaly.first_seen_ms);
        let last = timestamp(anomaly.last_seen_ms);
        let when = if is_history { format!("from {first} to {last}") } else { "now".to_owned() };
        format!("Unusual {when}: {}\n", escaped(&anomaly.to_string()))
    };
    (!anomalies.is_empty()).then(|| anomalies.iter().map(line).collect())
}

fn journeys(snapshot: &Snapshot) -> String {
    let mut rows = table(&["journey", ">success", ">usual", ">succeeded", ">lost users", "state now"]);
    for it in success::journeys(snapshot) {
        let state = snapshot.journeys.iter().find(|now| now.journey == it.journey).map_or("-", |now| now.state.title());
        rows.add_row([
            it.journey.title().to_owned(),
            percent(it.share),
            percent(it.usual),
            thousands(it.succeeded),
            thousands(it.lost),
            state.to_owned(),
        ]);
    }
    lines(&rows)
}

/// Formats the first `limit` rows.
fn limited<const N: usize>(
    header: [&str; N],
    all: impl ExactSizeIterator<Item = [String; N]>,
    limit: usize,
) -> Option<String> {
    let total = all.len();
    let mut rows = table(&header);
    rows.add_rows(all.take(limit));
    let more =
        if total > limit { format!(" and {} more; --limit 0 shows all\n", total - limit) } else { String::new() };
    (total > 0).then(|| lines(&rows) + &more)
}

fn differences(fault: &Fault) -> Option<String> {
    let rows = fault.differences.iter().map(|it| {
        let label = escaped(&format!("{}: {}", dimension::title(&it.dimension), it.value));
        [label, format!("{}%", it.affected_percent), format!("{}%", it.others_percent)]
    });
    limited(["how the affected users differ", ">affected", ">others"], rows, usize::MAX)
}

fn other_faults(faults: &[&Fault], now_ms: u64, limit: usize) -> Option<String> {
    let rows = faults.iter().map(|it| {
        [
            escaped(&it.cause),
            standing(it),
            span(it, now_ms),
            if it.users == 0 { "-".to_owned() } else { thousands(it.users) },
        ]
    });
    limited(["other fault", "state", "when", ">users"], rows, limit)
}

fn latest_events(events: &[Event], limit: usize) -> Option<String> {
    let rows = events.iter().rev().map(|it| [timestamp(it.wall_ms), it.kind.title().to_owned(), escaped(&it.text)]);
    limited(["timeline", "kind", "event"], rows, limit)
}

fn steps(snapshot: &Snapshot, limit: usize) -> Option<String> {
    let reasons = |losses: &[Loss]| {
        success::reasons(losses, limit).iter().map(|line| escaped(line)).collect::<Vec<_>>().join("\n")
    };
    let rows = success::steps(snapshot, &[]).into_iter().map(|it| {
        let quantile = |q: f64| match latency::quantile_ms(&it.count.durations, q) {
            None => "-".to_owned(),
            Some(ms @ ..1000) => format!("{ms} ms"),
            Some(ms) => output::duration(ms),
        };
        [
            it.count.step.title().to_owned(),
            percent(it.share),
            percent(it.usual),
            success::lost(&it.count),
            quantile(0.5),
            quantile(0.99),
            reasons(&it.count.losses),
            reasons(&it.count.reports),
        ]
    });
    limited(["step", ">success", ">usual", ">lost", ">p50", ">p99", "reasons", "users' reports"], rows, usize::MAX)
}

fn funnel(snapshot: &Snapshot) -> String {
    let all = Segment::total(&snapshot.funnel.segments);
    let [opened, scanned, approved, linked, history] =
        [all.opened, all.scanned, all.approved, all.linked, all.history_complete].map(thousands);
    format!("{opened} opened, {scanned} scanned, {approved} approved, {linked} linked, {history} history complete\n")
}

fn main_groups(snapshot: &Snapshot, answer: &Answer<'_>, limit: usize) -> Vec<String> {
    let leading = leading_dimension(snapshot, answer);
    let others = MAIN_DIMENSIONS.into_iter().filter(|name| *name != leading);
    let tables = [leading.as_str()].into_iter().chain(others).filter_map(|name| {
        let by = [name.to_owned()];
        let rows = breakdown(snapshot, &by, &[]);
        groups(&by, &rows, limit).filter(|_| name == leading || rows.len() > 1)
    });
    tables.collect()
}

fn groups(by: &[String], groups: &[GroupRow], limit: usize) -> Option<String> {
    let title = escaped(&by.iter().map(|name| dimension::title(name)).collect::<Vec<_>>().join(", "));
    let rows = groups.iter().map(|it| {
        let worst = it.worst_step.as_ref();
        [
            escaped(&it.name),
            percent(it.share),
            percent(it.usual),
            thousands(it.linked),
            thousands(it.lost),
            thousands(it.sign_outs),
            worst.map(|it| format!("{}: lost {}", it.step.title(), success::lost(it))).unwrap_or_default(),
            escaped(worst.map_or("", success::main_reason)),
        ]
    });
    limited(
        [title.as_str(), ">success", ">usual", ">linked", ">lost users", ">sign-outs", "worst step", "main reason"],
        rows,
        limit,
    )
}

#[cfg(test)]
mod tests {
    use kindred_health::funnel::{Funnel, ReasonCount};
    use kindred_health::legacy::{SavedCounts, with_steps};
    use kindred_health::snapshot::Stage;
    use serde_json::json;

    use super::*;

    fn segment(app_version: &str, linked: u64, count: u64) -> Segment {
        let failures = vec![ReasonCount::new(Stage::Scan, "PROOF_INVALID", count)];
        Segment { platform: "web".into(), app_version: app_version.into(), linked, failures, ..Segment::default() }
    }

    fn snapshot_of(segments: Vec<Segment>) -> Snapshot {
        with_steps(
            Snapshot { funnel: Funnel { segments, ..Funnel::default() }, ..Snapshot::default() },
            &SavedCounts::default(),
        )
    }

    #[test]
    fn an_outage_outranks_one_failed_attempt() {
        let segments = [segment("faulty", 980, 20), segment("rare", 0, 1), segment("broken", 200, 300)];
        let snapshot = snapshot_of(segments.into());
        let text = describe(&snapshot, &Args { window: 60, until: None, by: vec!["version".into()], limit: 2 });
        let last: Vec<_> = text.lines().rev().take(3).filter_map(|line| line.split_whitespace().nth(1)).collect();
        assert_eq!(last, ["1", "faulty", "broken"], "{text}");
        assert!(text.contains("40.0%") && text.contains("and 1 more"), "{text}");
        assert!(check_dimensions(&snapshot, &["os-version".into(), "label.plan".into()]).is_ok());
        assert!(check_dimensions(&snapshot, &["colour".into()]).unwrap_err().to_string().contains("`colour`"));
    }

    #[test]
    fn a_fault_leads_and_is_marked_in_the_chart() {
        let snapshot = json!({
            "taken_at_ms": 20_000,
            "window_seconds": 20,
            "faults": [{"cause": "Links fail\u{1b}", "started_ms": 12_000, "users": 20, "next_step": "Roll back."}],
            "markers": [{"wall_ms": 9_000, "subject": "node a", "change": "started"}],
            "series": [{"age_seconds": 10, "linked": 20}, {"failed": 20}],
        });
        let args = Args { window: 20, until: None, by: Vec::new(), limit: 0 };
        let text = describe(&with_steps(serde_json::from_value(snapshot).unwrap(), &SavedCounts::default()), &args);
        let lead = "Links fail\\u{1b}, since 00:00:12 UTC.\nIt has affected 20 users.\nNext step: Roll back.\n";
        assert!(text.starts_with(lead) && !text.contains('\u{1b}'), "{text}");
        assert!(["|█▁|", "| =|", "|^ |", "Node a started"].iter().all(|part| text.contains(part)), "{text}");
    }

    #[test]
    fn hostile_text_and_counts_are_shown_safely() {
        let segments = vec![segment("\u{1b}[2J", u64::MAX, u64::MAX), segment("\u{1b}[2J", 1, 1)];
        let snapshot = Snapshot { nodes_missing: vec!["boston-0".into()], ..snapshot_of(segments) };
        let text = describe(&snapshot, &Args { window: 60, until: None, by: Vec::new(), limit: 10 });
        assert!(!text.contains('\u{1b}') && text.contains("[2J"), "{text}");
        assert!(text.contains("Partial: no answer from boston-0"), "{text}");
    }
}
