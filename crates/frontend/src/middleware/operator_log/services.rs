//! Implements every gRPC service for [`Logged`]. A method's row in the method table selects, at compile time, whether
//! the call is logged or passed on unchanged.

use std::sync::Arc;

use futures::Stream;
use futures::stream::BoxStream;
use kindred_wire::methods::row_of;
use kindred_wire::shards::BoxFuture;
use tonic::{Request, Response, Status};

use super::actions::{Action, Page};
use super::{Entry, ExportStream, Logged, log_call, log_export};
use crate::health::monitor::Monitor;

/// Where a call is recorded, and the name of its method.
type Site<'a> = (&'a Arc<Monitor>, &'static str);
type Call<'a, R> = BoxFuture<'a, Result<Response<R>, Status>>;

/// Runs the handler of a method that is logged, or of one that is not.
pub(crate) struct Log<const IS_LOGGED: bool>;

impl Log<false> {
    fn unary<'a, Q, R>(
        _: Site<'_>,
        request: Request<Q>,
        handler: impl FnOnce(Request<Q>) -> Call<'a, R>,
    ) -> Call<'a, R> {
        handler(request)
    }

    fn stream<'a, Q, S>(
        _: Site<'_>,
        request: Request<Q>,
        handler: impl FnOnce(Request<Q>) -> Call<'a, S>,
    ) -> Call<'a, S> {
        handler(request)
    }
}

impl Log<true> {
    fn unary<'a, A: Action + 'static>(
        (monitor, method): Site<'_>,
        request: Request<A>,
        handler: impl FnOnce(Request<A>) -> Call<'a, A::Reply>,
    ) -> Call<'a, A::Reply> {
        Box::pin(log_call::<A>(Entry::begin(monitor, method, &request), handler(request)))
    }

    fn stream<'a, A: Action, P: Page, S: Stream<Item = Result<P, Status>> + Send + 'static>(
        (monitor, method): Site<'_>,
        request: Request<A>,
        handler: impl FnOnce(Request<A>) -> Call<'a, S>,
    ) -> Call<'a, ExportStream<P>> {
        Box::pin(log_export(Entry::begin(monitor, method, &request), handler(request)))
    }
}

/// The type of the stream that `Log::stream` returns for a handler's stream `S`.
pub(crate) trait Replies<S> {
    type Stream;
}

impl<S> Replies<S> for Log<false> {
    type Stream = S;
}

impl<S: Stream> Replies<S> for Log<true> {
    type Stream = BoxStream<'static, S::Item>;
}

macro_rules! delegate {
    ($service:path { $([$($rpc:tt)*])* }) => {
        impl<S: $service> $service for Logged<S> {
            $(delegate!(@rpc $($rpc)*);)*
        }
    };
    (@rpc $path:literal $function:ident($request:ty) -> unary $reply:ty) => {
        delegate!(@function unary $path $function($request) -> $reply);
    };
    (@rpc $path:literal $function:ident($request:ty) -> stream $stream:ident) => {
        type $stream = <Log<{ row_of($path).is_logged }> as Replies<S::$stream>>::Stream;
        delegate!(@function stream $path $function($request) -> Self::$stream);
    };
    // Written as `async_trait` expands it, so that the future of an unlogged method is not boxed a second time.
    (@function $shape:ident $path:literal $function:ident($request:ty) -> $reply:ty) => {
        fn $function<'life0, 'async_trait>(&'life0 self, request: Request<$request>) -> Call<'async_trait, $reply>
        where
            'life0: 'async_trait,
            Self: 'async_trait,
        {
            let method = const { row_of($path).name() };
            Log::<{ row_of($path).is_logged }>::$shape((&self.1, method), request, |request| self.0.$function(request))
        }
    };
}

kindred_wire::for_each_service!(delegate);
