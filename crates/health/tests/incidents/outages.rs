//! Outages from their start to their end, and ordinary events that must stay quiet.

use kindred_health::diagnosis::{Cause, Report, SafeStep};
use kindred_health::faults::{self, FaultState, Severity};
use kindred_health::limits::{GROUPS_MAX, RECORD_BYTES_MAX};
use kindred_health::snapshot::Stage;
use kindred_health::sources;
use kindred_health::steps::{Journey, LossReason, Step, StepResult, Success, totals};
use kindred_wire::pb::status::v1 as pb;

use crate::recording::lost;
use crate::site::{Site, User};

type Change = fn(&mut User);

const CRAWL: Change = |it| it.lose_if(it.version == "5.3", Step::History, "TOO_SLOW");
const LOST_APPROVALS: Change = |it| it.lose_if(it.phone == "8.1", Step::Answer, "NO_ANSWER");
const BAD_GATEWAY: Change = |it| it.lose_if(it.gateway == "gw-2", Step::Open, "GATEWAY_ORIGIN");
const BAD_BROWSER: Change = |it| it.lose_if(it.browser == "Safari", Step::Open, "PROOF_INVALID");

fn report(stage: Stage, error: &str) -> Report {
    Report { stage, error: error.into(), platform: "web".into(), app_version: "5.3".into(), ..Report::default() }
}

#[test]
fn each_outage_is_one_record_that_is_named_within_three_minutes_and_ends() {
    use Severity::{Critical, Notice, Outage, Warning};
    let outages: [(Change, &str, &[Severity]); 12] = [
        (|it| it.lose_if(true, Step::Open, "CLIENT_OUTDATED"), "CLIENT_OUTDATED", &[Warning]),
        (CRAWL, "too slow to finish in time for companions with web 5.3", &[Critical]),
        (LOST_APPROVALS, "no approval in time for approvers with ios 8.1", &[Critical]),
        (BAD_GATEWAY, "the gateway gw-2, because a gateway refuses their page's origin", &[Warning]),
        (BAD_BROWSER, "companions with Safari", &[Critical, Outage]),
        (
            |it| it.lose_if(it.version == "5.3", Step::StayLinked, "REPEATED_LINK"),
            "again for companions with web 5.3",
            &[Critical],
        ),
        (
            |it| it.lose_if(it.tenant == "b", Step::Link, "EPOCH_CHANGED"),
            "tenant is b (EPOCH_CHANGED)",
            &[Critical, Outage],
        ),
        (|it| it.lose_if(true, Step::Open, "OVERLOADED"), "across the service", &[Outage]),
        (|it| it.twist = Some((Step::Open, StepResult::Succeeded(Some(5_000)))), "unusually slow", &[Warning]),
        (
            |it| it.twist = (it.version == "5.3").then_some((Step::History, StepResult::Reported("TIMEOUT"))),
            "5.3, according",
            &[Warning],
        ),
        (
            |it| {
                if it.version == "5.3" {
                    (it.version, it.scans) = ("5.4", 0)
                }
            },
            "never scanned for companions with web 5.4",
            &[Notice],
        ),
        (
            |it| it.lose_if(it.browser == "Chrome" && it.os == "Windows", Step::History, "COMPANION_FAILED"),
            "with Chrome among companions on Windows",
            &[Critical],
        ),
    ];
    for (seed, (change, cause, severities)) in (0..).zip(outages) {
        let mut site = Site::new(seed);
        site.run(180, change);
        assert!(site.faults.len() == 1 && site.causes()[0].contains(cause), "{cause}: {:#?}", site.causes());
        site.run(if *severities == [Notice] { 1_900 } else { 1_000 }, |_| {});
        let [fault] = &site.faults[..] else { panic!("{cause}: {:#?}", site.faults) };
        assert!(!fault.is_open() && fault.cause.contains(cause) && severities.contains(&fault.severity), "{fault:#?}");
        assert!(site.messages.len() <= 6, "{:#?}", site.messages);
    }
}

#[test]
fn a_record_has_its_start_users_and_tickets_and_outlasts_a_pause() {
    let mut site = Site::new(0);
    let start_ms = site.now_ms;
    let retrying: Change = |it| {
        it.scans = if it.phone == "8.1" { 3 } else { 1 };
        it.lose_if(it.phone == "8.1", Step::Approve, "PROOF_INVALID");
    };
    site.run(120, retrying);
    let fault = site.faults[0].clone();
    assert!(fault.started_ms.abs_diff(start_ms) <= 20_000 && (25..60).contains(&fault.users), "{fault:#?}");
    assert_eq!((fault.tickets.len(), fault.differences[0].value.as_str()), (3, "8.1"));
    site.run(40, |_| {});
    assert_eq!(site.faults[0].state, FaultState::Recovering);
    site.run(60, retrying);
    assert_eq!((site.faults.len(), site.faults[0].state), (1, FaultState::Active));
}

