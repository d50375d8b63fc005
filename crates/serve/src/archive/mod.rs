//! Connects the log archive of `kindred_replica` to the files of `kindred_backup`. `store` writes for a running node,
//! and [`StoredLog`] reads for a restore or a disaster recovery.

pub mod store;

use anyhow::Context as _;
use bytes::Bytes;
use kindred_backup::{Error, Location, Name, NodeKey};
use kindred_core::cluster::archive::{Segment, Timeline};
use kindred_core::cluster::settings::DRILL;
use kindred_core::id::ClusterId;
use kindred_process::output::Exit;
use kindred_replica::archive::ArchivedLog;
use kindred_wire::pb::admin::v1::BackupHeader;

/// The flags that say where the archived log is.
#[derive(Debug, clap::Args)]
pub struct ArchiveArgs {
    /// Read the archived log from this directory or s3:// URL, because it is not in its usual location.
    ///
    /// If that is a copy, this accepts the loss of the changes since the copy was made, including sign-outs and locks.
    #[arg(long, value_name = "LOCATION")]
    pub archive: Option<String>,
    /// Do not apply the archived log. That loses its changes, including sign-outs and locks.
    #[arg(long, conflicts_with = "archive")]
    pub without_archive: bool,
}

/// The name under which the backup is saved.
pub fn name_of(header: &BackupHeader) -> anyhow::Result<Name> {
    if header.settings.contains_key(DRILL) {
        return Err(Exit::refused("this node is a drill, whose backup a later restore would take for the cluster's"));
    }
    let cluster = ClusterId::from_slice(&header.cluster).context("take a backup: the node sent an invalid header")?;
    Ok(Name { time_ms: header.wall_ms, cluster, incarnation: header.incarnation })
}

/// The archived log of one timeline. Its calls block.
pub struct StoredLog {
    location: Location,
    timeline: Timeline,
    keys: Vec<NodeKey>,
    segments: Vec<Segment>,
}

impl StoredLog {
    pub fn list(location: Location, timeline: Timeline, keys: Vec<NodeKey>) -> Result<Self, Error> {
        Ok(Self { segments: location.segments(timeline)?, location, timeline, keys })
    }
}

impl ArchivedLog for StoredLog {
    fn segments(&self) -> &[Segment] {
        &self.segments
    }

    fn read(&self, segments: Vec<Segment>) -> Box<dyn Iterator<Item = Result<Bytes, String>> + '_> {
        let contents = self.location.read_segments(self.timeline, segments, &self.keys);
        Box::new(contents.map(|content| content.map_err(|error| error.to_string())))
    }
}
