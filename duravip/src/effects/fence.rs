//! Fencing by the kernel: an nftables table that makes the node stop answering for managed addresses when its
//! lease expires, whatever state this process is in.
//!
//! ```text
//! table netdev eccluster-vip {
//!   set lease { type mark; timeout; }          one element, renewed with every lease
//!   set vip4  { type ipv4_addr; }  set vip6 { type ipv6_addr; }      every managed address
//!   chain in-eth1  { hook ingress:  1 in lease: accept;  IP or ARP target, or IPv6 or ND target, in vip: drop }
//!   chain out-eth1 { hook egress:   1 in lease: accept;  IP or ARP sender, or IPv6 or NA target, in vip: drop }
//! }
//! ```
//! The table persists when the process dies: a closed fence is safe, and the next process replaces it. It is
//! removed on a planned shutdown, when no address is left. While the lease runs, a packet costs one lookup in
//! a set with one element.
//!
//! Operators save their firewall with `nft list ruleset`, and load it at boot. Such a copy has to load, and must drop
//! nothing: no daemon may be there to open it. So some rules load a value that `nft` can name, and then overwrite it by
//! a wider load into the register before. The kernel uses the second value, and `nft` lists the first. The first rule
//! of each chain thereby accepts every packet in a copy, and none in the original.
//!
//! Before Linux 5.16 there is no hook for outgoing packets. The node then answers nothing without a lease,
//! and its own connections from a managed address may still send.

use std::collections::BTreeSet;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

use nix::errno::Errno;
use nix::sys::socket::SockProtocol;

use super::address::{octets, simulates_old_kernel};
use super::netlink::{ACK, APPEND, Attributes, Batch, CREATE, REQUEST, Socket};

const TABLE: &str = "eccluster-vip";
const LEASE: &str = "lease";
/// The only element of the lease set.
const LEASE_KEY: [u8; 4] = [1, 0, 0, 0];
/// Elements per message: their list is one attribute, which holds at most 64 KiB.
const ELEMENTS: usize = 1024;

const SUBSYSTEM: u16 = 10 << 8;
const BEGIN: u16 = 0x10;
const END: u16 = 0x11;
const NEW_TABLE: u16 = SUBSYSTEM;
const GET_TABLE: u16 = SUBSYSTEM | 1;
const NEW_CHAIN: u16 = SUBSYSTEM | 3;
const NEW_RULE: u16 = SUBSYSTEM | 6;
const NEW_SET: u16 = SUBSYSTEM | 9;
const NEW_ELEMENT: u16 = SUBSYSTEM | 12;
const DELETE_TABLE: u16 = SUBSYSTEM | 2;
const DELETE_CHAIN: u16 = SUBSYSTEM | 5;
const DELETE_ELEMENT: u16 = SUBSYSTEM | 14;

const NETDEV: u8 = 5;
const SET_HAS_TIMEOUTS: u32 = 0x10;
/// Two adjacent registers of four bytes. Longer values continue in the following ones.
const REGISTER_BEFORE: u32 = 8;
const REGISTER: u32 = 9;
const EQUAL: u32 = 0;
const NOT_EQUAL: u32 = 1;
const ACCEPT: u32 = 1;
const DROP: u32 = 0;

/// Key types, shown by `nft list`.
const MARK: u32 = 19;
const IPV4_ADDRESS: u32 = 7;
const IPV6_ADDRESS: u32 = 8;

const META_LENGTH: u32 = 0;
const META_PROTOCOL: u32 = 1;
const META_MARK: u32 = 3;
const META_L4PROTO: u32 = 16;
const NETWORK: u32 = 1;
const TRANSPORT: u32 = 2;

/// A connection to the fence. Several may be open concurrently: one renews the lease, another fills the sets.
#[derive(Debug)]
pub struct Fence {
    socket: Socket,
    /// Whether the kernel filters outgoing packets.
    pub filters_outgoing: bool,
    /// The kernel's handle of the table that this connection has created.
    created: Option<Vec<u8>>,
}

/// Direction of packets.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Direction {
    In,
    Out,
}

impl Fence {
    /// Opens a connection, without any change.
    pub fn open() -> io::Result<Self> {
        Ok(Self { socket: Socket::open(SockProtocol::NetlinkNetFilter, 0)?, filters_outgoing: true, created: None })
    }

