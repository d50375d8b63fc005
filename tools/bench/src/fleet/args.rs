//! The flags of `kindred bench fleet`, and the sizes that follow from them.

use std::path::PathBuf;
use std::time::Duration;

use clap::{ValueEnum as _, value_parser};
use kindred_process::duration::seconds_in;
use kindred_process::output::{Exit, Output};

use crate::harness::{ClusterArgs, server_path};
use crate::page;

/// A phone and a browser.
pub(super) const DEVICES_PER_ACCOUNT: usize = 2;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Phases to run, comma separated.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "PHASES", default_values_t = Phase::DEFAULT)]
    only: Vec<Phase>,
    /// Systems to measure, comma separated [default: all].
    #[arg(long, value_enum, value_delimiter = ',')]
    systems: Vec<System>,
    #[command(flatten)]
    pub(super) releases: Releases,
    /// How many times to measure each system. The systems take turns.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..=100))]
    pub(super) rounds: u32,
    /// Connected devices: half are phones, and half browsers.
    #[arg(long, default_value_t = 3_000, value_parser = value_parser!(u32).range(2..=500_000))]
    pub(super) devices: u32,
    /// Devices that share an HTTP/2 connection. With 1, each has its own, as browsers do. With more, the connections
    /// are those of a load balancer, which names each device in X-Forwarded-For.
    #[arg(long, default_value_t = 1, value_name = "COUNT", value_parser = value_parser!(u32).range(1..=100))]
    pub(super) devices_per_connection: u32,
    /// Run the gateway's public listener without TLS, as behind an ingress.
    #[arg(long)]
    pub(super) public_plaintext: bool,
    /// In the restart phase, also kill and start the nodes, as when a whole region restarts.
    #[arg(long)]
    pub(super) restart_nodes: bool,
    /// Open QR pages.
    #[arg(long, default_value_t = 1_000, value_parser = value_parser!(u32).range(1..=50_000))]
    pub(super) pages: u32,
    /// Renewals per second in the renewal phase. Later phases renew as often as the server asks.
    #[arg(long, default_value_t = 200, value_name = "PER_SECOND", value_parser = value_parser!(u32).range(1..=5_000))]
    pub(super) renewals: u32,
    /// Pairings per second.
    #[arg(long, default_value_t = 50, value_name = "PER_SECOND", value_parser = value_parser!(u32).range(1..=1_000))]
    pub(super) pairings: u32,
    /// Unlinks per second.
    #[arg(long, default_value_t = 20, value_name = "PER_SECOND", value_parser = value_parser!(u32).range(1..=1_000))]
    pub(super) unlinks: u32,
    /// Duration of each phase. CPU figures need a multiple of the heartbeat period, which is 30 s.
    #[arg(long, default_value_t = 30, value_parser = seconds_in::<u32>(1..=120))]
    pub(super) seconds: u32,
    #[command(flatten)]
    lengths: Lengths,
    #[command(flatten)]
    pub(super) scale: Scale,
    /// Save the results to this file as JSON, after each system's round.
    #[arg(long, value_name = "FILE")]
    pub(super) save: Option<PathBuf>,
    #[command(flatten)]
    pub(super) local: ClusterArgs,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    pub(super) output: Output,
}

#[derive(Debug, clap::Args)]
pub(super) struct Releases {
    /// An earlier `kindred` binary, measured as one more system in the same rounds.
    #[arg(long, value_name = "PATH", value_parser = server_path)]
    pub(super) baseline: Option<PathBuf>,
    /// An earlier `kindred` binary that runs the gateway of the build under test, as during an upgrade.
    #[arg(long, value_name = "PATH", value_parser = server_path)]
    pub(super) gateway: Option<PathBuf>,
    /// The release of the TypeScript SDK whose calls the devices make to the build under test [default: that of its
    /// gateway].
    #[arg(long, value_enum, value_name = "RELEASE")]
    sdk: Option<Sdk>,
    /// The same for the baseline.
    #[arg(long, value_enum, value_name = "RELEASE")]
    baseline_sdk: Option<Sdk>,
}

#[derive(Debug, clap::Args)]
struct Lengths {
    /// How long the open QR pages are measured. A code first changes after 60 s, and expires after 160 s [default:
    /// twice --seconds].
    #[arg(long, value_name = "SECONDS", value_parser = seconds_in::<u32>(1..=600))]
    page_seconds: Option<u32>,
    /// How long the idle devices are measured. The gateway's pings count only if this is a multiple of their period,
    /// which is 180 s [default: --seconds].
    #[arg(long, value_name = "SECONDS", value_parser = seconds_in::<u32>(1..=3_600))]
    idle_seconds: Option<u32>,
    /// How long refused users go on trying after the storm through the gateway [default: --seconds times --factor, and
    /// a quarter more].
    #[arg(long, value_name = "SECONDS", value_parser = seconds_in::<u32>(0..=3_600))]
    backlog_seconds: Option<u32>,
}

