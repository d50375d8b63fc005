//! Round-trip and golden tests for account recovery.

use kindred_core::account::account_recovery::AccountRecoveryStep;
use kindred_core::id::{AccountRecoveryId, Digest, PublicKey, RequestId, SessionId};
use kindred_core::model::{Account, AccountRecovery, Actor, AuditEvent, AuditKind, Device};
use kindred_core::outcome::{IdempotencyRecord, Outcome};
use kindred_core::state::{Key, Record};
use kindred_core::state_machine::command::{Command, Entry};
use kindred_store::codec;

use crate::samples;
use crate::support::{Golden, check_entry, check_record, entry_of};

const GOLDEN: &str = include_str!("golden_account_recovery.txt");

pub fn recovery() -> AccountRecovery {
    AccountRecovery {
        id: AccountRecoveryId([1; 16]),
        device_key: PublicKey::ed25519([2; 32]),
        device: Device { platform: "ios".into(), app_version: "3".into(), display_name: vec![4] },
        end_companions: true,
        started_wall_ms: 5,
        ready_at_ms: 6,
        expires_at_ms: 7,
        has_objection: true,
        approved_by: None,
    }
}

fn records() -> [(Key, Record); 3] {
    use AuditKind::{RecoveryCancelled, RecoveryCompleted, RecoveryObjected, RecoveryStarted};
    let event = |kind| AuditEvent {
        version: 1,
        kind,
        session: None,
        value: 2,
        actor: Actor::Operator("o".into()),
        command: RequestId([3; 16]),
        log_index: 4,
        wall_ms: 5,
        policy_version: 6,
    };
    let audit_trail = [RecoveryStarted, RecoveryObjected, RecoveryCancelled, RecoveryCompleted].map(event).into();
    let account_recovery = Some(Box::new(recovery()));
    let stored = |recovery| {
        let reply = Ok(Outcome::AccountRecovery(recovery));
        let record = IdempotencyRecord { command_hash: Digest([8; 32]), log_index: 9, shard: None, reply };
        (Key::AccountReply(samples::account_id(), RequestId([3; 16])), Record::Reply(record))
    };
    let account = Account { sessions: Vec::new(), audit_trail, account_recovery, ..samples::account() };
    [
        (Key::Account(account.id.clone()), Record::Account(account.into())),
        stored(Some(Box::new(recovery()))),
        stored(None),
    ]
}

fn entries() -> [Entry; 3] {
    let AccountRecovery { id, device_key, device, .. } = recovery();
    [
        AccountRecoveryStep::Start { device_key, device, end_companions: true, wait_ms: 8 },
        AccountRecoveryStep::Complete { device_key, ends: vec![SessionId([9; 16])] },
        AccountRecoveryStep::Cancel { recovery: id },
    ]
    .map(|step| entry_of(Command::AccountRecovery { account: samples::account_id(), step }))
}

#[test]
fn round_trips() {
    records().into_iter().for_each(|(key, record)| check_record(&key, record));
    entries().into_iter().for_each(check_entry);
}

#[test]
fn matches_golden_file() {
    let mut golden = Golden::default();
    golden.add_all("record", records().map(|(_, record)| record), codec::encode_record);
    golden.add_all("entry", entries(), codec::encode_entry);
    golden.check(GOLDEN);
}
