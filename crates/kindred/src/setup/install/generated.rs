//! Remembers what setup has written and started, so that it keeps the operator's edits and restarts only what changed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use kindred_core::crypto::canonical::sha256;
use kindred_core::id::hex;
use serde::{Deserialize, Serialize};

use crate::deployment::files::{self, Access};
use crate::deployment::layout::Layout;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Generated {
    #[serde(skip)]
    path: PathBuf,
    /// The digest of each file as setup wrote it.
    written: BTreeMap<PathBuf, String>,
    /// The digest of each unit's files when setup last started it.
    pub(super) started: BTreeMap<String, String>,
}

impl Generated {
    pub(super) fn load(layout: &Layout) -> anyhow::Result<Self> {
        let path = layout.config(".generated.json");
        Ok(Self { path: path.clone(), ..files::read_json(&path)?.unwrap_or_default() })
    }

    pub(super) fn save(&self) -> anyhow::Result<()> {
        files::write_json(&self.path, self, Access::PRIVATE).map(drop)
    }

    /// Whether the file is as setup wrote it.
    pub(super) fn is_unedited(&self, path: &Path) -> bool {
        self.written.get(path) == Some(&digest(&[path.to_owned()]))
    }

    /// Writes the file. If the operator has edited it, writes FILE.new instead.
    pub(super) fn write(&mut self, path: &Path, text: &str, access: Access) -> anyhow::Result<()> {
        let beside = path.with_added_extension("new");
        if files::read_optional(path)?.is_some_and(|current| current != text) && !self.is_unedited(path) {
            eprintln!(
                "kindred: warning: {} has been edited, so setup wrote {} instead. The recovery file and other machines \
                 lack those edits; put them in a .local file or a drop-in, and delete the edited file",
                path.display(),
                beside.display()
            );
            return files::write(&beside, text, access).map(drop);
        }
        files::write(path, text, access)?;
        access.restore(path)?;
        files::remove(&beside)?;
        self.written.insert(path.to_owned(), digest(&[path.to_owned()]));
        self.save()
    }
}

/// A missing file counts as empty.
pub(super) fn digest(paths: &[PathBuf]) -> String {
    let digests = paths.iter().map(|path| sha256(&[&std::fs::read(path).unwrap_or_default()]).0);
    hex(&sha256(&[digests.collect::<Vec<_>>().as_flattened()]).0)
}
