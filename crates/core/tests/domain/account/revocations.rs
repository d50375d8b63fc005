//! The revocation feed. `support/invariants.rs` also checks, after every entry, that it lists exactly the ended
//! sessions.

use crate::support::*;
use kindred_core::id::AccountId;
use kindred_core::limits::{COMPANION_LIMIT_MAX, REVOCATION_TTL_MS, REVOCATIONS_SEEN_MAX};
use kindred_core::model::{ApprovalKind, Device, EndReason, RevocationBatch, Session};
use kindred_core::state_machine::command::{Answer, Command, Principal, Query};
use kindred_core::state_machine::query::answer;

fn ops() -> Principal {
    Principal::Operator("ops".into())
}

fn revocations_after(shard: &Shard, after: u64) -> (u64, Vec<(u64, RevocationBatch)>) {
    match answer(&shard.memory, &TICKET_KEYS, shard.now(), &Query::Revoked(after)).unwrap() {
        Answer::Revoked { last, entries, .. } => (last, entries),
        other => panic!("{other:?}"),
    }
}

fn unlink(shard: &mut Shard, id: &AccountId, by: Principal, target: &Session) {
    ended(&shard.submit(by, Command::Unlink { account: id.clone(), session: target.id }));
}

#[test]
fn every_end_reason_is_published_in_log_order() {
    let mut shard = Shard::default();
    let (id, primary) = shard.registered(1);
    shard.by_cluster(Command::Claim { account: id.clone(), claim: claim(1), home: REGION }).unwrap();
    shard.submit(ops(), Command::SetLimit { account: id.clone(), limit: 9 }).unwrap();
    let [first, second, third, fourth, fifth, replaced, seventh] =
        [10, 11, 12, 13, 14, 15, 16].map(|n| shard.linked(&id, &primary, n));
    shard.pass_quarantine();
    let by = |shard: &Shard, session: &Session| session_principal(&shard.account(&id), session);
    let (by_itself, by_sibling, by_primary) = (by(&shard, &first), by(&shard, &seventh), by(&shard, &primary));
    unlink(&mut shard, &id, by_itself, &first);
    unlink(&mut shard, &id, by_sibling, &second);
    unlink(&mut shard, &id, by_primary, &third);
    unlink(&mut shard, &id, ops(), &fourth);
    shard.submit(ops(), Command::Revoke { account: id.clone(), session: fifth.id }).unwrap();
    receipt(&shard.link(&id, &primary, 30, ApprovalKind::LinkReplacing(replaced.id)));
    let (by_primary, set_version) = (by(&shard, &primary), shard.account(&id).set_version);
    shard.submit(by_primary, Command::UnlinkOthers { account: id.clone(), keep: primary.id, set_version }).unwrap();
    let (account, device, device_key) = (id.clone(), Device::default(), key(40));
    let ends = vec![primary.id];
    let replace = Command::ReplacePrimary { account, device_key, device, keep_companions: true, ends };
    shard.submit(ops(), replace).unwrap();
    let set_version = shard.account(&id).set_version;
    shard.submit(ops(), Command::Delete { account: id.clone(), set_version }).unwrap();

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
    let mut shard = Shard::default();
    let (id, primary) = shard.registered(1);
    let [first, second] = [10, 11].map(|n| shard.linked(&id, &primary, n));
    unlink(&mut shard, &id, ops(), &first);
    let (gone, _) = revocations_after(&shard, 0);
    shard.sleep(REVOCATION_TTL_MS - 1);
    unlink(&mut shard, &id, ops(), &second);
    shard.by_cluster(Command::Tick).unwrap();
    assert_eq!(revocations_after(&shard, 0).1.len(), 2);
    shard.sleep(1);
    shard.by_cluster(Command::Tick).unwrap();
    let (last, entries) = revocations_after(&shard, 0);
    assert_eq!((entries.len(), entries[0].1.previous, entries[0].1.sessions[0].session), (1, gone, second.id));
    shard.sleep(REVOCATION_TTL_MS);
    shard.by_cluster(Command::Tick).unwrap();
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
        shard.submit(ops(), Command::SetLimit { account: id.clone(), limit: COMPANION_LIMIT_MAX }).unwrap();
        for device in 0..COMPANION_LIMIT_MAX {
            shard.linked(&id, &primary, 100 + u8::try_from(device).unwrap());
        }
        let set_version = shard.account(&id).set_version;
        shard.submit(ops(), Command::Delete { account: id.clone(), set_version }).unwrap();
    }
    let (mut after, mut page_sizes) = (0, Vec::new());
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
