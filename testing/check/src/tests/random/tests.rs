//! The checkers accept every valid history and flag every corrupted one, and the two linearizability checks agree.
use std::collections::BTreeMap;

use rand::SeedableRng as _;
use rand::rngs::StdRng;

use super::corruptions;
use super::generator::{history, without_versions};
use crate::checkers::session_set::{durability, linearizability, siblings, versions};
use crate::history::Operation;
use crate::report::check_history;
use crate::search::{SearchResult, search};
use crate::timeline::Timeline;

const ACCOUNTS: [&str; 2] = ["a", "b"];

#[test]
fn valid_histories_pass() {
    for seed in 0..250 {
        let events = history(seed, 700, &ACCOUNTS);
        let report = check_history(&events);
        assert_eq!(report.violations, [], "seed {seed}");
        let is_judged = |name: &str| report.not_judged.iter().all(|other| other != name);
        assert!(
            ["siblings_lost", "not_linearizable", "two_leaders", "not_served"].into_iter().all(is_judged),
            "{seed}"
        );
        assert_eq!(check_history(&without_versions(&events)).violations, [], "seed {seed}, without versions");
    }
}

#[test]
fn generated_histories_are_not_trivial() {
    let mut links = 0;
    let mut refused = 0;
    let mut unknown = 0;
    for seed in 0..100 {
        let report = check_history(&history(seed, 700, &ACCOUNTS));
        links += report.links_completed;
        refused += report.refused;
        unknown += report.unknown;
    }
    assert!(links > 200 && refused > 200 && unknown > 200, "{links} links, {refused} refused, {unknown} unknown");
}

#[test]
fn every_corruption_is_detected() {
    let mut table: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for seed in 0..150 {
        let events = history(seed, 700, &ACCOUNTS);
        let mut rng = StdRng::seed_from_u64(seed);
        let by_note = [("two leaders in one term", corruptions::add_second_leader(&events))];
        let by_outcome = corruptions::ALL.iter().map(|change| (change.name, change.apply(&events, &mut rng)));
        for (name, changed) in by_outcome.chain(by_note) {
            let Some(changed) = changed else { continue };
            let (made, found) = table.entry(name).or_default();
            *made += 1;
            *found += u64::from(!check_history(&changed).is_clean());
        }
    }
    for (name, (made, found)) in &table {
        assert!(*made >= 20, "{name}: only {made} cases were generated");
        assert_eq!(made, found, "{name}");
    }
    assert_eq!(table.len(), corruptions::ALL.len() + 1);
}

#[test]
fn version_sweep_and_search_agree() {
    // Corruptions that both checks can detect: those of sets, verdicts and version order.
    let both = [
        "a list drops a sibling",
        "a list shows an unlinked session",
        "a read goes back by one version",
        "a read is far ahead",
        "SIGNED_OUT becomes VALID",
        "two links swap their versions",
        "a receipt drops a sibling",
    ];
    let mut decided = (0, 0);
    for seed in 0..200 {
        let good = history(seed, 140, &["a"]);
        let mut rng = StdRng::seed_from_u64(seed);
        let kinds = corruptions::ALL.iter().filter(|change| both.contains(&change.name));
        let mut cases: Vec<_> =
            kinds.filter_map(|change| Some((change.name, change.apply(&good, &mut rng)?))).collect();
        cases.push(("nothing", good));
        for (name, events) in cases {
            let timeline = Timeline::new(&events).unwrap();
            let checks = [linearizability::check, versions::check, siblings::check, durability::check];
            let swept: Vec<_> = checks.iter().flat_map(|check| check(&timeline)).collect();
            let found = search(&timeline, "a", true);
            if found == SearchResult::Undecided {
                continue;
            }
            // The search ignores sessions whose link no reply reported; the sweep sees them in sets and tombstones.
            let may_miss = !swept.is_empty() && has_unreported_link(&timeline);
            if (found == SearchResult::Linearizable) != swept.is_empty()
                && !(found == SearchResult::Linearizable && may_miss)
            {
                let line = |event| serde_json::to_string(event).unwrap() + "\n";
                let lines = events.iter().map(line).collect::<String>();
                panic!(
                    "seed {seed}, {name}: the search returned {found:?}, but the sweep returned {swept:?} for\n{lines}"
                );
            }
            match found {
                SearchResult::Linearizable => decided.0 += u64::from(!may_miss),
                _ => decided.1 += 1,
            }
        }
    }
    println!("sweep and search agree on {} linearizable and {} non-linearizable histories", decided.0, decided.1);
    assert!(decided.0 >= 150 && decided.1 >= 300, "{decided:?} were decided");
}

fn has_unreported_link(timeline: &Timeline<'_>) -> bool {
    let targeted = timeline.operations.iter().filter_map(|op| match op.op {
        Operation::Validate { session, .. } | Operation::Unlink { session, .. } => Some(session.as_str()),
        _ => None,
    });
    let shown = timeline.sets("a").flat_map(|set| set.sessions.iter().map(|member| member.id.as_str()));
    targeted.chain(shown).any(|session| !timeline.origins.contains_key(session))
}
