//! Whether the backups would survive the loss of this machine's disk.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use rustix::io::Errno;

use super::SharedSettings;
use super::layout::Layout;

pub const ADVICE: &str = "name a bucket or a mounted volume with `kindred setup --backup LOCATION`, or accept that \
                          every account is lost with this disk with `kindred setup --accept-local-backups`";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BackupDisk {
    /// A bucket, or a directory on another disk.
    Separate,
    /// The machine's own, with `--accept-local-backups`.
    Accepted,
    /// The machine's own, without that flag. Backups go on, because they are better than none.
    Unaccepted,
    /// A named directory that is on the machine's own disk and has no backup, as below an empty mount point. Nothing
    /// may be written there.
    Unmounted,
}

impl BackupDisk {
    pub fn of(layout: &Layout, settings: &SharedSettings) -> Self {
        let Some(directory) = settings.backup_directory(layout).map(PathBuf::from) else { return Self::Separate };
        let own = [layout.node_dir(), layout.agent_dir(), layout.config_dir()];
        let own: BTreeSet<_> = own.iter().flat_map(|path| disks(path)).collect();
        if disks(&directory).is_disjoint(&own) {
            Self::Separate
        } else if settings.accepts_local_backups {
            Self::Accepted
        } else if settings.backup.is_none() || entries(&directory).any(|entry| is_backup_file(&entry)) {
            Self::Unaccepted
        } else {
            Self::Unmounted
        }
    }

    /// Like [`Self::of`], on a thread for which nothing waits at the exit, because a network file system can hang.
    pub async fn inspect(layout: &Layout, settings: &SharedSettings) -> anyhow::Result<Self> {
        let layout = layout.clone();
        let settings = settings.clone();
        let (sender, receiver) = tokio::sync::oneshot::channel();
        std::thread::Builder::new().spawn(move || sender.send(Self::of(&layout, &settings)))?;
        Ok(receiver.await?)
    }
}

pub fn unmounted(location: &str) -> anyhow::Error {
    anyhow::anyhow!(
        "the volume of {location} is not mounted, so no backup is saved; mount it, and run `kindred setup`. If there \
         is no such volume, {ADVICE}"
    )
}

/// Whether `kindred ctl backup` or a node has written this entry of a location.
pub fn is_backup_file(entry: &Path) -> bool {
    kindred_backup::is_own_file(&entry.file_name().unwrap_or_default().to_string_lossy())
}

fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> {
    directory.read_dir().into_iter().flatten().flatten().map(|entry| entry.path())
}

/// The disks that hold `path`, or would hold it if it existed. Empty if it cannot be examined.
fn disks(path: &Path) -> BTreeSet<PathBuf> {
    let nearest = path.ancestors().map(rustix::fs::stat).find(|stat| !matches!(stat, Err(Errno::NOENT)));
    let Some(Ok(stat)) = nearest else { return BTreeSet::new() };
    let device = format!("/sys/dev/block/{}:{}", rustix::fs::major(stat.st_dev), rustix::fs::minor(stat.st_dev));
    underlying(Path::new(&device))
}

/// Follows partitions, LVM, encryption and RAID through sysfs. A file system without an entry there stands for itself.
fn underlying(device: &Path) -> BTreeSet<PathBuf> {
    let device = device.canonicalize().unwrap_or_else(|_| device.to_owned());
    if let Some(whole) = device.parent().filter(|_| device.join("partition").exists()) {
        return underlying(whole);
    }
    let below: BTreeSet<_> = entries(&device.join("slaves")).flat_map(|entry| underlying(&entry)).collect();
    if below.is_empty() { BTreeSet::from([device]) } else { below }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn partitions_and_logical_volumes_belong_to_their_disk() {
        let sysfs = tempfile::tempdir().unwrap();
        let path = |name: &str| sysfs.path().join(name);
        for directory in ["sda/sda1", "sda/sda2", "sdb", "dm-0/slaves"] {
            std::fs::create_dir_all(path(directory)).unwrap();
        }
        for partition in ["sda/sda1/partition", "sda/sda2/partition"] {
            std::fs::write(path(partition), "").unwrap();
        }
        std::os::unix::fs::symlink("../../sda/sda2", path("dm-0/slaves/sda2")).unwrap();
        let [first, volume, other] = ["sda/sda1", "dm-0", "sdb"].map(|name| underlying(&path(name)));
        assert_eq!(first, volume);
        assert!(first.is_disjoint(&other));
    }
}
