//! What is stored about an undelivered event once an endpoint's cursor has passed it.
//!
//! The record points into the event log and has no copy of the event, because every region stores the metadata shard,
//! and the devices of a confined region must not be described there. An event about a fault describes no device and
//! is in no log, so its record has a copy.

use bytes::Bytes;
use kindred_core::account::event_log::EventsFrom;
use kindred_core::id::ShardId;
use kindred_core::limits::HELD_EVENTS_PAGE_MAX;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::convert::events::{event, gap, type_name};
use kindred_wire::pb::events::v1::event::Kind;
use kindred_wire::pb::events::v1::{Event, Gap, GapReason};
use kindred_wire::shards::Consistency;
use kindred_wire::status::Failure;
use prost::Message as _;

use crate::request::reply::unexpected;
use crate::routing::ShardRouter;
use crate::routing::metadata::Metadata;

/// The events that an owner must learn of in time. None changes the session set, so they can overtake those that do.
const SECURITY_NOTICES: [&str; 4] = ["recovery.started", "recovery.cancelled", "account.locked", "account.unlocked"];

/// Shards store it, so field numbers are permanent.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Delivery {
    #[prost(string, tag = "1")]
    pub(super) id: String,
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) account: Bytes,
    #[prost(string, tag = "3")]
    pub(super) type_name: String,
    #[prost(uint64, tag = "4")]
    pub(super) wall_ms: u64,
    #[prost(uint32, tag = "5")]
    shard: u32,
    /// The number of the event's batch in that shard.
    #[prost(uint64, tag = "6")]
    batch: u64,
    /// A gap is in no batch.
    #[prost(message, optional, tag = "7")]
    pub(super) gap: Option<Gap>,
    #[prost(uint32, tag = "8")]
    pub(super) failures: u32,
    /// The failures that an outage does not explain.
    #[prost(uint32, tag = "9")]
    pub(super) refusals: u32,
    /// When the next attempt is due.
    #[prost(uint64, tag = "10")]
    pub(super) due_wall_ms: u64,
    #[prost(string, tag = "11")]
    pub(super) error: String,
    #[prost(string, tag = "12")]
    pub(super) answer: String,
    /// The account's later events do not wait for it.
    #[prost(bool, tag = "13")]
    pub(super) is_set_aside: bool,
    /// It is set aside, and only an operator retries it.
    #[prost(bool, tag = "14")]
    pub(super) needs_operator: bool,
    /// It is a deletion, and the endpoint has accepted a later event of the same id.
    #[prost(bool, tag = "15")]
    pub(super) is_superseded: bool,
    /// The event itself, if it is about a fault.
    #[prost(message, optional, boxed, tag = "16")]
    pub(super) fault: Option<Box<Event>>,
}

impl Delivery {
    /// `origin` is the event's shard and batch.
    pub(super) fn new(event: &Event, origin: Option<(ShardId, u64)>) -> Self {
        let (shard, batch) = origin.unwrap_or((ShardId(0), 0));
        Self {
            id: event.id.clone(),
            account: event.account.clone(),
            type_name: event.kind.as_ref().map_or("", type_name).to_owned(),
            wall_ms: event.wall_ms,
            shard: shard.0,
            batch,
            gap: if let Some(Kind::Gap(gap)) = event.kind { Some(gap) } else { None },
            ..Self::default()
        }
    }

    pub(super) fn of_fault(event: &Event) -> Self {
        Self { fault: Some(Box::new(event.clone())), ..Self::new(event, None) }
    }

    pub(super) fn is_security_notice(&self) -> bool {
        SECURITY_NOTICES.contains(&self.type_name.as_str())
    }

    /// The gap that takes the event's place.
    pub(super) fn to_gap(&self, reason: GapReason) -> Event {
        gap(reason, self.id.as_bytes(), self.wall_ms)
    }

    /// Reads the event from the log. Returns a gap if the log no longer has it.
    pub(super) async fn fetch(&self, router: &ShardRouter) -> Result<Event, Failure> {
        if let Some(event) = &self.fault {
            return Ok(Event::clone(event));
        }
        if let Some(gap) = self.gap {
            return Ok(Event {
                id: self.id.clone(),
                wall_ms: self.wall_ms,
                kind: Some(Kind::Gap(gap)),
                ..Event::default()
            });
        }
        let shard = ShardId(self.shard);
        let map = router.shards().map();
        if shard < map.next_shard && map.hosted().iter().all(|(hosted, _)| *hosted != shard) {
            let was_merged = map.removed_logs.iter().any(|(removed, _)| *removed == shard);
            return Ok(self.to_gap(if was_merged { GapReason::Expired } else { GapReason::RolledBack }));
        }
        let query = Query::Events(EventsFrom::After(self.batch.saturating_sub(1)));
        let Answer::Events(page) = router.query(shard, query, Consistency::Linearizable).await?.answer else {
            return Err(unexpected());
        };
        let first = page.batches.first();
        let mut events = first.iter().flat_map(|batch| batch.events.iter().map(|it| event(it, batch.position.wall_ms)));
        let has_expired = first.map_or(page.last, |batch| batch.previous).number >= self.batch;
        let reason = if has_expired { GapReason::Expired } else { GapReason::RolledBack };
        Ok(events.find(|event| event.id == self.id).unwrap_or_else(|| self.to_gap(reason)))
    }
}

/// A page of an endpoint's held events, and the number after which the next begins; 0 if there is none.
pub(super) async fn read_page(
    metadata: &Metadata,
    name: &str,
    after: u64,
) -> Result<(Vec<(u64, Delivery)>, u64), Failure> {
    let page = metadata.held_events(name, after).await?;
    let next = page.get(HELD_EVENTS_PAGE_MAX - 1).map_or(0, |(number, _)| *number);
    let decoded = page.iter().map(|(number, record)| Some((*number, Delivery::decode(&record[..]).ok()?)));
    Ok((decoded.collect::<Option<_>>().ok_or_else(unexpected)?, next))
}

pub(super) async fn read_all(metadata: &Metadata, name: &str) -> Result<Vec<(u64, Delivery)>, Failure> {
    let (mut all, mut after) = read_page(metadata, name, 0).await?;
    while after > 0 {
        let (page, next) = read_page(metadata, name, after).await?;
        all.extend(page);
        after = next;
    }
    Ok(all)
}
