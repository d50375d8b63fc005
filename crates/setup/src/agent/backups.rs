//! Scheduled backups. Machines that share a location take turns, because each counts the others' backups. The machine
//! with the OpenID Connect provider counts only its own, because no other has the provider's state.

use anyhow::{Context as _, anyhow, ensure};
use kindred_connect::RpcContext as _;
use kindred_core::cluster::version::ClusterVersion;
use kindred_reports::backup::{Backup, Saved, Verified};
use kindred_wire::caller::Role;
use rustix::fs::Access;
use rustix::io::Errno;
use tokio::time::sleep;

use super::status::{OwnBackup, Task};
use super::{Agent, TICK, is_due, provider_state};
use crate::deployment::backup_disk::{self, BackupDisk};
use crate::deployment::program;
use crate::deployment::{cluster, files, now_s};

const RETRY_SECONDS: u64 = 60;
/// How often the agent looks for a missing volume, the finalization of an upgrade, and new keys of the provider.
const POLL_SECONDS: u64 = 5;
/// Keeps machines from starting their backups at the same moment.
const JITTER_DIVISOR: u64 = 10;

pub(super) async fn schedule(agent: &Agent) {
    let Agent { layout, status, .. } = agent;
    // The first round runs at once, because the location or its credentials may have changed.
    let mut last_s = 0;
    let mut wait_s = 0;
    let mut polled_s = 0;
    loop {
        let is_requested = layout.backup_request().exists();
        let mut is_forced = is_requested;
        if is_due(polled_s, POLL_SECONDS, now_s()) {
            polled_s = now_s();
            is_forced |= can_start_archive(agent).await;
            // A change waits while backups fail.
            let can_save = [Task::Machines, Task::Backup].into_iter().all(|task| status.get().has_passed(task));
            is_forced |= can_save && provider_state::take_key_change(layout);
        }
        if status.get().has_passed(Task::Machines) && (is_forced || is_due(last_s, wait_s, now_s())) {
            let has_passed = status
                .record(Task::Backup, back_up(agent, is_forced).await.map_err(|error| explain_denial(agent, error)));
            last_s = now_s();
            wait_s = pause_s(agent, has_passed);
            if is_requested && let Err(error) = files::remove(&layout.backup_request()) {
                status.record(Task::Backup, Err(error));
                sleep(std::time::Duration::from_secs(RETRY_SECONDS)).await;
            }
        }
        sleep(TICK).await;
    }
}

fn explain_denial(Agent { layout, deployment, .. }: &Agent, error: anyhow::Error) -> anyhow::Error {
    let is_denied = |path: String| rustix::fs::access(path, Access::READ_OK | Access::WRITE_OK) == Err(Errno::ACCESS);
    match deployment.shared.backup_directory(layout).is_some_and(is_denied) {
        true => {
            anyhow!("{error:#}; the agent's user must be able to enter every directory of that path, and write there")
        }
        false => error,
    }
}

fn pause_s(Agent { deployment, status, .. }: &Agent, has_passed: bool) -> u64 {
    let status = status.get();
    let interval_s = deployment.shared.backup_interval_s;
    let saved_s = status.backup.as_ref().map_or(0, |backup| backup.wall_ms / 1_000);
    let left_s = (saved_s + interval_s).saturating_sub(now_s()).min(interval_s);
    if status.lacks_volume {
        POLL_SECONDS
    } else if !has_passed {
        // A failure after the save must not hasten the next one, or `--keep` would soon delete all older backups.
        left_s.max(RETRY_SECONDS)
    } else if deployment.runs_oidc() {
        // It goes first, so that the others need not save.
        left_s
    } else {
        left_s + u64::from_le_bytes(kindred_client::env::real().random()) % (1 + interval_s / JITTER_DIVISOR)
    }
}

/// The log archive starts with the first backup after the upgrade is finalized.
async fn can_start_archive(agent: &Agent) -> bool {
    let status = agent.status.get();
    status.has_passed(Task::Backup)
        && status.own_backup.is_some_and(|own| !own.could_archive)
        && can_archive(agent).await.unwrap_or(false)
}

