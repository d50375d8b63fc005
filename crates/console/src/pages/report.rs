//! The incident report: the evidence for a post-mortem, in one file.

use kindred_cli::output::{thousands, timestamp};
use kindred_health::merge::total;
use kindred_health::outcome::{Outcome, sum};
use kindred_health::snapshot::Snapshot;
use kindred_wire::pb::admin::v1::{GetLinkingReply, Rollout};

use super::health::{outcomes, push_reasons, segments};
use super::{STYLE, rollouts, timeline};
use crate::view::Tone;
use crate::view::blocks::{Facts, Figure, Figures, Notice};
use crate::view::page::{Page, Section};
use crate::view::table::Cell;
use crate::view::text::{count, percent};
use crate::view::trend::{self, Trend};

/// Returns an HTML page about the period of `history`. It loads nothing and names no account.
pub fn incident_report(incident: Option<u64>, history: &Snapshot, linking: &GetLinkingReply) -> String {
    let period = history.taken_at_ms.saturating_sub(1_000 * u64::from(history.window_seconds))..history.taken_at_ms;
    let title = incident.map_or_else(|| "Incident report".to_owned(), |id| format!("Report on incident {id}"));
    let mut page = Page::standalone(&title, STYLE);
    let facts = Facts::default()
        .with("From", Cell::text(timestamp(period.start)))
        .with("Until", Cell::text(timestamp(period.end)))
        .with("Nodes counted", Cell::text(history.nodes_reporting.join(", ")));
    page.push(facts);
    if !history.nodes_missing.is_empty() {
        page.push(Notice::nodes_missing(&history.nodes_missing));
    }
    if linking.is_stale {
        page.push(Notice::stale("the metadata shard"));
    }
    page.push(figures(history));
    let hint = "The groups in which an outcome was unusually frequent.";
    page.push(Section::new("Affected segments").hint(hint).with(timeline::anomalies(&history.anomalies)));
    page.push(Section::new("Timeline").with(timeline::events(&period, &history.anomalies, linking)));
    page.push(Section::new("Links").with(Trend::new(history, trend::LINKS)));
    page.push(Section::new("Handoffs").half().with(Trend::new(history, trend::HANDOFFS)));
    page.push(Section::new("Sessions ended").half().with(Trend::new(history, trend::SIGN_OUTS)));
    page.push(outcomes::rates(history));
    page.push(outcomes::sign_outs(history));
    segments::breakdowns(history, None).into_iter().for_each(|section| page.push(section));
    push_reasons(&mut page, &total(&history.segments));
    page.push(Section::new("Operator actions").with(timeline::operator_actions(&history.operator_actions)));

    let is_in_period = |(index, rollout): &(usize, &Rollout)| {
        let times = || rollout.events.iter().map(|event| event.wall_ms);
        let is_running = *index == 0 && linking.progress.is_some();
        times().any(|ms| ms < period.end) && (is_running || times().any(|ms| ms >= period.start))
    };
    let rollouts: Vec<_> = linking.rollouts.iter().enumerate().filter(is_in_period).collect();
    if rollouts.is_empty() {
        page.push(Section::new("Rollouts").hint("No rollout ran in this period."));
    }
    rollouts.into_iter().for_each(|(_, rollout)| page.push(rollouts::rollout_section(rollout, None)));
    page.to_html()
}

fn figures(history: &Snapshot) -> Figures {
    let all = total(&history.segments);
    let of = |label, outcome: Outcome, noun| {
        let is_unusual = history.anomalies.iter().any(|anomaly| anomaly.outcome == outcome);
        let bad = outcome.count(&all);
        let total = outcome.total(&all);
        let note = format!("{} of {}", percent(bad, total), count(total, noun));
        Figure::new(label, &thousands(bad), &note, if is_unusual { Tone::Bad } else { Tone::Neutral })
    };
    let is_wave = history.anomalies.iter().any(|anomaly| anomaly.outcome == Outcome::SignedOut);
    let ended = thousands(sum(history.sign_outs.values().copied()));
    let figures = vec![
        of("Failed links", Outcome::LinkFailed, "attempt"),
        of("Unfinished scans", Outcome::ScanUnfinished, "scan"),
        of("Stalled handoffs", Outcome::HandoffStalled, "handoff"),
        Figure::new("Sessions ended", &ended, "by reason below", if is_wave { Tone::Bad } else { Tone::Neutral }),
    ];
    Figures { figures }
}
