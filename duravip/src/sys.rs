//! System calls without a safe wrapper in the workspace's crates: the protocol's clock, real-time scheduling,
//! memory locking, and packet sockets bound to an interface. This is the only unsafe code of DuraVIP.

use std::io;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::time::Duration;

use duravip_core::Time;
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};

/// Real-time priority: above ordinary threads, below those of the kernel and of watchdogs.
const REALTIME_PRIORITY: i32 = 40;

/// The current time on CLOCK_BOOTTIME, which keeps counting during suspend.
#[allow(
    unsafe_code,
    reason = "CLOCK_BOOTTIME has no safe wrapper here; the call only writes the struct that it is given"
)]
pub fn now() -> Time {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    let failed = unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &raw mut time) };
    assert_eq!(failed, 0, "CLOCK_BOOTTIME exists since Linux 2.6.39");
    Time::from_start(Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec.unsigned_abs() as u32))
}

/// Gives the calling thread a real-time priority, if permitted.
pub fn set_realtime_priority() -> io::Result<()> {
    set_fifo_priority(REALTIME_PRIORITY)
}

/// The same for the thread that renews the lease in the kernel. It preempts the event loop, which may be planning.
pub fn set_lease_priority() -> io::Result<()> {
    set_fifo_priority(REALTIME_PRIORITY + 1).or_else(|_| set_realtime_priority())
}

/// The same for the thread that packs tables. A takeover waits for it, and the event loop preempts it.
pub fn set_packer_priority() -> io::Result<()> {
    set_fifo_priority(REALTIME_PRIORITY - 1)
}

#[allow(
    unsafe_code,
    reason = "no safe wrapper here; the call reads one struct and changes this thread's scheduling only"
)]
fn set_fifo_priority(sched_priority: i32) -> io::Result<()> {
    let parameter = libc::sched_param { sched_priority };
    match unsafe { libc::sched_setscheduler(0, libc::SCHED_FIFO, &raw const parameter) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Gives the calling thread the highest ordinary priority, if permitted. It does not get a real-time
/// priority: installing thousands of addresses would exhaust the kernel's budget for real-time threads, which
/// heartbeats need.
#[allow(unsafe_code, reason = "no safe wrapper here; the call takes numbers and changes this thread's scheduling only")]
pub fn set_high_priority() {
    const LEAST_NICE: libc::c_int = -20;
    // Without the privilege the thread keeps its ordinary priority.
    let _ = unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, LEAST_NICE) };
}

/// Locks the process's memory: a page fault at the wrong moment is a missed heartbeat. Pages are locked on
/// first use, so reserved stacks cost nothing.
#[allow(unsafe_code, reason = "no safe wrapper here; the call takes flags only")]
pub fn lock_memory() -> io::Result<()> {
    // MCL_ONFAULT
    const ON_FAULT: libc::c_int = 4;
    match unsafe { libc::mlockall(libc::MCL_CURRENT | libc::MCL_FUTURE | ON_FAULT) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

/// Opens a raw packet socket on an interface. It receives frames of one Ethernet type; with 0 it receives
/// none.
#[allow(unsafe_code, reason = "nix cannot make a sockaddr_ll; bind reads the struct within its given length")]
pub fn packet_socket(interface: u32, protocol: u16) -> io::Result<OwnedFd> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let socket = socket(AddressFamily::Packet, SockType::Raw, flags, None)?;
    let address = libc::sockaddr_ll {
        sll_family: libc::AF_PACKET as u16,
        sll_protocol: protocol.to_be(),
        sll_ifindex: interface as i32,
        sll_hatype: 0,
        sll_pkttype: 0,
        sll_halen: 0,
        sll_addr: [0; 8],
    };
    let length = size_of::<libc::sockaddr_ll>() as libc::socklen_t;
    match unsafe { libc::bind(socket.as_raw_fd(), (&raw const address).cast(), length) } {
        0 => Ok(socket),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_is_monotonic() {
        let (first, second) = (now(), now());
        assert!(second >= first && first > Time::ZERO);
    }
}
