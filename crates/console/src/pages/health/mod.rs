//! Pairing health: the answer, and then the evidence for it.

pub(super) mod answer;
pub(super) mod tables;

use std::sync::Arc;

use axum::extract::State;
use http::{StatusCode, Uri};
use kindred_health::limits::{
    HISTORY_KEPT_SECONDS, SHORT_INTERVAL_SECONDS, WINDOW_SECONDS_DEFAULT, WINDOW_SECONDS_MAX,
};
use kindred_health::snapshot::Snapshot;
use kindred_reports::health::answer::{Answer, Scope};
use kindred_reports::health::breakdown::{GroupRow, breakdown, leading_dimension};
use kindred_reports::health::{capitalized, dimension};

use super::{incidents, refuse, timeline};
use crate::limits::DIMENSIONS_MAX;
use crate::nodes::Nodes;
use crate::query::Query;
use crate::view::Tone;
use crate::view::blocks::{Choices, Link, Notice};
use crate::view::page::{Page, Section};
use crate::view::text::duration;

const WINDOW_CHOICES: [u32; 6] = [60, WINDOW_SECONDS_DEFAULT, 900, WINDOW_SECONDS_MAX, 86_400, 7 * 86_400];
const PATH: &str = "/health";

pub(super) async fn page(State(nodes): State<Arc<Nodes>>, uri: Uri) -> Page {
    let mut page = Page::live("Pairing health", &uri);
    let query = Query::of(&uri);
    let window = query.get("window").map_or(Some(WINDOW_SECONDS_DEFAULT), |text| text.parse().ok());
    page.push(window_choices(&query, window));
    let Some(window) = window.filter(|seconds| (SHORT_INTERVAL_SECONDS..=HISTORY_KEPT_SECONDS).contains(seconds))
    else {
        let help = format!("It must be a number of seconds, {SHORT_INTERVAL_SECONDS} to {HISTORY_KEPT_SECONDS}.");
        return refuse(page, StatusCode::BAD_REQUEST, "Invalid window", &help);
    };
    match nodes.health(window).await {
        Ok(snapshot) => push_snapshot(&mut page, &snapshot, &query),
        Err(error) => page.push(Notice::failed("pairing health", &error)),
    }
    page
}

fn window_choices(query: &Query, current: Option<u32>) -> Choices {
    let link = |seconds: u32| {
        let href = query.with("window", &seconds.to_string()).href(PATH);
        Link::new(&duration(u64::from(seconds) * 1000), &href, current == Some(seconds))
    };
    Choices { label: "Window", links: WINDOW_CHOICES.map(link).into() }
}

fn push_snapshot(page: &mut Page, snapshot: &Snapshot, query: &Query) {
    let scope = if snapshot.window_seconds > WINDOW_SECONDS_MAX { Scope::History } else { Scope::Present };
    let answer = Answer::new(snapshot, scope);
    page.push(answer::lead(&answer));
    push_notices(page, snapshot);
    answer::push_evidence(page, snapshot, &answer);
    if snapshot.faults.is_empty() && !snapshot.anomalies.is_empty() {
        page.push(Section::new("Anomalies").with(timeline::anomalies(&snapshot.anomalies)));
    }
    let by = query.get("by").map_or_else(|| leading_dimension(snapshot, &answer), dimension::canonical);
    push_tables(page, snapshot, query, by);
    page.push(Section::new("Timeline").hint("Newest first.").with(timeline::latest(snapshot)));
}

/// The query's filters apply only to these tables, so that they cannot hide a fault.
fn push_tables(page: &mut Page, snapshot: &Snapshot, query: &Query, by: String) {
    let present = dimension::present(snapshot);
    let mut filter = Vec::new();
    let mut links = Vec::new();
    for (parameter, value) in query.iter() {
        let name = dimension::canonical(parameter);
        if dimension::is_known(&name) || present.contains(&name) {
            let text = format!("{}: {value} ×", capitalized(&dimension::title(&name)));
            links.push(Link::new(&text, &(query.without(parameter).href(PATH) + "#steps"), true));
            filter.push((name, value.to_owned()));
        }
    }
    let mut steps = Section::new("Steps").anchor("steps").hint(tables::STEPS_HINT);
    let mut groups = Section::new("Groups").anchor("groups");
    if !links.is_empty() {
        steps = steps.with(Choices { label: "Filters", links });
        groups = groups.badge(Tone::Neutral, "filtered");
    }
    page.push(steps.with(tables::steps(snapshot, &filter)));
    if present.is_empty() {
        return;
    }
    let choice = |name: &String| {
        Link::new(&dimension::title(name), &(query.with("by", name).href(PATH) + "#groups"), *name == by)
    };
    let choices = Choices { label: "By", links: present.iter().take(DIMENSIONS_MAX).map(choice).collect() };
    let href = |row: &GroupRow| {
        row.labels.iter().fold(query.clone(), |query, (name, value)| query.with(name, value)).href(PATH) + "#steps"
    };
    let hint = format!("{} Select a group to filter the steps and the groups.", tables::GROUPS_HINT);
    page.push(groups.hint(&hint).with(choices).with(tables::groups(&breakdown(snapshot, &[by], &filter), href)));
}

pub(super) fn push_notices(page: &mut Page, snapshot: &Snapshot) {
    for incident in &snapshot.incidents {
        page.push(incidents::notice(incident.id, &incident.region, &incident.message));
    }
    if !snapshot.nodes_missing.is_empty() {
        page.push(Notice::nodes_missing(&snapshot.nodes_missing));
    }
}

#[cfg(test)]
mod tests {
    use kindred_wire::pb::admin::v1::{GetLinkingReply, LinkingEvent, PostedUpdate};
    use kindred_wire::pb::status::v1 as pb;

    use super::*;

    #[test]
    fn the_page_and_the_report_lead_with_the_fault_and_only_the_page_has_links() {
        let fault = pb::Fault {
            cause: "Links fail on <web>".into(),
            next_step: "Run `<it>`.".into(),
            started_ms: 1_000,
            tickets: vec!["ab12".into()],
            ..Default::default()
        };
        let snapshot =
            pb::Snapshot { taken_at_ms: 60_000, window_seconds: 60, faults: vec![fault], ..Default::default() };
        let snapshot = Snapshot::from(snapshot);
        let mut page = Page::default();
        push_snapshot(&mut page, &snapshot, &Query::default().with("policy_version", "7"));
        let page = page.to_html();
        let event = Some(LinkingEvent { wall_ms: 2_000, note: "A fix is ready.".into(), ..Default::default() });
        let linking =
            GetLinkingReply { incident_updates: vec![PostedUpdate { incident: 1, event }], ..Default::default() };
        let report = crate::incident_report(None, &snapshot, &linking);
        for html in [&page, &report] {
            let (_, first) = html.split_once("<h2>").unwrap();
            assert!(first.starts_with("Links fail on &#60;web&#62;, since 00:00:01 UTC."), "{first}");
            assert!(
                ["Run <code>&#60;it&#62;</code>.", "ab12", "fault began"].iter().all(|it| first.contains(it)),
                "{first}"
            );
        }
        assert!(page.contains("/ticket?id=ab12") && page.contains("Policy version: 7 ×"), "{page}");
        assert!(report.contains("A fix is ready.") && !report.contains("href="), "{report}");
    }
}
