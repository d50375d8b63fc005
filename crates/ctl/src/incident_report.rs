//! `kindred ctl incident report`: writes the evidence for a post-mortem as one HTML file.

use std::fs::File;
use std::io::{ErrorKind, Write as _};
use std::ops::Range;
use std::path::PathBuf;

use kindred_client::Client;
use kindred_connect::RpcContext as _;
use kindred_health::limits::HISTORY_KEPT_SECONDS;
use kindred_health::snapshot::Snapshot;
use kindred_process::output::{Exit, Output, timestamp};
use kindred_wire::pb::admin::v1::Incident;
use serde_json::json;

use crate::period::{PeriodArgs, now_ms};

/// An outage begins before someone opens its incident.
const LEAD_MS: u64 = 1_800_000;
const MINUTE_MS: u64 = 60_000;
const TAIL_MS: u64 = 600_000;
const PERIOD_DEFAULT_MS: u64 = 3_600_000;
const KEPT_MS: u64 = 1_000 * HISTORY_KEPT_SECONDS as u64;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Incident id. The period then runs from 30 minutes before it was opened to 10 minutes after it was closed, but
    /// not into another incident.
    /// Without an id or a period, it is the latest incident, or the last hour if the history has none.
    id: Option<u64>,
    #[command(flatten)]
    period: PeriodArgs,
    /// The HTML file, which must not exist. Defaults to incident-report-TIME.html.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
}

pub(super) async fn run(client: &Client, args: Args, output: Output) -> anyhow::Result<()> {
    let linking = client.get_linking().await.rpc_context("report")?;
    let oldest_ms = now_ms().saturating_sub(KEPT_MS);
    let incident = match (args.id, args.period.since.or(args.period.until)) {
        (Some(id), _) => Some(linking.incidents.iter().find(|it| it.id == id).ok_or_else(|| {
            Exit::refused(format!("report: there is no incident {id}; see `kindred ctl incident list`, or use --since"))
        })?),
        (None, None) => linking.incidents.iter().max_by_key(|it| it.id).filter(|it| span(it).end > oldest_ms),
        (None, Some(_)) => None,
    };
    let own_span = incident.map(|it| span_between(it, &linking.incidents));
    let PeriodArgs { since, until } = args.period;
    let since = since.or(own_span.as_ref().map(|it| it.start));
    let until = until.or(own_span.map(|it| it.end));
    let period = PeriodArgs { since, until }.resolve(PERIOD_DEFAULT_MS)?;
    let period = period.start.max(oldest_ms)..period.end.min(now_ms());
    if period.is_empty() {
        let message =
            format!("report: the history runs from {} until now; choose a period in it", timestamp(oldest_ms));
        return Err(Exit::usage(message));
    }
    let seconds = u32::try_from((period.end - period.start).div_ceil(1_000)).unwrap_or(u32::MAX);
    let history = client.health_history(seconds.min(HISTORY_KEPT_SECONDS), period.end).await;
    let history: Snapshot = history.rpc_context("report")?.into();
    let page = kindred_console::incident_report(incident, &history, &linking);

    let name = || format!("incident-report-{}.html", timestamp(now_ms()).replace(' ', "T").replace(':', ""));
    let path = args.out.unwrap_or_else(|| name().into());
    File::create_new(&path).and_then(|mut file| file.write_all(page.as_bytes())).map_err(|error| {
        let cause = if error.kind() == ErrorKind::AlreadyExists { "it exists".to_owned() } else { error.to_string() };
        Exit::usage(format!("cannot write {}: {cause}; pass another --out", path.display()))
    })?;
    let until_ms = history.taken_at_ms;
    let since_ms = until_ms.saturating_sub(1_000 * u64::from(history.window_seconds));
    let file = path.display().to_string();
    let text = format!("Wrote {file}, which covers {} to {}.", timestamp(since_ms), timestamp(until_ms));
    output.print(&json!({ "file": file, "since_ms": since_ms, "until_ms": until_ms }), text)
}

fn span(incident: &Incident) -> Range<u64> {
    let opened_ms = incident.opened.as_ref().map_or(0, |event| event.wall_ms);
    opened_ms.saturating_sub(LEAD_MS)..incident.closed.as_ref().map_or_else(now_ms, |event| event.wall_ms + TAIL_MS)
}

/// Its span, without the times in which an earlier incident was still open or a later one already was.
fn span_between(incident: &Incident, all: &[Incident]) -> Range<u64> {
    let opened_ms = |it: &Incident| it.opened.as_ref().map_or(0, |event| event.wall_ms);
    let closed_ms = |it: &Incident| it.closed.as_ref().map_or(u64::MAX, |event| event.wall_ms);
    // The history widens a period to whole minutes.
    let earlier = all.iter().map(closed_ms).filter(|ms| *ms <= opened_ms(incident));
    let earlier = earlier.map(|ms| ms.next_multiple_of(MINUTE_MS).min(opened_ms(incident)));
    let later = all.iter().map(opened_ms).filter(|ms| *ms >= closed_ms(incident));
    let later = later.map(|ms| (ms - ms % MINUTE_MS).max(closed_ms(incident)));
    earlier.fold(span(incident).start, u64::max)..later.fold(span(incident).end, u64::min)
}

#[cfg(test)]
mod tests {
    use kindred_wire::pb::admin::v1::LinkingEvent;

    use super::*;

    #[test]
    fn a_report_has_no_minute_of_another_incident() {
        let at = |seconds: u64| Some(LinkingEvent { wall_ms: 1_000 * seconds, ..Default::default() });
        let all = [(10, 70), (200, 250), (370, 400)];
        let all = all.map(|(from, to)| Incident { opened: at(from), closed: at(to), ..Default::default() });
        assert_eq!(span_between(&all[1], &all), 120_000..360_000);
    }
}
