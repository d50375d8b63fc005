//! Opens and watches tickets. Their QR payloads become HTTPS links, if the gateway has a link URL.

use bytes::Bytes;
use kindred_wire::caller::TICKET_VERSION_METADATA;
use kindred_wire::pb::edge::v1::StartTicketWatch;
use kindred_wire::pb::edge::v1::multiplex_request::Action;
use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event;
use kindred_wire::pb::pairing::v1::{OpenTicketReply, WatchTicketReply};

use super::methods::{self, LIST_SESSIONS};
use super::writes::require_proof;
use super::{Call, CallResult, decode, map_replies};

/// A larger request gets a stream of its own, because a message that a node cannot take would end a shared one.
const MULTIPLEXED_BYTES_MAX: usize = 4_096;

impl Call {
    pub(super) async fn open_ticket(&self, message: Bytes) -> CallResult {
        let device = require_proof(&message)?.device_key;
        let response = self.forward_in_turn(&device, message).await?;
        let Some(link) = self.state.config.link_url.clone() else { return Ok(response) };
        Ok(map_replies(response, move |reply: &mut OpenTicketReply| link.wrap(&mut reply.qr_payload)))
    }

    pub(super) async fn watch_ticket(&self, message: Bytes) -> CallResult {
        let seen_version = self.metadata()?.get(TICKET_VERSION_METADATA).and_then(|it| it.to_str().ok()?.parse().ok());
        let request = (message.len() <= MULTIPLEXED_BYTES_MAX).then(|| decode(&message)).transpose()?;
        let with_listing = methods::find(LIST_SESSIONS.path, &self.state.config.methods).is_some();
        let start = request
            .map(|request| Action::Ticket(StartTicketWatch { request: Some(request), seen_version, with_listing }));
        let response = self.relay_stream(message, start).await?;
        let Some(link) = self.state.config.link_url.clone() else { return Ok(response) };
        Ok(map_replies(response, move |reply: &mut WatchTicketReply| {
            if let Some(Event::Offered(offered)) = &mut reply.event {
                link.wrap(&mut offered.qr_payload);
            }
        }))
    }
}
