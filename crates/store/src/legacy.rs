//! What remains only for data that earlier releases stored. Replicas compare checksums of the encoded records, so a
//! record is written in the layout that its release gave it.
//!
//! The flags of a log entry are plain fields here. [`kindred_core::legacy`] says what they select.

use kindred_core::cluster::version::ClusterVersion;
use kindred_core::model::Ticket;

/// A registry at cluster version 1 records neither that version nor settings.
pub(crate) fn records_format(version: ClusterVersion) -> bool {
    version > ClusterVersion::INITIAL
}

/// A ticket from an entry that was not compact has its receipt written out field by field.
pub(crate) fn packs_receipt(ticket: &Ticket) -> bool {
    ticket.is_compact()
}
