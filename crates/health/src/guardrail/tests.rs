//! Seeded simulations of rollouts. With `--nocapture` they print the rates of detection and of false alarms.

use kindred_wire::reason::Reason;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use rand_distr::{Binomial, Distribution as _};

use super::*;
use crate::funnel::{ReasonCount, Segment};
use crate::outcome::Outcome;
use crate::snapshot::Stage;
use crate::steps::{Attempt, LossReason, Step, StepResult};

type Observation = (Step, StepResult);

fn binomial(rng: &mut StdRng, trials: u64, chance: f64) -> u64 {
    Binomial::new(trials, chance).unwrap().sample(rng)
}

fn pick<T: Copy>(rng: &mut StdRng, values: &[T]) -> T {
    values[rng.random_range(..values.len())]
}

fn counts(candidate: (u64, u64), control: (u64, u64)) -> Counts {
    let (candidate_failures, candidate_attempts) = candidate;
    let (control_failures, control_attempts) = control;
    Counts { candidate_attempts, candidate_failures, control_attempts, control_failures }
}

/// Whether a stage whose only trouble is failed links is rolled back.
fn is_rolled_back(totals: Counts, percent: u32, stages: u32) -> bool {
    let arm = |attempts: u64, failed| {
        let failures = vec![ReasonCount::new(Stage::Approve, "PROOF_INVALID", failed)];
        let counts = Segment { linked: attempts - failed, failures, ..Segment::default() };
        ArmCounts { counts, ..ArmCounts::default() }
    };
    let candidate = arm(totals.candidate_attempts, totals.candidate_failures);
    let control = arm(totals.control_attempts, totals.control_failures);
    let plan = StagePlan { percent, stages, expected_reasons: &[], selects_old_versions: false };
    assess(&TrialCounts { candidate, control, ..TrialCounts::default() }, &plan).breach.is_some()
}

/// The attempts and failures of some devices. One that fails does so again with probability 1/2, up to `tries` times.
fn outcomes(rng: &mut StdRng, devices: u64, rate: f64, tries: u32) -> (u64, u64) {
    let first = binomial(rng, devices, rate);
    let mut failing = first;
    let mut failures = first;
    for _ in 1..tries {
        failing = binomial(rng, failing, 0.5);
        failures += failing;
    }
    (devices - first + failures, failures)
}

/// Runs a rollout of a harmless policy, with an evaluation after every interval. Returns whether it is rolled back.
fn is_healthy_rollout_halted(rng: &mut StdRng, tries: u32) -> bool {
    let stages = rng.random_range(1..=5);
    let baseline = pick(rng, &[0.001, 0.01, 0.02, 0.05, 0.1, 0.3]);
    let devices_max = pick(rng, &[5, 50, 500, 5_000]);
    (0..stages).any(|_| {
        let percent = pick(rng, &[1, 5, 10, 25, 50, 75, 95]);
        let mut totals = Counts::default();
        let mut rate = baseline;
        (0..rng.random_range(10..60)).any(|_| {
            // Outages of any severity begin and end, and hit both arms.
            if rng.random_bool(0.05) {
                rate = if rate == baseline { rng.random_range(0.3..1.0) } else { baseline };
            }
            let devices = rng.random_range(0..=devices_max);
            let candidates = binomial(rng, devices, f64::from(percent) / 100.0);
            let (attempts, failures) = outcomes(rng, candidates, rate, tries);
            totals.candidate_attempts += attempts;
            totals.candidate_failures += failures;
            let (attempts, failures) = outcomes(rng, devices - candidates, rate, tries);
            totals.control_attempts += attempts;
            totals.control_failures += failures;
            evaluate(totals, percent, stages).is_breached || is_rolled_back(totals, percent, stages)
        })
    })
}

fn assert_rarely_halts(rollouts: usize, tries: u32) {
    let mut rng = StdRng::seed_from_u64(tries.into());
    let halted = (0..rollouts).filter(|_| is_healthy_rollout_halted(&mut rng, tries)).count();
    println!("{halted} of {rollouts} healthy rollouts halted, with up to {tries} failures per device");
    assert!(halted * 100 < rollouts, "{halted} of {rollouts}");
}

#[test]
fn fewer_than_one_percent_of_healthy_rollouts_halt() {
    assert_rarely_halts(10_000, 1);
}

#[test]
fn devices_that_fail_repeatedly_rarely_halt_a_healthy_rollout() {
    assert_rarely_halts(10_000, 5);
}

