//! `kindred setup restore`: the recovery file gives the settings and secrets, and a backup gives the data.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::path::PathBuf;

use anyhow::Context as _;
use kindred_cli::output::{Exit, Output, timestamp};
use kindred_wire::caller::Role;

use super::input::backup::{self, BackupFlags};
use super::input::machine::MachineFlags;
use super::install::Installer;
use super::install::identity::NewIdentity;
use crate::deployment::bundle::{BACKUP_KEY, Bundle, CA_CERTIFICATE, NODE_OVERRIDES};
use crate::deployment::files::{self, Access};
use crate::deployment::layout::Layout;
use crate::deployment::program::{self, Backup};
use crate::deployment::{Deployment, PendingStep, cluster};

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
    #[command(flatten)]
    backup: BackupFlags,
    #[command(flatten)]
    machine: MachineFlags,
}

pub(super) async fn run(layout: &Layout, args: &Args, output: Output) -> anyhow::Result<()> {
    let path = args.recovery_file.display();
    let bundle = files::read_json::<Bundle>(&args.recovery_file).map_err(Exit::usage)?;
    let mut bundle = bundle.ok_or_else(|| Exit::usage(format!("{path} does not exist")))?;
    bundle.check().with_context(|| path.to_string()).map_err(Exit::usage)?;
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
            args.machine.apply_shared(&mut bundle.settings);
            // Every backup has the first region, and the restore takes the others from the backup.
            bundle.settings.regions.truncate(1);
            let region = bundle.settings.regions.concat();
            let machine = args.machine.new_machine(installer.existing.as_ref().map(|it| &it.machine), &region, true)?;
            if machine.region != region {
                return Err(Exit::usage(format!("a restored machine is in the first region, {region}; omit --region")));
            }
            let identity = NewIdentity::alone(&bundle, &machine, PendingStep::Restore)?;
            (machine, Some(identity))
        }
    };
    args.backup.apply(layout, &mut bundle).await?;
    if identity.is_none() && step == Some(PendingStep::TakeOver) {
        return installer.write(bundle, machine, None)?.start(output).await;
    }

    let chosen = choose(layout, &bundle, args.backup_name.as_deref()).await?;
    if installer.existing.is_some() && identity.is_some() {
        require_lost(layout, args).await?;
    }
    eprintln!("Restoring the backup of {}.", timestamp(chosen.wall_ms));
    let mut restore = backup::command(layout, &bundle, "restore")?;
    let mut installed = installer.write(bundle, machine, identity)?;
    restore.args(["--name", &chosen.name, "--accept-loss", &chosen.cluster]);
    restore.arg("--config").arg(layout.config("kindred.toml")).arg("--backup-key").arg(layout.config(BACKUP_KEY));
    restore.args(["--after-incarnation", &args.after_incarnation.to_string()]);
    let result = program::run(restore.envs(files::read_variables(&layout.config(NODE_OVERRIDES))?)).await?;
    files::write_json(&layout.pending_step(), &PendingStep::TakeOver, Access::PRIVATE)?;
    match result["new_incarnation"].as_u64() {
        Some(incarnation) => {
            eprintln!("The cluster now has the incarnation {incarnation}.");
            installed.restored = Some(chosen);
        }
        None => eprintln!("The interrupted command had already restored its backup, which stays."),
    }
    installed.start(output).await
}

/// Keeps `--reset` from discarding the writes of a working cluster, or from splitting it in two.
async fn require_lost(layout: &Layout, args: &Args) -> anyhow::Result<()> {
    let listed = async { cluster::connect(layout, Role::Operator).ok()?.machines().await.ok() };
    match listed.await.map(|machines| machines.len()) {
        Some(2..) => Err(Exit::refused(
            "this machine's cluster still works; to repair this machine, use `kindred setup invite --replace` on \
             another, and to return to a backup, stop all machines first",
        )),
        Some(_) if args.backup_name.is_none() => Err(Exit::refused(
            "this machine's cluster still works; to discard its writes since a backup, name that with --backup-name",
        )),
        _ => Ok(()),
    }
}

/// Returns the newest backup of this deployment, verified. In a shared location, the key tells which are its own.
async fn choose(layout: &Layout, bundle: &Bundle, name: Option<&str>) -> anyhow::Result<Backup> {
    let location = bundle.settings.backup_location(layout);
    let advice = "name the place of the backups with --backup";
    let all = program::list_backups(&mut backup::command(layout, bundle, "list")?).await;
    let all = all.with_context(|| format!("cannot list the backups (if they have moved, {advice})"))?;
    let mut key = tempfile::NamedTempFile::new_in(layout.config_dir())?;
    key.write_all(bundle.file(BACKUP_KEY)?.as_bytes())?;

    let mut clusters = BTreeSet::new();
    let mut failures = Vec::new();
    let named = all.iter().filter(|backup| name.is_none_or(|name| name.trim() == backup.name));
    for newest in named.filter(|backup| clusters.insert(&backup.cluster)) {
        let mut verify = backup::command(layout, bundle, "verify")?;
        if let Err(error) = program::run(verify.args(["--name", &newest.name, "--backup-key"]).arg(key.path())).await {
            // The error names the backup. Its advice is about the flags of the other command.
            failures.extend(error.to_string().split("; ").next().map(str::to_owned));
            continue;
        }
        let successor = all.iter().find(|it| it.cluster == newest.cluster && it.incarnation > newest.incarnation);
        return match successor.filter(|_| name.is_none()) {
            None => Ok(newest.clone()),
            Some(other) => Err(Exit::refused(format!(
                "the cluster kept running after a copy of it was restored; pass --backup-name {} for the original, or \
                 --backup-name {} for the copy",
                newest.name, other.name
            ))),
        };
    }
    Err(Exit::refused(match (failures.is_empty(), name) {
        (true, None) => format!("{location} has no backups; {advice}"),
        (true, Some(name)) => format!("{location} has no backup {name:?}; `kindred ctl backup list` prints the names"),
        (false, _) => format!(
            "no backup could be verified ({}); use the latest recovery file of the deployment that saved them, or \
             choose an older backup with --backup-name",
            failures.join("; ")
        ),
    }))
}
