//! Claiming an account id and registering the account.

use crate::support::*;
use kindred_core::limits;

#[test]
fn register_is_idempotent() {
    let mut shard = Shard::default();
    let command = invocation(request(1), Principal::Key(key(1)), register(&account(1), key(1)));
    let first = shard.run(command.clone());
    assert_eq!(shard.run(command), first);
    let other = invocation(request(2), Principal::Key(key(2)), register(&account(1), key(2)));
    assert_eq!(shard.run(other), Err(Rejection::AccountExists));
    assert_eq!(shard.effects(), [Effect::ConfirmClaim { account: account(1), claim: claim(1), home_epoch: 1 }]);
}

#[test]
fn register_checks_region_key_and_lengths() {
    let mut shard = Shard::default();
    let id = account(1);
    let base = |home, device| Command::Register {
        account: id.clone(),
        claim: claim(1),
        home,
        device_key: key(1),
        device,
        login: Default::default(),
    };
    let wrong_region = base(RegionIndex(7), Device::default());
    assert_eq!(shard.submit(Principal::Key(key(1)), wrong_region), Err(Rejection::InvalidRequest("home")));
    assert_eq!(shard.submit(Principal::Key(key(2)), base(REGION, Device::default())), Err(Rejection::ProofInvalid));
    let long = |n: usize| "x".repeat(n + 1);
    for (field, device) in [
        ("platform", Device { platform: long(limits::LABEL_BYTES_MAX), ..Device::default() }),
        ("app_version", Device { app_version: long(limits::LABEL_BYTES_MAX), ..Device::default() }),
        ("display_name", Device { display_name: vec![0; limits::DISPLAY_NAME_BYTES_MAX + 1], ..Device::default() }),
    ] {
        let reply = shard.submit(Principal::Key(key(1)), base(REGION, device));
        assert_eq!(reply, Err(Rejection::InvalidRequest(field)));
    }
    assert_eq!(shard.count(|key| matches!(key, Key::Account(_))), 0);
}

#[test]
fn the_first_claim_wins_and_only_it_is_confirmed() {
    let mut shard = Shard::default();
    let claiming = |n, home| Command::Claim { account: account(1), claim: claim(n), home: RegionIndex(home) };
    let confirm = |n| Command::ConfirmClaim { account: account(1), claim: claim(n), home_epoch: 1 };
    assert_eq!(shard.by_cluster(confirm(1)), Err(Rejection::AccountNotFound));
    let first = shard.by_cluster(claiming(1, 0));
    assert_eq!(shard.by_cluster(claiming(1, 5)), first, "a repeated claim returns the original home region");
    assert_eq!(shard.by_cluster(claiming(2, 0)), Err(Rejection::AccountExists));
    assert_eq!(shard.by_cluster(confirm(2)), Err(Rejection::AccountExists));
    assert_eq!(shard.by_cluster(confirm(1)), Ok(Outcome::Done));
    let confirmed = shard.memory.get(&Key::Directory(account(1))).unwrap();
    assert_eq!(shard.by_cluster(confirm(1)), Ok(Outcome::Done));
    assert_eq!(shard.memory.get(&Key::Directory(account(1))).unwrap(), confirmed);
}
