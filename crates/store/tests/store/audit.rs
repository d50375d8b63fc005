//! Round-trip and golden test for the audit trail.

use kindred_core::id::{RequestId, SessionId, hex};
use kindred_core::model::{Account, Actor, AuditEvent, AuditKind};
use kindred_core::state::{Key, Record};
use kindred_store::codec;

use crate::samples;

const GOLDEN: &str = include_str!("golden_past.txt");

fn record() -> Record {
    let all = [
        AuditKind::Locked,
        AuditKind::Unlocked,
        AuditKind::Limit,
        AuditKind::Pinned,
        AuditKind::Unpinned,
        AuditKind::KeyRotated,
        AuditKind::IdleWarned,
        AuditKind::Imported,
    ];
    let events = all.into_iter().zip(1..).map(|(kind, n)| AuditEvent {
        version: n,
        kind,
        session: (n > 3).then_some(SessionId([2; 16])),
        value: n - 1,
        actor: if n < 4 { Actor::Operator("ops".into()) } else { Actor::Session(SessionId([3; 16])) },
        command: RequestId([4; 16]),
        log_index: 5,
        wall_ms: 6,
        policy_version: 7,
    });
    Record::Account(Account { audit_trail: events.collect(), ..samples::account() }.into())
}

#[test]
fn round_trips_and_matches_golden_file() {
    let key = Key::Account(samples::account_id());
    let record = record();
    let bytes = codec::encode_record(&record);
    assert_eq!(codec::decode_record(&key, &bytes), Ok(record));
    assert_eq!(hex(&bytes), GOLDEN.trim_end(), "the format has changed");
}
