//! The overview's section on gateways.

use kindred_reports::topology::status::gateways::{Gateway, clock_offset};
use kindred_wire::pb::status::v1::ListGatewaysReply;

use crate::view::Tone;
use crate::view::blocks::Heading;
use crate::view::page::Section;
use crate::view::table::{Cell, Table};
use crate::view::text::{duration, or};

pub(super) fn section(list: &ListGatewaysReply) -> Section {
    let all = Gateway::all(list);
    let labels = ["Gateway", "Status", ">Connections", "Certificate expires", "Clock", "Release"];
    let table =
        Table::new("Gateways", labels, all.iter().map(row)).or_empty("No gateway has reported in the last hour.");
    let mut section = Section::new("Gateways").with(table);
    let refusals: Vec<_> = all.iter().flat_map(refusal_rows).collect();
    if !refusals.is_empty() {
        let text = "Recent refusals";
        let labels = ["Gateway", "Reason", ">Since its start", "Latest", "Refused value"];
        section = section.with(Heading { text }).with(Table::new(text, labels, refusals));
    }
    let differences: Vec<_> = all.iter().flat_map(difference_rows).collect();
    if !differences.is_empty() {
        let text = "Settings that differ";
        section = section.with(Heading { text }).with(Table::new(text, ["Gateway", "Setting", "Value"], differences));
    }
    section
}

fn row(gateway: &Gateway) -> [Cell; 6] {
    let last_report = format!("last report {}", ago(gateway.silent_ms));
    let status = match gateway.is_live() {
        true if gateway.differences.is_empty() => Cell::badge(Tone::Good, &gateway.state),
        true => Cell::badge(Tone::Warning, "differs").note(&gateway.state),
        false if gateway.is_stopped() => Cell::badge(Tone::Neutral, &gateway.state).note(last_report),
        false => Cell::badge(Tone::Bad, &gateway.state).note(last_report),
    };
    [
        Cell::name(&gateway.name).note(&gateway.region),
        status,
        if gateway.is_live() { Cell::number(gateway.connections) } else { Cell::text("") },
        gateway.first_expiry().map_or_else(|| Cell::text(""), |it| Cell::time(it.expires_ms).note(&it.purpose)),
        Cell::text(clock_offset(gateway.clock_offset_ms)),
        Cell::text(&gateway.release),
    ]
}

fn refusal_rows(gateway: &Gateway) -> impl Iterator<Item = [Cell; 5]> {
    gateway.recent_refusals().map(|refusal| {
        [
            Cell::name(&gateway.name),
            Cell::text(refusal.short_reason()),
            Cell::number(refusal.count),
            Cell::text(ago(refusal.age_ms)),
            Cell::code(&refusal.latest),
        ]
    })
}

fn difference_rows(gateway: &Gateway) -> impl Iterator<Item = [Cell; 3]> {
    let differing = gateway.settings.iter().filter(|(name, _)| gateway.differences.contains(name));
    differing.map(|(name, value)| [Cell::name(&gateway.name), Cell::code(name), Cell::code(or(value, "not set"))])
}

fn ago(ms: u64) -> String {
    format!("{} ago", duration((ms / 1_000).max(1) * 1_000))
}
