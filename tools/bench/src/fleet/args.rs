//! The flags of `kindred bench fleet`, and the sizes that follow from them.

use std::path::PathBuf;
use std::time::Duration;

use clap::value_parser;
use kindred_process::duration::seconds_in;

use crate::harness::rounds::binary_path;

/// A phone and a browser.
pub(super) const DEVICES_PER_ACCOUNT: usize = 2;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Phases to run, comma separated.
    #[arg(long, value_enum, value_delimiter = ',', value_name = "PHASES", default_values_t = Phase::DEFAULT)]
    only: Vec<Phase>,
    /// Another `kindred` binary that runs the gateway of the build under test, as during an upgrade.
    #[arg(long, value_name = "PATH", value_parser = binary_path)]
    pub(super) gateway: Option<PathBuf>,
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
    /// Renewals per second while their cost is measured [default: those of --steady-devices].
    #[arg(long, value_name = "PER_SECOND", value_parser = value_parser!(u32).range(1..=5_000))]
    pub(super) renewals: Option<u32>,
    /// Pairings per second.
    #[arg(long, default_value_t = 50, value_name = "PER_SECOND", value_parser = value_parser!(u32).range(1..=1_000))]
    pub(super) pairings: u32,
    /// Unlinks per second.
    #[arg(long, default_value_t = 20, value_name = "PER_SECOND", value_parser = value_parser!(u32).range(1..=1_000))]
    pub(super) unlinks: u32,
    /// Duration of each phase. CPU figures need a multiple of the heartbeat period, which is 30 s.
    #[arg(long, default_value_t = 30, value_parser = seconds_in::<u32>(1..=120))]
    pub(super) seconds: u32,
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
    /// Shards in the region.
    #[arg(long, default_value_t = 6, value_parser = value_parser!(u32).range(1..=64))]
    pub(super) shards: u32,
    /// Stored accounts besides those of the connected devices. Their phones renew, and approve the storm's pairings.
    #[arg(long, default_value_t = 0, value_name = "COUNT", value_parser = value_parser!(u32).range(0..=100_000_000))]
    pub(super) stored_accounts: u32,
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
    /// the idle and renewal phases.
    Steady,
    /// CPU per token renewal.
    Renewal,
    /// CPU per whole pairing through the gateway.
    Pairing,
    /// CPU to open a QR page, and to keep it open.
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
}

impl Phase {
    const DEFAULT: [Self; 6] = [Self::Idle, Self::Renewal, Self::Pairing, Self::Pages, Self::Unlink, Self::Restart];
    pub(super) const COSTS: [Self; 5] = [Self::Idle, Self::Steady, Self::Renewal, Self::Pairing, Self::Pages];
    pub(super) const UNDER_LOAD: [Self; 3] = [Self::Unlink, Self::Restart, Self::Drain];
}

impl Args {
    /// Whether a phase needs the connected devices.
    pub(super) fn has_fleet(&self) -> bool {
        self.has_any(&Phase::COSTS) || self.has_any(&Phase::UNDER_LOAD) || self.has(Phase::Hang)
    }

    pub(super) fn has(&self, phase: Phase) -> bool {
        self.only.contains(&phase)
    }

    pub(super) fn has_any(&self, phases: &[Phase]) -> bool {
        phases.iter().any(|phase| self.has(*phase))
    }

    pub(super) fn phase_length(&self) -> Duration {
        Duration::from_secs(self.seconds.into())
    }

    pub(super) fn page_length(&self) -> Duration {
        self.page_seconds.map_or(2 * self.phase_length(), |seconds| Duration::from_secs(seconds.into()))
    }

    pub(super) fn idle_length(&self) -> Duration {
        Duration::from_secs(self.idle_seconds.unwrap_or(self.seconds).into())
    }

    pub(super) fn backlog_length(&self) -> Duration {
        Duration::from_secs(self.backlog_seconds.unwrap_or(self.seconds * self.factor * 5 / 4).into())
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
