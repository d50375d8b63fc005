//! The names of backups, their parts and restore markers. A listing alone says what a location holds.

use std::fmt;
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};

use kindred_core::id::{ClusterId, unhex};

use crate::Error;

const EXTENSION: &str = ".kindred.age";
/// The end of the year 9999, the last time that RFC 3339 can write.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

/// Whether Kindred has written the entry of a location that has this name, even if the entry is unfinished.
pub fn is_own_file(name: &str) -> bool {
    let is_cluster = |id: &str| unhex(id).is_some_and(|bytes| ClusterId::from_slice(&bytes).is_some());
    name.contains(EXTENSION) || name.split_once('.').is_some_and(|(id, _)| is_cluster(id))
}

/// `TIME_CLUSTER_INCARNATION.kindred.age`. Names sort by time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name {
    /// When the backup was taken, in Unix milliseconds.
    pub time_ms: u64,
    pub cluster: ClusterId,
    pub incarnation: u64,
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = humantime::format_rfc3339_millis(UNIX_EPOCH + Duration::from_millis(self.time_ms.min(TIME_MS_MAX)));
        // Some file systems forbid colons.
        write!(f, "{}_{}_{}{EXTENSION}", time.to_string().replace(':', "-"), self.cluster, self.incarnation)
    }
}

impl FromStr for Name {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self, Error> {
        parse_name(text).filter(|name| name.to_string() == text).ok_or_else(|| {
            Error::Invalid(format!("expected TIME_CLUSTER_INCARNATION{EXTENSION}, as `kindred ctl backup list` prints"))
        })
    }
}

fn parse_name(text: &str) -> Option<Name> {
    let (time, rest) = text.strip_suffix(EXTENSION)?.split_once('_')?;
    let (date, clock) = time.split_once('T')?;
    let (cluster, incarnation) = rest.split_once('_')?;
    let time = Some(format!("{date}T{}", clock.replace('-', ":"))).filter(|time| time.is_ascii())?;
    let time = humantime::parse_rfc3339(&time).ok()?.duration_since(UNIX_EPOCH).ok()?;
    Some(Name {
        time_ms: time.as_millis().try_into().ok()?,
        cluster: parse_cluster(cluster)?,
        incarnation: incarnation.parse().ok()?,
    })
}

fn parse_cluster(text: &str) -> Option<ClusterId> {
    ClusterId::from_slice(&unhex(text)?)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PartKind {
    /// All records of a shard.
    Records,
    /// A summary of a shard, which only older backups have.
    Index,
    /// A file that was saved with the backup, such as the provider's state. Its shard is 0.
    Attachment,
}

impl PartKind {
    fn name(self) -> &'static str {
        match self {
            Self::Records => "shard",
            Self::Index => "index",
            Self::Attachment => "attachment",
        }
    }
}

/// `BACKUP.KIND-SHARD`: a further file of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct PartName {
    pub backup: Name,
    pub shard: u32,
    pub kind: PartKind,
}

impl PartName {
    pub fn parse(text: &str) -> Option<Self> {
        let (rest, shard) = text.rsplit_once('-')?;
        let (backup, kind) = rest.rsplit_once('.')?;
        let kinds = [PartKind::Records, PartKind::Index, PartKind::Attachment];
        let kind = kinds.into_iter().find(|known| known.name() == kind)?;
        Some(Self { backup: backup.parse().ok()?, shard: shard.parse().ok()?, kind })
            .filter(|it| it.to_string() == text)
    }
}

impl fmt::Display for PartName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}-{}", self.backup, self.kind.name(), self.shard)
    }
}

/// A restore onto several nodes. Plans sort by incarnation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct RestorePlan {
    pub incarnation: u64,
    pub backup: Name,
    /// Identifies the nodes, and which shards each restores.
    pub id: u64,
    /// The number of nodes.
    pub nodes: usize,
}

/// A record beside the backups. All its information is in its name.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Marker {
    /// `CLUSTER.archive-ID`: identifies a directory, so that nodes write to no other that has the same path.
    Archive { cluster: ClusterId, id: u64 },
    /// `CLUSTER.incarnation-N`: a restore may have used this incarnation.
    Reserved { cluster: ClusterId, incarnation: u64 },
    /// `BACKUP.restored-N`: the backup was restored completely, into this incarnation.
    Restored { backup: Name, incarnation: u64 },
    /// `BACKUP.plan_ID_NODES-N`: a restore onto several nodes has begun. With `_NODE` after `NODES`: the node with this
    /// number has finished.
    Planned { plan: RestorePlan, node: Option<usize> },
}

impl Marker {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let (rest, number) = text.rsplit_once('-')?;
        let incarnation = number.parse().ok()?;
        match rest.rsplit_once('.')? {
            (cluster, "archive") => Some(Self::Archive { cluster: parse_cluster(cluster)?, id: incarnation }),
            (cluster, "incarnation") => Some(Self::Reserved { cluster: parse_cluster(cluster)?, incarnation }),
            (backup, "restored") => Some(Self::Restored { backup: backup.parse().ok()?, incarnation }),
            (backup, fields) => {
                let mut fields = fields.strip_prefix("plan_")?.split('_');
                let id = u64::from_str_radix(fields.next()?, 16).ok()?;
                let nodes = fields.next()?.parse().ok()?;
                let plan = RestorePlan { incarnation, backup: backup.parse().ok()?, id, nodes };
                let node = fields.next().map(str::parse::<usize>).transpose().ok()?;
                let marker = Self::Planned { plan, node };
                (node < Some(nodes) && nodes > 0 && marker.to_string() == text).then_some(marker)
            }
        }
    }
}

impl fmt::Display for Marker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Archive { cluster, id } => write!(f, "{cluster}.archive-{id}"),
            Self::Reserved { cluster, incarnation } => write!(f, "{cluster}.incarnation-{incarnation}"),
            Self::Restored { backup, incarnation } => write!(f, "{backup}.restored-{incarnation}"),
            Self::Planned { plan: RestorePlan { incarnation, backup, id, nodes }, node } => {
                let node = node.map(|node| format!("_{node}")).unwrap_or_default();
                write!(f, "{backup}.plan_{id:016x}_{nodes}{node}-{incarnation}")
            }
        }
    }
}
