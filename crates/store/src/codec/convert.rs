//! Helpers shared by all protobuf conversions.

use bytes::Bytes;
use kindred_core::id::{
    AccountId, ClaimId, Digest, PublicKey, RecoveryId, RegionIndex, RegionKeyId, RequestId, SessionId, Signature,
    TicketId,
};

use super::Malformed;
use crate::proto::storage::v1::Unit;

pub(super) trait FixedId: Sized {
    /// The error text for an id of the wrong width.
    const NAME: &'static str;
    fn read(bytes: &[u8]) -> Option<Self>;
    fn raw(&self) -> &[u8];
}

macro_rules! fixed_ids {
    ($($id:ident: $name:literal),* $(,)?) => {
        $(impl FixedId for $id {
            const NAME: &'static str = $name;
            fn read(bytes: &[u8]) -> Option<Self> {
                Self::from_slice(bytes)
            }
            fn raw(&self) -> &[u8] {
                self.as_bytes()
            }
        })*
    };
}

fixed_ids! {
    SessionId: "width of a session id",
    TicketId: "width of a ticket id",
    RequestId: "width of a request id",
    ClaimId: "width of a claim id",
    RecoveryId: "width of an account recovery id",
    Digest: "width of a digest",
    Signature: "width of a signature",
    RegionKeyId: "width of a region key id",
}

impl FixedId for PublicKey {
    const NAME: &'static str = "width of a device key";
    fn read(bytes: &[u8]) -> Option<Self> {
        Self::from_stored(bytes)
    }
    fn raw(&self) -> &[u8] {
        self.as_bytes()
    }
}

/// Decodes a fixed-width id. A missing field has no bytes and is therefore malformed.
pub(super) fn id<T: FixedId>(bytes: &Bytes) -> Result<T, Malformed> {
    T::read(bytes).ok_or(Malformed(T::NAME))
}

pub(super) fn optional_id<T: FixedId>(bytes: Option<&Bytes>) -> Result<Option<T>, Malformed> {
    bytes.map(id).transpose()
}

pub(super) fn ids<T: FixedId>(all: &[Bytes]) -> Result<Vec<T>, Malformed> {
    all.iter().map(id).collect()
}

pub(super) fn raw<T: FixedId>(id: &T) -> Bytes {
    Bytes::copy_from_slice(id.raw())
}

pub(super) fn raws<T: FixedId>(ids: &[T]) -> Vec<Bytes> {
    ids.iter().map(raw).collect()
}

pub(super) fn account(bytes: &Bytes) -> Result<AccountId, Malformed> {
    AccountId::new(bytes).ok_or(Malformed("length of an account id"))
}

pub(super) fn raw_account(id: &AccountId) -> Bytes {
    Bytes::copy_from_slice(id.as_bytes())
}

pub(super) fn region(index: u32) -> Result<RegionIndex, Malformed> {
    u16::try_from(index).map(RegionIndex).map_err(|_| Malformed("region index"))
}

pub(super) fn required<T>(part: Option<T>, what: &'static str) -> Result<T, Malformed> {
    part.ok_or(Malformed(what))
}

pub(super) fn decode_required<M, T: TryFrom<M, Error = Malformed>>(
    part: Option<M>,
    what: &'static str,
) -> Result<T, Malformed> {
    required(part, what)?.try_into()
}

pub(super) fn decode_all<M, T: TryFrom<M, Error = Malformed>>(all: Vec<M>) -> Result<Vec<T>, Malformed> {
    // Collecting results would lose the length, and grow the list step by step.
    let mut decoded = Vec::with_capacity(all.len());
    for message in all {
        decoded.push(message.try_into()?);
    }
    Ok(decoded)
}

pub(super) fn encode_all<'a, T, M: From<&'a T>>(all: &'a [T]) -> Vec<M> {
    all.iter().map(M::from).collect()
}

pub(super) const UNIT: Unit = Unit {};

