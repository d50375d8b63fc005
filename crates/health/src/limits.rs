//! The limits of pairing health. docs/reference/limits.md lists them.

/// Resolution of windows up to [`SHORT_WINDOW_SECONDS_MAX`], and the shortest window.
pub const SHORT_INTERVAL_SECONDS: u32 = 10;
pub const SHORT_WINDOW_SECONDS_MAX: u32 = 300;
/// Resolution of longer windows.
pub const LONG_INTERVAL_SECONDS: u32 = 60;
/// Longest window of pairing health.
pub const WINDOW_SECONDS_MAX: u32 = 3_600;
pub const WINDOW_SECONDS_DEFAULT: u32 = 300;

/// Segments that one node counts by name at a time. The rest are counted as `other`.
pub const SEGMENTS_TRACKED_MAX: usize = 256;
/// Named segments in a snapshot, which spans many intervals and nodes.
pub const SNAPSHOT_SEGMENTS_MAX: usize = 512;
/// Length of a platform or app version.
pub const LABEL_BYTES_MAX: usize = 64;

/// Time without progress after which a retryable error counts as a failure. It outlasts an election.
pub const RETRY_GRACE_MS: u64 = 10_000;
/// Retryable errors that wait for their grace period on one node. Beyond that, the oldest are counted early.
pub const GRACE_ERRORS_MAX: usize = 32_768;
/// Time in which a device counts as failed at most once.
pub const REPEAT_MS: u64 = 1_000 * WINDOW_SECONDS_DEFAULT as u64;
/// Keys in one set of recent attempts. Beyond that, the oldest are forgotten early.
pub const RECENT_KEYS_MAX: usize = 65_536;

const _: () = assert!(SEGMENTS_TRACKED_MAX <= SNAPSHOT_SEGMENTS_MAX && RETRY_GRACE_MS < REPEAT_MS);
