use std::collections::BTreeMap;

use prost::Message as _;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::FactKind::{DiskFull, NoLoginKeys, NoQuorum, NodeDown};
use super::*;
use crate::faults::{Fault, FaultState, Severity};
use crate::limits::{FACT_LOG_BYTES_MAX, FACT_TABLE_BYTES_MAX};

const START_MS: u64 = 1_800_000_000_000;
const NAMES: [&str; 3] = ["a", "b", "c"];

/// Three voters. The nodes of a side reach each other, and a node on no side does not run.
struct Cluster {
    second: u64,
    tables: [Table; 3],
    /// How far each node's clock is ahead.
    offsets_ms: [u64; 3],
    running: String,
}

impl Cluster {
    fn new() -> Self {
        let tables = [0, 1, 2].map(|index| Table::new(NAMES[index], index as u64));
        let mut cluster = Self { second: 0, tables, offsets_ms: [0; 3], running: "abc".into() };
        cluster.run(100, &["abc"]);
        cluster
    }

    fn now_ms(&self, node: usize) -> u64 {
        START_MS + 1_000 * self.second + self.offsets_ms[node]
    }

    fn run(&mut self, seconds: u64, sides: &[&str]) {
        for _ in 0..seconds {
            self.second += 1;
            for side in sides {
                let members = || (0..3).filter(|index| side.contains(NAMES[*index]));
                members().for_each(|node| self.observe(node, side));
                members().for_each(|node| members().for_each(|peer| self.pull(node, peer)));
            }
            self.running = sides.concat();
        }
    }

    fn observe(&mut self, node: usize, side: &str) {
        let now_ms = self.now_ms(node);
        if !self.running.contains(NAMES[node]) {
            let stored = self.tables[node].newer_than(&BTreeMap::new(), self.tables[node].own.0.until_ms);
            self.tables[node] = Table::new(NAMES[node], now_ms);
            self.tables[node].restore(stored, now_ms);
        }
        let down = NAMES.into_iter().filter(|name| !side.contains(name)).map(|name| Fact::new(NodeDown, name, ""));
        let no_quorum = (side.len() < 2).then(|| Fact { total_at: 1, ..Fact::new(NoQuorum, "", "too few") });
        self.tables[node].own.observe(now_ms, &Vec::from_iter(down.chain(no_quorum)));
    }

    fn pull(&mut self, node: usize, peer: usize) {
        let now_ms = self.now_ms(node);
        let theirs = self.tables[peer].newer_than(&self.tables[node].sequences(), self.now_ms(peer));
        self.tables[node].merge(theirs.logs, now_ms.wrapping_sub(theirs.now_ms).cast_signed(), now_ms);
    }

    fn faults(&self, node: usize) -> Vec<Fault> {
        self.tables[node].faults(0, self.now_ms(node))
    }

    /// Each record as `KIND SUBJECT START..END`, in seconds.
    #[track_caller]
    fn check(&self, node: usize, expected: &[&str]) {
        let second = |ms: u64| (ms - START_MS - self.offsets_ms[node]) / 1_000;
        let row = |it: &Fault| {
            let end = if it.state == FaultState::Active { String::new() } else { second(it.last_loss_ms).to_string() };
            format!("{} {} {}..{end}", it.fact, it.subject, second(it.started_ms))
        };
        let mut rows: Vec<_> = self.faults(node).iter().map(row).collect();
        rows.sort();
        assert_eq!(rows, expected);
    }
}

#[test]
fn a_lost_quorum_keeps_its_id_times_and_cause_across_a_restart_of_every_node() {
    let mut cluster = Cluster::new();
    cluster.run(10, &["c"]);
    cluster.check(2, &["no_quorum  101..", "node_down a 101..", "node_down b 101.."]);
    let outage = |faults: Vec<Fault>| faults.into_iter().find(|it| it.kind() == Some(NoQuorum)).unwrap();
    let first = outage(cluster.faults(2));
    cluster.run(20, &[]);
    cluster.run(35, &["c"]);
    cluster.run(10, &["abc"]);
    assert_eq!(outage(cluster.faults(0)).state, FaultState::Recovering);
    cluster.run(30, &["abc"]);
    cluster.run(60, &[]);
    cluster.run(60, &["abc"]);
    for node in 0..3 {
        let last = outage(cluster.faults(node));
        assert_eq!((&last.id, &last.cause, last.severity), (&first.id, &first.cause, Severity::Outage));
        assert_eq!((last.started_ms, last.ended_ms), (START_MS + 101_000, START_MS + 166_000));
    }
}

#[test]
fn the_time_in_which_no_node_ran_is_an_outage_and_a_rolling_restart_is_none() {
    let mut cluster = Cluster::new();
    for side in ["bc", "abc", "ac", "abc"] {
        cluster.run(20, &[side]);
    }
    cluster.check(0, &["node_down a 100..121", "node_down b 140..161"]);
    assert!(cluster.faults(2)[0].cause.contains("without a clean stop"));

    let mut cluster = Cluster::new();
    cluster.run(60, &[]);
    cluster.run(1, &["abc"]);
    cluster.check(0, &["no_quorum  100..161", "node_down a 100..161", "node_down b 100..161", "node_down c 100..161"]);
}

