//! The revocation feed. `support/invariants.rs` also checks, after every entry, that it lists exactly the ended
//! sessions.

use crate::support::*;
use kindred_core::limits::{COMPANION_LIMIT_MAX, REVOCATION_TTL_MS, REVOCATIONS_SEEN_MAX};
use kindred_core::model::RevocationBatch;

fn revocations_after(shard: &Shard, after: u64) -> (u64, Vec<(u64, RevocationBatch)>) {
    match shard.query(&Query::Revoked(after)) {
        Answer::Revoked { last, entries, .. } => (last, entries),
        other => panic!("{other:?}"),
    }
}

fn end(shard: &mut Shard, id: &AccountId, by: Principal, target: &Session) {
    ended(&shard.submit(by, unlink(id, target.id)));
}

#[test]
fn every_end_reason_is_published_in_log_order() {
    let (mut shard, id, primary) = Shard::with_account();
    shard.by_cluster(Command::Claim { account: id.clone(), claim: claim(1), home: REGION }).unwrap();
    shard.by_operator(Command::SetLimit { account: id.clone(), limit: 9 }).unwrap();
    let [first, second, third, fourth, fifth, replaced, seventh] =
        [10, 11, 12, 13, 14, 15, 16].map(|n| shard.linked(&id, &primary, n));
    shard.pass_quarantine();
    let by = |shard: &Shard, session: &Session| shard.principal(&id, session);
    let by_itself = by(&shard, &first);
    let by_sibling = by(&shard, &seventh);
    let by_primary = by(&shard, &primary);
    end(&mut shard, &id, by_itself, &first);
    end(&mut shard, &id, by_sibling, &second);
    end(&mut shard, &id, by_primary, &third);
    end(&mut shard, &id, operator(), &fourth);
    shard.by_operator(Command::Revoke { account: id.clone(), session: fifth.id }).unwrap();
    receipt(&shard.link(&id, &primary, 30, ApprovalKind::LinkReplacing(replaced.id)));
    let by_primary = by(&shard, &primary);
    let set_version = shard.account(&id).set_version;
    shard.submit(by_primary, Command::UnlinkOthers { account: id.clone(), keep: primary.id, set_version }).unwrap();
    let account = id.clone();
    let device = Device::default();
    let device_key = key(40);
    let ends = vec![primary.id];
    let replace = Command::ReplacePrimary { account, device_key, device, keep_companions: true, ends };
    shard.by_operator(replace).unwrap();
    let set_version = shard.account(&id).set_version;
    shard.by_operator(Command::Delete { account: id.clone(), set_version }).unwrap();

    let (last, entries) = revocations_after(&shard, 0);
    let reasons: Vec<Vec<_>> =
        entries.iter().map(|(_, revoked)| revoked.sessions.iter().map(|stub| stub.reason).collect()).collect();
    use EndReason::*;
    assert_eq!(
        reasons,
        [
            vec![SelfLogout],
            vec![UserUnlinkedFromSibling],
            vec![UserUnlinkedFromPrimary],
            vec![AdminRevoked],
            vec![CredentialCompromised],
            vec![ReplacedByLink],
            vec![LogoutOthers; 2],
            vec![PrimaryReplaced],
            vec![AccountDeleted],
        ]
    );
    assert_eq!(entries.last().unwrap().0, last);
    let previous: Vec<_> = entries.iter().map(|(_, revoked)| revoked.previous).collect();
    let before: Vec<_> = std::iter::once(0).chain(entries.iter().map(|(log_index, _)| *log_index)).collect();
    assert_eq!(previous, before[..entries.len()], "each batch points to the previous one");
    assert_eq!(revocations_after(&shard, entries[6].0), (last, entries[7..].to_vec()));
}

#[test]
fn expired_revocation_leaves_a_detectable_gap() {
    let (mut shard, id, primary) = Shard::with_account();
    let [first, second] = [10, 11].map(|n| shard.linked(&id, &primary, n));
    end(&mut shard, &id, operator(), &first);
    let (gone, _) = revocations_after(&shard, 0);
    shard.sleep(REVOCATION_TTL_MS - 1);
    end(&mut shard, &id, operator(), &second);
    shard.tick(1);
    assert_eq!(revocations_after(&shard, 0).1.len(), 2);
    shard.sleep(1);
    shard.tick(1);
    let (last, entries) = revocations_after(&shard, 0);
    assert_eq!((entries.len(), entries[0].1.previous, entries[0].1.sessions[0].session), (1, gone, second.id));
    shard.sleep(REVOCATION_TTL_MS);
    shard.tick(1);
    assert_eq!(revocations_after(&shard, 0), (last, vec![]));
    assert!(shard.tombstone(&id, &first.id).is_some(), "the tombstone stays");
}

#[test]
fn reads_are_bounded_and_return_whole_entries() {
    let mut shard = Shard::default();
    shard.skip_checks();
    let companions = COMPANION_LIMIT_MAX as usize;
    for n in 0..40 {
        let (id, primary) = shard.registered(n);
        shard.by_operator(Command::SetLimit { account: id.clone(), limit: COMPANION_LIMIT_MAX }).unwrap();
        for device in 0..COMPANION_LIMIT_MAX {
            shard.linked(&id, &primary, 100 + u8::try_from(device).unwrap());
        }
        let set_version = shard.account(&id).set_version;
        shard.by_operator(Command::Delete { account: id.clone(), set_version }).unwrap();
    }
    let mut after = 0;
    let mut page_sizes = Vec::new();
    loop {
        let (last, entries) = revocations_after(&shard, after);
        assert!(entries.iter().all(|(_, revoked)| revoked.sessions.len() == companions + 1));
        page_sizes.push(entries.len() * (companions + 1));
        after = entries.last().unwrap().0;
        if after == last {
            break;
        }
    }
    assert_eq!(page_sizes.iter().sum::<usize>(), 40 * (companions + 1));
    assert!((REVOCATIONS_SEEN_MAX..REVOCATIONS_SEEN_MAX + companions + 1).contains(&page_sizes[0]), "{page_sizes:?}");
}
