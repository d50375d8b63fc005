//! Lists of pairings and handoffs, in the words of the ticket lookup.

use kindred_client::Error;
use kindred_core::id::{AccountId, hex};
use kindred_wire::pb::status::v1::{GetPairingsReply, GetTicketReply};

use super::{account, ticket};
use crate::view::Tone;
use crate::view::blocks::Notice;
use crate::view::page::Section;
use crate::view::table::{Cell, Table};
use crate::view::text::duration;

pub(super) fn table(title: &'static str, tickets: &[GetTicketReply], names_accounts: bool) -> Table {
    let rows = tickets.iter().map(|it| {
        let (tone, title, _) = ticket::verdict(it);
        let age = Cell::text(format!("{} ago", duration(it.age_ms)));
        let scanner = match AccountId::new(&it.account).filter(|_| names_accounts) {
            Some(id) => Cell::name(&id).link(account::href(&id)).note(ticket::scanner_app(it)),
            None => ticket::scanner(it),
        };
        [
            if it.ticket.is_empty() { age } else { age.link(format!("/ticket?id={}", hex(&it.ticket))) },
            account::device(it.device.as_ref()),
            scanner,
            Cell::badge(tone, ticket::state(it)),
            Cell::name(title).note(ticket::explanation(it)),
        ]
    });
    Table::new(title, ["When", "Device", "Scanned by", "State", "What happened"], rows)
}

pub(super) fn section(read: &Result<GetPairingsReply, Error>) -> Section {
    let section = Section::new("Recent pairings");
    let GetPairingsReply { tickets, handoffs } = match read {
        Ok(reply) => reply,
        Err(error) => return section.with(Notice::failed("the pairings", error)),
    };
    let table = table("Recent pairings", tickets, false);
    let empty = "There is no recent pairing to show. A link whose session has ended appears in the timeline instead.";
    let mut section = section.with(table.or_empty(empty));
    // A handoff may be begun again after its ticket was removed.
    for (handoff, status) in handoffs.iter().filter_map(|handoff| Some((handoff, handoff.status.as_ref()?))) {
        if !tickets.iter().any(|ticket| ticket.handoff.is_some() && ticket.session == status.companion) {
            let tone = if handoff.is_stalled { Tone::Warning } else { Tone::Neutral };
            section =
                section.with(Notice::new(tone, &format!("Session {}", hex(&status.companion)), &handoff.explanation));
        }
    }
    section
}
