//! The checks of the backups, their location and the log archive.

use anyhow::{Context as _, anyhow, bail, ensure};
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::limits::ARCHIVE_LAG_MS_MAX;
use kindred_process::output::timestamp;
use kindred_reports::topology::status::{Archive, Report};
use tokio::time::timeout;

use super::{Check, Checker, Failure, REQUEST_TIMEOUT, outcome};
use crate::agent::status::{Status, Task};
use crate::deployment::backup_disk::{self, BackupDisk};
use crate::deployment::now_s;

/// A backup is overdue after this many intervals.
const BACKUP_INTERVALS_MAX: u64 = 3;

/// `report` is what `kindred ctl status` has printed.
pub(super) async fn checks(checker: &Checker<'_>, status: &Status, report: Option<&Report>) -> Vec<Check> {
    let settings = &checker.deployment.shared;
    let location = settings.backup_location(checker.layout);
    let lasting = |cause| vec![Check::new(Task::Backup.name(), Err(cause)).with(Failure::Lasting)];
    let disk = match timeout(REQUEST_TIMEOUT, BackupDisk::inspect(checker.layout, settings)).await {
        Ok(Ok(BackupDisk::Separate)) => Ok("off this machine's disk".to_owned()),
        Ok(Ok(BackupDisk::Accepted)) => Ok("on this machine's own disk, by --accept-local-backups".to_owned()),
        Ok(Ok(BackupDisk::Unaccepted)) => {
            Err(anyhow!("{location} is on this machine's own disk; {}", backup_disk::ADVICE))
        }
        Ok(Ok(BackupDisk::Unmounted)) => return lasting(backup_disk::unmounted(&location)),
        Ok(Err(error)) => Err(error),
        Err(_) => return lasting(anyhow!("{location} does not respond; check its file server, and mount it again")),
    };
    let report = report.context("the cluster does not answer");
    let archived = report.and_then(|it| archive(it.archive.as_ref(), it.upgrade.cluster_version, &location));
    vec![
        Check::new(Task::Backup.name(), newest(status, &location, settings.backup_interval_s)),
        // An upgrade from a release that did not ask, or a restore from a local copy, must succeed.
        Check::new("backup_location", disk).with(Failure::Reported),
        Check::new("archive", archived),
    ]
}

fn newest(status: &Status, location: &str, interval_s: u64) -> anyhow::Result<String> {
    outcome(status, Task::Backup)?;
    let wall_ms = status.backup.as_ref().map_or(0, |backup| backup.wall_ms);
    let is_recent = now_s().saturating_sub(wall_ms / 1_000) <= BACKUP_INTERVALS_MAX * interval_s;
    ensure!(is_recent, "the newest is from {}; `kindred setup backup` shows why", timestamp(wall_ms));
    Ok(format!("verified, from {}, in {location}", timestamp(wall_ms)))
}

fn archive(archive: Option<&Archive>, cluster_version: u32, expected: &str) -> anyhow::Result<String> {
    let Some(Archive { location, lag_ms, problem }) = archive else {
        ensure!(cluster_version < ClusterVersion::ARCHIVE.0, "it is off; `kindred setup backup` starts it");
        return Ok("it starts after `kindred ctl upgrade finalize`".to_owned());
    };
    ensure!(
        location.trim_end_matches('/') == expected.trim_end_matches('/'),
        "it is in {location}; give every machine the same --backup, and run `kindred setup backup`"
    );
    if let Some(problem) = problem {
        bail!("{problem}; repair the location, and run `kindred setup`");
    }
    ensure!(
        *lag_ms <= ARCHIVE_LAG_MS_MAX,
        "a restore would lose the last {} s; see `kindred ctl status`",
        lag_ms / 1_000
    );
    Ok("has every write but the last seconds".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_archive_passes_only_if_it_is_current_and_in_place_or_cannot_exist_yet() {
        assert!(archive(None, 4, "/mnt/a").is_ok() && archive(None, 5, "/mnt/a").is_err());
        let passes = |location: &str, lag_ms, problem: Option<&str>| {
            let found = Archive { location: location.into(), lag_ms, problem: problem.map(Into::into) };
            archive(Some(&found), 5, "/mnt/a").is_ok()
        };
        assert!(passes("/mnt/a", 900, None));
        assert!(!passes("/mnt/b", 900, None));
        assert!(!passes("/mnt/a", 90_000, None));
        assert!(!passes("/mnt/a", 900, Some("it is full")));
    }
}
