//! What remains only for stored data: the state files of releases 0.1.0 to 0.4.0. Such a file is one record, without a
//! preamble or a length. It names neither its cluster nor its nodes.

use super::record::Record;

/// The file's record, unless it is damaged.
pub(super) fn parse(bytes: &[u8]) -> Vec<Record> {
    Record::verify(bytes).into_iter().collect()
}

/// Such a record counts as being from the gateway's own cluster.
pub(super) fn lacks_nodes(record: &Record) -> bool {
    record.nodes.is_empty()
}
