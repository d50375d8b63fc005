//! Chooses the address under which phones and other machines reach this one.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, UdpSocket};

/// Name prefixes of the interfaces of containers, virtual machines and VPNs, which no phone is attached to.
const VIRTUAL_PREFIXES: [&str; 22] = [
    "br-",
    "bridge1",
    "cali",
    "cilium",
    "cni",
    "docker",
    "flannel",
    "incus",
    "lxc",
    "lxd",
    "mpqemu",
    "podman",
    "tailscale",
    "tap",
    "tun",
    "utun",
    "vboxnet",
    "veth",
    "virbr",
    "vmnet",
    "wg",
    "zt",
];
/// Reserved for documentation (RFC 5737), so normally only the default route covers it.
const OFF_LINK_ADDRESS: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 1);

/// One address of a running network interface.
#[derive(Clone, Debug)]
pub struct InterfaceAddress {
    pub interface: String,
    pub ip: IpAddr,
    is_point_to_point: bool,
}

impl InterfaceAddress {
    /// Whether hosts on the internet may be able to connect to it.
    pub fn is_public(&self) -> bool {
        match self.ip {
            // 100.64.0.0/10 is the shared address space of carriers and some VPNs.
            IpAddr::V4(ip) => !(ip.is_private() || ip.is_link_local() || matches!(ip.octets(), [100, 64..128, ..])),
            IpAddr::V6(ip) => !ip.is_unique_local(),
        }
    }

    fn is_lan(&self) -> bool {
        let is_virtual = VIRTUAL_PREFIXES.iter().any(|prefix| self.interface.starts_with(prefix));
        matches!(self.ip, IpAddr::V4(ip) if ip.is_private()) && !self.is_point_to_point && !is_virtual
    }
}

impl fmt::Display for InterfaceAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.ip, self.interface)
    }
}

/// This machine's network configuration.
pub struct Host {
    addresses: Vec<InterfaceAddress>,
    /// The source address of the default route.
    default_source: Option<IpAddr>,
}

impl Host {
    /// Asks the operating system. No packet is sent.
    pub fn inspect() -> std::io::Result<Self> {
        let running = if_addrs::get_if_addrs()?.into_iter().filter(|it| it.is_oper_up() && check(it.ip()).is_ok());
        let addresses =
            running.map(|it| InterfaceAddress { ip: it.ip(), is_point_to_point: it.is_p2p(), interface: it.name });
        Ok(Self { addresses: addresses.collect(), default_source: default_source().ok() })
    }

    /// Finds an address that the user named.
    pub fn find(&self, ip: IpAddr) -> Result<&InterfaceAddress, String> {
        let found = self.addresses.iter().find(|address| address.ip == ip);
        found.ok_or_else(|| format!("--lan {ip}: no running interface has this address; {}", self.advice()))
    }

    /// Chooses a private IPv4 address of a physical network. Among several it prefers the one of the previous run, for
    /// which phones have stored their keys, and then the one with the default route.
    pub fn choose(&self, previous: Option<IpAddr>) -> Result<&InterfaceAddress, String> {
        let candidates: Vec<_> = self.addresses.iter().filter(|address| address.is_lan()).collect();
        let candidate = |ip: Option<IpAddr>| candidates.iter().copied().find(|address| Some(address.ip) == ip);
        let problem = match (candidate(previous).or_else(|| candidate(self.default_source)), &candidates[..]) {
            (Some(address), _) | (None, &[address]) => return Ok(address),
            (None, []) => {
                "found no private IPv4 address on a local network (a public address, a VPN or a container's bridge is \
                 used only if you name it)"
            }
            (None, _) => "this machine is on several local networks, and none of them has the default route",
        };
        Err(format!("--lan: {problem}; {}", self.advice()))
    }

    fn advice(&self) -> String {
        if self.addresses.is_empty() {
            return "connect this machine to the phone's network".to_owned();
        }
        let addresses: Vec<_> = self.addresses.iter().map(ToString::to_string).collect();
        format!("pass --lan with the address that the phone can reach, out of {}", addresses.join(", "))
    }
}

/// Connecting a UDP socket only looks up the route.
fn default_source() -> std::io::Result<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))?;
    socket.connect((OFF_LINK_ADDRESS, 9))?;
    Ok(socket.local_addr()?.ip())
}

