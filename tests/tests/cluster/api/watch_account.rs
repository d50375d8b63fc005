//! WatchAccount misses no change when the node that serves it is killed.

use std::sync::atomic::{AtomicU64, Ordering};

use kindred_core::account::set_digest;
use kindred_core::id::{AccountId, Digest, PublicKey, RegionIndex, RequestId, SessionId};
use kindred_core::model::{Actor, Device, EndReason, Role, Session, Tombstone};
use kindred_tests::{REGIONS, TestUsers, WAIT_TIMEOUT, run_test};
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::watch_account_reply::Event;

use crate::support::{start, wait_for};

const COMPANIONS: u64 = 5;

#[tokio::test]
async fn watch_account_is_gapless() {
    run_test(async {
        let mut cluster = start().await;
        // The watched node leads the account's shard. Writes go through the other nodes.
        let watched = cluster.client(&[2, 0, 1]).unwrap();
        let writer = cluster.client(&[0, 1]).unwrap();
        let users = TestUsers::new(&writer).await.unwrap();
        let mut phone = users.register(&writer, "ann", REGIONS[2]).await.unwrap();
        let account = phone.account.clone();
        writer.set_limit(&phone, 8, users.request_id()).await.unwrap();
        cluster.wait_home_leader(2).await.unwrap();

        let last_version = AtomicU64::new(0);
        let watching = async {
            let mut watch = watched.watch_account(&account, 0, "");
            let mut changes: Vec<pb::SetChange> = Vec::new();
            while last_version.load(Ordering::Relaxed) < 1 + 2 * COMPANIONS {
                let next = tokio::time::timeout(WAIT_TIMEOUT, watch.next()).await;
                match next.expect("timed out waiting for the watch").unwrap() {
                    Event::Change(change) => {
                        last_version.store(change.version, Ordering::Relaxed);
                        changes.push(change);
                    }
                    Event::Heartbeat(_) | Event::Records(_) => {}
                    Event::LinkRequested(_) | Event::LinkRequestOver(_) => {}
                    Event::Deleted(deleted) => panic!("unexpected deletion: {deleted:?}"),
                    Event::Snapshot(snapshot) => panic!("expected changes, not a snapshot: {snapshot:?}"),
                }
            }
            changes
        };
        let writes = async {
            let mut sessions = Vec::new();
            for number in 1..=COMPANIONS {
                sessions.push(users.link(&mut phone, &writer, &writer).await.unwrap().companion.session);
                if number == 2 {
                    // Kill the node once the watch has delivered some changes and more are to come.
                    wait_for("the watch", async || match last_version.load(Ordering::Relaxed) {
                        0 => Err("no change received yet".to_owned()),
                        _ => Ok(()),
                    })
                    .await;
                    cluster.nodes[2].kill();
                }
            }
            for session in &sessions {
                writer.unlink(&phone, session, users.request_id()).await.unwrap();
            }
        };
        let (changes, ()) = tokio::join!(watching, writes);

        let versions: Vec<_> = changes.iter().map(|change| change.version).collect();
        assert_eq!(versions, (1..=1 + 2 * COMPANIONS).collect::<Vec<_>>());
        let end = verify_chain(&account, &changes);
        let listed = writer.sessions(&account, "").await.unwrap();
        assert_eq!((listed.set_version, listed.set_digest.as_ref()), (1 + 2 * COMPANIONS, end.as_bytes()));
    })
    .await;
}

/// Verifies the digest chain from the changes alone and returns the final digest.
fn verify_chain(account: &AccountId, changes: &[pb::SetChange]) -> Digest {
    let mut chain = set_digest::empty(account);
    for change in changes {
        let added: Vec<_> = change.added.iter().map(session).collect();
        let ended: Vec<_> = change.ended.iter().map(tombstone).collect();
        assert_eq!(added.len() + ended.len(), 1, "each change here affects one session: {change:?}");
        chain = set_digest::next(&chain, change.version, &added, &ended);
        assert_eq!(change.digest.as_ref(), chain.as_bytes(), "the chain breaks at version {}", change.version);
    }
    chain
}

/// Converts a protobuf session. Fields that the set digest does not cover get placeholders.
fn session(record: &pb::SessionRecord) -> Session {
    Session {
        id: SessionId::from_slice(&record.session).unwrap(),
        seq: record.seq,
        device_key: PublicKey::from_slice(&record.device_key).unwrap(),
        role: Role::Companion,
        device: Device::default(),
        linked_at_ms: 0,
        linked_wall_ms: 0,
        linked_by: None,
        ticket: None,
        policy_version: 0,
        key_generation: 0,
        record_version: 0,
        quarantine_until_ms: 0,
        pinned: false,
        activity: Default::default(),
        status_index: 0,
        connection: None,
        joined: false,
        lifetime_ms: 0,
        expires_at_ms: 0,
    }
}

fn tombstone(record: &pb::Tombstone) -> Tombstone {
    assert_eq!(record.reason(), pb::EndReason::UserUnlinkedFromPrimary);
    let session = session(record.session.as_ref().unwrap());
    Tombstone {
        actor: Actor::Session(session.id),
        session,
        reason: EndReason::UserUnlinkedFromPrimary,
        command: RequestId::from_slice(&record.command).unwrap(),
        log_index: 0,
        set_version: 0,
        at_ms: 0,
        wall_ms: 0,
        region: RegionIndex(0),
        policy_version: 0,
    }
}
