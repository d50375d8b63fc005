//! The name of an account (I53). The `permissions` tests check who may set it.

use crate::support::*;

fn set_name(shard: &mut Shard, name: &str) -> Reply {
    shard.by_operator(Command::SetName { account: account(1), name: name.into() })
}

#[test]
fn only_a_new_name_notifies_watches() {
    let (mut shard, id, _) = Shard::at_version_4();
    for (name, record_version) in
        [("Ann", 1), ("Ann", 1), ("<b>آن</b> 👩\u{200D}💻", 2), (&"é".repeat(128), 3), ("", 4)]
    {
        set_name(&mut shard, name).unwrap();
        let account = shard.account(&id);
        assert_eq!((account.name.as_str(), account.record_version), (name, record_version));
    }
}

#[test]
fn long_or_deceptive_name_is_refused() {
    let (mut shard, ..) = Shard::at_version_4();
    for name in ["a\nb", "\0", "\u{85}", "\u{2028}", "\u{202E}nnA", "\u{2067}", &"a".repeat(257)] {
        assert_eq!(set_name(&mut shard, name), Err(Rejection::InvalidRequest("account_name")), "{name:?}");
    }
}

#[test]
fn name_is_erased_with_the_account() {
    let (mut shard, id, _) = Shard::at_version_4();
    set_name(&mut shard, "Ann Example").unwrap();
    shard.delete(&id);
    assert_eq!(set_name(&mut shard, "Ann Example"), Err(Rejection::AccountNotFound));
    assert!(!format!("{:?}", shard.memory).contains("Ann Example"));
}
