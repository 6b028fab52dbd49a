//! Whether and when the machine of a client last answered.
//!
//! While nothing is sent, the kernel probes a connection every 10 seconds (see [`super::connection`]), and it knows
//! when the last acknowledgement arrived. A machine without power stops answering at once, but its connection
//! stays open until TCP gives up. The machine of a client that reads nothing does answer.

use std::os::fd::BorrowedFd;
use std::sync::Arc;
use std::time::Duration;

use ecconfigd_replica::core::AgentStream;
use nix::sys::socket::getsockopt;
use nix::sys::socket::sockopt::GetStruct;

/// Response extension: the response is the target watch of this agent.
#[derive(Clone)]
pub(crate) struct FollowAnswers(pub(crate) Arc<AgentStream>);

/// How often the kernel is asked. Ten thousand agents cost two thousand short calls per second.
pub(super) const INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
struct TcpInfo;
nix::getsockopt_impl!(TcpInfo, libc::IPPROTO_TCP, libc::TCP_INFO, libc::tcp_info, GetStruct<libc::tcp_info>);

/// The states of TCP after the client has closed or reset the connection, from `netinet/tcp.h`.
const CLOSE: u8 = 7;
const CLOSE_WAIT: u8 = 8;

/// Asks the kernel about a connection, and reports the answers of an agent's machine. False if the client has closed
/// the connection, or if its machine has not answered for `timeout` although it should have.
///
/// hyper notices the end of a connection only while it has read no further request ahead.
pub(super) fn is_alive(socket: BorrowedFd<'_>, timeout: Duration, agent: Option<&FollowAnswers>) -> bool {
    let Ok(info) = getsockopt(&socket, TcpInfo) else { return true };
    if let Some(FollowAnswers(agent)) = agent {
        agent.answered(since_answer(&info));
    }
    !matches!(info.tcpi_state, CLOSE | CLOSE_WAIT) && !is_unanswered(&info, timeout)
}

fn since_answer(info: &libc::tcp_info) -> Duration {
    Duration::from_millis(info.tcpi_last_ack_recv.into())
}

/// Data is sent repeatedly only until it is acknowledged. To a client whose buffer is full none is sent, and the
/// kernel asks it more and more rarely.
fn is_unanswered(info: &libc::tcp_info, timeout: Duration) -> bool {
    info.tcpi_retransmits > 0 && since_answer(info) >= timeout
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_clients_have_not_vanished() {
        let timeout = Duration::from_secs(30);
        for (retransmits, silent_ms, expected) in [(4, 31_000, true), (4, 29_000, false), (0, 90_000, false)] {
            #[allow(unsafe_code)] // The structure has dozens of fields and no constructor.
            // SAFETY: it has integers only, for which zeros are valid.
            let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
            (info.tcpi_retransmits, info.tcpi_last_ack_recv) = (retransmits, silent_ms);
            assert_eq!(is_unanswered(&info, timeout), expected, "{retransmits} {silent_ms}");
        }
    }
}
