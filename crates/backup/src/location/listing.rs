//! What a location holds: backups, their parts, and the markers that restores leave beside them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

use kindred_core::id::ClusterId;
use object_store::{ObjectStore, ObjectStoreExt as _, PutMode, PutPayload};

use super::{Action, Location};
use crate::name::Marker;
use crate::{BackupKey, Error, Name, PartKind, PartName, RestorePlan};

const MARKER_TEXT: &str = "Written by `kindred ctl backup`. Keep this file: later backups and restores need it.\n";
/// A save that has no manifest yet may still be running for this long.
const UNFINISHED_KEPT_MS: u64 = 24 * 60 * 60 * 1_000;
/// The last backup that has an attachment is kept this long, in case the attachment's source is only down.
const ATTACHMENT_KEPT_MS: u64 = 30 * UNFINISHED_KEPT_MS;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backup {
    pub name: Name,
    /// The size of the file with this name. Of a per-shard backup, that is only the manifest.
    pub bytes: u64,
}

/// A completed restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Restore {
    pub backup: Name,
    pub incarnation: u64,
}

/// Taken from names alone, so nothing in it is authenticated.
#[derive(Debug, Default)]
pub struct Listing {
    /// Oldest first.
    pub backups: Vec<Backup>,
    /// Ordered by incarnation.
    pub restores: Vec<Restore>,
    /// The size of each part, also of those without a manifest.
    pub parts: BTreeMap<PartName, u64>,
    /// The restores onto several nodes, each with the numbers of the nodes that have finished.
    pub plans: BTreeMap<RestorePlan, BTreeSet<usize>>,
    reserved: Vec<(ClusterId, u64)>,
    pub(super) archive_ids: BTreeSet<(ClusterId, u64)>,
}

impl Listing {
    /// Whether some cluster has identified this directory for its log archive.
    pub fn has_archive_id(&self) -> bool {
        !self.archive_ids.is_empty()
    }

    pub fn parts_of(&self, backup: Name) -> impl Iterator<Item = (&PartName, &u64)> {
        self.parts.iter().filter(move |(part, _)| part.backup == backup)
    }

    /// The size of all files of the backup.
    pub fn total_bytes(&self, backup: &Backup) -> u64 {
        backup.bytes + self.parts_of(backup.name).map(|(_, bytes)| bytes).sum::<u64>()
    }

    /// The names that have parts but no manifest, because their save is running or was interrupted.
    pub fn unfinished(&self) -> BTreeSet<Name> {
        let mut names: BTreeSet<_> = self.parts.keys().map(|part| part.backup).collect();
        names.retain(|name| self.backups.iter().all(|backup| backup.name != *name));
        names
    }

    /// The highest incarnation of `cluster` that was backed up here, or that a restore from here may have used.
    pub fn latest_incarnation(&self, cluster: ClusterId) -> u64 {
        let all = self.used().chain(self.reserved.iter().copied());
        all.filter(|(of, _)| *of == cluster).map(|(_, incarnation)| incarnation).max().unwrap_or_default()
    }

    /// Whether `incarnation` is the latest, and has neither a completed restore nor a backup.
    pub fn is_only_reserved(&self, cluster: ClusterId, incarnation: u64) -> bool {
        self.latest_incarnation(cluster) == incarnation && self.used().all(|used| used != (cluster, incarnation))
    }

    fn used(&self) -> impl Iterator<Item = (ClusterId, u64)> {
        let saved = self.backups.iter().map(|backup| (backup.name.cluster, backup.name.incarnation));
        let planned = self.plans.keys().map(|plan| (plan.backup.cluster, plan.incarnation));
        saved.chain(planned).chain(self.restores.iter().map(|restore| (restore.backup.cluster, restore.incarnation)))
    }
}

#[derive(Debug, Default)]
pub struct Pruned {
    pub deleted: Vec<Name>,
    /// Files that have the name of an older backup, but were not saved under it with this key.
    pub ignored: Vec<Name>,
    /// Older backups that the bucket has locked, archived or expired, each with the explanation.
    pub skipped: Vec<(Name, String)>,
    /// Older backups without a manifest, whose parts were deleted.
    pub unfinished: Vec<Name>,
    /// The oldest backup that counts towards `keep`, unless that is the newest.
    pub oldest_kept: Option<Backup>,
}

impl Location {
    /// Files with other names are left out, and so are subdirectories.
    pub fn list(&self) -> Result<Listing, Error> {
        let prefix = Some(&self.prefix).filter(|prefix| !prefix.is_root());
        let mut listing = Listing::default();
        for object in self.call(Action::List, self.store.list_with_delimiter(prefix))?.objects {
            let file = object.location.filename().unwrap_or_default();
            match (file.parse(), Marker::parse(file)) {
                (Ok(name), _) => listing.backups.push(Backup { name, bytes: object.size }),
                (_, Some(Marker::Archive { cluster, id })) => _ = listing.archive_ids.insert((cluster, id)),
                (_, Some(Marker::Reserved { cluster, incarnation })) => listing.reserved.push((cluster, incarnation)),
                (_, Some(Marker::Restored { backup, incarnation })) => {
                    listing.restores.push(Restore { backup, incarnation });
                }
                (_, Some(Marker::Planned { plan, node })) => listing.plans.entry(plan).or_default().extend(node),
                (Err(_), None) => listing.parts.extend(PartName::parse(file).map(|part| (part, object.size))),
            }
        }
        let finished = listing.plans.iter().filter(|(plan, finished)| finished.len() == plan.nodes);
        listing
            .restores
            .extend(finished.map(|(plan, _)| Restore { backup: plan.backup, incarnation: plan.incarnation }));
        listing.backups.sort_by_key(|backup| backup.name);
        listing.restores.sort_by_key(|restore| (restore.incarnation, restore.backup));
        Ok(listing)
    }

