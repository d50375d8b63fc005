//! The manifest of a per-shard backup. Its first message is the table of parts, and the caller defines the others.
//!
//! ```text
//!   table = rows, ascending by shard and kind
//!   row   = shard (4) ‖ kind (1: 0 for records, 1 for the index) ‖ size of the file (8) ‖ its last tag (32)
//! ```
//!
//! **Invariant:** the manifest is written after all its parts, and parts without one are not a backup.

use bytes::Bytes;

use crate::{Error, Name, PartKind, PartName};

/// One row of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Part {
    pub name: PartName,
    pub bytes: u64,
    pub checksum: [u8; 32],
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Manifest {
    pub name: Name,
    /// Ordered by name.
    pub parts: Vec<Part>,
    pub messages: Vec<Bytes>,
}

impl Manifest {
    pub fn part(&self, shard: u32, kind: PartKind) -> Result<&Part, Error> {
        let name = PartName { backup: self.name, shard, kind };
        let found = self.parts.iter().find(|part| part.name == name);
        found.ok_or_else(|| Error::Damaged(format!("its manifest does not list {name}; use another backup")))
    }

    pub fn encode_table(&self) -> Vec<u8> {
        let row = |Part { name, bytes, checksum }: &Part| {
            let kind = u8::from(name.kind == PartKind::Index);
            [&name.shard.to_be_bytes()[..], &[kind], &bytes.to_be_bytes(), checksum].concat()
        };
        self.parts.iter().flat_map(row).collect()
    }

    pub fn parse_table(backup: Name, mut table: &[u8]) -> Result<Vec<Part>, Error> {
        let mut parts = Vec::<Part>::new();
        while !table.is_empty() {
            let row = parse_row(backup, &mut table).filter(|row| parts.last().is_none_or(|last| last.name < row.name));
            parts.push(row.ok_or_else(|| Error::damaged("its table of parts is invalid"))?);
        }
        Ok(parts)
    }
}

fn parse_row(backup: Name, table: &mut &[u8]) -> Option<Part> {
    let (shard, rest) = table.split_first_chunk()?;
    let (kind, rest) = rest.split_first()?;
    let (bytes, rest) = rest.split_first_chunk()?;
    let (checksum, rest) = rest.split_first_chunk()?;
    *table = rest;
    let kind = *crate::legacy::LISTED_KINDS.get(usize::from(*kind))?;
    let name = PartName { backup, shard: u32::from_be_bytes(*shard), kind };
    Some(Part { name, bytes: u64::from_be_bytes(*bytes), checksum: *checksum })
}
