use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::Advice::{KeepSession, Relink, Renew, SwitchNetwork, Update, Wait};
use super::Cause::{
    Account, AppVersion, LocalClock, LocalNetwork, LocalState, Platform, Region, Rollout, Server, Unknown,
};
use super::*;
use crate::facts::{Fact, FactKind, Table};
use crate::funnel::{ReasonCount, Segment};
use crate::snapshot::Cohort;
use crate::sources::Sources;

/// A file for `kindred ctl diagnose --snapshot`.
#[derive(Default, serde::Serialize)]
struct Snapshot {
    segments: Vec<Segment>,
    baseline: Baseline,
    link_sources: Sources,
    nodes_missing: Vec<String>,
    incidents: Vec<IncidentNotice>,
    faults: Vec<Fault>,
}

#[derive(Default, serde::Serialize)]
struct Baseline {
    seconds: u64,
    segments: Vec<Segment>,
}

fn diagnose(file: &Snapshot, report: &Report) -> Diagnosis {
    let json = serde_json::to_string(file).unwrap();
    super::diagnose(
        &crate::legacy::with_steps(serde_json::from_str(&json).unwrap(), &serde_json::from_str(&json).unwrap()),
        report,
    )
}

const DENIED: &str = "TICKET_DENIED";
const REGIONS: [&str; 3] = ["eu", "us", "in"];
const PLATFORMS: [&str; 3] = ["web", "android", "ios"];
const VERSIONS: [&str; 2] = ["1.0", "2.0"];

/// Each region, platform and version. A quarter of each is a rollout's candidate, and 2 % of the attempts fail.
/// Version 2.0 has 90 % of the traffic in `eu`, and 10 % elsewhere.
fn service(attempts_per_platform: u64) -> Snapshot {
    let mut segments = Vec::new();
    for (region, platform) in REGIONS.into_iter().flat_map(|region| PLATFORMS.map(|platform| (region, platform))) {
        for version in VERSIONS {
            for (policy_version, cohort, quarters) in [(1, Cohort::Control, 3), (2, Cohort::Candidate, 1)] {
                let tenths = if (region == "eu") == (version == "2.0") { 9 } else { 1 };
                let linked = attempts_per_platform * tenths * quarters / 40;
                let region = region.into();
                let platform = platform.into();
                let app_version = version.into();
                let segment = Segment { region, platform, app_version, policy_version, cohort, ..Segment::default() };
                segments.push(Segment { linked, ..segment });
            }
        }
    }
    fail(Snapshot { segments, ..Snapshot::default() }, "OUTCOME_UNKNOWN", 0.02, |_| true)
}

/// Turns a share of the selected segments' links into failures.
fn fail(mut snapshot: Snapshot, reason: &str, share: f64, selects: impl Fn(&Segment) -> bool) -> Snapshot {
    for segment in snapshot.segments.iter_mut().filter(|segment| selects(segment)) {
        let count = (segment.linked as f64 * share).round() as u64;
        segment.linked -= count;
        segment.failures.push(ReasonCount::new(Stage::Approve, reason, count));
    }
    snapshot
}

fn faulty(share: f64, selects: impl Fn(&Segment) -> bool) -> Snapshot {
    fail(service(1_000), "SHARD_UNAVAILABLE", share, selects)
}

/// Parses `ERROR region platform version [policy]`.
fn report(text: &str) -> Report {
    let mut words = text.split(' ').map(str::to_owned);
    let [error, region, platform, app_version, policy] = [(); 5].map(|()| words.next().unwrap_or_default());
    let policy_version = policy.parse().ok();
    Report { stage: Stage::Link, error, region, platform, app_version, policy_version, ..Report::default() }
}

#[track_caller]
fn check(snapshot: &Snapshot, report: &Report, cause: Cause, subject: &str) -> Diagnosis {
    let diagnosis = diagnose(snapshot, report);
    assert_eq!((diagnosis.cause, diagnosis.subject.as_str()), (cause, subject), "{report:?}\n{diagnosis:#?}");
    diagnosis
}

