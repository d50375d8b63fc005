//! gRPC calls with pre-encoded requests. The load generator shares the CPU with the servers, so it must be cheap.

use std::marker::PhantomData;
use std::time::Duration;

use bytes::{BufMut as _, Bytes};
use futures::future::BoxFuture;
use http::uri::PathAndQuery;
use prost::Message;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};

pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// Tens of thousands of calls wait in a storm. With tonic's 8 KiB each, page faults would slow the generator.
const BUFFER_BYTES: usize = 512;
/// tonic's default.
const YIELD_BYTES: usize = 32 * 1024;

/// Calls `path` (`/package.Service/Method`) without retries.
pub(crate) async fn unary<R: Message + Default + 'static>(
    channel: &Channel,
    path: &'static str,
    request: Bytes,
) -> Result<R, Status> {
    let call = async {
        let mut grpc = tonic::client::Grpc::new(channel.clone());
        grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
        grpc.unary(Request::new(request), PathAndQuery::from_static(path), PreEncodedCodec(PhantomData)).await
    };
    Ok(with_timeout(call).await?.into_inner())
}

async fn with_timeout<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    tokio::time::timeout(CALL_TIMEOUT, call).await.map_err(|_| Status::deadline_exceeded("no answer in time"))?
}

/// A bidirectional stream with one request in flight at a time.
pub(crate) struct RequestStream<R> {
    requests: mpsc::Sender<Bytes>,
    opening: BoxFuture<'static, Result<Streaming<R>, Status>>,
    replies: Option<Streaming<R>>,
}

impl<R: Message + Default + 'static> RequestStream<R> {
    /// Creates a stream that opens when the first request is sent.
    pub(crate) fn new(channel: &Channel, path: &'static str) -> Self {
        let (requests, receiver) = mpsc::channel(1);
        let channel = channel.clone();
        let replies = async move {
            let mut grpc = tonic::client::Grpc::new(channel);
            grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
            let request = Request::new(ReceiverStream::new(receiver));
            let reply = grpc.streaming(request, PathAndQuery::from_static(path), PreEncodedCodec(PhantomData)).await;
            reply.map(tonic::Response::into_inner)
        };
        Self { requests, opening: Box::pin(replies), replies: None }
    }

    pub(crate) async fn call(&mut self, message: Bytes) -> Result<R, Status> {
        let ended = || Status::unavailable("the stream has ended");
        let reply = async {
            self.requests.send(message).await.map_err(|_| ended())?;
            let mut replies = match self.replies.take() {
                Some(stream) => stream,
                None => (&mut self.opening).await?,
            };
            let reply = replies.message().await?.ok_or_else(ended)?;
            self.replies = Some(replies);
            Ok(reply)
        };
        with_timeout(reply).await
    }
}

/// Codec that passes request bytes through and decodes replies.
struct PreEncodedCodec<R>(PhantomData<fn() -> R>);

impl<R: Message + Default + 'static> Codec for PreEncodedCodec<R> {
    type Encode = Bytes;
    type Decode = R;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self(PhantomData)
    }

    fn decoder(&mut self) -> Self {
        Self(PhantomData)
    }
}

impl<R> Encoder for PreEncodedCodec<R> {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put(item);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, YIELD_BYTES)
    }
}

impl<R: Message + Default> Decoder for PreEncodedCodec<R> {
    type Item = R;
    type Error = Status;

    fn decode(&mut self, input: &mut DecodeBuf<'_>) -> Result<Option<R>, Status> {
        R::decode(input).map(Some).map_err(|error| Status::internal(error.to_string()))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, YIELD_BYTES)
    }
}
