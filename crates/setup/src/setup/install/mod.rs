//! Writes a machine's files from its settings and secrets, and starts its services.
//!
//! **Invariant:** no secret and no data is ever deleted or regenerated. A machine that gets a new identity moves them
//! aside. deployment.json is written after them, so a machine that has it is complete, and one without it starts over.

mod caddy;
mod compose;
pub(super) mod configuration;
mod generated;
pub(super) mod identity;
mod legacy;
mod memory;
pub(super) mod overrides;
mod owners;
pub(super) mod preflight;
mod service;
pub(super) mod stage;
mod systemd;

use std::fs::File;

use anyhow::Context as _;
use kindred_process::output::{Exit, Output};
use kindred_wire::caller::Role;

pub(super) use self::generated::Generated;
use self::identity::NewIdentity;
use self::memory::Memory;
use self::owners::Owners;
pub(super) use self::service::Service;
use super::status::{Check, Checker, Failure, PUBLIC_URL};
use super::summary;
use crate::deployment::bundle::{self, Bundle};
use crate::deployment::files::{self, Access};
use crate::deployment::layout::Layout;
use crate::deployment::{
    Deployment, FORMAT, MachineSettings, PendingStep, SharedSettings, Supervisor, authority, cluster, now_s,
};
use kindred_reports::backup::Backup;

pub(super) struct Installer<'a> {
    layout: &'a Layout,
    pub(super) existing: Option<Deployment>,
    no_start: bool,
    _lock: File,
}

/// A machine whose files are written.
pub(super) struct Installed<'a> {
    pub(super) layout: &'a Layout,
    pub(super) deployment: Deployment,
    pub(super) bundle: Bundle,
    pub(super) restored: Option<Backup>,
    /// The time of the last write that the restore has kept.
    pub(super) restored_until_ms: Option<u64>,
    owners: Owners,
    generated: Generated,
    no_start: bool,
}

impl<'a> Installer<'a> {
    pub(super) fn begin(layout: &'a Layout, no_start: bool) -> anyhow::Result<Self> {
        let directory = layout.config_dir();
        if !directory.exists() {
            files::create_directory(&directory, Access::mode(0o755)).map_err(Exit::usage)?;
        }
        tempfile::tempfile_in(&directory).map_err(|error| Exit::usage(files::explain("write", &directory, error)))?;
        let lock = File::open(&directory)?;
        lock.try_lock().map_err(|_| Exit::unavailable("another `kindred setup` is running here; wait for it"))?;
        Ok(Self { layout, existing: Deployment::find(layout)?, no_start, _lock: lock })
    }

    /// Fails if the machine has a deployment or a node, whether or not setup made it.
    pub(super) fn require_unused(&self, advice: &str) -> anyhow::Result<()> {
        let layout = self.layout;
        let found = [layout.deployment(), layout.config("kindred.toml")].into_iter().find(|path| path.exists());
        let has_data = !identity::current_entries(&layout.node_dir())?.is_empty();
        match found.or(has_data.then(|| layout.node_dir())) {
            Some(path) => Err(Exit::refused(format!("{} belongs to an existing node; {advice}", path.display()))),
            None => Ok(()),
        }
    }

    /// The machine's secrets. One that is missing is taken from the recovery file.
    pub(super) fn stored_bundle(&self, settings: SharedSettings) -> anyhow::Result<Bundle> {
        let recovery_file = self.layout.recovery_file();
        for (name, reader) in bundle::FILES.into_iter().filter(|(name, _)| !self.layout.config(name).exists()) {
            let path = self.layout.config(name);
            if matches!(reader, bundle::Reader::Supervisor) {
                files::write(&path, "", Access::PRIVATE)?;
                continue;
            }
            let saved: Bundle = files::read_json(&recovery_file)?.ok_or_else(|| {
                Exit::usage(format!("{} is missing; put your copy of {} back", path.display(), recovery_file.display()))
            })?;
            saved.check()?;
            files::write(&path, saved.file(name)?, Access::PRIVATE)?;
            eprintln!("kindred: warning: {} was missing, and is back from the recovery file", path.display());
        }
        let bundle = Bundle::collect(self.layout, settings)?;
        bundle
            .check_secrets()
            .map_err(|error| Exit::usage(format!("{}/{error}", self.layout.config_dir().display())))?;
        Ok(bundle)
    }

    pub(super) fn write(
        &self,
        bundle: Bundle,
        machine: MachineSettings,
        identity: Option<NewIdentity>,
    ) -> anyhow::Result<Installed<'a>> {
        let &Self { layout, no_start, .. } = self;
        let deployment = Deployment { format: FORMAT, shared: bundle.settings.clone(), machine };
        preflight::check(layout, &deployment, no_start)?;
        preflight::check_ports(&deployment.machine, self.existing.as_ref().map(|existing| &existing.machine))?;
        let memory = Memory::of_machine()?;
        if identity.is_some() {
            self.stop()?;
            identity::move_aside(layout)?;
        }
        let owners = Owners::create(deployment.shared.supervisor)?;
        let mut generated = write_files(layout, &deployment, &bundle, identity, &owners)?;
        match deployment.shared.supervisor {
            Supervisor::Systemd => systemd::write(&deployment, memory, &mut generated)?,
            Supervisor::Compose => compose::write(layout, &deployment, &owners, memory, &mut generated)?,
        }
        Ok(Installed {
            layout,
            deployment,
            bundle,
            restored: None,
            restored_until_ms: None,
            owners,
            generated,
            no_start,
        })
    }

    fn stop(&self) -> anyhow::Result<()> {
        let Some(existing) = &self.existing else { return Ok(()) };
        match existing.shared.supervisor {
            _ if self.no_start => {}
            Supervisor::Systemd => systemd::disable(&Service::ALL)?,
            Supervisor::Compose => compose::run(self.layout, &["down"])?,
        }
        // Only the loopback ports, because the machine may have lost its other addresses.
        let internal = MachineSettings { gateway_listen: None, backend_listen: None, ..existing.machine.clone() };
        preflight::check_ports(&internal, None).map_err(|_| Exit::refused("stop the services before --reset"))
    }
}

