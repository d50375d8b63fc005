//! Makes a client's calls those of a gateway, which may relay them from an IP address. Needs the `messages` network.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use http::{HeaderValue, Request};
use kindred_wire::caller::{CLIENT_ADDRESS_METADATA, Role};
use kindred_wire::calls::CallService;
use kindred_wire::net::{Listener, Net, Stream};
use kindred_wire::shards::BoxFuture;
use tonic::body::Body;
use tower::ServiceExt as _;

pub struct ViaGateway {
    pub net: Arc<dyn Net>,
    pub address: Option<Ipv4Addr>,
}

impl Net for ViaGateway {
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Stream>> {
        self.net.dial(address)
    }

    fn calls(&self, address: &str) -> Option<CallService> {
        let value = self.address.and_then(|address| HeaderValue::from_str(&address.to_string()).ok());
        Some(CallService::new(self.net.calls(address)?.map_request(move |mut request: Request<Body>| {
            request.extensions_mut().insert(Role::Gateway);
            if let Some(value) = &value {
                request.headers_mut().insert(CLIENT_ADDRESS_METADATA, value.clone());
            }
            request
        })))
    }

    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        self.net.listen(address)
    }
}
