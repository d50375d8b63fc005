//! `kindred setup restore`: the recovery file gives the settings and secrets, and a backup gives the data.
//!
//! **Invariant:** a machine's files are moved aside only after the same restore has passed its checks on a [`Stage`].

mod drill;
mod running;
mod source;

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use kindred_process::output::{Exit, Output, timestamp};
use kindred_process::signals::{self, Hangup};
use kindred_reports::backup::{Restore, RestoreOutcome};
use kindred_serve::archive::ArchiveArgs;

use self::source::Source;
use super::input::backup::BackupFlags;
use super::input::machine::MachineFlags;
use super::install::Installer;
use super::install::identity::NewIdentity;
use super::install::stage::Stage;
use crate::deployment::bundle::{Bundle, CA_CERTIFICATE};
use crate::deployment::files::{self, Access};
use crate::deployment::layout::Layout;
use crate::deployment::{Deployment, MachineSettings, PendingStep, program};

#[derive(clap::Args)]
pub(super) struct Args {
    /// Your copy of /etc/kindred/recovery.json.
    recovery_file: PathBuf,
    /// Restore this backup instead of the newest. `kindred ctl backup list` prints the names.
    #[arg(long, value_name = "NAME")]
    backup_name: Option<String>,
    /// The incarnation that the previous restore printed. Pass it if the backups are a copy from before that restore.
    #[arg(long, value_name = "N", default_value_t = 0)]
    after_incarnation: u64,
    /// If this machine is already set up, stop its services and move its data and secrets aside.
    #[arg(long)]
    reset: bool,
    /// Only practise: restore into a temporary directory, start a node on loopback, and delete both again.
    ///
    /// It only reads the backups, and contacts neither the cluster, your app nor the public name. JSON output has
    /// `drill`, `restored`, `restored_until_ms`, `accounts` and `provider_state_ms`.
    #[arg(long, conflicts_with = "reset")]
    drill: bool,
    #[command(flatten)]
    log: ArchiveArgs,
    #[command(flatten)]
    backup: BackupFlags,
    #[command(flatten)]
    machine: MachineFlags,
}

pub(super) async fn run(layout: &Layout, args: &Args, output: Output) -> anyhow::Result<()> {
    let path = args.recovery_file.display();
    let bundle = files::read_json::<Bundle>(&args.recovery_file).map_err(Exit::usage)?;
    let bundle = bundle.ok_or_else(|| Exit::usage(format!("{path} does not exist")))?;
    bundle.check().with_context(|| path.to_string()).map_err(Exit::usage)?;
    // So that a signal deletes the stage, which has the secrets.
    signals::install(Hangup::Stops)?;
    let work = Box::pin(async {
        match args.drill {
            true => drill::run(layout, args, bundle, output).await,
            false => restore(layout, args, bundle, output).await,
        }
    });
    signals::unless_interrupted(work).await.unwrap_or_else(|| Err(Exit::failed("interrupted; run the command again")))
}

async fn restore(layout: &Layout, args: &Args, mut bundle: Bundle, output: Output) -> anyhow::Result<()> {
    let installer = Installer::begin(layout, args.machine.no_start)?;
    let step = files::read_json(&layout.pending_step())?;
    let is_unfinished = matches!(step, Some(PendingStep::Restore | PendingStep::TakeOver))
        && files::read_optional(&layout.config(CA_CERTIFICATE))?.as_deref() == Some(bundle.file(CA_CERTIFICATE)?);
    let (machine, identity) = match installer.existing.clone().filter(|_| is_unfinished && !args.reset) {
        Some(Deployment { shared, mut machine, .. }) => {
            bundle = installer.stored_bundle(shared)?;
            args.machine.change(&mut bundle.settings, &mut machine)?;
            (machine, None)
        }
        None => {
            if !args.reset {
                installer.require_unused("to move its data aside and restore anyway, add --reset")?;
            }
            let machine = new_machine(args, installer.existing.as_ref().map(|it| &it.machine), &mut bundle)?;
            let identity = NewIdentity::alone(&bundle, &machine, PendingStep::Restore)?;
            (machine, Some(identity))
        }
    };
    args.backup.apply(layout, &mut bundle).await?;
    if identity.is_none() && step == Some(PendingStep::TakeOver) {
        return installer.write(bundle, machine, None)?.start(output).await;
    }

    let stage = installer.stage(&bundle, &machine)?;
    let source = Source::open(layout, &stage.layout, &bundle, args.backup_name.as_deref()).await?;
    if identity.is_some() {
        let preview = rehearse(layout, &stage, &source, args).await.context("nothing was changed")?;
        running::require_lost(layout, &stage, &preview.addresses).await?;
    }
    let has_provider_state = source.extract_provider_state(&stage).await?.is_some();
    eprintln!("Restoring the backup of {}, and its archived log.", timestamp(source.chosen.wall_ms));
    let mut installed = installer.write(bundle, machine, identity)?;
    if has_provider_state {
        // The provider reads this file when it starts.
        let path = layout.oidc_exchange().join("restore");
        let copied = std::fs::copy(stage.layout.oidc_state(), &path).and_then(|_| File::open(&path)?.sync_all());
        copied.map_err(|error| files::explain("write", &path, error))?;
        Access::PRIVATE.restore(&path)?;
    }
    drop(stage);
    let mut command = source.restore(layout, args)?;
    let result = program::run(command.args(["--accept-loss", &source.chosen.cluster])).await?;
    files::write_json(&layout.pending_step(), &PendingStep::TakeOver, Access::PRIVATE)?;
    match result {
        RestoreOutcome::Planned(restore) => {
            eprintln!("The cluster now has the incarnation {}.", restore.new_incarnation);
            installed.restored_until_ms = Some(restore.log.wall_ms);
            installed.restored = Some(source.chosen);
        }
        RestoreOutcome::Skipped { .. } => {
            eprintln!("The interrupted command had already restored its backup, which stays.")
        }
    }
    installed.start(output).await
}

fn new_machine(
    args: &Args,
    previous: Option<&MachineSettings>,
    bundle: &mut Bundle,
) -> anyhow::Result<MachineSettings> {
    args.machine.apply_shared(&mut bundle.settings);
    // Every backup has the first region, and the restore takes the others from the backup.
    bundle.settings.regions.truncate(1);
    let region = bundle.settings.regions.concat();
    let machine = args.machine.new_machine(previous, &region, true)?;
    if machine.region != region {
        return Err(Exit::usage(format!("a restored machine is in the first region, {region}; omit --region")));
    }
    Ok(machine)
}

/// Checks the backup, its log, the keys and the settings as the real restore does, and returns its preview.
async fn rehearse(layout: &Layout, stage: &Stage, source: &Source, args: &Args) -> anyhow::Result<Restore> {
    if let Some(directory) = stage.deployment.shared.backup_directory(layout) {
        let advice = "a restore records itself there, so copy the backups to a writable place, and pass that with \
                      --backup, and this directory with --archive";
        let explain = |error| files::explain("write", Path::new(&directory), error);
        tempfile::tempfile_in(&directory).map_err(|error| Exit::usage(format!("{}; {advice}", explain(error))))?;
    }
    program::run(&mut source.restore(&stage.layout, args)?).await
}