#[test]
fn a_fault_does_not_become_usual_and_ordinary_losses_do_not_revive_it() {
    let mut site = Site::new(0);
    site.run(600, LOST_APPROVALS);
    assert!(site.history.baseline("a", site.now_ms, Default::default()).seconds <= 240);
    let mut states = vec![site.faults[0].state];
    for _ in 0..60 {
        site.run(10, |_| {});
        states.push(site.faults[0].state);
    }
    states.dedup();
    assert_eq!(states, [FaultState::Active, FaultState::Recovering, FaultState::Ended]);
}

#[test]
fn a_backend_that_signs_users_out_is_named_in_a_young_cluster() {
    let mut site = Site::new(0);
    let labels = [("platform", "operator"), ("backend", "billing"), ("signed_out_platform", "web")];
    for account in 0..25 {
        let result = StepResult::Lost(LossReason::SignedOut("ADMIN_REVOKED"));
        site.record(&labels, Step::SignOut, result, &[sources::account(2 * account)]);
        site.run(2, |_| {});
    }
    assert_eq!(site.causes(), ["Unusually many sessions are ended by the backend billing (ADMIN_REVOKED)"]);
}

#[test]
fn a_fault_recovers_after_a_restart() {
    let mut site = Site::new(0);
    site.run(90, CRAWL);
    site.users_per_minute = 0;
    site.restart();
    site.run(90, |_| {});
    assert_eq!((site.faults.len(), site.faults[0].state), (1, FaultState::Recovering));
}

#[test]
fn a_refusal_is_told_by_its_largest_step_and_is_no_reason_for_a_rollback() {
    let mut site = Site::new(0);
    for number in 0..40 {
        let (version, result) =
            if number < 12 { ("9.9", lost("GATEWAY_ORIGIN")) } else { ("5.2", StepResult::Succeeded(None)) };
        site.record(&[("app_version", version)], Step::Connect, result, &[sources::address(2 * number)]);
    }
    site.run(10, |_| {});
    assert!(site.faults[0].next_step.contains("Try the release 9.9 yourself"), "{:?}", site.faults);
    site.run(60, |it| it.lose_if(true, Step::Open, "GATEWAY_ORIGIN"));
    assert_eq!((site.faults.len(), site.faults[0].step()), (1, Step::Open), "{:?}", site.causes());
}

#[test]
fn several_faults_stay_apart_and_change_the_message_rarely() {
    let mut site = Site::new(0);
    site.users_per_minute = 120;
    let changes = [CRAWL, LOST_APPROVALS, BAD_GATEWAY];
    (1..=3).for_each(|count| site.run(120, |user| changes[..count].iter().for_each(|change| change(user))));
    site.run(1_000, |_| {});
    assert!(site.faults.len() == 3 && site.faults.iter().all(|fault| !fault.is_open()), "{:#?}", site.faults);
    assert!(site.messages.len() <= 8, "{:#?}", site.messages);
}

#[test]
fn ordinary_events_open_no_record() {
    let events: [(&str, Change); 7] = [
        ("unscanned codes", |it| it.opens = 30),
        ("a quiet night", |it| [it.opens, it.scans] = [u32::from(it.luck < 0.03); 2]),
        ("a new release", |it| it.version = "5.4"),
        ("a new release of the phone app", |it| it.phone = if it.phone == "8.1" { "8.2" } else { it.phone }),
        ("a drained gateway", |it| it.gateway = "gw-1"),
        ("retries", |it| {
            it.scans = if it.luck < 0.02 { 20 } else { 1 };
            it.lose_if(it.luck < 0.02, Step::Approve, "PROOF_INVALID");
        }),
        ("a stranger", |it| {
            if it.luck < 0.1 {
                (it.address, it.opens) = (7, 100);
                it.lose_if(true, Step::Open, "GATEWAY_ORIGIN");
            }
        }),
    ];
    for (seed, (name, change)) in (0..).zip(events) {
        let mut site = Site::new(seed);
        site.run(300, change);
        let diagnosis = site.diagnose(&report(Stage::Approve, "PROOF_INVALID"), "Chrome");
        assert!(matches!(diagnosis.cause, Cause::Unknown | Cause::LocalState), "{name}: {diagnosis:?}");
        site.run(300, |_| {});
        assert_eq!(site.causes(), [""; 0], "{name}");
    }
}

