//! Authorization and storage of region key steps.

use crate::support::*;
use kindred_core::crypto::region_keys::{KeyStep, Purpose};
use kindred_core::id::RegionKeyId;
use kindred_core::limits::SEALED_KEY_BYTES_MAX;

#[test]
fn cluster_publishes_keys_and_operators_rotate_them() {
    let mut shard = Shard::default();
    let id = RegionKeyId([1; 32]);
    let publish = KeyStep::Publish { purpose: Purpose::Ticket, region: RegionIndex(0), id, encrypted: vec![2; 60] };
    let steps = [publish.clone(), KeyStep::Advance, KeyStep::Rotate { from: id, at_once: true }, KeyStep::Retire(id)];
    for (step, is_operators) in steps.into_iter().zip([false, false, true, true]) {
        let (allowed, denied) =
            if is_operators { (operator(), Principal::Cluster) } else { (Principal::Cluster, operator()) };
        let command = Command::RegionKeys(step);
        let before = shard.memory.records.get(&Key::RegionKeys).cloned();
        assert_eq!(shard.submit(denied, command.clone()), Err(Rejection::CallerNotAllowed));
        assert_eq!(shard.memory.records.get(&Key::RegionKeys).cloned(), before);
        assert_eq!(shard.submit(allowed, command), Ok(Outcome::Done));
    }
    let huge = KeyStep::Publish {
        purpose: Purpose::Ticket,
        region: RegionIndex(0),
        id,
        encrypted: vec![2; SEALED_KEY_BYTES_MAX + 1],
    };
    let refused = shard.submit(Principal::Cluster, Command::RegionKeys(huge));
    assert_eq!(refused, Err(Rejection::InvalidRequest("sealed")));
}

#[test]
fn publish_keeps_existing_keys() {
    let mut shard = Shard::default();
    for n in [1, 2] {
        let region = RegionIndex(n.into());
        let id = RegionKeyId([n; 32]);
        shard
            .by_cluster(Command::RegionKeys(KeyStep::Publish {
                purpose: Purpose::Ticket,
                region,
                id,
                encrypted: vec![n],
            }))
            .unwrap();
    }
    assert!(matches!(shard.query(&Query::RegionKeys), Answer::RegionKeys(all) if all.keys.len() == 2));
}
