//! Names and descriptions of this crate's metrics.

use metrics::{Unit, describe_counter};

pub const TLS_RELOADS: &str = "kindred_wire_tls_reloads_total";

/// Every metric of this crate: name, type, labels, help.
pub const ALL: &[(&str, &str, &str, &str)] = &[(
    TLS_RELOADS,
    "counter",
    "outcome: taken, refused",
    "Reloads of changed certificate, key or trust files, by whether they were accepted (taken) or rejected (refused)",
)];

/// Registers the descriptions with the metrics recorder.
pub fn describe() {
    for (name, _, _, help) in ALL {
        describe_counter!(*name, Unit::Count, *help);
    }
}
