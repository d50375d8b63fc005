//! Connects each gRPC method to its handler, in place of tonic's generated servers.
//!
//! Those compile tonic's framing, compression and error handling once for each method. Here only streams and the most
//! frequent methods get their own copy. The others share the one in `erased`, which costs them a few allocations.

mod erased;

use std::sync::Arc;

use futures::Stream;
use kindred_wire::codec::{Codec, DecodedSize};
use kindred_wire::methods::row_of;
use kindred_wire::shards::BoxFuture;
use prost::Message;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::server::{Grpc, ServerStreamingService, StreamingService, UnaryService};
use tonic::{Request, Response, Status, Streaming};

use super::router::Handler;

type Call<'a, R> = BoxFuture<'a, Result<Response<R>, Status>>;

const fn is_frequent(path: &str) -> bool {
    matches!(
        path.as_bytes(),
        b"/kindred.pairing.v1.Pairing/ApproveTicket"
            | b"/kindred.pairing.v1.Pairing/OpenTicket"
            | b"/kindred.pairing.v1.Pairing/ScanTicket"
            | b"/kindred.session.v1.Nonces/GetNonce"
            | b"/kindred.session.v1.Session/RenewToken"
            | b"/kindred.session.v1.Session/Validate"
    )
}

/// tonic applies `bytes_max` both before and after decompression.
fn grpc<C: tonic::codec::Codec>(codec: C, bytes_max: usize) -> Grpc<C> {
    Grpc::new(codec).accept_compressed(Gzip).max_decoding_message_size(bytes_max)
}

/// A method of the service `S`, with the request `Q` and the reply `R`.
struct Method<S, Q, R> {
    service: Arc<S>,
    function: for<'a> fn(&'a S, Request<Q>) -> Call<'a, R>,
}

trait RequestMessage: Message + Default + DecodedSize + 'static {}
impl<Q: Message + Default + DecodedSize + 'static> RequestMessage for Q {}

/// Implements one of tonic's traits for a kind of method, and the function that makes a [`Handler`] of such a method.
macro_rules! kind {
    ($serve:ident, $trait:ident, $request:ty, $reply:ty $(, $stream:ident)?) => {
        impl<'a, S, Q, R $(, $stream)?> $trait<Q> for &'a Method<S, $request, $reply>
        where
            $($stream: Stream<Item = Result<R, Status>>,)?
        {
            type Response = R;
            $(type ResponseStream = $stream;)?
            type Future = Call<'a, $reply>;

            fn call(&mut self, request: Request<$request>) -> Self::Future {
                (self.function)(&self.service, request)
            }
        }

        fn $serve<S, Q, R $(, $stream)?>(method: Method<S, $request, $reply>, bytes_max: usize) -> Handler
        where
            S: Send + Sync + 'static,
            Q: RequestMessage,
            R: Message + 'static,
            $($stream: Stream<Item = Result<R, Status>> + Send + 'static,)?
        {
            let method = Arc::new(method);
            Arc::new(move |request| {
                let method = method.clone();
                Box::pin(async move { Ok(grpc(Codec::<R, Q>::default(), bytes_max).$serve(&*method, request).await) })
            })
        }
    };
}

kind!(unary, UnaryService, Q, R);
kind!(server_streaming, ServerStreamingService, Q, T, T);
kind!(streaming, StreamingService, Streaming<Q>, T, T);

/// Defines a function that returns a service's handlers by method. It has the name of the service's generated module,
/// such as `session_server`.
macro_rules! handlers {
    ($wire:tt::pb::$package:ident::v1::$module:ident::$trait:ident {
        $([$path:literal $function:ident $($signature:tt)*])*
    }) => {
        pub(crate) fn $module<S>(service: S, bytes_max: usize) -> Vec<(&'static str, Handler)>
        where
            S: kindred_wire::pb::$package::v1::$module::$trait,
        {
            let service = Arc::new(service);
            vec![$({
                let method = Method { service: service.clone(), function: |it: &S, request| it.$function(request) };
                (const { row_of($path).name() }, handlers!(@method $path method bytes_max $($signature)*))
            }),*]
        }
    };
    (@method $path:literal $method:ident $max:ident (tonic::Streaming<$request:ty>) -> stream $stream:ident) => {
        streaming($method, $max)
    };
    (@method $path:literal $method:ident $max:ident ($request:ty) -> stream $stream:ident) => {
        server_streaming($method, $max)
    };
    (@method $path:literal $method:ident $max:ident ($request:ty) -> unary $reply:ty) => {
        // With a constant condition, no code is generated for the other branch.
        if const { is_frequent($path) } { unary($method, $max) } else { erased::unary(Box::new($method), $max) }
    };
}

kindred_wire::for_each_service!(handlers);
