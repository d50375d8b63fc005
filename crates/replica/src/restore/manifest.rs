//! Checks the shards of a per-shard backup one by one, and their summaries, which form its manifest, together.

use std::collections::BTreeMap;

use bytes::Bytes;
use kindred_core::cluster::registry::Registry;
use kindred_core::id::ShardId;
use kindred_core::state_machine::state::{Key, Record};
use kindred_store::codec::{self, Malformed};
use kindred_wire::pb::admin::v1::{BackupChunk, BackupHeader, BackupRecord, BackupShardSummary};

use super::verify::{BackupSummary, Owners, damaged, decode, summarize};
use crate::disaster_recovery::home_regions::index_record;
use crate::error::Error;

/// What a per-shard backup holds, as known without reading any shard.
#[derive(Clone, Debug)]
pub struct Manifest {
    pub summary: BackupSummary,
    pub(super) shards: BTreeMap<ShardId, BackupShardSummary>,
    pub(super) owners: Owners,
    pub(super) registry: Registry,
}

impl Manifest {
    /// `shards` must be in the header's order. Returns [`Error::Unrecoverable`] unless they form a complete backup that
    /// this release can read.
    pub fn new(header: BackupHeader, shards: Vec<BackupShardSummary>) -> Result<Self, Error> {
        let (summary, owners) = summarize(header, &shards)?;
        let mut records = shards.iter().flat_map(|shard| &shard.shared_records);
        let registry = records.find_map(|record| match decode(record) {
            Ok((_, Record::Registry(registry))) => Some(registry),
            _ => None,
        });
        let shards = shards.into_iter().map(|shard| (ShardId(shard.shard), shard)).collect();
        Ok(Self { summary, shards, owners, registry: registry.unwrap_or_default() })
    }

    /// Checks that `verifier` has seen exactly what the manifest says of its shard.
    pub fn check_shard(&self, verifier: ShardVerifier) -> Result<(), Error> {
        let found = verifier.finish();
        match self.shards.get(&ShardId(found.shard)) == Some(&found) {
            true => Ok(()),
            false => damaged(format!("shard {} differs from its summary in the manifest", found.shard)),
        }
    }
}

/// Checks the records of one shard, in memory that does not depend on their number.
pub struct ShardVerifier {
    summary: BackupShardSummary,
    previous: Option<Bytes>,
}

impl ShardVerifier {
    pub fn new(shard: ShardId) -> Self {
        Self { summary: BackupShardSummary { shard: shard.0, ..BackupShardSummary::default() }, previous: None }
    }

    /// Checks the shard's next chunk.
    pub fn check(&mut self, chunk: &BackupChunk) -> Result<(), Error> {
        self.check_each(chunk, |_, _| {})
    }

    /// Like [`Self::check`]. Returns the chunk's contribution to the shard's index, which may be empty.
    pub fn check_and_index(&mut self, chunk: &BackupChunk) -> Result<BackupChunk, Error> {
        let mut records = Vec::new();
        self.check_each(chunk, |key, record| {
            let value = index_record(record).map(|kept| codec::encode_record(&kept));
            records.extend(value.map(|value| BackupRecord { key: key.clone(), value }));
        })?;
        Ok(BackupChunk { shard: chunk.shard, records })
    }

    pub fn finish(self) -> BackupShardSummary {
        self.summary
    }

    fn check_each(&mut self, chunk: &BackupChunk, mut visit: impl FnMut(&Bytes, Record)) -> Result<(), Error> {
        let shard = self.summary.shard;
        if chunk.shard != shard {
            return damaged(format!("the part of shard {shard} has records of shard {}", chunk.shard));
        }
        for stored in &chunk.records {
            match self.check_record(stored) {
                Ok(record) => visit(&stored.key, record),
                Err(cause) => return damaged(format!("a record of shard {shard}: {cause}")),
            }
        }
        Ok(())
    }

    fn check_record(&mut self, stored: &BackupRecord) -> Result<Record, Malformed> {
        if self.previous.replace(stored.key.clone()).is_some_and(|previous| previous >= stored.key) {
            return Err(Malformed("order of the keys"));
        }
        let totals = self.summary.totals.get_or_insert_default();
        totals.records += 1;
        totals.bytes += (stored.key.len() + stored.value.len()) as u64;
        let (key, record) = decode(stored)?;
        match key {
            Key::Account(id) => *self.summary.accounts.entry(id.slot().0.into()).or_default() += 1,
            // Copied, because a slice would keep its whole chunk in memory.
            Key::RegionKeys | Key::Registry | Key::Map => {
                let key = Bytes::copy_from_slice(&stored.key);
                let value = Bytes::copy_from_slice(&stored.value);
                self.summary.shared_records.push(BackupRecord { key, value });
            }
            _ => {}
        }
        Ok(record)
    }
}