#[test]
fn each_dimension_is_named() {
    let client = report("TIMEOUT us web 1.0 2");
    assert_eq!(check(&faulty(0.3, |s| s.region == "us"), &client, Region, "us").advice, [KeepSession, Wait]);
    assert_eq!(
        check(&faulty(0.3, |s| s.app_version == "1.0"), &client, AppVersion, "1.0").advice,
        [KeepSession, Update]
    );
    check(&faulty(0.3, |s| s.platform == "web"), &client, Platform, "web");
    check(&faulty(0.3, |s| s.cohort == Cohort::Candidate), &client, Rollout, "2");
    check(&faulty(0.3, |_| true), &client, Server, "");
    check(&faulty(0.3, |s| s.region != "in"), &client, Region, "us");
}

#[test]
fn a_bad_version_that_is_common_in_one_region_is_not_a_regional_fault() {
    let snapshot = faulty(0.5, |s| s.app_version == "2.0");
    let evidence = check(&snapshot, &report("TIMEOUT eu web 2.0"), AppVersion, "2.0").evidence;
    let region = evidence.iter().find(|evidence| evidence.dimension == "region").unwrap();
    assert!(region.failures * 3 > region.attempts && region.score < 1.0 && evidence[0].score > 100.0, "{evidence:#?}");
    check(&snapshot, &report("TIMEOUT eu web 1.0"), LocalNetwork, "");
}

#[test]
fn a_regional_fault_is_not_blamed_on_the_version_that_is_common_there() {
    let snapshot = faulty(0.5, |s| s.region == "eu");
    check(&snapshot, &report("TIMEOUT eu web 2.0"), Region, "eu");
    check(&snapshot, &report("TIMEOUT us web 2.0"), LocalNetwork, "");
}

#[test]
fn a_version_string_may_be_bad_on_one_platform_only() {
    let snapshot = faulty(0.5, |s| s.platform == "ios" && s.app_version == "2.0");
    check(&snapshot, &report("TIMEOUT eu ios 2.0"), AppVersion, "2.0");
    check(&snapshot, &report("TIMEOUT eu web 2.0"), LocalNetwork, "");
    check(&snapshot, &report("TIMEOUT eu ios 1.0"), LocalNetwork, "");
}

#[test]
fn of_two_faults_the_one_that_affects_the_client_is_named() {
    let snapshot = fail(faulty(0.5, |s| s.region == "in"), "PROOF_INVALID", 0.3, |s| s.platform == "ios");
    check(&snapshot, &report("TIMEOUT in web 1.0"), Region, "in");
    check(&snapshot, &report("TIMEOUT us ios 1.0"), Platform, "ios");
    check(&snapshot, &report("TIMEOUT us web 1.0"), LocalNetwork, "");
    // In both, the error decides, and otherwise the larger effect.
    check(&snapshot, &report("PROOF_INVALID in ios 1.0"), Platform, "ios");
    check(&snapshot, &report("TIMEOUT in ios 1.0"), Region, "in");
}

#[test]
fn a_fault_of_three_percent_is_named_but_a_difference_of_one_is_not() {
    check(&faulty(0.03, |s| s.region == "in"), &report("NETWORK in web 1.0"), Region, "in");
    let snapshot = fail(service(1_000_000_000), "OVERLOADED", 0.01, |s| s.region == "in");
    check(&snapshot, &report("NETWORK in web 1.0"), LocalNetwork, "");
    check(&snapshot, &report("OVERLOADED in web 1.0"), Unknown, "");
}

#[test]
fn a_rollout_is_named_only_for_clients_that_may_be_in_it() {
    let is_refused = |s: &Segment| s.cohort == Cohort::Candidate && s.platform == "web" && s.app_version == "1.0";
    let snapshot = fail(service(1_000), "CLIENT_OUTDATED", 1.0, is_refused);
    assert_eq!(
        check(&snapshot, &report("CLIENT_OUTDATED us web 1.0 2"), Rollout, "2").advice,
        [KeepSession, Update, Wait]
    );
    check(&snapshot, &report("CLIENT_OUTDATED us web 1.0"), Rollout, "2");
    check(&snapshot, &report("TIMEOUT us web 1.0 1"), LocalNetwork, "");
    check(&snapshot, &report("TIMEOUT us ios 1.0 2"), LocalNetwork, "");
}

