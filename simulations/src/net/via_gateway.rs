//! Makes a client's calls those of a gateway, which may relay them from an IP address. Needs the `messages` network.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use http::{Request, Response};
use kindred_admission::{CREDIT_METADATA, Credit, WaitingRoom};
use kindred_wire::caller::{CLIENT_ADDRESS_METADATA, ORIGIN_METADATA, PLACE_METADATA, Role};
use kindred_wire::calls::CallService;
use kindred_wire::net::{Listener, Net, Stream};
use kindred_wire::shards::BoxFuture;
use tonic::body::Body;
use tonic::metadata::{MetadataMap, MetadataValue};
use tower::ServiceExt as _;

pub struct ViaGateway {
    pub net: Arc<dyn Net>,
    pub address: Option<Ipv4Addr>,
    /// Exchanges claims and credit with the node. `None` for a gateway that knows no credit.
    pub room: Option<Arc<WaitingRoom>>,
}

/// The place that gateways report for a client.
pub fn place_of(address: Ipv4Addr) -> String {
    format!("near {address}")
}

/// The web origin that gateways report for a client.
pub fn origin_of(address: Ipv4Addr) -> String {
    format!("https://{address}")
}

fn metadata_of(address: Ipv4Addr) -> Option<MetadataMap> {
    let mut metadata = MetadataMap::new();
    metadata.insert(CLIENT_ADDRESS_METADATA, address.to_string().parse().ok()?);
    metadata.insert(ORIGIN_METADATA, origin_of(address).parse().ok()?);
    metadata.insert_bin(PLACE_METADATA, MetadataValue::from_bytes(place_of(address).as_bytes()));
    Some(metadata)
}

impl Net for ViaGateway {
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Stream>> {
        self.net.dial(address)
    }

    fn calls(&self, address: &str) -> Option<CallService> {
        let headers = self.address.and_then(metadata_of).unwrap_or_default().into_headers();
        let room = self.room.clone();
        let service = self.net.calls(address)?.map_request(move |mut request: Request<Body>| {
            request.extensions_mut().insert(Role::Gateway);
            request.headers_mut().extend(headers.clone());
            if let Some(room) = room.as_ref().filter(|_| request.uri().path().ends_with("/OpenTicket"))
                && let Ok(claim) = room.claim().to_string().parse()
            {
                request.headers_mut().insert(CREDIT_METADATA, claim);
            }
            request
        });
        let room = self.room.clone();
        Some(CallService::new(service.map_response(move |response: Response<Body>| {
            let credit = response.headers().get(CREDIT_METADATA).and_then(|value| Credit::parse(value.to_str().ok()?));
            if let Some((room, credit)) = room.zip(credit) {
                room.set_credit(credit);
            }
            response
        })))
    }

    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        self.net.listen(address)
    }
}
