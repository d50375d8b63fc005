//! The fixed bounds of admission control (docs/reference/limits.md).

use std::num::NonZeroU32;
use std::time::Duration;

/// Keys that each rate limit tracks. A full table drops the key that has used the least of its budget.
pub const RATE_KEYS_MAX: usize = 65_536;
/// Paid scans that a node remembers, so that their retries are free. Also tickets, if `open_tickets_max` is 0.
pub const PAID_ATTEMPTS_MAX: usize = 65_536;
/// Open tickets that one address prefix may have once three quarters of `open_tickets_max` are in use. A gateway's
/// calls without an address count as one prefix.
pub const RESERVE_TICKETS_PER_PREFIX: u32 = 8;
/// Wrong codes per minute, at one node, after which an account can type only the codes that were opened for it.
pub const WRONG_CODES_PER_MINUTE: u32 = 10;

/// New pairings that may wait at a node, and listings. Half of a connection's default number of streams.
pub const SHEDDABLE_QUEUED_MAX: usize = 512;
/// Steps of pairings in progress that may wait at a node, and renewals.
pub const PROTECTED_QUEUED_MAX: usize = 4_096;
/// How long a new pairing or a listing waits.
pub const SHEDDABLE_WAIT_MAX: Duration = Duration::from_secs(2);
/// How long a step of a pairing in progress or a renewal waits.
pub const PROTECTED_WAIT_MAX: Duration = Duration::from_secs(4);

/// Lowest adaptive limit on concurrent writes. The range is the same for one shard and for a node.
pub const CONCURRENCY_MIN: usize = 2;
/// Highest adaptive limit on concurrent writes.
pub const CONCURRENCY_MAX: usize = 2_048;
/// The adaptive limit before any latency is known.
pub const CONCURRENCY_INITIAL: usize = 32;
/// Concurrent writes per shard that pairings in progress may always use. A node allows twice as many.
pub const IN_PROGRESS_CONCURRENCY_MIN: usize = 32;
/// Concurrent renewals per shard.
pub const RENEWALS_MAX: usize = 256;
/// Concurrent listings per shard.
pub const LISTINGS_MAX: usize = 128;

/// Polls of low-priority calls and connections, per worker thread, before a node looks for urgent work again. Fewer
/// shorten a validation's wait, and more let calls share writes, signature checks and log entries.
pub const LOW_PRIORITY_POLLS_PER_THREAD: usize = 8;

/// App versions with a recent scan. Each has its own share of a queue.
pub const KNOWN_VERSIONS_MAX: usize = 32;
/// Once a queue holds this many app versions, further unknown ones are treated as one.
pub const QUEUE_VERSIONS_MAX: usize = 16;
/// Calls that were told to sign a new nonce and may skip the queue when they return.
pub const PASSES_MAX: usize = 4_096;
pub const PASS_TTL: Duration = Duration::from_secs(10);

/// Health snapshots that a node analyses per second for `Diagnose`. Each takes up to about 16 ms, and a call needs up
/// to four.
pub const DIAGNOSES_PER_SECOND: NonZeroU32 = NonZeroU32::new(20).unwrap();
pub const DIAGNOSES_BURST: NonZeroU32 = NonZeroU32::new(100).unwrap();

/// Refusals that a node delays at once. Further ones are sent immediately.
pub const DELAYED_REFUSALS_MAX: usize = 32_768;
/// The longest that a refusal is delayed, including its time in a queue. Clients time out after 10 s or more.
pub const REFUSAL_DELAY_MAX: Duration = Duration::from_secs(8);

/// How long a gateway obeys a node's credit without hearing it again.
pub const CREDIT_TTL: Duration = Duration::from_secs(5);
/// How long a gateway obeys a silent node's credit while it keeps refusing users.
pub const CREDIT_BUSY_TTL: Duration = Duration::from_secs(20);
/// Gateways among which a node divides its credit. Further ones get the same share.
pub const CREDIT_GATEWAYS_MAX: usize = 1_024;
/// Users whose place in line a gateway remembers. Further ones count as new at each call.
pub const LINE_PLACES_MAX: usize = 262_144;
/// How long a place in line is kept for a user who does not return. A hidden browser tab may sleep for a minute.
pub const LINE_PLACE_TTL: Duration = Duration::from_secs(120);
/// The longest retry delay of a user in line. The SDKs' jitter may double it.
pub const LINE_RETRY_MAX: Duration = Duration::from_secs(15);
/// New pairings that a gateway holds while they wait for credit. Half of the default calls in progress per address.
pub const LINE_HELD_MAX: usize = 128;
/// How long a gateway holds a new pairing that waits for credit.
pub const LINE_HOLD_MAX: Duration = Duration::from_secs(1);

const _: () = assert!(2 * LINE_RETRY_MAX.as_secs() < LINE_PLACE_TTL.as_secs());
const _: () = assert!(CONCURRENCY_MIN < CONCURRENCY_INITIAL && CONCURRENCY_INITIAL < CONCURRENCY_MAX);
const _: () = assert!(SHEDDABLE_WAIT_MAX.as_millis() < PROTECTED_WAIT_MAX.as_millis());
