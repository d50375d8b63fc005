//! What remains only for data that earlier releases stored.
//!
//! A ticket from before cluster version 4 may have no terms ([`kindred_core::legacy`]), so `pairing`, `status` and
//! `health` read them as an `Option`.

use kindred_wire::status::{Failure, WHY};

use crate::request::reply::invalid;

/// An unfinished export of an earlier release went shard by shard, so its cursor cannot continue one in id order.
pub(crate) fn refuse_cursor_in(shard: u32) -> Result<(), Failure> {
    match shard {
        0 => Ok(()),
        _ => Err(invalid("after").with(WHY, "the cursor is from an earlier release; start a new export")),
    }
}
