//! What the commands of `kindred ctl backup` print as JSON.

use std::collections::BTreeMap;
use std::fmt;

use kindred_process::output::{thousands, timestamp};
use serde::{Deserialize, Serialize};

#[derive(Clone, Serialize, Deserialize)]
pub struct Backup {
    pub name: String,
    pub cluster: String,
    pub incarnation: u64,
    pub wall_ms: u64,
}

/// `list`.
#[derive(Serialize, Deserialize)]
pub struct List {
    pub location: String,
    pub backups: Vec<Listed>,
    pub restores: Vec<RestoreMarker>,
    /// The names of backups that are still being saved, or were interrupted.
    pub unfinished: Vec<String>,
    pub unfinished_restores: Vec<UnfinishedRestore>,
}

#[derive(Serialize, Deserialize)]
pub struct Listed {
    #[serde(flatten)]
    pub backup: Backup,
    pub bytes: u64,
    /// Incarnations.
    pub restored_as: Vec<u64>,
    pub per_shard: bool,
}

#[derive(Serialize, Deserialize)]
pub struct RestoreMarker {
    pub name: String,
    pub cluster: String,
    pub incarnation: u64,
}

#[derive(Serialize, Deserialize)]
pub struct UnfinishedRestore {
    #[serde(flatten)]
    pub restore: RestoreMarker,
    pub nodes: u64,
    pub finished: u64,
}

/// What `save`, `verify` and `restore` say about their backup.
#[derive(Serialize, Deserialize)]
pub struct Contents {
    #[serde(flatten)]
    pub backup: Backup,
    pub location: String,
    pub cluster_version: u32,
    pub node: String,
    pub shards: usize,
    pub accounts: u64,
    pub records: u64,
    pub bytes: u64,
}

/// `save`.
#[derive(Serialize, Deserialize)]
pub struct Saved {
    #[serde(flatten)]
    pub contents: Contents,
    pub deleted: Vec<String>,
    pub ignored: Vec<String>,
    pub skipped: Vec<String>,
    pub unfinished: Vec<String>,
    /// `working`, `failing`, `elsewhere` or `unsupported`.
    pub archive: String,
    pub archive_problem: Option<String>,
    /// The shards that each node supplied, if the backup has a file for each shard.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sources: Option<BTreeMap<String, Vec<u32>>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub relayed_shards: Option<usize>,
    pub read_back: bool,
    pub seconds: f64,
}

/// `verify`.
#[derive(Serialize, Deserialize)]
pub struct Verified {
    #[serde(flatten)]
    pub contents: Contents,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub log: Option<LogDescription>,
}

/// `extract`.
#[derive(Default, Serialize, Deserialize)]
pub struct Extracted {
    pub extracted: bool,
    /// Of the backup to which the file was attached.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wall_ms: Option<u64>,
}

/// `restore`.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
pub enum RestoreOutcome {
    Planned(Box<Restore>),
    Skipped { restored: bool, skipped: String, message: String },
}

/// A finished restore, or its preview.
#[derive(Serialize, Deserialize)]
pub struct Restore {
    #[serde(flatten)]
    pub contents: Contents,
    pub restored: bool,
    pub new_incarnation: u64,
    pub log: LogDescription,
    /// The peer address of each node in the backup.
    pub addresses: BTreeMap<String, String>,
    /// The shards of each node of `--nodes`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub placement: BTreeMap<String, Vec<u32>>,
    /// `None` in a preview.
    #[serde(flatten)]
    pub repairs: Option<Repairs>,
}

#[derive(Serialize, Deserialize)]
pub struct Repairs {
    pub missing: u64,
    pub found_again: u64,
    pub deleted_again: u64,
}

/// How far the archived log continues a backup.
#[derive(Serialize, Deserialize)]
pub struct LogDescription {
    pub entries: u64,
    /// The time up to which a restore keeps the changes of every shard.
    pub wall_ms: u64,
    /// The shards whose log ends earlier, each with that time.
    pub behind: BTreeMap<String, u64>,
}

impl fmt::Display for LogDescription {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.entries {
            0 => f.write_str("No archived log follows it.")?,
            entries => write!(
                f,
                "{} archived entries follow it. They are complete up to {}.",
                thousands(entries),
                timestamp(self.wall_ms)
            )?,
        }
        let mut behind = self.behind.iter();
        behind.try_for_each(|(shard, at)| write!(f, "\nThe log of shard {shard} ends early, at {}.", timestamp(*at)))
    }
}
