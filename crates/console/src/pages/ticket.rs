//! Ticket lookup: where is this pairing stuck?

use std::sync::Arc;

use axum::extract::State;
use http::{StatusCode, Uri};
use kindred_client::Qr;
use kindred_core::code::Code;
use kindred_core::id::{AccountId, TicketId};
use kindred_process::output::timestamp;
use kindred_reports::moment::moment;
use kindred_wire::pasted;
use kindred_wire::pb::handoff::v1::State as HandoffState;
use kindred_wire::pb::status::v1::{Cohort, FindPairingsRequest, GetTicketReply, HandoffSummary, Stage};
use kindred_wire::reason::Reason;

use super::{account, pairings, refuse};
use crate::nodes::Nodes;
use crate::query::Query;
use crate::view::Tone;
use crate::view::blocks::{Empty, Facts, Field, Lookup, Notice, Steps};
use crate::view::page::{Page, Section};
use crate::view::table::Cell;
use crate::view::text::{duration, sentence};

const STEPS: [&str; 4] = ["Opened", "Scanned", "Approved", "Linked"];

pub(super) async fn page(State(nodes): State<Arc<Nodes>>, uri: Uri) -> Page {
    let mut page = Page::new("Ticket lookup", &uri);
    let input = Query::of(&uri).get("id").unwrap_or_default().trim().to_owned();
    let parsed = parse(&input);
    // A QR payload lets its holder scan the ticket, so only the id is shown again.
    let value = parsed.map_or_else(|_| input.clone(), |ticket| ticket.to_string());
    let field =
        Field { name: "id", label: "Typed code, time, ticket id, or text of the QR code", value, is_required: true };
    page.push(Lookup { action: "/ticket", fields: vec![field] });
    if input.is_empty() {
        let text = "Find out where a pairing is stuck. Enter the code that the user sees, the ticket's 32 hex digits, \
            or the text of its QR code. A time such as “an hour ago” lists the scans that were refused then. The text \
            of a QR code may be an HTTPS link, and contains this:";
        page.push(Empty { text, command: "kindred://link/1?r=…" });
        return page;
    }
    if let Some(request) = search(&input).filter(|_| parsed.is_err()) {
        let request = &request;
        match nodes.read(|client| async move { client.find_pairings(request.clone()).await }).await {
            Ok(reply) => page.push(found(request, &reply.tickets)),
            Err(error) => page.push(Notice::failed("the pairings", &error)),
        }
        return page;
    }
    let ticket = match parsed {
        Ok(ticket) => ticket,
        Err(help) => return refuse(page, StatusCode::BAD_REQUEST, "This is not a ticket", &sentence(help)),
    };
    match nodes.read(|client| async move { client.ticket_status(&ticket).await }).await {
        Ok(reply) => push_ticket(&mut page, &ticket, &reply),
        Err(error) if matches!(error.reason(), Some(Reason::TicketNotFound | Reason::InvalidRequest)) => {
            let help = "Check the id. A ticket that was never scanned is removed soon after it expires, and any \
                other after 24 hours. A refusal is kept for 48 hours.";
            return refuse(page, StatusCode::NOT_FOUND, "No such ticket", help);
        }
        Err(error) => page.push(Notice::failed("the ticket", &error)),
    }
    page
}

fn search(input: &str) -> Option<FindPairingsRequest> {
    match Code::parse(input) {
        Some(code) => Some(FindPairingsRequest { code: code.formatted(), around_ms: 0 }),
        None => Some(FindPairingsRequest { code: String::new(), around_ms: moment(input).ok()?.max(1) }),
    }
}

fn found(request: &FindPairingsRequest, tickets: &[GetTicketReply]) -> Section {
    let table = pairings::table("Pairings", tickets, true);
    if request.around_ms == 0 {
        let empty = "No node remembers this code. A code that nobody typed is forgotten soon after it expires.";
        return Section::new("Pairings with this code").with(table.or_empty(empty));
    }
    Section::new(&format!("Refusals nearest to {}", timestamp(request.around_ms)))
        .with(table.or_empty("No node remembers a refused scan or approval from the last 48 hours."))
}

fn parse(input: &str) -> Result<TicketId, &'static str> {
    const NEITHER: &str = "enter a code of 8 letters, a time, a ticket id of 32 hex digits, or a QR code's whole text";
    if let Some(id) = pasted::hex_id(input) {
        return Ok(TicketId(id));
    }
    match input.parse::<Qr>() {
        Ok(qr) => qr.ticket().ok_or(NEITHER),
        Err(problem) if input.to_ascii_lowercase().contains("kindred") => Err(problem),
        Err(_) => Err(NEITHER),
    }
}

