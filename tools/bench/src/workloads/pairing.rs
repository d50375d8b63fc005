//! The end-to-end pairing workload, and registration of primaries for workloads that sign requests as they run.

use std::cell::Cell;

use bytes::Bytes;
use futures::StreamExt as _;
use kindred_client::{Approve, Client, Qr, request_id};
use kindred_core::id::TicketId;
use kindred_core::limits::COMPANION_LIMIT_DEFAULT;
use kindred_core::model::Requester;
use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event;
use kindred_wire::pb::pairing::v1::watch_ticket_request::Access;

use crate::harness::fixtures::{LiveSession, Owner, device_info};
use crate::harness::raw_rpc::CALL_TIMEOUT;
use crate::harness::{Harness, Measurement, progress};
use crate::loadgen::driver::{CallResult, Pace, RunLength, drive};
use crate::loadgen::stats::error_label;

const REGISTER_CONCURRENCY: usize = 128;

impl Harness<'_> {
    /// Measures complete pairings, including signing. The companion opens and watches a ticket in the home region; the
    /// primary scans and approves it. A pairing ends when the primary has its receipt and the companion sees LINKED.
    pub(crate) async fn pairings(&self, count: usize, pace: &Pace) -> anyhow::Result<Measurement> {
        let per_account = COMPANION_LIMIT_DEFAULT as usize;
        let count = match pace {
            Pace::Closed(in_flight) => count.max(8 * in_flight),
            Pace::Open(_) => count.max(100),
        };
        let owners = self.register_owners(count.div_ceil(per_account)).await?;
        let clients = self.single_attempt_clients()?;
        let bar = progress(count, "pairings");
        let cursor = Cell::new(0);
        let next = || {
            let number = cursor.replace(cursor.get() + 1);
            // Round-robin keeps the pairings of one account far apart.
            (number < count).then(|| &owners[number % owners.len()])
        };
        let call = async |_: usize, owner: &Owner| {
            let paired = tokio::time::timeout(CALL_TIMEOUT, self.pair(&clients[owner.home], owner)).await;
            bar.inc(1);
            paired.unwrap_or_else(|_| Err("notification timed out".to_owned()))
        };
        self.measure(&bar, drive(pace, RunLength::Calls(count as u64), next, call)).await
    }

    async fn pair(&self, client: &Client, owner: &Owner) -> CallResult {
        let env = self.fixtures.env;
        let companion = self.fixtures.device();
        self.fixtures.tickets.update(|tickets| tickets + 1);
        let requester = Requester { device: device_info("web"), location: "bench".into() };
        let opened = client.open(&companion, &requester, request_id(env)).await.map_err(error_label)?;
        let qr = Qr::parse(&opened.qr_payload).ok_or("malformed QR code")?;
        let ticket = qr.ticket().ok_or("malformed QR code")?;
        let approved = async {
            let mut primary = owner.primary.clone();
            client.scan_payload(&mut primary, &opened.qr_payload, request_id(env)).await.map_err(error_label)?;
            let envelope = self.fixtures.envelope();
            let approval = Approve { ticket, device_key: qr.device_key, replaces: None, envelope };
            client.approve(&primary, &approval, request_id(env)).await.map_err(error_label)
        };
        let (receipt, session) = futures::try_join!(approved, linked_session(client, &ticket, opened.watch_secret))?;
        if receipt.session.as_bytes() == session.as_ref() {
            let home = owner.home;
            let account = owner.primary.account.clone();
            self.live_sessions.borrow_mut().push(LiveSession { home, account, session: receipt.session });
            Ok(None)
        } else {
            Err("phone and companion were told of different sessions".to_owned())
        }
    }

    /// Registers accounts without companions, assigning home regions round-robin.
    pub(crate) async fn register_owners(&self, count: usize) -> anyhow::Result<Vec<Owner>> {
        let bar = progress(count, "accounts");
        let registrations = futures::stream::iter(0..count).map(async |number| {
            let owner = self.fixtures.register(number % self.fixtures.homes).await;
            bar.inc(1);
            owner
        });
        let owners: Vec<_> = registrations.buffer_unordered(REGISTER_CONCURRENCY).collect().await;
        bar.finish_and_clear();
        owners.into_iter().collect()
    }
}

/// Watches a ticket as the companion does, and returns its new session.
pub(crate) async fn linked_session(client: &Client, ticket: &TicketId, watch_secret: Bytes) -> Result<Bytes, String> {
    let mut watch = client.watch_ticket(ticket, Access::WatchSecret(watch_secret)).after_open();
    loop {
        match watch.next().await.map_err(error_label)?.and_then(|reply| reply.event) {
            Some(Event::Linked(linked)) => return Ok(linked.session),
            Some(Event::Refused(_)) | None => return Err("the companion was refused".to_owned()),
            Some(_) => {}
        }
    }
}
