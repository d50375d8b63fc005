//! Operator RPCs for nodes and shard placement.

use crate::support::{Cluster, NODES, OPS, refusal_reason};
use kindred_wire::pb::admin::v1::{NodeState, Survival};
use kindred_wire::reason::Reason;
use kindred_wire::status::metadata;

#[tokio::test]
async fn topology_lists_nodes_shards_and_regions() {
    let cluster = Cluster::start().await;
    let reported = cluster.client(&[OPS]).topology().await.unwrap();
    let names: Vec<_> = reported.nodes.iter().map(|node| node.name.as_str()).collect();
    assert_eq!(names, NODES);
    // Every node has a replica of all seven shards; the first three vote, and the first leads.
    let counts = |at: usize| (reported.nodes[at].replicas, reported.nodes[at].votes, reported.nodes[at].leads);
    assert_eq!((counts(0), counts(1), counts(3)), ((7, 7, 7), (7, 7, 0), (7, 0, 0)));
    assert_eq!((reported.nodes[1].region.as_str(), reported.nodes[1].address.as_str()), ("east", "b:1"));
    let regions: Vec<_> = reported.shards.iter().map(|shard| shard.region.as_str()).collect();
    assert_eq!(regions, ["", "north", "north", "east", "east", "west", "west"]);
    assert!(reported.regions.iter().all(|region| (region.survives(), region.voters) == (Survival::Region, 3)));
}

#[tokio::test]
async fn drain_needs_enough_remaining_voters() {
    let cluster = Cluster::start().await;
    let operator = cluster.client(&[OPS]);
    operator.set_node_state("b", NodeState::Draining).await.unwrap();
    for state in [NodeState::Draining, NodeState::Leaving] {
        assert_eq!(refusal_reason(operator.set_node_state("a", state).await), Reason::TooFewNodes);
    }
    assert_eq!(refusal_reason(operator.set_region_policy("north", Survival::Region, 5).await), Reason::TooFewNodes);
    assert_eq!(
        refusal_reason(operator.move_shard(100, &["b".into()]).await),
        Reason::InvalidRequest,
        "node b is draining"
    );
    operator.move_shard(100, &["d".into()]).await.unwrap();
    operator.set_region_policy("west", Survival::Zone, 3).await.unwrap();
    let reported = operator.topology().await.unwrap();
    assert_eq!((reported.nodes[1].state(), reported.nodes[0].state()), (NodeState::Draining, NodeState::Active));
    assert_eq!(
        (reported.shards[1].placed.as_slice(), reported.regions[2].survives()),
        (&["d".to_owned()][..], Survival::Zone)
    );
}

#[tokio::test]
async fn leadership_transfers_only_to_eligible_nodes() {
    let operator = Cluster::start().await.client(&[OPS]);
    operator.transfer_leader(100, "a").await.unwrap();
    operator.transfer_leader(100, "b").await.unwrap();
    for (node, expected) in
        [("c", "the node lacks the keys of the shard's region"), ("d", "the node is not a voter in this shard")]
    {
        let refused = operator.transfer_leader(100, node).await.unwrap_err();
        let reported = metadata(refused.status().unwrap());
        assert_eq!((refused.reason(), reported["why"].as_str()), (Some(Reason::InvalidRequest), expected));
    }
    assert_eq!(
        refusal_reason(operator.transfer_leader(7, "b").await),
        Reason::InvalidRequest,
        "there is no such shard"
    );
}

#[tokio::test]
async fn repeated_directory_split_is_accepted_and_moves_all_slots() {
    let cluster = Cluster::start().await;
    let client = cluster.client(&[OPS]);
    for _ in 0..2 {
        client.move_slots(1, None, 1).await.unwrap();
    }
    let topology = client.topology().await.unwrap();
    let transfer = topology.transfer.unwrap();
    assert_eq!((topology.map_epoch, transfer.from, transfer.slots), (2, 1, 1_024));
}