#[test]
fn diagnose_blames_a_network_only_on_evidence() {
    use SafeStep::{CheckClock, OtherBrowser, OtherNetwork, PrivateWindow, Refresh};
    let mut site = Site::new(0);
    let all = [Refresh, OtherBrowser, PrivateWindow, CheckClock, OtherNetwork];
    for (stage, steps) in [(Stage::Scan, &all[..]), (Stage::Approve, &[Refresh]), (Stage::History, &all)] {
        let diagnosis = site.diagnose(&report(stage, "TIMEOUT"), "Chrome");
        assert_eq!((diagnosis.cause, &diagnosis.steps[..]), (Cause::Unknown, steps));
    }
    let unreachable = report(Stage::Open, "NETWORK");
    for (address, cause) in
        [(1, Cause::LocalNetwork), (1, Cause::LocalNetwork), (3, Cause::LocalNetwork), (5, Cause::Unknown)]
    {
        let labels = unreachable.counted_labels();
        site.record(
            &Vec::from_iter(labels.iter()),
            Step::Open,
            StepResult::Reported("NETWORK"),
            &[sources::address(address)],
        );
        assert_eq!(site.diagnose(&unreachable, "Chrome").cause, cause);
    }
    site.run(90, BAD_BROWSER);
    let diagnosis = site.diagnose(&report(Stage::Open, "PROOF_INVALID"), "Safari");
    assert_eq!((diagnosis.subject.as_str(), diagnosis.steps), ("Safari", vec![OtherBrowser]));
}

#[test]
fn a_public_diagnosis_names_no_server() {
    let mut site = Site::new(0);
    site.run(90, BAD_GATEWAY);
    let diagnosis = site.diagnose(&report(Stage::Open, "NETWORK"), "Chrome");
    assert!(diagnosis.cause != Cause::LocalNetwork && !format!("{diagnosis:?}").contains("gw-2"), "{diagnosis:?}");
}

#[test]
fn a_journey_without_a_success_or_a_loss_has_no_rate() {
    let mut site = Site::new(0);
    site.run(80, |it| it.lose_if(true, Step::History, "TOO_SLOW"));
    let snapshot = site.recorder.windows().snapshot(site.now_ms, 60);
    let share = |journey| Success::new(&snapshot).share(journey, &totals(&snapshot.groups));
    assert_eq!((share(Journey::LoadingHistory), share(Journey::SigningIn)), (Some(0.0), None));
}

#[test]
fn nodes_agree_on_one_record_and_one_that_is_cut_off_cannot_end_it() {
    let mut site = Site::new(0);
    site.run(90, CRAWL);
    let mut cut_off = site.faults.clone();
    let mut rival = site.faults[0].clone();
    rival.id = "later".into();
    rival.detected_ms += 1_000;
    site.run(150, CRAWL);
    faults::update(&mut cut_off, &[], &[], site.now_ms);
    assert!(!cut_off[0].is_open());
    for copies in [[&rival, &cut_off[0], &site.faults[0]], [&site.faults[0], &cut_off[0], &rival]] {
        let mut merged = Vec::new();
        copies.into_iter().for_each(|copy| faults::add(&mut merged, copy));
        assert_eq!(merged, site.faults);
    }
    // A clock that was a day fast has been corrected.
    faults::update(&mut site.faults, &[], &[], site.now_ms - 86_400_000);
    assert!(faults::open_worst_first(&site.faults).is_empty());
}

#[test]
fn a_history_without_steps_is_no_baseline_for_them() {
    let mut site = Site::new(0);
    let segment = pb::Segment { linked: 900, history_begun: 900, history_complete: 900, ..Default::default() };
    for quarter in 1..20 {
        let taken_at_ms = (site.now_ms / 900_000 - quarter) * 900_000;
        let (nodes_reporting, segments) = (vec!["a".into()], vec![segment.clone()]);
        let record = pb::Snapshot { taken_at_ms, window_seconds: 900, nodes_reporting, segments, ..Default::default() };
        assert!(site.history.insert(&prost::Message::encode_to_vec(&record)));
    }
    assert_eq!(site.history.baseline("a", site.now_ms, Default::default()).seconds, 60);
}

#[test]
fn a_fault_is_named_when_no_two_users_have_the_same_labels() {
    let mut site = Site::new(0);
    site.users_per_minute = 2400;
    site.run(30, |it| {
        it.tenant = it.address.to_string();
        BAD_BROWSER(it);
    });
    assert!(site.faults.len() == 1 && site.causes()[0].contains("Safari"), "{:?}", site.causes());
    assert!((300..500).contains(&site.faults[0].users), "{:#?}", site.faults);
}

#[test]
fn a_million_labels_take_bounded_memory_and_lose_no_count() {
    let mut site = Site::new(0);
    for number in 0..250_000 {
        let [a, b, c, d] = ["a", "b", "c", "label.d"].map(|prefix| format!("{prefix}{number}"));
        let labels = [("platform", &*a), ("app_version", &b), ("os", &c), (&d, "1")];
        site.record(&labels, Step::SignIn, StepResult::Succeeded(None), &[]);
    }
    site.run(10, |_| {});
    // The snapshot's own limit is higher, so these are all the groups in memory.
    let groups = site.recorder.windows().snapshot(site.now_ms, 60).groups;
    assert!(groups.iter().filter(|group| group.step(Step::SignIn).is_some()).count() <= GROUPS_MAX + 1);
    assert_eq!(totals(&groups)[0].succeeded, 250_000);
    assert_eq!(totals(&site.history.by_node(0..site.now_ms)[0].groups)[0].succeeded, 250_000);
    assert!(site.history.records().values().all(|record| record.bytes.len() <= RECORD_BYTES_MAX));
}
