//! The latest report of each gateway process, and what follows from them. Only durations are compared, so no wall clock
//! matters.
//!
//! **Invariant:** a gateway is missing only if it was silent while a node that it could report to was there to hear it.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use kindred_health::snapshot::Marker;
use kindred_wire::gateways::{FORGOTTEN_AFTER_MS, GATEWAYS_MAX, MISSING_AFTER_MS, REPORT_INTERVAL_MS};
use kindred_wire::pb::status::v1::{GatewayReport, GatewayStanding, GatewayState};

/// The longest time between two calls of [`Roster::advance`] on a running node.
const TICK_MS: u64 = 1_000;
/// A longer time between them means that the node was paused.
const PAUSE_MS: u64 = 3_000;
const _: () = assert!(TICK_MS < PAUSE_MS && PAUSE_MS + 2 * REPORT_INTERVAL_MS < MISSING_AFTER_MS);

pub(super) struct Roster {
    now_ms: u64,
    listening_since_ms: u64,
    /// By instance.
    entries: BTreeMap<u64, Entry>,
}

struct Entry {
    report: GatewayReport,
    node: String,
    silent_ms: u64,
}

/// What a report adds to the health history.
pub(super) struct News {
    pub(super) is_new_batch: bool,
    pub(super) markers: Vec<Marker>,
}

impl Entry {
    fn is_live(&self) -> bool {
        self.report.stopped_ms == 0 && self.silent_ms < MISSING_AFTER_MS
    }

    /// Time since its start.
    fn age_ms(&self) -> u64 {
        self.report.uptime_ms.saturating_add(self.silent_ms)
    }

    fn is_restart_of(&self, old: &Self) -> bool {
        // A paused node may have read the last report of `old` only after the restart.
        let since_ms = if old.is_live() { old.silent_ms } else { old.age_ms() };
        self.report.name == old.report.name && self.age_ms() < since_ms
    }

    fn is_substitute_for(&self, old: &Self) -> bool {
        !old.is_live() && self.report.region == old.report.region && self.age_ms() < old.silent_ms
    }
}

impl Roster {
    pub(super) fn new(now_ms: u64) -> Self {
        Self { now_ms, listening_since_ms: now_ms, entries: BTreeMap::new() }
    }

    pub(super) fn advance(&mut self, now_ms: u64) {
        let passed_ms = now_ms.saturating_sub(self.now_ms);
        self.now_ms += passed_ms;
        if passed_ms > PAUSE_MS {
            self.listening_since_ms = self.now_ms;
        }
        self.entries.retain(|_, entry| {
            entry.silent_ms = entry.silent_ms.saturating_add(passed_ms);
            entry.silent_ms < FORGOTTEN_AFTER_MS
        });
    }

    pub(super) fn listening_ms(&self) -> u64 {
        self.now_ms - self.listening_since_ms
    }

    pub(super) fn live(&self) -> usize {
        self.unreplaced().into_iter().filter(|entry| entry.is_live()).count()
    }

    pub(super) fn knows(&self, instance: u64) -> bool {
        self.entries.contains_key(&instance)
    }

    pub(super) fn receive(&mut self, report: GatewayReport, node: String) -> News {
        let known = self.entries.get(&report.instance).map(|entry| &entry.report);
        let marker = |wall_ms, change| Marker::new(wall_ms, format!("gateway {}", report.name), change);
        let mut markers = Vec::new();
        if known.is_none() && report.batch == 1 {
            markers.push(marker(report.started_ms, self.describe_start(&report)));
        }
        if report.stopped_ms > 0 && known.is_none_or(|known| known.stopped_ms == 0) {
            markers.push(marker(report.stopped_ms, "stopped".to_owned()));
        }
        let is_new_batch = known.is_none_or(|known| known.batch < report.batch);
        self.keep(Entry { report, node, silent_ms: 0 });
        News { is_new_batch, markers }
    }

