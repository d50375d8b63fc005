//! Names and descriptions of this crate's metrics.

use metrics::{Unit, describe_counter, describe_gauge};

/// Counter of attempts to reload the TLS files.
pub const TLS_RELOADS: &str = "kindred_wire_tls_reloads_total";
/// Gauge of a certificate's expiry, in seconds since the Unix epoch.
pub const TLS_EXPIRY: &str = "kindred_wire_tls_certificate_expiry_timestamp_seconds";
/// Gauge that is 1 while a certificate is close to its expiry.
pub const TLS_EXPIRING: &str = "kindred_wire_tls_certificate_expiring";
/// Like [`TLS_EXPIRY`], for the certificate that devices or backends see.
pub const LISTENER_EXPIRY: &str = "kindred_wire_tls_listener_certificate_expiry_timestamp_seconds";
/// Gauge that is 1 once that certificate is close to its expiry.
pub const LISTENER_EXPIRING: &str = "kindred_wire_tls_listener_certificate_expiring";
/// Counter of failures to accept a connection.
pub const ACCEPT_ERRORS: &str = "kindred_wire_accept_errors_total";

/// Every metric of this crate: name, type, labels, help.
pub const ALL: &[(&str, &str, &str, &str)] = &[
    (
        TLS_RELOADS,
        "counter",
        "outcome: taken, refused",
        "Reloads of changed certificate, key or trust files, by whether they were accepted (taken) or rejected \
         (refused)",
    ),
    (TLS_EXPIRY, "gauge", "", "Unix time at which the certificate in use, an intermediate or its CA first expires"),
    (TLS_EXPIRING, "gauge", "", "1 in the last fifth of one of those certificates' lifetime, at most 30 days"),
    (LISTENER_EXPIRY, "gauge", "listener: public, backend", "Unix time of the first expiry in a listener's chain"),
    (LISTENER_EXPIRING, "gauge", "listener: public, backend", "1 once that chain is due for renewal, or has expired"),
    (ACCEPT_ERRORS, "counter", "", "Failures to accept a connection, usually for lack of file descriptors"),
];

/// Registers the descriptions with the metrics recorder.
pub fn describe() {
    for (name, kind, _, help) in ALL {
        match *kind {
            "counter" => describe_counter!(*name, Unit::Count, *help),
            _ => describe_gauge!(*name, Unit::Seconds, *help),
        }
    }
    // Alerts on an increase need an initial zero sample.
    metrics::counter!(ACCEPT_ERRORS).increment(0);
}
