//! The `kindred gateway` process in front of the fleet's cluster.

use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;

use kindred_cli::certificates::self_signed::SelfSigned;
use kindred_cli::launcher::free_ports;
use kindred_cli::output::Exit;
use kindred_cli::process::open_files;
use tokio::net::TcpStream;

use super::args::{Args, Phase};
use super::transport::Endpoint;
use crate::compare::peers::process::{Server, poll_until};
use crate::harness::{ClusterArgs, Harness};

/// The address of the load balancer, if devices share connections. No device has it.
pub(super) const LOAD_BALANCER: Ipv4Addr = Ipv4Addr::LOCALHOST;
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Streams and connections for pairings in progress.
const HEADROOM: usize = 1_024;
/// The default of `--max-requests`, which also limits the calls in progress.
const REQUESTS_MIN: usize = 8_192;
/// The gateway reserves an open file for about this many of `--max-requests`, for its connections to the three nodes.
const REQUESTS_PER_FILE: usize = 25;

pub(super) struct Gateway {
    pub(super) server: Server,
    pub(super) endpoint: Rc<Endpoint>,
    address: SocketAddr,
}

impl Gateway {
    pub(super) async fn start(args: &Args, local: &ClusterArgs, harness: &Harness<'_>) -> anyhow::Result<Self> {
        let cluster = &harness.cluster;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, free_ports(1)?[0]));
        let mut flags = vec![
            "gateway".to_owned(),
            "--open-registration".to_owned(),
            "--require-dpop".to_owned(),
            format!("--listen={address}"),
            format!("--address={}", cluster.gateways().join(",")),
            cluster.tls.as_ref().map_or("--plaintext".to_owned(), |dir| format!("--tls={}", dir.display())),
            format!("--trusted-proxy={LOAD_BALANCER}"),
            format!("--max-connections={}", connections_max(args)),
            format!("--max-requests={}", requests_max(args)),
            format!("--log={}", local.log),
        ];
        let endpoint = if args.public_plaintext {
            Endpoint::plaintext(address)
        } else {
            let wall_ms = harness.fixtures.env.clock.wall_ms();
            let SelfSigned { certificate, key, .. } = SelfSigned::load_or_issue(&cluster.root, address.ip(), wall_ms)?;
            flags.push(format!("--public-certificate={}", certificate.display()));
            flags.push(format!("--public-key={}", key.display()));
            Endpoint::tls(address, &certificate, &key)?
        };
        let server = Server::start("the gateway", &local.binary()?, flags, cluster.root.join("gateway.log"), None)?;
        let mut gateway = Self { server, endpoint: Rc::new(endpoint), address };
        gateway.wait_listening().await?;
        Ok(gateway)
    }

    /// Kills the process, starts it again, and returns when it listens.
    pub(super) async fn restart(&mut self) -> anyhow::Result<()> {
        self.server.kill();
        self.server.spawn()?;
        self.wait_listening().await
    }

    async fn wait_listening(&mut self) -> anyhow::Result<()> {
        let is_decided = async || {
            if self.server.is_running() {
                TcpStream::connect(self.address).await?;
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

fn requests_max(args: &Args) -> usize {
    REQUESTS_MIN.max(args.watches() + HEADROOM)
}

/// Raises the limit on open files, which the servers inherit. Fails if it cannot hold the fleet's connections.
pub(super) fn check_open_files(args: &Args) -> anyhow::Result<()> {
    let connections = connections_max(args);
    let reserved = requests_max(args) / REQUESTS_PER_FILE + 128;
    let mut fitted = connections;
    if args.has_any(&Phase::WITH_FLEET) && open_files::fit(reserved, &mut [("connections", &mut fitted)])?.is_some() {
        return Err(Exit::usage(format!(
            "the limit on open files is too low for {connections} connections; lower --devices, raise \
             --devices-per-connection, or raise the hard limit (`ulimit -Hn`) to {}",
            connections + 2 * reserved
        )));
    }
    Ok(())
}