#[test]
fn a_node_that_has_just_started_knows_of_the_outage_and_a_short_stop_explains_no_later_pause() {
    let mut cluster = Cluster::new();
    cluster.tables[0].own.set_stop_cause(START_MS + 100_000, "it was stopped");
    let stored = cluster.tables[0].newer_than(&BTreeMap::new(), cluster.now_ms(0));
    let (mut late, mut prompt) = (Table::new("a", 7), Table::new("a", 8));
    let later_ms = cluster.now_ms(0) + 60_000;
    late.restore(stored.clone(), later_ms);
    assert!(late.faults(0, later_ms).iter().any(|it| it.severity == Severity::Outage && it.is_open()));
    prompt.restore(stored, cluster.now_ms(0));
    prompt.own.observe(later_ms, &[]);
    assert!(prompt.faults(0, later_ms).iter().all(|it| it.cause.ends_with("its process was paused")));
}

#[test]
fn a_node_that_was_cut_off_is_corrected_by_the_others() {
    let mut cluster = Cluster::new();
    cluster.run(30, &["a", "bc"]);
    cluster.check(0, &["no_quorum  101..", "node_down b 101..", "node_down c 101.."]);
    cluster.check(1, &["node_down a 101.."]);
    cluster.run(1, &["abc"]);
    (0..3).for_each(|node| cluster.check(node, &["node_down a 101..131"]));
}

#[test]
fn a_wrong_clock_changes_no_record() {
    let mut cluster = Cluster { offsets_ms: [0, 86_400_000, 0], ..Cluster::new() };
    cluster.tables = [0, 1, 2].map(|index| Table::new(NAMES[index], index as u64));
    cluster.run(10, &["abc"]);
    cluster.run(30, &["a", "bc"]);
    cluster.run(1, &["abc"]);
    (0..3).for_each(|node| cluster.check(node, &["node_down a 111..141"]));
}

#[test]
fn an_election_is_no_fault_and_a_fact_that_returns_keeps_its_record() {
    let mut cluster = Cluster::new();
    cluster.run(4, &["a", "b", "c"]);
    cluster.run(60, &["abc"]);
    cluster.check(0, &[]);
    for sides in [&["a", "b", "c"][..], &["abc"], &["a", "b", "c"], &["abc"]] {
        cluster.run(10, sides);
    }
    assert_eq!(cluster.faults(0).iter().filter(|it| it.kind() == Some(NoQuorum)).count(), 1);
}

#[test]
fn a_gateways_fact_is_an_outage_only_on_all_gateways_and_ends_with_its_process() {
    let mut table = Table::new("a", 0);
    let mut severities = Vec::new();
    for (instance, name) in [(1, "one"), (2, "two")] {
        let mut log = Log::new(instance);
        for second in 0..=5 {
            assert!(log.news(0).is_none());
            log.observe(START_MS + 1_000 * second, &[Fact { total_at: 2, ..Fact::new(NoLoginKeys, name, "") }]);
        }
        table.merge(Vec::from_iter(log.news(0)), 0, START_MS + 5_000);
        severities.push(table.faults(0, START_MS + 5_000)[0].severity);
    }
    assert_eq!(severities, [Severity::Warning, Severity::Outage]);
    assert_eq!(table.faults(0, START_MS + 60_000)[0].ended_ms, START_MS + 5_000);
}

#[test]
fn logs_and_tables_stay_bounded() {
    let mut table = Table::new("a", 0);
    let present = [Fact::new(DiskFull, "a", &"x".repeat(1_000))];
    for second in 0..5_000 {
        table.own.observe(START_MS + 1_000 * second, if second % 40 < 10 { &present } else { &[] });
    }
    assert!(table.own.0.encoded_len() <= FACT_LOG_BYTES_MAX && table.own.0.since_ms > START_MS);
    let logs = (1..500).map(|instance| kindred_wire::pb::status::v1::FactLog { instance, ..table.own.0.clone() });
    table.merge(logs.collect(), 0, START_MS);
    assert!(table.newer_than(&BTreeMap::new(), 0).encoded_len() < FACT_TABLE_BYTES_MAX + 1_000);
}

#[test]
fn a_damaged_table_is_refused_or_harmless() {
    let mut cluster = Cluster::new();
    cluster.run(30, &["a"]);
    cluster.run(30, &["abc"]);
    let stored = cluster.tables[0].newer_than(&BTreeMap::new(), cluster.now_ms(0));
    let mut rng = StdRng::seed_from_u64(1);
    for _ in 0..500 {
        let mut damaged = stored.clone();
        let log = &mut damaged.logs[rng.random_range(0..3)];
        let entries = log.entries.iter_mut().flat_map(|it| [&mut it.started_ms, &mut it.detected_ms, &mut it.ended_ms]);
        for number in [&mut log.sequence, &mut log.since_ms, &mut log.until_ms].into_iter().chain(entries) {
            *number = [*number, *number, 0, 1, u64::MAX, rng.random()][rng.random_range(0..6)];
        }
        let now_ms = cluster.now_ms(0) + 10_000;
        let mut table = Table::new("a", 9);
        table.restore(damaged, now_ms);
        table.own.observe(now_ms, &[Fact::new(NoQuorum, "", "")]);
        assert!(table.faults(0, now_ms).iter().all(|it| it.started_ms <= it.last_loss_ms && it.last_loss_ms <= now_ms));
    }
}
