//! The `kindred gateway` process in front of the fleet's cluster.

use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use anyhow::Context as _;
use kindred_config::certificates::self_signed::SelfSigned;
use kindred_core::id::hex;
use kindred_launcher::free_ports;
use kindred_process::open_files;
use kindred_process::output::Exit;
use tokio::net::TcpStream;

use super::Args;
use crate::devices::{Endpoint, LOAD_BALANCER};
use crate::harness::cluster::TestCluster;
use crate::harness::process::{Server, poll_until};
use crate::harness::report::{Figure, Round, Unit};
use crate::harness::rounds::{System, Turn};

const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Streams and connections for pairings in progress.
const HEADROOM: usize = 1_024;
/// The default of `--max-connections`, which also sets the memory budget. Behind a load balancer, the few connections
/// would leave the QR pages too little.
const CONNECTIONS_MIN: usize = 16_384;
/// Room for the pages of a storm, however small the fleet is.
const STREAMS_MIN: usize = 8_192;
/// The gateway's connections to the three nodes carry about this many streams for each open file.
const STREAMS_PER_FILE: usize = 25;
/// The default of `--max-connection-age`.
const CONNECTION_AGE_MAX: Duration = Duration::from_hours(12);
/// Connections end at random in the last third of their longest life.
pub(super) const MEAN_CONNECTION_AGE: Duration = Duration::from_secs(CONNECTION_AGE_MAX.as_secs() * 5 / 6);
/// The chart's `--max-drain-time`.
const DRAIN_TIME: &str = "120s";

const FALSE_FAILOVERS: Figure =
    Figure::new("false_failovers", "Connections that the gateway closed as hung without a fault", Unit::Disturbances);

pub(super) struct Gateway {
    pub(super) server: Server,
    pub(super) endpoint: Rc<Endpoint>,
    operations: SocketAddr,
}

impl Gateway {
    pub(super) async fn start(args: &Args, turn: &Turn<'_>, cluster: &TestCluster) -> anyhow::Result<Self> {
        let env = &cluster.env;
        let cluster = &cluster.local;
        let ports = free_ports(2)?;
        let [address, operations] = [ports[0], ports[1]].map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let nonce_key = cluster.root.join("dpop-nonce-key");
        if !nonce_key.exists() {
            std::fs::write(&nonce_key, hex(&env.random::<32>())).context("write the nonce key")?;
        }
        let mut flags = vec![
            "gateway".to_owned(),
            "--open-registration".to_owned(),
            "--require-dpop".to_owned(),
            format!("--listen={address}"),
            format!("--listen-operations={operations}"),
            format!("--address={}", cluster.gateways().join(",")),
            cluster.tls.as_ref().map_or("--plaintext".to_owned(), |dir| format!("--tls={}", dir.display())),
            format!("--trusted-proxy={LOAD_BALANCER}"),
            format!("--max-connections={}", connections_max(args).max(CONNECTIONS_MIN)),
            format!("--max-streams={}", streams_max(args)),
            format!("--max-connection-age={}s", CONNECTION_AGE_MAX.as_secs()),
            format!("--max-drain-time={DRAIN_TIME}"),
            format!("--dpop-nonce-key={}", nonce_key.display()),
            format!("--log={}", turn.args.log),
        ];
        let endpoint = if args.public_plaintext {
            Endpoint::plaintext(address)
        } else {
            let wall_ms = env.clock.wall_ms();
            let SelfSigned { certificate, key, .. } = SelfSigned::load_or_issue(&cluster.root, address.ip(), wall_ms)?;
            flags.push(format!("--public-certificate={}", certificate.display()));
            flags.push(format!("--public-key={}", key.display()));
            Endpoint::tls(address, &certificate, &key)?
        };
        let program = args.gateway.as_deref().filter(|_| turn.system == System::Kindred).unwrap_or(turn.program);
        let server = Server::start("the gateway", program, flags, cluster.root.join("gateway.log"), None)?;
        let mut gateway = Self { server, endpoint: Rc::new(endpoint), operations };
        gateway.wait_listening().await?;
        Ok(gateway)
    }

    /// Records how many connections the current process has closed because a node seemed to hang.
    pub(super) async fn record_false_failovers(&self, round: &mut Round) -> anyhow::Result<()> {
        let text =
            kindred_launcher::get_metrics(&self.operations.to_string()).await.context("read the gateway's metrics")?;
        let value = text.lines().find_map(|line| line.strip_prefix("kindred_gateway_hung_connections_total "));
        round.record(FALSE_FAILOVERS, value.map_or(Ok(0.0), str::parse)?);
        Ok(())
    }

    /// Kills the process, starts it again, and returns when it listens.
    pub(super) async fn restart(&mut self) -> anyhow::Result<()> {
        self.server.kill();
        self.server.spawn()?;
        self.wait_listening().await
    }

    /// Sends new connections to `next`. Returns the previous process, which keeps its connections.
    pub(super) fn replace(&mut self, next: Self) -> Server {
        self.endpoint.address.set(next.endpoint.address.get());
        self.operations = next.operations;
        std::mem::replace(&mut self.server, next.server)
    }

    async fn wait_listening(&mut self) -> anyhow::Result<()> {
        let is_decided = async || {
            if self.server.is_running() {
                TcpStream::connect(self.endpoint.address.get()).await?;
            }
            Ok(())
        };
        poll_until("the gateway to listen", START_TIMEOUT, is_decided).await?;
        self.server.check()
    }
}

fn connections_max(args: &Args) -> usize {
    args.watches().div_ceil(args.devices_per_connection as usize) + HEADROOM
}

fn streams_max(args: &Args) -> usize {
    STREAMS_MIN.max(args.watches() + HEADROOM)
}

/// Raises the limit on open files, which the servers inherit. Fails if it cannot hold the fleet's connections.
pub(super) fn check_open_files(args: &Args) -> anyhow::Result<()> {
    let connections = connections_max(args);
    let reserved = streams_max(args) / STREAMS_PER_FILE + 128;
    let mut fitted = connections;
    if open_files::fit(reserved, &mut [("connections", &mut fitted)])?.is_some() {
        return Err(Exit::usage(format!(
            "the limit on open files is too low for {connections} connections; lower --devices, raise \
             --devices-per-connection, or raise the hard limit (`ulimit -Hn`) to {}",
            connections + 2 * reserved
        )));
    }
    Ok(())
}