    /// Creates a closed fence without addresses and interfaces, replacing one of an earlier process.
    pub fn create(&mut self) -> io::Result<()> {
        self.remove()?;
        let mut batch = begin();
        message(&mut batch, NEW_TABLE, CREATE).text(1, TABLE);
        new_set(&mut batch, LEASE, 1, MARK, 4, SET_HAS_TIMEOUTS);
        new_set(&mut batch, "vip4", 2, IPV4_ADDRESS, 4, 0);
        new_set(&mut batch, "vip6", 3, IPV6_ADDRESS, 16, 0);
        self.commit(batch)?;
        self.created = self.handle()?;
        // A kernel that cannot filter an interface says so only here.
        self.attach("lo").and_then(|()| self.detach("lo")).inspect_err(|_| drop(self.remove()))
    }

    /// Whether the table exists. A flush of the kernel's ruleset removes it.
    pub fn exists(&mut self) -> io::Result<bool> {
        let mut batch = Batch::default();
        message(&mut batch, GET_TABLE, 0).text(1, TABLE);
        match self.socket.execute_all(batch) {
            Ok(()) => Ok(true),
            Err(error) => ignore_not_found(Err(error)).map(|()| false),
        }
    }

    /// Whether the table is the one that this connection has created, and no saved copy.
    pub fn is_original(&mut self) -> io::Result<bool> {
        Ok(match self.handle()? {
            None => self.socket.was_interrupted(),
            handle => handle == self.created,
        })
    }

    fn handle(&mut self) -> io::Result<Option<Vec<u8>>> {
        let tables = self.socket.dump(GET_TABLE, &header(NETDEV, 0))?;
        let is_ours = |name: &&[u8]| name.strip_suffix(&[0]) == Some(TABLE.as_bytes());
        let ours = tables.iter().map(|table| table.attributes(4)).find(|table| table.get(&1).is_some_and(is_ours));
        Ok(ours.map(|table| table.get(&4).copied().unwrap_or_default().to_vec()))
    }

    pub fn remove(&mut self) -> io::Result<()> {
        let mut batch = begin();
        message(&mut batch, DELETE_TABLE, 0).text(1, TABLE);
        ignore_not_found(self.commit(batch))
    }

    /// Filters the packets of an interface. Idempotent.
    pub fn attach(&mut self, interface: &str) -> io::Result<()> {
        self.detach(interface)?;
        if self.filters_outgoing {
            match self.filter(interface, &[Direction::In, Direction::Out]) {
                Err(error) if error.raw_os_error() == Some(Errno::EOPNOTSUPP as i32) => self.filters_outgoing = false,
                result => return result,
            }
        }
        self.filter(interface, &[Direction::In])
    }

    fn filter(&mut self, interface: &str, directions: &[Direction]) -> io::Result<()> {
        if simulates_old_kernel() && directions.contains(&Direction::Out) {
            return Err(Errno::EOPNOTSUPP.into());
        }
        let mut batch = begin();
        for direction in directions {
            new_chain(&mut batch, interface, *direction);
            rules(&mut batch, &chain_name(interface, *direction), *direction);
        }
        self.commit(batch)
    }

    /// Stops filtering the packets of an interface.
    pub fn detach(&mut self, interface: &str) -> io::Result<()> {
        for direction in [Direction::In, Direction::Out] {
            let mut batch = begin();
            message(&mut batch, DELETE_CHAIN, 0).text(1, TABLE).text(3, &chain_name(interface, direction));
            ignore_not_found(self.commit(batch))?;
        }
        Ok(())
    }

    /// Adds managed addresses to the filter.
    pub fn protect(&mut self, addresses: &BTreeSet<IpAddr>) -> io::Result<()> {
        self.change(NEW_ELEMENT, CREATE, addresses)
    }

    /// Removes addresses from the filter; none of them may be installed.
    pub fn unprotect(&mut self, addresses: &BTreeSet<IpAddr>) -> io::Result<()> {
        self.change(DELETE_ELEMENT, 0, addresses)
    }

