//! Groups client addresses, because one subscriber or attacker usually controls many neighbouring ones.

use std::net::{IpAddr, SocketAddr};

/// An IPv4 /24 or an IPv6 /56.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct AddressPrefix([u8; 8]);

impl AddressPrefix {
    /// Parses an IP address, with or without a port.
    pub fn parse(text: &str) -> Option<Self> {
        let text = text.trim();
        let address = text.parse::<IpAddr>().or_else(|_| text.parse::<SocketAddr>().map(|socket| socket.ip())).ok()?;
        Some(Self::of(address))
    }

    pub fn of(address: IpAddr) -> Self {
        Self(match address.to_canonical() {
            IpAddr::V4(address) => {
                let [a, b, c, _] = address.octets();
                [4, a, b, c, 0, 0, 0, 0]
            }
            IpAddr::V6(address) => {
                let [a, b, c, d, e, f, g, ..] = address.octets();
                [6, a, b, c, d, e, f, g]
            }
        })
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use std::net::{Ipv4Addr, Ipv6Addr};

    use rand::rngs::StdRng;
    use rand::{RngExt as _, SeedableRng as _};

    use super::*;

    fn prefix(text: impl ToString) -> AddressPrefix {
        AddressPrefix::parse(&text.to_string()).unwrap()
    }

    #[test]
    fn every_spelling_of_an_address_has_one_prefix() {
        for text in [" 192.0.2.7\t", "192.0.2.255:443", "::ffff:192.0.2.1", "[::FFFF:192.0.2.1]:80"] {
            assert_eq!(prefix(text), prefix("192.0.2.0"), "{text}");
        }
        for text in ["", "localhost", "192.0.2", "192.0.2.0/24", "192.0.2.1, 192.0.2.2", "192.0.2.256", "::g"] {
            assert_eq!(AddressPrefix::parse(text), None, "{text}");
        }
    }

    #[test]
    fn only_the_leading_bits_count() {
        let mut rng = StdRng::seed_from_u64(1);
        for _ in 0..1_000 {
            let v4 = rng.random::<u32>();
            let bit = rng.random_range(0..32);
            assert_eq!(prefix(Ipv4Addr::from(v4)) == prefix(Ipv4Addr::from(v4 ^ (1 << bit))), bit < 8);
            let v6 = rng.random::<u128>();
            let bit = rng.random_range(0..128);
            assert_eq!(prefix(Ipv6Addr::from(v6)) == prefix(Ipv6Addr::from(v6 ^ (1 << bit))), bit < 72);
            assert_ne!(prefix(Ipv4Addr::from(v4)), prefix(Ipv6Addr::from(u128::from(v4) << 96)));
        }
    }
}