    /// Compares a gateway with the previous one of its name or, because pods get new names, with its youngest peer.
    fn describe_start(&self, new: &GatewayReport) -> String {
        let started = format!("started with release {}", new.release);
        let others = self.entries.values().filter(|it| it.report.name == new.name || it.report.region == new.region);
        let Some(old) = others.min_by_key(|it| (it.report.name != new.name, it.age_ms())) else { return started };
        let changed =
            shared_values(new).filter(|(name, value)| value_of(&old.report, name).is_some_and(|it| it != *value));
        match Vec::from_iter(changed.map(|(name, _)| name)).join(", ") {
            changed if changed.is_empty() => started,
            changed if old.report.name == new.name => format!("{started}, and changed its {changed}"),
            changed => format!("{started}, and differs from gateway {} in its {changed}", old.report.name),
        }
    }

    pub(super) fn merge(&mut self, notes: Vec<GatewayStanding>) {
        for GatewayStanding { report, node, silent_ms, .. } in notes {
            if let Some(report) = report {
                self.keep(Entry { report, node, silent_ms });
            }
        }
    }

    fn keep(&mut self, entry: Entry) {
        let instance = entry.report.instance;
        if self.entries.get(&instance).is_none_or(|known| known.report.sequence < entry.report.sequence) {
            self.entries.insert(instance, entry);
        }
        if self.entries.len() > GATEWAYS_MAX
            && let Some((&oldest, _)) = self.entries.iter().max_by_key(|(_, entry)| entry.silent_ms)
        {
            self.entries.remove(&oldest);
        }
    }

    pub(super) fn notes(&self) -> Vec<GatewayStanding> {
        self.entries.values().map(note).collect()
    }

    /// `listening_ms` has, for each node that has just answered, how long it has run without a pause. A node that
    /// `has_quorum` is not the one that is cut off, so a gateway whose node is down should have reported to another.
    pub(super) fn standings(&self, listening_ms: &BTreeMap<String, u64>, has_quorum: bool) -> Vec<GatewayStanding> {
        let mut current = self.unreplaced();
        current.sort_by(|a, b| a.report.name.cmp(&b.report.name));
        let live: Vec<_> = current.iter().filter(|entry| entry.is_live()).map(|entry| &entry.report).collect();
        let standings = current.iter().map(|entry| {
            let listened_ms = listening_ms.get(&entry.node).copied().or(has_quorum.then_some(u64::MAX));
            let listened_ms = listened_ms.map_or(0, |ms| self.listening_ms().min(ms));
            let (state, differences) = match entry.is_live() {
                true => (GatewayState::Live, differences(&entry.report, &live)),
                false if entry.report.stopped_ms > 0 => (GatewayState::Stopped, Vec::new()),
                false if listened_ms >= MISSING_AFTER_MS => (GatewayState::Missing, Vec::new()),
                false => (GatewayState::Unspecified, Vec::new()),
            };
            GatewayStanding { state: state.into(), differences, ..note(entry) }
        });
        standings.collect()
    }

    /// Each process replaces at most one other: that of its own name, or else the one that fell silent last.
    fn unreplaced(&self) -> Vec<&Entry> {
        let mut oldest_first: Vec<_> = self.entries.values().collect();
        oldest_first.sort_by_key(|entry| Reverse(entry.age_ms()));
        let mut current = oldest_first.clone();
        current.sort_by_key(|entry| entry.silent_ms);
        let mut successors = BTreeSet::new();
        for replaces in [Entry::is_restart_of, Entry::is_substitute_for] {
            current.retain(|old| {
                !oldest_first.iter().any(|new| replaces(new, old) && successors.insert(new.report.instance))
            });
        }
        current
    }
}

fn note(entry: &Entry) -> GatewayStanding {
    let report = Some(entry.report.clone());
    GatewayStanding { report, node: entry.node.clone(), silent_ms: entry.silent_ms, ..GatewayStanding::default() }
}

fn shared_values(report: &GatewayReport) -> impl Iterator<Item = (&str, &str)> {
    let settings = report.settings.iter().map(|setting| (setting.name.as_str(), setting.value.as_str()));
    [("release", report.release.as_str())].into_iter().chain(settings)
}

fn value_of<'a>(report: &'a GatewayReport, name: &str) -> Option<&'a str> {
    shared_values(report).find(|(known, _)| *known == name).map(|(_, value)| value)
}

