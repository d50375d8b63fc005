//! The outcomes of the agent's tasks, for the log, the metrics and `kindred setup status`.

use std::collections::BTreeMap;
use std::path::PathBuf;

use kindred_process::text::printable;
use kindred_reports::backup::Backup;
use kindred_telemetry::server::{self, Row};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use crate::deployment::files::{self, Access};
use crate::deployment::layout::Layout;

const FAILING: &str = "kindred_agent_job_failing";
const BACKUP_TIME: &str = "kindred_agent_backup_timestamp_seconds";

pub const METRICS: &[Row] = &[
    (FAILING, "gauge", "task: certificates, machines, invitations, backup, idle_sweep", "1 if its last run failed"),
    (BACKUP_TIME, "gauge", "", "Unix time of the newest verified backup"),
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Task {
    Certificates,
    Machines,
    Invitations,
    Backup,
    IdleSweep,
}

impl Task {
    pub fn name(self) -> &'static str {
        match self {
            Self::Certificates => "certificates",
            Self::Machines => "machines",
            Self::Invitations => "invitations",
            Self::Backup => "backup",
            Self::IdleSweep => "idle_sweep",
        }
    }
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// The latest outcome of each task that has run since the agent started.
    outcomes: BTreeMap<String, Result<(), String>>,
    /// The newest verified backup, which another machine may have saved.
    pub backup: Option<Backup>,
    pub(super) own_backup: Option<OwnBackup>,
    /// Whether the last backup failed because the agent saw no volume.
    pub lacks_volume: bool,
    pub swept_s: u64,
}

/// The last backup that this machine has saved.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct OwnBackup {
    pub(super) name: String,
    pub(super) location: String,
    /// Whether the cluster's version had the log archive.
    pub(super) could_archive: bool,
    pub(super) has_provider_state: bool,
}

impl Status {
    pub fn read(layout: &Layout) -> anyhow::Result<Self> {
        Ok(files::read_json(&layout.status())?.unwrap_or_default())
    }

    pub fn outcome(&self, task: Task) -> Option<Result<(), String>> {
        self.outcomes.get(task.name()).cloned()
    }

    pub fn has_passed(&self, task: Task) -> bool {
        self.outcome(task) == Some(Ok(()))
    }
}

pub(super) struct Recorder {
    path: PathBuf,
    status: Mutex<Status>,
}

impl Recorder {
    pub(super) fn start(layout: &Layout) -> Self {
        server::describe(METRICS);
        let recorder = Self { path: layout.status(), status: Mutex::new(Status::read(layout).unwrap_or_default()) };
        recorder.update(|status| status.outcomes.clear());
        recorder
    }

    pub(super) fn get(&self) -> Status {
        self.status.lock().clone()
    }

    pub(super) fn update(&self, change: impl FnOnce(&mut Status)) {
        let mut status = self.status.lock();
        change(&mut status);
        if let Some(backup) = &status.backup {
            metrics::gauge!(BACKUP_TIME).set((backup.wall_ms / 1_000) as f64);
        }
        // On a full disk the file falls behind, until a later call succeeds. The log and the metrics stay current.
        _ = files::write_json(&self.path, &*status, Access::PRIVATE);
    }

    /// Returns whether the task succeeded. A repeated failure is logged once.
    pub(super) fn record(&self, task: Task, result: anyhow::Result<()>) -> bool {
        let outcome = result.map_err(|error| printable(&format!("{error:#}")));
        let task = task.name();
        metrics::gauge!(FAILING, "task" => task).set(f64::from(u8::from(outcome.is_err())));
        self.update(|status| match (status.outcomes.insert(task.to_owned(), outcome.clone()), &outcome) {
            (before, Err(error)) if before.as_ref() != Some(&outcome) => tracing::warn!(task, %error, "a task failed"),
            (Some(Err(_)), Ok(())) => tracing::info!(task, "the task works again"),
            _ => {}
        });
        outcome.is_ok()
    }
}
