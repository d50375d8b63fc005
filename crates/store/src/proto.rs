//! Generated protobuf messages of both packages. Other crates see only domain types and bytes.

pub(crate) use self::shard::v1::*;
pub(crate) use self::storage::v1::*;

// Nested like their packages, because the generated code refers to other packages by relative paths.
mod storage {
    pub(crate) mod v1 {
        #![allow(clippy::all, clippy::unwrap_used, clippy::expect_used)] // generated
        include!(concat!(env!("OUT_DIR"), "/kindred.storage.v1.rs"));
    }
}

mod shard {
    pub(crate) mod v1 {
        #![allow(clippy::all, clippy::unwrap_used, clippy::expect_used)] // generated
        include!(concat!(env!("OUT_DIR"), "/kindred.shard.v1.rs"));
    }
}
