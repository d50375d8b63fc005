//! Ensures that every error status has details. Kindred's own statuses already do. This module adds them to those that
//! tonic generates (unknown method, undecodable or oversized message), which an interceptor would not see.

use std::pin::Pin;
use std::task::{Context, Poll};

use http::{HeaderMap, HeaderName, Response};
use hyper::body::{Body, Bytes, Frame, SizeHint};
use kindred_wire::reason::Reason;
use kindred_wire::status::with_reason;
use tonic::{Code, Status};

use crate::metrics;

static GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");
const GRPC_DETAILS: &str = "grpc-status-details-bin";

/// The body of a response, which may add error details to its trailers.
#[derive(Debug)]
pub struct ResponseBody {
    body: tonic::body::Body,
    adds_details: bool,
}

impl ResponseBody {
    pub(super) fn with_details(mut response: Response<tonic::body::Body>) -> Response<Self> {
        add_details(response.headers_mut());
        response.map(|body| Self { body, adds_details: true })
    }

    /// Wraps a response without adding details.
    pub fn unchanged(response: Response<tonic::body::Body>) -> Response<Self> {
        response.map(|body| Self { body, adds_details: false })
    }
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let mut polled = Pin::new(&mut self.body).poll_frame(cx);
        if let Poll::Ready(Some(Ok(frame))) = &mut polled
            && let Some(trailers) = frame.trailers_mut().filter(|_| self.adds_details)
        {
            add_details(trailers);
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// If `headers` hold an error status, adds error details unless it has some, and counts it in the refusals metric.
fn add_details(headers: &mut HeaderMap) {
    let failed = headers.get(&GRPC_STATUS).is_some_and(|code| code.as_bytes() != b"0");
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
