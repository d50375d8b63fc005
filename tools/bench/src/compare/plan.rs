//! The flags of `kindred bench compare`, and the sizes that follow from them.

use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum as _;
use clap::value_parser;
use kindred_process::output::{Exit, Output};

use super::results::System;
use crate::harness::{ClusterArgs, server_path};

/// Calls in flight, except for coalesced links.
pub(super) const IN_FLIGHT: usize = 64;
pub(super) const COALESCED_IN_FLIGHT: usize = 256;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Run every section at small sizes, in under 3 minutes, and print JSON. Flags still override the sizes.
    #[arg(long)]
    pub(super) quick: bool,
    /// Sections to run, comma separated [default: all].
    #[arg(long, value_enum, value_delimiter = ',', value_name = "SECTIONS")]
    only: Vec<Section>,
    /// Systems to measure, comma separated [default: all].
    #[arg(long, value_enum, value_delimiter = ',')]
    systems: Vec<System>,
    /// Like --systems, but Kindred and the baseline are always measured.
    #[arg(long, value_enum, value_delimiter = ',', conflicts_with = "systems", hide_possible_values = true)]
    peers: Vec<System>,
    /// An earlier `kindred` binary, measured as one more system in the same rounds.
    #[arg(long, value_name = "PATH", value_parser = server_path)]
    baseline: Option<PathBuf>,
    /// Calls in flight for links and validations; several values measure each [default: 64; coalesced links: 256].
    #[arg(long, value_delimiter = ',', value_parser = value_parser!(u32).range(1..=1024))]
    in_flight: Vec<u32>,
    /// How many times to repeat each measurement. The systems take turns [default: 5].
    #[arg(long, value_parser = value_parser!(u32).range(1..=100))]
    rounds: Option<u32>,
    /// Duration of each read measurement. Write measurements have a number of calls instead; see --round [default: 2].
    #[arg(long, value_parser = kindred_process::duration::seconds_in::<u32>(1..=600))]
    seconds: Option<u32>,
    /// Pairings in every store before the first round [default: 45000].
    #[arg(long, value_name = "PAIRINGS", value_parser = value_parser!(u32).range(0..=10_000_000))]
    store: Option<u32>,
    /// Pairings in the large store of the growth section [default: 450000].
    #[arg(long, value_name = "PAIRINGS", value_parser = value_parser!(u32).range(1..=10_000_000))]
    large_store: Option<u32>,
    /// Accounts to import in the disk section [default: 100000].
    #[arg(long, value_parser = value_parser!(u32).range(100..=10_000_000))]
    accounts: Option<u32>,
    /// Number of leader kills for each of Kindred and etcd. 0 skips the failover section [default: as --rounds].
    #[arg(long, value_parser = value_parser!(u32).range(0..=1000))]
    kills: Option<u32>,
    /// Writes per leader kill.
    #[arg(long, default_value_t = 1_600, value_parser = value_parser!(u32).range(1000..=20_000))]
    kill_writes: u32,
    /// Skip the trial of thread settings, and use each system's default.
    #[arg(long)]
    no_trial: bool,
    /// Has no effect: all accounts are in one Raft group.
    #[arg(long, hide = true)]
    one_group: bool,
    /// Save the results to this file as JSON, after every measurement.
    #[arg(long, value_name = "FILE")]
    pub(super) save: Option<PathBuf>,
    /// Measure nothing, and read the results from a file that --save wrote.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["save", "quick", "only", "baseline"])]
    pub(super) from: Option<PathBuf>,
    /// Also write the results to this file as Markdown, and their plot beside it as SVG.
    #[arg(long, value_name = "FILE")]
    pub(super) report: Option<PathBuf>,
    #[command(flatten)]
    local: ClusterArgs,
    /// Output format [default: table; with --quick: json].
    #[arg(long, value_enum)]
    pub(super) output: Option<Output>,
}

/// In the order in which they run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Section {
    /// Links, and the other systems' compare-and-set.
    Links,
    /// Links that the Rust client batches.
    Coalesced,
    /// Whole pairings.
    Pairings,
    /// Unary linearizable validations, and the other systems' reads.
    Validate,
    /// Streamed validations.
    Stream,
    /// Links to accounts with 4 and with 64 sessions.
    Sessions,
    /// The gap in writes after SIGKILL of the leader.
    Failover,
    /// Whole pairings on a small and on a large store.
    Growth,
    /// Disk use after an import.
    Disk,
    /// Links and whole pairings with mutual TLS and P-256 device keys.
    Tls,
}

impl Section {
    pub(super) fn includes(self, system: System) -> bool {
        match self {
            Self::Links | Self::Coalesced | Self::Validate => true,
            Self::Failover => !system.is_peer() || system == System::Etcd,
            Self::Growth => system == System::Kindred,
            Self::Pairings | Self::Stream | Self::Sessions | Self::Disk | Self::Tls => !system.is_peer(),
        }
    }

    /// Whether the section starts new clusters, and does not use those of the earlier sections.
    pub(super) fn has_own_clusters(self) -> bool {
        matches!(self, Self::Disk | Self::Tls)
    }
}

