//! Names and descriptions of this crate's metrics.

use metrics::{Unit, describe_counter, describe_histogram};

pub const LINK_SECONDS: &str = "kindred_frontend_link_seconds";
pub const CALL_SECONDS: &str = "kindred_frontend_call_seconds";
pub const REFUSALS: &str = "kindred_frontend_refusals_total";
pub const UNLINKS_HELD: &str = "kindred_frontend_unlinks_held_total";

/// Every metric of this crate: name, type, labels, help.
pub const ALL: &[(&str, &str, &str, &str)] = &[
    (LINK_SECONDS, "histogram", "", "Latency of ApproveTicket, from arrival to receipt"),
    (
        CALL_SECONDS,
        "histogram",
        "method: as in the method table, role: node, gateway, operator",
        "Time from the arrival of an authorized call to the start of its response",
    ),
    (REFUSALS, "counter", "reason: as in kindred.error.v1, or none", "Non-OK responses, by reason"),
    (UNLINKS_HELD, "counter", "", "Unlinks turned into suspensions because the account's home region was unreachable"),
];

/// Registers the descriptions with the metrics recorder.
pub fn describe() {
    for (name, kind, labels, help) in ALL {
        match *kind {
            "counter" => describe_counter!(*name, Unit::Count, *help),
            _ => describe_histogram!(*name, Unit::Seconds, *help),
        }
        // Export an initial zero, so that alerts detect the first increase.
        if *kind == "counter" && labels.is_empty() {
            ::metrics::counter!(*name).increment(0);
        }
    }
}

pub(crate) fn seconds(ms: u64) -> f64 {
    f64::from(u32::try_from(ms).unwrap_or(u32::MAX)) / 1_000.0
}
