//! The figures of each round, their medians and their ratios, as a table or JSON.

use std::collections::{BTreeMap, BTreeSet};

use kindred_core::env::Env;
use kindred_process::output::{lines, table, thousands};
use serde_json::{Map, Value, json};

use super::args::{Args, System};
use super::meter::{Cost, Usage};
use crate::compare::median;
use crate::harness::print_status;
use crate::loadgen::stats::CallStats;
use crate::page::{self, number};

const HEARTBEAT_SECONDS: u64 = 30;

macro_rules! figures {
    ($($name:ident: $key:literal, $label:literal;)*) => {
        /// In the order of the table.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub(super) enum Figure { $($name),* }

        impl Figure {
            /// The name in the JSON output.
            pub(super) fn key(self) -> &'static str {
                match self { $(Self::$name => $key),* }
            }

            fn label(self) -> &'static str {
                match self { $(Self::$name => $label),* }
            }
        }
    };
}

figures! {
    EmptyCpu: "empty_cpu_ms_per_s", "no devices: CPU, ms per s";
    DeviceCpu: "device_cpu_us_per_s", "idle device: CPU, µs per s";
    DeviceMemory: "device_memory_kib", "idle device: memory, KiB";
    SteadyCores: "steady_cores_per_million", "a million devices: cores";
    SteadyNoise: "steady_noise_cores_per_million", "a million devices: background noise, ± cores";
    SteadyMemory: "steady_gib_per_million", "a million devices: memory, GiB";
    SteadyRenewalCores: "steady_renewal_cores_per_million", "a million devices: cores for renewals";
    SteadyReconnectCores: "steady_reconnect_cores_per_million", "a million devices: cores for reconnects";
    RenewalInterval: "steady_renewal_interval_s", "steady: time between a device's renewals, s";
    ConnectionAge: "steady_connection_age_s", "steady: time between a device's reconnects, s";
    SteadyRenewalCpu: "steady_renewal_cpu_us", "steady: renewal, CPU µs";
    ReconnectCpu: "steady_reconnect_cpu_us", "steady: reconnect, CPU µs";
    ReconnectCalls: "steady_reconnect_calls", "steady: reconnect, calls";
    RenewalCpu: "renewal_cpu_us", "renewal: CPU, µs";
    PairingCpu: "pairing_cpu_us", "pairing: CPU, µs";
    PageCpu: "page_cpu_us_per_s", "open QR page: CPU, µs per s";
    PageMemory: "page_memory_kib", "open QR page: memory, KiB";
    PageOpenCpu: "page_open_cpu_us", "opening a QR page: CPU, µs";
    PageOpenEntries: "page_open_log_entries", "opening a QR page: log entries";
    DeliveryP50: "delivery_p50_ms", "load: unlink until the device knows, p50 ms";
    DeliveryP99: "delivery_p99_ms", "load: unlink until the device knows, p99 ms";
    PairingP50: "pairing_p50_ms", "load: pairing, p50 ms";
    PairingP99: "pairing_p99_ms", "load: pairing, p99 ms";
    LoadCores: "load_cores", "load: cores";
    LoadMemory: "load_memory_mib", "load: memory, MiB";
    LoadGeneratorCores: "load_generator_cores", "load: load generator's cores";
    RestartReturn: "restart_return_s", "restart: until all devices are back, s";
    RestartReplyP50: "restart_unlink_p50_ms", "restart: unlink's reply, p50 ms";
    RestartReplyP99: "restart_unlink_p99_ms", "restart: unlink's reply, p99 ms";
    RestartDeliveryP50: "restart_delivery_p50_ms", "restart: unlink until the device knows, p50 ms";
    RestartDeliveryP99: "restart_delivery_p99_ms", "restart: unlink until the device knows, p99 ms";
    RestartPairingP50: "restart_pairing_p50_ms", "restart: pairing, p50 ms";
    RestartPairingP99: "restart_pairing_p99_ms", "restart: pairing, p99 ms";
    RestartPairingRatio: "restart_pairing_ratio", "restart: pairing p50 ÷ that under load";
    RestartGeneratorCores: "restart_generator_cores", "restart: load generator's cores";
    DrainReturn: "drain_return_s", "drain: until all devices have moved, s";
    DrainOfflineP50: "drain_offline_p50_ms", "drain: a device's time offline, p50 ms";
    DrainOfflineMax: "drain_offline_max_ms", "drain: a device's time offline, longest ms";
    DrainDeliveryP99: "drain_delivery_p99_ms", "drain: unlink until the device knows, p99 ms";
    DrainPairingP50: "drain_pairing_p50_ms", "drain: pairing, p50 ms";
    HangDeliveryP50: "hang_delivery_p50_ms", "hung node: unlink until the device knows, p50 ms";
    HangDeliveryMax: "hang_delivery_max_ms", "hung node: unlink until the device knows, longest ms";
    Elections: "elections", "elections and leadership transfers, all rounds";
    FalseFailovers: "false_failovers", "false failovers of the gateway, all rounds";
    GatewayCapacity: "gateway_storm_capacity_per_s", "gateway storm: capacity, pairings per s";
    GatewayCapacityCores: "gateway_storm_capacity_cores", "gateway storm: cores at capacity";
    GatewayOffered: "gateway_storm_offered_ratio", "gateway storm: new users ÷ capacity";
    GatewayCalls: "gateway_storm_calls_per_s", "gateway storm: calls per s";
    GatewayCompleted: "gateway_storm_completed_ratio", "gateway storm: pairings ÷ capacity";
    GatewayCalmUnlink: "gateway_storm_calm_unlink_p99_ms", "gateway storm: unlink when calm, p99 ms";
    GatewayUnlink: "gateway_storm_unlink_p99_ms", "gateway storm: unlink, p99 ms";
    GatewayUnlinkRatio: "gateway_storm_unlink_ratio", "gateway storm: unlink p99 ÷ calm";
    GatewayServed: "gateway_storm_served_share", "gateway storm: share of users served in the end";
    GatewayReloadersServed: "gateway_storm_reloaders_served_share", "gateway storm: the same among those who reload";
    GatewayWaitP50: "gateway_storm_wait_p50_s", "gateway storm: a served user's wait, p50 s";
    GatewayWaitMax: "gateway_storm_wait_max_s", "gateway storm: a served user's wait, longest s";
    GatewayBacklog: "gateway_storm_backlog_ratio", "gateway storm: pairings afterwards ÷ capacity";
    GatewayCores: "gateway_storm_cores", "gateway storm: cores";
    GatewayGeneratorCores: "gateway_storm_generator_cores", "gateway storm: load generator's cores";
    GatewayStartDelay: "gateway_storm_start_delay_p99_ms", "gateway storm: load generator's delay, p99 ms";
    GatewaySaturated: "gateway_storm_saturated_rounds", "gateway storm: rounds with a saturated generator";
    GatewayElections: "gateway_storm_elections", "gateway storm: elections, all rounds";
    GatewayFalseFailovers: "gateway_storm_false_failovers", "gateway storm: false failovers, all rounds";
    SaturationOneShard: "saturation_one_shard_per_s", "saturation: pairings per s, one shard";
    SaturationAllShards: "saturation_all_shards_per_s", "saturation: pairings per s, all shards";
    SaturationRatio: "saturation_ratio", "saturation: all shards ÷ one";
    CalmValidationP99: "calm_validation_p99_ms", "calm: validation, p99 ms";
    StormValidationP99: "storm_validation_p99_ms", "storm: validation, p99 ms";
    StormRatio: "storm_ratio", "storm: validation p99 ÷ calm";
    StormProbeDelay: "storm_probe_delay_p99_ms", "storm: the probe's own delay, p99 ms";
    StormUsers: "storm_users_per_s", "storm: new users per s";
    StormLinks: "storm_links_per_s", "storm: links per s";
    StormNodeCores: "storm_node_cores", "storm: nodes' cores";
    StormGeneratorCores: "storm_generator_cores", "storm: load generator's cores";
    StormSaturatedRounds: "storm_saturated_rounds", "storm: unreliable rounds (generator saturated)";
    StormFailedValidations: "storm_failed_validations", "storm: failed validations, all rounds";
    StormElections: "storm_elections", "storm: elections, all rounds";
    RecoveredShare: "after_storm_links_per_user", "after the storm: links ÷ new users";
}

