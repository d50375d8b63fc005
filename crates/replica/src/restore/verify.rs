//! Checks the messages of a backup one at a time: their order, their counts and every record.

use std::collections::BTreeMap;
use std::fmt::Display;

use bytes::Bytes;
use kindred_core::cluster::archive::Timeline;
use kindred_core::cluster::registry::Registry;
use kindred_core::cluster::settings::Settings;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::crypto::region_keys::RegionKeys;
use kindred_core::disaster_recovery::incarnation;
use kindred_core::id::{ClusterId, ShardId, Slot};
use kindred_core::limits::INCARNATIONS_MAX;
use kindred_core::state::{Key, Record, Shard};
use kindred_store::{codec, keys};
use kindred_wire::pb::admin::v1::take_backup_reply::Part;
use kindred_wire::pb::admin::v1::{
    BackupChunk, BackupHeader, BackupRecord, BackupShardSummary, BackupTrailer, TakeBackupReply,
};

use crate::disaster_recovery::slots::{CutMaps, slot_owners};
use crate::disaster_recovery::unrecoverable;
use crate::error::Error;

/// The layout of the backups that this release writes. Later releases must read all earlier layouts.
pub const BACKUP_FORMAT: u32 = 1;

/// What a complete and intact backup holds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupSummary {
    /// The generated cluster id, which the operator must confirm.
    pub cluster: ClusterId,
    pub incarnation: u64,
    incarnation_tag: u64,
    pub cluster_version: ClusterVersion,
    pub settings: Settings,
    /// The node that took the backup. Not validated: escape it for display.
    pub node: String,
    /// That node's wall clock when the backup began.
    pub wall_ms: u64,
    /// The term and log index at which each shard was read.
    pub shards: BTreeMap<ShardId, (u64, u64)>,
    /// An account that was moving to another region may count twice.
    pub accounts: u64,
    pub records: u64,
    /// Size of the keys and values.
    pub bytes: u64,
    /// The newest shard map in any shard.
    pub(super) map: ShardMap,
    pub(super) region_keys: RegionKeys,
    pub registry: Registry,
    /// Each shard's own map and header, from which its log continues.
    pub(super) maps: CutMaps,
    pub(super) headers: BTreeMap<ShardId, Shard>,
}

impl BackupSummary {
    pub fn timeline(&self) -> Timeline {
        Timeline { cluster: self.cluster, incarnation: self.incarnation, tag: self.incarnation_tag }
    }

    /// The names of the regions by index, including one that was being added.
    pub fn regions(&self) -> Vec<&str> {
        self.map.region_names().collect()
    }
}

/// Reads a whole backup and checks it, in memory that does not depend on the number of records. Writes nothing.
///
/// Returns [`Error::Unrecoverable`] if the backup is truncated, damaged or too new, or if `messages` yields an error.
pub fn verify_backup<E: Display>(
    messages: impl IntoIterator<Item = Result<TakeBackupReply, E>>,
) -> Result<BackupSummary, Error> {
    read_backup(&mut as_text(messages), &mut |_| Ok(()))
}

pub(super) type Messages<'a> = dyn Iterator<Item = Result<TakeBackupReply, String>> + 'a;

pub(super) fn as_text<E: Display>(
    messages: impl IntoIterator<Item = Result<TakeBackupReply, E>>,
) -> impl Iterator<Item = Result<TakeBackupReply, String>> {
    messages.into_iter().map(|message| message.map_err(|error| format!("{error:#}")))
}

/// Checks a backup, and passes each chunk to `visit` after checking it.
pub(super) fn read_backup(
    messages: &mut Messages<'_>,
    visit: &mut dyn FnMut(BackupChunk) -> Result<(), Error>,
) -> Result<BackupSummary, Error> {
    let mut next = || messages.next().transpose().map_err(Error::Unrecoverable);
    let Some(TakeBackupReply { part: Some(Part::Header(header)) }) = next()? else {
        return damaged("it does not begin with a header");
    };
    let mut verifier = Verifier::new(header)?;
    loop {
        match next()?.map(|message| message.part) {
            Some(Some(Part::Chunk(chunk))) => {
                verifier.check_chunk(&chunk)?;
                visit(chunk)?;
            }
            Some(Some(Part::Trailer(trailer))) => {
                if next()?.is_some() {
                    return damaged("data follows its trailer");
                }
                return verifier.finish(&trailer);
            }
            Some(Some(Part::Header(_))) => return damaged("it has a second header"),
            Some(None) => return damaged("it has a message of an unknown kind"),
            None => return damaged("it is truncated"),
        }
    }
}

/// Like [`read_backup`], from a manifest alone.
pub(super) fn summarize(header: BackupHeader, shards: &[BackupShardSummary]) -> Result<BackupSummary, Error> {
    let mut verifier = Verifier::new(header)?;
    if !shards.iter().map(|it| ShardId(it.shard)).eq(verifier.summary.shards.keys().copied()) {
        return damaged("its manifest does not describe the shards of its header");
    }
    let mut all = BackupTrailer::default();
    for BackupShardSummary { shard, totals, accounts, shared_records } in shards {
        let shard = ShardId(*shard);
        let totals = totals.unwrap_or_default();
        if let Err(cause) = shared_records.iter().try_for_each(|record| verifier.check_record(shard, record)) {
            return damaged(format!("a record of shard {shard} in its manifest: {cause}"));
        }
        for (slot, count) in accounts {
            let Some(slot) = u16::try_from(*slot).ok().filter(|slot| *slot < Slot::COUNT) else {
                return damaged(format!("its manifest names slot {slot}"));
            };
            verifier.accounts.insert((shard, Slot(slot)), *count);
        }
        (all.records, all.bytes) = (all.records.saturating_add(totals.records), all.bytes.saturating_add(totals.bytes));
    }
    (verifier.summary.records, verifier.summary.bytes) = (all.records, all.bytes);
    verifier.finish(&all)
}

