//! Corruption and retirement flags shared by a replica's log store and state.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use kindred_core::mutant;

use crate::error::Error;

/// Whether a replica's data is corrupt, and whether its writes are blocked. Neither flag is ever cleared.
#[derive(Debug, Default)]
pub struct Health {
    /// The first sign of corruption, and whether it is [`Error::Diverged`].
    corruption: OnceLock<(String, bool)>,
    retired: AtomicBool,
}

impl Health {
    /// Marks the replica for a rebuild from its peers if `error` is corruption.
    pub fn record_error(&self, error: &Error) {
        if error.is_corruption() {
            self.corruption.get_or_init(|| (error.to_string(), matches!(error, Error::Diverged(_))));
        }
    }

    pub fn is_corrupt(&self) -> bool {
        self.corruption().is_some()
    }

    /// Why the replica must be rebuilt, if it must.
    pub fn corruption(&self) -> Option<&str> {
        self.corruption.get().map(|(cause, _)| cause.as_str())
    }

    pub(crate) fn is_diverged(&self) -> bool {
        self.corruption.get().is_some_and(|(_, is_diverged)| *is_diverged)
    }

    /// Blocks all further writes under this replica's id.
    pub fn retire(&self) {
        self.retired.store(true, Ordering::SeqCst);
    }

    /// Fails if the replica may no longer write. A corrupt one therefore cannot campaign or acknowledge entries.
    pub fn check(&self) -> Result<(), Error> {
        if let Some(cause) = self.corruption() {
            return Err(Error::Raft(format!("the replica awaits a rebuild: {cause}")));
        }
        if self.retired.load(Ordering::SeqCst) {
            return Err(Error::Raft("the replica is retired".into()));
        }
        Ok(())
    }
}

/// The error for a replica that no longer has the entry at `index`, although it once had it on disk.
pub(crate) fn log_went_backwards(index: u64) -> Result<(), Error> {
    mutant! { if crate::mutants::accepts_older_copy() { return Ok(()) } }
    Err(Error::Diverged(format!(
        "its log has gone backwards and lacks entry {index}, which it had stored; the data directory was restored from \
         an older copy, or the disk lost writes"
    )))
}
