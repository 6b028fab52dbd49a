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
const INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug)]
struct TcpInfo;
nix::getsockopt_impl!(TcpInfo, libc::IPPROTO_TCP, libc::TCP_INFO, libc::tcp_info, GetStruct<libc::tcp_info>);

impl FollowAnswers {
    /// Reports the answers on this socket until it is dropped.
    pub(super) async fn run(&self, socket: BorrowedFd<'_>) {
        while let Some(ago) = last_answer(socket) {
            self.0.answered(ago);
            tokio::time::sleep(INTERVAL).await;
        }
        std::future::pending().await
    }
}

/// The time since the last acknowledgement.
fn last_answer(socket: BorrowedFd<'_>) -> Option<Duration> {
    getsockopt(&socket, TcpInfo).ok().as_ref().map(since_answer)
}

fn since_answer(info: &libc::tcp_info) -> Duration {
    Duration::from_millis(info.tcpi_last_ack_recv.into())
}

/// Whether the client's machine has not answered for `timeout`, although it should have.
pub(super) fn has_vanished(socket: BorrowedFd<'_>, timeout: Duration) -> bool {
    getsockopt(&socket, TcpInfo).is_ok_and(|info| is_unanswered(&info, timeout))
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