/// Defines both conversions of a fieldless enum. `Variant = Other` names a protobuf variant that differs. An unknown or
/// unspecified number is malformed.
macro_rules! enum_codec {
    ($to:ident, $from:ident, $what:literal, $type:ident = $pb:ident { $($variant:ident $(= $other:ident)?),+ }) => {
        fn $to(value: $type) -> pb::$pb {
            match value {
                $($type::$variant => enum_codec!(@ $pb, $($other,)? $variant)),+
            }
        }

        fn $from(number: i32) -> Result<$type, Malformed> {
            match pb::$pb::try_from(number) {
                $(Ok(enum_codec!(@ $pb, $($other,)? $variant)) => Ok($type::$variant),)+
                Ok(pb::$pb::Unspecified) | Err(_) => Err(Malformed($what)),
            }
        }
    };
    (@ $pb:ident, $first:ident $(, $rest:ident)?) => { pb::$pb::$first };
}
pub(super) use enum_codec;

/// Defines both conversions of a struct whose message has the same field names. A field is copied unless it names one
/// of the conversions below.
macro_rules! struct_codec {
    ($type:ty = $pb:ty { $($field:ident $(: $kind:ident $(($($arg:tt)*))?)?),+ }) => {
        const _: () = {
            use $crate::codec::convert::*;

            impl From<&$type> for $pb {
                fn from(value: &$type) -> Self {
                    Self { $($field: struct_codec!(@to value.$field $(, $kind $($($arg)*)?)?)),+ }
                }
            }

            impl TryFrom<$pb> for $type {
                type Error = $crate::codec::Malformed;
                fn try_from(message: $pb) -> Result<Self, Self::Error> {
                    Ok(Self { $($field: struct_codec!(@from message.$field $(, $kind $($($arg)*)?)?)),+ })
                }
            }
        };
    };
    (@to $v:expr) => { Clone::clone(&$v) };
    (@from $v:expr) => { $v };
    (@to $v:expr, bytes) => { ::bytes::Bytes::copy_from_slice(&$v) };
    (@from $v:expr, bytes) => { $v.into() };
    (@to $v:expr, id) => { raw(&$v) };
    (@from $v:expr, id) => { id(&$v)? };
    (@to $v:expr, ids) => { raws(&$v) };
    (@from $v:expr, ids) => { ids(&$v)? };
    (@to $v:expr, account) => { raw_account(&$v) };
    (@from $v:expr, account) => { account(&$v)? };
    (@to $v:expr, region) => { $v.0.into() };
    (@from $v:expr, region) => { region($v)? };
    (@to $v:expr, optional_shard) => { $v.map(|shard| shard.0) };
    (@from $v:expr, optional_shard) => { $v.map(kindred_core::id::ShardId) };
    (@to $v:expr, optional) => { $v.as_ref().map(Into::into) };
    (@from $v:expr, optional) => { $v.map(TryInto::try_into).transpose()? };
    (@to $v:expr, required $what:literal) => { Some((&$v).into()) };
    (@from $v:expr, required $what:literal) => { decode_required($v, $what)? };
    (@to $v:expr, shared $what:literal) => { Some($v.as_ref().into()) };
    (@from $v:expr, shared $what:literal) => { ::std::sync::Arc::new(decode_required($v, $what)?) };
    (@to $v:expr, repeated) => { encode_all(&$v) };
    (@from $v:expr, repeated) => { decode_all($v)? };
    (@to $v:expr, enumeration $to:ident, $from:ident) => { $to($v).into() };
    (@from $v:expr, enumeration $to:ident, $from:ident) => { $from($v)? };
    (@to $v:expr, with $to:ident, $from:ident $(, $what:literal)?) => { Some($to(&$v)) };
    (@from $v:expr, with $to:ident, $from:ident $(, $what:literal)?) => { $from($v $(, $what)?)? };
}
pub(super) use struct_codec;
