//! Names and descriptions of this crate's metrics.

use kindred_wire::caller::Role;
use metrics::{Histogram, Unit, describe_counter, describe_gauge, describe_histogram};

pub const LINK_SECONDS: &str = "kindred_frontend_link_seconds";
pub const CALL_SECONDS: &str = "kindred_frontend_call_seconds";
pub const REFUSALS: &str = "kindred_frontend_refusals_total";
pub const UNLINKS_HELD: &str = "kindred_frontend_unlinks_held_total";
pub const POLICY_VERSION: &str = "kindred_frontend_policy_version";
pub const ROLLOUT_PERCENT: &str = "kindred_frontend_rollout_percent";
pub const ROLLOUT_ABORTED: &str = "kindred_frontend_rollout_aborted";
pub const ROLLOUT_STEPS: &str = "kindred_frontend_rollout_steps_total";
pub const INCIDENTS_OPEN: &str = "kindred_frontend_incidents_open";
pub const PAIRING_STEPS: &str = "kindred_frontend_pairing_steps_total";
pub const PAIRING_FAILURES: &str = "kindred_frontend_pairing_failures_total";
pub const PAIRING_UNFINISHED: &str = "kindred_frontend_pairing_unfinished_total";
pub const ANOMALIES: &str = "kindred_frontend_anomalies";
pub const FACTS: &str = "kindred_frontend_facts";
pub const FAULTS: &str = "kindred_frontend_faults";
pub const SUCCESS_RATIO: &str = "kindred_frontend_success_ratio";
pub const GATEWAYS: &str = "kindred_frontend_gateways";
pub const CLOCK_SPREAD: &str = "kindred_frontend_clock_spread_seconds";
pub const PAIRING_DECLINED: &str = "kindred_frontend_pairing_declined_total";
pub const PAIRING_STAGE_SECONDS: &str = "kindred_frontend_pairing_stage_seconds";
pub const SIGN_OUTS: &str = "kindred_frontend_sign_outs_total";
pub const ADMISSION_REFUSALS: &str = "kindred_frontend_admission_refusals_total";
pub const ADMISSION_WAIT_SECONDS: &str = "kindred_frontend_admission_wait_seconds";
pub const ADMISSION_LIMIT: &str = "kindred_frontend_admission_limit";
pub const ADMISSION_QUEUED: &str = "kindred_frontend_admission_queued";
pub const ADMISSION_CREDIT: &str = "kindred_frontend_admission_credit";
pub const OPEN_TICKETS: &str = "kindred_frontend_open_tickets";
pub const WATCHED_SHARDS: &str = "kindred_frontend_watched_shards";
pub const BACKUP_TIMESTAMP: &str = "kindred_frontend_backup_timestamp_seconds";
pub const WEBHOOK_DELIVERIES: &str = "kindred_frontend_webhook_deliveries_total";
pub const WEBHOOK_LAG: &str = "kindred_frontend_webhook_lag_seconds";
pub const WEBHOOK_REFUSED: &str = "kindred_frontend_webhook_refused_events";

