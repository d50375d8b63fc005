//! Unary calls with boxed messages, so that one copy of tonic's server code serves many methods.

use std::any::Any;
use std::sync::Arc;

use kindred_wire::codec::{self, read};
use prost::Message;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::server::UnaryService;
use tonic::{Request, Response, Status};

use super::{Call, Handler, Method, RequestMessage, grpc};

pub(super) struct AnyRequest(Box<dyn Any + Send>);

type Encode = dyn FnOnce(&mut EncodeBuf<'_>) -> Result<(), Status> + Send;

pub(super) struct AnyReply(Box<Encode>);

pub(super) fn unary(method: Box<dyn AnyMethod>, bytes_max: usize) -> Handler {
    let method = Erased(method.into());
    Arc::new(move |request| {
        let method = method.clone();
        Box::pin(async move { Ok(grpc(method.clone(), bytes_max).unary(&method, request).await) })
    })
}

pub(super) trait AnyMethod: Send + Sync {
    fn decode(&self, input: &mut DecodeBuf<'_>) -> Result<AnyRequest, Status>;
    /// `request` must come from [`Self::decode`].
    fn start(&self, request: Request<AnyRequest>) -> Call<'_, AnyReply>;
}

impl<S: Send + Sync, Q: RequestMessage, R: Message + 'static> AnyMethod for Method<S, Q, R> {
    fn decode(&self, input: &mut DecodeBuf<'_>) -> Result<AnyRequest, Status> {
        Ok(AnyRequest(Box::new(read::<Q>(input)?)))
    }

    fn start(&self, request: Request<AnyRequest>) -> Call<'_, AnyReply> {
        let (metadata, extensions, message) = request.into_parts();
        let Ok(message) = message.0.downcast::<Q>() else { unreachable!("another method has decoded the request") };
        let call = (self.function)(&self.service, Request::from_parts(metadata, extensions, *message));
        Box::pin(async move {
            let (metadata, reply, extensions) = call.await?.into_parts();
            let reply = AnyReply(Box::new(|output| codec::Codec::<R, Q>::default().encoder().encode(reply, output)));
            Ok(Response::from_parts(metadata, reply, extensions))
        })
    }
}

/// A method as tonic's service and codec.
#[derive(Clone)]
struct Erased(Arc<dyn AnyMethod>);

impl<'a> UnaryService<AnyRequest> for &'a Erased {
    type Response = AnyReply;
    type Future = Call<'a, AnyReply>;

    fn call(&mut self, request: Request<AnyRequest>) -> Self::Future {
        self.0.start(request)
    }
}

impl Codec for Erased {
    type Encode = AnyReply;
    type Decode = AnyRequest;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        self.clone()
    }

    fn decoder(&mut self) -> Self {
        self.clone()
    }
}

impl Encoder for Erased {
    type Item = AnyReply;
    type Error = Status;

    fn encode(&mut self, reply: AnyReply, output: &mut EncodeBuf<'_>) -> Result<(), Status> {
        (reply.0)(output)
    }

    fn buffer_settings(&self) -> BufferSettings {
        codec::buffer_settings()
    }
}

impl Decoder for Erased {
    type Item = AnyRequest;
    type Error = Status;

    fn decode(&mut self, input: &mut DecodeBuf<'_>) -> Result<Option<AnyRequest>, Status> {
        self.0.decode(input).map(Some)
    }

    fn buffer_settings(&self) -> BufferSettings {
        codec::buffer_settings()
    }
}
