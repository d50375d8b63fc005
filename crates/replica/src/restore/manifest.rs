//! Checks the shards of a per-shard backup one by one, and their summaries, which form its manifest, together.

use std::collections::BTreeMap;

use bytes::Bytes;
use kindred_core::id::ShardId;
use kindred_core::state::Key;
use kindred_store::codec::Malformed;
use kindred_wire::pb::admin::v1::{BackupChunk, BackupHeader, BackupRecord, BackupShardSummary};

use super::verify::{BackupSummary, damaged, decode, summarize};
use crate::error::Error;
use crate::legacy;

/// What a per-shard backup holds, as known without reading any shard.
#[derive(Clone, Debug)]
pub struct Manifest {
    pub summary: BackupSummary,
    pub(super) shards: BTreeMap<ShardId, BackupShardSummary>,
}

impl Manifest {
    /// `shards` must be in the header's order. Returns [`Error::Unrecoverable`] unless they form a complete backup that
    /// this release can read.
    pub fn new(header: BackupHeader, shards: Vec<BackupShardSummary>) -> Result<Self, Error> {
        let summary = summarize(header, &shards)?;
        let shards = shards.into_iter().map(|shard| (ShardId(shard.shard), shard)).collect();
        Ok(Self { summary, shards })
    }

    /// Checks that `verifier` has seen exactly what the manifest says of its shard.
    pub fn check_shard(&self, verifier: ShardVerifier) -> Result<(), Error> {
        let mut found = verifier.finish();
        let listed = self.shards.get(&ShardId(found.shard));
        if let Some(listed) = listed {
            legacy::omit_unlisted_header(&mut found, listed);
        }
        match listed == Some(&found) {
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
        let shard = self.summary.shard;
        if chunk.shard != shard {
            return damaged(format!("the part of shard {shard} has records of shard {}", chunk.shard));
        }
        let checked = chunk.records.iter().try_for_each(|stored| self.check_record(stored));
        checked.or_else(|cause| damaged(format!("a record of shard {shard}: {cause}")))
    }

    pub fn finish(self) -> BackupShardSummary {
        self.summary
    }

    fn check_record(&mut self, stored: &BackupRecord) -> Result<(), Malformed> {
        if self.previous.replace(stored.key.clone()).is_some_and(|previous| previous >= stored.key) {
            return Err(Malformed("order of the keys"));
        }
        let totals = self.summary.totals.get_or_insert_default();
        totals.records += 1;
        totals.bytes += (stored.key.len() + stored.value.len()) as u64;
        match decode(stored)?.0 {
            Key::Account(id) => *self.summary.accounts.entry(id.slot().0.into()).or_default() += 1,
            // Copied, because a slice would keep its whole chunk in memory.
            Key::Shard | Key::RegionKeys | Key::Registry | Key::Map => {
                let key = Bytes::copy_from_slice(&stored.key);
                let value = Bytes::copy_from_slice(&stored.value);
                self.summary.shared_records.push(BackupRecord { key, value });
            }
            _ => {}
        }
        Ok(())
    }
}
