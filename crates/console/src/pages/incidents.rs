//! Open and recent incidents.

use std::sync::Arc;

use axum::extract::State;
use http::Uri;
use kindred_wire::pb::admin::v1::{Incident, PostedUpdate};

use super::author;
use crate::nodes::Nodes;
use crate::view::Tone;
use crate::view::blocks::{Empty, Facts, Notice};
use crate::view::page::{Page, Section};
use crate::view::table::{Cell, Table};
use crate::view::text::{count, duration, or};

const EFFECTS: &str = "Idle sweeps and rollouts are paused. Signing out all other devices and replacing the primary \
    need a confirmation. Unlinking one named device works as usual.";

pub(super) async fn page(State(nodes): State<Arc<Nodes>>, uri: Uri) -> Page {
    let mut page = Page::live("Incidents", &uri);
    let linking = match nodes.linking().await {
        Ok(linking) => linking,
        Err(error) => {
            page.push(Notice::failed("the incidents", &error));
            return page;
        }
    };
    if linking.is_stale {
        page.push(Notice::stale("the metadata shard"));
    }
    let (open, closed): (Vec<_>, Vec<_>) = linking.incidents.iter().partition(|incident| incident.closed.is_none());
    if open.is_empty() {
        let text = "No incident is open. To throttle new tickets and show users a message, open one:";
        page.push(Section::new("Open incidents").with(Empty { text, command: "kindred ctl incident open --help" }));
    }
    for incident in open {
        page.push(open_section(incident, &linking.incident_updates));
    }
    let labels = ["Incident", "Scope", "Message", "Opened", "Closed", "Lasted", "Closing note"];
    let table = Table::new("Closed incidents", labels, closed.iter().copied().map(closed_row));
    page.push(Section::new("Closed incidents").with(table.or_empty("No incident has been closed yet.")));
    for incident in closed {
        if linking.incident_updates.iter().any(|update| update.incident == incident.id) {
            let table = updates_table(incident, &linking.incident_updates);
            page.push(Section::new(&format!("Updates to closed incident {}", incident.id)).with(table));
        }
    }
    page
}

/// Announces an open incident on another page.
pub(super) fn notice(id: u64, region: &str, message: &str) -> Notice {
    let title = if id == 0 {
        "Users see a notice".to_owned()
    } else {
        format!("Incident {id} is open in {}", or(region, "the whole cluster"))
    };
    Notice::new(Tone::Warning, &title, message).link("See incidents", "/incidents")
}

fn open_section(incident: &Incident, updates: &[PostedUpdate]) -> Section {
    let opened = incident.opened.clone().unwrap_or_default();
    let throttle = format!("{} per second and node", count(incident.tickets_per_second.into(), "new ticket"));
    let facts = Facts::default()
        .with("Scope", Cell::text(or(&incident.region, "whole cluster")))
        .with("Opened", Cell::time(opened.wall_ms).note(format!("by {}", author(&opened))))
        .with("Throttle", Cell::text(throttle));
    Section::new(&format!("Incident {}", incident.id))
        .badge(Tone::Warning, "open")
        .hint(EFFECTS)
        .with(Notice::new(Tone::Warning, "Message to users", &incident.message))
        .with(facts)
        .with(updates_table(incident, updates).or_empty("No update has been posted."))
}

/// Newest first.
fn updates_table(incident: &Incident, all: &[PostedUpdate]) -> Table {
    let updates = all.iter().rev().filter(|it| it.incident == incident.id).filter_map(|it| it.event.as_ref());
    let rows = updates.map(|it| [Cell::time(it.wall_ms).note(format!("by {}", author(it))), Cell::text(&it.note)]);
    Table::new("Updates", ["Posted", "Update to users"], rows)
}

fn closed_row(incident: &Incident) -> [Cell; 7] {
    let [opened, closed] = [&incident.opened, &incident.closed].map(|event| event.clone().unwrap_or_default());
    [
        Cell::name(incident.id),
        Cell::text(or(&incident.region, "whole cluster")),
        Cell::text(&incident.message),
        Cell::time(opened.wall_ms).note(format!("by {}", author(&opened))),
        Cell::time(closed.wall_ms).note(format!("by {}", author(&closed))),
        Cell::text(duration(closed.wall_ms.saturating_sub(opened.wall_ms))),
        Cell::text(&closed.note),
    ]
}
