//! Bounds of policies, rollouts and incidents. They also bound the size of the registry record.

/// The shortest ticket lifetime that a policy may set.
pub const TICKET_TTL_MS_MIN: u64 = 1_000;
/// Platforms in a policy's minimum versions; also regions or platforms in a stage, and a plan's expected reasons.
pub const LIST_ITEMS_MAX: usize = 16;
/// Most stages of a rollout.
pub const STAGES_MAX: usize = 10;
/// The largest share of a stage that gets the new policy. The rest is the guardrail's control.
pub const PERCENT_MAX: u32 = 95;
/// Shortest bake time of a stage.
pub const BAKE_MS_MIN: u64 = 1_000;
/// Longest bake time of a stage.
pub const BAKE_MS_MAX: u64 = 30 * 24 * 3_600_000;
/// Highest `min_attempts` that a rollout's plan may set.
pub const MIN_ATTEMPTS_MAX: u64 = 1_000_000_000;
/// Rollouts kept in the history.
pub const ROLLOUTS_KEPT: usize = 8;
/// Events kept per rollout: the first and the latest ones.
pub const EVENTS_KEPT: usize = 32;
/// Closed incidents kept in the history.
pub const CLOSED_INCIDENTS_KEPT: usize = 16;
/// Most open incidents. At most one is open for the cluster and one for each region.
pub const OPEN_INCIDENTS_MAX: usize = 32;
/// Updates kept per incident: the latest ones.
pub const INCIDENT_UPDATES_KEPT: usize = 16;
/// Longest note or incident message.
pub const TEXT_BYTES_MAX: usize = 256;
/// New tickets that a node admits per second during an incident, unless the operator sets a rate.
pub const INCIDENT_TICKETS_PER_SECOND_DEFAULT: u32 = 50;
/// Most new tickets per second that an incident can admit.
pub const INCIDENT_TICKETS_PER_SECOND_MAX: u32 = 100_000;
/// Policy versions and incident ids that a disaster recovery skips, because lost writes may have used them.
pub const IDS_SKIPPED_BY_DISASTER_RECOVERY: u64 = 1_000;

// An unattended rollout keeps all its events.
const _: () = assert!(EVENTS_KEPT > STAGES_MAX + 3 && STAGES_MAX <= u8::MAX as usize);
