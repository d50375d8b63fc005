//! The incident report: the evidence for a post-mortem, in one file.

use kindred_health::snapshot::Snapshot;
use kindred_process::output::timestamp;
use kindred_reports::health::answer::{Answer, Scope};
use kindred_reports::health::breakdown::{breakdown, leading_dimension};
use kindred_reports::health::timeline::period;
use kindred_reports::health::{dimension, percent};
use kindred_wire::pb::admin::v1::{GetLinkingReply, Incident, LinkingEvent, Rollout};

use super::health::{answer, tables};
use super::{STYLE, rollouts, timeline};
use crate::limits::DIMENSIONS_MAX;
use crate::view::blocks::{Details, Facts, Notice};
use crate::view::page::{Page, Section};
use crate::view::table::Cell;

/// Returns an HTML page about the period of `history`. It loads nothing and names no account.
pub fn incident_report(incident: Option<&Incident>, history: &Snapshot, linking: &GetLinkingReply) -> String {
    let period = period(history);
    let title = incident.map_or_else(|| "Incident report".to_owned(), |it| format!("Report on incident {}", it.id));
    let mut page = Page::standalone(&title, STYLE);
    let time = |event: &Option<LinkingEvent>| event.as_ref().map_or(u64::MAX, |event| event.wall_ms);
    let answer =
        Answer::new(history, incident.map_or(Scope::History, |it| Scope::Incident(time(&it.opened)..time(&it.closed))));
    page.push(answer::lead(&answer));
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
    answer::push_evidence(&mut page, history, &answer);
    page.push(Section::new("Timeline").with(timeline::events(history, linking)));
    page.push(Section::new("Steps").hint(tables::STEPS_HINT).with(tables::steps(history, &[])));
    page.push(groups(history, &answer));
    if !history.anomalies.is_empty() {
        page.push(Section::new("Anomalies").with(timeline::anomalies(&history.anomalies)));
    }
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

/// Unfolds the leading dimension, and leaves out the others that have only one value.
fn groups(history: &Snapshot, answer: &Answer<'_>) -> Section {
    let leading = leading_dimension(history, answer);
    let mut names = dimension::present(history);
    names.sort_by_key(|name| *name != leading);
    let mut section = Section::new("Groups").hint(tables::GROUPS_HINT);
    for name in names.iter().take(DIMENSIONS_MAX) {
        let rows = breakdown(history, std::slice::from_ref(name), &[]);
        let is_open = *name == leading;
        let Some(worst) = rows.first().filter(|_| is_open || rows.len() > 1) else { continue };
        let mut summary = format!("By {}", dimension::title(name));
        if worst.share.is_some_and(|share| share < 1.0) {
            summary += &format!(": worst is {}, at {}", worst.name, percent(worst.share));
        }
        section = section.with(Details { summary, is_open, table: tables::groups(&rows, |_| String::new()) });
    }
    section
}
