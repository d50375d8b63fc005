//! Pairing health and diagnosis. Any node answers these calls, also without a quorum.

use kindred_core::id::TicketId;
use kindred_wire::convert;
use kindred_wire::pb::status::v1 as pb;
use kindred_wire::pb::status::v1::status_client::StatusClient;

use crate::{Client, Error};

impl Client {
    /// Returns the pairing funnel over the last `window_seconds` (10 to 3,600, or 0 for 300). Operators only.
    pub async fn health(&self, window_seconds: u32) -> Result<pb::Snapshot, Error> {
        let message = pb::GetHealthRequest { window_seconds };
        let reply = self.call(message, async |c, r| StatusClient::new(c).get_health(r).await).await?;
        Ok(reply.snapshot.unwrap_or_default())
    }

    /// Returns the state of the service in plain language.
    pub async fn health_summary(&self) -> Result<pb::GetSummaryReply, Error> {
        self.call(pb::GetSummaryRequest {}, async |c, r| StatusClient::new(c).get_summary(r).await).await
    }

    /// Returns the most likely cause of the failure that `report` describes.
    pub async fn diagnose(&self, report: pb::DiagnoseRequest) -> Result<pb::DiagnoseReply, Error> {
        self.call(report, async |c, r| StatusClient::new(c).diagnose(r).await).await
    }

    /// Returns a ticket's state and what it is waiting for. Operators only.
    pub async fn ticket_status(&self, ticket: &TicketId) -> Result<pb::GetTicketReply, Error> {
        let message = pb::GetTicketRequest { ticket: convert::raw(ticket.as_bytes()) };
        self.call(message, async |c, r| StatusClient::new(c).get_ticket(r).await).await
    }
}
