//! Single gRPC calls with encoded requests. The load generator shares the CPU with the servers, so it must be cheap.

use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use bytes::{Buf as _, BufMut as _, Bytes};
use http::uri::PathAndQuery;
use kindred_core::id::{AccountId, SessionId};
use kindred_wire::convert::raw;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::pb::session::v1::{Level, ValidateReply, ValidateRequest};
use prost::Message;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::Channel;
use tonic::{Request, Status};

pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(20);
const VALIDATE: &str = "/kindred.session.v1.Session/Validate";

/// Calls `path` (`/package.Service/Method`) without retries.
pub(crate) async fn unary<R: Message + Default>(
    channel: &Channel,
    path: &'static str,
    request: Bytes,
) -> anyhow::Result<R> {
    let reply = tokio::time::timeout(CALL_TIMEOUT, exchange(channel, path, request)).await;
    let reply = reply.unwrap_or_else(|_| Err(anyhow!("no answer within {} s", CALL_TIMEOUT.as_secs())));
    Ok(R::decode(reply.context(path)?)?)
}

async fn exchange(channel: &Channel, path: &'static str, request: Bytes) -> anyhow::Result<Bytes> {
    let mut grpc = tonic::client::Grpc::new(channel.clone());
    grpc.ready().await?;
    let reply = grpc.unary(Request::new(request), PathAndQuery::from_static(path), BytesCodec).await;
    Ok(reply.map_err(|status| anyhow!("{:?}: {}", status.code(), status.message()))?.into_inner())
}

/// Fails unless the session is valid.
pub(crate) async fn validate(
    channel: &Channel,
    account: &AccountId,
    session: SessionId,
    home_region: &str,
    level: Level,
) -> anyhow::Result<()> {
    let request = ValidateRequest {
        account: raw(account.as_bytes()),
        session: raw(session.as_bytes()),
        level: level.into(),
        home_region: home_region.to_owned(),
        ..ValidateRequest::default()
    };
    match unary::<ValidateReply>(channel, VALIDATE, request.encode_to_vec().into()).await?.verdict {
        Some(Verdict::Valid(_)) => Ok(()),
        other => bail!("a live session got the verdict {other:?}"),
    }
}

/// Passes messages through as they are.
struct BytesCodec;

impl Codec for BytesCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, item: Bytes, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.put(item);
        Ok(())
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, input: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(input.copy_to_bytes(input.remaining())))
    }
}
