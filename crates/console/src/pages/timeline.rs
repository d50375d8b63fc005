//! What happened in a period.

use kindred_health::snapshot::{Anomaly, OperatorAction, Snapshot};
use kindred_reports::health::capitalized;
use kindred_reports::health::timeline::{self, EventKind};
use kindred_wire::pb::admin::v1::GetLinkingReply;

use super::{author, rollouts};
use crate::view::Tone;
use crate::view::table::{Cell, Table};
use crate::view::text::{duration, or};

pub(super) fn anomalies(anomalies: &[Anomaly]) -> Table {
    let rows = anomalies.iter().map(|it| {
        let lasted = duration(it.last_seen_ms.saturating_sub(it.first_seen_ms).next_multiple_of(1_000).max(1_000));
        [
            Cell::time(it.first_seen_ms).note(format!("seen for {lasted}")),
            Cell::badge(Tone::Bad, capitalized(it.title())),
            Cell::name(it.group()),
            Cell::text(it.figures()),
            Cell::code(&it.reason),
        ]
    });
    let labels = ["First seen", "Outcome", "Group", "At its worst", "Main reason"];
    Table::new("Anomalies", labels, rows)
}

fn tone(kind: EventKind) -> Tone {
    match kind {
        EventKind::FaultBegan | EventKind::FaultDetected => Tone::Bad,
        EventKind::FaultEnded => Tone::Good,
        _ => Tone::Neutral,
    }
}

fn table(rows: impl Iterator<Item = [Cell; 3]>) -> Table {
    Table::new("Timeline", ["Time", "Kind", "Event"], rows).or_empty("No fault or change was recorded in this period.")
}

/// The faults, markers and operator actions, newest first.
pub(super) fn latest(snapshot: &Snapshot) -> Table {
    let events = timeline::events(snapshot).into_iter().rev();
    table(events.map(|it| [Cell::time(it.wall_ms), Cell::badge(tone(it.kind), it.kind.title()), Cell::text(it.text)]))
}

/// The faults, markers, incidents and rollout steps, oldest first. Operator actions would repeat the last two.
pub(super) fn events(history: &Snapshot, linking: &GetLinkingReply) -> Table {
    let mut events = Vec::new();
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
    for update in &linking.incident_updates {
        if let Some(it) = &update.event {
            let what = format!("Incident {} was updated by {}", update.incident, author(it));
            events.push((it.wall_ms, Tone::Warning, "incident", what, it.note.clone()));
        }
    }
    for (rollout, it) in linking.rollouts.iter().flat_map(|rollout| rollout.events.iter().map(move |it| (rollout, it)))
    {
        let what = format!("Policy v{}: {} by {}", rollouts::version(rollout), it.action, author(it));
        events.push((it.wall_ms, Tone::Warning, "rollout", what, it.note.clone()));
    }
    events.retain(|event| timeline::period(history).contains(&event.0));
    for it in timeline::events(history).into_iter().filter(|it| it.kind != EventKind::Operator) {
        events.push((it.wall_ms, tone(it.kind), it.kind.title(), it.text, String::new()));
    }
    events.sort_by_key(|event| event.0);
    let rows = events.into_iter().map(|(wall_ms, tone, kind, what, note)| {
        [Cell::time(wall_ms), Cell::badge(tone, kind), Cell::text(what).note(note)]
    });
    table(rows)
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
