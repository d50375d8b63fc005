//! Emulates distant regions on one machine. Each node has its own network namespace, and this process runs in a hub
//! namespace that connects them.
//!
//! ```text
//!  hub (this process): 10.77.N.1 ──── veth `wan` ──── 10.77.N.2 in region N     client traffic
//!                └─ WAN emulator: delay, loss ──── VXLAN over `wan` ──── 10.78.0.N   node-to-node traffic
//! ```
//!
//! **Invariant:** the namespaces are removed however this process ends, because a child process waits for its exit.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use kindred_launcher::cluster::{NodeNetwork, REGIONS};
use kindred_process::output::{Exit, exit};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::wan::{Wan, WanPath};
use crate::harness::ExitHook;

/// Where `ip netns` stores namespaces.
const NAMESPACES: &str = "/var/run/netns";
/// Waits for stdin to close, then deletes the namespaces given as arguments.
const CLEANUP_SCRIPT: &str = "trap '' HUP INT TERM; read -r _; for name; do ip netns delete \"$name\"; done";
/// VXLAN traffic to region N uses this port plus N.
const FIRST_PORT: u16 = 4_000;

/// The namespaces and the WAN emulator. Dropping it removes them.
pub(super) struct Namespaces {
    pub(super) networks: Vec<NodeNetwork>,
    pub(super) wan: Wan,
    _cleanup: ExitHook,
}

impl Namespaces {
    /// Creates the namespaces and moves this thread into the hub, where its later sockets and child processes also
    /// live. `delays` are the one-way delays between regions 1 and 2, 2 and 3, and 3 and 1.
    pub(super) fn create(delays: [Duration; 3]) -> anyhow::Result<Self> {
        if !rustix::process::geteuid().is_root() {
            return Err(Exit::error(exit::USAGE, "cannot create network namespaces; run this command as root"));
        }
        let name = |what: &str| format!("kindred-{}-{what}", std::process::id());
        let hub = name("hub");
        let networks: Vec<_> = (1..)
            .zip(REGIONS)
            .map(|(number, region)| NodeNetwork {
                namespace: name(region),
                client_host: veth_address(number, 2).to_string(),
                peer_host: peer_address(number),
            })
            .collect();
        ip("-Version")?;
        // In its own process group, so that Ctrl-C does not reach it.
        let mut shell = Command::new("sh");
        shell.args(["-c", CLEANUP_SCRIPT, "sh"]).args(networks.iter().map(|network| &network.namespace)).arg(&hub);
        let cleanup = ExitHook::spawn(shell.process_group(0)).context("start the shell that removes the namespaces")?;
        ip(&format!("netns add {hub}"))?;
        ip(&format!("-n {hub} link set lo up"))?;
        for (number, network) in (1..).zip(&networks) {
            connect(&hub, number, &network.namespace)?;
        }
        let hub_namespace = File::open(format!("{NAMESPACES}/{hub}")).context("open a network namespace")?;
        move_into_link_name_space(hub_namespace.as_fd(), Some(LinkNameSpaceType::Network))
            .context("enter a network namespace")?;
        let wan = Wan::open(paths(delays))?;
        Ok(Self { networks, wan, _cleanup: cleanup })
    }
}

/// An address on a region's veth pair: `end` is 1 in the hub and 2 in the region.
fn veth_address(number: u8, end: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, number, end)
}

fn peer_address(number: u8) -> String {
    Ipv4Addr::new(10, 78, 0, number).to_string()
}

fn port(number: u8) -> u16 {
    FIRST_PORT + u16::from(number)
}

/// Creates a region's namespace, its veth pair to the hub and its tunnels to the other regions.
fn connect(hub: &str, number: u8, region: &str) -> anyhow::Result<()> {
    let inside = veth_address(number, 2);
    let outside = veth_address(number, 1);
    let own = peer_address(number);
    // The MTU leaves room for a standard packet plus the VXLAN headers.
    let wan = format!("link add name wan mtu 2000 netns {region} type veth peer name wan{number} mtu 2000 netns {hub}");
    for line in [
        &format!("netns add {region}"),
        &format!("-n {region} link set lo up"),
        &wan,
        &format!("-n {hub} address add {outside}/24 dev wan{number}"),
        &format!("-n {hub} link set wan{number} up"),
        &format!("-n {region} address add {inside}/24 dev wan"),
        &format!("-n {region} link set wan up"),
        &format!("-n {region} address add {own}/32 dev lo"),
    ] {
        ip(line)?;
    }
    let others = (1..).zip(REGIONS).map(|(other, _)| other).filter(|other: &u8| *other != number);
    for other in others {
        // The emulator forwards packets unchanged, so the receiver completes the inner checksums (remcsum).
        let ends = format!("local {inside} remote {outside} dstport {}", port(other));
        let tunnel = format!("type vxlan id 1 {ends} nolearning udpcsum remcsumtx remcsumrx");
        ip(&format!("-n {region} link add name to{other} {tunnel}"))?;
        ip(&format!("-n {region} link set to{other} up"))?;
        ip(&format!("-n {region} route add {}/32 dev to{other} src {own}", peer_address(other)))?;
    }
    Ok(())
}

fn paths(delays: [Duration; 3]) -> Vec<WanPath> {
    let pairs = [(1, 2), (2, 3), (3, 1)].into_iter().zip(delays);
    pairs
        .flat_map(|((one, other), delay)| {
            [(one, other), (other, one)].map(|(from, to)| WanPath {
                from: usize::from(from - 1),
                to: usize::from(to - 1),
                delay,
                inlet: SocketAddr::from((veth_address(from, 1), port(to))),
                outlet: SocketAddr::from((veth_address(to, 2), port(from))),
            })
        })
        .collect()
}

fn ip(arguments: &str) -> anyhow::Result<()> {
    let output = Command::new("ip").args(arguments.split_whitespace()).stdin(Stdio::null()).output();
    let cause = match output {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let text = "the `ip` command was not found; install iproute2 (Debian, Ubuntu) or iproute (Fedora)";
            return Err(Exit::error(exit::USAGE, text));
        }
        Err(error) => error.to_string(),
    };
    let text = format!("cannot set up network namespaces on this machine: `ip {arguments}` failed: {cause}");
    Err(Exit::error(exit::USAGE, text))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_symmetric() {
        let delays = [40, 120, 80].map(Duration::from_millis);
        let all = paths(delays);
        assert_eq!(all.len(), 6);
        for path in &all {
            let back = all.iter().find(|back| (back.from, back.to) == (path.to, path.from)).unwrap();
            assert_eq!(back.delay, path.delay);
        }
        let from_chennai = all.iter().find(|path| (path.from, path.to) == (2, 0)).unwrap();
        assert_eq!(from_chennai.delay, delays[2]);
        // Chennai sends to Amsterdam's port on the hub. Amsterdam receives on Chennai's port.
        assert_eq!(from_chennai.inlet.to_string(), "10.77.3.1:4001");
        assert_eq!(from_chennai.outlet.to_string(), "10.77.1.2:4003");
    }
}
