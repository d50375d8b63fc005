//! The revocation feed under fuzzed, repeated and reordered messages.

use std::sync::Arc;

use kindred_test_support::{allocation, fuzz};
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
        Event::Ended(pb::Ended { previous: Some(at(4)), revocations: Vec::new(), suspensions, ..Default::default() }),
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

fn ended(number: u64, previous: u64, log_index: u64) -> pb::WatchReply {
    let revocation = pb::Revocation { session: vec![7; 16].into(), log_index, ..pb::Revocation::default() };
    let reported = pb::Ended { previous: Some(at(previous)), revocations: vec![revocation], ..pb::Ended::default() };
    let position = Some(at(log_index));
    let event = Some(Event::Ended(reported));
    pb::WatchReply { shard: SHARD, position, event, number, ..pb::WatchReply::default() }
}

fn alive(number: u64, log_index: u64) -> pb::WatchReply {
    pb::WatchReply { event: Some(Event::Alive(pb::Alive::default())), ..ended(number, 0, log_index) }
}

/// A feed at index 5 of the shard, at the start of a stream.
fn feed() -> Feed {
    let client = Client::connect(Arc::new(Tcp), &["127.0.0.1:1".to_owned()]).unwrap();
    Feed::follow(&client, [(SHARD, at(5))].into())
}

#[tokio::test]
async fn duplicate_message_is_ignored() {
    let mut feed = feed();
    assert!(matches!(feed.process(ended(1, 5, 8)), Ok(Some(FeedEvent::Ended { .. }))));
    assert!(matches!(feed.process(alive(2, 9)), Ok(Some(FeedEvent::Alive { .. }))));
    for replayed in [ended(1, 5, 8), alive(2, 9)] {
        assert_eq!(feed.process(replayed).unwrap(), None);
    }
    assert_eq!(feed.positions()[&SHARD].log_index, 9);
}

#[tokio::test]
async fn suspensions_are_delivered_before_the_position_advances() {
    let mut feed = feed();
    let mut message = ended(1, 5, 8);
    let notice = pb::SuspensionNotice { session: vec![9; 16].into(), since_ms: 1, keep_ms: 2 };
    if let Some(Event::Ended(ended)) = &mut message.event {
        ended.suspensions.push(notice);
    }
    let sessions = vec![SuspendedSession { session: SessionId([9; 16]), since_ms: 1, keep_ms: 2 }];
    assert_eq!(feed.process(message).unwrap(), Some(FeedEvent::Suspended { shard: SHARD, sessions }));
    assert_eq!(feed.positions()[&SHARD].log_index, 5, "a gateway that stops here must receive the message again");
    assert!(matches!(feed.next().await, FeedEvent::Ended { .. }));
    assert_eq!(feed.positions()[&SHARD].log_index, 8);
}

#[tokio::test]
async fn out_of_order_message_is_rejected() {
    let mut feed = feed();
    // Without its sequence number, this heartbeat would claim that nothing ended up to index 9.
    assert!(feed.process(alive(2, 9)).is_err());
    assert_eq!(feed.positions()[&SHARD].log_index, 5);
}