#[test]
fn a_rollout_that_the_guardrail_stopped_early_is_still_named() {
    let mut snapshot = service(100);
    snapshot.segments.retain(|segment| segment.cohort == Cohort::Control);
    let count = crate::guardrail::CANDIDATE_FAILURES_MIN;
    let like = snapshot.segments[0].clone();
    let failures = vec![ReasonCount::new(Stage::Open, "CLIENT_OUTDATED", count)];
    snapshot.segments.push(Segment { policy_version: 2, cohort: Cohort::Candidate, linked: 0, failures, ..like });
    check(&snapshot, &report("CLIENT_OUTDATED eu web 1.0 2"), Rollout, "2");
}

#[test]
fn spellings_of_one_name_are_one_group() {
    let mut snapshot = faulty(0.3, |s| s.platform == "web");
    let expected = diagnose(&snapshot, &report("TIMEOUT eu web 2.0"));
    snapshot.segments[2].platform = " WEB ".into();
    assert_eq!(diagnose(&snapshot, &report("timeout EU Web 2.0")), expected);
}

#[test]
fn a_small_sample_is_unknown() {
    let tiny = fail(service(4), "OVERLOADED", 1.0, |s| s.region == "eu");
    for error in ["TIMEOUT", "OVERLOADED", "PROOF_INVALID"] {
        check(&Snapshot::default(), &report(&format!("{error} eu web 2.0")), Unknown, "");
        check(&tiny, &report(&format!("{error} eu web 2.0")), Unknown, "");
        // The service has a large sample, but this version has none.
        check(&service(1_000), &report(&format!("{error} eu web 3.0")), Unknown, "");
    }
}

#[test]
fn inseparable_dimensions_are_both_reported() {
    let mut snapshot = faulty(0.5, |s| s.platform == "ios");
    snapshot.segments.iter_mut().for_each(|s| s.app_version = format!("{}-1", s.platform));
    let diagnosis = check(&snapshot, &report("TIMEOUT eu ios ios-1"), Platform, "ios");
    assert!(diagnosis.message.contains("also fit a problem with this app version"), "{diagnosis:?}");
    assert_eq!(diagnosis.evidence[1].dimension, "app_version");
}

#[test]
fn a_client_among_healthy_peers_has_a_local_cause() {
    let healthy = service(1_000);
    let with_offset = |text, ms| Report { clock_offset_ms: Some(ms), ..report(text) };
    let diagnosis = check(&healthy, &with_offset("TIMEOUT eu web 2.0", -600_000), LocalClock, "");
    assert!(diagnosis.message.contains("10 minutes slow"), "{diagnosis:?}");
    check(&healthy, &with_offset("SHARD_UNAVAILABLE eu web 2.0", 600_000), Unknown, "");
    let diagnosis = check(&healthy, &with_offset("NETWORK EU Web 2.0", 2_000), LocalNetwork, "");
    assert_eq!(diagnosis.advice, [KeepSession, SwitchNetwork]);
    check(&healthy, &report("PROOF_INVALID eu web 2.0"), LocalState, "");
    let session = Report { stage: Stage::Session, ..report("SESSION_UNKNOWN eu web 2.0") };
    assert_eq!(check(&healthy, &session, LocalState, "").advice, [KeepSession, Renew]);
    // A wrong clock does not hide an outage.
    check(&faulty(0.5, |s| s.region == "eu"), &with_offset("TIMEOUT eu web 2.0", 600_000), Region, "eu");
}

#[test]
fn an_error_that_names_its_cause_needs_no_sample_and_ignores_the_faults_of_others() {
    for snapshot in [Snapshot::default(), faulty(0.5, |s| s.region == "us")] {
        let client =
            |error: &str, scope: &str| Report { scope: scope.into(), ..report(&format!("{error} eu web 2.0")) };
        check(&snapshot, &client("ACCOUNT_LOCKED", ""), Account, "");
        check(&snapshot, &client("COMPANION_LIMIT_REACHED", ""), Account, "");
        check(&snapshot, &client("RATE_LIMITED", "account"), Account, "");
        check(&snapshot, &client("RATE_LIMITED", "address"), LocalNetwork, "");
        check(&snapshot, &client("RATE_LIMITED", "incident"), Server, "");
        check(&snapshot, &client("CLIENT_OUTDATED", ""), AppVersion, "2.0");
        check(&snapshot, &Report { clock_offset_ms: Some(i64::MIN), ..client("NONCE_STALE", "") }, LocalClock, "");
        assert_eq!(check(&snapshot, &client("SIGNED_OUT", ""), LocalState, "").advice, [Relink]);
    }
}