/// Decodes a record, and checks that it belongs under its key.
pub(super) fn decode(record: &BackupRecord) -> Result<(Key, Record), codec::Malformed> {
    let key = keys::parse_record(&record.key)?;
    let decoded = codec::decode_record(&key, &record.value)?;
    match (&decoded, &key) {
        (Record::Account(account), Key::Account(id)) if account.id == *id => {}
        (Record::Directory(entry), Key::Directory(id)) if entry.account == *id => {}
        (Record::StagedPayload(payload), Key::StagedPayload(id)) if payload.account == *id => {}
        (Record::Account(_) | Record::Directory(_) | Record::StagedPayload(_), _) => {
            return Err(codec::Malformed("account id, which differs from the key"));
        }
        _ => {}
    }
    Ok((key, decoded))
}

pub(super) fn damaged<T>(cause: impl Display) -> Result<T, Error> {
    unrecoverable(format!("the backup is damaged: {cause}; use another backup"))
}

struct Verifier {
    summary: BackupSummary,
    /// Accounts by shard and slot. During a slot migration, two shards have copies of a slot.
    accounts: BTreeMap<(ShardId, Slot), u64>,
    previous: Option<(ShardId, Bytes)>,
}

impl Verifier {
    fn new(header: BackupHeader) -> Result<Self, Error> {
        let BackupHeader {
            format,
            cluster,
            incarnation,
            incarnation_tag,
            cluster_version,
            settings,
            node,
            wall_ms,
            shards,
        } = header;
        let cluster_version = ClusterVersion(cluster_version);
        let settings = Settings(settings);
        if format > BACKUP_FORMAT || cluster_version > ClusterVersion::LATEST {
            return unrecoverable(format!(
                "this binary is too old for the backup, which has format {format} and cluster version \
                 {cluster_version}; use the release that took it, or a later one"
            ));
        }
        let is_valid = format > 0 && cluster_version >= ClusterVersion::INITIAL && incarnation <= INCARNATIONS_MAX;
        let (true, Some(cluster), Some(map)) = (is_valid, ClusterId::from_slice(&cluster), settings.initial_map())
        else {
            return damaged("its header is invalid");
        };
        if !shards.is_sorted_by(|a, b| a.shard < b.shard)
            || shards.iter().any(|shard| incarnation::of(shard.term.max(shard.index)) > incarnation)
        {
            return damaged("its header's list of shards is invalid");
        }
        let shards: BTreeMap<_, _> = shards.iter().map(|at| (ShardId(at.shard), (at.term, at.index))).collect();
        let maps = shards.keys().map(|shard| (*shard, None)).collect();
        let summary = BackupSummary {
            cluster,
            incarnation,
            incarnation_tag,
            cluster_version,
            settings,
            node,
            wall_ms,
            shards,
            accounts: 0,
            records: 0,
            bytes: 0,
            map,
            region_keys: RegionKeys::default(),
            registry: Registry::default(),
            maps,
            headers: BTreeMap::new(),
        };
        Ok(Self { summary, accounts: BTreeMap::new(), previous: None })
    }

    fn check_chunk(&mut self, chunk: &BackupChunk) -> Result<(), Error> {
        let shard = ShardId(chunk.shard);
        if !self.summary.shards.contains_key(&shard) {
            return damaged(format!("its header does not list shard {shard}"));
        }
        if chunk.records.is_empty() {
            return damaged(format!("a chunk of shard {shard} is empty"));
        }
        for record in &chunk.records {
            self.summary.records += 1;
            self.summary.bytes += (record.key.len() + record.value.len()) as u64;
            if let Err(cause) = self.check_record(shard, record) {
                return damaged(format!("record {}, in shard {shard}: {cause}", self.summary.records));
            }
        }
        Ok(())
    }

    fn check_record(&mut self, shard: ShardId, record: &BackupRecord) -> Result<(), codec::Malformed> {
        let position = Some((shard, record.key.clone()));
        if position <= self.previous {
            return Err(codec::Malformed("order of the keys"));
        }
        self.previous = position;
        match decode(record)? {
            (Key::Account(id), _) => *self.accounts.entry((shard, id.slot())).or_default() += 1,
            (_, Record::Map(map)) => _ = self.summary.maps.insert(shard, Some(*map)),
            (_, Record::Shard(header)) => _ = self.summary.headers.insert(shard, header),
            (_, Record::Registry(registry)) => self.summary.registry = registry,
            (_, Record::RegionKeys(keys)) => self.summary.region_keys = keys,
            _ => {}
        }
        Ok(())
    }

    fn finish(self, trailer: &BackupTrailer) -> Result<BackupSummary, Error> {
        let Self { summary, accounts, .. } = self;
        if (trailer.records, trailer.bytes) != (summary.records, summary.bytes) {
            return damaged(format!(
                "it has {} records of {} bytes, but its trailer counts {} of {}",
                summary.records, summary.bytes, trailer.records, trailer.bytes
            ));
        }
        let (map, owners) = slot_owners(&summary.map, &summary.maps).or_else(damaged)?;
        let is_owned = |(shard, slot): &(ShardId, Slot)| owners.get(shard).is_some_and(|slots| slots.contains(*slot));
        let accounts =
            accounts.iter().filter(|(at, _)| is_owned(at)).fold(0, |sum, (_, count)| count.saturating_add(sum));
        Ok(BackupSummary { accounts, map, ..summary })
    }
}
