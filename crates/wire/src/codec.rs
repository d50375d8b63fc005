//! The protobuf codec of the public services. It behaves like tonic's, but rejects requests that would expand greatly
//! in memory: an empty message in a repeated field takes two bytes on the wire and hundreds once decoded.
//!
//! **Invariant:** the memory used to decode a request is proportional to its encoded size.

use std::marker::PhantomData;

use bytes::{Buf, Bytes};
use prost::Message;
// These are prost's own parsing functions, so prost cannot decode anything that the size estimate did not cover.
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use tonic::Status;
use tonic::codec::{BufferSettings, DecodeBuf, Decoder, EncodeBuf, Encoder};

use crate::convert::Invalid;
use crate::status::Failure;

/// The most memory that a request's repeated fields may use, per encoded byte. An account import legitimately needs up
/// to 17. A growing vector can take up to three times the size of its contents.
const EXPANSION_FACTOR_MAX: usize = 18;
/// The largest request that skips the memory expansion check. A `ValidateStream` batch within the item limit is either
/// this small or passes the check, so each item gets a verdict even if it is malformed.
const UNCHECKED_BYTES_MAX: usize = 8 * 1024;
/// The initial size of a call's buffers, which fits most messages. tonic's default is 8 KiB.
const BUFFER_BYTES: usize = 1024;
/// Bytes of a stream's ready messages that are collected before they are sent. This is tonic's default.
const YIELD_BYTES: usize = 32 * 1024;

/// The buffer sizes of every call.
pub fn buffer_settings() -> BufferSettings {
    BufferSettings::new(BUFFER_BYTES, YIELD_BYTES)
}

/// The memory layout of a decoded message. build.rs implements it for every message of the public services.
pub trait DecodedSize {
    /// True for request messages, the only ones that are checked.
    const IS_REQUEST: bool;
    /// The fields that allocate memory or contain fields that do.
    const PARTS: &'static [Part];
}

/// The memory layout of one field.
#[derive(Debug)]
pub struct Part {
    /// The protobuf field number.
    pub field: u32,
    /// Bytes allocated for each occurrence; 0 if the field is stored inline in its message.
    pub bytes: usize,
    /// The fields of the nested message.
    pub parts: &'static [Part],
}

/// A tonic codec that encodes messages of type `T` and decodes messages of type `U`.
#[derive(Debug)]
pub struct Codec<T, U>(PhantomData<(T, U)>);

impl<T, U> Default for Codec<T, U> {
    fn default() -> Self {
        Self(PhantomData)
    }
}

impl<T, U> tonic::codec::Codec for Codec<T, U>
where
    T: Message + Send + 'static,
    U: Message + Default + DecodedSize + Send + 'static,
{
    type Encode = T;
    type Decode = U;
    type Encoder = Writer<T>;
    type Decoder = Reader<U>;

    fn encoder(&mut self) -> Self::Encoder {
        Writer(PhantomData)
    }

    fn decoder(&mut self) -> Self::Decoder {
        Reader(PhantomData)
    }
}

/// An encoder that grows its buffer at most once per message.
#[derive(Debug)]
pub struct Writer<M>(PhantomData<M>);

impl<M: Message> Encoder for Writer<M> {
    type Item = M;
    type Error = Status;

    fn encode(&mut self, message: M, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        out.reserve(message.encoded_len());
        // `encode` would compute the length again.
        message.encode_raw(out);
        Ok(())
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffer_settings()
    }
}

/// A decoder that applies [`read`].
#[derive(Debug)]
pub struct Reader<M>(PhantomData<M>);

impl<M: Message + Default + DecodedSize> Decoder for Reader<M> {
    type Item = M;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<M>, Status> {
        read(message).map(Some)
    }

    fn buffer_settings(&self) -> BufferSettings {
        buffer_settings()
    }
}

/// Decodes a message from a contiguous buffer. A request that would use too much memory fails with INVALID_REQUEST and
/// the field `size`.
pub fn read<M: Message + Default + DecodedSize>(mut message: impl Buf) -> Result<M, Status> {
    if M::IS_REQUEST && expands_too_much(message.chunk(), M::PARTS) {
        message.advance(message.remaining());
        return Err(Failure::from(Invalid("size")).into());
    }
    // The same status as tonic's codec returns. The server adds the error details.
    M::decode(message).map_err(|error| Status::internal(error.to_string()))
}

fn expands_too_much(message: &[u8], parts: &[Part]) -> bool {
    let mut total = 0;
    if message.len() > UNCHECKED_BYTES_MAX {
        // prost reports malformed input. It stops at the same byte, so the partial estimate is an upper bound.
        let _ = estimate_size(message, parts, &mut total);
    }
    total > EXPANSION_FACTOR_MAX * message.len()
}

/// Adds the memory used by the message's repeated fields to `total`. Returns `None` on malformed input.
fn estimate_size(mut message: &[u8], parts: &[Part], total: &mut usize) -> Option<()> {
    while !message.is_empty() {
        let (field, wire_type) = decode_key(&mut message).ok()?;
        let part = parts.iter().find(|part| part.field == field && wire_type == WireType::LengthDelimited);
        let Some(part) = part else {
            skip_field(wire_type, field, &mut message, DecodeContext::default()).ok()?;
            continue;
        };
        let length = usize::try_from(decode_varint(&mut message).ok()?).ok()?;
        let (nested, rest) = message.split_at_checked(length)?;
        *total = total.saturating_add(part.bytes);
        estimate_size(nested, part.parts, total)?;
        message = rest;
    }
    Some(())
}

include!(concat!(env!("OUT_DIR"), "/decoded_sizes.rs"));
