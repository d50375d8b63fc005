//! `kindred setup`: creates a deployment, or changes and repairs the existing one.

use kindred_process::output::{Exit, Output};

use super::input::app::{self, AppFlags};
use super::input::backup::BackupFlags;
use super::input::machine::MachineFlags;
use super::install::identity::NewIdentity;
use super::install::{Installer, overrides};
use crate::deployment::bundle::Bundle;
use crate::deployment::layout::Layout;
use crate::deployment::{PendingStep, files};

const REGION_DEFAULT: &str = "main";

#[derive(clap::Args)]
pub(super) struct CreateArgs {
    #[command(flatten)]
    app: AppFlags,
    #[command(flatten)]
    backup: BackupFlags,
    #[command(flatten)]
    machine: MachineFlags,
}

pub(super) async fn run(layout: &Layout, mut args: CreateArgs, output: Output) -> anyhow::Result<()> {
    let installer = Installer::begin(layout, args.machine.no_start)?;
    let step = files::read_json(&layout.pending_step())?;
    let (mut bundle, machine) = match installer.existing.clone() {
        Some(_) if step == Some(PendingStep::Restore) => {
            return Err(Exit::refused("a restore was interrupted here; run `kindred setup restore` again"));
        }
        Some(mut existing) => {
            args.machine.change(&mut existing.shared, &mut existing.machine)?;
            (installer.stored_bundle(existing.shared)?, existing.machine)
        }
        None => {
            installer.require_unused("to start over, move it away")?;
            if layout.recovery_file().exists() {
                return Err(Exit::refused(format!(
                    "{} is from an earlier deployment; pass it to `kindred setup restore`, or move it away",
                    layout.recovery_file().display()
                )));
            }
            let machine = args.machine.new_machine(None, REGION_DEFAULT, true)?;
            args.app.complete()?;
            args.backup.complete()?;
            let mut settings = app::defaults(&machine.region);
            args.machine.apply_shared(&mut settings);
            (Bundle::generate(settings)?, machine)
        }
    };
    args.app.apply(&mut bundle.settings).await?;
    args.backup.apply(layout, &mut bundle).await?;
    let is_new = installer.existing.is_none() || step == Some(PendingStep::Form);
    args.backup.check_disk(layout, &bundle.settings, is_new && !args.machine.no_start)?;
    // Not in a restore or a join, which must work with whatever an earlier release has accepted.
    overrides::check(&bundle).map_err(|error| Exit::usage(error.context("nothing was changed")))?;
    let identity = match installer.existing {
        Some(_) => None,
        None => Some(NewIdentity::alone(&bundle, &machine, PendingStep::Form)?),
    };
    installer.write(bundle, machine, identity)?.start(output).await
}
