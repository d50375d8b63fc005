//! Starts, signals and kills `kindred serve` processes. Callers write the configuration files.

pub mod cluster;
pub mod failpoints;

use std::collections::VecDeque;
use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use kindred_config::Listen;
use kindred_wire::net::{Net, channel};
pub use rustix::process::Signal;
use rustix::process::{Pid, kill_process};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);

/// A node and its process, if it is running. The process is killed on drop, and exits by itself if the parent dies.
pub struct NodeProcess {
    pub name: String,
    pub region: String,
    /// gRPC address for gateways.
    pub gateway: String,
    /// gRPC address for other nodes.
    pub peer: String,
    /// HTTP address for health and metrics.
    pub operations: String,
    /// HTTP address for public keys and status lists.
    pub web: String,
    /// Holds `kindred.toml`, `node.log` and the data directory.
    pub dir: PathBuf,
    /// Whether the node runs under a wrapper such as strace. SIGKILL would reach only the wrapper, so [`Self::kill`]
    /// closes the node's standard input instead.
    pub is_wrapped: bool,
    command: Command,
    child: Option<Child>,
}

impl NodeProcess {
    /// Prepares a node without starting it. `command` runs the `kindred` binary; the `serve` arguments are added here.
    pub fn new(name: &str, region: &str, listen: Listen, dir: PathBuf, command: Command) -> Self {
        let command = serve_command(command, &dir);
        let Listen { gateway, node: peer, operations, web, .. } = listen;
        let name = name.to_owned();
        let region = region.to_owned();
        Self { name, region, gateway, peer, operations, web, dir, is_wrapped: false, command, child: None }
    }

    /// Makes the next [`Self::spawn`] run another binary, outside any namespace or wrapper.
    pub fn set_binary(&mut self, binary: &Path) {
        self.command = serve_command(command(binary, None), &self.dir);
    }

    /// Sets an environment variable for the next [`Self::spawn`].
    pub fn set_env(&mut self, name: &str, value: &str) {
        self.command.env(name, value);
    }

    pub fn config(&self) -> PathBuf {
        self.dir.join("kindred.toml")
    }

    pub fn log(&self) -> PathBuf {
        self.dir.join("node.log")
    }

    pub fn spawn(&mut self) -> anyhow::Result<()> {
        let log = std::fs::OpenOptions::new().create(true).append(true).open(self.log());
        let log = log.with_context(|| format!("open {}", self.log().display()))?;
        let child = self.command.stdout(log.try_clone()?).stderr(log).spawn();
        self.child = Some(child.with_context(|| format!("start node {}", self.name))?);
        Ok(())
    }

    /// Sends SIGKILL and waits for the process to exit.
    pub fn kill(&mut self) {
        let Some(mut child) = self.child.take() else { return };
        if !self.is_wrapped {
            let _ = child.kill();
        }
        // `wait` closes standard input first.
        let _ = child.wait();
    }

    pub fn is_running(&mut self) -> bool {
        self.child.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None)))
    }

    /// Returns the exit status and forgets the process if it has exited; `None` while it is running.
    pub fn try_wait(&mut self) -> anyhow::Result<Option<ExitStatus>> {
        let status = self.child.as_mut().context("the node was not started")?.try_wait()?;
        self.child.take_if(|_| status.is_some());
        Ok(status)
    }

    /// The process id, from [`Self::spawn`] until the process is killed or waited for.
    pub fn pid(&self) -> Option<u32> {
        self.child.as_ref().map(Child::id)
    }

    pub fn signal(&self, signal: Signal) -> anyhow::Result<()> {
        let pid = self.child.as_ref().map(Pid::from_child).context("the node is not running")?;
        kill_process(pid, signal).with_context(|| format!("send {signal:?} to node {}", self.name))
    }

    /// Sends SIGSTOP, if the process is running. Its connections stay open.
    pub fn freeze(&self) {
        let _ = self.signal(Signal::STOP);
    }

    pub fn thaw(&self) {
        let _ = self.signal(Signal::CONT);
    }

    /// Makes one gRPC health check on a new connection. Fails unless the node reports `SERVING`.
    pub async fn health(&self, net: Arc<dyn Net>) -> anyhow::Result<()> {
        let mut client = HealthClient::new(channel(net, &self.gateway)?);
        let check = client.check(HealthCheckRequest { service: String::new() });
        let reply = tokio::time::timeout(HEALTH_TIMEOUT, check).await.context("the health check timed out")??;
        ensure!(reply.get_ref().status == ServingStatus::Serving as i32, "the node is not serving yet");
        Ok(())
    }
}

