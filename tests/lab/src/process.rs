//! Starts the program under test and other programs, without the settings of the developer's machine.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::LazyLock;

/// The path of the program under test. `ECCLUSTER_BIN` can name another build, such as an optimised one.
///
/// Cargo names the program to the tests and benchmarks of the crate `eccluster`, and `tests/run` names it to all tests.
pub fn binary() -> &'static str {
    static PATH: LazyLock<String> = LazyLock::new(|| {
        let path = tiers::setting("ECCLUSTER_BIN").or_else(|| tiers::setting("CARGO_BIN_EXE_eccluster"));
        let path: PathBuf = path.expect("nothing names the program under test; run this test with `tests/run`");
        let found = path.canonicalize();
        let found = found.unwrap_or_else(|error| panic!("{}: {error}", path.display()));
        found.into_string().unwrap()
    });
    &PATH
}

/// The binary under test, in a clean environment with this HOME. Control sockets are in `run/` below it.
pub fn eccluster(home: &Path) -> Command {
    let mut command = Command::new(binary());
    clean(&mut command, home);
    command.env("ECCLUSTER_RUN", home.join("run"));
    command
}

/// `git` in `dir`, without the configuration of this machine and its user.
pub fn git(dir: &Path) -> Command {
    let mut git = Command::new("git");
    clean(&mut git, dir);
    git.env("GIT_CONFIG_GLOBAL", "/dev/null").env("GIT_CONFIG_SYSTEM", "/dev/null").env("GIT_TERMINAL_PROMPT", "0");
    for role in ["AUTHOR", "COMMITTER"] {
        git.env(format!("GIT_{role}_NAME"), "Tester").env(format!("GIT_{role}_EMAIL"), "tester@example.org");
    }
    git.arg("-C").arg(dir);
    git
}

/// Replaces the inherited environment: only the log of panics stays, and PATH with the directory of nginx.
/// Node-local files are in `etc/` below `home`, never in the machine's `/etc`. An agent reports only the nearly
/// full file systems below `home`. Commands wait for their commits only with `--wait`.
pub fn clean(command: &mut Command, home: &Path) {
    let path = format!("{}:/usr/sbin", std::env::var("PATH").unwrap_or_default());
    command.env_clear().env("PATH", path).env("HOME", home).env("LANG", "C.UTF-8").stdin(Stdio::null());
    command.env("ECCLUSTER_CONFIG", home.join("etc")).envs(tiers::panic_log());
    command.env("ECCLUSTER_MOUNTS_BELOW", home).env("ECCFG_WAIT", "no");
}

pub fn signal(pid: u32, signal: nix::sys::signal::Signal) {
    nix::sys::signal::kill(nix::unistd::Pid::from_raw(i32::try_from(pid).unwrap()), signal).unwrap();
}

/// Runs a command that must succeed. Returns its standard output.
#[track_caller]
pub fn ok(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert_success(&output);
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Runs a command that must fail. Returns its standard error.
#[track_caller]
pub fn fails(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(!output.status.success(), "it succeeded: {command:?}\n{}", String::from_utf8_lossy(&output.stdout));
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[track_caller]
pub fn assert_success(output: &Output) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    assert!(
        output.status.success(),
        "{}\n--- stdout\n{}\n--- stderr\n{}",
        output.status,
        text(&output.stdout),
        text(&output.stderr)
    );
}

/// Another program that runs during a test. Killed on drop.
pub struct Program(Child);

impl Program {
    #[track_caller]
    pub fn start(command: &mut Command) -> Self {
        tiers::needs(&[tiers::Need::Tool(&command.get_program().to_string_lossy())]);
        Self(command.stdin(Stdio::null()).spawn().unwrap())
    }

    pub fn pid(&self) -> u32 {
        self.0.id()
    }

    pub fn has_ended(&mut self) -> bool {
        self.0.try_wait().unwrap().is_some()
    }

    /// Kills it with SIGKILL.
    pub fn kill(self) {
        drop(self);
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The children of a process, whichever of its threads has started them.
pub fn children_of(pid: u32) -> Vec<u32> {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    let children: String =
        threads.filter_map(|thread| std::fs::read_to_string(thread.path().join("children")).ok()).collect();
    children.split_whitespace().filter_map(|pid| pid.parse().ok()).collect()
}

/// A number in a file of `/proc/PID`, such as `VmRSS` in `status`, which is in KiB, or `write_bytes` in `io`.
pub fn process_figure(pid: u32, file: &str, key: &str) -> u64 {
    let text = std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap();
    let value = text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(':')).unwrap();
    value.trim_end_matches("kB").trim().parse().unwrap()
}

/// The nearest descendant of a process that is a systemd: the first process of a container.
pub fn systemd_below(pid: u32) -> Option<u32> {
    let is_systemd =
        |pid: &u32| std::fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|comm| comm == "systemd\n");
    let children = children_of(pid);
    children.iter().copied().find(is_systemd).or_else(|| children.into_iter().find_map(systemd_below))
}

/// The end of a log, for the output of a failed test.
pub(crate) fn last_lines(log: &str) -> String {
    let lines: Vec<&str> = log.lines().collect();
    lines[lines.len().saturating_sub(300)..].join("\n")
}
