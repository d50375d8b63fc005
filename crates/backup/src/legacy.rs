//! What remains only for backups of releases 0.3.0 and 0.4.0. They have a summary of each shard, [`PartKind::Index`],
//! which no restore reads. Their manifests list it, and it is copied and deleted with its backup.

use crate::name::PartKind;

/// The kinds in a manifest's table, in the order of the byte that stands for them.
pub(crate) const LISTED_KINDS: [PartKind; 2] = [PartKind::Records, PartKind::Index];