#[derive(Debug, clap::Args)]
pub(super) struct Scale {
    /// Shards in the region.
    #[arg(long, default_value_t = 6, value_parser = value_parser!(u32).range(1..=64))]
    pub(super) shards: u32,
    /// Stored accounts besides those of the connected devices. A million exceed the nodes' caches. Later runs with the
    /// same --data reuse them.
    #[arg(long, default_value_t = 0, value_name = "COUNT", value_parser = value_parser!(u64).range(0..=100_000_000))]
    pub(super) stored_accounts: u64,
    /// The steady phase renews and reconnects at the rates of this many devices.
    #[arg(long, default_value_t = 250_000, value_name = "COUNT",
          value_parser = value_parser!(u32).range(1..=10_000_000))]
    pub(super) steady_devices: u32,
    /// New users in a storm, as a multiple of capacity.
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u32).range(1..=100))]
    pub(super) factor: u32,
}

/// In the order in which they run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Phase {
    /// CPU and memory per idle connected device.
    Idle,
    /// Cores and memory per million connected devices, with heartbeats, renewals and forced reconnects. It includes
    /// the idle phase.
    Steady,
    /// CPU per token renewal.
    Renewal,
    /// CPU per whole pairing through the gateway.
    Pairing,
    /// CPU, memory and log entries per open QR page.
    Pages,
    /// Time from an unlink until the device knows, beside renewals, QR pages and pairings.
    Unlink,
    /// The same load while all devices return to a restarted gateway.
    Restart,
    /// The same load while a gateway that got SIGTERM hands its devices to a second one.
    Drain,
    /// Time from an unlink until the device knows, when the gateway's node has just got SIGSTOP.
    Hang,
    /// Pairings and unlinks through the gateway while users arrive at --factor times capacity, retry and reload. The
    /// nodes have one processor of their own.
    GatewayStorm,
    /// Without fleet or gateway: pairings at saturation in three regions, each with --shards shards and with one.
    /// --round sets their number.
    Saturation,
    /// Without fleet or gateway: validation in the storm of `kindred bench overload`.
    Storm,
}

impl Phase {
    const DEFAULT: [Self; 6] = [Self::Idle, Self::Renewal, Self::Pairing, Self::Pages, Self::Unlink, Self::Restart];
    pub(super) const COSTS: [Self; 5] = [Self::Idle, Self::Steady, Self::Renewal, Self::Pairing, Self::Pages];
    pub(super) const UNDER_LOAD: [Self; 3] = [Self::Unlink, Self::Restart, Self::Drain];
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(super) enum Sdk {
    /// A browser asks for the cluster id, its first token, the account's sessions and each renewal's nonce.
    #[value(name = "0.2")]
    V0_2,
    /// A browser takes them from the replies that it gets anyway.
    #[value(name = "0.3")]
    V0_3,
    /// A device also reconnects without backoff when the gateway says so.
    #[value(name = "0.4")]
    V0_4,
}

impl Sdk {
    /// The SDK that was released with a build, given its answer to `--version`.
    fn of_build(version: &str) -> Self {
        match version.split([' ', '.']).collect::<Vec<_>>()[..] {
            [_, "0", "1" | "2", ..] => Self::V0_2,
            [_, "0", "3", ..] => Self::V0_3,
            _ => Self::V0_4,
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::V0_2 => "0.2",
            Self::V0_3 => "0.3",
            Self::V0_4 => "0.4",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(super) enum System {
    /// The Kindred build under test.
    Kindred,
    /// The Kindred build given with --baseline.
    Baseline,
    /// Watches on an etcd cluster of three members, in the idle and unlink phases.
    Etcd,
    /// Pub/Sub on a Redis master with two replicas, in the idle and unlink phases.
    Redis,
}

impl System {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Kindred => "Kindred",
            Self::Baseline => "Baseline",
            Self::Etcd => "etcd",
            Self::Redis => "Redis",
        }
    }
}

/// A Kindred binary, and how it is driven.
pub(super) struct Build {
    pub(super) local: ClusterArgs,
    pub(super) gateway: PathBuf,
    pub(super) sdk: Sdk,
}

impl Args {
    pub(super) fn build(&self, system: System) -> anyhow::Result<Build> {
        let (server, gateway, sdk) = match system {
            System::Baseline => (&self.releases.baseline, None, self.releases.baseline_sdk),
            _ => (&self.local.server, self.releases.gateway.clone(), self.releases.sdk),
        };
        let local = ClusterArgs { server: server.clone(), ..self.local.clone() };
        let gateway = gateway.map_or_else(|| local.binary(), Ok)?;
        let sdk = sdk.unwrap_or_else(|| Sdk::of_build(&page::version(&gateway)));
        Ok(Build { local, gateway, sdk })
    }

