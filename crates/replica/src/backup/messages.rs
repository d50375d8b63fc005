//! The steps that a backup runs on one replica, and their results. They are also the payloads of `KIND_BACKUP` frames.

use bytes::{Bytes, BytesMut};

use crate::base::codec::{Compact, Malformed, compact_struct};

/// A step for the frame's shard, in the caller's session with this id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Request {
    pub(crate) session: u64,
    pub(crate) step: Step,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Starts to collect the accounts that the shard releases. Opens the session if it is new.
    Watch,
    /// Catches up and takes a snapshot. Returns [`Reply::Frozen`].
    Freeze(CatchUp),
    /// Catches up again. Returns [`Reply::Released`].
    LaterReleases(CatchUp),
    /// Returns the snapshot's page with this number, from 0. Only the latest page can be requested again.
    Page(u64),
    /// Postpones the session's idle timeout.
    KeepAlive,
    /// Ends the session, unless it is shared.
    Close,
    /// Lets any node read the session's snapshots, for as long as it takes.
    Share,
    /// Ends a shared session.
    Release,
}

/// Waits up to `wait_ms` until the replica has applied the entry at `log_index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct CatchUp {
    pub(crate) log_index: u64,
    pub(crate) wait_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Done,
    Frozen(Summary),
    /// The slots of the accounts that have left the shard since it was frozen.
    Released(Vec<u16>),
    Page(Page),
}

/// What the cut needs to know about a snapshot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Summary {
    /// The term and index of the last applied entry.
    pub(crate) term: u64,
    pub(crate) index: u64,
    /// The stored shard map and node registry, if the shard has them.
    pub(crate) map: Option<Bytes>,
    pub(crate) registry: Option<Bytes>,
    /// The slots of the accounts that left the shard between the watch and the snapshot.
    pub(crate) released_from: Vec<u16>,
}

/// Consecutive records, without the key prefix. A shard is complete only after a page that says so.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Page {
    pub(crate) records: Vec<PageRecord>,
    pub(crate) is_last: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct PageRecord {
    pub(crate) key: Bytes,
    pub(crate) value: Bytes,
}

compact_struct!(Request: session, step);
compact_struct!(CatchUp: log_index, wait_ms);
compact_struct!(Summary: term, index, map, registry, released_from);
compact_struct!(Page: records, is_last);
compact_struct!(PageRecord: key, value);

fn write_variant(tag: u8, value: &impl Compact, out: &mut BytesMut) {
    tag.write_to(out);
    value.write_to(out);
}

impl Compact for Step {
    fn write_to(&self, out: &mut BytesMut) {
        match self {
            Self::Watch => 0_u8.write_to(out),
            Self::Freeze(catch_up) => write_variant(1, catch_up, out),
            Self::LaterReleases(catch_up) => write_variant(2, catch_up, out),
            Self::Page(number) => write_variant(3, number, out),
            Self::KeepAlive => 4_u8.write_to(out),
            Self::Close => 5_u8.write_to(out),
            Self::Share => 6_u8.write_to(out),
            Self::Release => 7_u8.write_to(out),
        }
    }
    fn read_from(input: &mut Bytes) -> Result<Self, Malformed> {
        Ok(match u8::read_from(input)? {
            0 => Self::Watch,
            1 => Self::Freeze(Compact::read_from(input)?),
            2 => Self::LaterReleases(Compact::read_from(input)?),
            3 => Self::Page(Compact::read_from(input)?),
            4 => Self::KeepAlive,
            5 => Self::Close,
            6 => Self::Share,
            7 => Self::Release,
            _ => return Err(Malformed("backup step")),
        })
    }
}

impl Compact for Reply {
    fn write_to(&self, out: &mut BytesMut) {
        match self {
            Self::Done => 0_u8.write_to(out),
            Self::Frozen(summary) => write_variant(1, summary, out),
            Self::Released(slots) => write_variant(2, slots, out),
            Self::Page(page) => write_variant(3, page, out),
        }
    }
    fn read_from(input: &mut Bytes) -> Result<Self, Malformed> {
        Ok(match u8::read_from(input)? {
            0 => Self::Done,
            1 => Self::Frozen(Compact::read_from(input)?),
            2 => Self::Released(Compact::read_from(input)?),
            3 => Self::Page(Compact::read_from(input)?),
            _ => return Err(Malformed("backup reply")),
        })
    }
}
