//! Metric names and descriptions.

use kindred_frontend::metrics as frontend;
use kindred_wire::reason::Reason;
use metrics::{Label, Unit, counter, describe_counter, describe_gauge, gauge, histogram};

pub const CONNECTIONS: &str = "kindred_node_connections";
pub const CONNECTIONS_REFUSED: &str = "kindred_node_connections_refused_total";
pub const CONNECTIONS_AGED: &str = "kindred_node_connections_aged_total";
pub const READY: &str = "kindred_node_ready";
pub const AVAILABLE: &str = "kindred_node_available";
pub const LOG_SYNCS: &str = "kindred_node_log_syncs_total";
pub const LOG_BATCHES: &str = "kindred_node_log_batches_total";
pub const LOG_BYTES: &str = "kindred_node_log_bytes_total";

const LISTENERS: &str = "listener: gateway, node";

/// Every metric of this crate: name, type, labels, help.
pub const ALL: &[(&str, &str, &str, &str)] = &[
    (CONNECTIONS, "gauge", LISTENERS, "Open connections"),
    (
        CONNECTIONS_REFUSED,
        "counter",
        "listener: gateway, node; why: full, handshake, late",
        "Connections refused: limit reached (full), handshake failed (handshake) or timed out (late)",
    ),
    (CONNECTIONS_AGED, "counter", LISTENERS, "Connections closed on reaching their maximum age"),
    (READY, "gauge", "", "1 while the node is ready"),
    (AVAILABLE, "gauge", "", "1 while the node should get traffic, even if a shard has no quorum"),
    (LOG_SYNCS, "counter", "", "Synced writes by the log writer"),
    (LOG_BATCHES, "counter", "", "Batches in synced writes, over all shards"),
    (LOG_BYTES, "counter", "", "Key and value bytes in synced writes"),
];

pub fn describe() {
    for (name, kind, labels, help) in ALL {
        let unit = if *name == LOG_BYTES { Unit::Bytes } else { Unit::Count };
        match *kind {
            "counter" => describe_counter!(*name, unit, *help),
            _ => describe_gauge!(*name, unit, *help),
        }
        // Alerts on an increase need an initial zero sample.
        if *kind == "counter" && labels.is_empty() {
            ::metrics::counter!(*name).increment(0);
        }
    }
}

/// Creates the other series that alerts read, at zero. Prometheus cannot see the increase that creates a series.
pub(crate) fn create_alert_series(region: &str) {
    for reason in [Reason::ShardUnavailable, Reason::OutcomeUnknown, Reason::DiskFull, Reason::Overloaded] {
        counter!(frontend::REFUSALS, "reason" => reason.name()).increment(0);
    }
    for listener in ["gateway", "node"] {
        counter!(CONNECTIONS_REFUSED, "listener" => listener, "why" => "full").increment(0);
    }
    counter!(frontend::ROLLOUT_STEPS, "action" => "rollback").increment(0);
    // Alerts sum over all segments, so one is enough.
    let in_segment = |first: &[(&'static str, &str)]| -> Vec<Label> {
        let segment = [("region", region), ("platform", "other"), ("cohort", "none")];
        first.iter().chain(&segment).map(|(key, value)| Label::new(*key, (*value).to_owned())).collect()
    };
    counter!(frontend::PAIRING_STEPS, in_segment(&[("step", "linked")])).increment(0);
    let failure = [("stage", "link"), ("reason", Reason::ShardUnavailable.name())];
    counter!(frontend::PAIRING_FAILURES, in_segment(&failure)).increment(0);
    let unfinished = [("stage", "approve"), ("reason", Reason::TicketExpired.name())];
    counter!(frontend::PAIRING_UNFINISHED, in_segment(&unfinished)).increment(0);
    gauge!(frontend::BACKUP_TIMESTAMP).increment(0.0);
    let _ = histogram!(frontend::CALL_SECONDS, "method" => "kindred.session.v1.Session/Validate", "role" => "gateway");
    let _ = histogram!(kindred_replica::metrics::PROPOSAL_SECONDS);
}
