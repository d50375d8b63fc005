//! The file in the data directory with which a repeated `restore` finishes an interrupted one.

use std::io::Write as _;
use std::path::Path;

use kindred_backup::Restore;
use kindred_process::files::sync_parent;

use super::plan::Member;

/// Holds the backup's name and the new incarnation, until the location has the record of the restore.
pub(super) const NOTE_FILE: &str = "RESTORE";

/// The content of [`NOTE_FILE`].
#[derive(Clone, Copy)]
pub(super) struct Note {
    pub(super) restore: Restore,
    pub(super) member: Option<Member>,
}

pub(super) fn write_note(
    data_dir: &Path,
    Note { restore: Restore { backup, incarnation }, member }: Note,
) -> std::io::Result<()> {
    let path = data_dir.join(NOTE_FILE);
    let member = member.map(|Member { id, nodes, number }| format!(" {id} {nodes} {number}")).unwrap_or_default();
    let mut file = std::fs::File::create(&path)?;
    file.write_all(format!("{backup} {incarnation}{member}\n").as_bytes())?;
    file.sync_all().and_then(|()| sync_parent(&path))
}

pub(super) fn read_note(data_dir: &Path) -> Option<Note> {
    let text = std::fs::read_to_string(data_dir.join(NOTE_FILE)).ok()?;
    let (backup, incarnation, member) = match text.split_whitespace().collect::<Vec<_>>()[..] {
        [backup, incarnation] => (backup, incarnation, None),
        [backup, incarnation, id, nodes, number] => {
            let member = Member { id: id.parse().ok()?, nodes: nodes.parse().ok()?, number: number.parse().ok()? };
            (backup, incarnation, Some(member))
        }
        _ => return None,
    };
    Some(Note { restore: Restore { backup: backup.parse().ok()?, incarnation: incarnation.parse().ok()? }, member })
}
