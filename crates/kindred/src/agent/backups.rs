//! Scheduled backups. Machines that share a location take turns, because each counts the others' backups.

use anyhow::ensure;
use serde::Deserialize as _;
use tokio::time::sleep;

use super::status::Task;
use super::{Agent, TICK, is_due};
use crate::deployment::program::{self, Backup};
use crate::deployment::{files, now_s};

const RETRY_SECONDS: u64 = 60;
/// Keeps machines from starting their backups at the same moment.
const JITTER_DIVISOR: u64 = 10;

pub(super) async fn schedule(agent: &Agent) {
    let Agent { layout, deployment, status, .. } = agent;
    let interval_s = deployment.shared.backup_interval_s;
    // The first round runs at once, because the location or its credentials may have changed.
    let mut last_s = 0;
    let mut wait_s = 0;
    loop {
        let is_requested = layout.backup_request().exists();
        if status.get().has_passed(Task::Machines) && (is_requested || is_due(last_s, wait_s, now_s())) {
            let has_passed = status.record(Task::Backup, back_up(agent, is_requested).await);
            let random = u64::from_le_bytes(kindred_client::env::real().random());
            let jitter_s = random % (1 + interval_s / JITTER_DIVISOR);
            let saved_s = status.get().backup.map_or(0, |backup| backup.wall_ms / 1_000);
            last_s = now_s();
            let left_s = (saved_s + interval_s).saturating_sub(last_s).min(interval_s);
            // A failure after the save must not hasten the next one, or `--keep` would soon delete all older backups.
            wait_s = if has_passed { left_s + jitter_s } else { left_s.max(RETRY_SECONDS) };
            if is_requested && let Err(error) = files::remove(&layout.backup_request()) {
                status.record(Task::Backup, Err(error));
                sleep(std::time::Duration::from_secs(RETRY_SECONDS)).await;
            }
        }
        sleep(TICK).await;
    }
}

async fn back_up(agent: &Agent, is_requested: bool) -> anyhow::Result<()> {
    let settings = &agent.deployment.shared;
    let location = settings.backup_location(&agent.layout);
    let listed = program::list_backups(&mut agent.ctl_command(&["backup", "list", &location])?).await?;
    let previous = agent.status.get().backup;
    let recent = listed.iter().filter(|_| !is_requested).find(|backup| {
        previous.as_ref().is_some_and(|own| own.cluster == backup.cluster && own.incarnation == backup.incarnation)
            && !is_due(backup.wall_ms / 1_000, settings.backup_interval_s, now_s())
    });
    let verified = match recent {
        Some(recent) => agent.ctl(&["backup", "verify", &location, "--name", &recent.name]).await.ok(),
        None => None,
    };
    let newest = Backup::deserialize(match verified {
        Some(verified) => verified,
        // With `--keep`, the command fails unless it has read the whole backup back.
        None => agent.ctl(&["backup", "save", &location, "--keep", &settings.backup_keep.to_string()]).await?,
    })?;
    tracing::info!(name = %newest.name, "verified the newest backup");
    agent.status.update(|status| status.backup = Some(newest.clone()));
    let is_from_copy = |backup: &Backup| {
        previous.as_ref().is_some_and(|own| own.incarnation == newest.incarnation && own.wall_ms < backup.wall_ms)
            && backup.cluster == newest.cluster
            && backup.incarnation != newest.incarnation
    };
    ensure!(
        !listed.iter().any(is_from_copy),
        "two copies of this cluster save to {location}, and delete each other's backups; stop the machine that a \
         restore has replaced, or give a drill another --backup"
    );
    Ok(())
}
