//! Loads the registry of mutants (deliberate bugs) from `simulations/mutants/*.toml` and activates one of them.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use serde::{Deserialize, Serialize};

/// A deliberate bug that the checkers must detect.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Mutant {
    pub name: String,
    pub bug: String,
    /// The entry of the required-bug list that this mutant implements, if any. A test holds that list.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub listed: Option<String>,
    /// The invariants that the mutant violates.
    pub breaks: Vec<String>,
    /// Source files that contain the mutant, relative to the workspace root.
    pub sites: Vec<String>,
    pub scenario: String,
    /// Conditions that a run must reach to trigger the bug.
    pub needs: Vec<String>,
    /// Why the runtime checks in production code do not stop the bug: `passes`, `not reached`, `fooled` or `bypassed`.
    /// Where one would stop it, the mutant bypasses it, because the checkers are what is being tested.
    pub runtime_check: String,
    /// Checkers that are expected to detect the bug.
    pub found_by: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub note: Option<String>,
}

/// A required bug that has no mutant, because the affected feature does not exist yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct PendingMutant {
    /// The entry of the required-bug list.
    pub listed: String,
    /// The missing feature.
    pub feature: String,
    /// The most similar existing mutant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stand_in: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Registry {
    /// All mutants, ordered by file name, then by position in the file.
    #[serde(default, rename = "mutant")]
    pub mutants: Vec<Mutant>,
    #[serde(default)]
    pub waiting: Vec<PendingMutant>,
}

impl Registry {
    /// Reads every `*.toml` file in `directory`. Fails on a malformed file or a duplicate mutant name.
    pub fn load(directory: &Path) -> anyhow::Result<Self> {
        let listing =
            std::fs::read_dir(directory).with_context(|| format!("cannot list mutants in {}", directory.display()))?;
        let mut files = listing.map(|entry| Ok(entry?.path())).collect::<std::io::Result<Vec<_>>>()?;
        files.retain(|path| path.extension().is_some_and(|extension| extension == "toml"));
        files.sort();
        let mut all = Self::default();
        for path in files {
            let text = std::fs::read_to_string(&path).with_context(|| format!("{}", path.display()))?;
            let mut one: Self = toml::from_str(&text).with_context(|| format!("{}", path.display()))?;
            all.mutants.append(&mut one.mutants);
            all.waiting.append(&mut one.waiting);
        }
        for (at, mutant) in all.mutants.iter().enumerate() {
            let is_duplicate = all.mutants[..at].iter().any(|earlier| earlier.name == mutant.name);
            anyhow::ensure!(!is_duplicate, "duplicate mutant name {}", mutant.name);
        }
        Ok(all)
    }
}

/// The registry's location in the source tree that this binary was built from.
pub fn directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("mutants")
}

/// Activates the named mutant for this process. Call it before anything else runs. Fails if the name is unknown or
/// another mutant is active.
#[cfg(kindred_mutants)]
pub fn activate(name: &str) -> Result<(), String> {
    kindred_core::mutants::choose(name).map_err(|error| error.to_string())
}

/// Always fails, because this build contains no mutants.
#[cfg(not(kindred_mutants))]
pub fn activate(name: &str) -> Result<(), String> {
    Err(format!("cannot activate {name}: this build has no mutants; `sim mutants` builds one that has"))
}
