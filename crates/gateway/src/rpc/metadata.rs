//! The request metadata that the gateway sends to a node. It is built from nothing, so a client cannot add to it.

use std::net::IpAddr;

use kindred_wire::app::{APP_METADATA, App};
use kindred_wire::caller::{
    CLIENT_ADDRESS_METADATA, CONFIRM_INCIDENT_METADATA, LOCATION_METADATA, TICKET_VERSION_METADATA,
};
use kindred_wire::convert::Invalid;
use kindred_wire::status::Failure;
use tonic::Status;
use tonic::metadata::{MetadataMap, MetadataValue};

use super::Call;
use super::methods::{Access, Kind};

/// Names the client, for the node's rate limits.
pub(crate) fn client_metadata(client: IpAddr) -> MetadataMap {
    let mut metadata = MetadataMap::new();
    if let Ok(address) = client.to_string().parse() {
        metadata.insert(CLIENT_ADDRESS_METADATA, address);
    }
    metadata
}

impl Call {
    pub(super) fn metadata(&self) -> Result<MetadataMap, Status> {
        let mut metadata = client_metadata(self.client);
        // The proof covers OpenTicket's location field, so the node takes the replacement from the metadata. A policy
        // may compare it with the scanner's location.
        if matches!(self.method.access, Access::OpenTicket | Access::ScanTicket) {
            metadata.insert_bin(LOCATION_METADATA, MetadataValue::from_bytes(self.location.as_bytes()));
        }
        if let Some(value) = self.headers.get(CONFIRM_INCIDENT_METADATA).filter(|_| self.method.kind == Kind::Write) {
            let id = value.to_str().ok().and_then(|text| text.trim().parse::<u64>().ok()).ok_or_else(|| {
                Failure::from(Invalid(CONFIRM_INCIDENT_METADATA)).expecting("the id of an incident, such as 1")
            })?;
            metadata.insert(CONFIRM_INCIDENT_METADATA, id.into());
        }
        if let Some(value) = self.headers.get(TICKET_VERSION_METADATA).filter(|_| self.method.kind == Kind::Watch) {
            let version = value.to_str().ok().and_then(|text| text.parse::<u64>().ok()).ok_or_else(|| {
                Failure::from(Invalid(TICKET_VERSION_METADATA)).expecting("a ticket's version, such as 1")
            })?;
            metadata.insert(TICKET_VERSION_METADATA, version.into());
        }
        if let Some(app) = self.headers.get(APP_METADATA).and_then(|value| App::parse(value.to_str().ok()?)) {
            app.add_to(&mut metadata);
        }
        Ok(metadata)
    }
}
