//! Writes tiny databases in the MaxMind DB format, for this crate's tests and for the cluster tests.

use std::net::IpAddr;

const STRING: u8 = 2 << 5;
const UINT16: u8 = 5 << 5;
const UINT32: u8 = 6 << 5;
const MAP: u8 = 7 << 5;
/// The extended types `uint64` and `array`, each with the size zero.
const ZERO_UINT64: [u8; 2] = [0, 2];
const EMPTY_ARRAY: [u8; 2] = [0, 4];

#[derive(Clone, Copy)]
enum Branch {
    Empty,
    Node(usize),
    Data(usize),
}

pub fn text(text: &str) -> Vec<u8> {
    let size = u8::try_from(text.len()).unwrap();
    let head = if size < 29 { vec![STRING | size] } else { vec![STRING | 29, size - 29] };
    [head, text.into()].concat()
}

pub fn map(entries: &[(&str, Vec<u8>)]) -> Vec<u8> {
    let fields = entries.iter().flat_map(|(key, value)| [text(key), value.clone()].concat());
    [MAP | u8::try_from(entries.len()).unwrap()].into_iter().chain(fields).collect()
}

/// The record of a City database, or without a `city` that of a Country database.
pub fn place(city: &str, country: &str) -> Vec<u8> {
    let named = [("city", city), ("country", country)].into_iter().filter(|(_, name)| !name.is_empty());
    map(&named.map(|(key, name)| (key, map(&[("names", map(&[("en", text(name))]))]))).collect::<Vec<_>>())
}

/// A database of networks that do not overlap, each an address, a prefix length and a record.
pub fn build(edition: &str, networks: &[(&str, u32, Vec<u8>)]) -> Vec<u8> {
    let mut nodes = vec![[Branch::Empty; 2]];
    let mut data = Vec::<u8>::new();
    for (address, length, record) in networks {
        let (bits, length) = match address.parse::<IpAddr>().unwrap() {
            IpAddr::V4(address) => (u128::from(address.to_bits()), length + 96),
            IpAddr::V6(address) => (address.to_bits(), *length),
        };
        let side = |depth: u32| usize::from((bits >> (127 - depth)) & 1 == 1);
        let mut node = 0;
        for depth in 0..length - 1 {
            node = if let Branch::Node(next) = nodes[node][side(depth)] {
                next
            } else {
                let next = nodes.len();
                nodes[node][side(depth)] = Branch::Node(next);
                nodes.push([Branch::Empty; 2]);
                next
            };
        }
        nodes[node][side(length - 1)] = Branch::Data(data.len());
        data.extend(record);
    }
    let number = |value: usize| u32::try_from(value).unwrap().to_be_bytes();
    let tree = nodes.iter().flatten().flat_map(|branch| match *branch {
        Branch::Empty => number(nodes.len()),
        Branch::Node(next) => number(next),
        Branch::Data(offset) => number(nodes.len() + 16 + offset),
    });
    let metadata = map(&[
        ("binary_format_major_version", vec![UINT16 | 1, 2]),
        ("binary_format_minor_version", vec![UINT16]),
        ("build_epoch", ZERO_UINT64.into()),
        ("database_type", text(edition)),
        ("description", map(&[("en", text("Test data"))])),
        ("ip_version", vec![UINT16 | 1, 6]),
        ("languages", EMPTY_ARRAY.into()),
        ("node_count", [UINT32 | 4].into_iter().chain(number(nodes.len())).collect()),
        ("record_size", vec![UINT16 | 1, 32]),
    ]);
    [tree.collect(), vec![0; 16], data, b"\xab\xcd\xefMaxMind.com".to_vec(), metadata].concat()
}