/// Of two gateways that disagree, both differ, because either may be the wrong one.
fn differences(own: &GatewayReport, live: &[&GatewayReport]) -> Vec<String> {
    let differing = shared_values(own).filter(|(name, value)| {
        let values = live.iter().filter(|peer| peer.region == own.region).filter_map(|peer| value_of(peer, name));
        values.map(|other| if other == *value { 1 } else { -1 }).sum::<i32>() <= 0
    });
    differing.map(|(name, _)| name.to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(instance: u64, name: &str) -> GatewayReport {
        GatewayReport { instance, name: name.into(), sequence: 1, batch: 1, release: "1".into(), ..Default::default() }
    }

    fn roster_of(reports: impl IntoIterator<Item = GatewayReport>) -> Roster {
        let mut roster = Roster::new(0);
        reports.into_iter().for_each(|report| drop(roster.receive(report, "node".into())));
        roster
    }

    fn run_for(roster: &mut Roster, ms: u64) {
        (0..ms / 1_000).for_each(|_| roster.advance(roster.now_ms + 1_000));
    }

    #[track_caller]
    fn check(roster: &Roster, expected: &str) {
        let standings = roster.standings(&[("node".to_owned(), roster.listening_ms())].into(), true);
        let row = |it: &GatewayStanding| {
            format!("{} {:?}{}", it.report.as_ref().unwrap().name, it.state(), "!".repeat(it.differences.len()))
        };
        assert_eq!(Vec::from_iter(standings.iter().map(row)).join(", "), expected);
    }

    #[test]
    fn a_silent_gateway_is_missing_until_it_is_replaced_or_forgotten() {
        let mut roster = roster_of([report(1, "a"), GatewayReport { stopped_ms: 1, ..report(2, "b") }]);
        run_for(&mut roster, MISSING_AFTER_MS);
        check(&roster, "a Missing, b Stopped");
        roster.receive(report(3, "b"), "node".into());
        check(&roster, "a Missing, b Live");
        roster.receive(report(4, "c"), "node".into());
        check(&roster, "b Live, c Live");
        run_for(&mut roster, FORGOTTEN_AFTER_MS);
        check(&roster, "");
    }

    #[test]
    fn a_paused_absent_or_restarted_node_makes_no_gateway_missing() {
        let mut roster = roster_of([report(1, "a")]);
        roster.advance(2 * MISSING_AFTER_MS);
        check(&roster, "a Unspecified");
        run_for(&mut roster, MISSING_AFTER_MS);
        check(&roster, "a Missing");
        for listening_ms in [BTreeMap::new(), [("node".to_owned(), 1_000)].into()] {
            assert_eq!(roster.standings(&listening_ms, false)[0].state(), GatewayState::Unspecified);
        }
        assert_eq!(roster.standings(&BTreeMap::new(), true)[0].state(), GatewayState::Missing);
    }

    #[test]
    fn a_restart_is_one_row_and_a_shared_name_is_two() {
        let mut roster = roster_of([report(1, "a")]);
        run_for(&mut roster, 1_000);
        let news = roster.receive(GatewayReport { release: "2".into(), ..report(2, "a") }, "node".into());
        assert_eq!(news.markers[0].change, "started with release 2, and changed its release");
        check(&roster, "a Live");
        roster.receive(GatewayReport { sequence: 2, uptime_ms: 1_000, ..report(1, "a") }, "node".into());
        check(&roster, "a Live!, a Live!");
    }

    #[test]
    fn only_the_minority_of_a_region_differs() {
        let newer = |instance, name| GatewayReport { release: "2".into(), ..report(instance, name) };
        let abroad = GatewayReport { region: "us".into(), ..newer(4, "d") };
        check(&roster_of([report(1, "a"), newer(2, "b"), report(3, "c"), abroad]), "a Live, b Live!, c Live, d Live");
    }

    #[test]
    fn a_crash_loop_stays_one_row_in_bounded_memory() {
        let mut roster = Roster::new(0);
        for instance in 0..2 * GATEWAYS_MAX as u64 {
            run_for(&mut roster, 1_000);
            roster.receive(report(instance, "a"), "node".into());
        }
        check(&roster, "a Live");
        assert_eq!(roster.notes().len(), GATEWAYS_MAX);
    }
}
