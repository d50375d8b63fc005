//! Regions that are far apart, on one machine: each node in a network namespace of its own, and this process in one between them.
//!
//! ```text
//!   hub, this process: 10.77.N.1 ──── veth `wan` ──── 10.77.N.2 in region N      near: clients and their node
//!                └─ sea: holds back, loses ──── VXLAN over `wan` ──── 10.78.0.N  far: from node to node
//! ```
//!
//! **Invariant:** whatever becomes of this process, its namespaces are removed: somebody waits for its end.

use std::fs::File;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::AsFd as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use kindred_cli::cluster::{REGIONS, Site};
use kindred_cli::output::{Exit, exit};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

use super::sea::{Leg, Sea};

/// Where `ip netns` keeps them.
const NAMESPACES: &str = "/var/run/netns";
/// Waits until its input closes, and removes them.
const KEEPER: &str = "trap '' HUP INT TERM; read -r _; for name; do ip netns delete \"$name\"; done";
/// A port for what is meant for the region of this index.
const FIRST_PORT: u16 = 4_000;

/// The networks, as long as it is held.
pub(super) struct Apart {
    /// Where the nodes run.
    pub(super) sites: Vec<Site>,
    /// What lies between them.
    pub(super) sea: Sea,
    _keeper: Keeper,
}

impl Apart {
    /// Makes them, and moves this thread into the one in the middle: what it connects, and who it starts, is there from now on.
    /// `delays`: how long a packet takes between the first region and the second, the second and the third, the third and the first.
    pub(super) fn make(delays: [Duration; 3]) -> anyhow::Result<Self> {
        if !rustix::process::geteuid().is_root() {
            return Err(Exit::error(exit::USAGE, "only root may make network namespaces; run this as root"));
        }
        let name = |what: &str| format!("kindred-{}-{what}", std::process::id());
        let hub = name("hub");
        let sites: Vec<_> = (1..)
            .zip(REGIONS)
            .map(|(number, region)| Site {
                namespace: name(region),
                near: near(number, 2).to_string(),
                far: far(number),
            })
            .collect();
        ip("-Version")?;
        let keeper = Keeper::of(sites.iter().map(|site| &site.namespace).chain([&hub]))?;
        ip(&format!("netns add {hub}"))?;
        ip(&format!("-n {hub} link set lo up"))?;
        for (number, site) in (1..).zip(&sites) {
            connect(&hub, number, &site.namespace)?;
        }
        let between = File::open(format!("{NAMESPACES}/{hub}")).context("open a network namespace")?;
        move_into_link_name_space(between.as_fd(), Some(LinkNameSpaceType::Network))
            .context("enter a network namespace")?;
        let sea = Sea::open(legs(delays))?;
        Ok(Self { sites, sea, _keeper: keeper })
    }
}

/// The end in the region (2), or in the hub (1), of the region's way for clients.
fn near(number: u8, end: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, number, end)
}

/// Where other nodes reach the one of the region.
fn far(number: u8) -> String {
    Ipv4Addr::new(10, 78, 0, number).to_string()
}

fn port(number: u8) -> u16 {
    FIRST_PORT + u16::from(number)
}

/// One region's namespace, and its ways to the hub and through it.
fn connect(hub: &str, number: u8, region: &str) -> anyhow::Result<()> {
    let (inside, outside, own) = (near(number, 2), near(number, 1), far(number));
    // Room for a packet of usual size with what VXLAN puts around it.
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
        // Whoever receives finishes the checksums of what is inside: the sea passes packets on as they are.
        let ends = format!("local {inside} remote {outside} dstport {}", port(other));
        let way = format!("type vxlan id 1 {ends} nolearning udpcsum remcsumtx remcsumrx");
        ip(&format!("-n {region} link add name to{other} {way}"))?;
        ip(&format!("-n {region} link set to{other} up"))?;
        ip(&format!("-n {region} route add {}/32 dev to{other} src {own}", far(other)))?;
    }
    Ok(())
}

/// Each way between two regions.
fn legs(delays: [Duration; 3]) -> Vec<Leg> {
    let ways = [(1, 2), (2, 3), (3, 1)].into_iter().zip(delays);
    ways.flat_map(|((one, other), delay)| {
        [(one, other), (other, one)].map(|(from, to)| Leg {
            from: usize::from(from - 1),
            to: usize::from(to - 1),
            delay,
            inlet: SocketAddr::from((near(from, 1), port(to))),
            outlet: SocketAddr::from((near(to, 2), port(from))),
        })
    })
    .collect()
}

/// Runs `ip` with these arguments.
fn ip(arguments: &str) -> anyhow::Result<()> {
    let ran = Command::new("ip").args(arguments.split_whitespace()).stdin(Stdio::null()).output();
    let why = match ran {
        Ok(ran) if ran.status.success() => return Ok(()),
        Ok(ran) => String::from_utf8_lossy(&ran.stderr).trim().to_owned(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let text =
                "`ip` is missing; install it (Debian, Ubuntu: apt-get install iproute2; Fedora: dnf install iproute)";
            return Err(Exit::error(exit::USAGE, text));
        }
        Err(error) => error.to_string(),
    };
    let text = format!("this machine does not let us put regions into networks of their own: `ip {arguments}`: {why}");
    Err(Exit::error(exit::USAGE, text))
}

/// Removes namespaces when it is dropped, and also when this process ends in any other way. Out of reach of a Ctrl-C.
struct Keeper(Child);

impl Keeper {
    fn of<'a>(namespaces: impl Iterator<Item = &'a String>) -> anyhow::Result<Self> {
        let mut command = Command::new("sh");
        command.args(["-c", KEEPER, "sh"]).args(namespaces).process_group(0);
        let child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        Ok(Self(child.context("start sh, which removes the network namespaces at the end")?))
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        let _ = self.0.wait();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_way_leads_from_one_region_to_another_and_there_is_one_back_of_the_same_length() {
        let delays = [40, 120, 80].map(Duration::from_millis);
        let legs = legs(delays);
        assert_eq!(legs.len(), 6);
        for leg in &legs {
            let back = legs.iter().find(|back| (back.from, back.to) == (leg.to, leg.from)).unwrap();
            assert_eq!(back.delay, leg.delay);
        }
        let from_chennai = legs.iter().find(|leg| (leg.from, leg.to) == (2, 0)).unwrap();
        assert_eq!(from_chennai.delay, delays[2]);
        // Chennai sends to the port of Amsterdam, where Amsterdam listens at that of Chennai.
        assert_eq!(from_chennai.inlet.to_string(), "10.77.3.1:4001");
        assert_eq!(from_chennai.outlet.to_string(), "10.77.1.2:4003");
    }
}
