//! The status page for users. They all open it at once during an outage, so they share one call to the cluster.

use std::time::{Duration, UNIX_EPOCH};

use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use html_escape::encode_text as escape;
use http::header::{CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use kindred_core::env::Env;
use kindred_health::summary::JourneyState;
use kindred_wire::pb::status::v1::{Condition, GetSummaryReply};
use tokio::sync::Mutex;

use super::{Answer, Summary};
use crate::links::content_security_policy;

const STYLE: &str = include_str!("page.css");
const CACHED_MS: u64 = 1_000;
/// How long the last known incidents are shown while the cluster does not answer.
const INCIDENTS_KEPT_MS: u64 = 3_600_000;
/// The end of the year 9999, after which a time cannot be formatted.
const WALL_MS_MAX: u64 = 253_402_300_799_000;
const ADVICE: &str = "<section><h2>What you can do</h2><p>Stay signed in on the devices that work. Signing out or \
    reinstalling does not help.</p><p>Only scan a code that you asked for yourself, on a device in front of you. Fake \
    codes are more common during an outage.</p></section>";

#[derive(Default)]
pub(crate) struct StatusPage(Mutex<Cache>);

#[derive(Default)]
struct Cache {
    html: Bytes,
    expires_ms: u64,
    incidents_html: String,
    incidents_expire_ms: u64,
}

impl StatusPage {
    /// The HTTP status is always 200, because a proxy may replace an error with its own page.
    pub(super) async fn respond(&self, env: &Env, fetch: impl Future<Output = Summary>) -> Response {
        let mut cache = self.0.lock().await;
        if env.clock.monotonic_ms() >= cache.expires_ms {
            let summary = fetch.await;
            cache.update(&summary, env.clock.monotonic_ms(), env.clock.wall_ms());
        }
        let headers = [
            (CONTENT_TYPE, "text/html; charset=utf-8".to_owned()),
            (CONTENT_SECURITY_POLICY, content_security_policy(STYLE)),
            (CACHE_CONTROL, format!("max-age={}", CACHED_MS / 1_000)),
        ];
        (headers, cache.html.clone()).into_response()
    }
}

impl Cache {
    fn update(&mut self, summary: &Summary, now_ms: u64, wall_ms: u64) {
        let reply = &summary.reply;
        if summary.answer == Answer::Given || now_ms >= self.incidents_expire_ms {
            self.incidents_html = incidents(reply);
            self.incidents_expire_ms = now_ms + INCIDENTS_KEPT_MS;
        }
        let journeys = summary.journeys();
        let states = journeys.map(|(_, state)| state);
        let (headline, advice) = match (summary.answer, reply.condition()) {
            (Answer::Unreachable, _) => ("The service cannot be reached", ADVICE),
            (Answer::Refused, _) => ("The status is not known", ""),
            _ if reply.resolved_ms > 0 && reply.incidents.is_empty() => ("The problem is resolved", ""),
            (_, Condition::Operational) if states == [JourneyState::Operational; 4] => ("Everything is working", ""),
            (_, Condition::Unspecified | Condition::Operational) => ("No known problems", ""),
            _ if states.iter().max() == Some(&JourneyState::Recovering) => ("The service is recovering", ""),
            _ if states.iter().all(|state| *state < JourneyState::Recovering) => ("There is an incident", ADVICE),
            (_, Condition::Degraded) => ("Some users have problems", ADVICE),
            (_, Condition::Outage) => ("There is an outage", ADVICE),
        };
        self.expires_ms = now_ms + CACHED_MS;
        self.html = Bytes::from(format!(
            include_str!("page.html"),
            style = STYLE,
            condition = summary.name(),
            headline = headline,
            message = escape(&reply.message),
            journeys = journeys.map(|(journey, state)| row(journey.title(), state)).concat(),
            incidents = self.incidents_html,
            advice = advice,
            checked = time(wall_ms),
        ));
    }
}

fn row(title: &str, state: JourneyState) -> String {
    let class = match state {
        JourneyState::Unknown => "unknown",
        JourneyState::Operational => "operational",
        JourneyState::Recovering | JourneyState::Degraded => "degraded",
        JourneyState::Outage => "outage",
    };
    format!(r#"<div><dt>{title}</dt><dd class="{class}">{}</dd></div>"#, state.title())
}

fn incidents(reply: &GetSummaryReply) -> String {
    let paragraph = |text: &str| format!(r#"<p dir="auto">{}</p>"#, escape(text));
    let mut html = String::new();
    for incident in &reply.incidents {
        let place =
            if incident.region.is_empty() { String::new() } else { format!(" in {}", escape(&incident.region)) };
        html += &format!("<section><h2>Incident{place}</h2>{}", paragraph(&incident.message));
        let updates = reply.incident_updates.iter().filter(|update| update.incident == incident.id);
        let items: Vec<_> =
            updates.map(|it| format!("<li>{}{}</li>", time(it.wall_ms), paragraph(&it.message))).collect();
        if !items.is_empty() {
            html += &format!(r#"<ol aria-label="Updates, newest first">{}</ol>"#, items.concat());
        }
        html += "</section>";
    }
    html
}

fn time(wall_ms: u64) -> String {
    let time = UNIX_EPOCH + Duration::from_millis(wall_ms.min(WALL_MS_MAX));
    let text = humantime::format_rfc3339_seconds(time).to_string();
    format!(r#"<time datetime="{text}">{} {} UTC</time>"#, &text[..10], &text[11..16])
}

#[cfg(test)]
mod tests {
    use kindred_health::steps::Journey;
    use kindred_health::summary::JourneyStatus;
    use kindred_wire::pb::status::v1::{IncidentNotice, IncidentUpdate};

    use super::*;

    #[test]
    fn the_headline_follows_an_outage_to_its_end() {
        let headline = |condition: Condition, state: JourneyState, resolved_ms| {
            let journeys = Journey::ALL.map(|journey| JourneyStatus { journey, state }.into()).into();
            let reply = GetSummaryReply { condition: condition.into(), journeys, resolved_ms, ..Default::default() };
            let mut cache = Cache::default();
            cache.update(&Summary { reply, answer: Answer::Given }, 0, 0);
            String::from_utf8_lossy(&cache.html).into_owned()
        };
        assert!(headline(Condition::Unspecified, JourneyState::Unknown, 0).contains("No known problems"));
        assert!(headline(Condition::Outage, JourneyState::Outage, 0).contains("There is an outage"));
        assert!(headline(Condition::Degraded, JourneyState::Recovering, 0).contains("The service is recovering"));
        assert!(headline(Condition::Unspecified, JourneyState::Unknown, 1).contains("The problem is resolved"));
    }

    #[test]
    fn incidents_are_text_and_outlast_the_cluster_for_a_while() {
        let markup = || "<script>".to_owned();
        let reply = GetSummaryReply {
            message: markup(),
            incidents: vec![IncidentNotice { id: 1, region: markup(), message: markup() }],
            incident_updates: vec![IncidentUpdate { incident: 1, wall_ms: u64::MAX, message: markup() }],
            ..Default::default()
        };
        let given = Summary { reply, answer: Answer::Given };
        let gone = Summary { reply: GetSummaryReply::default(), answer: Answer::Unreachable };
        assert_eq!(given.to_json()["incident_updates"][0]["message"], "<script>");
        let mut cache = Cache::default();
        for (summary, now_ms, texts) in [(&given, 0, 4), (&gone, CACHED_MS, 3), (&gone, INCIDENTS_KEPT_MS, 0)] {
            cache.update(summary, now_ms, 0);
            let html = String::from_utf8_lossy(&cache.html);
            assert_eq!((html.matches("&lt;script&gt;").count(), html.contains("<script")), (texts, false), "{html}");
        }
    }
}
