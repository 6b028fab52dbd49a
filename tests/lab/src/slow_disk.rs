//! A disk whose syncs take a given time, one after the other, or hang.
//!
//! A seccomp filter hands every sync of a program to a thread of the test. A preloaded library would not do:
//! rustix and Go do not call libc. The real sync is left out. Needs Linux 5.19.
#![allow(unsafe_code, reason = "nix has no seccomp")]

use std::os::fd::{AsFd, AsRawFd, FromRawFd, OwnedFd};
use std::process::{Child, Command};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use tiers::{Need, needs};

/// `SECCOMP_IOCTL_NOTIF_RECV` and `SECCOMP_IOCTL_NOTIF_SEND`.
const RECEIVE: libc::Ioctl = 0xc050_2100;
const SEND: libc::Ioctl = 0xc018_2101;

/// A disk that is fast until [`SlowDisk::set`] is called. Clones share it.
#[derive(Debug, Clone, Default)]
pub struct SlowDisk(Arc<Mutex<Speed>>);

#[derive(Debug, Clone, Copy, Default)]
struct Speed {
    sync: Duration,
    hangs: bool,
}

impl SlowDisk {
    /// Sets the time of a sync, and ends a hang.
    pub fn set(&self, sync: Duration) {
        *self.0.lock().unwrap() = Speed { sync, hangs: false };
    }

    /// No sync ends until [`SlowDisk::set`] is called.
    pub fn hang(&self) {
        self.0.lock().unwrap().hangs = true;
    }

    /// Starts a program whose syncs, and those of its children, go to this disk.
    #[track_caller]
    pub fn spawn(&self, command: &mut Command) -> Child {
        needs(&[Need::Root]);
        // A filter belongs to a thread, and to the processes that the thread starts.
        let (listener, child) = crate::network::on_own_thread(|| (intercept_syncs(), command.spawn().unwrap()));
        let speed = Arc::downgrade(&self.0);
        std::thread::spawn(move || serve(&listener, &speed));
        child
    }
}

fn intercept_syncs() -> OwnedFd {
    let instruction = |code: u32, jt, k| libc::sock_filter { code: code as u16, jt, jf: 0, k };
    let skip_if = |call: libc::c_long, skipped| instruction(libc::BPF_JMP | libc::BPF_JEQ, skipped, call as u32);
    let mut filter = [
        // Loads the number of the system call.
        instruction(libc::BPF_LD | libc::BPF_ABS, 0, 0),
        skip_if(libc::SYS_fsync, 3),
        skip_if(libc::SYS_fdatasync, 2),
        skip_if(libc::SYS_syncfs, 1),
        instruction(libc::BPF_RET, 0, libc::SECCOMP_RET_ALLOW),
        instruction(libc::BPF_RET, 0, libc::SECCOMP_RET_USER_NOTIF),
    ];
    let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
    let flags = libc::SECCOMP_FILTER_FLAG_NEW_LISTENER | libc::SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV;
    // SAFETY: the kernel copies the program, which outlives the call.
    let listener = unsafe { libc::syscall(libc::SYS_seccomp, libc::SECCOMP_SET_MODE_FILTER, flags, &program) };
    assert!(listener >= 0, "seccomp: {}", std::io::Error::last_os_error());
    // SAFETY: the descriptor is new, and has no other owner.
    unsafe { OwnedFd::from_raw_fd(listener as i32) }
}

/// Answers syncs until the last process with the filter has ended.
fn serve(listener: &OwnedFd, speed: &Weak<Mutex<Speed>>) {
    let speed = || speed.upgrade().map(|speed| *speed.lock().unwrap()).unwrap_or_default();
    loop {
        let mut polled = [PollFd::new(listener.as_fd(), PollFlags::POLLIN)];
        if poll(&mut polled, PollTimeout::NONE).is_err() {
            continue;
        }
        if polled[0].revents().unwrap().contains(PollFlags::POLLHUP) {
            return;
        }
        // SAFETY: it consists of integers.
        let mut call: libc::seccomp_notif = unsafe { std::mem::zeroed() };
        // SAFETY: the request takes this type. It fails if the caller was interrupted.
        if unsafe { libc::ioctl(listener.as_raw_fd(), RECEIVE, &mut call) } != 0 {
            continue;
        }
        while speed().hangs {
            std::thread::sleep(Duration::from_millis(10));
        }
        std::thread::sleep(speed().sync);
        let success = libc::seccomp_notif_resp { id: call.id, val: 0, error: 0, flags: 0 };
        // SAFETY: the request takes this type. It fails if the caller was killed.
        unsafe { libc::ioctl(listener.as_raw_fd(), SEND, &success) };
    }
}
