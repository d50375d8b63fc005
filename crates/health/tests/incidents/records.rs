//! What the record of a fault says beyond its group: its users, its circumstances and its effect on the headline.

use kindred_health::analysis::Analysis;
use kindred_health::anomalies::{Finding, find};
use kindred_health::diagnosis::{Cause, Report};
use kindred_health::faults::{self, FaultState, Severity};
use kindred_health::snapshot::{Marker, OperatorAction, Snapshot, Stage};
use kindred_health::sources;
use kindred_health::steps::{Attempt, Journey, Labels, Step, StepResult, Success, totals};

use crate::site::{Site, User};

fn headline(site: &Site, journey: Journey) -> f64 {
    let snapshot = site.recorder.windows().snapshot(site.now_ms, 60);
    Success::new(&snapshot).share(journey, &totals(&snapshot.groups)).unwrap()
}

fn refuse_all(user: &mut User) {
    user.lose_if(true, Step::Open, "GATEWAY_NO_NODE");
}

#[test]
fn a_record_names_a_pausing_node_missing_nodes_and_the_last_change() {
    let mut site = Site::new(0);
    site.recorder.record_marker(site.now_ms, &Marker::new(site.now_ms, "gateway gw-1".into(), "started".into()));
    site.run(40, refuse_all);
    assert!(
        site.faults[0].next_step.ends_with("Just before the fault, the gateway gw-1 started."),
        "{:?}",
        site.faults
    );

    let without_two = |it: Analysis| Snapshot { nodes_missing: vec!["b".into(), "c".into()], ..it.snapshot };
    let mut records = Vec::new();
    faults::update(&mut records, &find(&site.windows().map(without_two).map(Analysis::new).each_ref()), site.now_ms);
    assert!(records[0].cause.ends_with("while the nodes b and c are not answering"), "{records:?}");

    site.recorder.record_marker(site.now_ms, &Marker::pause(site.now_ms, "a", 20));
    site.run(20, refuse_all);
    assert!(site.causes()[0].ends_with("while the node a is pausing"), "{:?}", site.causes());
    assert!(site.faults[0].next_step.starts_with("Check the host"));

    // A later change is no cause, even if the losses grow with it.
    site.recorder.record_marker(site.now_ms, &Marker::new(site.now_ms, "gateway gw-2".into(), "started".into()));
    site.users_per_second = 5;
    site.run(30, refuse_all);
    assert!(site.faults[0].next_step.ends_with("gw-1 started."), "{:?}", site.faults);
}

#[test]
fn a_record_names_an_operator_without_a_certificate_as_anonymous() {
    let mut site = Site::new(0);
    let (method, outcome) = ("kindred.admin.v1.Admin/MoveAccount".into(), "OK".into());
    let action = OperatorAction { wall_ms: site.now_ms, method, outcome, count: 1, ..OperatorAction::default() };
    site.recorder.record_action(site.now_ms, &action);
    site.run(40, refuse_all);
    assert!(site.faults[0].next_step.ends_with(", an anonymous operator called MoveAccount."), "{:?}", site.faults);
}

#[test]
fn users_hear_of_a_missing_gateway_only_if_its_users_are_missing_too() {
    for (arrivals, severity) in [(1, Severity::Notice), (0, Severity::Warning)] {
        let mut site = Site::new(0);
        for _ in 0..10 {
            faults::update(&mut site.faults, &[Finding::missing_gateway("gw-2")], site.now_ms);
            site.run(10, |it| {
                if it.gateway == "gw-2" {
                    it.gateway = "gw-1";
                    [it.opens, it.scans] = [arrivals; 2];
                }
            });
        }
        assert_eq!(
            (site.causes(), site.faults[0].severity),
            (vec!["The gateway gw-2 has stopped reporting"], severity)
        );
    }
}

#[test]
fn a_release_that_signs_itself_out_stands_out_without_a_past_and_lowers_the_headline() {
    let change = |it: &mut User| {
        it.signs_out = it.luck < 0.15;
        it.version = if it.signs_out { "5.4" } else { it.version };
    };
    let mut site = Site::with_habit(0, change);
    site.run(60, change);
    assert_eq!(site.causes(), ["Unusually many sessions are ended by devices with web 5.4 (SELF_LOGOUT)"]);
    assert!(headline(&site, Journey::StayingConnected) < 0.97);
}

#[test]
fn ordinary_sign_outs_and_a_release_that_never_scanned_are_no_faults() {
    let habit = |it: &mut User| {
        it.signs_out = it.luck < 0.05;
        it.scans = u32::from(it.phone != "8.1");
    };
    let mut site = Site::with_habit(0, habit);
    site.run(900, habit);
    assert_eq!((site.causes(), headline(&site, Journey::StayingConnected)), (vec![], 1.0));
}

#[test]
fn the_headline_counts_each_user_behind_a_proxy() {
    let mut site = Site::new(0);
    site.run(90, |it| {
        it.address = 7;
        it.lose_if(it.luck < 0.5, Step::Open, "GATEWAY_ORIGIN");
    });
    assert!(headline(&site, Journey::Linking) < 0.65);
}

