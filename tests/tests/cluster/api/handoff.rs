//! A history handoff on three nodes: its cost in log entries, a leader's death and a move to another region.

use kindred_client::HandoffWatch;
use kindred_core::handoff::{Manifest, Timeouts};
use kindred_core::id::RegionIndex;
use kindred_tests::{REGIONS, run_test};
use kindred_wire::pb::handoff::v1::{HandoffStatus, Party, State};

use crate::support::{ctl, start_with_users};

const CHUNKS: u32 = 400;
/// Chunks that are sent and acknowledged one by one, with two calls each.
const STREAMED: u32 = 200;

/// Reads the watch until a status matches. Neither device is ever at fault in this test.
async fn until(watch: &mut HandoffWatch, is_wanted: impl Fn(&HandoffStatus) -> bool) -> HandoffStatus {
    loop {
        let status = watch.next().await.unwrap().unwrap();
        assert!(status.stall.as_ref().is_none_or(|stall| stall.owner() == Party::Server), "{status:?}");
        if is_wanted(&status) {
            return status;
        }
    }
}

#[tokio::test]
async fn handoff_costs_few_entries_and_survives_a_leader_kill_and_a_move() {
    run_test(async {
        let (mut cluster, all, users) = start_with_users().await;
        let mut phone = users.register(&all, "ann", REGIONS[1]).await.unwrap();
        let laptop = users.link(&mut phone, &all, &all).await.unwrap().companion;
        // Neither device calls the leader, so every read and write is forwarded.
        let sender = cluster.client(&[0]).unwrap();
        let receiver = cluster.client(&[2]).unwrap();
        let manifest = Manifest { chunks: CHUNKS, total_bytes: 1 << 20, references: vec![b"relay/1".to_vec()] };
        let begun = sender.begin_handoff(&phone, &laptop.session, &manifest, Timeouts::default(), users.request_id());
        let attempt = begun.await.unwrap().attempt;
        let transfer = async |chunks: u32| {
            sender.handoff_heartbeat(&phone, &laptop.session, attempt, chunks, users.request_id()).await.unwrap();
            receiver.ack_chunks(&laptop, attempt, chunks, users.request_id()).await.unwrap()
        };

        let shard = cluster.shard_map().account(RegionIndex(1), &phone.account).unwrap();
        let before = cluster.nodes[1].status().await.unwrap()[&shard.0].applied_index;
        for chunks in 1..=STREAMED {
            assert_eq!(transfer(chunks).await.chunks_acked, chunks);
        }
        let mut watch = sender.watch_handoff(&phone, &laptop.session, users.request_id());
        until(&mut watch, |status| status.chunks_acked == STREAMED).await;
        let entries = cluster.nodes[1].status().await.unwrap()[&shard.0].applied_index - before;
        println!("{} heartbeats and acknowledgements took {entries} log entries, including ticks", 2 * STREAMED);
        assert!(entries < u64::from(STREAMED / 5), "{entries} entries");

        // This acknowledgement is still buffered when the leader dies.
        transfer(STREAMED + 1).await;
        cluster.nodes[1].kill();
        until(&mut watch, |status| status.chunks_acked == STREAMED + 1 && status.stall.is_none()).await;
        let resumed = sender.resume_handoffs(&phone, users.request_id()).await.unwrap();
        assert_eq!(resumed.iter().map(|status| status.chunks_acked).collect::<Vec<_>>(), [STREAMED + 1]);

        transfer(STREAMED + 2).await;
        let moved = ctl(&cluster, &["account", "ann", "move", "--to", REGIONS[2]]).await.unwrap().unwrap();
        assert_eq!(moved["home_region"], REGIONS[2], "{moved}");
        let status = until(&mut watch, |status| status.chunks_acked == STREAMED + 2).await;
        assert_eq!((status.attempt, status.manifest.unwrap().references.len()), (attempt, 1));
        assert_eq!(transfer(CHUNKS).await.state(), State::Completed);
        until(&mut watch, |status| status.state() == State::Completed).await;
        assert!(watch.next().await.unwrap().is_none());
        let sessions = all.sessions(&phone.account, "").await.unwrap();
        assert_eq!((sessions.sessions.len(), sessions.set_version), (2, 2), "I12");
    })
    .await;
}
