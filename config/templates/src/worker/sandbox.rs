//! What a worker gives up before it reads its first template.

use std::collections::BTreeMap;
use std::io;
use std::os::fd::{FromRawFd as _, OwnedFd, RawFd};

use nix::sys::prctl;
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use nix::sys::signal::{SigHandler, Signal, signal};
use seccompiler::{
    BpfProgram, SeccompAction, SeccompCmpArgLen, SeccompCmpOp, SeccompCondition, SeccompFilter, SeccompRule, TargetArch,
};

/// Enough for the deepest includes and macros that the engine allows, also in a build without optimisation.
const STACK_BYTES: u64 = 16 << 20;

/// The system calls of a worker: its socket, memory, its timer, and its end. All others fail.
const ALLOWED: &[libc::c_long] = &[
    libc::SYS_read,
    libc::SYS_write,
    libc::SYS_recvfrom,
    libc::SYS_sendto,
    libc::SYS_close,
    libc::SYS_brk,
    libc::SYS_mmap,
    libc::SYS_mremap,
    libc::SYS_munmap,
    libc::SYS_madvise,
    libc::SYS_futex,
    libc::SYS_getrandom,
    libc::SYS_clock_gettime,
    libc::SYS_setitimer,
    #[cfg(target_arch = "x86_64")]
    libc::SYS_alarm,
    libc::SYS_restart_syscall,
    libc::SYS_rt_sigaction,
    libc::SYS_rt_sigprocmask,
    libc::SYS_rt_sigreturn,
    libc::SYS_sigaltstack,
    libc::SYS_getpid,
    libc::SYS_gettid,
    libc::SYS_exit,
    libc::SYS_exit_group,
];

/// Afterwards the process ends with `SIGSEGV` when its stack is used up, and with `SIGABRT` when its memory is.
pub(super) fn enter(memory_bytes: u64) -> io::Result<()> {
    // When the machine runs out of memory, the kernel should end a worker first. It is fine if that is refused.
    drop(std::fs::write("/proc/self/oom_score_adj", "1000"));
    close_inherited()?;
    #[allow(unsafe_code)] // The standard library's handler would turn an overflow of the stack into `SIGABRT`.
    // SAFETY: the default action runs no code of ours.
    unsafe { signal(Signal::SIGSEGV, SigHandler::SigDfl) }?;
    // A handler of core dumps in `core_pattern` gets them whatever the limit is.
    prctl::set_dumpable(false)?;
    prctl::set_no_new_privs()?;
    // The last four also hold where there is no filter of system calls.
    for (resource, limit) in [
        (Resource::RLIMIT_DATA, memory_bytes),
        (Resource::RLIMIT_STACK, STACK_BYTES),
        (Resource::RLIMIT_CORE, 0),
        (Resource::RLIMIT_FSIZE, 0),
        (Resource::RLIMIT_NPROC, 0),
        (Resource::RLIMIT_NOFILE, 0),
    ] {
        let limit = limit.min(getrlimit(resource)?.1);
        setrlimit(resource, limit, limit)?;
    }
    match TargetArch::try_from(std::env::consts::ARCH) {
        Ok(architecture) => install(&filter(architecture).map_err(io::Error::other)?),
        Err(_) => Ok(()),
    }
}

/// Closes what the parent has inherited without `CLOEXEC`, such as the sockets of a service manager.
fn close_inherited() -> io::Result<()> {
    let entries = std::fs::read_dir("/proc/self/fd")?.filter_map(Result::ok);
    let numbers: Vec<RawFd> = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    // One of them was that of the listing.
    let is_open = |number: &RawFd| std::fs::symlink_metadata(format!("/proc/self/fd/{number}")).is_ok();
    for number in numbers.into_iter().filter(|number| *number > 2).filter(is_open) {
        #[allow(unsafe_code)] // An inherited descriptor has no owner.
        // SAFETY: it is open, and nothing in this process uses it.
        drop(unsafe { OwnedFd::from_raw_fd(number) });
    }
    Ok(())
}

fn filter(architecture: TargetArch) -> Result<BpfProgram, seccompiler::BackendError> {
    #[allow(clippy::useless_conversion)] // The numbers have 32 bits on some machines.
    let mut rules: BTreeMap<i64, Vec<SeccompRule>> = ALLOWED.iter().map(|call| ((*call).into(), Vec::new())).collect();
    // `abort` sends a signal to its own process.
    let is_own = SeccompCondition::new(0, SeccompCmpArgLen::Dword, SeccompCmpOp::Eq, std::process::id().into())?;
    #[allow(clippy::useless_conversion)]
    rules.insert(libc::SYS_tgkill.into(), vec![SeccompRule::new(vec![is_own])?]);
    let refused = SeccompAction::Errno(libc::EPERM.unsigned_abs());
    SeccompFilter::new(rules, refused, SeccompAction::Allow, architecture)?.try_into()
}

/// With `prctl`: the server's unit does not allow the system call `seccomp`, which the library would use.
fn install(filter: &BpfProgram) -> io::Result<()> {
    let len = filter.len().try_into().map_err(io::Error::other)?;
    let program = libc::sock_fprog { len, filter: filter.as_ptr().cast_mut().cast() };
    #[allow(unsafe_code)] // nix does not have this operation.
    // SAFETY: the library's instructions have the kernel's layout, and the kernel copies them during the call.
    let result = unsafe { libc::prctl(libc::PR_SET_SECCOMP, libc::c_ulong::from(libc::SECCOMP_MODE_FILTER), &program) };
    match nix::Error::result(result) {
        // The kernel has no such filters.
        Ok(_) | Err(nix::Error::EINVAL) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    #[ignore = "child process"]
    fn child_that_tries_to_get_out() {
        let dir = std::env::temp_dir();
        enter(256 << 20).unwrap();
        let is_refused = |error: io::Error| error.raw_os_error() == Some(libc::EPERM);
        let refusals = [
            std::fs::File::open(dir).map(drop),
            std::net::UdpSocket::bind("127.0.0.1:0").map(drop),
            setrlimit(Resource::RLIMIT_CORE, 0, 0).map_err(io::Error::from),
            nix::sys::signal::kill(nix::unistd::Pid::this(), None).map_err(io::Error::from),
        ];
        let all_refused = refusals.into_iter().all(|result| result.is_err_and(is_refused));
        let is_bounded = Vec::<u8>::new().try_reserve(512 << 20).is_err();
        std::process::exit(if all_refused && is_bounded { 42 } else { 1 });
    }

    #[test]
    fn worker_gets_no_file_socket_or_more_memory() {
        let mut child = tiers::child("worker::sandbox::tests::child_that_tries_to_get_out");
        let output = child.output().unwrap();
        assert_eq!(output.status.code(), Some(42), "{output:?}");
    }
}
