//! Whether and when the machine of a client last answered.
//!
//! While nothing is sent, the kernel probes a connection every 10 seconds (see [`super::connection`]), and it knows
//! when the last acknowledgement arrived. A machine without power stops answering at once, but its connection
//! stays open until TCP gives up. The machine of a client that reads nothing does answer.

use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::Duration;

use ecconfigd_replica::fleet::AgentStream;
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::GetStruct;

/// Response extension: the response is the target watch of this agent.
#[derive(Clone)]
pub(crate) struct FollowAnswers(pub(crate) Arc<AgentStream>);

/// How often the kernel is asked. Ten thousand agents cost two thousand short calls per second.
pub(super) const INTERVAL: Duration = Duration::from_secs(5);

/// The beginning of the kernel's `struct tcp_info`, which every Linux fills.
///
/// The whole structure grows with the kernel. nix panics if it gets fewer bytes than it has asked for, so
/// `libc::tcp_info` works only on kernels that are as new as that crate.
#[repr(C)]
#[derive(Default)]
struct TcpInfo {
    state: u8,
    _congestion_state: u8,
    retransmits: u8,
    _flags: [u8; 5],
    _counters: [u32; 12],
    last_ack_received_ms: u32,
}

#[derive(Clone, Copy, Debug)]
struct GetTcpInfo;
nix::getsockopt_impl!(GetTcpInfo, libc::IPPROTO_TCP, libc::TCP_INFO, TcpInfo, GetStruct<TcpInfo>);

/// The states of TCP after the client has closed or reset the connection, from `netinet/tcp.h`.
const CLOSE: u8 = 7;
const CLOSE_WAIT: u8 = 8;

/// Asks the kernel about a connection, and reports the answers of an agent's machine. False if the client has closed
/// the connection, or if its machine has not answered for `timeout` although it should have.
///
/// hyper notices the end of a connection only while it has read no further request ahead.
pub(super) fn is_alive(socket: BorrowedFd<'_>, timeout: Duration, agent: Option<&FollowAnswers>) -> bool {
    let Ok(info) = getsockopt(&socket, GetTcpInfo) else { return true };
    if let Some(FollowAnswers(agent)) = agent {
        agent.answered(since_answer(&info));
    }
    !matches!(info.state, CLOSE | CLOSE_WAIT) && !is_unanswered(&info, timeout)
}

fn since_answer(info: &TcpInfo) -> Duration {
    Duration::from_millis(info.last_ack_received_ms.into())
}

/// Data is sent repeatedly only until it is acknowledged. To a client whose buffer is full none is sent, and the
/// kernel asks it more and more rarely.
fn is_unanswered(info: &TcpInfo, timeout: Duration) -> bool {
    info.retransmits > 0 && since_answer(info) >= timeout
}

#[cfg(test)]
mod tests {
    use std::mem::offset_of;

    use super::*;

    #[test]
    fn tcp_info_is_a_prefix_of_every_kernels() {
        assert_eq!(offset_of!(TcpInfo, state), offset_of!(libc::tcp_info, tcpi_state));
        assert_eq!(offset_of!(TcpInfo, retransmits), offset_of!(libc::tcp_info, tcpi_retransmits));
        assert_eq!(offset_of!(TcpInfo, last_ack_received_ms), offset_of!(libc::tcp_info, tcpi_last_ack_recv));
        // Linux 2.6 has 104 bytes, and Linux 6.1 has 232.
        assert_eq!(size_of::<TcpInfo>(), 60);
    }

    #[test]
    fn full_clients_have_not_vanished() {
        let timeout = Duration::from_secs(30);
        for (retransmits, silent_ms, expected) in [(4, 31_000, true), (4, 29_000, false), (0, 90_000, false)] {
            let info = TcpInfo { retransmits, last_ack_received_ms: silent_ms, ..TcpInfo::default() };
            assert_eq!(is_unanswered(&info, timeout), expected, "{retransmits} {silent_ms}");
        }
    }
}
