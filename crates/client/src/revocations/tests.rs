//! Fuzzes the messages of the revocation feed.

use std::sync::Arc;

use kindred_test_support::allocation;
use kindred_test_support::fuzz;
use kindred_wire::convert::raw;
use kindred_wire::net::Tcp;
use prost::Message as _;

use super::*;

const SHARD: u32 = 100;

fn at(log_index: u64) -> Position {
    Position { log_index, ..Position::default() }
}

#[tokio::test]
async fn fuzzed_message_is_rejected_or_advances_the_position() {
    let client = Client::connect(Arc::new(Tcp), &["127.0.0.1:1".to_owned()]).unwrap();
    let revocations = vec![pb::Revocation { session: raw(&[2; 16]), seq: 3, log_index: 9, ..Default::default() }];
    let suspensions = vec![pb::SuspensionNotice { session: raw(&[4; 16]), since_ms: 1, keep_ms: 2 }];
    let events = [
        Event::Ended(pb::Ended { previous: Some(at(4)), revocations: revocations.clone(), ..Default::default() }),
        Event::Ended(pb::Ended { previous: Some(at(4)), revocations: Vec::new(), suspensions }),
        Event::Snapshot(pb::SnapshotPart { revocations, last: true, ..Default::default() }),
        Event::Alive(pb::Alive { age_ms: 5, key_set_version: 1 }),
    ];
    let message =
        |event| pb::WatchReply { shard: SHARD, position: Some(at(9)), event: Some(event), ..Default::default() };
    let samples = events.into_iter().map(|event| message(event).encode_to_vec()).collect();
    fuzz::run(1, samples, 3_000, |bytes| {
        let Ok(reply) = pb::WatchReply::decode(bytes) else { return };
        let is_snapshot = matches!(reply.event, Some(Event::Snapshot(_)));
        let mut feed = Feed::follow(&client, BTreeMap::from([(SHARD, at(5))]));
        let result = allocation::bounded(bytes, || feed.process(reply));
        let now = &feed.positions()[&SHARD];
        assert!(result.is_ok() || *now == at(5), "{result:?} moved the position to {now:?}");
        assert!(is_snapshot || order(now) >= order(&at(5)), "{result:?} moved the position back to {now:?}");
    });
}
