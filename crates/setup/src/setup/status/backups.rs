//! The checks of the backups, their location and the log archive.

use anyhow::{Context as _, anyhow, bail, ensure};
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::limits::ARCHIVE_LAG_MS_MAX;
use kindred_process::output::timestamp;
use serde_json::Value;
use tokio::time::timeout;

use super::{Check, Checker, Failure, REQUEST_TIMEOUT, outcome};
use crate::agent::status::{Status, Task};
use crate::deployment::backup_disk::{self, BackupDisk};
use crate::deployment::now_s;

/// A backup is overdue after this many intervals.
const BACKUP_INTERVALS_MAX: u64 = 3;

/// `report` is what `kindred ctl status` has printed.
pub(super) async fn checks(checker: &Checker<'_>, status: &Status, report: Option<&Value>) -> Vec<Check> {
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
    vec![
        Check::new(Task::Backup.name(), newest(status, &location, settings.backup_interval_s)),
        // An upgrade from a release that did not ask, or a restore from a local copy, must succeed.
        Check::new("backup_location", disk).with(Failure::Reported),
        Check::new("archive", report.context("the cluster does not answer").and_then(|it| archive(it, &location))),
    ]
}

fn newest(status: &Status, location: &str, interval_s: u64) -> anyhow::Result<String> {
    outcome(status, Task::Backup).map_err(|error| match error.to_string().contains("Permission denied") {
        true => anyhow!("{error}; the agent's user must be able to enter every directory of that path"),
        false => error,
    })?;
    let wall_ms = status.backup.as_ref().map_or(0, |backup| backup.wall_ms);
    let is_recent = now_s().saturating_sub(wall_ms / 1_000) <= BACKUP_INTERVALS_MAX * interval_s;
    ensure!(is_recent, "the newest is from {}; `kindred setup backup` shows why", timestamp(wall_ms));
    Ok(format!("verified, from {}, in {location}", timestamp(wall_ms)))
}

fn archive(report: &Value, expected: &str) -> anyhow::Result<String> {
    let archive = &report["archive"];
    let Some(location) = archive["location"].as_str() else {
        let version = report["upgrade"]["cluster_version"].as_u64().unwrap_or_default();
        ensure!(version < u64::from(ClusterVersion::ARCHIVE.0), "it is off; `kindred setup backup` starts it");
        return Ok("it starts after `kindred ctl upgrade finalize`".to_owned());
    };
    ensure!(
        location.trim_end_matches('/') == expected.trim_end_matches('/'),
        "it is in {location}; give every machine the same --backup, and run `kindred setup backup`"
    );
    if let Some(problem) = archive["problem"].as_str() {
        bail!("{problem}; repair the location, and run `kindred setup`");
    }
    let lag_ms = archive["lag_ms"].as_u64().unwrap_or_default();
    ensure!(
        lag_ms <= ARCHIVE_LAG_MS_MAX,
        "a restore would lose the last {} s; see `kindred ctl status`",
        lag_ms / 1_000
    );
    Ok("has every write but the last seconds".to_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_archive_passes_only_if_it_is_current_and_in_place_or_cannot_exist_yet() {
        let passes = |version: u32, found: Value| {
            archive(&json!({ "upgrade": { "cluster_version": version }, "archive": found }), "/mnt/a").is_ok()
        };
        assert!(passes(4, Value::Null) && !passes(5, Value::Null));
        assert!(passes(5, json!({ "location": "/mnt/a", "lag_ms": 900, "problem": null })));
        assert!(!passes(5, json!({ "location": "/mnt/b", "lag_ms": 900, "problem": null })));
        assert!(!passes(5, json!({ "location": "/mnt/a", "lag_ms": 90_000, "problem": null })));
        assert!(!passes(5, json!({ "location": "/mnt/a", "lag_ms": 900, "problem": "it is full" })));
    }
}
