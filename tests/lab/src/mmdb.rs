//! Writes small databases of networks in MaxMind's format.

use std::net::Ipv4Addr;
use std::path::Path;

/// The record of a network's owner.
pub fn owner(number: u32, name: &str) -> Vec<u8> {
    map(&[("autonomous_system_number", integer(6, number)), ("autonomous_system_organization", text(name))])
}

/// The record of a country.
pub fn country(code: &str) -> Vec<u8> {
    map(&[("country", map(&[("iso_code", text(code))]))])
}

/// A record with these texts.
pub fn texts(fields: &[(&str, &str)]) -> Vec<u8> {
    map(&fields.iter().map(|(key, value)| (*key, text(value))).collect::<Vec<_>>())
}

/// A value of the format: its control byte and content.
fn text(text: &str) -> Vec<u8> {
    let length = text.len() as u8;
    let head = if length < 29 { vec![2 << 5 | length] } else { vec![2 << 5 | 29, length - 29] };
    [&head, text.as_bytes()].concat()
}

fn integer(kind: u8, number: u32) -> Vec<u8> {
    [&[kind << 5 | 4][..], &number.to_be_bytes()].concat()
}

fn map(entries: &[(&str, Vec<u8>)]) -> Vec<u8> {
    let content = entries.iter().flat_map(|(key, value)| [text(key), value.clone()].concat());
    std::iter::once(7 << 5 | entries.len() as u8).chain(content).collect()
}

/// The child of a node in the search tree.
#[derive(Clone, Copy)]
enum Child {
    Nothing,
    Node(usize),
    /// The offset of a record.
    Record(usize),
}

/// Writes a database for IPv4 with a record for each network, such as `198.51.100.0/24`.
pub fn write(path: &Path, records: &[(&str, Vec<u8>)]) {
    let (mut nodes, mut data) = (vec![[Child::Nothing; 2]], Vec::new());
    for (network, record) in records {
        let (address, length) = network.split_once('/').unwrap();
        let (address, length) = (address.parse::<Ipv4Addr>().unwrap().to_bits(), length.parse::<u32>().unwrap());
        let mut at = 0;
        for bit in 0..length {
            let side = (address >> (31 - bit) & 1) as usize;
            if bit + 1 == length {
                nodes[at][side] = Child::Record(data.len());
            } else if let Child::Node(next) = nodes[at][side] {
                at = next;
            } else {
                nodes.push([Child::Nothing; 2]);
                nodes[at][side] = Child::Node(nodes.len() - 1);
                at = nodes.len() - 1;
            }
        }
        data.extend_from_slice(record);
    }
    let pointer = |child: &Child| match *child {
        Child::Nothing => nodes.len(),
        Child::Node(node) => node,
        Child::Record(offset) => nodes.len() + 16 + offset,
    };
    let mut file: Vec<u8> =
        nodes.iter().flatten().flat_map(|child| (pointer(child) as u32).to_be_bytes()[1..].to_vec()).collect();
    file.extend([0; 16]);
    file.extend(data);
    file.extend(b"\xab\xcd\xefMaxMind.com");
    let short = |number: u16| [&[5 << 5 | 2][..], &number.to_be_bytes()].concat();
    file.extend(map(&[
        ("node_count", integer(6, nodes.len() as u32)),
        ("record_size", short(24)),
        ("ip_version", short(4)),
        ("database_type", text("Test")),
        ("languages", vec![0, 4]),
        ("binary_format_major_version", short(2)),
        ("binary_format_minor_version", short(0)),
        ("build_epoch", [&[8, 2][..], &1_797_544_800_u64.to_be_bytes()].concat()),
        ("description", map(&[])),
    ]));
    std::fs::write(path, file).unwrap();
}
