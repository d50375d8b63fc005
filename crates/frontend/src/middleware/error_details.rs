//! Ensures that every error status has details. Kindred's own statuses already do. This layer adds them to those that
//! tonic generates (unknown method, undecodable or oversized message), which an interceptor would not see.

use std::pin::Pin;
use std::task::{Context, Poll};

use http::{HeaderMap, Request, Response};
use hyper::body::{Body, Bytes, Frame, SizeHint};
use kindred_wire::reason::Reason;
use kindred_wire::status::with_reason;
use tonic::service::Routes;
use tonic::{Code, Status};
use tower::{Layer, Service};

use crate::metrics;

const GRPC_STATUS: &str = "grpc-status";
const GRPC_DETAILS: &str = "grpc-status-details-bin";

pub fn with_error_details(routes: Routes) -> Routes {
    Routes::from(routes.into_axum_router().layer(ErrorDetailsLayer))
}

#[derive(Clone, Copy, Debug, Default)]
pub struct ErrorDetailsLayer;

impl<S> Layer<S> for ErrorDetailsLayer {
    type Service = ErrorDetailsService<S>;

    fn layer(&self, inner: S) -> Self::Service {
        ErrorDetailsService(inner)
    }
}

#[derive(Clone, Debug)]
pub struct ErrorDetailsService<S>(S);

impl<S, Req, Res> Service<Request<Req>> for ErrorDetailsService<S>
where
    S: Service<Request<Req>, Response = Response<Res>>,
    S::Future: Send + 'static,
    Res: Body<Data = Bytes> + Unpin,
{
    type Response = Response<ErrorDetailsBody<Res>>;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, Self::Error>> + Send>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.0.poll_ready(cx)
    }

    fn call(&mut self, request: Request<Req>) -> Self::Future {
        let future = self.0.call(request);
        Box::pin(async move {
            let mut response = future.await?;
            add_details(response.headers_mut());
            Ok(response.map(ErrorDetailsBody))
        })
    }
}

#[derive(Debug)]
pub struct ErrorDetailsBody<B>(B);

impl<B: Body<Data = Bytes> + Unpin> Body for ErrorDetailsBody<B> {
    type Data = Bytes;
    type Error = B::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, B::Error>>> {
        Pin::new(&mut self.0).poll_frame(cx).map_ok(|frame| match frame.into_trailers() {
            Ok(mut trailers) => {
                add_details(&mut trailers);
                Frame::trailers(trailers)
            }
            Err(data) => data,
        })
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.0.size_hint()
    }
}

/// If `headers` hold an error status, adds error details unless it has some, and counts it in the refusals metric.
fn add_details(headers: &mut HeaderMap) {
    let failed = headers.get(GRPC_STATUS).is_some_and(|code| code.as_bytes() != b"0");
    if !failed {
        return;
    }
    let Some(mut status) = Status::from_header_map(headers) else { return };
    if !headers.contains_key(GRPC_DETAILS) {
        let (code, reason) = classify(&status);
        status = with_reason(&status, code, reason);
        // Cannot fail: the message came from a header, and the details are base64.
        let _ = status.add_header(headers);
    }
    let reason = Reason::of(&status).map_or("none", Reason::name);
    ::metrics::counter!(metrics::REFUSALS, "reason" => reason).increment(1);
}

fn classify(status: &Status) -> (Code, Reason) {
    let code = status.code();
    match code {
        // The message exceeds the size limit once it is decompressed, so a retry cannot succeed.
        Code::ResourceExhausted if status.message().starts_with("Error decompressing") => {
            (Code::InvalidArgument, Reason::InvalidRequest)
        }
        // Tools that probe for methods expect UNIMPLEMENTED.
        Code::Unimplemented => (code, Reason::InvalidRequest),
        // tonic returns INTERNAL for an undecodable body and OUT_OF_RANGE for an oversized one.
        Code::Internal | Code::OutOfRange | Code::InvalidArgument => (Code::InvalidArgument, Reason::InvalidRequest),
        Code::NotFound | Code::AlreadyExists | Code::FailedPrecondition | Code::Aborted => {
            (code, Reason::InvalidRequest)
        }
        Code::ResourceExhausted | Code::Unavailable => (Code::Unavailable, Reason::Overloaded),
        Code::PermissionDenied | Code::Unauthenticated => (Code::PermissionDenied, Reason::CallerNotAllowed),
        Code::Cancelled | Code::DeadlineExceeded | Code::Unknown | Code::DataLoss | Code::Ok => {
            (Code::Unavailable, Reason::OutcomeUnknown)
        }
    }
}