    /// Of a per-shard backup, this deletes only the manifest.
    pub fn delete(&self, name: &Name) -> Result<(), Error> {
        self.delete_file(name)
    }

    pub fn delete_part(&self, name: &PartName) -> Result<(), Error> {
        self.delete_file(name)
    }

    fn delete_file(&self, name: &dyn Display) -> Result<(), Error> {
        self.call(Action::Delete, async {
            match self.store.delete(&self.path(name)).await {
                Err(object_store::Error::NotFound { .. }) => Ok(()),
                result => result,
            }
        })
    }

    /// Deletes the backups of `newest`'s cluster that are older than it, so that `keep` remain, counting `newest`.
    ///
    /// A file that `key` does not authenticate is neither counted nor deleted. Otherwise anyone who can add files could
    /// have the real backups deleted. The same holds for a manifest that lacks a part. Parts without a manifest are
    /// deleted once they are a day older than `newest`. The last backup that has an attachment stays for 30 days.
    ///
    /// A failure for one file does not stop the others, because retention ends first for the oldest, which come last.
    pub fn prune(&self, newest: &Name, keep: usize, key: &BackupKey) -> Result<Pruned, Error> {
        let is_older = |name: &Name| name.cluster == newest.cluster && name < newest;
        let is_abandoned = |name: &Name| is_older(name) && name.time_ms + UNFINISHED_KEPT_MS <= newest.time_ms;
        let listing = self.list()?;
        let is_attachment =
            |part: &&PartName| part.kind == PartKind::Attachment && part.backup.cluster == newest.cluster;
        let attached = listing.parts.keys().rfind(is_attachment).map(|part| part.backup);
        let attached = attached.filter(|name| newest.time_ms < name.time_ms + ATTACHMENT_KEPT_MS);
        let mut kept = 1;
        let mut pruned = Pruned::default();
        let mut failure = None;
        let check = |backup| self.manifest(backup, key)?.map_or(Ok(()), |manifest| listing.check_parts(&manifest));
        let delete_parts = |name| listing.parts_of(name).try_for_each(|(part, _)| self.delete_part(part));
        let backups = listing.backups.iter().rev().map(|backup| (backup.name, Some(backup)));
        let unfinished = listing.unfinished().into_iter().filter(is_abandoned).map(|name| (name, None));
        for (name, backup) in backups.chain(unfinished).filter(|(name, _)| is_older(name)) {
            let result = match backup.map(&check) {
                Some(Ok(())) if kept < keep => {
                    kept += 1;
                    pruned.oldest_kept = backup.copied();
                    continue;
                }
                Some(Ok(())) if attached == Some(name) => continue,
                // The manifest goes first, so that an interruption leaves no backup that lacks parts.
                Some(checked) => checked.and_then(|()| self.delete(&name)),
                None => Ok(()),
            };
            match result.and_then(|()| delete_parts(name)) {
                Ok(()) if backup.is_some() => pruned.deleted.push(name),
                Ok(()) => pruned.unfinished.push(name),
                Err(error) if error.is_bad_file() => pruned.ignored.push(name),
                Err(Error::Inaccessible(explanation)) => pruned.skipped.push((name, explanation)),
                Err(error @ Error::Unavailable(_)) => return Err(error),
                Err(error) => failure = failure.or(Some(error)),
            }
        }
        self.remove_staged_parts(|part| is_abandoned(&part.backup));
        failure.map_or(Ok(pruned), Err)
    }

    /// Durably records that a restore is about to use `incarnation`. Fails if another one recorded it first.
    pub fn reserve(&self, cluster: ClusterId, incarnation: u64) -> Result<(), Error> {
        let marker = Marker::Reserved { cluster, incarnation };
        let path = self.path(&marker);
        let text = PutPayload::from(MARKER_TEXT);
        let create = |store: &dyn ObjectStore| {
            self.runtime.block_on(store.put_opts(&path, text.clone(), PutMode::Create.into()))
        };
        let created = match (create(&*self.store), &self.with_checksums) {
            (Err(object_store::Error::Generic { .. }), Some(store)) => create(&**store),
            (result, _) => result,
        };
        match created {
            Ok(_) => Ok(()),
            Err(object_store::Error::AlreadyExists { .. }) => Err(Error::Unavailable(format!(
                "another restore has just reserved incarnation {incarnation} in {self}; restore only one node"
            ))),
            // Not every store has conditional writes, nor every file system hard links.
            Err(_) => self.write_marker(marker),
        }
    }

    /// Durably records that a restore is complete.
    pub fn record(&self, Restore { backup, incarnation }: Restore) -> Result<(), Error> {
        self.write_marker(Marker::Restored { backup, incarnation })
    }

    /// Durably records that a restore onto several nodes has begun, or with `node`, that this one has finished.
    pub fn record_plan(&self, plan: RestorePlan, node: Option<usize>) -> Result<(), Error> {
        self.write_marker(Marker::Planned { plan, node })
    }

    pub(super) fn write_marker(&self, marker: Marker) -> Result<(), Error> {
        self.put(&self.path(&marker), &MARKER_TEXT.into())
    }
}