#[test]
fn neither_a_slip_nor_a_refusal_gets_advice_about_the_network_or_the_clock() {
    for snapshot in [Snapshot::default(), service(1_000)] {
        for slip in ["CODE_MISMATCH", "TICKET_NOT_FOUND", "TICKET_LOCKED"] {
            assert_eq!(check(&snapshot, &report(&format!("{slip} eu web 2.0")), LocalState, "").steps, []);
        }
        assert_eq!(check(&snapshot, &report("TICKET_EXPIRED eu web 2.0"), Unknown, "").advice, [KeepSession]);
        for reason in kindred_wire::reason::Reason::ALL {
            let Diagnosis { steps, advice, .. } =
                diagnose(&snapshot, &report(&format!("{} eu web 2.0", reason.name())));
            assert!(
                !steps.contains(&SafeStep::OtherNetwork)
                    && !steps.contains(&SafeStep::CheckClock)
                    && !advice.contains(&SwitchNetwork),
                "{reason:?}"
            );
        }
    }
}

#[test]
fn history_reports_are_judged_by_handoffs() {
    let mut snapshot = service(1_000);
    for segment in &mut snapshot.segments {
        let count = if segment.platform == "web" { segment.linked / 2 } else { 0 };
        segment.history_complete = segment.linked - count;
        segment.failures.push(ReasonCount::new(Stage::History, "STALLED", count));
    }
    let history = |text| Report { stage: Stage::History, ..report(text) };
    assert!(check(&snapshot, &history("TIMEOUT eu web 2.0"), Platform, "web").message.starts_with("Loading history"));
    check(&snapshot, &history("TIMEOUT eu ios 2.0"), Unknown, "");
    check(&snapshot, &report("TIMEOUT eu web 2.0"), LocalNetwork, "");
}

#[test]
fn placeholder_segments_are_never_named() {
    let add = |name: &str, reason: &str| {
        let failures = vec![ReasonCount::new(Stage::Scan, reason, 3_000)];
        let region = "eu".into();
        let platform = name.into();
        let app_version = name.into();
        let mut snapshot = service(1_000);
        snapshot.segments.push(Segment { region, platform, app_version, failures, ..Segment::default() });
        snapshot
    };
    check(&add("other", "PROOF_INVALID"), &report("TIMEOUT eu web 2.0"), LocalNetwork, "");
    check(&add("other", "PROOF_INVALID"), &report("TIMEOUT eu tv 9.9"), Unknown, "");
    check(&add("unknown", "TICKET_NOT_FOUND"), &report("TIMEOUT eu web 2.0"), LocalNetwork, "");
    // Calls that the server failed before it knew the device still count against their region.
    let diagnosis = check(&add("unknown", "SHARD_UNAVAILABLE"), &report("TIMEOUT eu web 2.0"), Region, "eu");
    assert_eq!(diagnosis.evidence[0].attempts, 6_000);
}

#[test]
fn the_cluster_state_is_reported() {
    let notice = |id, region: &str| IncidentNotice { id, region: region.into(), message: "m".into() };
    let mut facts = Table::new("us-0", 1);
    let no_quorum = Fact { regions: vec!["eu".into()], ..Fact::new(FactKind::NoQuorum, "", "") };
    (1..10).for_each(|second| facts.own.observe(1_000 * second, std::slice::from_ref(&no_quorum)));
    let snapshot = Snapshot {
        nodes_missing: vec!["eu-0".into()],
        faults: facts.faults(0, 9_000),
        incidents: vec![notice(1, "eu"), notice(2, "us")],
        ..service(1_000)
    };
    let diagnosis = check(&snapshot, &report("SHARD_UNAVAILABLE eu web 2.0"), Region, "eu");
    assert_eq!((diagnosis.incidents, diagnosis.is_partial), (vec![notice(1, "eu")], true));
    check(&snapshot, &report("INCIDENT_FROZEN us web 2.0"), Region, "us");
    // The account may be at home in the region that is down.
    check(&snapshot, &report("TIMEOUT in web 2.0"), Server, "");
    let at_home = |region: &str| Report { home_region: region.into(), ..report("TIMEOUT in web 2.0") };
    check(&snapshot, &at_home("eu"), Region, "eu");
    check(&snapshot, &at_home("in"), LocalNetwork, "");
}