/// The candidate's attempts until the first of three stages is rolled back, if the policy loses this share of the links
/// that would succeed. It is evaluated whenever the traffic has grown by 2 %.
fn attempts_to_detect(rng: &mut StdRng, loss: f64, percent: u32) -> u64 {
    const BASELINE: f64 = 0.02;
    let mut totals = Counts::default();
    while !is_rolled_back(totals, percent, 3) {
        let devices = 1 + (totals.candidate_attempts + totals.control_attempts) / 50;
        let candidates = binomial(rng, devices, f64::from(percent) / 100.0);
        totals.candidate_attempts += candidates;
        totals.candidate_failures += binomial(rng, candidates, 1.0 - (1.0 - BASELINE) * (1.0 - loss));
        totals.control_attempts += devices - candidates;
        totals.control_failures += binomial(rng, devices - candidates, BASELINE);
        assert!(totals.candidate_attempts < 1_000_000, "a loss of {loss} is never detected");
    }
    totals.candidate_attempts
}

#[test]
fn losses_are_detected() {
    let mut rng = StdRng::seed_from_u64(1);
    let mut table = "candidate attempts until rollback, median and 95th percentile\n".to_owned();
    for percent in [1, 10, 50] {
        table += &format!("{percent:2} % cohort:");
        for (loss, p95_max) in [(0.05, 3_000), (0.2, 350), (1.0, 40)] {
            let mut runs: Vec<_> = (0..400).map(|_| attempts_to_detect(&mut rng, loss, percent)).collect();
            runs.sort_unstable();
            let median = runs[199];
            let p95 = runs[379];
            table += &format!("  loss {:3.0} %: {median:4} {p95:4}", loss * 100.0);
            assert!(p95 <= p95_max, "{table}");
        }
        table.push('\n');
    }
    print!("{table}");
}

#[test]
fn the_e_value_starts_at_one_and_stages_share_the_budget() {
    assert_eq!(evaluate(Counts::default(), 10, 4), Verdict { e_value: 1.0, threshold: 400.0, is_breached: false });
}

#[test]
fn a_few_failures_in_a_small_cohort_are_not_enough() {
    assert!(!evaluate(counts((9, 9), (0, 900)), 1, 1).is_breached);
    assert!(evaluate(counts((10, 10), (0, 900)), 1, 1).is_breached);
}

#[test]
fn a_candidate_that_fails_no_more_often_is_never_rolled_back() {
    // Ten times its share of attempts at the same failure rate; a better candidate; an empty control.
    for totals in [counts((500, 10_000), (450, 9_000)), counts((0, 1_000), (900, 9_000)), counts((50, 50), (0, 0))] {
        assert!(evaluate(totals, 10, 1).e_value <= 1.0 + 1e-9, "{totals:?}");
    }
}

#[test]
fn any_counts_give_a_finite_verdict() {
    let mut rng = StdRng::seed_from_u64(1);
    for _ in 0..5_000 {
        let [a, b, c, d] = [(); 4].map(|()| pick(&mut rng, &[0, 1, 1_000, u64::MAX]));
        let percent = pick(&mut rng, &[0, 1, 95, 100, u32::MAX]);
        let stages = pick(&mut rng, &[0, 1, u32::MAX]);
        let verdict = evaluate(counts((a, b), (c, d)), percent, stages);
        assert!(verdict.e_value.is_finite() && verdict.e_value >= 0.0 && verdict.threshold >= 100.0, "{verdict:?}");
    }
}

/// A stage that gives half of its devices the new policy. `user` says what happens to each, and to whose account.
fn run_stage(expected: &[&str], is_old: bool, user: impl Fn(u32, bool) -> (u32, Vec<Observation>)) -> Assessment {
    let mut ledger = TrialLedger::default();
    for (number, is_candidate) in (0..200).map(|number| (number / 2, number % 2 == 0)) {
        let (account, observations) = user(number, is_candidate);
        let platform = if number < 30 { "web" } else { "windows" };
        for (step, result) in observations {
            ledger.record((1, 0, is_candidate), platform, step, result, &Attempt::new(&[account], &[]));
        }
    }
    let [candidate, control] = [true, false].map(|is_candidate| ledger.counts((1, 0, is_candidate)));
    let expected_reasons: Vec<_> = expected.iter().map(|reason| (*reason).to_owned()).collect();
    let plan = StagePlan { percent: 50, stages: 2, expected_reasons: &expected_reasons, selects_old_versions: is_old };
    assess(&TrialCounts { candidate, control, ..TrialCounts::default() }, &plan)
}

const SUCCESS: StepResult = StepResult::Succeeded(None);
const OPENED: Observation = (Step::Open, SUCCESS);
const ANSWERED: Observation = (Step::Answer, SUCCESS);
const LINKS: [Observation; 4] = [OPENED, ANSWERED, (Step::Approve, SUCCESS), (Step::Link, SUCCESS)];
const OUTDATED: Observation = (Step::Open, StepResult::Lost(LossReason::Refused(Reason::ClientOutdated)));

