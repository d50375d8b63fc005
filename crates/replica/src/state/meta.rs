//! A shard's checksummed metadata records.

use kindred_core::id::ShardId;
use kindred_store::codec;
use kindred_store::engine::{Column, Engine, Write};
use kindred_store::keys::{self, MetaKey};

use crate::base::codec::Compact;
use crate::error::Error;

pub fn read_meta<T: Compact>(engine: &dyn Engine, shard: ShardId, key: MetaKey) -> Result<Option<T>, Error> {
    let Some(record) = engine.get(Column::Meta, &keys::meta(shard, key))? else { return Ok(None) };
    Ok(Some(T::decode(codec::unwrap_record(key.kind(), &record)?)?))
}

pub fn put_meta(shard: ShardId, key: MetaKey, value: &impl Compact) -> Write {
    Write::Put(Column::Meta, keys::meta(shard, key), codec::wrap_record(key.kind(), &value.encode()))
}
