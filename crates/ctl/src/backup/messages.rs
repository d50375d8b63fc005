//! Feeds a backup's messages to `kindred_replica::restore`, with progress on standard error.

use anyhow::Context as _;
use indicatif::ProgressBar;
use kindred_backup::{Backup, Error, Reader};
use kindred_process::output::{Exit, thousands};
use kindred_replica::restore::{BackupSummary, verify_backup};
use kindred_wire::pb::admin::v1::TakeBackupReply;
use kindred_wire::pb::admin::v1::take_backup_reply::Part;
use prost::Message as _;
use tokio::time::Instant;

use super::exit_error;
use crate::disaster_recovery::disaster_recovery_error;
use crate::export::PROGRESS_INTERVAL;

pub(super) type Messages<'a> = dyn Iterator<Item = Result<TakeBackupReply, String>> + 'a;

/// A spinner on a terminal, and otherwise a line every few seconds.
pub(super) struct Progress {
    bar: ProgressBar,
    unit: &'static str,
    last_line: Instant,
}

impl Progress {
    pub(super) fn new(unit: &'static str) -> Self {
        Self { bar: kindred_process::progress::spinner(unit), unit, last_line: Instant::now() }
    }

    pub(super) fn set(&mut self, position: u64) {
        self.bar.set_position(position);
        if self.bar.is_hidden() && self.last_line.elapsed() >= PROGRESS_INTERVAL {
            self.last_line = Instant::now();
            eprintln!("{} {}", thousands(position), self.unit);
        }
    }

    /// Counts the records of a message.
    pub(super) fn add(&mut self, message: &TakeBackupReply) {
        if let Some(Part::Chunk(chunk)) = &message.part {
            self.set(self.bar.position() + chunk.records.len() as u64);
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}

/// Runs `consumer` on `source`. An error of the source keeps its own exit code.
pub(super) fn consume<T>(
    source: impl Iterator<Item = anyhow::Result<TakeBackupReply>>,
    consumer: impl FnOnce(&mut Messages<'_>) -> Result<T, kindred_replica::Error>,
) -> anyhow::Result<T> {
    let mut failure = None;
    let result = consumer(&mut source.map(|message| message.map_err(|error| failure.insert(error).to_string())));
    failure.map_or_else(|| result.map_err(disaster_recovery_error), Err)
}

pub(super) fn decode(reader: Reader<'_>) -> impl Iterator<Item = anyhow::Result<TakeBackupReply>> {
    reader.map(|bytes| {
        let message = TakeBackupReply::decode(bytes.map_err(exit_error)?);
        message.map_err(|error| Exit::refused(format!("the backup is damaged: {error}")))
    })
}

/// Reads a backup to its end and checks every record.
pub(super) fn verify(backup: &Backup, reader: Result<Reader<'_>, Error>) -> anyhow::Result<BackupSummary> {
    let mut progress = Progress::new("records verified");
    let summary = reader.map_err(exit_error).and_then(|reader| {
        let source = decode(reader).inspect(|message| message.iter().for_each(|message| progress.add(message)));
        consume(source, |messages| verify_backup(messages))
    });
    summary.with_context(|| backup.name.to_string())
}