/// Parses the value of `--lan`.
pub fn parse(text: &str) -> Result<IpAddr, &'static str> {
    let ip = text.trim().trim_matches(['[', ']']).parse::<IpAddr>();
    let ip =
        ip.map_err(|_| "expected an IP address of this machine, such as 192.168.1.20; --lan-port sets the port")?;
    check(ip.to_canonical())
}

fn check(ip: IpAddr) -> Result<IpAddr, &'static str> {
    match ip {
        _ if ip.is_unspecified() => Err("the certificate needs one address; name it, or pass --lan without a value"),
        _ if ip.is_loopback() => Err("a phone cannot reach a loopback address; pass --lan without a value"),
        IpAddr::V6(ip) if ip.is_unicast_link_local() => {
            Err("browsers cannot open a link-local IPv6 address; pass --lan without a value")
        }
        _ => Ok(ip),
    }
}

#[cfg(test)]
mod tests {
    use kindred_test_support::fuzz;

    use super::*;

    /// `addresses` holds `interface=ip` pairs.
    fn host(addresses: &str, default_source: &str) -> Host {
        let address = |pair: &str| {
            let (interface, ip) = pair.split_once('=').unwrap();
            let is_point_to_point = interface == "office";
            InterfaceAddress { interface: interface.into(), ip: ip.parse().unwrap(), is_point_to_point }
        };
        let addresses = addresses.split_whitespace().map(address).collect();
        Host { addresses, default_source: default_source.parse().ok() }
    }

    #[test]
    fn the_physical_private_network_is_chosen() {
        for (addresses, default_source, previous) in [
            ("wlan0=192.168.1.20", "", ""),
            ("docker0=172.17.0.1 br-5f2a=172.18.0.1 wlan0=fd00::20 wlan0=192.168.1.20", "", ""),
            ("wg0=10.8.0.2 office=10.9.0.2 tailscale0=100.64.0.2 en0=192.168.1.20", "10.9.0.2", "10.8.0.2"),
            ("eth0=198.51.100.7 br0=192.168.1.20", "198.51.100.7", "198.51.100.7"),
            ("eth0=10.0.0.5 wlan0=192.168.1.20", "192.168.1.20", "192.168.7.7"),
            ("eth0=10.0.0.5 wlan0=192.168.1.20", "10.0.0.5", "192.168.1.20"),
        ] {
            let chosen = host(addresses, default_source).choose(previous.parse().ok()).unwrap().ip;
            assert_eq!(chosen.to_string(), "192.168.1.20", "{addresses}");
        }
    }

    #[test]
    fn in_doubt_the_user_must_name_the_address() {
        for (addresses, default_source, expected) in [
            ("", "", "connect this machine"),
            ("eth0=198.51.100.7 docker0=172.17.0.1", "198.51.100.7", "198.51.100.7 (eth0), 172.17.0.1 (docker0)"),
            ("eth0=2001:db8::7 eth0=169.254.3.4", "", "no private IPv4 address"),
            ("eth0=10.0.0.5 wlan0=192.168.1.20 tun0=10.8.0.2", "10.8.0.2", "several local networks"),
        ] {
            let error = host(addresses, default_source).choose(None).unwrap_err();
            assert!(error.contains(expected), "{addresses}: {error}");
        }
    }

    #[test]
    fn any_address_of_this_machine_can_be_named() {
        let host = host("eth0=198.51.100.7 eth0=2001:db8::7 eth1=fd00::7 tailscale0=100.64.0.2 wg0=10.8.0.2", "");
        let is_public = |text| host.find(parse(text).unwrap()).map(InterfaceAddress::is_public);
        assert_eq!(["198.51.100.7", "[2001:db8::7]"].map(is_public), [Ok(true), Ok(true)]);
        assert_eq!(["fd00::7", "100.64.0.2", "::ffff:10.8.0.2"].map(is_public), [Ok(false), Ok(false), Ok(false)]);
        assert!(is_public("10.8.0.3").unwrap_err().contains("10.8.0.2 (wg0)"));
    }

    #[test]
    fn addresses_that_no_phone_can_open_are_refused() {
        for text in ["0.0.0.0", "::", "127.0.0.1", "::ffff:127.0.0.1", "fe80::1", "192.168.1.20:7443", "eth0", ""] {
            assert!(parse(text).unwrap_err().contains("--lan"), "{text}");
        }
        fuzz::run_text(1, &["192.168.1.20", "[fd00::20]", "::ffff:10.0.0.1"], 2_000, |text| {
            if let Ok(ip) = parse(text) {
                assert_eq!(parse(&ip.to_string()), Ok(ip), "{text}");
            }
        });
    }
}
