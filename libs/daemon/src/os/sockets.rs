//! The sockets in the network namespace of this process; see `proc_net(5)`.
//!
//! The functions block. A table that cannot be read has no sockets, like that of IPv6 in a kernel without it.

use std::fs::File;
use std::io::{BufRead as _, BufReader};

use procfs::FromBufReadSI;
use procfs::net::{TcpNetEntries, TcpNetEntry, TcpState, UdpNetEntries, UdpNetEntry, UdpState};

/// The `rx_queue` of a listener is the number of connections that wait to be accepted.
pub fn tcp_listeners() -> impl Iterator<Item = TcpNetEntry> {
    ["tcp", "tcp6"].into_iter().flat_map(|table| {
        // The kernel lists the listeners before the connections, which can be very many.
        rows(table).flat_map(|TcpNetEntries(row)| row).take_while(|socket| socket.state == TcpState::Listen)
    })
}

/// The UDP sockets that are not connected to a peer.
pub fn udp_listeners() -> impl Iterator<Item = UdpNetEntry> {
    let sockets = ["udp", "udp6"].into_iter().flat_map(rows).flat_map(|UdpNetEntries(row)| row);
    sockets.filter(|socket| socket.state == UdpState::Close)
}

/// Parses each row as a table with an empty heading. So the caller can stop early, and a bad row hides no other.
fn rows<T: FromBufReadSI>(table: &'static str) -> impl Iterator<Item = T> {
    let file = File::open(format!("/proc/self/net/{table}")).into_iter();
    let lines = file.flat_map(|file| BufReader::new(file).lines().skip(1).map_while(Result::ok));
    lines.filter_map(|line| T::from_buf_read(format!("\n{line}").as_bytes(), procfs::current_system_info()).ok())
}
