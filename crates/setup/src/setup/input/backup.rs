//! The flags of scheduled backups.

use std::path::PathBuf;

use anyhow::Context as _;
use kindred_process::duration::seconds_in;
use kindred_process::output::Exit;
use tokio::process::Command;

use super::values::{self, or_empty};
use super::{ask, is_interactive, set, set_optional};
use crate::deployment::backup_disk::BackupDisk;
use crate::deployment::bundle::{BACKUP_CREDENTIALS, Bundle};
use crate::deployment::layout::Layout;
use crate::deployment::limits::DAY_SECONDS;
use crate::deployment::{SharedSettings, files, program};

const LOCAL_ANSWER: &str = "accept-local-backups";

#[derive(clap::Args)]
#[command(next_help_heading = "Backups")]
pub struct BackupFlags {
    /// Where the backups are: s3://BUCKET/PREFIX, or a directory of their own on another disk.
    #[arg(long, value_name = "LOCATION", value_parser = or_empty(values::location))]
    backup: Option<String>,
    /// Allow backups on this machine's own disk, and accept that every account is lost with that disk.
    ///
    /// Without --backup, they are in /var/backups/kindred. A later --backup without this flag withdraws it.
    #[arg(long)]
    accept_local_backups: bool,
    /// File with the bucket's AWS_* variables, as lines of NAME=VALUE. Setup keeps a copy.
    ///
    /// For an EC2 instance's role, write KINDRED_INSTANCE_CREDENTIALS=true in place of the keys.
    #[arg(long, value_name = "FILE")]
    backup_credentials: Option<PathBuf>,
    /// How often to save a backup [default: 15m].
    #[arg(long, value_name = "DURATION", value_parser = seconds_in::<u64>(10..=DAY_SECONDS))]
    backup_interval: Option<u64>,
    /// How many backups to keep [default: 96].
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..=10_000))]
    backup_keep: Option<u32>,
}

impl BackupFlags {
    /// Asks for what a new deployment lacks.
    pub fn complete(&mut self) -> anyhow::Result<()> {
        if is_interactive() && self.backup.is_none() && !self.accept_local_backups {
            let question = format!("Backups: s3://BUCKET/PREFIX, a directory on another disk, or {LOCAL_ANSWER}");
            self.backup = ask(&question, "", |answer| match answer {
                LOCAL_ANSWER => Ok(None),
                _ if answer.starts_with(['/', '~']) || answer.contains(':') => values::location(answer).map(Some),
                _ => Err(format!("give a location, or type {LOCAL_ANSWER} to lose every account with this disk")),
            })?;
            self.accept_local_backups = self.backup.is_none();
        }
        let is_bucket = self.backup.as_ref().is_some_and(|location| location.starts_with("s3://"));
        if is_interactive() && is_bucket && self.backup_credentials.is_none() {
            let file = |text: &str| files::read(text.as_ref()).map(|_| text.into()).map_err(|error| error.to_string());
            self.backup_credentials = Some(ask("File with the bucket's AWS_* variables", "", file)?);
        }
        Ok(())
    }

    /// Fails if a bucket or its credentials have changed, and cannot be used.
    pub async fn apply(&self, layout: &Layout, bundle: &mut Bundle) -> anyhow::Result<()> {
        let before = (bundle.settings.backup.clone(), bundle.file(BACKUP_CREDENTIALS)?.to_owned());
        set_optional(&mut bundle.settings.backup, &self.backup);
        if self.backup.is_some() || self.accept_local_backups {
            bundle.settings.accepts_local_backups = self.accept_local_backups;
        }
        set(&mut bundle.settings.backup_interval_s, &self.backup_interval);
        set(&mut bundle.settings.backup_keep, &self.backup_keep);
        if let Some(path) = &self.backup_credentials {
            let read = files::read(path).and_then(|text| files::parse_variables(&text).map(|_| text));
            bundle.set_file(BACKUP_CREDENTIALS, read.context("--backup-credentials").map_err(Exit::usage)?);
        }
        let credentials = bundle.file(BACKUP_CREDENTIALS)?;
        let is_unchanged = before.0 == bundle.settings.backup && before.1 == credentials;
        if is_unchanged || bundle.settings.backup_directory(layout).is_some() {
            return Ok(());
        }
        if credentials.trim().is_empty() {
            return Err(Exit::usage(
                "a bucket needs --backup-credentials FILE, with lines for AWS_REGION, AWS_ACCESS_KEY_ID and \
                 AWS_SECRET_ACCESS_KEY",
            ));
        }
        program::succeed(&mut command(layout, bundle, "list")?).await.context("--backup")
    }

    /// Refuses to choose this machine's own disk, and to start a new deployment on it, unless that is accepted.
    pub fn check_disk(&self, layout: &Layout, settings: &SharedSettings, is_first_start: bool) -> anyhow::Result<()> {
        let is_choice = self.backup.is_some() || is_first_start;
        if !is_choice || matches!(BackupDisk::of(layout, settings), BackupDisk::Separate | BackupDisk::Accepted) {
            return Ok(());
        }
        Err(Exit::usage(format!(
            "the backups would be in {}, on the disk that they must outlast; pass --backup with a bucket or a mounted \
             volume, or --accept-local-backups to accept that every account is lost with this disk",
            settings.backup_location(layout)
        )))
    }
}

/// `kindred ctl backup VERB LOCATION`, for a bundle that is not installed yet.
pub fn command(layout: &Layout, bundle: &Bundle, verb: &str) -> anyhow::Result<Command> {
    let mut command = program::command(&["ctl", "backup", verb, &bundle.settings.backup_location(layout)])?;
    command.envs(files::parse_variables(bundle.file(BACKUP_CREDENTIALS)?)?);
    Ok(command)
}
