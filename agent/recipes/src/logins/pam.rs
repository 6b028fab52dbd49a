//! Whether PAM might accept a password for an account that has none in the shadow database.

use std::path::Path;

use agent_machine::files;

/// sshd's file, and those that it includes on Debian and Fedora.
const STACKS: [&str; 4] = ["sshd", "common-auth", "password-auth", "postlogin"];
/// None of them has passwords of its own, as `pam_sss.so` has.
const LOCAL_MODULES: [&str; 7] =
    ["pam_cap.so", "pam_deny.so", "pam_env.so", "pam_faildelay.so", "pam_faillock.so", "pam_permit.so", "pam_unix.so"];

pub(super) fn has_only_local_passwords() -> bool {
    STACKS.iter().all(|name| files::text(Path::new("/etc/pam.d").join(name)).lines().all(is_local))
}

fn is_local(line: &str) -> bool {
    let mut words = line.split_whitespace();
    match words.next() {
        Some("auth" | "-auth") => words.any(|word| LOCAL_MODULES.contains(&word) || STACKS.contains(&word)),
        Some("@include") => words.any(|word| word.starts_with("common-")),
        _ => true,
    }
}
