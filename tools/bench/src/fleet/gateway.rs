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

use super::args::{Args, Build};
use super::transport::Endpoint;
use crate::compare::peers::process::{Server, poll_until};
use crate::harness::Harness;

/// The address of the load balancer, if devices share connections. No device has it.
pub(super) const LOAD_BALANCER: Ipv4Addr = Ipv4Addr::LOCALHOST;
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Streams and connections for pairings in progress.
const HEADROOM: usize = 1_024;
/// The default of `--max-requests`, which also limits the calls in progress.
const REQUESTS_MIN: usize = 8_192;
/// The gateway reserves an open file for about this many of `--max-requests`, for its connections to the three nodes.
const REQUESTS_PER_FILE: usize = 25;
/// The longest life of a connection in releases that have no flag for it.
const FIXED_CONNECTION_AGE: Duration = Duration::from_secs(3_600);
/// The chart's `--max-drain-time`.
const DRAIN_TIME: &str = "120s";

pub(super) struct Gateway {
    pub(super) server: Server,
    pub(super) endpoint: Rc<Endpoint>,
    operations: SocketAddr,
    /// The default of `--max-connection-age`, if the build has that flag.
    connection_age_max: Option<Duration>,
}

impl Gateway {
    pub(super) async fn start(args: &Args, build: &Build, harness: &Harness<'_>) -> anyhow::Result<Self> {
        let cluster = &harness.cluster;
        let ports = free_ports(2)?;
        let [address, operations] = [ports[0], ports[1]].map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let help = kindred_launcher::command(&build.gateway, None).args(["gateway", "--help"]).output();
        let help = String::from_utf8(help.context("run `kindred gateway --help`")?.stdout)?;
        let connection_age_max = default_duration(&help, "--max-connection-age")?;
        let nonce_key = cluster.root.join("dpop-nonce-key");
        if !nonce_key.exists() {
            std::fs::write(&nonce_key, hex(&harness.fixtures.env.random::<32>())).context("write the nonce key")?;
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
            format!("--max-connections={}", connections_max(args)),
            format!("--max-requests={}", requests_max(args)),
            format!("--log={}", build.local.log),
        ];
        for (flag, value) in [("--dpop-nonce-key", &*nonce_key.to_string_lossy()), ("--max-drain-time", DRAIN_TIME)] {
            flags.extend(help.contains(flag).then(|| format!("{flag}={value}")));
        }
        let endpoint = if args.public_plaintext {
            Endpoint::plaintext(address)
        } else {
            let wall_ms = harness.fixtures.env.clock.wall_ms();
            let SelfSigned { certificate, key, .. } = SelfSigned::load_or_issue(&cluster.root, address.ip(), wall_ms)?;
            flags.push(format!("--public-certificate={}", certificate.display()));
            flags.push(format!("--public-key={}", key.display()));
            Endpoint::tls(address, &certificate, &key)?
        };
        let server = Server::start("the gateway", &build.gateway, flags, cluster.root.join("gateway.log"), None)?;
        let mut gateway = Self { server, endpoint: Rc::new(endpoint), operations, connection_age_max };
        gateway.wait_listening().await?;
        Ok(gateway)
    }

    /// Connections end at random in the last third of their longest life.
    pub(super) fn mean_connection_age(&self) -> Duration {
        self.connection_age_max.unwrap_or(FIXED_CONNECTION_AGE) * 5 / 6
    }

    /// Whether a watch may start with a DPoP nonce that is hours old. This came with the long-lived connections.
    pub(super) fn accepts_old_nonces(&self) -> bool {
        self.connection_age_max.is_some()
    }

    /// How many connections the current process has closed because a node seemed to hang. Releases up to 0.3 close
    /// none, and have no such metric.
    pub(super) async fn hung_connections(&self) -> anyhow::Result<f64> {
        let text =
            kindred_launcher::get_metrics(&self.operations.to_string()).await.context("read the gateway's metrics")?;
        let value = text.lines().find_map(|line| line.strip_prefix("kindred_gateway_hung_connections_total "));
        Ok(value.map_or(Ok(0.0), str::parse)?)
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

/// Reads a flag's default from a help text. Returns `None` if there is no such flag.
fn default_duration(help: &str, flag: &str) -> anyhow::Result<Option<Duration>> {
    let Some((_, entry)) = help.split_once(&format!("{flag} <")) else { return Ok(None) };
    let default = entry.split_once("[default: ").and_then(|(_, rest)| rest.split(']').next()).unwrap_or_default();
    let duration = kindred_process::duration::parse(default, Duration::from_secs(1)).map_err(anyhow::Error::msg);
    duration.map(Some).with_context(|| format!("read the default of the gateway's {flag}"))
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
    if args.has_gateway() && open_files::fit(reserved, &mut [("connections", &mut fitted)])?.is_some() {
        return Err(Exit::usage(format!(
            "the limit on open files is too low for {connections} connections; lower --devices, raise \
             --devices-per-connection, or raise the hard limit (`ulimit -Hn`) to {}",
            connections + 2 * reserved
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_default_is_read_from_the_flags_own_entry() {
        let help = "--a <N>\n Below --age [default: 3]\n--age <DURATION>\n [env: AGE=]\n [default: 2h]\n--b <N>";
        assert_eq!(default_duration(help, "--age").unwrap(), Some(Duration::from_secs(7_200)));
        assert_eq!(default_duration(help, "--other").unwrap(), None);
        assert!(default_duration(help, "--b").is_err());
    }
}