async fn can_archive(agent: &Agent) -> anyhow::Result<bool> {
    let client = cluster::connect(&agent.layout, Role::Operator)?;
    let status = client.cluster_status().await.rpc_context("get the cluster's status")?;
    Ok(status.cluster_version >= ClusterVersion::ARCHIVE.0)
}

async fn back_up(agent: &Agent, is_forced: bool) -> anyhow::Result<()> {
    let Agent { layout, deployment, status, .. } = agent;
    let settings = &deployment.shared;
    let location = settings.backup_location(layout);
    let lacks_volume = BackupDisk::inspect(layout, settings).await? == BackupDisk::Unmounted;
    status.update(|status| status.lacks_volume = lacks_volume);
    if lacks_volume {
        return Err(backup_disk::unmounted(&location));
    }
    let listed = program::list_backups(&mut agent.ctl_command(&["backup", "list", &location])?).await?;
    let previous = status.get().backup;
    // Until this machine has saved there, the archive may be elsewhere.
    let own = status.get().own_backup.filter(|own| own.location == location && !is_forced);
    // After a disaster recovery, the cluster saves a backup of its new incarnation by itself.
    let is_superseded =
        |backup: &Backup| listed.iter().any(|it| it.cluster == backup.cluster && it.incarnation > backup.incarnation);
    let recent = own.and_then(|own| {
        listed.iter().find(|backup| {
            previous.as_ref().is_some_and(|it| it.cluster == backup.cluster && it.incarnation == backup.incarnation)
                && (!deployment.runs_oidc() || (own.has_provider_state && own.name == backup.name))
                && !is_superseded(backup)
                && !is_due(backup.wall_ms / 1_000, settings.backup_interval_s, now_s())
        })
    });
    let verified = match recent {
        Some(recent) => agent.ctl::<Verified>(&["backup", "verify", &location, "--name", &recent.name]).await.ok(),
        None => None,
    };
    let (newest, attached) = match verified {
        Some(verified) => (verified.contents.backup, Ok(())),
        None => {
            let attached = if deployment.runs_oidc() { provider_state::refresh(layout).await } else { Ok(()) };
            (save(agent, &location, attached.is_ok()).await?, attached)
        }
    };
    tracing::info!(name = %newest.name, "verified the newest backup");
    status.update(|status| status.backup = Some(newest.clone()));
    let is_from_copy = |backup: &Backup| {
        previous.as_ref().is_some_and(|own| own.incarnation == newest.incarnation && own.wall_ms < backup.wall_ms)
            && backup.cluster == newest.cluster
            && backup.incarnation != newest.incarnation
    };
    ensure!(
        !listed.iter().any(is_from_copy),
        "two copies of this cluster save to {location}, and delete each other's backups; stop the machine that a \
         restore has replaced"
    );
    attached.with_context(|| format!("{} was saved, but lacks the OpenID Connect provider's state", newest.name))
}

/// If the provider's state is not current, attaches the last one, so that `--keep` does not delete its only copies.
async fn save(agent: &Agent, location: &str, is_provider_state_current: bool) -> anyhow::Result<Backup> {
    let Agent { layout, deployment, status, .. } = agent;
    let could_archive = can_archive(agent).await?;
    // With `--keep`, the command fails unless it has read the whole backup back.
    let keep = deployment.shared.backup_keep.to_string();
    // `back_up` has ruled out a missing volume, and each machine can have a directory of its own at this path.
    let mut command = agent.ctl_command(&["backup", "save", location, "--keep", &keep, "--new-directory"])?;
    if let Some(state) = provider_state::latest(layout).filter(|_| deployment.runs_oidc()) {
        command.arg("--attach").arg(state);
    }
    let backup = program::run::<Saved>(&mut command).await?.contents.backup;
    let own = OwnBackup {
        name: backup.name.clone(),
        location: location.to_owned(),
        could_archive,
        has_provider_state: deployment.runs_oidc() && is_provider_state_current,
    };
    status.update(|status| status.own_backup = Some(own));
    Ok(backup)
}
