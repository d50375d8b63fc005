//! `kindred ctl health`: the pairing funnel, with the worst groups first.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use kindred_cli::connect::RpcContext as _;
use kindred_cli::output::{self, Output, lines, table, thousands, timestamp};
use kindred_cli::{duration, period};
use kindred_client::Client;
use kindred_health::limits::{HISTORY_KEPT_SECONDS, SHORT_INTERVAL_SECONDS, WINDOW_SECONDS_MAX};
use kindred_health::outcome::Outcome;
use kindred_health::snapshot::{Anomaly, Cohort, ReasonCount, Segment, SessionEvent, Snapshot, Stage};
use kindred_health::{latency, merge};

use super::{escaped, incident_lines, percent};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Length of the window, from 10s to 8d. A window above 1h comes from the stored history, which has no latencies.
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
    /// Show one table, grouped by these dimensions, comma-separated. By default each dimension has its own table.
    #[arg(long, value_name = "DIMENSION", value_enum, value_delimiter = ',')]
    by: Vec<Dimension>,
    /// Most rows in a table of groups; 0 shows all. JSON output always has every segment.
    #[arg(long, value_name = "ROWS", default_value_t = 10)]
    limit: usize,
}

#[derive(Clone, Copy, Debug, clap::ValueEnum)]
enum Dimension {
    /// The region of the ticket.
    Region,
    /// The region of the account.
    #[value(alias = "home_region")]
    HomeRegion,
    /// The companion's platform.
    Platform,
    /// The companion's app version.
    #[value(alias = "app_version", alias = "version")]
    AppVersion,
    /// The platform of the device that scanned the ticket.
    #[value(alias = "approver_platform")]
    ApproverPlatform,
    /// The app version of the device that scanned the ticket.
    #[value(alias = "approver_app_version", alias = "approver-version")]
    ApproverAppVersion,
    /// The policy version, and the cohort during a rollout.
    #[value(alias = "cohort", alias = "policy_version", alias = "policy-version")]
    Policy,
}

impl Dimension {
    fn title(self) -> &'static str {
        match self {
            Self::Region => "region",
            Self::HomeRegion => "home region",
            Self::Platform => "platform",
            Self::AppVersion => "app version",
            Self::ApproverPlatform => "approver",
            Self::ApproverAppVersion => "approver version",
            Self::Policy => "policy",
        }
    }

    /// `None` for what happened before the account or the approver was known.
    fn value(self, segment: &Segment) -> Option<String> {
        let known = |value: &str| (!value.is_empty()).then(|| escaped(value));
        match (self, segment.cohort) {
            (Self::Region, _) => Some(escaped(&segment.region)),
            (Self::HomeRegion, _) => known(&segment.home_region),
            (Self::Platform, _) => Some(escaped(&segment.platform)),
            (Self::AppVersion, _) => Some(escaped(&segment.app_version)),
            (Self::ApproverPlatform, _) => known(&segment.approver_platform),
            (Self::ApproverAppVersion, _) => known(&segment.approver_app_version),
            (Self::Policy, Cohort::None) => Some(segment.policy_version.to_string()),
            (Self::Policy, Cohort::Candidate) => Some(format!("{} (candidate)", segment.policy_version)),
            (Self::Policy, Cohort::Control) => Some(format!("{} (control)", segment.policy_version)),
        }
    }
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
    if output == Output::Json {
        return output::json(&snapshot);
    }
    print!("{}", describe(&snapshot, args));
    Ok(())
}

fn funnel(counts: &Segment) -> [String; 5] {
    [counts.opened, counts.scanned, counts.approved, counts.linked, counts.history_complete].map(thousands)
}

fn rate(outcome: Outcome, counts: &Segment) -> String {
    percent(outcome.count(counts), outcome.total(counts))
}

