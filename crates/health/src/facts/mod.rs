//! What processes know to be wrong, without any user.
//!
//! Each node, gateway and probe writes a [`Log`]. Nodes keep copies of all logs in a [`Table`], and derive the same
//! fault records from them. A record is never stored, so a log that arrives late can still correct it.

mod kind;
mod log;
mod records;
mod table;
#[cfg(test)]
mod tests;

pub use kind::FactKind;
pub use log::Log;
pub use table::Table;

use crate::steps::Journey;

/// Something that is wrong now.
#[derive(Clone, Debug)]
pub struct Fact {
    pub kind: FactKind,
    pub subject: String,
    /// A clause, such as the error.
    pub detail: String,
    pub journeys: Vec<Journey>,
    /// Those of the affected users; empty for any.
    pub regions: Vec<String>,
    /// It affects all users if it holds for this many subjects at once, such as for every gateway. 0 for never.
    pub total_at: u32,
    /// How long it had lasted when the process learned of it.
    pub lasted_ms: u64,
}

impl Fact {
    pub fn new(kind: FactKind, subject: &str, detail: &str) -> Self {
        Self {
            kind,
            subject: subject.to_owned(),
            detail: detail.to_owned(),
            journeys: kind.journeys().to_vec(),
            regions: Vec::new(),
            total_at: 0,
            lasted_ms: 0,
        }
    }
}
