//! The limits of pairing health. docs/reference/limits.md lists them.

/// Resolution of windows up to [`SHORT_WINDOW_SECONDS_MAX`], and the shortest window.
pub const SHORT_INTERVAL_SECONDS: u32 = 10;
pub const SHORT_WINDOW_SECONDS_MAX: u32 = 300;
/// Resolution of longer windows.
pub const LONG_INTERVAL_SECONDS: u32 = 60;
/// Longest sliding window of pairing health.
pub const WINDOW_SECONDS_MAX: u32 = 3_600;
pub const WINDOW_SECONDS_DEFAULT: u32 = 300;
/// The windows from which the present is judged, shortest first.
pub const RECENT_WINDOWS: [u32; 4] = [SHORT_INTERVAL_SECONDS, 60, WINDOW_SECONDS_DEFAULT, 900];

/// Anomalies, and operator actions, in a snapshot. Later ones are dropped.
pub const SNAPSHOT_EVENTS_MAX: usize = 1_024;
/// Accounts that are tracked for each count, and as many addresses.
pub const SOURCES_MAX: usize = 16;
/// Groups of users that one node counts with all their labels in one interval. Further ones keep only their segment.
/// Calls that anyone can make have as many groups again.
pub const DETAILED_GROUPS_MAX: usize = 128;
/// Groups of users that one node counts by name in one interval. Further app versions are counted as `other`.
pub const GROUPS_MAX: usize = 512;
/// Groups of users with all their labels in a snapshot, and as many with only their segment.
pub const SNAPSHOT_GROUPS_MAX: usize = 1_024;
/// Affected users who are counted exactly. A larger number is an estimate, with a standard error of 4%.
pub const USER_HASHES_MAX: usize = 512;
/// Sample tickets of a fault.
pub const SAMPLE_TICKETS_MAX: usize = 3;
/// Faults that can be open at once.
pub const OPEN_FAULTS_MAX: usize = 16;
/// Anomalies in the record of one fault.
pub const SYMPTOMS_MAX: usize = 6;
/// Length of a platform, an app version or the value of another label.
pub const LABEL_BYTES_MAX: usize = 64;

/// Time for which a fact must last to become a fault. It outlasts an election.
pub const FACT_HOLD_MS: u64 = 5_000;
/// Time for which a fault is recovering after its fact has cleared.
pub const FACT_RECOVERING_MS: u64 = 30_000;
/// One process's log of facts. Beyond that, its oldest entries are dropped.
pub const FACT_LOG_BYTES_MAX: usize = 12 << 10;
/// All logs of facts on one node. Beyond that, those of the gateways that have been silent longest are dropped.
pub const FACT_TABLE_BYTES_MAX: usize = 1 << 20;
/// Successes in 15 minutes with which a journey counts as working.
pub const SUCCESSES_MIN: u64 = 10;

/// Time after a scan within which the owner's answer counts as a success.
pub const ANSWER_DEADLINE_MS: u64 = 45_000;
/// Time within which a history handoff must complete to count as a success.
pub const HISTORY_DEADLINE_MS: u64 = 600_000;
/// Time after which a silent handoff has stalled, unless its app chooses another.
pub const STALL_MS: u64 = 120_000;
/// Time within which linking a device with the same platform and name counts as a repeated link.
pub const RELINK_MS: u64 = 86_400_000;
/// Time for which an inferred fault must stay undetected before it ends, unless users succeed again.
pub const FAULT_QUIET_MS: u64 = 120_000;

/// Time without progress after which a retryable error counts as a failure. It outlasts an election.
pub const RETRY_GRACE_MS: u64 = 10_000;
/// Time in which a device counts as failed at most once.
pub const REPEAT_MS: u64 = 1_000 * WINDOW_SECONDS_DEFAULT as u64;
/// Recent scans, refused attempts and open handoffs that one node follows, of each kind.
pub const FOLLOWED_MAX: usize = 65_536;

/// Retention of health history.
pub const HISTORY_KEPT_SECONDS: u32 = 8 * 86_400;
/// Age up to which health history has a resolution of one minute.
pub const HISTORY_DETAILED_SECONDS: u32 = 7_200;
/// Resolution of older health history. Its charts keep their minutes.
pub const HISTORY_INTERVAL_SECONDS: u32 = 900;
/// Largest record of health history. The quietest app versions are counted as `other` until it fits.
pub const RECORD_BYTES_MAX: usize = 32 << 10;
/// Other nodes that keep a copy of a node's health history.
pub const HISTORY_COPIES: usize = 2;
/// Most health history on one node, including copies, in memory and on disk.
pub const HISTORY_BYTES_MAX: usize = 96 << 20;

const RECORDS_MAX: u32 = HISTORY_KEPT_SECONDS / HISTORY_INTERVAL_SECONDS
    + (HISTORY_DETAILED_SECONDS + HISTORY_INTERVAL_SECONDS) / LONG_INTERVAL_SECONDS;
const _: () = assert!((1 + HISTORY_COPIES) * RECORDS_MAX as usize * RECORD_BYTES_MAX <= HISTORY_BYTES_MAX);

const _: () = assert!(RETRY_GRACE_MS < REPEAT_MS);
