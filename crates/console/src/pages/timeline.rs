//! What happened in a past period.

use std::ops::Range;

use kindred_health::snapshot::{Anomaly, OperatorAction};
use kindred_wire::pb::admin::v1::GetLinkingReply;

use super::health::outcomes::title;
use super::{author, rollouts};
use crate::view::Tone;
use crate::view::table::{Cell, Table};
use crate::view::text::{duration, or};

pub(super) fn anomalies(anomalies: &[Anomaly]) -> Table {
    let rows = anomalies.iter().map(|it| {
        let lasted = duration(it.last_seen_ms.saturating_sub(it.first_seen_ms).next_multiple_of(1_000).max(1_000));
        [
            Cell::time(it.first_seen_ms).note(format!("seen for {lasted}")),
            Cell::badge(Tone::Bad, title(it.outcome)),
            Cell::name(it.group()),
            Cell::text(it.figures()),
            Cell::code(&it.reason),
        ]
    });
    let labels = ["First seen", "Outcome", "Group", "At its worst", "Main reason"];
    Table::new("Anomalies", labels, rows).or_empty("Nothing was unusual in this period.")
}

/// The anomalies, incidents and rollout steps in `period`, oldest first.
pub(super) fn events(period: &Range<u64>, anomalies: &[Anomaly], linking: &GetLinkingReply) -> Table {
    let mut events = Vec::new();
    for it in anomalies {
        let what = format!("{}: {}", title(it.outcome), it.group());
        events.push((it.first_seen_ms, Tone::Bad, "noticed", what.clone(), String::new()));
        events.push((it.last_seen_ms, Tone::Neutral, "last seen", what, String::new()));
    }
    for incident in &linking.incidents {
        let id = incident.id;
        let place = or(&incident.region, "the whole cluster");
        if let Some(it) = &incident.opened {
            let what = format!("Incident {id} was opened for {place} by {}", author(it));
            events.push((it.wall_ms, Tone::Warning, "incident", what, incident.message.clone()));
        }
        if let Some(it) = &incident.closed {
            let what = format!("Incident {id} was closed by {}", author(it));
            events.push((it.wall_ms, Tone::Good, "incident", what, it.note.clone()));
        }
    }
    for (rollout, it) in linking.rollouts.iter().flat_map(|rollout| rollout.events.iter().map(move |it| (rollout, it)))
    {
        let what = format!("Policy v{}: {} by {}", rollouts::version(rollout), it.action, author(it));
        events.push((it.wall_ms, Tone::Warning, "rollout", what, it.note.clone()));
    }
    events.retain(|event| period.contains(&event.0));
    events.sort_by_key(|event| event.0);
    let rows = events.into_iter().map(|(wall_ms, tone, kind, what, note)| {
        [Cell::time(wall_ms), Cell::badge(tone, kind), Cell::text(what), Cell::text(note)]
    });
    Table::new("Timeline", ["Time", "Kind", "Event", "Note"], rows).or_empty("Nothing happened in this period.")
}

pub(super) fn operator_actions(actions: &[OperatorAction]) -> Table {
    let rows = actions.iter().map(|it| {
        [
            Cell::time(it.wall_ms),
            Cell::text(or(&it.operator, "unnamed")),
            Cell::name(it.method.rsplit('/').next().unwrap_or_default()).note(&it.detail),
            Cell::code(&it.outcome),
            Cell::number(it.count),
        ]
    });
    let table = Table::new("Operator actions", ["Time", "Operator", "Call", "Result", ">Calls"], rows);
    table.or_empty("No operator changed anything in this period.")
}
