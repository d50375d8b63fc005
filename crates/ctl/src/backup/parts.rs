//! Reads a stored per-shard backup.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::iter::once;

use anyhow::Context as _;
use kindred_backup::{Backup, BackupKey, Listing, Location, PartKind};
use kindred_core::id::ShardId;
use kindred_process::output::Exit;
use kindred_replica::restore::{Chunks, Manifest, Parts, ShardVerifier};
use kindred_wire::pb::admin::v1::{BackupChunk, BackupHeader, BackupShardSummary};

use super::exit_error;
use super::parallel::{Workers, default_threads};
use crate::disaster_recovery::disaster_recovery_error;

/// A backup whose manifest is intact, and whose parts are all listed.
pub(super) struct StoredParts<'a> {
    location: &'a Location,
    key: &'a BackupKey,
    files: kindred_backup::Manifest,
    pub(super) manifest: Manifest,
}

impl<'a> StoredParts<'a> {
    /// Returns `None` if the backup is one file.
    pub(super) fn open(
        location: &'a Location,
        listing: &Listing,
        backup: &Backup,
        key: &'a BackupKey,
    ) -> anyhow::Result<Option<Self>> {
        let open = || -> anyhow::Result<Option<Self>> {
            let Some(files) = location.manifest(backup, key).map_err(exit_error)? else { return Ok(None) };
            listing.check_parts(&files).map_err(exit_error)?;
            let header: BackupHeader = decode(files.messages.first().cloned().unwrap_or_default())?;
            let shards = files.messages.iter().skip(1).cloned().map(decode::<BackupShardSummary>);
            let manifest = Manifest::new(header, shards.collect::<Result<_, _>>()?).map_err(disaster_recovery_error)?;
            Ok(Some(Self { location, key, files, manifest }))
        };
        open().with_context(|| backup.name.to_string())
    }

    /// Checks the files of these shards, or without them, of all.
    pub(super) fn verify(&self, only: Option<&BTreeSet<ShardId>>) -> anyhow::Result<()> {
        let all = self.manifest.summary.shards.keys().copied();
        let shards: Vec<_> = all.filter(|shard| only.is_none_or(|only| only.contains(shard))).collect();
        let verified = Workers::run(&shards, default_threads(), "records verified", |&shard, workers| {
            let mut verifier = ShardVerifier::new(shard);
            for chunk in self.chunks(shard) {
                let chunk = chunk?;
                verifier.check(&chunk).map_err(disaster_recovery_error)?;
                workers.advance(chunk.records.len())?;
            }
            self.manifest.check_shard(verifier).map_err(disaster_recovery_error)
        });
        verified.map(drop).with_context(|| self.files.name.to_string())
    }

    /// Runs `consumer` on the parts. An error of a file keeps its own exit code.
    pub(super) fn consume<T>(
        &self,
        consumer: impl FnOnce(&dyn Parts) -> Result<T, kindred_replica::Error>,
    ) -> anyhow::Result<T> {
        let source = Source { parts: self, failure: RefCell::default() };
        let result = consumer(&source);
        source.failure.take().map_or_else(|| result.map_err(disaster_recovery_error), Err)
    }

    fn chunks(&self, shard: ShardId) -> Box<dyn Iterator<Item = anyhow::Result<BackupChunk>> + 'a> {
        match self.files.part(shard.0, PartKind::Records).and_then(|part| self.location.read_part(part, self.key)) {
            Ok(reader) => Box::new(reader.map(|bytes| decode(bytes.map_err(exit_error)?))),
            Err(error) => Box::new(once(Err(exit_error(error)))),
        }
    }
}

fn decode<M: prost::Message + Default>(bytes: impl prost::bytes::Buf) -> anyhow::Result<M> {
    M::decode(bytes).map_err(|error| Exit::refused(format!("the backup is damaged: {error}; use another backup")))
}

struct Source<'a> {
    parts: &'a StoredParts<'a>,
    failure: RefCell<Option<anyhow::Error>>,
}

impl Parts for Source<'_> {
    fn manifest(&self) -> &Manifest {
        &self.parts.manifest
    }

    fn records(&self, shard: ShardId) -> Chunks<'_> {
        let keep = |error: anyhow::Error| self.failure.borrow_mut().insert(error).to_string();
        Box::new(self.parts.chunks(shard).map(move |chunk| chunk.map_err(keep)))
    }
}