    fn change(&mut self, kind: u16, flags: u16, addresses: &BTreeSet<IpAddr>) -> io::Result<()> {
        let (v4, v6): (Vec<IpAddr>, Vec<IpAddr>) = addresses.iter().partition(|address| address.is_ipv4());
        for (set, addresses) in [("vip4", v4), ("vip6", v6)] {
            for some in addresses.chunks(ELEMENTS) {
                let mut batch = begin();
                message(&mut batch, kind, flags).text(1, TABLE).text(2, set).nest(3, |list| {
                    for address in some {
                        list.nest(1, |element| key(element, &octets(*address)));
                    }
                });
                self.commit(batch)?;
            }
        }
        Ok(())
    }

    /// Opens the fence for this duration. The old lease element is replaced atomically.
    pub fn open_for(&mut self, lease: Duration) -> io::Result<()> {
        let with_old = self.renew(lease, true);
        match with_old {
            Err(error) if error.raw_os_error() == Some(Errno::ENOENT as i32) => self.renew(lease, false),
            result => result,
        }
    }

    fn renew(&mut self, lease: Duration, replace: bool) -> io::Result<()> {
        let mut batch = begin();
        if replace {
            delete_lease(&mut batch);
        }
        // Whole milliseconds, rounded down, so never longer than the lease.
        let timeout = (lease.as_millis() as u64).max(1).to_be_bytes();
        message(&mut batch, NEW_ELEMENT, CREATE).text(1, TABLE).text(2, LEASE).nest(3, |list| {
            list.nest(1, |element| {
                key(element, &LEASE_KEY);
                element.put(4, &timeout);
            });
        });
        self.commit(batch)
    }

    /// Closes the fence immediately.
    pub fn close(&mut self) -> io::Result<()> {
        let mut batch = begin();
        delete_lease(&mut batch);
        ignore_not_found(self.commit(batch))
    }

    fn commit(&mut self, mut batch: Batch) -> io::Result<()> {
        batch.message(END, REQUEST, &header(0, 10));
        self.socket.execute_all(batch)
    }
}

fn ignore_not_found(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.raw_os_error() == Some(Errno::ENOENT as i32) => Ok(()),
        result => result,
    }
}

fn header(family: u8, resource: u16) -> [u8; 4] {
    let [high, low] = resource.to_be_bytes();
    [family, 0, high, low]
}

fn begin() -> Batch {
    let mut batch = Batch::default();
    batch.message(BEGIN, REQUEST, &header(0, 10));
    batch
}

fn message(batch: &mut Batch, kind: u16, flags: u16) -> Attributes<'_> {
    batch.message(kind, REQUEST | ACK | flags, &header(NETDEV, 0))
}

fn delete_lease(batch: &mut Batch) {
    message(batch, DELETE_ELEMENT, 0).text(1, TABLE).text(2, LEASE).nest(3, |list| {
        list.nest(1, |element| key(element, &LEASE_KEY));
    });
}

fn key(element: &mut Attributes<'_>, bytes: &[u8]) {
    element.nest(1, |key| {
        key.put(1, bytes);
    });
}

fn new_set(batch: &mut Batch, name: &str, id: u32, key_type: u32, key_bytes: u32, flags: u32) {
    let mut message = message(batch, NEW_SET, CREATE);
    message.text(1, TABLE).text(2, name).number_be(3, flags).number_be(4, key_type).number_be(5, key_bytes);
    message.number_be(10, id);
}

fn chain_name(interface: &str, direction: Direction) -> String {
    match direction {
        Direction::In => format!("in-{interface}"),
        Direction::Out => format!("out-{interface}"),
    }
}

fn new_chain(batch: &mut Batch, interface: &str, direction: Direction) {
    let hook = if direction == Direction::In { 0 } else { 1 };
    let mut message = message(batch, NEW_CHAIN, CREATE);
    message.text(1, TABLE).text(3, &chain_name(interface, direction)).nest(4, |base| {
        base.number_be(1, hook).number_be(2, 0).text(3, interface);
    });
    message.number_be(5, ACCEPT).text(7, "filter");
}

