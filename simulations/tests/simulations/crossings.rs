//! How often a link goes from region to region.

use std::process::Command;

/// What one node asks of another, Raft's own aside.
#[derive(Debug, PartialEq, Eq)]
struct Asked {
    from: String,
    to: String,
}

/// The requests between the phone's approval and its receipt, for each link of a run. The cluster has one node in each region.
fn links(seed: u64) -> Vec<Vec<Asked>> {
    let (seed, filter) = (seed.to_string(), "off,kindred_replica::link=trace");
    let args = ["run", "abroad", "--seed", &seed, "--trace", filter];
    let ran = Command::new(env!("CARGO_BIN_EXE_sim")).args(args).output().unwrap();
    let (trace, error) = (String::from_utf8_lossy(&ran.stdout), String::from_utf8_lossy(&ran.stderr));
    assert!(ran.status.success(), "sim run abroad --seed {seed}\n{error}");
    let (mut links, mut link) = (Vec::new(), None);
    for line in trace.lines() {
        if line.ends_with("the phone approves") {
            link = Some(Vec::new());
        } else if line.ends_with("the phone has its receipt") {
            links.extend(link.take());
        } else if let Some(link) = &mut link
            && ["KIND_SUBMIT", "KIND_QUERY"].iter().any(|kind| line.contains(kind))
        {
            let field = |name: &str| line.split_once(name).unwrap().1.split('"').next().unwrap().to_owned();
            link.push(Asked { from: field("from=\""), to: field("to=\"") });
        }
    }
    links
}

#[test]
fn a_link_over_three_regions_takes_two_round_trips_between_them() {
    let ask = |to: &str| Asked { from: "amsterdam-0".into(), to: to.into() };
    let mut both = 0;
    for seed in 1..=3 {
        let links = links(seed);
        assert_eq!(links.len(), 3, "seed {seed}");
        for asked in links {
            let by_frontend = asked.iter().filter(|asked| asked.from == "amsterdam-0").count();
            assert!(by_frontend <= 2, "seed {seed}: {asked:?}");
            // Whoever is asked asks nobody before it answers. Behind the link the account's shard tells the ticket's, and nobody waits for that.
            assert!(asked.iter().take(by_frontend).all(|asked| asked.from == "amsterdam-0"), "seed {seed}: {asked:?}");
            both += usize::from(asked.starts_with(&[ask("chennai-0"), ask("boston-0")]));
        }
    }
    assert!(both > 0, "no region led its own shard, so that nothing was counted");
}
