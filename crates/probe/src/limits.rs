//! The probe's limits.

use std::time::Duration;

/// Longest settable time limit of a round, and the age at which any probe unlinks a leftover companion.
pub const ROUND_SECONDS_MAX: u64 = 60;
/// Longest settable interval between rounds.
pub const INTERVAL_SECONDS_MAX: u64 = 300;
/// Interval after a failed round, for each failure in a row, up to the usual interval.
pub const CONFIRMATION_INTERVAL: Duration = Duration::from_secs(15);
/// Time in which a failed or interrupted round tries to unlink its companion.
pub const CLEANUP_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest reuse of a login from an OAuth token endpoint.
pub const LOGIN_REUSE_SECONDS_MAX: u64 = 3_600;
/// Largest login token.
pub const LOGIN_BYTES_MAX: usize = 16 * 1024;
/// Largest response that the probe reads.
pub const RESPONSE_BYTES_MAX: usize = 1024 * 1024;
