//! The cluster version, which decides the log commands, stored records and peer frames that nodes may write.
//!
//! A release that adds one of these adds a version and writes the new form only once the cluster has reached it. An
//! operator raises the version after upgrading every node (docs/how-to/upgrade.md).
//!
//! A running node knows two versions: [`ClusterVersion::PREVIOUS`], which the last release closed, and
//! [`ClusterVersion::LATEST`], to which every new format belongs. Older data is migrated when a node starts.
//!
//! **Invariant:** the cluster version never falls, and rises only if every member supports the new one (I25).

/// The version of the formats that nodes may write. Finalizing an upgrade raises it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterVersion(pub u32);

impl ClusterVersion {
    /// The version of a node registry until its first Finalize step.
    pub const INITIAL: Self = Self(1);
    /// The version of the last release, and the lowest at which this build runs.
    pub const PREVIOUS: Self = Self(4);
    /// Adds key floors, lifetimes on the wall clock, undated logins, and the stricter rules for removed devices.
    pub const REMOVALS: Self = Self(5);
    /// Records the location in which nodes archive their logs.
    pub const ARCHIVE: Self = Self(5);
    /// Carries long histories in pieces, and lets an import keep an account's void logins and generation.
    pub const WHOLE_ACCOUNTS: Self = Self(5);
    /// The highest version that this build supports.
    pub const LATEST: Self = Self(5);
}

impl Default for ClusterVersion {
    fn default() -> Self {
        Self::INITIAL
    }
}

impl std::fmt::Display for ClusterVersion {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.0.fmt(f)
    }
}

/// Identifies the binary that a node runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Build {
    /// The release number.
    pub version: String,
    /// The Git commit, or empty if it is unknown.
    pub commit: String,
    /// The highest cluster version that the binary supports.
    pub supports: ClusterVersion,
}

impl Build {
    /// This source tree, built from `commit`.
    pub fn current(commit: &str) -> Self {
        Self { version: env!("CARGO_PKG_VERSION").into(), commit: commit.into(), supports: ClusterVersion::LATEST }
    }
}
