//! Builds the QR payload or pairing code that a companion displays.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kindred_core::code::Code;
use kindred_core::crypto::nonce::nonce;
use kindred_core::limits::{NONCE_TTL_MS, QR_TICKET_TTL_MS};
use kindred_core::model::Method;
use kindred_wire::convert;
use kindred_wire::pb::pairing::v1 as pb;

use super::tickets::TicketRead;
use crate::routing::ShardRouter;

/// Enough for a payload with a P-256 key and a region name of usual length.
const QR_PAYLOAD_CAPACITY: usize = 176;

// The nonce in a QR payload outlives its ticket.
const _: () = assert!(NONCE_TTL_MS > QR_TICKET_TTL_MS);

/// Builds the QR payload or pairing code that the companion should display now.
pub(super) fn ticket_offer(router: &ShardRouter, read: &TicketRead) -> pb::Offered {
    let answer = &read.answer;
    let reference_ttl_ms = answer.reference_ttl_ms;
    match answer.ticket.method {
        Method::Qr => pb::Offered {
            reference: convert::raw(&answer.reference),
            qr_payload: qr_payload(router, read),
            reference_ttl_ms,
            code: String::new(),
        },
        Method::Code { .. } | Method::UnboundCode => {
            let code = Code::from_letters(&answer.reference).map(|code| code.formatted()).unwrap_or_default();
            pb::Offered { code, reference_ttl_ms, ..pb::Offered::default() }
        }
    }
}

/// Builds the QR code's text (`docs/reference/encoding.md`). The nonce for the scan dates from the opening, so that
/// the text changes only with the reference. A node without the ticket's key omits it.
fn qr_payload(router: &ShardRouter, read: &TicketRead) -> String {
    let ticket = &read.answer.ticket;
    let mut text = String::with_capacity(QR_PAYLOAD_CAPACITY);
    text.push_str("kindred://link/1?r=");
    URL_SAFE_NO_PAD.encode_string(&read.answer.reference, &mut text);
    text.push_str("&k=");
    URL_SAFE_NO_PAD.encode_string(ticket.device_key.as_bytes(), &mut text);
    if let Some(key) = router.shards().ticket_keys(ticket.id.region()).of(ticket) {
        text.push_str("&n=");
        URL_SAFE_NO_PAD.encode_string(nonce(key, read.shard, ticket.opened_at_ms), &mut text);
    }
    text.push_str("&g=");
    text.push_str(&router.region_name(ticket.id.region()));
    text
}
