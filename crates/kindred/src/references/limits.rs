//! limits.md, from the constants that a user can notice. The others are documented only where they are declared.

use super::{check, doc_comment, duration, in_units, read, summary, table};

/// The rows of some constants of a module, which is declared in a file. A `Duration` is followed by `.as_millis()`.
macro_rules! limits {
    ($module:path, $file:literal: $($name:ident $([$index:literal])? $(.$ms:ident())?),* $(,)?) => {{
        use $module as module;
        let source = read($file);
        vec![$({
            let value = u64::try_from(module::$name $([$index])? $(.$ms())?).unwrap();
            row(&source, stringify!($name), stringify!($name $($ms)?), value)
        }),*]
    }};
}

macro_rules! domain {
    ($($names:tt)*) => { limits!(kindred_core::limits, "crates/core/src/limits.rs": $($names)*) };
}

/// `unit` is text with a word that gives the unit, such as the constant's name.
fn row(source: &str, name: &str, unit: &str, value: u64) -> [String; 2] {
    let has = |word| unit.split([' ', '_']).any(|part| part == word);
    let value = if has("MS") || has("millis") {
        duration(value)
    } else if has("SECONDS") {
        duration(value * 1_000)
    } else if has("BYTES") {
        in_units(value, &[(1 << 20, 1, "MiB"), (1 << 10, 1, "KiB"), (1, 0, " bytes")])
    } else {
        value.to_string()
    };
    [summary(&doc_comment(source, &format!("const {name}:"))), value]
}

fn section((heading, mut rows): (&str, Vec<[String; 2]>)) -> String {
    // The elements of an array share its row.
    rows.dedup_by(|[meaning, value], first| {
        (*meaning == first[0]).then(|| first[1] += &format!(", {value}")).is_some()
    });
    format!("## {heading}\n\n{}", table(["Limit", "Value"], rows))
}

