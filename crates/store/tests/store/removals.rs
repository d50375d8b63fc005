//! The formats of cluster version 5: key floors, undated logins, approved recoveries and the steady wall clock.

use kindred_core::account::access::Login;
use kindred_core::account::account_recovery::AccountRecoveryStep;
use kindred_core::account::join::Join;
use kindred_core::id::RegionIndex;
use kindred_core::model::{Account, AccountRecovery, KeyFloor, RevocationBatch, Session};
use kindred_core::state::{Key, Record};
use kindred_core::state_machine::command::{Command, Entry};
use kindred_store::codec;

use crate::account_recovery::recovery;
use crate::samples::{self, account_id};
use crate::support::{Golden, check_entry, check_record, entry_of};

pub fn commands() -> Vec<Command> {
    let Session { device_key, device, .. } = samples::session(1);
    let step = AccountRecoveryStep::StartAfterLogin {
        device_key,
        device: device.clone(),
        end_companions: false,
        wait_ms: 8,
        login_age_ms: 9,
        is_undated: true,
    };
    let join = Join {
        account: account_id(),
        claim: None,
        home: RegionIndex(1),
        device_key,
        device,
        login: Login::new(5, 0),
        is_login_undated: true,
        session_lifetime_ms: 0,
        needs_approval: false,
        needs_primary: false,
        companions_max: None,
    };
    vec![
        Command::AccountRecovery { account: account_id(), step },
        Command::Join(Box::new(join)),
        Command::SignOutPrimary { account: account_id(), end_companions: false, set_version: 3, keeps_wait: true },
    ]
}

#[test]
fn round_trips_and_matches_golden_file() {
    let tick = Entry { has_removal_rules: true, steady_wall_ms: 7, ..entry_of(Command::Tick) };
    let entries: Vec<_> = commands().into_iter().map(entry_of).chain([tick]).collect();
    let key_floors = vec![KeyFloor { session: samples::session(1).id, key_generation: 2 }];
    let record = Record::Revoked(RevocationBatch { key_floors, ..samples::revoked() });
    let approved = AccountRecovery { approved_by: Some(samples::session(1).id), ..recovery() };
    let account = Account { sessions: Vec::new(), account_recovery: Some(Box::new(approved)), ..samples::account() };
    let account = Record::Account(account.into());
    let mut golden = Golden::default();
    golden.add("account", &codec::encode_record(&account));
    golden.add("record", &codec::encode_record(&record));
    golden.add_all("entry", entries.clone(), codec::encode_entry);
    golden.check(include_str!("golden_removals.txt"));
    check_record(&Key::Account(account_id()), account);
    check_record(&Key::Revoked(3), record);
    entries.into_iter().for_each(check_entry);
}
