//! The request metadata that the gateway sends to a node. It is built from nothing, so a client cannot add to it.

use std::net::IpAddr;

use kindred_wire::caller::{
    CLIENT_ADDRESS_METADATA, CONFIRM_INCIDENT_METADATA, LOCATION_METADATA, ORIGIN_METADATA, PLACE_METADATA,
    TICKET_VERSION_METADATA,
};
use kindred_wire::convert::Invalid;
use kindred_wire::labels::GATEWAY_METADATA;
use kindred_wire::status::Failure;
use tonic::Status;
use tonic::metadata::{MetadataMap, MetadataValue};

use super::methods::{Access, Kind};
use super::{Call, malformed};
use crate::health::{client_app, client_labels};
use crate::place;
use crate::request::origin;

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
        if matches!(self.method.access, Access::OpenTicket | Access::ScanTicket) {
            self.add_observations(&mut metadata);
        }
        if let Some(value) = self.headers.get(CONFIRM_INCIDENT_METADATA).filter(|_| self.method.kind == Kind::Write) {
            let id = value.to_str().ok().and_then(|text| text.trim().parse::<u64>().ok()).ok_or_else(|| {
                malformed(
                    Failure::from(Invalid(CONFIRM_INCIDENT_METADATA)).expecting("the id of an incident, such as 1"),
                )
            })?;
            metadata.insert(CONFIRM_INCIDENT_METADATA, id.into());
        }
        if let Some(value) = self.headers.get(TICKET_VERSION_METADATA).filter(|_| self.method.kind == Kind::Watch) {
            let version = value.to_str().ok().and_then(|text| text.parse::<u64>().ok()).ok_or_else(|| {
                malformed(Failure::from(Invalid(TICKET_VERSION_METADATA)).expecting("a ticket's version, such as 1"))
            })?;
            metadata.insert(TICKET_VERSION_METADATA, version.into());
        }
        if let Some(app) = client_app(&self.headers) {
            app.add_to(&mut metadata);
        }
        client_labels(&self.headers).add_to(&mut metadata);
        if let Ok(name) = self.state.config.name.as_str().parse() {
            metadata.insert(GATEWAY_METADATA, name);
        }
        Ok(metadata)
    }

    /// Adds what the gateway observed about a device that opens or scans a ticket.
    fn add_observations(&self, metadata: &mut MetadataMap) {
        let header = self.state.config.location_header.as_ref();
        // The proof covers OpenTicket's location field, so the node takes the replacement from the metadata. A policy
        // may compare it with the scanner's location.
        let location = self.peer.location(self.client, &self.headers, header);
        metadata.insert_bin(LOCATION_METADATA, MetadataValue::from_bytes(location.as_bytes()));
        let named = place::from_header(&self.peer.named_location(&self.headers, header));
        let place = match &self.state.geo_database {
            Some(database) if named.is_empty() => database.place(self.client),
            _ => named,
        };
        if !place.is_empty() {
            metadata.insert_bin(PLACE_METADATA, MetadataValue::from_bytes(place.as_bytes()));
        }
        if matches!(self.method.access, Access::OpenTicket)
            && let Some(origin) = origin::of_page(&self.headers)
            && let Ok(value) = origin.parse()
        {
            metadata.insert(ORIGIN_METADATA, value);
        }
    }
}
