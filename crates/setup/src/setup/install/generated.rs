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
pub struct Generated {
    #[serde(skip)]
    path: PathBuf,
    /// The digest of each file as setup wrote it.
    written: BTreeMap<PathBuf, String>,
    /// For each edited file, the digest of the last change that setup has put in FILE.new.
    offered: BTreeMap<PathBuf, String>,
    /// The digest of each unit's files when setup last started it.
    pub(super) started: BTreeMap<String, String>,
}

impl Generated {
    pub fn load(layout: &Layout) -> anyhow::Result<Self> {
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

    /// The FILE.new that have changes which the operator's FILE lacks.
    pub fn unmerged(&self) -> impl Iterator<Item = PathBuf> {
        self.offered.keys().map(|path| path.with_added_extension("new")).filter(|beside| beside.exists())
    }

    /// Writes the file. If the operator has edited it, writes each change to FILE.new instead.
    pub(super) fn write(&mut self, path: &Path, text: &str, access: Access) -> anyhow::Result<()> {
        let beside = path.with_added_extension("new");
        if files::read_optional(path)?.is_some_and(|current| current != text) && !self.is_unedited(path) {
            eprintln!(
                "kindred: warning: {} has been edited, so setup keeps it. The recovery file and other machines lack \
                 those edits; put them in a .local file or a drop-in, and delete the edited file",
                path.display()
            );
            let wanted = digest_contents([text.as_bytes().to_vec()]);
            if self.offered.get(path).or(self.written.get(path)) != Some(&wanted) {
                files::write(&beside, text, access)?;
                self.offered.insert(path.to_owned(), wanted);
            }
            return self.save();
        }
        self.offered.remove(path);
        files::write(path, text, access)?;
        access.restore(path)?;
        files::remove(&beside)?;
        self.written.insert(path.to_owned(), digest(&[path.to_owned()]));
        self.save()
    }
}

/// A missing file counts as empty.
pub(super) fn digest(paths: &[PathBuf]) -> String {
    digest_contents(paths.iter().map(|path| std::fs::read(path).unwrap_or_default()))
}

fn digest_contents(contents: impl IntoIterator<Item = Vec<u8>>) -> String {
    let digests = contents.into_iter().map(|bytes| sha256(&[&bytes]).0);
    hex(&sha256(&[digests.collect::<Vec<_>>().as_flattened()]).0)
}