#[test]
fn page_is_current() {
    let requests = domain! {
        ACCOUNT_ID_BYTES_MAX, LABEL_BYTES_MAX, ORIGIN_BYTES_MAX, DISPLAY_NAME_BYTES_MAX, ENVELOPE_BYTES_MAX,
        ACCOUNT_NAME_BYTES_MAX, NONCE_TTL_MS, RESULT_TTL_MS,
        SESSIONS_PER_QUERY_MAX, APPROVALS_MAX, VIEW_SESSIONS_MAX,
    };
    let pairing = domain! {
        QR_TICKET_TTL_MS, CODE_TICKET_TTL_MS, CODE_TRIES_MAX, OPEN_NONCE_TTL_MS, UNSCANNED_TICKET_KEPT_MS,
        CODES_KEPT_MS, TICKET_KEPT_MS, OUTCOME_TTL_MS, TICKET_REPLIES_MAX,
    };
    let sessions = domain! {
        COMPANION_LIMIT_DEFAULT, COMPANION_LIMIT_MAX, QUARANTINE_MS, ACCOUNT_RECOVERY_WAIT_MS_DEFAULT,
        ACCOUNT_RECOVERY_WAIT_MS_MIN, ACCOUNT_RECOVERY_WAIT_MS_MAX, ACCOUNT_RECOVERY_READY_MS, COMPANION_IDLE_MS,
        PRIMARY_IDLE_MS, IDLE_WARNINGS_MS[0], IDLE_WARNINGS_MS[1], SILENCE_MS, TOMBSTONE_TTL_MS, SUSPENSIONS_MAX,
        SUSPENSION_MS_MAX, SUSPENSION_NOTICE_TTL_MS, SUSPENSION_NOTICE_INTERVAL_MS,
        SESSION_LIFETIME_MS_MIN, SESSION_LIFETIME_MS_MAX,
    };
    let handoff = domain! {
        HANDOFF_FIRST_HEARTBEAT_MS, HANDOFF_STALL_MS, HANDOFF_TOTAL_MS, HANDOFF_TIMEOUT_MS_MIN, HANDOFF_TIMEOUT_MS_MAX,
        HANDOFF_KEPT_MS, HANDOFF_CHUNKS_MAX, HANDOFF_REFERENCES_MAX, HANDOFF_REFERENCE_BYTES_MAX,
        HANDOFF_FAILURE_BYTES_MAX, HANDOFF_REPORTS_MAX,
    };
    let tokens = domain! {
        TOKEN_TTL_MS, TOKEN_SHORT_TTL_MS, TOKEN_RENEW_MS_MIN, TOKEN_RENEW_MS_MAX, TOKEN_RENEW_MS,
        TOKEN_RENEW_JITTER_MS, FAILSTATIC_MS_MAX, REVOCATION_TTL_MS, REGION_KEY_AHEAD_MS, REGION_KEY_ROTATION_MS,
        REGION_KEY_PASSIVE_MS, SIGNER_AGE_MS_MAX,
    };
    let cluster = domain! {
        NODES_MAX,
        MACHINES_MAX, MACHINE_CERTIFICATE_BYTES_MAX, REMOVED_MACHINES_MAX, REFUSED_CERTIFICATES_MAX,
        CERTIFICATE_ID_BYTES_MAX, REFUSAL_NOTE_BYTES_MAX,
        VOTERS_MAX, LEARNERS_MAX, MOVES_MAX, SETTING_BYTES_MAX, SHARDS_PER_REGION_MAX,
        NODES_PER_DIRECTORY_SHARD, ENTRY_BYTES_MAX, BUNDLE_BYTES_MAX, ACCOUNT_PAYLOAD_BYTES_MAX, SLOT_BATCH_BYTES_MAX,
        INCARNATIONS_MAX, ARCHIVE_LOCATION_BYTES_MAX, ARCHIVE_SHARDS_MAX, ARCHIVE_LAG_MS_MAX,
    };
    let rollouts = limits! { kindred_core::linking::limits, "crates/core/src/linking/limits.rs":
        STAGES_MAX, ROLLOUTS_KEPT, OPEN_INCIDENTS_MAX, CLOSED_INCIDENTS_KEPT, INCIDENT_UPDATES_KEPT, TEXT_BYTES_MAX,
    };
    let admission = limits! { kindred_admission::limits, "crates/admission/src/limits.rs":
        SHEDDABLE_QUEUED_MAX, SHEDDABLE_WAIT_MAX.as_millis(), PROTECTED_QUEUED_MAX, PROTECTED_WAIT_MAX.as_millis(),
        CONCURRENCY_MAX, RENEWALS_MAX, LISTINGS_MAX, RATE_KEYS_MAX, WRONG_CODES_PER_MINUTE,
        CREDIT_TTL.as_millis(), CREDIT_BUSY_TTL.as_millis(),
        CREDIT_GATEWAYS_MAX, LINE_PLACES_MAX, LINE_PLACE_TTL.as_millis(),
        LINE_RETRY_MAX.as_millis(), LINE_HELD_MAX, LINE_HOLD_MAX.as_millis(),
    };
    let health = limits! { kindred_health::limits, "crates/health/src/limits.rs":
        WINDOW_SECONDS_MAX, DETAILED_GROUPS_MAX, GROUPS_MAX, USER_HASHES_MAX, OPEN_FAULTS_MAX, FACT_HOLD_MS,
        FACT_RECOVERING_MS, FACT_LOG_BYTES_MAX, FACT_TABLE_BYTES_MAX, SUCCESSES_MIN, RETRY_GRACE_MS,
        REPEAT_MS, FOLLOWED_MAX, HISTORY_KEPT_SECONDS, HISTORY_DETAILED_SECONDS, HISTORY_INTERVAL_SECONDS,
        RECORD_BYTES_MAX, HISTORY_COPIES, HISTORY_BYTES_MAX,
    };
    let gateways = limits! { kindred_wire::gateways, "crates/wire/src/gateways.rs":
        REPORT_INTERVAL_MS, MISSING_AFTER_MS, FORGOTTEN_AFTER_MS, GATEWAYS_MAX, REPORT_BYTES_MAX, REPORT_ENTRIES_MAX,
        REPORT_TEXT_BYTES_MAX,
    };
    let mut backend = limits! { kindred_backend::limits, "crates/backend/src/limits.rs":
        REQUEST_BYTES_MAX, CONNECTIONS_MAX, STRANGER_BYTES_MAX, LISTINGS_MAX, EVENT_STREAMS_MAX,
        STREAM_DURATION.as_millis(), KEYS_MAX, WEBHOOK_SECRETS_MAX, RELOAD_INTERVAL.as_millis(),
    };
    backend.extend(domain! {
        EVENT_RETENTION_MS_DEFAULT, EVENT_RETENTION_MS_MAX, EVENT_BATCH_MAX, WEBHOOKS_MAX, WEBHOOK_EVENTS_HELD_MAX,
        FAULT_ANNOUNCEMENT_DELAY_MS, FAULT_RECORD_LOST_MS, ANNOUNCED_FAULTS_MAX,
    });
    let probe = limits! { kindred_probe::limits, "crates/probe/src/limits.rs":
        ROUND_SECONDS_MAX, INTERVAL_SECONDS_MAX, CONFIRMATION_INTERVAL.as_millis(), CLEANUP_TIMEOUT.as_millis(),
        LOGIN_REUSE_SECONDS_MAX, LOGIN_BYTES_MAX, RESPONSE_BYTES_MAX,
    };
    let setup = limits! { kindred_setup::deployment::limits, "crates/setup/src/deployment/limits.rs":
        INVITATION_SECONDS_MAX, INVITATIONS_MAX, JOIN_CONNECTIONS_MAX, JOIN_MESSAGE_BYTES_MAX, JOIN_TIMEOUT.as_millis(),
        START_TIMEOUT.as_millis(), TASK_TIMEOUT.as_millis(), CERTIFICATE_SECONDS_MIN, CERTIFICATE_SECONDS_MAX,
        PROVIDER_STATE_TIMEOUT.as_millis(),
    };
    let mut listeners = limits! { kindred_gateway::limits, "crates/gateway/src/limits.rs":
        BUDGET_BYTES_PER_CONNECTION, BUDGET_BYTES_MIN, SMALL_BODY_BYTES_MAX,
    };
    listeners.extend(limits! { kindred_node::limits, "crates/node/src/limits.rs":
        HANDSHAKE_BYTES_MAX, SIDECAR_GRPC_BYTES_MAX, HTTP_BYTES_PER_CONNECTION, HTTP_BYTES_MIN,
    });
    let sections = [
        ("Requests", requests),
        ("Listeners", listeners),
        ("Pairing", pairing),
        ("Sessions", sessions),
        ("History handoff", handoff),
        ("Tokens and keys", tokens),
        ("Backend API and events", backend),
        ("Cluster", cluster),
        ("Rollouts and incidents", rollouts),
        ("Admission control", admission),
        ("Pairing health", health),
        ("Gateway health", gateways),
        ("Probe", probe),
        ("Setup", setup),
    ];
    check("limits.md", &[sections.map(section).concat()]);
}
