//! An account's recent pairings and handoffs, in the words of the ticket lookup.

use kindred_client::Error;
use kindred_core::id::hex;
use kindred_wire::pb::status::v1::GetPairingsReply;

use super::{account, ticket};
use crate::view::Tone;
use crate::view::blocks::Notice;
use crate::view::page::Section;
use crate::view::table::{Cell, Table};
use crate::view::text::{duration, sentence};

pub(super) fn section(read: &Result<GetPairingsReply, Error>) -> Section {
    let section = Section::new("Recent pairings");
    let GetPairingsReply { tickets, handoffs } = match read {
        Ok(reply) => reply,
        Err(error) => return section.with(Notice::failed("the pairings", error)),
    };
    let rows = tickets.iter().map(|it| {
        let (tone, title, _) = ticket::verdict(it);
        [
            Cell::text(format!("{} ago", duration(it.age_ms))).link(format!("/ticket?id={}", hex(&it.ticket))),
            account::device(it.device.as_ref()),
            ticket::scanner(it),
            Cell::badge(tone, it.state.to_lowercase()),
            Cell::name(title).note(sentence(&it.explanation)),
        ]
    });
    let table = Table::new("Recent pairings", ["Opened", "Device", "Scanned by", "State", "What happened"], rows);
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
