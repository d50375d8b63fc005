//! The RPC transport to one address: HTTP/2 over a [`Net`] byte stream, or direct calls through the [`Net`].
//!
//! A direct network delivers whole requests, with no connections, handshakes or HTTP/2. Simulations use one for speed
//! and to inject message-level faults. Clients and services are the same on both transports.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::TryFutureExt as _;
use futures::future::{Either, MapErr};
use http::{Request, Response};
use tonic::body::Body;
use tonic::transport::Channel;
use tower::Service;

pub use crate::net::{BoxError, CallService, DirectServer};
use crate::net::{Net, channel, channel_to_node};

/// The request size up to which every node accepts a call. It fits an approval with the largest allowed envelope.
pub const REQUEST_BYTES_MAX: usize = 128 * 1024;

const _: () = assert!(kindred_core::limits::ENVELOPE_BYTES_MAX < REQUEST_BYTES_MAX);

/// The most watches that one `Watches/Multiplex` stream carries at a time.
pub const MULTIPLEXED_WATCHES_MAX: usize = 16_384;

type Http2Call = <Channel as Service<Request<Body>>>::Future;
type DirectCall = Pin<Box<dyn Future<Output = Result<Response<Body>, BoxError>> + Send>>;

/// A channel to one address, for use with tonic clients. Clones share the transport.
#[derive(Clone)]
pub enum RpcChannel {
    /// HTTP/2 over a byte stream.
    Http2(Channel),
    /// Direct calls, without a connection.
    Direct(CallService),
}

impl Service<Request<Body>> for RpcChannel {
    type Response = Response<Body>;
    type Error = BoxError;
    type Future = Either<MapErr<Http2Call, fn(tonic::transport::Error) -> BoxError>, DirectCall>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        match self {
            Self::Http2(channel) => channel.poll_ready(cx).map_err(Into::into),
            Self::Direct(calls) => calls.poll_ready(cx),
        }
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        crate::trace::inject(request.headers_mut());
        match self {
            Self::Http2(channel) => {
                Either::Left(channel.call(request).map_err(BoxError::from as fn(tonic::transport::Error) -> BoxError))
            }
            Self::Direct(calls) => Either::Right(calls.call(request)),
        }
    }
}

/// Opens a channel to `address`: direct if `net` supports it, otherwise through [`channel`].
pub fn calls(net: Arc<dyn Net>, address: &str) -> Result<RpcChannel, tonic::transport::Error> {
    match net.calls(address) {
        Some(calls) => Ok(RpcChannel::Direct(calls)),
        None => channel(net, address).map(RpcChannel::Http2),
    }
}

/// Like [`calls`], but over a byte stream the peer must be the node `name`. See [`channel_to_node`].
pub fn calls_to_node(net: Arc<dyn Net>, address: &str, name: &str) -> Result<RpcChannel, tonic::transport::Error> {
    match net.calls(address) {
        Some(calls) => Ok(RpcChannel::Direct(calls)),
        None => channel_to_node(net, address, name).map(RpcChannel::Http2),
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use tower::ServiceExt as _;

    use super::*;
    use crate::net::{Listener, Stream};
    use crate::shards::BoxFuture;

    /// Serves direct calls to `here:1`. Every other address is unreachable.
    struct DirectNet;

    impl Net for DirectNet {
        fn dial(&self, _: String) -> BoxFuture<'static, io::Result<Stream>> {
            Box::pin(std::future::ready(Err(io::ErrorKind::Unsupported.into())))
        }

        fn calls(&self, address: &str) -> Option<CallService> {
            let answer = |request: Request<Body>| async move {
                let path = request.uri().path().to_owned();
                Ok::<_, BoxError>(Response::builder().header("path", path).body(Body::empty())?)
            };
            (address == "here:1").then(|| CallService::new(tower::service_fn(answer)))
        }

        fn listen(&self, _: String) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
            Box::pin(std::future::ready(Err(io::ErrorKind::Unsupported.into())))
        }
    }

    fn echo_path(address: &str) -> Result<String, BoxError> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build()?;
        runtime.block_on(async {
            let calls = calls(Arc::new(DirectNet), address)?;
            let request = Request::builder().uri("/a.B/C").body(Body::empty())?;
            let answer = calls.oneshot(request).await?;
            Ok(answer.headers().get("path").ok_or("no header")?.to_str()?.to_owned())
        })
    }

    #[test]
    fn prefers_direct_calls_and_falls_back_to_dialing() {
        assert_eq!(echo_path("here:1").unwrap(), "/a.B/C");
        assert!(echo_path("elsewhere:1").unwrap_err().is::<tonic::transport::Error>(), "expected a connection error");
    }
}
