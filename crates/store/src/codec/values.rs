//! The conversion trait, and its implementations for scalars, ids and containers.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use kindred_core::id::{
    AccountId, AccountRecoveryId, ClaimId, Digest, PublicKey, RegionIndex, RegionKeyId, RequestId, SessionId, ShardId,
    Signature, Slot, TicketId,
};

use super::Malformed;

pub(super) type Decoded<T> = Result<T, Malformed>;

/// Converts a domain type to and from `P`, the type of a protobuf message or field.
pub(super) trait Codec<P>: Sized {
    fn to_proto(&self) -> P;

    /// `what` names the field, for a type that has no better error text of its own.
    fn from_proto(proto: P, what: &'static str) -> Decoded<Self>;

    fn from_repeated(all: Vec<P>, what: &'static str) -> Decoded<Vec<Self>> {
        // Collecting results would lose the length, and grow the list step by step.
        let mut decoded = Vec::with_capacity(all.len());
        for proto in all {
            decoded.push(Self::from_proto(proto, what)?);
        }
        Ok(decoded)
    }
}

/// Implements [`Codec`] with two closure-like expressions.
macro_rules! value_codec {
    ($type:ty = $proto:ty, |$value:ident| $to:expr, |$stored:ident, $what:pat_param| $from:expr) => {
        impl $crate::codec::Codec<$proto> for $type {
            fn to_proto(&self) -> $proto {
                let $value = self;
                $to
            }

            fn from_proto($stored: $proto, $what: &'static str) -> $crate::codec::Decoded<Self> {
                $from
            }
        }
    };
}

macro_rules! unchanged {
    ($($type:ty),+) => {$(
        impl Codec<Self> for $type {
            fn to_proto(&self) -> Self {
                self.clone()
            }

            fn from_proto(value: Self, _: &'static str) -> Decoded<Self> {
                Ok(value)
            }

            fn from_repeated(all: Vec<Self>, _: &'static str) -> Decoded<Vec<Self>> {
                Ok(all)
            }
        }
    )+};
}

unchanged!(bool, u32, u64, String, BTreeMap<String, String>);

/// A missing id has no bytes and is therefore malformed.
macro_rules! ids {
    ($($id:ident::$parse:ident: $what:literal,)+) => {$(
        value_codec!($id = Bytes, |id| Bytes::copy_from_slice(id.as_bytes()), |bytes, _| {
            Self::$parse(&bytes).ok_or(Malformed($what))
        });
    )+};
}

ids! {
    AccountId::new: "length of an account id",
    SessionId::from_slice: "width of a session id",
    TicketId::from_slice: "width of a ticket id",
    RequestId::from_slice: "width of a request id",
    ClaimId::from_slice: "width of a claim id",
    AccountRecoveryId::from_slice: "width of an account recovery id",
    Digest::from_slice: "width of a digest",
    Signature::from_slice: "width of a signature",
    RegionKeyId::from_slice: "width of a region key id",
    PublicKey::from_stored: "width of a device key",
}

value_codec!(u8 = u32, |number| (*number).into(), |number, what| number.try_into().map_err(|_| Malformed(what)));
value_codec!(ShardId = u32, |shard| shard.0, |shard, _| Ok(Self(shard)));
value_codec!(Slot = u32, |slot| slot.0.into(), |slot, what| slot.try_into().map(Self).map_err(|_| Malformed(what)));
value_codec!(RegionIndex = u32, |region| region.0.into(), |index, _| {
    index.try_into().map(Self).map_err(|_| Malformed("region index"))
});
value_codec!(Vec<u8> = Bytes, |bytes| Bytes::copy_from_slice(bytes), |bytes, _| Ok(bytes.into()));
value_codec!([u8; 32] = Bytes, |bytes| Bytes::copy_from_slice(bytes), |bytes, what| {
    bytes.as_ref().try_into().map_err(|_| Malformed(what))
});

impl<P, T: Codec<P>> Codec<Option<P>> for Option<T> {
    fn to_proto(&self) -> Option<P> {
        self.as_ref().map(T::to_proto)
    }

    fn from_proto(proto: Option<P>, what: &'static str) -> Decoded<Self> {
        proto.map(|proto| T::from_proto(proto, what)).transpose()
    }
}

impl<P, T: Codec<P>> Codec<Vec<P>> for Vec<T> {
    fn to_proto(&self) -> Vec<P> {
        self.iter().map(T::to_proto).collect()
    }

    fn from_proto(all: Vec<P>, what: &'static str) -> Decoded<Self> {
        T::from_repeated(all, what)
    }
}

macro_rules! pointers {
    ($($pointer:ident),+) => {$(
        impl<P, T: Codec<P>> Codec<P> for $pointer<T> {
            fn to_proto(&self) -> P {
                T::to_proto(self)
            }

            fn from_proto(proto: P, what: &'static str) -> Decoded<Self> {
                T::from_proto(proto, what).map(Self::new)
            }
        }
    )+};
}

pointers!(Box, Arc);