/// Writes everything below the layout's root that does not depend on the supervisor.
fn write_files(
    layout: &Layout,
    deployment: &Deployment,
    bundle: &Bundle,
    identity: Option<NewIdentity>,
    owners: &Owners,
) -> anyhow::Result<Generated> {
    owners.create_directories(layout, deployment)?;
    for (name, reader) in bundle::FILES {
        files::write(&layout.config(name), bundle.file(name)?, owners.access(reader))?;
        owners.access(reader).restore(&layout.config(name))?;
    }
    if let Some(identity) = identity {
        identity.write(layout, &deployment.machine, owners)?;
    }
    repair_agent_files(layout, deployment)?;
    files::write_json(&layout.deployment(), deployment, owners.access(bundle::Reader::Supervisor))?;
    let mut generated = Generated::load(layout)?;
    configuration::write(layout, deployment, bundle, owners, Memory::of_machine()?, &mut generated)?;
    Ok(generated)
}

/// Writes what the agent needs to reach its own node. It gets the rest from there.
fn repair_agent_files(layout: &Layout, deployment: &Deployment) -> anyhow::Result<()> {
    let others = cluster::addresses(layout).unwrap_or_default().into_iter().skip(1);
    cluster::save_addresses(layout, &deployment.machine, others)?;
    let trust = layout.tls(Role::Node).trust;
    if !trust.exists() {
        files::write(&trust, &files::read(&layout.machine_certificate())?, Access::PUBLIC)?;
    }
    if kindred_config::certificates::managed::ROLES.iter().any(|role| !layout.tls(*role).certificate.exists()) {
        authority::renew(layout, deployment, now_s())?;
    }
    Ok(())
}

impl Installed<'_> {
    /// Starts the services, restarts those whose files have changed, waits for them, and prints the summary.
    pub(super) async fn start(mut self, output: Output) -> anyhow::Result<()> {
        let layout = self.layout;
        if files::read_json(&layout.pending_step())? == Some(PendingStep::TakeOver) {
            self.owners.give_to_node(&layout.node_dir())?;
        }
        self.owners.prepare_backups(layout, &self.deployment);
        // Settings with which no node starts would also fail a restore.
        preflight::check_values(layout).await.and_then(|()| self.check_provider()).context("nothing was restarted")?;
        self.save_recovery_file()?;
        if self.no_start {
            return summary::print(&self, None, output);
        }
        let checker = Checker { layout, deployment: &self.deployment };
        // No change of settings brings back another machine.
        let was_degraded = !layout.pending_step().exists() && checker.is_degraded().await;
        if was_degraded {
            eprintln!("kindred: warning: the cluster is degraded, so a restart of this node may pause its writes");
        }
        let is_fatal = |check: &Check| match check.failure {
            Failure::Temporary | Failure::Lasting => true,
            Failure::Degraded => !was_degraded,
            Failure::Reported => false,
        };
        let is_awaited =
            |check: &Check| check.name == PUBLIC_URL || (is_fatal(check) && check.failure != Failure::Lasting);
        eprintln!("Starting the services.");
        match self.deployment.shared.supervisor {
            Supervisor::Systemd => systemd::start(layout, &self.deployment, &mut self.generated)?,
            Supervisor::Compose => compose::start(layout)?,
        }
        let checks = checker.all(is_awaited).await;
        summary::print(&self, Some(&checks), output)?;
        match checks.iter().find(|check| !check.ok && is_fatal(check)) {
            Some(failed) => Err(Exit::failed(format!(
                "the machine is set up, but the check `{}` fails; `kindred setup status` repeats it",
                failed.name
            ))),
            None => Ok(()),
        }
    }

    /// The provider of a restored machine has no logins to interrupt, and must not keep the node from starting.
    fn check_provider(&self) -> anyhow::Result<()> {
        if self.no_start || !self.deployment.runs_oidc() || self.layout.pending_step().exists() {
            return Ok(());
        }
        let checked = match self.deployment.shared.supervisor {
            Supervisor::Systemd => systemd::check_provider(self.layout),
            Supervisor::Compose => compose::check_provider(self.layout),
        };
        checked.map_err(Exit::usage).with_context(|| preflight::invalid_settings(Service::Oidc))
    }

    fn save_recovery_file(&self) -> anyhow::Result<()> {
        let layout = self.layout;
        let text = files::to_json(&self.bundle)?;
        let previous = files::read_optional(&layout.recovery_file())?;
        if previous.as_ref() == Some(&text) {
            return Ok(());
        }
        // The inviting machine's file restores this machine's cluster too.
        if files::read_json(&layout.pending_step())? != Some(PendingStep::Join) {
            files::write(&layout.recovery_reminder(), "", Access::PRIVATE)?;
        }
        if let Some(previous) = previous {
            files::write(&layout.config("recovery.previous.json"), &previous, Access::PRIVATE)?;
        }
        files::write(&layout.recovery_file(), &text, Access::PRIVATE).map(drop)
    }
}
