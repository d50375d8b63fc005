//! Finds the backup to restore, and the OpenID Connect provider's state.

use std::collections::BTreeSet;

use anyhow::Context as _;
use kindred_process::output::Exit;
use kindred_reports::backup::{Backup, Extracted};
use tokio::process::Command;

use super::Args;
use crate::deployment::bundle::{BACKUP_CREDENTIALS, BACKUP_KEY, Bundle, NODE_OVERRIDES};
use crate::deployment::files;
use crate::deployment::layout::Layout;
use crate::deployment::program;
use crate::setup::input::backup;
use crate::setup::install::stage::Stage;

/// A location with a verified backup of this deployment.
pub(super) struct Source {
    location: String,
    credentials: Vec<(String, String)>,
    pub(super) chosen: Backup,
}

impl Source {
    /// Chooses the newest backup of this deployment, unless `name` is given. In a shared location, the key tells which
    /// are its own. `machine` has the bundle's files.
    pub(super) async fn open(
        layout: &Layout,
        machine: &Layout,
        bundle: &Bundle,
        name: Option<&str>,
    ) -> anyhow::Result<Self> {
        let location = bundle.settings.backup_location(layout);
        let advice = "name the place of the backups with --backup";
        let all = program::list_backups(&mut backup::command(layout, bundle, "list")?).await;
        let all = all.with_context(|| format!("cannot list the backups (if they have moved, {advice})"))?;

        let mut clusters = BTreeSet::new();
        let mut failures = Vec::new();
        let named = all.iter().filter(|backup| name.is_none_or(|name| name.trim() == backup.name));
        for newest in named.filter(|backup| clusters.insert(&backup.cluster)) {
            let mut verify = backup::command(layout, bundle, "verify")?;
            // The restore checks the log, and its error has the right advice.
            verify.args(["--without-archive", "--name", &newest.name, "--backup-key"]).arg(machine.config(BACKUP_KEY));
            if let Err(error) = program::succeed(&mut verify).await {
                // The error's advice is about the flags of the other command.
                let cause = error.downcast_ref::<Exit>().and_then(Exit::cause);
                failures.push(cause.map_or_else(|| error.to_string(), |cause| format!("{}: {cause}", newest.name)));
                continue;
            }
            let successor = all.iter().find(|it| it.cluster == newest.cluster && it.incarnation > newest.incarnation);
            if let Some(other) = successor.filter(|_| name.is_none()) {
                return Err(Exit::refused(format!(
                    "the cluster kept running after a copy of it was restored; pass --backup-name {} for the original, \
                     or --backup-name {} for the copy",
                    newest.name, other.name
                )));
            }
            let credentials = files::parse_variables(bundle.file(BACKUP_CREDENTIALS)?)?;
            return Ok(Self { location, credentials, chosen: newest.clone() });
        }
        Err(Exit::refused(match (failures.is_empty(), name) {
            (true, None) => format!("{location} has no backups; {advice}"),
            (true, Some(name)) => {
                format!("{location} has no backup {name:?}; `kindred ctl backup list` prints the names")
            }
            (false, _) => format!(
                "no backup could be verified ({}); use the latest recovery file of the deployment that saved them, or \
                 choose an older backup with --backup-name",
                failures.join("; ")
            ),
        }))
    }

    /// `kindred ctl backup restore` onto `machine`. Without `--accept-loss`, it only checks.
    pub(super) fn restore(&self, machine: &Layout, args: &Args) -> anyhow::Result<Command> {
        let mut command = self.command(machine, "restore")?;
        command.arg("--config").arg(machine.config("kindred.toml"));
        command.args(["--after-incarnation", &args.after_incarnation.to_string()]);
        command.args(args.log.archive.iter().flat_map(|location| ["--archive", location]));
        command.args(args.log.without_archive.then_some("--without-archive"));
        command.envs(files::read_variables(&machine.config(NODE_OVERRIDES))?);
        Ok(command)
    }

    /// Writes the provider's state to the stage's `oidc_state`, and returns its time.
    pub(super) async fn extract_provider_state(&self, stage: &Stage) -> anyhow::Result<Option<u64>> {
        if !stage.deployment.runs_oidc() {
            return Ok(None);
        }
        let mut command = self.command(&stage.layout, "extract")?;
        let Extracted { wall_ms, .. } = program::run(command.arg("--out").arg(stage.layout.oidc_state())).await.context(
            "cannot read the OpenID Connect provider's state (choose another --backup-name, or pass --run-oidc false)",
        )?;
        if wall_ms.is_none() {
            eprintln!("kindred: warning: no backup has the OpenID Connect provider's state, so its users log in again");
        }
        Ok(wall_ms)
    }

    fn command(&self, machine: &Layout, verb: &str) -> anyhow::Result<Command> {
        let mut command = program::command(&["ctl", "backup", verb, &self.location, "--name", &self.chosen.name])?;
        command.arg("--backup-key").arg(machine.config(BACKUP_KEY)).envs(self.credentials.iter().cloned());
        Ok(command)
    }
}
