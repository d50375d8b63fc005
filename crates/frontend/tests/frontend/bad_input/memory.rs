//! Server memory use for oversized messages and for long lists of empty elements.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use hyper::body::{Body, Frame};
use kindred_wire::caller::Caller;
use kindred_wire::reason::Reason;
use prost::encode_length_delimiter;
use prost::encoding::{WireType, encode_key};
use tokio::runtime::Runtime;
use tonic::Status;
use tower::ServiceExt as _;

use super::fixture::{Fixture, bytes_max, repeated_fields, roles};
use super::table::TABLE;

/// The most that a call may allocate to refuse an oversized message, of which only the first frame is buffered.
const BYTES_MAX: u64 = 64 * 1_024;
/// The most that a call may allocate per request byte: 1 for the buffer and 18 for decoded lists
/// ([`kindred_wire::codec`]), each tripled for vector growth.
const PER_BYTE: u64 = 3 + 3 * 18;

/// A body split into HTTP/2-sized frames.
struct FramedBody(Bytes);

impl Body for FramedBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let end = self.0.len().min(16 * 1_024);
        let next = self.0.split_to(end);
        Poll::Ready((!next.is_empty()).then_some(Ok(Frame::data(next))))
    }
}

async fn trailers(mut body: tonic::body::Body) -> Option<http::HeaderMap> {
    while let Some(frame) = std::future::poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
        if let Ok(trailers) = frame.unwrap().into_trailers() {
            return Some(trailers);
        }
    }
    None
}

/// Sends `body` and returns the status and the peak bytes allocated.
fn send_measured(runtime: &Runtime, fixture: &Fixture, method: &str, body: Bytes) -> (Option<Status>, u64) {
    let request = http::Request::post(format!("/{method}")).header("content-type", "application/grpc");
    let mut request = request.body(FramedBody(body)).unwrap();
    request.extensions_mut().insert(Caller::anonymous(roles(method)[0]));
    let routes = fixture.routes.clone();
    let mut status = None;
    let allocated = allocation_counter::measure(|| {
        status = runtime.block_on(async {
            let response = routes.oneshot(request).await.unwrap();
            match Status::from_header_map(response.headers()) {
                // A streaming call sends headers before it reads a request, so its status is in the trailers.
                None => Status::from_header_map(&trailers(response.into_body()).await?),
                status => status,
            }
        });
    });
    (status, allocated.bytes_max)
}

#[test]
fn oversized_message_is_refused_by_declared_length() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let fixture = runtime.block_on(Fixture::new());
    // One message of 5 MiB, and one that declares 2 GiB but has ten bytes.
    let complete = [&[0, 0, 0x50, 0, 0][..], &[b'a'; 0x50_0000]].concat();
    for body in [complete, b"\0\x7F\x7F\x7F\x7Ften bytes.".to_vec()].map(Bytes::from) {
        for row in TABLE {
            let (status, allocated) = send_measured(&runtime, &fixture, row.method, body.clone());
            assert_eq!(status.as_ref().and_then(Reason::of), Some(Reason::InvalidRequest), "{}", row.method);
            assert!(allocated < BYTES_MAX, "{}: allocated {allocated} bytes", row.method);
        }
    }
}

/// A message of about `bytes` bytes that consists of empty elements of the repeated field at `path`.
fn empty_elements(path: &[u32], bytes: usize) -> Vec<u8> {
    let (list, outer) = path.split_last().unwrap();
    let field = |number: u32, contents: Vec<u8>| {
        let mut field = Vec::new();
        encode_key(number, WireType::LengthDelimited, &mut field);
        encode_length_delimiter(contents.len(), &mut field).unwrap();
        [field, contents].concat()
    };
    let element = field(*list, Vec::new());
    let elements = element.repeat((bytes - 64) / element.len());
    outer.iter().rev().fold(elements, |contents, number| field(*number, contents))
}

#[test]
fn long_list_uses_proportional_memory() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let fixture = runtime.block_on(Fixture::new());
    let mut found = 0;
    for row in TABLE {
        for path in repeated_fields(row.method) {
            let message = empty_elements(&path, bytes_max(row.method));
            let size = u64::try_from(message.len()).unwrap();
            let head = [&[0][..], &u32::try_from(size).unwrap().to_be_bytes()].concat();
            let (_, allocated) = send_measured(&runtime, &fixture, row.method, Bytes::from([head, message].concat()));
            assert!(
                allocated < PER_BYTE * size,
                "{} {path:?}: allocated {allocated} bytes for a message of {size}",
                row.method
            );
            found += 1;
        }
    }
    assert!(found > 10, "found only {found} repeated fields");
}
