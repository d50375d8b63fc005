//! What the record of a fault says beyond its group: its users and its effect on the headline.

use kindred_health::diagnosis::{Cause, Report};
use kindred_health::faults::FaultState;
use kindred_health::snapshot::Stage;
use kindred_health::sources;
use kindred_health::steps::{Journey, Step, StepResult, Success, totals};
use kindred_health::summary::JourneyState;

use crate::recording::lost;
use crate::site::{Site, User};

fn headline(site: &Site, journey: Journey) -> f64 {
    let snapshot = site.recorder.windows().snapshot(site.now_ms, 60);
    Success::new(&snapshot).share(journey, &totals(&snapshot.groups)).unwrap()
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
fn a_journey_is_not_called_working_after_a_failure_or_an_unusual_pause() {
    let linking = |site: &Site| site.summary().journeys[0].state;
    for (failures, seconds) in [(1, 16), (0, 31)] {
        let mut site = Site::with_habit(0, |it| it.twist = None);
        assert_eq!(linking(&site), JourneyState::Operational);
        site.run(failures, |it| it.lose_if(true, Step::Open, "GATEWAY_ORIGIN"));
        site.run(seconds, |it| it.scans = 0);
        assert_eq!(linking(&site), JourneyState::Unknown);
    }
}

#[test]
fn a_fault_of_silences_is_dated_by_its_scans_and_recovers_when_its_release_is_withdrawn() {
    let mut site = Site::with_habit(0, |it| it.twist = None);
    let start_ms = site.now_ms;
    site.run(100, |it| it.twist = (it.phone == "8.1").then(|| (Step::Answer, lost("NO_ANSWER"))));
    let end_ms = site.now_ms;
    let withdrawn = |it: &mut User| (it.phone, it.twist) = ("8.0", None);
    site.run(60, withdrawn);
    assert_eq!(site.faults[0].state, FaultState::Recovering);
    site.run(600, withdrawn);
    let [fault] = &site.faults[..] else { panic!("{:?}", site.faults) };
    assert!(fault.started_ms.abs_diff(start_ms) <= 15_000 && fault.ended_ms.abs_diff(end_ms) <= 15_000, "{fault:?}");
}

#[test]
fn successes_from_before_a_clients_attempts_do_not_show_that_the_service_works() {
    let mut site = Site::new(0);
    let report = Report { stage: Stage::Open, error: "NETWORK".into(), ..Report::default() };
    assert_eq!(site.diagnose(&report, "Chrome").cause, Cause::LocalNetwork);
    site.run(30, |it| it.scans = 0);
    assert_eq!(site.diagnose(&report, "Chrome").cause, Cause::Unknown);
}

#[test]
fn a_user_counts_once_across_steps_and_a_restart() {
    let mut site = Site::new(0);
    site.users_per_minute = 0;
    for _ in 0..8 {
        for user in 0..40 {
            let sources = [sources::address(2 * user), sources::account(2 * user)];
            for (step, sources) in [(Step::Open, &sources[..1]), (Step::Approve, &sources)] {
                site.record(&[], step, lost("OVERLOADED"), sources);
            }
        }
        site.run(30, |_| {});
    }
    assert_eq!((site.faults[0].users, site.faults[0].tickets.len()), (40, 1));
    let stored = totals(&site.history.by_node(0..site.now_ms + 60_000)[0].groups);
    assert_eq!((stored[0].step, stored[0].lost()), (Step::Open, 40));
    site.restart();
    site.run(30, |_| {});
    assert_eq!((site.faults.len(), site.faults[0].users), (1, 40));
}

#[test]
fn the_baseline_lacks_the_time_before_a_fault_was_recorded() {
    let mut site = Site::new(0);
    for user in 0..120 {
        site.now_ms += 1_000;
        site.record(&[], Step::Open, lost("OVERLOADED"), &[sources::address(2 * user)]);
    }
    site.run(400, |_| {});
    let usual = totals(&site.history.baseline("a", site.now_ms, Default::default()).groups);
    assert_eq!((usual[0].step, usual[0].lost()), (Step::Open, 0));
}

#[test]
fn a_fault_with_rare_losses_stays_active_between_them() {
    let mut site = Site::new(0);
    for _ in 0..20 {
        site.users_per_minute = 60;
        site.run(1, |it| it.lose_if(true, Step::Connect, "PROOF_INVALID"));
        site.users_per_minute = 0;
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
fn mass_locks_are_blamed_on_neither_the_only_region_nor_the_phones() {
    let mut site = Site::new(0);
    for user in 0..90 {
        let success = StepResult::Succeeded(None);
        for (labels, result) in [
            (&[("platform", "ios"), ("region", "eu")][..], lost("ACCOUNT_LOCKED")),
            (&[("platform", "web"), ("region", "eu")], success),
            (&[("platform", "ios")], success),
        ] {
            if user >= 30 {
                site.record(labels, Step::Connect, result, &[sources::account(2 * user)]);
            }
        }
        site.run(1, |it| it.lose_if(it.luck < 0.7, Step::Scan, "ACCOUNT_LOCKED"));
    }
    assert_eq!(site.causes(), ["Scanning fails for users across the service (ACCOUNT_LOCKED)"]);
    let report = Report { stage: Stage::Scan, error: "ACCOUNT_LOCKED".into(), ..Report::default() };
    assert_eq!(site.diagnose(&report, "Chrome").cause, Cause::Account);
}

#[test]
fn the_first_handoff_of_an_app_turns_no_earlier_link_into_a_loss() {
    let mut site = Site::new(0);
    let before = headline(&site, Journey::Linking);
    for result in [lost("NOT_BEGUN"); 800].into_iter().chain([StepResult::Succeeded(None)]) {
        site.record(&[], Step::HistoryStart, result, &[]);
    }
    assert_eq!([Journey::Linking, Journey::LoadingHistory].map(|it| headline(&site, it)), [before, 1.0]);
}

#[test]
fn a_refusal_of_everyone_is_blamed_neither_on_the_browser_that_has_it_most_nor_on_repeated_links() {
    let mut site = Site::new(0);
    let relinks = |it: &mut User| it.lose_if(it.luck < 0.7, Step::StayLinked, "REPEATED_LINK");
    site.run(60, relinks);
    site.run(180, |it| {
        relinks(it);
        it.lose_if(it.address % 10 < if it.browser == "Safari" { 10 } else { 5 }, Step::Open, "GATEWAY_PROOF_URL");
    });
    assert!(
        site.causes().iter().any(|it| it.starts_with("Getting a code fails for users across")),
        "{:?}",
        site.causes()
    );
}

#[test]
fn a_phone_that_cannot_sign_in_is_not_told_of_a_fault_in_approving() {
    let mut site = Site::new(0);
    site.run(180, |it| it.lose_if(it.phone == "8.1", Step::Answer, "NO_ANSWER"));
    let report = Report { error: "TIMEOUT".into(), platform: "android".into(), ..Report::default() };
    assert_ne!(site.diagnose(&report, "").cause, Cause::AppVersion);
}

#[test]
fn a_small_release_is_named_without_a_past_or_a_later_success() {
    for (step, reason, linked) in [(Step::StayLinked, "REPEATED_LINK", 14), (Step::History, "TOO_SLOW", 0)] {
        let mut site = Site::new(0);
        (site.users_per_minute, site.recorder, site.history) = Default::default();
        for version in [vec!["2.3"; 22], vec!["2.4"; linked]].concat() {
            site.record(&[("app_version", version)], step, StepResult::Succeeded(None), &[]);
            site.record(&[], Step::Link, StepResult::Succeeded(None), &[]);
        }
        site.run(if linked == 0 { 30 } else { 0 }, |_| {});
        for user in 0..14 {
            site.record(&[("app_version", "2.4")], step, lost(reason), &[sources::account(2 * user)]);
        }
        site.run(10, |_| {});
        assert!(matches!(site.causes()[..], [cause] if cause.ends_with("companions with 2.4")), "{:?}", site.causes());
    }
}
