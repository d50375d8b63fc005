//! Command-line arguments of `kindred bench`.

use std::time::Duration;

use clap::ValueEnum as _;
use kindred_process::output::Output;

use super::{backup, compare, edge, fleet, idle, outage, overload, scale};
use crate::harness::ClusterArgs;
use crate::loadgen::driver::Pace;
use crate::loadgen::schedule::{Arrivals, Schedule};
use crate::workloads::validate::Mix;

/// Benchmark links, validations, pairings and watches on a local cluster. `compare` adds other systems.
#[derive(Debug, clap::Parser)]
#[command(name = "bench", bin_name = "kindred bench", max_term_width = 110)]
#[command(args_conflicts_with_subcommands = true)]
pub(super) struct Args {
    #[command(subcommand)]
    pub(super) command: Option<BenchCommand>,
    /// Operations to measure, comma separated.
    #[arg(long, value_enum, value_delimiter = ',', default_values_t = Operation::value_variants().to_vec())]
    pub(super) operations: Vec<Operation>,
    /// Number of calls to keep in flight. Give several values, comma separated, to measure each.
    #[arg(long, value_delimiter = ',', default_values_t = [64],
          value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub(super) in_flight: Vec<u32>,
    /// Start this many calls per second, without waiting for replies. Latency counts from each scheduled start.
    #[arg(long, value_delimiter = ',', value_name = "PER_SECOND", conflicts_with = "in_flight",
          value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(super) rate: Vec<u32>,
    /// How requests are spaced in time when --rate is set.
    #[arg(long, value_enum, default_value_t)]
    pub(super) arrivals: Arrivals,
    /// Links per measurement.
    #[arg(long, default_value_t = 9_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(super) links: u32,
    /// Duration of each validation or mixed measurement.
    #[arg(long, default_value_t = 5, value_parser = kindred_process::duration::seconds_in::<u32>(1..=3600))]
    pub(super) seconds: u32,
    /// Key skew of validations and mixed calls: session k is picked in proportion to 1 / k^ZIPF. 0 is uniform.
    #[arg(long, default_value_t = 0.99, value_parser = zipf)]
    pub(super) zipf: f64,
    /// Mixed workload: percentages of validations, links and session listings.
    #[arg(long, default_value = "90,5,5", value_parser = mix)]
    pub(super) mix: Mix,
    /// Watches per account for the watch operation, spread over the nodes.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=1000))]
    pub(super) watchers: u32,
    /// Accounts that the watch operation changes concurrently.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..=64))]
    pub(super) watched: u32,
    /// Number of subscribed gateways for the revocation operation.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub(super) gateways: u32,
    /// Changes per account for the watch operation, and sessions to unlink for the revocation operation.
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u32).range(10..=10_000))]
    pub(super) changes: u32,
    /// Random seed for arrival times and key selection.
    #[arg(long, default_value_t = 1)]
    pub(super) seed: u64,
    #[command(flatten)]
    pub(super) local: ClusterArgs,
    /// Send every event to a webhook endpoint in this process. The nodes' CPU time includes the delivery of the
    /// measured calls' events, even if it ends after those calls.
    #[arg(long)]
    pub(super) webhook: bool,
    /// Run the nodes with their default settings, as deployed: admission control is on, and each has a worker thread
    /// per core. A call that admission control refuses counts as an error.
    #[arg(long, conflicts_with_all = ["plaintext", "threads", "shards", "event_retention", "webhook"])]
    pub(super) node_defaults: bool,
    /// Number of home regions. With 1, and one shard per region, all links go to one Raft group.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=3))]
    pub(super) homes: u32,
    /// Shards per region.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    pub(super) shards: u32,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    pub(super) output: Output,
}