#[test]
fn nothing_is_local_and_nobody_relinks_during_a_fault_or_an_incident() {
    let incidents = vec![IncidentNotice { id: 1, region: "eu".into(), message: "m".into() }];
    for snapshot in [faulty(0.5, |s| s.region == "eu"), Snapshot { incidents, ..service(1_000) }] {
        let client = |error: &str| report(&format!("{error} eu web 2.0"));
        for error in ["SIGNED_OUT", "STORAGE", "NETWORK", "PROOF_INVALID"] {
            assert_eq!(check(&snapshot, &client(error), Region, "eu").advice, [KeepSession, Wait]);
        }
        let late = Report { clock_offset_ms: Some(-600_000), ..client("NONCE_STALE") };
        assert!(check(&snapshot, &late, Region, "eu").message.contains("10 minutes slow"));
        check(&snapshot, &client("ACCOUNT_LOCKED"), Account, "");
    }
}

/// Gives each segment's links in equal parts to two versions of the phone app, and to two home regions.
fn with_approvers(mut snapshot: Snapshot) -> Snapshot {
    for segment in std::mem::take(&mut snapshot.segments) {
        for (version, home) in [("8.0", "eu"), ("8.0", "ap"), ("8.1", "eu"), ("8.1", "ap")] {
            let approver_platform = "ios".into();
            let approver_app_version = version.into();
            let home_region = home.into();
            let part = Segment { linked: segment.linked / 4, failures: Vec::new(), ..segment.clone() };
            snapshot.segments.push(Segment { approver_platform, approver_app_version, home_region, ..part });
        }
        // Its failures came before the scan.
        snapshot.segments.push(Segment { linked: 0, ..segment });
    }
    snapshot
}

#[test]
fn the_approver_and_the_home_region_are_named_to_both_devices() {
    let phone = |version: &str, home: &str| Report {
        approver_platform: "ios".into(),
        approver_app_version: version.into(),
        home_region: home.into(),
        ..report("TIMEOUT eu web 2.0")
    };
    let snapshot = fail(with_approvers(service(1_000)), "PROOF_INVALID", 0.9, |s| s.approver_app_version == "8.1");
    for client in [phone("8.1", "eu"), report("TIMEOUT eu web 2.0")] {
        let diagnosis = check(&snapshot, &client, AppVersion, "8.1");
        assert!(diagnosis.device == "approver" && diagnosis.message.contains("Update the app on the phone"));
    }
    check(&snapshot, &phone("8.0", "eu"), LocalNetwork, "");

    let is_hit = |s: &Segment| s.home_region == "ap";
    let snapshot = fail(with_approvers(service(1_000)), "SHARD_UNAVAILABLE", 1.0, is_hit);
    check(&snapshot, &phone("8.0", "ap"), Region, "ap");
    check(&snapshot, &report("SHARD_UNAVAILABLE eu web 2.0"), Region, "ap");
}

#[test]
fn a_platform_that_always_fails_more_often_has_no_fault_until_it_gets_worse() {
    let usual = faulty(0.08, |s| s.platform == "web");
    let baseline = Baseline { seconds: 86_400, segments: usual.segments.clone() };
    let usual = Snapshot { baseline, ..usual };
    check(&usual, &report("TIMEOUT eu web 2.0"), LocalNetwork, "");
    check(&fail(usual, "OVERLOADED", 0.08, |s| s.platform == "web"), &report("TIMEOUT eu web 2.0"), Platform, "web");
}

#[test]
fn one_source_cannot_get_a_version_blamed() {
    let mut snapshot = service(1_000);
    for segment in snapshot.segments.iter_mut().filter(|segment| segment.app_version == "2.0") {
        let count = segment.linked / 2;
        let sources = Sources([(7, segment.linked / 2)].into());
        segment.failures.push(ReasonCount { sources, ..ReasonCount::new(Stage::Approve, "PROOF_INVALID", count) });
    }
    check(&snapshot, &report("TIMEOUT eu web 2.0"), LocalNetwork, "");
    // An address that also has most of the links is a proxy.
    snapshot.link_sources = Sources([(7, 9_000)].into());
    check(&snapshot, &report("TIMEOUT eu web 2.0"), AppVersion, "2.0");
}

