//! Server, agent, template workers and checks need no system call that is newer than Linux 4.18.
//!
//! Non-goal: newer flags of old calls. Only a real kernel shows those.

use nix::errno::Errno;

use super::install::Service;

/// `pidfd_send_signal` of Linux 5.1. All later calls have higher numbers, on x86-64 and on arm64.
const FIRST_NEW_CALL: u32 = 424;

/// Makes the new calls fail as they do on Linux 4.18, in this thread and in all that it starts.
#[allow(unsafe_code)] // nix has neither of the two calls.
fn hide_new_calls() {
    let instruction = |code: u32, k, jf| libc::sock_filter { code: code.try_into().unwrap(), jt: 0, jf, k };
    let mut filter = [
        // The number of the call is at offset 0.
        instruction(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0),
        instruction(libc::BPF_JMP | libc::BPF_JGE | libc::BPF_K, FIRST_NEW_CALL, 1),
        instruction(libc::BPF_RET | libc::BPF_K, libc::SECCOMP_RET_ERRNO | libc::ENOSYS.unsigned_abs(), 0),
        instruction(libc::BPF_RET | libc::BPF_K, libc::SECCOMP_RET_ALLOW, 0),
    ];
    let program = libc::sock_fprog { len: filter.len().try_into().unwrap(), filter: filter.as_mut_ptr() };
    // SAFETY: the kernel copies the program during the call.
    let installed =
        unsafe { libc::prctl(libc::PR_SET_SECCOMP, libc::c_ulong::from(libc::SECCOMP_MODE_FILTER), &program) };
    Errno::result(installed).unwrap();
    // SAFETY: the call takes only numbers.
    let opened = unsafe { libc::syscall(libc::SYS_pidfd_open, std::process::id(), 0) };
    assert_eq!(Errno::result(opened), Err(Errno::ENOSYS));
}

#[test]
#[ignore = "system tier"]
fn template_is_installed_without_new_system_calls() {
    lab::needs(&[lab::Need::Root]);
    hide_new_calls();
    let mut service = Service::new("0644").with_check();
    service.commit(&[("default/app/main.conf.j2", "{{ node.name }}\n")]);
    service.node.start();
    service.node.take_steps();

    let revision = service.commit(&[("default/app/main.conf.j2", "again {{ node.name }}\n")]);
    service.node.wait_healthy(revision);
    assert_eq!(service.read("main.conf"), "again n1\n");
    let steps = service.node.steps();
    assert!(steps.iter().any(|step| step.starts_with("check machine again n1")), "{steps:?}");
}