#[derive(Debug, clap::Subcommand)]
pub(super) enum BenchCommand {
    /// Run the same workload against Kindred, etcd, PostgreSQL and Redis, and print their figures side by side.
    ///
    /// Exit codes: 0 all measurements are valid · 1 a measurement was rejected or a system failed · 2 usage error, or a
    /// required program is not installed.
    Compare(compare::Args),
    /// Measure what connected devices cost behind the public gateway, and how soon they learn of an unlink.
    ///
    /// A round takes about 5 minutes for each Kindred build, and 2 for each of etcd and Redis. Exit codes: 0 all checks
    /// passed · 1 an operation or a check failed · 2 usage error, a missing program, or too few open files.
    Fleet(fleet::Args),
    /// Measure the cost of local token checks in a gateway. Starts no cluster.
    Edge(edge::Args),
    /// Kill all nodes and verify that gateways still accept every session. Also measures sidecar throughput.
    ///
    /// Exit codes: 0 all verdicts were correct · 1 a verdict was wrong, or the run failed.
    Outage(outage::Args),
    /// Measure CPU and memory use of idle nodes for different numbers of Raft groups.
    Idle(idle::Args),
    /// Overload a cluster with new pairings from clients that retry at once, with admission control on and off.
    ///
    /// Takes about 15 minutes.
    Overload(overload::Args),
    /// Save, verify and restore a backup, compare every account, and print a sizing table and the log archive's cost.
    ///
    /// Exit codes: 0 every account was restored unchanged · 1 an account differs, or the run failed.
    Backup(backup::Args),
    /// Measure disk, memory and CPU costs as nodes and accounts grow, and derive the nodes that large services need.
    ///
    /// Takes about 10 minutes. Exit codes: 0 all measurements are valid · 1 a call or a cluster failed · 2 usage error.
    Scale(scale::Args),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Operation {
    /// Link a device: from ApproveTicket until the receipt, with tickets opened in the account's home region.
    Link,
    /// Like link, through the Rust client, which batches concurrent approvals on ApproveStream.
    LinkStream,
    /// ApproveTicket with tickets opened in another region, so each link involves two shards.
    LinkAbroad,
    /// Like link, but submitted directly to the shard's leader, bypassing the public RPC.
    LinkShard,
    /// Validate a session with a linearizable read.
    Validate,
    /// Linearizable ValidateStream with 512 validations per message. Throughput is per validation, latency per message.
    ValidateStream,
    /// Validate against the nearest replica, which may be stale.
    ValidateLocal,
    /// A mix of validations, links and session listings; see --mix.
    Mixed,
    /// Complete pairings: open, scan and approve, until the companion's watch reports LINKED.
    Pairing,
    /// Time from the start of a link or unlink until every watch on the account has reported it.
    Watch,
    /// Time from the Unlink reply until a gateway receives the revocation; one sample per gateway.
    Revocation,
}

impl std::fmt::Display for Operation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let name = self.to_possible_value();
        f.write_str(name.as_ref().map_or("", |value| value.get_name()))
    }
}

fn mix(text: &str) -> Result<Mix, String> {
    let parts: Vec<u32> = text.split(',').map(|part| part.trim().parse().unwrap_or(u32::MAX)).collect();
    match parts[..] {
        [validate, link, list] if [link, list].iter().fold(validate, |sum, part| sum.saturating_add(*part)) == 100 => {
            Ok(Mix { validate, link, list })
        }
        _ => Err("expected three integers that add up to 100: validations, links, listings".to_owned()),
    }
}

fn zipf(text: &str) -> Result<f64, String> {
    match text.parse() {
        Ok(exponent) if (0.0..=10.0).contains(&exponent) => Ok(exponent),
        _ => Err("expected a number from 0 to 10".to_owned()),
    }
}

impl Args {
    pub(super) fn paces(&self) -> Vec<Pace> {
        if self.rate.is_empty() {
            return self.in_flight.iter().map(|n| Pace::Closed(*n as usize)).collect();
        }
        self.rate.iter().map(|rate| Pace::Open(Schedule::new(self.arrivals, f64::from(*rate), self.seed))).collect()
    }

    pub(super) fn duration(&self) -> Duration {
        Duration::from_secs(u64::from(self.seconds))
    }
}

#[test]
fn references_are_current() {
    kindred_references::commands::check_tool::<Args>("bench");
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    fn parse(words: &[&str]) -> Result<Args, clap::Error> {
        Args::try_parse_from([&["bench"], words].concat())
    }

    #[test]
    fn mix_must_sum_to_100() {
        assert_eq!(parse(&[]).unwrap().mix, Mix { validate: 90, link: 5, list: 5 });
        assert_eq!(parse(&["--mix", "80,0,20"]).unwrap().mix, Mix { validate: 80, link: 0, list: 20 });
        for wrong in ["90,5", "90,5,6", "90,x,5", "4294967295,1,100", ""] {
            assert!(parse(&["--mix", wrong]).is_err(), "{wrong}");
        }
    }

    #[test]
    fn node_defaults_exclude_flags_that_change_a_setting() {
        assert!(parse(&["--node-defaults"]).unwrap().node_defaults);
        for flag in ["--plaintext", "--threads=2", "--shards=2", "--event-retention=off", "--webhook"] {
            assert!(parse(&["--node-defaults", flag]).is_err(), "{flag}");
        }
    }

    #[test]
    fn rate_selects_open_loop_and_in_flight_sweeps() {
        assert!(matches!(parse(&["--in-flight", "1,16,64,256"]).unwrap().paces()[..], [Pace::Closed(1), _, _, _]));
        assert!(matches!(parse(&["--rate", "500"]).unwrap().paces()[..], [Pace::Open(_)]));
        assert!(parse(&["--rate", "500", "--in-flight", "1"]).is_err());
        assert_eq!(parse(&[]).unwrap().operations, Operation::value_variants());
    }
}
