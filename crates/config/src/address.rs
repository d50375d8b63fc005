//! Addresses in the configuration: their syntax, and whether this machine can listen on them.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, ToSocketAddrs as _};

use anyhow::{Context as _, bail};
use kindred_core::limits::ADDRESS_BYTES_MAX;
use tokio::net::TcpSocket;

use super::Listen;

/// A `host:port`. Parsing does not resolve the host.
#[derive(Debug, Clone, Copy)]
pub(super) struct Address<'a> {
    pub host: &'a str,
    pub port: u16,
    /// The host's IP address, if it is a literal or `localhost`.
    pub ip: Option<IpAddr>,
}

impl<'a> Address<'a> {
    pub fn parse(text: &'a str) -> Option<Self> {
        let (host, port) = text.rsplit_once(':').filter(|(_, port)| port.bytes().all(|byte| byte.is_ascii_digit()))?;
        let ip = match text.parse::<SocketAddr>() {
            Ok(address) => Some(address.ip().to_canonical()),
            Err(_) if host.eq_ignore_ascii_case("localhost") => Some(Ipv4Addr::LOCALHOST.into()),
            Err(_) if is_host_name(host) => None,
            Err(_) => return None,
        };
        Some(Self { host, port: port.parse().ok()?, ip })
    }

    pub fn check(key: &str, text: &'a str) -> anyhow::Result<Self> {
        Self::parse(text).with_context(|| {
            format!(
                "{key} `{}` is not a valid address; use host:port or [IPv6]:port, with a port of at most 65535",
                text.escape_debug()
            )
        })
    }

    /// Checks an address that other nodes dial.
    pub fn check_advertised(key: &str, text: &'a str) -> anyhow::Result<()> {
        if Self::check(key, text)?.port == 0 {
            bail!("{key} `{text}` has port 0; use the port that the node listens on");
        }
        if text.len() > ADDRESS_BYTES_MAX {
            bail!("{key} is longer than {ADDRESS_BYTES_MAX} bytes; use a shorter host name");
        }
        Ok(())
    }

    pub fn is_wildcard(self) -> bool {
        self.ip.is_some_and(|ip| ip.is_unspecified())
    }

    /// Whether dialling the address always reaches the caller's own machine.
    pub fn is_local_only(self) -> bool {
        self.is_wildcard() || self.ip.is_some_and(|ip| ip.is_loopback())
    }

    /// Whether the host is an IP address that this machine does not have.
    pub fn is_other_machine(self) -> bool {
        !self.is_local_only() && self.ip.is_some_and(|ip| try_bind((ip, 0).into()).is_err())
    }
}

fn is_host_name(host: &str) -> bool {
    !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-'))
}

/// Checks that the listeners can be bound together. A port that is in use is only a warning, because a configuration is
/// often checked while its node runs.
pub(super) fn check_listeners(listen: &Listen) -> anyhow::Result<Vec<String>> {
    let mut bound = Vec::<(&str, SocketAddr)>::new();
    let mut warnings = Vec::new();
    'listeners: for (key, text) in listen.enabled() {
        let candidates = text.to_socket_addrs().with_context(|| format!("{key} `{text}` cannot be resolved"))?;
        let mut problem = "has no IP address".to_owned();
        // Like the node, take the first address that works.
        for address in candidates {
            if let Some((other, _)) = bound.iter().find(|(_, taken)| overlap(*taken, address)) {
                problem = format!("is already used by {other}; give each listener its own port");
                continue;
            }
            match try_bind(address) {
                Ok(()) => {}
                Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
                    warnings.push(format!("{key} `{text}` is in use; the node cannot start until it is free"));
                }
                Err(error) => {
                    let is_port = error.kind() == io::ErrorKind::PermissionDenied;
                    let advice = if is_port { "a port above 1023" } else { "an address of this machine, or 0.0.0.0" };
                    problem = format!("cannot be bound: {error}; use {advice}");
                    continue;
                }
            }
            bound.push((key, address));
            continue 'listeners;
        }
        bail!("{key} `{text}` {problem}");
    }
    Ok(warnings)
}

/// Binds without listening, which neither accepts a connection nor keeps a starting node from binding.
fn try_bind(address: SocketAddr) -> io::Result<()> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)
}

fn overlap(a: SocketAddr, b: SocketAddr) -> bool {
    // `[::]` includes the IPv4 addresses, but `0.0.0.0` includes no IPv6 address.
    let covers = |a: IpAddr, b: IpAddr| a == b || (a.is_unspecified() && (a.is_ipv6() || b.is_ipv4()));
    let a_ip = a.ip().to_canonical();
    let b_ip = b.ip().to_canonical();
    a.port() != 0 && a.port() == b.port() && (covers(a_ip, b_ip) || covers(b_ip, a_ip))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_dialable_addresses_parse() {
        for text in ["a:1", "Node_1.example.:65535", "10.0.0.1:07401", "[::1]:1", "[fe80::1%2]:1"] {
            assert!(Address::parse(text).is_some(), "{text}");
        }
        for text in ["a", "a:", ":1", "*:1", "a@b:1", "${HOST}:1", "[a]:1", "[]:1", "::1:1", "é:1", "a\t:1", "a:+1"] {
            assert!(Address::parse(text).is_none(), "{text}");
        }
    }

    #[test]
    fn wildcards_overlap_the_addresses_that_they_cover() {
        for (a, b, expected) in [
            ("0.0.0.0:1", "127.0.0.1:1", true),
            ("[::]:1", "127.0.0.1:1", true),
            ("[::ffff:127.0.0.1]:1", "127.0.0.1:1", true),
            ("0.0.0.0:1", "[::1]:1", false),
            ("127.0.0.2:1", "127.0.0.1:1", false),
            ("0.0.0.0:1", "0.0.0.0:2", false),
            ("0.0.0.0:0", "0.0.0.0:0", false),
        ] {
            let a = a.parse().unwrap();
            let b = b.parse().unwrap();
            assert_eq!((overlap(a, b), overlap(b, a)), (expected, expected), "{a} {b}");
        }
    }
}
