//! Counts the cross-region round trips of a link.

/// A request between nodes, excluding Raft traffic.
#[derive(Debug, PartialEq, Eq)]
struct PeerRequest {
    from: String,
    to: String,
}

/// For each link of a run, the requests between the primary's approval and its receipt. Each region has one node.
fn links(seed: u64) -> Vec<Vec<PeerRequest>> {
    let trace = crate::trace("abroad", seed, Some("off,kindred_replica::transport::client=trace"));
    let mut links = Vec::new();
    let mut link = None;
    for line in trace.lines() {
        if line.ends_with("the phone approves") {
            link = Some(Vec::new());
        } else if line.ends_with("the phone has its receipt") {
            links.extend(link.take());
        } else if let Some(link) = &mut link
            && ["KIND_SUBMIT", "KIND_QUERY"].iter().any(|kind| line.contains(kind))
        {
            let field = |name: &str| line.split_once(name).unwrap().1.split('"').next().unwrap().to_owned();
            link.push(PeerRequest { from: field("from=\""), to: field("to=\"") });
        }
    }
    links
}

#[test]
fn link_across_three_regions_takes_two_round_trips() {
    let request_to = |to: &str| PeerRequest { from: "amsterdam-0".into(), to: to.into() };
    let mut both = 0;
    for seed in 1..=3 {
        let links = links(seed);
        assert_eq!(links.len(), 3, "seed {seed}");
        for requests in links {
            let by_frontend = requests.iter().filter(|request| request.from == "amsterdam-0").count();
            assert!(by_frontend <= 2, "seed {seed}: {requests:?}");
            // No shard makes a nested request before it replies. The account's shard notifies the ticket's shard
            // afterwards, off the critical path.
            assert!(
                requests.iter().take(by_frontend).all(|request| request.from == "amsterdam-0"),
                "seed {seed}: {requests:?}"
            );
            both += usize::from(requests.starts_with(&[request_to("chennai-0"), request_to("boston-0")]));
        }
    }
    assert!(both > 0, "no region led its own shard, so no round trip was measured");
}