pub(super) struct Plan {
    pub(super) is_quick: bool,
    pub(super) sections: Vec<Section>,
    /// The selected systems that take part in one of the sections.
    pub(super) systems: Vec<System>,
    pub(super) baseline: Option<PathBuf>,
    /// Empty for each workload's default.
    pub(super) in_flight: Vec<usize>,
    pub(super) rounds: u32,
    /// Links per measurement. The other counts of calls are multiples of it.
    pub(super) links: usize,
    pub(super) read_time: Duration,
    pub(super) store: usize,
    pub(super) large_store: usize,
    pub(super) imported_accounts: usize,
    /// The wait between an import and the measurement of disk use.
    pub(super) import_wait: Duration,
    pub(super) kills: u32,
    pub(super) kill_writes: usize,
    pub(super) has_trial: bool,
    pub(super) local: ClusterArgs,
}

impl Plan {
    pub(super) fn new(args: &Args) -> anyhow::Result<Self> {
        let size = |flag: Option<u32>, full, quick| flag.unwrap_or(if args.quick { quick } else { full });
        let rounds = size(args.rounds, 5, 1);
        let kills = args.kills.unwrap_or(rounds);
        let mut sections = Section::value_variants().to_vec();
        sections.retain(|section| args.only.is_empty() || args.only.contains(section));
        sections.retain(|section| *section != Section::Failover || kills > 0);
        if args.systems.contains(&System::Baseline) && args.baseline.is_none() {
            return Err(Exit::usage("--systems names the baseline; give its binary with --baseline PATH"));
        }
        let mut systems = System::ALL.to_vec();
        systems.retain(|system| {
            (args.systems.is_empty() || args.systems.contains(system))
                && (args.peers.is_empty() || args.peers.contains(system) || !system.is_peer())
                && (*system != System::Baseline || args.baseline.is_some())
                && sections.iter().any(|section| section.includes(*system))
        });
        if systems.is_empty() {
            return Err(Exit::usage("no selected system takes part in a selected section; change --only or --systems"));
        }
        let store = size(args.store, 45_000, 5_000);
        let large_store = size(args.large_store, 450_000, 20_000);
        if sections.contains(&Section::Growth) && large_store <= store {
            return Err(Exit::usage(format!("--large-store ({large_store}) must be greater than --store ({store})")));
        }
        Ok(Self {
            is_quick: args.quick,
            sections,
            systems,
            baseline: args.baseline.clone(),
            in_flight: args.in_flight.iter().map(|count| *count as usize).collect(),
            rounds,
            links: size(args.local.round, 5_000, 3_000) as usize,
            read_time: Duration::from_secs(size(args.seconds, 2, 1).into()),
            store: store as usize,
            large_store: large_store as usize,
            imported_accounts: size(args.accounts, 100_000, 10_000) as usize,
            import_wait: Duration::from_secs(size(None, 10, 2).into()),
            kills,
            kill_writes: args.kill_writes as usize,
            has_trial: !args.no_trial,
            local: args.local.clone(),
        })
    }

    /// The cluster options of Kindred or the baseline. Like the other systems, they run without TLS.
    pub(super) fn cluster(&self, system: System) -> ClusterArgs {
        let server = if system == System::Baseline { &self.baseline } else { &self.local.server };
        ClusterArgs { server: server.clone(), plaintext: true, ..self.local.clone() }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::BenchCommand;

    fn plan(flags: &str) -> anyhow::Result<Plan> {
        let args = crate::args::Args::try_parse_from(["bench", "compare"].into_iter().chain(flags.split_whitespace()))?;
        let Some(BenchCommand::Compare(args)) = args.command else { unreachable!() };
        Plan::new(&args)
    }

    #[test]
    fn flags_override_the_quick_sizes() {
        let full = plan("").unwrap();
        let quick = plan("--quick --rounds 3").unwrap();
        assert_eq!((full.rounds, full.kills, full.store, full.large_store), (5, 5, 45_000, 450_000));
        assert_eq!((quick.rounds, quick.store, quick.sections), (3, 5_000, full.sections));
    }

    #[test]
    fn only_systems_with_a_selected_section_start() {
        use System::{Baseline, Etcd, Kindred, Redis};
        assert_eq!(plan("--only pairings").unwrap().systems, [Kindred]);
        assert_eq!(plan("--only failover --baseline /bin/sh").unwrap().systems, [Kindred, Baseline, Etcd]);
        assert_eq!(plan("--peers redis --one-group --plaintext").unwrap().systems, [Kindred, Redis]);
        assert_eq!(plan("--systems etcd").unwrap().systems, [Etcd]);
    }

    #[test]
    fn contradictory_flags_are_explained() {
        for (flags, cause) in [
            ("--systems baseline", "--baseline PATH"),
            ("--baseline /nowhere", "no such file"),
            ("--only disk --systems etcd", "no selected system"),
            ("--store 500000", "must be greater"),
        ] {
            let error = plan(flags).err().unwrap().to_string();
            assert!(error.contains(cause), "{flags}: {error}");
        }
    }
}