impl Drop for NodeProcess {
    fn drop(&mut self) {
        self.kill();
    }
}

fn serve_command(mut command: Command, dir: &Path) -> Command {
    command.arg("serve").arg("--config").arg(dir.join("kindred.toml")).arg("--lifeline").stdin(Stdio::piped());
    // Ctrl-C must reach only the parent. A node would take the parent's SIGTERM for a second signal.
    command.process_group(0);
    command
}

/// Simulates a power failure: sends SIGKILL to every node before waiting for any.
pub fn kill_all<'a>(nodes: impl IntoIterator<Item = &'a mut NodeProcess>) {
    let mut nodes: Vec<_> = nodes.into_iter().collect();
    for child in nodes.iter_mut().filter_map(|node| node.child.as_mut()) {
        let _ = child.kill();
    }
    nodes.into_iter().for_each(NodeProcess::kill);
}

/// Builds a command for `program` without the caller's `KINDRED_*` variables, optionally in a network namespace.
/// `ip netns exec` replaces itself with the program, so the child's process id is the program's.
pub fn command(program: &Path, namespace: Option<&str>) -> Command {
    let mut command = match namespace {
        None => Command::new(program),
        Some(namespace) => {
            let mut command = Command::new("ip");
            command.args(["netns", "exec", namespace]).arg(program);
            command
        }
    };
    // The generated configuration leaves these to the user.
    let is_opt_in = |name: &str| ["KINDRED_EVENTS__LOCKS", "KINDRED_ACCOUNTS__JOIN"].contains(&name);
    let is_own = |name: &str| name.starts_with("KINDRED_") && !is_opt_in(name);
    for (name, _) in std::env::vars_os().filter(|(name, _)| is_own(&name.to_string_lossy())) {
        command.env_remove(name);
    }
    command
}

/// Returns the response of a process to `GET /metrics` at its operations address.
pub async fn get_metrics(address: &str) -> anyhow::Result<String> {
    let mut stream = TcpStream::connect(address).await?;
    let mut response = String::new();
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
    stream.read_to_string(&mut response).await?;
    let status = response.lines().next().unwrap_or_default();
    ensure!(status.split(' ').nth(1) == Some("200"), "the response is `{status}`");
    Ok(response)
}

/// Finds unused loopback ports. Successive calls return different ports, also in different threads.
///
/// A port is unbound until its node starts, and while the node is down. To keep other processes from choosing it, this
/// one holds the UDP port of the same number as a lock, for the last 256 ports that it has returned.
///
/// The ports are below the kernel's ephemeral range. Otherwise an outgoing connection could take the port of a killed
/// node and prevent its restart.
pub fn free_ports(count: usize) -> anyhow::Result<Vec<u16>> {
    const FIRST: u32 = 12_000;
    const RANGE: u32 = 20_000;
    const LOCKS_MAX: usize = 256;
    // The next offset and the locks. Held for the whole call, so that another thread gets no port between this call's.
    static STATE: Mutex<(u32, VecDeque<UdpSocket>)> = Mutex::new((0, VecDeque::new()));
    let (offset, locks) = &mut *STATE.lock().unwrap_or_else(PoisonError::into_inner);
    // Concurrent processes start at different offsets.
    let start = std::process::id() % RANGE * 97;
    let candidates = std::iter::repeat_with(|| {
        *offset = (*offset + 1) % RANGE;
        FIRST + (start + *offset) % RANGE
    });
    let claim = |port: &u16| {
        let address = (Ipv4Addr::LOCALHOST, *port);
        let lock = UdpSocket::bind(address).ok().filter(|_| TcpListener::bind(address).is_ok());
        lock.map(|lock| locks.push_back(lock)).is_some()
    };
    let ports: Vec<_> = candidates.take(RANGE as usize).flat_map(u16::try_from).filter(claim).take(count).collect();
    locks.drain(..locks.len().saturating_sub(LOCKS_MAX));
    ensure!(ports.len() == count, "fewer than {count} loopback ports are free");
    Ok(ports)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn free_port_is_locked_but_can_be_listened_on() {
        let address = (Ipv4Addr::LOCALHOST, free_ports(1).unwrap()[0]);
        assert_eq!(UdpSocket::bind(address).unwrap_err().kind(), std::io::ErrorKind::AddrInUse);
        TcpListener::bind(address).unwrap();
    }
}
