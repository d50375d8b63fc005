//! Measures `diagnose` on generated incidents, and the detection of anomalies in a simulated week. `--nocapture` prints
//! the results, and `KINDRED_TEST_SEED` selects other incidents.
#![allow(clippy::unwrap_used)]

mod few_users;
mod generator;
mod outages;
mod recording;
mod records;
mod site;
mod week;
mod world;

use kindred_health::diagnosis::{Advice, Cause, diagnose};
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use crate::generator::{KINDS, Kind, generate};

const INCIDENTS_PER_KIND: u32 = 200;

#[derive(Default)]
struct Score {
    right: u32,
    /// UNKNOWN although there was a cause to find. It counts as a miss.
    unknown: u32,
    wrong: u32,
}

fn seed() -> u64 {
    std::env::var("KINDRED_TEST_SEED").map_or(1, |seed| seed.parse().unwrap())
}

fn score(kind: Kind) -> Score {
    let mut rng = StdRng::seed_from_u64(seed() << 8 | kind as u64);
    let mut score = Score::default();
    for _ in 0..INCIDENTS_PER_KIND {
        let incident = generate(&mut rng, kind);
        let found = diagnose(&incident.snapshot, &incident.report);
        let names = |subject: &Option<String>| subject.as_ref().is_none_or(|subject| found.subject.contains(subject));
        if incident.truth.iter().any(|(cause, subject)| found.cause == *cause && names(subject)) {
            score.right += 1;
        } else {
            *(if found.cause == Cause::Unknown { &mut score.unknown } else { &mut score.wrong }) += 1;
            let attempts: u64 = incident.snapshot.succeeded(kindred_health::steps::Step::Scan);
            let error = &incident.report.error;
            let faults = &incident.faults;
            let truth = &incident.truth;
            eprintln!("{kind:?}: {:?} for {error}, not {truth:?}; {attempts} attempts, {faults:?}", found.cause);
        }
        let is_local = matches!(found.cause, Cause::LocalState);
        assert!(is_local || !found.advice.contains(&Advice::Relink), "{found:?} for {:?}", incident.report);
    }
    score
}

#[test]
fn at_least_95_percent_of_diagnoses_are_right_and_under_1_percent_are_wrong() {
    // Tiny samples are left out, so that their easy answers do not raise the share.
    let kinds = KINDS.into_iter().filter(|kind| *kind != Kind::TinySample);
    let scores: Vec<_> = kinds.map(|kind| (kind, score(kind))).collect();
    for (kind, Score { right, unknown, wrong }) in &scores {
        println!("{kind:?}: {right} right, {unknown} unknown, {wrong} wrong");
    }
    let right: u32 = scores.iter().map(|(_, score)| score.right).sum();
    let total: u32 = scores.iter().map(|_| INCIDENTS_PER_KIND).sum();
    assert!(100 * right >= 95 * total, "{right} of {total} diagnoses are right");
    let wrong: u32 = scores.iter().map(|(_, score)| score.wrong).sum();
    assert!(100 * wrong < total, "{wrong} of {total} diagnoses name a wrong cause");
}

#[test]
fn tiny_samples_give_unknown() {
    assert_eq!(score(Kind::TinySample).right, INCIDENTS_PER_KIND);
}