    /// Whether a phase needs the connected devices.
    pub(super) fn has_fleet(&self) -> bool {
        self.has_any(&Phase::COSTS) || self.has_any(&Phase::UNDER_LOAD) || self.has(Phase::Hang)
    }

    pub(super) fn has_gateway(&self) -> bool {
        self.has_fleet() || self.has(Phase::GatewayStorm)
    }

    pub(super) fn has(&self, phase: Phase) -> bool {
        self.only.contains(&phase)
    }

    pub(super) fn has_any(&self, phases: &[Phase]) -> bool {
        phases.iter().any(|phase| self.has(*phase))
    }

    /// The selected systems that take part in one of the phases.
    pub(super) fn systems(&self) -> anyhow::Result<Vec<System>> {
        if self.systems.contains(&System::Baseline) && self.releases.baseline.is_none() {
            return Err(Exit::usage("--systems names the baseline; give its binary with --baseline PATH"));
        }
        let mut systems = System::value_variants().to_vec();
        systems.retain(|system| self.systems.is_empty() || self.systems.contains(system));
        systems.retain(|system| match system {
            System::Kindred => true,
            System::Baseline => self.releases.baseline.is_some(),
            System::Etcd | System::Redis => self.has_any(&[Phase::Idle, Phase::Unlink]),
        });
        if systems.is_empty() {
            return Err(Exit::usage("no selected system takes part in a selected phase; change --only or --systems"));
        }
        Ok(systems)
    }

    pub(super) fn phase_length(&self) -> Duration {
        Duration::from_secs(self.seconds.into())
    }

    pub(super) fn page_length(&self) -> Duration {
        self.lengths.page_seconds.map_or(2 * self.phase_length(), |seconds| Duration::from_secs(seconds.into()))
    }

    pub(super) fn idle_length(&self) -> Duration {
        Duration::from_secs(self.lengths.idle_seconds.unwrap_or(self.seconds).into())
    }

    pub(super) fn backlog_length(&self) -> Duration {
        Duration::from_secs(self.lengths.backlog_seconds.unwrap_or(self.seconds * self.scale.factor * 5 / 4).into())
    }

    /// The pause before an idle measurement. By default it outlasts the nodes' flushes of their store and of the
    /// sessions' activity.
    pub(super) fn settling_time(&self) -> Duration {
        self.phase_length() * 2 / 5
    }

    pub(super) fn accounts(&self) -> usize {
        (self.devices as usize).div_ceil(DEVICES_PER_ACCOUNT)
    }

    /// Accounts beside the fleet, whose browsers are there to be unlinked.
    pub(super) fn spare_accounts(&self) -> usize {
        let phases = Phase::UNDER_LOAD.iter().filter(|phase| self.has(**phase)).count();
        phases * self.unlinks_per_phase() + self.hang_unlinks()
    }

    pub(super) fn hang_unlinks(&self) -> usize {
        if self.has(Phase::Hang) { self.unlinks as usize } else { 0 }
    }

    pub(super) fn unlinks_per_phase(&self) -> usize {
        (self.unlinks * self.seconds) as usize
    }

    /// The most watches that are open at once, apart from those of pairings in progress.
    pub(super) fn watches(&self) -> usize {
        DEVICES_PER_ACCOUNT * (self.accounts() + self.spare_accounts()) + self.pages as usize
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::BenchCommand;

    fn systems(flags: &str) -> anyhow::Result<Vec<System>> {
        let args = crate::args::Args::try_parse_from(["bench", "fleet"].into_iter().chain(flags.split_whitespace()))?;
        let Some(BenchCommand::Fleet(args)) = args.command else { unreachable!() };
        args.systems()
    }

    #[test]
    fn a_build_gets_the_calls_of_its_own_sdk() {
        let versions = ["kindred 0.2.0", "kindred 0.3.0 (commit 6d76876, cluster version 3)", "kindred 0.30.1"];
        assert_eq!(versions.map(Sdk::of_build), [Sdk::V0_2, Sdk::V0_3, Sdk::V0_4]);
    }

    #[test]
    fn only_systems_with_a_selected_phase_run() {
        use System::{Baseline, Etcd, Kindred, Redis};
        assert_eq!(systems("").unwrap(), [Kindred, Etcd, Redis]);
        assert_eq!(systems("--only renewal,storm --baseline /bin/sh").unwrap(), [Kindred, Baseline]);
        for (flags, cause) in [("--systems baseline", "--baseline PATH"), ("--only pages --systems etcd", "--only")] {
            assert!(systems(flags).unwrap_err().to_string().contains(cause), "{flags}");
        }
    }
}