/// The ticket's state in a few words, and the number of steps done. A ticket that ended does not say how far it got.
pub(super) fn verdict(reply: &GetTicketReply) -> (Tone, &'static str, Option<usize>) {
    let refused = reply.last_refusal.as_ref().map(|refusal| refusal.stage());
    let is_stalled = reply.handoff.as_ref().is_some_and(|it| it.is_stalled && has_begun(it));
    match (reply.state.as_str(), refused) {
        ("OPEN", Some(Stage::Scan)) => (Tone::Bad, "The scan was refused", Some(1)),
        ("NO_TICKET", Some(Stage::Scan)) => (Tone::Bad, "The scan was refused", None),
        ("NO_TICKET", _) => (Tone::Bad, "The approval was refused", None),
        ("OPEN", _) => (Tone::Neutral, "Waiting to be scanned", Some(1)),
        ("SCANNED", Some(_)) => (Tone::Bad, "The approval was refused", Some(2)),
        ("SCANNED", None) => (Tone::Warning, "Waiting for approval", Some(2)),
        ("APPROVED", _) => (Tone::Warning, "Waiting for the link to commit", Some(3)),
        ("LINKED", _) if is_stalled => (Tone::Warning, "The device was linked, but its history is stalled", Some(4)),
        ("LINKED", _) => (Tone::Good, "The device was linked", Some(4)),
        ("REFUSED" | "LOCKED", _) | ("EXPIRED", Some(_)) => (Tone::Bad, "The pairing failed", None),
        ("UNKNOWN", _) => (Tone::Warning, "The state is unknown", None),
        _ => (Tone::Neutral, "The pairing ended without a link", None),
    }
}

/// What the explanation adds to the verdict.
pub(super) fn explanation(reply: &GetTicketReply) -> String {
    let text = sentence(&reply.explanation);
    text.strip_prefix(&format!("{}. ", verdict(reply).1)).unwrap_or(&text).to_owned()
}

fn has_begun(handoff: &HandoffSummary) -> bool {
    handoff.status.as_ref().is_some_and(|status| status.state() != HandoffState::NotStarted)
}

pub(super) fn state(reply: &GetTicketReply) -> String {
    reply.state.to_lowercase().replace('_', " ")
}

/// The device that scanned the ticket, and its app at that time.
pub(super) fn scanner(reply: &GetTicketReply) -> Cell {
    match &reply.approver_device {
        Some(device) if !device.display_name.is_empty() => account::device(Some(device)),
        _ => Cell::id(&reply.approver).note(scanner_app(reply)),
    }
}

pub(super) fn scanner_app(reply: &GetTicketReply) -> String {
    reply
        .approver_device
        .as_ref()
        .map(|device| format!("{} {}", device.platform, device.app_version))
        .unwrap_or_default()
}

fn push_ticket(page: &mut Page, ticket: &TicketId, reply: &GetTicketReply) {
    if reply.is_stale {
        page.push(Notice::stale(&format!("shard {}", reply.shard)));
    }
    let (tone, title, done) = verdict(reply);
    let mut section = Section::new("Pairing").badge(tone, &state(reply));
    if let Some(done) = done {
        section = section.with(Steps::new(&STEPS, done));
    }
    page.push(section.with(Notice::new(tone, title, &explanation(reply))));

    let cohort = match reply.cohort() {
        Cohort::Candidate => "candidate cohort of a rollout",
        Cohort::Control => "control cohort of a rollout",
        Cohort::Unspecified => "",
    };
    let owner = AccountId::new(&reply.account);
    let owner = owner.map_or_else(|| Cell::text(""), |id| Cell::text(&id).link(account::href(&id)));
    let refusal = reply.last_refusal.clone().unwrap_or_default();
    let refused_at = if refusal.wall_ms == 0 { String::new() } else { timestamp(refusal.wall_ms) };
    let facts = Facts::default()
        .with("Device", account::device(reply.device.as_ref()))
        .with("Location", Cell::text(&reply.location))
        .with("Account", owner)
        .with("Scanned by", scanner(reply))
        .with("Last refusal", Cell::code(refusal.reason).note(refused_at))
        .with("Ticket", Cell::code(ticket));
    let facts = match reply.state.as_str() {
        "NO_TICKET" => facts,
        _ => facts
            .with("Method", Cell::text(if reply.method == "CODE" { "typed code" } else { reply.method.as_str() }))
            .with("Opened", Cell::text(format!("{} ago", duration(reply.age_ms))))
            .with("Expires in", Cell::text(if reply.ttl_ms > 0 { duration(reply.ttl_ms) } else { String::new() }))
            .with("Region", Cell::text(&reply.region).note(format!("shard {}", reply.shard)))
            .with("Policy", Cell::text(format!("v{}", reply.policy_version)).note(cohort))
            .with("New session", Cell::id(&reply.session)),
    };
    page.push(Section::new("Details").with(facts));
}

#[cfg(test)]
mod tests {
    use kindred_core::id::hex;

    use super::*;

    #[test]
    fn ids_are_accepted_as_people_paste_them() {
        let ticket = TicketId([0xc7; 16]);
        let id = hex(ticket.as_bytes());
        for pasted in [id.clone(), id.to_uppercase(), format!("`0x{id}`"), format!("\"{}\n{}\",", &id[..9], &id[9..])] {
            assert_eq!(parse(&pasted), Ok(ticket), "{pasted}");
        }
        for length in 0..id.len() {
            assert!(parse(&id[..length]).unwrap_err().contains("32 hex digits"), "{length}");
        }
        assert!(parse("kindred://link/1?r=AA").unwrap_err().contains("damaged"));
    }

    #[test]
    fn https_links_are_accepted() {
        let payload = format!("kindred://link/1?r={}&k={}&g=eu", "A".repeat(46), "A".repeat(43));
        let encoded = payload.replace(':', "%3A").replace('/', "%2F").replace('?', "%3F").replace('&', "%26");
        for fragment in [payload, encoded] {
            assert_eq!(parse(&format!("https://link.example.com/link#{fragment}")), Ok(TicketId([0; 16])));
        }
        assert!(parse("https://kindred.example.com/link").unwrap_err().contains("must contain kindred://link/1?"));
    }
}
