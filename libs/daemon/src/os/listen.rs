//! Socket activation: listening sockets that the parent process opened, such as systemd, or `eccluster up`
//! for programs inside a network namespace.
//!
//! The protocol is that of `sd_listen_fds(3)`: `LISTEN_PID` is the process that the sockets are for,
//! `LISTEN_FDS` their number; descriptors begin at 3. A program serves them in addition to the addresses that
//! it binds itself.

use std::io;
use std::net::TcpListener;
use std::os::fd::{FromRawFd as _, OwnedFd, RawFd};
use std::sync::Mutex;

/// The first inherited descriptor (`SD_LISTEN_FDS_START`).
const FIRST_FD: RawFd = 3;
/// More than any of our programs gets. A larger number is an error: it would take ownership of descriptors
/// that belong to other code.
const MAX_FDS: RawFd = 64;

/// Takes ownership of the TCP sockets that this process inherited; sets them to non-blocking and
/// close-on-exec.
///
/// Only the first call returns them; later ones return none. An inherited descriptor that is not a listening
/// TCP socket is an error.
pub fn inherited() -> io::Result<Vec<TcpListener>> {
    static TAKEN: Mutex<bool> = Mutex::new(false);
    let mut taken = TAKEN.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    if std::mem::replace(&mut *taken, true) {
        return Ok(Vec::new());
    }
    let count = announced(std::env::var("LISTEN_PID").ok().as_deref(), std::env::var("LISTEN_FDS").ok().as_deref())?;
    (FIRST_FD..FIRST_FD + count).map(take).collect()
}

/// The number of sockets that the variables announce to this process.
fn announced(pid: Option<&str>, count: Option<&str>) -> io::Result<RawFd> {
    let (Some(pid), Some(count)) = (pid, count) else { return Ok(0) };
    if pid.parse() != Ok(std::process::id()) {
        return Ok(0);
    }
    let count: RawFd = count.parse().map_err(|_| invalid(format!("LISTEN_FDS={count:?} is not a number")))?;
    if (0..=MAX_FDS).contains(&count) { Ok(count) } else { Err(invalid(format!("LISTEN_FDS={count} is out of range"))) }
}

#[expect(unsafe_code, reason = "inherited descriptors have no owner in Rust's types before this")]
fn take(fd: RawFd) -> io::Result<TcpListener> {
    use nix::fcntl::{FcntlArg, FdFlag, fcntl};
    use nix::sys::socket::{getsockopt, sockopt};
    // SAFETY: only `inherited` calls this, once per process and descriptor, for descriptors that the parent
    // passed on; no other code in this process opened or owns them.
    let socket = unsafe { OwnedFd::from_raw_fd(fd) };
    let listening = getsockopt(&socket, sockopt::AcceptConn).unwrap_or(false);
    if !listening {
        // The descriptor belongs to other code, so it must stay open.
        std::mem::forget(socket);
        return Err(invalid(format!("inherited descriptor {fd} is not a listening socket")));
    }
    fcntl(&socket, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC))?;
    let listener = TcpListener::from(socket);
    listener.set_nonblocking(true)?;
    Ok(listener)
}

fn invalid(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sockets_for_other_processes_are_ignored() {
        let me = std::process::id().to_string();
        assert_eq!(announced(Some(&me), Some("2")).unwrap(), 2);
        assert_eq!(announced(Some("1"), Some("2")).unwrap(), 0);
        assert_eq!(announced(None, Some("2")).unwrap(), 0);
        assert!(announced(Some(&me), Some("many")).is_err());
        assert!(announced(Some(&me), Some("100000")).is_err());
    }
}
