//! Pairing health and diagnosis. Any node answers these calls, and only `pairings` needs a quorum.

use kindred_core::id::{AccountId, TicketId};
use kindred_wire::convert;
use kindred_wire::pb::status::v1 as pb;
use kindred_wire::pb::status::v1::gateways_client::GatewaysClient;
use kindred_wire::pb::status::v1::inspection_client::InspectionClient;
use kindred_wire::pb::status::v1::status_client::StatusClient;

use crate::{Client, Error};

impl Client {
    /// Returns the pairing funnel over the last `window_seconds` (10 to 3,600, or 0 for 300). Operators only.
    pub async fn health(&self, window_seconds: u32) -> Result<pb::Snapshot, Error> {
        let message = pb::GetHealthRequest { window_seconds };
        let reply = self.call(message, async |c, r| StatusClient::new(c).get_health(r).await).await?;
        Ok(reply.snapshot.unwrap_or_default())
    }

    /// Returns the counts of the `window_seconds` (up to 8 days) before `until_ms`, or before now if that is 0.
    /// Operators only.
    pub async fn health_history(&self, window_seconds: u32, until_ms: u64) -> Result<pb::Snapshot, Error> {
        let message = pb::GetHistoryRequest { window_seconds, until_ms };
        let reply = self.call(message, async |c, r| InspectionClient::new(c).get_history(r).await).await?;
        Ok(reply.snapshot.unwrap_or_default())
    }

    /// Returns an account's recent pairings and its companions' handoffs. Operators only.
    pub async fn pairings(&self, account: &AccountId) -> Result<pb::GetPairingsReply, Error> {
        let message = pb::GetPairingsRequest { account: convert::raw(account.as_bytes()) };
        self.call(message, async |c, r| InspectionClient::new(c).get_pairings(r).await).await
    }

    /// Finds pairings by a typed code, or by the time of a refusal. Operators only.
    pub async fn find_pairings(&self, request: pb::FindPairingsRequest) -> Result<pb::FindPairingsReply, Error> {
        self.call(request, async |c, r| InspectionClient::new(c).find_pairings(r).await).await
    }

    /// Returns the public gateways and the offsets of the nodes' clocks. Operators only.
    pub async fn list_gateways(&self) -> Result<pb::ListGatewaysReply, Error> {
        self.call(pb::ListGatewaysRequest {}, async |c, r| GatewaysClient::new(c).list_gateways(r).await).await
    }

    /// Shows users a message until the outage is resolved. It needs no quorum. Operators only.
    pub async fn post_notice(&self, message: &str) -> Result<(), Error> {
        let message = pb::PostNoticeRequest { message: message.to_owned() };
        self.call(message, async |c, r| InspectionClient::new(c).post_notice(r).await).await.map(drop)
    }

    /// Tells the nodes what this process knows to be wrong.
    pub async fn report_facts(&self, log: pb::FactLog) -> Result<(), Error> {
        let message = pb::ReportGatewayRequest { facts: Some(log), ..Default::default() };
        self.call(message, async |c, r| GatewaysClient::new(c).report_gateway(r).await).await.map(drop)
    }

    /// Returns the state of the service in plain language.
    pub async fn health_summary(&self) -> Result<pb::GetSummaryReply, Error> {
        self.call(pb::GetSummaryRequest {}, async |c, r| StatusClient::new(c).get_summary(r).await).await
    }

    /// Returns the most likely cause of the failure that `report` describes.
    pub async fn diagnose(&self, report: pb::DiagnoseRequest) -> Result<pb::DiagnoseReply, Error> {
        self.call(report, self.with_metadata(async |c, r| StatusClient::new(c).diagnose(r).await)).await
    }

    /// Returns a ticket's state and what it is waiting for. Operators only.
    pub async fn ticket_status(&self, ticket: &TicketId) -> Result<pb::GetTicketReply, Error> {
        let message = pb::GetTicketRequest { ticket: convert::raw(ticket.as_bytes()) };
        self.call(message, async |c, r| StatusClient::new(c).get_ticket(r).await).await
    }
}