/// Appends the rules of a chain.
fn rules(batch: &mut Batch, chain: &str, direction: Direction) {
    commented_rule(batch, chain, "matches only in a saved copy of this table", |rule| {
        meta(rule, META_LENGTH);
        overwrite(rule, [0; 4]);
        compare(rule, NOT_EQUAL, &[0; 4]);
        verdict(rule, ACCEPT);
    });
    commented_rule(batch, chain, "any packet, while the lease runs", |rule| {
        meta(rule, META_MARK);
        overwrite(rule, LEASE_KEY);
        lookup(rule, LEASE, 1);
        verdict(rule, ACCEPT);
    });
    // Offsets of the managed address: the target of incoming packets, the sender of outgoing ones.
    let (ip, arp, ip6) = match direction {
        Direction::In => (16, 24, 24),
        Direction::Out => (12, 14, 8),
    };
    for (protocol, offset, length, set, id) in
        [(0x0800_u16, ip, 4, "vip4", 2), (0x0806, arp, 4, "vip4", 2), (0x86DD, ip6, 16, "vip6", 3)]
    {
        rule(batch, chain, |rule| {
            meta(rule, META_PROTOCOL);
            compare(rule, EQUAL, &protocol.to_be_bytes());
            payload(rule, REGISTER, NETWORK, offset, length);
            lookup(rule, set, id);
            verdict(rule, DROP);
        });
    }
    // Solicitations are sent to multicast groups, and advertisements may have another source. Both contain
    // the managed address as their target.
    let kind: u8 = if direction == Direction::In { 135 } else { 136 };
    commented_rule(batch, chain, "by the target address", |rule| {
        meta(rule, META_PROTOCOL);
        compare(rule, EQUAL, &0x86DD_u16.to_be_bytes());
        meta(rule, META_L4PROTO);
        compare(rule, EQUAL, &[58]);
        payload(rule, REGISTER, TRANSPORT, 0, 1);
        compare(rule, EQUAL, &[kind]);
        // Older versions of nft have no name for the target, which is at offset 8.
        payload(rule, REGISTER, NETWORK, ip6, 16);
        payload(rule, REGISTER_BEFORE, TRANSPORT, 4, 20);
        lookup(rule, "vip6", 3);
        verdict(rule, DROP);
    });
}

fn rule(batch: &mut Batch, chain: &str, expressions: impl FnOnce(&mut Attributes<'_>)) {
    message(batch, NEW_RULE, CREATE | APPEND).text(1, TABLE).text(2, chain).nest(4, expressions);
}

fn commented_rule(batch: &mut Batch, chain: &str, comment: &str, expressions: impl FnOnce(&mut Attributes<'_>)) {
    // The user data of nft: type, length, text.
    let data = [&[0, comment.len() as u8 + 1], comment.as_bytes(), &[0]].concat();
    message(batch, NEW_RULE, CREATE | APPEND).text(1, TABLE).text(2, chain).nest(4, expressions).put(7, &data);
}

fn expression(rule: &mut Attributes<'_>, name: &str, data: impl FnOnce(&mut Attributes<'_>)) {
    rule.nest(1, |expression| {
        expression.text(1, name).nest(2, data);
    });
}

/// Replaces the loaded value in the kernel, and not in what `nft` lists.
fn overwrite(rule: &mut Attributes<'_>, value: [u8; 4]) {
    expression(rule, "immediate", |data| {
        data.number_be(1, REGISTER_BEFORE).nest(2, |inner| {
            inner.put(1, &[[0; 4], value].concat());
        });
    });
}

fn verdict(rule: &mut Attributes<'_>, code: u32) {
    expression(rule, "immediate", |data| {
        data.number_be(1, 0).nest(2, |inner| {
            inner.nest(2, |verdict| {
                verdict.number_be(1, code);
            });
        });
    });
}

fn lookup(rule: &mut Attributes<'_>, set: &str, id: u32) {
    expression(rule, "lookup", |data| {
        data.text(1, set).number_be(2, REGISTER).number_be(4, id);
    });
}

fn meta(rule: &mut Attributes<'_>, what: u32) {
    expression(rule, "meta", |data| {
        data.number_be(1, REGISTER).number_be(2, what);
    });
}

fn compare(rule: &mut Attributes<'_>, operator: u32, value: &[u8]) {
    expression(rule, "cmp", |data| {
        data.number_be(1, REGISTER).number_be(2, operator).nest(3, |inner| {
            inner.put(1, value);
        });
    });
}

fn payload(rule: &mut Attributes<'_>, register: u32, base: u32, offset: u32, length: u32) {
    expression(rule, "payload", |data| {
        data.number_be(1, register).number_be(2, base).number_be(3, offset).number_be(4, length);
    });
}