/// These are added up, because a median would hide what happened in one round.
const TOTALS: [Figure; 8] = [
    Figure::Elections,
    Figure::FalseFailovers,
    Figure::GatewaySaturated,
    Figure::GatewayElections,
    Figure::GatewayFalseFailovers,
    Figure::StormSaturatedRounds,
    Figure::StormFailedValidations,
    Figure::StormElections,
];

/// A figure, and for a cost the processes that it is limited to.
type Row = (Figure, Option<&'static str>);
type Figures = BTreeMap<Row, f64>;

/// How often each thing happened.
#[derive(Debug, Default, serde::Serialize)]
pub(super) struct Counts(BTreeMap<String, u64>);

impl Counts {
    pub(super) fn add(&mut self, name: String) {
        *self.0.entry(name).or_default() += 1;
    }

    fn add_all(&mut self, phase: &str, other: Self) {
        for (name, count) in other.0 {
            *self.0.entry(format!("{phase}: {name}")).or_default() += count;
        }
    }
}

/// One system's results in one round.
#[derive(Default)]
pub(super) struct Round {
    figures: Figures,
    retries: Counts,
    failures: Counts,
}

impl Round {
    pub(super) fn record(&mut self, figure: Figure, value: f64) {
        self.figures.insert((figure, None), value);
    }

    pub(super) fn record_cost(&mut self, figure: Figure, cost: Cost) {
        self.record(figure, cost.total());
        if cost.gateway != 0.0 {
            self.figures.extend([((figure, Some("nodes")), cost.nodes), ((figure, Some("gateway")), cost.gateway)]);
        }
    }

    pub(super) fn record_idle(&mut self, empty: &Usage, idle: &Usage, devices: usize) {
        self.record_cost(Figure::EmptyCpu, empty.cpu_us_per_s.per(1e3));
        self.record_cost(Figure::DeviceCpu, idle.rate_above(empty).per(devices as f64));
        self.record_cost(Figure::DeviceMemory, idle.memory_kib.minus(empty.memory_kib).per(devices as f64));
    }

    pub(super) fn record_latency(&mut self, [p50, p99]: [Figure; 2], stats: &CallStats) {
        self.record_quantile(p50, stats, 0.5);
        self.record_quantile(p99, stats, 0.99);
    }

    pub(super) fn record_quantile(&mut self, figure: Figure, stats: &CallStats, quantile: f64) {
        if stats.succeeded() > 0 {
            self.record(figure, stats.quantile_ms(quantile));
        }
    }

    /// Records nothing unless the round has both figures.
    pub(super) fn record_ratio(&mut self, figure: Figure, dividend: Figure, divisor: Figure) {
        if let [Some(dividend), Some(divisor)] = [dividend, divisor].map(|it| self.figures.get(&(it, None)).copied()) {
            self.record(figure, dividend / divisor);
        }
    }

    /// Attributes retries and failures to a phase.
    pub(super) fn count(&mut self, phase: &str, (retries, failures): (Counts, Counts)) {
        self.retries.add_all(phase, retries);
        self.failures.add_all(phase, failures);
    }

    pub(super) fn fail(&mut self, cause: String) {
        print_status(&format!("FAILED: {cause}"));
        self.failures.add(cause);
    }
}

pub(super) struct Report {
    facts: Vec<(&'static str, String)>,
    rounds: BTreeMap<System, Vec<Round>>,
}

impl Report {
    pub(super) fn new(args: &Args, env: &Env) -> anyhow::Result<Self> {
        let mut facts = page::machine_facts(&args.local.binary()?, env);
        facts.extend(args.releases.baseline.as_deref().map(|baseline| ("Baseline", page::version(baseline))));
        if args.has_gateway() {
            facts.extend(args.releases.gateway.as_deref().map(|gateway| ("Kindred's gateway", page::version(gateway))));
            let devices = thousands(args.devices.into());
            let pages = thousands(args.pages.into());
            let tls = if args.public_plaintext { "without" } else { "with" };
            let Args { devices_per_connection, pairings, unlinks, .. } = args;
            let shards = args.scale.shards;
            facts.push((
                "fleet",
                format!("{devices} devices, {devices_per_connection} per HTTP/2 connection, {tls} TLS"),
            ));
            facts.push(("SDK", args.build(System::Kindred)?.sdk.name().to_owned()));
            if args.releases.baseline.is_some() {
                facts.push(("Baseline's SDK", args.build(System::Baseline)?.sdk.name().to_owned()));
            }
            facts.push(("other stored accounts", thousands(args.scale.stored_accounts)));
            facts.push(("load", format!("{pages} QR pages; {pairings} pairings and {unlinks} unlinks per second")));
            facts.push(("cluster", format!("3 nodes in one region, {shards} shards")));
            let lengths = [args.phase_length(), args.idle_length(), args.page_length()];
            if args.has_fleet() && !lengths.iter().all(|it| it.as_secs() % HEARTBEAT_SECONDS == 0) {
                facts.push(("warning", "the phases are not whole heartbeat periods, so CPU figures are rough".into()));
            }
        }
        Ok(Self { facts, rounds: BTreeMap::new() })
    }

    pub(super) fn add(&mut self, system: System, round: Round) {
        self.rounds.entry(system).or_default().push(round);
    }

    pub(super) fn failures(&self) -> u64 {
        self.rounds.values().flatten().flat_map(|round| round.failures.0.values()).sum()
    }

    fn medians(&self, system: System) -> Figures {
        let mut values = BTreeMap::<Row, Vec<f64>>::new();
        for (row, value) in self.rounds.get(&system).into_iter().flatten().flat_map(|round| &round.figures) {
            values.entry(*row).or_default().push(*value);
        }
        let combine = |(row, values): (Row, Vec<f64>)| match TOTALS.contains(&row.0) {
            true => Some((row, values.iter().sum())),
            false => Some((row, median(values)?)),
        };
        values.into_iter().filter_map(combine).collect()
    }

    /// Kindred's medians divided by those of each other system, where those are above zero.
    fn ratios(&self) -> Vec<(System, Figures)> {
        let own = self.medians(System::Kindred);
        let divide = |(row, other): (Row, f64)| Some((row, own.get(&row).filter(|_| other > 0.0)? / other));
        let others = self.rounds.keys().copied().filter(|system| *system != System::Kindred && !own.is_empty());
        others.map(|system| (system, self.medians(system).into_iter().filter_map(divide).collect())).collect()
    }

    pub(super) fn to_json(&self) -> Value {
        let round = |Round { figures, retries, failures }: &Round| {
            let figures = figures_json(figures);
            json!({ "figures": figures, "retries": retries, "failures": failures })
        };
        let system = |(system, rounds): (&System, &Vec<Round>)| {
            let rounds: Vec<_> = rounds.iter().map(round).collect();
            (system.name().to_owned(), json!({ "medians": figures_json(&self.medians(*system)), "rounds": rounds }))
        };
        let ratios =
            self.ratios().into_iter().map(|(system, ratios)| (system.name().to_owned(), figures_json(&ratios)));
        json!({
            "facts": self.facts.iter().cloned().collect::<BTreeMap<_, _>>(),
            "systems": self.rounds.iter().map(system).collect::<Map<_, _>>(),
            "kindred_divided_by": ratios.collect::<Map<_, _>>(),
            "failures": self.failures(),
        })
    }

    pub(super) fn print(&self) {
        let medians = self.rounds.keys().map(|system| (format!(">{}", system.name()), self.medians(*system)));
        let ratios = self.ratios().into_iter().map(|(system, ratios)| (format!(">÷ {}", system.name()), ratios));
        let (header, columns): (Vec<_>, Vec<_>) = medians.chain(ratios).unzip();
        let mut grid = table(&["medians"].into_iter().chain(header.iter().map(String::as_str)).collect::<Vec<_>>());
        for row in columns.iter().flat_map(Figures::keys).collect::<BTreeSet<_>>() {
            let label = row.1.map_or_else(|| row.0.label().to_owned(), |part| format!("  {part}"));
            let cells = columns.iter().map(|column| column.get(row).copied().map(number).unwrap_or_default());
            grid.add_row([label].into_iter().chain(cells));
        }
        println!("{}", lines(&grid));
        self.facts.iter().for_each(|(name, fact)| println!("{name}: {fact}"));
        for (system, rounds) in &self.rounds {
            for (number, round) in (1..).zip(rounds) {
                for (kind, counts) in [("retried", &round.retries), ("FAILED", &round.failures)] {
                    for (name, count) in &counts.0 {
                        println!("{}, round {number}, {kind} {count} × {name}", system.name());
                    }
                }
            }
        }
    }
}

fn figures_json(figures: &Figures) -> Value {
    let key = |(figure, part): &Row| part.map_or(figure.key().to_owned(), |part| format!("{}_{part}", figure.key()));
    figures.iter().map(|(row, value)| (key(row), json!(value))).collect::<Map<_, _>>().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ratios_divide_medians_and_skip_what_a_system_lacks() {
        let mut report = Report { facts: Vec::new(), rounds: BTreeMap::new() };
        for (system, nodes, gateway) in [
            (System::Kindred, 1.0, 2.0),
            (System::Kindred, 90.0, 9.0),
            (System::Kindred, 2.0, 4.0),
            (System::Etcd, 3.0, 0.0),
        ] {
            let mut round = Round::default();
            round.record_cost(Figure::DeviceCpu, Cost { nodes, gateway });
            round.record(Figure::Elections, 0.0);
            report.add(system, round);
        }
        let json = report.to_json();
        assert_eq!(json["systems"]["Kindred"]["medians"]["device_cpu_us_per_s_gateway"], 4.0);
        assert_eq!(json["kindred_divided_by"], json!({ "etcd": { "device_cpu_us_per_s": 2.0 } }));
    }

    #[test]
    fn an_election_or_a_saturated_generator_in_one_round_is_reported() {
        for figure in [Figure::StormElections, Figure::StormSaturatedRounds] {
            let mut report = Report { facts: Vec::new(), rounds: BTreeMap::new() };
            for count in [0.0, 1.0, 0.0] {
                let mut round = Round::default();
                round.record(figure, count);
                report.add(System::Kindred, round);
            }
            assert_eq!(report.to_json()["systems"]["Kindred"]["medians"][figure.key()], 1.0);
        }
    }
}
