//! One file that is saved beside a backup, under the same key, and is deleted with it.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::path::PathBuf;

use anyhow::Context as _;
use kindred_backup::{BackupKey, Location, Name, PART_BYTES, PartKind, PartName};
use kindred_process::files;
use kindred_process::output::Output;
use kindred_reports::backup::Extracted;

use super::{SourceArgs, exit_error};

#[derive(Debug, clap::Args)]
pub struct ExtractArgs {
    #[command(flatten)]
    source: SourceArgs,
    /// The file to write. Only its owner can read it.
    #[arg(long, value_name = "FILE")]
    out: PathBuf,
}

/// Returns the size of the stored file.
pub(super) fn save(location: &Location, backup: Name, mut file: &File, key: &BackupKey) -> anyhow::Result<u64> {
    let name = PartName { backup, shard: 0, kind: PartKind::Attachment };
    let mut writer = location.write_part(name, key).map_err(exit_error)?;
    let mut message = Vec::new();
    while (&mut file).take(PART_BYTES as u64).read_to_end(&mut message)? > 0 {
        writer.write(&std::mem::take(&mut message)).map_err(exit_error)?;
    }
    Ok(writer.finish().map_err(exit_error)?.bytes)
}

pub(super) fn extract(ExtractArgs { source, out }: &ExtractArgs, output: Output) -> anyhow::Result<()> {
    let key = source.key.load()?;
    let location = source.location.open()?;
    let listing = location.list().map_err(exit_error)?;
    let chosen = source.select(&listing, None)?.name;
    // A backup that the nodes have saved by themselves has no attachment.
    let found = listing.parts.iter().rfind(|(part, _)| {
        part.kind == PartKind::Attachment && part.backup.cluster == chosen.cluster && part.backup <= chosen
    });
    let Some((part, bytes)) = found else {
        return output.print(&Extracted::default(), format!("No file was attached to {chosen}."));
    };
    let written = files::replace_with(out, files::PRIVATE, |file| {
        for message in location.read_attachment(part, *bytes, &key).map_err(exit_error)? {
            file.write_all(&message.map_err(exit_error)?)?;
        }
        anyhow::Ok(())
    });
    written.with_context(|| format!("cannot extract to {}", out.display()))?;
    let value = Extracted { extracted: true, name: Some(part.backup.to_string()), wall_ms: Some(part.backup.time_ms) };
    output.print(&value, format!("Wrote {}, which was attached to {}.", out.display(), part.backup))
}
