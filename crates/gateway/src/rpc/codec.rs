//! A gRPC codec that leaves messages encoded, so that the gateway decodes only those that it must inspect.

use bytes::{Buf as _, BufMut as _, Bytes};
use tonic::Status;
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};

/// The initial size of a call's buffers. An open stream keeps one, and tonic's default is 8 KiB.
const BUFFER_BYTES: usize = 256;
/// Bytes of a stream's ready messages that are collected before they are sent. This is tonic's default.
const YIELD_BYTES: usize = 32 * 1024;

#[derive(Clone, Copy)]
pub(crate) struct BytesCodec {
    messages_left: usize,
}

impl BytesCodec {
    /// Decodes any number of messages.
    pub(crate) fn any() -> Self {
        Self { messages_left: usize::MAX }
    }

    /// Decodes one message. tonic would decompress and discard any number of further ones.
    pub(crate) fn single() -> Self {
        Self { messages_left: 1 }
    }
}

impl Codec for BytesCodec {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        *self
    }

    fn decoder(&mut self) -> Self {
        *self
    }
}

impl Encoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, output: &mut EncodeBuf<'_>) -> Result<(), Status> {
        output.put_slice(&message);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, YIELD_BYTES)
    }
}

impl Decoder for BytesCodec {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, input: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        let left = self.messages_left.checked_sub(1);
        self.messages_left = left.ok_or_else(|| Status::invalid_argument("the request has more than one message"))?;
        Ok(Some(input.copy_to_bytes(input.remaining())))
    }

    fn buffer_settings(&self) -> BufferSettings {
        BufferSettings::new(BUFFER_BYTES, YIELD_BYTES)
    }
}