#[test]
fn a_failing_service_is_never_called_healthy_even_if_no_cause_can_be_named() {
    let one = |linked, failures| {
        let segments = vec![Segment { platform: "web".into(), linked, failures: vec![failures], ..Segment::default() }];
        Snapshot { segments, ..Snapshot::default() }
    };
    let failures = ReasonCount::new(Stage::Approve, "PROOF_INVALID", 20);
    let of_one_source = ReasonCount { sources: Sources([(7, 20)].into()), ..failures.clone() };
    for snapshot in [one(0, failures), one(30, of_one_source)] {
        for error in ["SIGNED_OUT", "TIMEOUT"] {
            assert_eq!(check(&snapshot, &report(error), Unknown, "").advice, [KeepSession, Wait]);
        }
    }
}

#[test]
fn an_app_that_denies_every_scan_is_named_instead_of_the_owner() {
    let segment = |version: &str, approved, denied| {
        let declined = vec![ReasonCount::new(Stage::Approve, DENIED, denied)];
        let approver_platform = "ios".into();
        let approver_app_version = version.into();
        Segment { approver_platform, approver_app_version, approved, declined, ..Segment::default() }
    };
    let with = |second| Snapshot { segments: vec![segment("8.0", 95, 5), second], ..Snapshot::default() };
    check(&with(segment("8.1", 0, 30)), &report(DENIED), AppVersion, "8.1");
    check(&with(segment("8.1", 28, 2)), &report(DENIED), Account, "");
}

#[test]
fn any_input_gives_finite_figures_and_safe_advice() {
    const NAMES: [&str; 6] = ["eu", "web", "other", "unknown", "", "<script>"];
    const COUNTS: [u64; 6] = [0, 1, 40, 5_000, u64::MAX - 1, u64::MAX];
    const ERRORS: [&str; 7] =
        ["", "TIMEOUT", "OVERLOADED", "PROOF_INVALID", "SESSION_UNKNOWN", "SIGNED_OUT", "STORAGE"];
    let mut rng = StdRng::seed_from_u64(1);
    for _ in 0..300 {
        let mut pick = |len: usize| rng.random_range(..len);
        let mut snapshot = Snapshot::default();
        for _ in 0..pick(12) {
            let [region, platform, app_version] = [(); 3].map(|()| NAMES[pick(6)].to_owned());
            let [linked, history_complete, count, policy_version] = [(); 4].map(|()| COUNTS[pick(6)]);
            let stage = [Stage::Open, Stage::History][pick(2)];
            let reason = ERRORS[pick(7)].to_owned();
            let failures = vec![ReasonCount::new(stage, &reason, count); pick(3)];
            let segment = Segment { region, platform, app_version, policy_version, ..Segment::default() };
            snapshot.segments.push(Segment { linked, history_complete, failures, ..segment });
        }
        let text = [ERRORS[pick(7)], NAMES[pick(6)], NAMES[pick(6)], NAMES[pick(6)]].join(" ");
        let report = Report { stage: [Stage::Open, Stage::History, Stage::Session][pick(3)], ..report(&text) };
        let diagnosis = diagnose(&snapshot, &report);
        assert!(diagnosis.evidence.iter().all(|e| e.score.is_finite() && e.failures <= e.attempts), "{diagnosis:?}");
        assert!(!diagnosis.message.contains('<'), "{diagnosis:?}");
        let has_lost_session = matches!(report.error.as_str(), "SIGNED_OUT" | "STORAGE");
        assert!(has_lost_session || diagnosis.advice[0] == KeepSession && !diagnosis.advice.contains(&Relink));
        snapshot.segments.reverse();
        assert_eq!(diagnose(&snapshot, &report), diagnosis, "the order of the segments matters");
    }
}

#[test]
fn a_flood_of_invented_versions_does_not_hide_a_fault() {
    let mut snapshot = faulty(0.5, |s| s.platform == "ios");
    let like = Segment { linked: 1, failures: Vec::new(), ..snapshot.segments[0].clone() };
    let invented = (0..2 * CELLS_MAX).map(|number| Segment { app_version: format!("v{number}"), ..like.clone() });
    snapshot.segments.extend(invented);
    check(&snapshot, &report("TIMEOUT us ios 1.0"), Platform, "ios");
}