/// Every metric of this crate: name, type, labels, help.
pub const ALL: &[(&str, &str, &str, &str)] = &[
    (LINK_SECONDS, "histogram", "", "Latency of ApproveTicket, from arrival to receipt"),
    (
        CALL_SECONDS,
        "histogram",
        "method: as in the method table, role: node, gateway, operator",
        "Time from the arrival of an authorized call or multiplexed watch to the start of its response",
    ),
    (
        REFUSALS,
        "counter",
        "reason: as in kindred.error.v1, or none",
        "Non-OK responses by reason, including those that gateways gave for lack of credit",
    ),
    (UNLINKS_HELD, "counter", "", "Unlinks turned into suspensions because the account's home region was unreachable"),
    (POLICY_VERSION, "gauge", "", "Version of the active linking policy"),
    (ROLLOUT_PERCENT, "gauge", "", "Share of the current rollout stage that gets the new policy; 0 without a rollout"),
    (ROLLOUT_ABORTED, "gauge", "", "1 if the guardrail rolled back the latest rollout"),
    (ROLLOUT_STEPS, "counter", "action: advance, rollback", "Automatic rollout steps that this node proposed"),
    (INCIDENTS_OPEN, "gauge", "", "Open incidents in the cluster"),
    (
        PAIRING_STEPS,
        "counter",
        "step: opened, scanned, approved, linked, history_begun, history_complete; region; platform; cohort",
        "Pairings that reached each step of the funnel",
    ),
    (
        PAIRING_FAILURES,
        "counter",
        "stage; reason; region; platform; cohort",
        "Failed attempts to link, and handoffs that stalled or failed",
    ),
    (
        PAIRING_UNFINISHED,
        "counter",
        "stage: approve, history; reason; region; platform; cohort",
        "Scans that got no answer in time, and links whose handoff did not begin",
    ),
    (
        SUCCESS_RATIO,
        "gauge",
        "journey: linking, loading_history, signing_in, staying_connected",
        "Share of the last 5 minutes' users who succeeded in time, or NaN; two nodes report it, so take the maximum",
    ),
    (
        FAULTS,
        "gauge",
        "severity: notice, warning, critical, outage",
        "Active faults; two nodes report it, so take the maximum",
    ),
    (
        FACTS,
        "gauge",
        "kind: as in the list of facts; critical: true, false",
        "Active faults whose cause a process knows; two nodes report it, so take the maximum",
    ),
    (
        ANOMALIES,
        "gauge",
        "outcome: link_failed, scan_unfinished, denied, handoff_not_begun, handoff_stalled, handoff_failed, \
         handoff_skipped, signed_out, renewal_refused, other",
        "Active critical faults that are inferred from this outcome; two nodes report it, so take the maximum",
    ),
    (GATEWAYS, "gauge", "state: live, missing, differing", "Public gateways; two nodes report it, so take the maximum"),
    (CLOCK_SPREAD, "gauge", "", "Largest offset between two nodes' clocks; two nodes report it, so take the maximum"),
    (PAIRING_DECLINED, "counter", "stage; reason", "Attempts that the user or the account ended"),
    (
        PAIRING_STAGE_SECONDS,
        "histogram",
        "stage: open, scan, approve, link, history",
        "Duration of each stage of a pairing",
    ),
    (
        SIGN_OUTS,
        "counter",
        "reason: as in kindred.session.v1.EndReason, or SESSION_EXPIRED",
        "Sessions that ended, by reason",
    ),
    (
        ADMISSION_REFUSALS,
        "counter",
        "scope: account, device, address, gateway, tickets, incident, shard, node; \
         priority: renew, in_progress, new_pairing, listing",
        "Calls that admission control refused",
    ),
    (
        ADMISSION_WAIT_SECONDS,
        "histogram",
        "priority: unlink, renew, in_progress, new_pairing, listing",
        "Time that an admitted call spent in a queue",
    ),
    (ADMISSION_LIMIT, "gauge", "", "The node's adaptive limit on concurrent writes"),
    (ADMISSION_QUEUED, "gauge", "", "Calls that wait for admission"),
    (ADMISSION_CREDIT, "gauge", "", "New pairings per second that the node last granted a gateway; 0 for no limit"),
    (OPEN_TICKETS, "gauge", "", "Tickets that counted against open_tickets_max at the latest OpenTicket"),
    (
        WATCHED_SHARDS,
        "gauge",
        "state: confirmed, lagging, unavailable",
        "Shards that this node watches. Watches poll the leader of a lagging shard, and fail on an unavailable one",
    ),
    (
        BACKUP_TIMESTAMP,
        "gauge",
        "",
        "Unix time of the last stored backup that was reported to this node; 0 if none since it started",
    ),
    (
        WEBHOOK_DELIVERIES,
        "counter",
        "webhook: as configured; outcome: delivered, failed, gap",
        "Attempts to deliver a webhook, and gaps found in an endpoint's events",
    ),
    (
        WEBHOOK_LAG,
        "gauge",
        "webhook: as configured",
        "Age of the oldest undelivered event that is not set aside; 0 unless this node leads the metadata shard",
    ),
    (
        WEBHOOK_REFUSED,
        "gauge",
        "webhook: as configured",
        "Events that are set aside; 0 unless this node leads the metadata shard",
    ),
];

/// Registers the descriptions with the metrics recorder.
pub fn describe() {
    for (name, kind, labels, help) in ALL {
        match *kind {
            "counter" => describe_counter!(*name, Unit::Count, *help),
            "gauge" => describe_gauge!(*name, Unit::Count, *help),
            _ => describe_histogram!(*name, Unit::Seconds, *help),
        }
        // Export an initial zero, so that alerts detect the first increase.
        if *kind == "counter" && labels.is_empty() {
            ::metrics::counter!(*name).increment(0);
        }
    }
}

pub(crate) fn call_seconds(method: &'static str, role: Role) -> Histogram {
    ::metrics::histogram!(CALL_SECONDS, "method" => method, "role" => role.name())
}

pub(crate) fn seconds(ms: u64) -> f64 {
    f64::from(u32::try_from(ms).unwrap_or(u32::MAX)) / 1_000.0
}