#[test]
fn expected_refusals_are_shown_and_capped() {
    let refusing = |percent: u32, is_old, also: &[Observation]| {
        run_stage(&["CLIENT_OUTDATED"], is_old, |number, is_candidate| {
            match is_candidate && number % 10 < percent / 10 {
                true => (number, [&[OUTDATED], also].concat()),
                false => (number, LINKS.into()),
            }
        })
    };
    let intended = refusing(30, false, &[]);
    assert_eq!((intended.expected_refusals, intended.refused_share, intended.breach), (30, 0.3, None));
    assert_eq!(refusing(100, false, &[]).breach, Some(Breach::Refusals));
    assert_eq!(refusing(100, true, &[]).breach, None, "the stage selects the old versions");
    assert_eq!(refusing(100, false, &LINKS[1..]).breach, None, "the devices link in another way");

    let on_web = run_stage(&["CLIENT_OUTDATED"], false, |number, is_candidate| match is_candidate && number < 30 {
        true => (number, vec![OUTDATED]),
        false => (number, LINKS.into()),
    });
    assert_eq!((on_web.refused_share, on_web.breach), (0.3, Some(Breach::Refusals)));
    let diluted = refusing(100, false, &[OPENED; 9]);
    assert_eq!((diluted.refused_share, diluted.breach), (0.1, Some(Breach::Refusals)));
}

#[test]
fn expected_refusals_of_every_ticket_are_a_breach() {
    let failures = vec![ReasonCount::new(Stage::Open, "CLIENT_OUTDATED", 50)];
    let candidate = ArmCounts { counts: Segment { failures, ..Segment::default() }, ..ArmCounts::default() };
    let expected_reasons = &["CLIENT_OUTDATED".to_owned()];
    let plan = StagePlan { percent: 50, stages: 1, expected_reasons, selects_old_versions: false };
    let trial = TrialCounts { candidate, ..TrialCounts::default() };
    assert_eq!(assess(&trial, &plan).breach, Some(Breach::Refusals));
}

#[test]
fn owners_who_deny_or_give_up_in_both_arms_rarely_halt_a_rollout() {
    let mut rng = StdRng::seed_from_u64(1);
    let mut is_halted = || {
        let percent = pick(&mut rng, &[5, 25, 50]);
        let mut trial = TrialCounts::default();
        let plan = StagePlan { percent, stages: 1, expected_reasons: &[], selects_old_versions: false };
        (0..30).any(|_| {
            let candidates = binomial(&mut rng, 200, f64::from(percent) / 100.0);
            for (arm, scans_due) in [(&mut trial.candidate, candidates), (&mut trial.control, 200 - candidates)] {
                let abandoned = binomial(&mut rng, scans_due, 0.3);
                let denied = binomial(&mut rng, scans_due - abandoned, 0.05);
                let counts = Segment {
                    scans_due,
                    linked: scans_due - abandoned - denied,
                    unfinished: vec![ReasonCount::new(Stage::Approve, "TICKET_EXPIRED", abandoned)],
                    declined: vec![ReasonCount::new(Stage::Approve, "TICKET_DENIED", denied)],
                    ..Segment::default()
                };
                arm.add(&ArmCounts { counts, ..ArmCounts::default() });
            }
            assess(&trial, &plan).breach.is_some()
        })
    };
    let halted = (0..1_000).filter(|_| is_halted()).count();
    assert!(halted < 10, "{halted} of 1,000");
}

#[test]
fn a_policy_that_makes_owners_deny_or_give_up_is_rolled_back() {
    for (outcome, ending) in [
        (
            Outcome::Denied,
            vec![OPENED, ANSWERED, (Step::Approve, StepResult::Lost(LossReason::Declined(Reason::TicketDenied)))],
        ),
        (Outcome::ScanUnfinished, vec![OPENED, (Step::Answer, StepResult::Lost(LossReason::NoAnswer))]),
    ] {
        let giving_up = |percent: u32| {
            run_stage(&["NO_ANSWER"], false, |number, is_candidate| {
                match number < if is_candidate { percent } else { 10 } {
                    true => (number, ending.clone()),
                    false => (number, LINKS.into()),
                }
            })
        };
        assert_eq!([12, 70].map(|percent| giving_up(percent).breach), [None, Some(Breach::Harm(outcome))]);
    }
}

#[test]
fn one_source_neither_forces_a_rollback_nor_prevents_one() {
    for expected in [&[][..], &["CLIENT_OUTDATED"]] {
        let forced = run_stage(expected, false, |number, is_candidate| match is_candidate && number < 90 {
            true => (7_000, vec![OUTDATED]),
            false => (number, LINKS.into()),
        });
        assert_eq!(forced.breach, None, "{forced:?}");
    }
    let masked = run_stage(&[], false, |number, is_candidate| match number < 50 {
        true => (if is_candidate { number } else { 7_000 }, vec![OUTDATED]),
        false => (number, LINKS.into()),
    });
    assert_eq!(masked.breach, Some(Breach::Harm(Outcome::LinkFailed)));
}
