//! What the public summary says from the start of an outage to long after its end, however few users there are.

use kindred_health::facts::{Fact, FactKind};
use kindred_health::steps::Step;
use kindred_health::summary::JourneyState::{self, Degraded, Operational, Outage, Recovering, Unknown};

use crate::site::{Site, User};

fn site(seed: u64, users_per_minute: u64) -> Site {
    let mut site = Site::new(seed);
    site.users_per_minute = users_per_minute;
    site.run(900, |_| {});
    site
}

/// The states of linking, every 10 s.
fn states(site: &mut Site, seconds: u32, change: impl Fn(&mut User) + Copy) -> Vec<JourneyState> {
    let mut after_ten = |_| {
        site.run(10, change);
        site.summary().journeys[0].state
    };
    (0..seconds / 10).map(&mut after_ten).collect()
}

#[test]
fn a_fact_needs_no_user_and_its_losses_open_no_other_fault() {
    for (seed, users_per_minute) in [(0, 0), (1, 4), (2, 100)] {
        let mut site = site(seed, users_per_minute);
        site.present = vec![Fact { total_at: 1, ..Fact::new(FactKind::NoQuorum, "", "") }];
        assert_eq!(states(&mut site, 60, |it| it.lose_if(true, Step::Open, "SHARD_UNAVAILABLE")), [Outage; 6]);
        site.present.clear();
        assert_eq!(states(&mut site, 30, |_| {}), [Recovering; 3]);
        let usual = if users_per_minute == 0 { Unknown } else { Operational };
        assert_eq!(states(&mut site, 10, |_| {}), [usual]);
        assert!(site.summary().message.contains("resolved"));
        assert!(states(&mut site, 1_800, |_| {}).iter().all(|state| *state <= Operational));
        assert_eq!((site.causes(), site.summary().resolved_ms), (vec![], None), "{users_per_minute}");
    }
}

#[test]
fn an_outage_without_a_fact_is_noticed_and_so_is_its_end() {
    let outages = [(Step::Open, "GATEWAY_ORIGIN"), (Step::Scan, "PROOF_INVALID"), (Step::Approve, "APPROVAL_INVALID")];
    for (seed, (step, reason)) in (0..).zip(outages) {
        for users_per_minute in [4, 100] {
            let mut site = site(seed, users_per_minute);
            for _ in 0..2 {
                let during = states(&mut site, 240, |it| it.lose_if(true, step, reason));
                assert!(during[7..].iter().all(|state| *state >= Degraded), "{reason} {users_per_minute}: {during:?}");
                let after = states(&mut site, 600, |_| {});
                assert!(
                    after[5..].iter().all(|state| *state <= Recovering),
                    "{reason} {users_per_minute}: {after:?} {:?}",
                    site.faults
                );
                assert!(
                    after[12..].iter().all(|state| *state == Operational),
                    "{reason} {users_per_minute}: {after:?}"
                );
            }
            let users = 4 * users_per_minute;
            assert_eq!(Vec::from_iter(site.faults.iter().map(|it| it.users)), [users; 2], "{:?}", site.faults);
            // What a window still has of a fault that is over may by chance be of one group.
            let mut symptoms = site.faults.iter().flat_map(|it| &it.symptoms);
            assert!(symptoms.all(|it| it.labels.is_empty()), "{:?}", site.faults);
        }
    }
}

#[test]
fn unanswered_scans_stop_being_reported_before_the_last_of_them_is_counted() {
    let mut site = site(0, 100);
    let start_ms = site.now_ms;
    assert_eq!(states(&mut site, 240, |it| it.lose_if(true, Step::Answer, "NO_ANSWER")).last(), Some(&Degraded));
    let after = states(&mut site, 600, |_| {});
    assert!(after[2..].iter().all(|state| *state <= Recovering), "{after:?} {:?}", site.faults);
    assert!(matches!(&site.faults[..], [only] if (380..440).contains(&only.users)), "{:?}", site.faults);
    assert!(site.faults[0].started_ms.abs_diff(start_ms) <= 10_000);
}

#[test]
fn a_failed_probe_does_not_overrule_users_who_succeed() {
    for (users_per_minute, expected) in [(0, Degraded), (4, Operational)] {
        let mut site = site(0, users_per_minute);
        site.present = vec![Fact::new(FactKind::ProbeFailed, "https://example.com", "")];
        assert_eq!(states(&mut site, 90, |_| {}).last(), Some(&expected));
    }
}

#[test]
fn users_who_succeed_again_end_the_outage_of_a_probe() {
    let mut site = site(0, 4);
    site.present = vec![Fact::new(FactKind::ProbeFailed, "https://example.com", "")];
    assert_eq!(states(&mut site, 150, |it| [it.opens, it.scans] = [0; 2]).last(), Some(&Degraded));
    assert_eq!(states(&mut site, 20, |_| {}).last(), Some(&Recovering));
    site.present.clear();
    site.run(40, |_| {});
    assert!(site.summary().message.contains("resolved"));
}

#[test]
fn a_gateway_that_is_cut_off_leaves_nothing_working_and_its_late_counts_open_no_fault() {
    let mut site = site(0, 100);
    site.present = vec![Fact::new(FactKind::GatewayMissing, "gw-2", "")];
    assert_eq!(states(&mut site, 60, |_| {}), [Unknown; 6]);
    assert!(site.summary().message.contains("does not report"));
    site.present = vec![Fact::new(FactKind::GatewayCutOff, "gw-2", "")];
    site.run(60, |_| {});
    site.present.clear();
    site.run(10, |it| it.lose_if(it.version == "5.2", Step::Open, "GATEWAY_NO_NODE"));
    site.run(300, |_| {});
    assert_eq!(site.causes(), [""; 0]);
}

#[test]
fn eight_hours_of_a_small_service_have_no_fault() {
    let habit = |it: &mut User| it.lose_if(it.luck < 0.05, Step::Scan, "TICKET_EXPIRED");
    let mut site = Site::with_habit(0, habit);
    site.users_per_minute = 4;
    for _ in 0..24 {
        site.run(1_200, habit);
        assert!(site.faults.is_empty(), "{:?}", site.faults);
    }
}
