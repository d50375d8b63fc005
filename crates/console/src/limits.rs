//! The console's limits.

use std::time::Duration;

/// Open browser connections. A further one replaces the oldest that has not shown the token.
pub(crate) const CONNECTIONS_MAX: usize = 64;
/// The memory of the connections that have not shown the token.
pub(crate) const STRANGER_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Request line and headers. A browser also sends the cookies of every other program on the same host name.
pub(crate) const HEADER_BYTES_MAX: usize = 32 * 1024;
/// The query string. It fits a QR payload that was pasted with some text around it.
pub(crate) const QUERY_BYTES_MAX: usize = 8 * 1024;
/// Rows of a table, or bars of a chart.
pub(crate) const ROWS_MAX: usize = 256;
/// Reasons that are named for one step.
pub(crate) const REASONS_MAX: usize = 3;
/// Dimensions that the health page offers, and that the report has a table for.
pub(crate) const DIMENSIONS_MAX: usize = 32;

pub(crate) const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node may take before the next one is asked as well.
pub(crate) const HEDGE_DELAY: Duration = Duration::from_secs(1);
/// Time for one section's data, over all nodes. It exceeds the time that a node itself waits for a leader.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(12);
/// A connection serves one request, and this bounds it from accept to the last byte.
pub(crate) const CONNECTION_TIMEOUT: Duration = Duration::from_secs(30);

const _: () = assert!(QUERY_BYTES_MAX < HEADER_BYTES_MAX);
const _: () = assert!(HEADER_TIMEOUT.as_secs() + READ_TIMEOUT.as_secs() < CONNECTION_TIMEOUT.as_secs());

/// Most accounts that one search shows.
pub(crate) const SEARCH_MATCHES_MAX: usize = 50;
/// Most pages of 1,024 accounts that one search reads.
pub(crate) const SEARCH_PAGES_MAX: usize = 200;