fn describe(snapshot: &Snapshot, args: &Args) -> String {
    use Dimension::{AppVersion, ApproverAppVersion, ApproverPlatform, HomeRegion, Platform, Policy, Region};
    let all = merge::total(&snapshot.segments);
    let mut sections = vec![heading(snapshot)];
    sections.extend(anomalies(&snapshot.anomalies, args.is_history()));
    if snapshot.segments.is_empty() {
        sections.push("No pairings in this window.\n".to_owned());
    } else {
        let [opened, scanned, approved, linked, history] = funnel(&all);
        sections.push(format!(
            "{opened} opened, {scanned} scanned, {approved} approved, {linked} linked, {history} history complete\n\
             link success {}: {} of {} attempts failed\n",
            percent(all.linked, all.attempts()),
            thousands(all.failed()),
            thousands(all.attempts())
        ));
        sections.push(outcomes(&all, &merge::total(&snapshot.baseline.segments)));
        let each: [&[Dimension]; 6] = [
            &[Region],
            &[HomeRegion],
            &[Platform],
            &[Platform, AppVersion],
            &[ApproverPlatform, ApproverAppVersion],
            &[Policy],
        ];
        let groupings = if args.by.is_empty() { each.to_vec() } else { vec![args.by.as_slice()] };
        sections.extend(groupings.into_iter().filter_map(|by| groups(snapshot.finest_segments(), by, args.limit)));
    }
    sections.extend(reasons("failure", &all.failures));
    sections.extend(reasons("declined (not a failure)", &all.declined));
    sections.extend(reasons("unfinished", &all.unfinished));
    sections.extend(latencies(&all.latency));
    sections.push(sign_outs(&snapshot.sign_outs));
    sections.extend(session_events(snapshot, args.limit));
    sections.join("\n")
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
    if !snapshot.unavailable_regions.is_empty() {
        text += &format!("A shard has no leader in {}.\n", escaped(&snapshot.unavailable_regions.join(", ")));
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

fn outcomes(all: &Segment, baseline: &Segment) -> String {
    let mut rows = table(&["outcome", ">count", ">of", ">rate", ">earlier"]);
    for outcome in Outcome::OF_PAIRINGS {
        let [count, total] = [outcome.count(all), outcome.total(all)].map(thousands);
        rows.add_row([outcome.title().to_owned(), count, total, rate(outcome, all), rate(outcome, baseline)]);
    }
    lines(&rows)
}

/// Formats the first `limit` rows.
fn limited(header: &[&str], all: Vec<Vec<String>>, limit: usize) -> Option<String> {
    let hidden = if limit == 0 { 0 } else { all.len().saturating_sub(limit) };
    let shown = all.len() - hidden;
    let mut rows = table(header);
    rows.add_rows(all.into_iter().take(shown));
    let more = if hidden == 0 { String::new() } else { format!(" and {hidden} more; --limit 0 shows all\n") };
    (shown > 0).then(|| lines(&rows) + &more)
}

fn groups(segments: &[Segment], by: &[Dimension], limit: usize) -> Option<String> {
    let key = |segment: &Segment| by.iter().map(|dimension| dimension.value(segment)).collect::<Option<Vec<_>>>();
    let row = |(mut row, counts): (Vec<String>, Segment)| {
        let main = counts.failures.iter().max_by_key(|failure| failure.count);
        row.extend(funnel(&counts));
        // A ticket has no account or approver when it is opened.
        if by.iter().any(|dimension| dimension.value(&Segment::default()).is_none()) {
            row[by.len()] = "-".to_owned();
        }
        row.extend([thousands(counts.failed()), percent(counts.linked, counts.attempts())]);
        row.extend([Outcome::ScanUnfinished, Outcome::HandoffStalled].map(|outcome| rate(outcome, &counts)));
        row.push(main.map_or_else(|| "-".to_owned(), |failure| escaped(&failure.reason)));
        row
    };
    let mut header: Vec<_> = by.iter().map(|dimension| dimension.title()).collect();
    header.extend([">opened", ">scanned", ">approved", ">linked", ">history", ">failed", ">success"]);
    header.extend([">unfinished", ">stalled", "main failure"]);
    limited(&header, merge::group_by(segments, key).into_iter().map(row).collect(), limit)
}

fn stage_name(stage: Stage) -> String {
    format!("{stage:?}").to_lowercase()
}

fn reasons(title: &str, counts: &[ReasonCount]) -> Option<String> {
    let mut sorted: Vec<_> = counts.iter().collect();
    sorted.sort_by_key(|reason| Reverse(reason.count));
    let mut rows = table(&[title, "stage", ">count"]);
    for ReasonCount { stage, reason, count, .. } in sorted {
        rows.add_row([escaped(reason), stage_name(*stage), thousands(*count)]);
    }
    (!counts.is_empty()).then(|| lines(&rows))
}

fn latencies(histograms: &BTreeMap<Stage, Vec<u64>>) -> Option<String> {
    let mut rows = table(&["latency", ">p50", ">p95", ">p99"]);
    for (&stage, buckets) in histograms {
        let quantile = |q: f64| match latency::quantile_ms(buckets, q) {
            None => "-".to_owned(),
            Some(ms @ ..1000) => format!("{ms} ms"),
            Some(ms) => output::duration(ms),
        };
        rows.add_row([stage_name(stage), quantile(0.5), quantile(0.95), quantile(0.99)]);
    }
    (!histograms.is_empty()).then(|| lines(&rows))
}

fn sign_outs(counts: &BTreeMap<String, u64>) -> String {
    if counts.is_empty() {
        return "No sign-outs in this window.\n".to_owned();
    }
    let mut sorted: Vec<_> = counts.iter().collect();
    sorted.sort_by_key(|(_, count)| Reverse(**count));
    let mut rows = table(&["sign-out reason", ">sessions"]);
    for (reason, &count) in sorted {
        rows.add_row([escaped(reason), thousands(count)]);
    }
    lines(&rows)
}

fn session_events(snapshot: &Snapshot, limit: usize) -> Option<String> {
    let mut events: Vec<_> = snapshot.sessions.iter().filter(|it| it.event != SessionEvent::Renewed).collect();
    events.sort_by_key(|it| Reverse(it.count));
    let rows = events.into_iter().map(|it| {
        let event = if it.event == SessionEvent::SignedOut { "sign-out" } else { "refused renewal" };
        let app = escaped(format!("{} {}", it.platform, it.app_version).trim_end());
        vec![event.to_owned(), escaped(&it.reason), app, thousands(it.count)]
    });
    limited(&["session event", "reason", "by", ">count"], rows.collect(), limit)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn segment(app_version: &str, linked: u64, count: u64) -> Segment {
        let failures = vec![ReasonCount::new(Stage::Scan, "PROOF_INVALID", count)];
        Segment { app_version: app_version.into(), linked, failures, ..Segment::default() }
    }

    #[test]
    fn an_outage_outranks_one_failed_attempt() {
        let segments = [segment("faulty", 980, 20), segment("rare", 0, 1), segment("broken", 200, 300)];
        let text = groups(&segments, &[Dimension::AppVersion], 2).unwrap();
        let first_words: Vec<_> = text.lines().skip(2).filter_map(|line| line.split_whitespace().next()).collect();
        assert_eq!(first_words, ["broken", "faulty", "and"], "{text}");
        assert!(text.contains("40.0 %") && text.contains("and 1 more"), "{text}");
    }

    #[test]
    fn hostile_text_and_counts_are_shown_safely() {
        let segments = vec![segment("\u{1b}[2J", u64::MAX, u64::MAX), segment("\u{1b}[2J", 1, 1)];
        let snapshot = Snapshot { segments, nodes_missing: vec!["boston-0".into()], ..Snapshot::default() };
        let text = describe(&snapshot, &Args { window: 60, until: None, by: Vec::new(), limit: 10 });
        assert!(!text.contains('\u{1b}') && text.contains(r"\u{1b}[2J"), "{text}");
        assert!(text.contains("Partial: no answer from boston-0"), "{text}");
    }
}