#[test]
fn a_user_counts_once_across_steps_and_a_restart() {
    let mut site = Site::new(0);
    site.users_per_second = 0;
    for _ in 0..8 {
        for user in 0..40 {
            let sources = [sources::address(2 * user), sources::account(2 * user)];
            for (step, sources) in [(Step::Open, &sources[..1]), (Step::Approve, &sources)] {
                let lost = StepResult::Lost("OVERLOADED");
                site.recorder.record_step(
                    site.now_ms,
                    &Labels::default(),
                    step,
                    lost,
                    &Attempt::new(sources, &[1; 16]),
                );
            }
        }
        site.run(30, |_| {});
    }
    assert_eq!((site.faults[0].users, site.faults[0].tickets.len()), (40, 1));
    site.restart();
    site.run(30, |_| {});
    assert_eq!((site.faults.len(), site.faults[0].users), (1, 40));
}

#[test]
fn the_baseline_lacks_the_time_before_a_fault_was_recorded() {
    let mut site = Site::new(0);
    for user in 0..120 {
        site.now_ms += 1_000;
        let attempt = Attempt::new(&[sources::address(2 * user)], &[]);
        site.recorder.record_step(
            site.now_ms,
            &Labels::default(),
            Step::Open,
            StepResult::Lost("OVERLOADED"),
            &attempt,
        );
    }
    site.run(400, |_| {});
    let usual = totals(&site.history.baseline("a", site.now_ms, Default::default()).groups);
    assert_eq!((usual[0].step, usual[0].lost()), (Step::Open, 0));
}

#[test]
fn a_fault_with_rare_losses_stays_active_between_them() {
    let mut site = Site::new(0);
    for _ in 0..20 {
        site.users_per_second = 1;
        site.run(1, |it| it.lose_if(true, Step::Connect, "PROOF_INVALID"));
        site.users_per_second = 0;
        site.run(39, |_| {});
    }
    site.run(140, |_| {});
    assert_eq!(site.faults[0].state, FaultState::Active);
}

#[test]
fn a_minimum_version_that_nobody_meets_is_not_blamed_on_the_app() {
    let mut site = Site::new(0);
    let report = Report { stage: Stage::Open, error: "CLIENT_OUTDATED".into(), ..Report::default() };
    assert_eq!(site.diagnose(&report, "Chrome").cause, Cause::AppVersion);
    site.run(120, |it| it.lose_if(true, Step::Open, "CLIENT_OUTDATED"));
    assert_eq!(site.diagnose(&report, "Chrome").cause, Cause::Rollout);
}

#[test]
fn a_report_without_a_stage_counts_where_its_device_is() {
    let step = |platform: &str, home: &str| {
        Report { platform: platform.into(), home_region: home.into(), ..Report::default() }.counted_step()
    };
    assert_eq!([step("iOS", ""), step("ios", "eu"), step("web", "")], [Step::SignIn, Step::Connect, Step::Link]);
}

#[test]
fn a_missing_gateway_is_explained_by_its_expired_certificate() {
    let mut records = Vec::new();
    faults::update(&mut records, &[Finding::expired_gateway("gw-2")], 1);
    assert!(records[0].cause.ends_with("has expired") && records[0].next_step.starts_with("Renew"), "{records:?}");
}

#[test]
fn mass_locks_are_blamed_on_neither_the_only_region_nor_the_phones() {
    let mut site = Site::new(0);
    for user in 0..90 {
        let attempt = Attempt::new(&[sources::account(2 * user)], &[]);
        let success = StepResult::Succeeded(None);
        for (labels, result) in [
            (&[("platform", "ios"), ("region", "eu")][..], StepResult::Lost("ACCOUNT_LOCKED")),
            (&[("platform", "web"), ("region", "eu")], success),
            (&[("platform", "ios")], success),
        ] {
            if user >= 30 {
                site.recorder.record_step(
                    site.now_ms,
                    &labels.iter().copied().collect(),
                    Step::Connect,
                    result,
                    &attempt,
                );
            }
        }
        site.run(1, |it| it.lose_if(it.luck < 0.7, Step::Scan, "ACCOUNT_LOCKED"));
    }
    assert_eq!(site.causes(), ["Scanning fails for users across the service (ACCOUNT_LOCKED)"]);
    let report = Report { stage: Stage::Scan, error: "ACCOUNT_LOCKED".into(), ..Report::default() };
    assert_eq!(site.diagnose(&report, "Chrome").cause, Cause::Account);
}

#[test]
fn a_lost_region_is_blamed_and_not_the_one_to_which_its_users_fail_over() {
    let mut recorder = kindred_health::recorder::Recorder::default();
    let success = StepResult::Succeeded(None);
    for (users, region, home, result) in
        [(18, "eu", "eu", success), (6, "eu", "ap", success), (20, "us", "ap", StepResult::Lost("SHARD_UNAVAILABLE"))]
    {
        let labels = Labels::from_iter([("region", region), ("home_region", home)]);
        (0..users).for_each(|_| recorder.record_step(1, &labels, Step::Scan, result, &Attempt::default()));
    }
    let snapshot = Snapshot { unavailable_regions: vec!["ap".into()], ..recorder.windows().snapshot(1, 300) };
    assert_eq!(find(&[&Analysis::new(snapshot)])[0].anomaly.group(), "accounts in ap");
}
