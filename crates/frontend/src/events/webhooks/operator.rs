//! An operator's changes to an endpoint. Each raises the version of its progress, so its sender restarts from there.

use kindred_core::account::event_log::{HeldEvent, WebhookProgress};
use kindred_core::limits::HELD_EVENTS_PAGE_MAX;
use kindred_wire::expected::one_of;
use kindred_wire::pb::events::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::shards::Consistency;
use kindred_wire::status::{Failure, WHY};
use prost::Message as _;

use super::held::{self, Delivery};
use crate::events::cursor::Cursor;
use crate::request::reply::invalid;
use crate::routing::metadata::Metadata;

/// Attempts at a change while the sender keeps storing its progress.
const ATTEMPTS_MAX: u32 = 10;

pub(in crate::events) struct StoredEndpoint<'a> {
    pub(in crate::events) metadata: &'a Metadata,
    pub(in crate::events) name: &'a str,
}

impl StoredEndpoint<'_> {
    pub(in crate::events) async fn refused(&self, after: u64) -> Result<pb::ListRefusedEventsReply, Failure> {
        self.progress().await?;
        let (page, next) = held::read_page(self.metadata, self.name, after).await?;
        let refused = page.into_iter().filter(|(_, it)| it.is_set_aside).map(|(_, it)| pb::RefusedEvent {
            id: it.id,
            account: it.account,
            r#type: it.type_name,
            wall_ms: it.wall_ms,
            attempts: it.failures,
            error: it.error,
            answer: it.answer,
            needs_operator: it.needs_operator,
        });
        Ok(pb::ListRefusedEventsReply { events: refused.collect(), next })
    }

    /// Returns the number of selected events.
    pub(in crate::events) async fn resolve(&self, request: &pb::ResolveRefusedEventsRequest) -> Result<u64, Failure> {
        let is_selected = |it: &Delivery| {
            (request.id == it.id || (request.id.is_empty() && (request.drop || !it.is_superseded)))
                && if request.account.is_empty() { it.is_set_aside } else { request.account == it.account }
        };
        let (selected, others): (Vec<_>, Vec<_>) = self.held().await?.into_iter().partition(|(_, it)| is_selected(it));
        let change = |(number, mut delivery): (u64, Delivery)| {
            delivery.is_set_aside = false;
            delivery.needs_operator = false;
            delivery.due_wall_ms = 0;
            (number, if request.drop { Vec::new() } else { delivery.encode_to_vec() })
        };
        let changes: Vec<_> = selected.into_iter().map(change).collect();
        let edit = |progress: &mut WebhookProgress| {
            progress.held.is_disabled &= request.drop;
            progress.held.set_aside = others.iter().filter(|(_, it)| it.is_set_aside).count() as u64;
        };
        self.change(edit, &changes).await?;
        Ok(changes.len() as u64)
    }

    /// Moves the cursor. Of the held events, only gaps, faults and those set aside before `since_wall_ms` stay.
    pub(in crate::events) async fn replay(&self, cursor: &Cursor, since_wall_ms: u64) -> Result<(), Failure> {
        let stays =
            |it: &Delivery| it.gap.is_some() || it.fault.is_some() || (it.is_set_aside && it.wall_ms < since_wall_ms);
        let removed = self.held().await?.into_iter().filter(|(_, it)| !stays(it));
        let edit = |progress: &mut WebhookProgress| {
            progress.cursor = cursor.replacing(Cursor::stored_in(progress)).to_text().into_bytes();
            progress.held.is_disabled = false;
        };
        self.change(edit, &Vec::from_iter(removed.map(|(number, _)| (number, Vec::new())))).await
    }

    async fn progress(&self) -> Result<WebhookProgress, Failure> {
        let mut all = self.metadata.webhooks(Consistency::Linearizable).await?;
        all.remove(self.name).ok_or_else(|| match all.is_empty() {
            true => invalid("name")
                .expecting("the name of a webhook endpoint")
                .with(WHY, "the cluster has no webhook endpoint; configure one on every node"),
            false => invalid("name").expecting(one_of(all.keys())),
        })
    }

    async fn held(&self) -> Result<Vec<(u64, Delivery)>, Failure> {
        match self.progress().await?.held.last_number {
            0 => Ok(Vec::new()),
            _ => held::read_all(self.metadata, self.name).await,
        }
    }

    /// `events` may be outdated. Numbers are never reused, so at worst an event is sent again.
    async fn change(&self, edit: impl Fn(&mut WebhookProgress), mut events: &[HeldEvent]) -> Result<(), Failure> {
        let mut conflicts = 0;
        while conflicts < ATTEMPTS_MAX {
            let (page, rest) = events.split_at(events.len().min(HELD_EVENTS_PAGE_MAX));
            let mut progress = self.progress().await?;
            progress.version += 1;
            edit(&mut progress);
            match self.metadata.save_webhook(self.name, progress, page.to_vec()).await {
                Err(failure) if failure.reason == Reason::SetVersionConflict => conflicts += 1,
                Ok(()) if !rest.is_empty() => events = rest,
                result => return result,
            }
        }
        Err(Failure::new(Reason::Overloaded).with(WHY, "the endpoint's progress keeps changing; try again"))
    }
}
