//! The tiers of the tests, and what a test needs from its machine.
//!
//! A test without `#[ignore]` belongs to the quick tier. Every other test names its place as the reason of its
//! `#[ignore]`; `runner/catalog.rs` lists the reasons, and `docs/internals/testing.md` explains the tiers.
//!
//! Invariant: a test never passes because something is missing. It calls [`needs`], which fails.
//!
//! This crate knows nothing of the product, so that the tests of every crate can use it.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::str::FromStr;

/// The runner sets this variable to the name of the tier that it runs.
pub const TIER_VARIABLE: &str = "ECCLUSTER_TIER";
/// The runner sets this variable to a directory in memory, which it removes after the test.
pub const MEMORY_VARIABLE: &str = "ECCLUSTER_TEST_MEMORY";
/// The runner sets this variable to a file, to which programs append their panics. A line there fails the test.
pub const PANIC_LOG_VARIABLE: &str = "ECCLUSTER_PANIC_LOG";

/// Something that the quick tier cannot count on.
#[derive(Debug, Clone, Copy)]
pub enum Need<'a> {
    Root,
    /// A program on the `PATH`, or in `/usr/sbin`.
    Tool(&'a str),
    /// A file that a package installs.
    File(&'a str),
}

impl Need<'_> {
    /// Its name, if this machine lacks it.
    fn missing(self) -> Option<String> {
        match self {
            Need::Root => (!nix::unistd::geteuid().is_root()).then(|| "root".to_owned()),
            Need::Tool(name) => (!is_installed(name)).then(|| format!("the program {name}")),
            Need::File(path) => (!Path::new(path).exists()).then(|| format!("the file {path}")),
        }
    }
}

/// Fails the test unless the machine has all of this, and names what is missing.
///
/// It also fails a test of the quick tier, which has to pass on machines that have none of it.
#[track_caller]
pub fn needs(all: &[Need<'_>]) {
    let is_quick = std::env::var(TIER_VARIABLE).is_ok_and(|tier| tier == "quick");
    assert!(!is_quick, "a test of the quick tier needs {all:?}; mark it with #[ignore = \"system tier\"]");
    let missing: Vec<String> = all.iter().filter_map(|need| need.missing()).collect();
    assert!(
        missing.is_empty(),
        "this test needs {}\nhint: as root, `tests/run --system` installs what the tests need",
        missing.join(" and ")
    );
}

fn is_installed(program: &str) -> bool {
    let path = std::env::var_os("PATH").unwrap_or_default();
    std::env::split_paths(&path).chain(["/usr/sbin".into()]).any(|dir| dir.join(program).is_file())
}

/// A file in Debian's directory for the libraries of this architecture. The test needs it.
#[track_caller]
pub fn library(name: &str) -> PathBuf {
    needed(format!("/usr/lib/{}-linux-gnu/{name}", std::env::consts::ARCH).into())
}

/// The Python that has the packages of `tests/python/requirements.txt`. The test needs it.
#[track_caller]
pub fn python() -> PathBuf {
    needed(tools_dir().join("python/bin/python"))
}

/// The directory with the packages of `tests/node/package.json`. The test needs it.
#[track_caller]
pub fn node_modules() -> PathBuf {
    needed(tools_dir().join("node/node_modules"))
}

#[track_caller]
fn needed(path: PathBuf) -> PathBuf {
    needs(&[Need::File(&path.to_string_lossy())]);
    path
}

/// Where `tests/install` puts what Debian does not have.
fn tools_dir() -> PathBuf {
    checkout().join("target/tools")
}

/// The root of the repository.
pub fn checkout() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("this crate is in tests/tiers")
}

/// The value of an environment variable by which a developer changes a test, such as a seed.
#[track_caller]
pub fn setting<T: FromStr>(name: &str) -> Option<T> {
    let text = std::env::var(name).ok()?;
    let Ok(value) = text.parse() else { panic!("{name}={text} is not a valid value") };
    Some(value)
}

/// The variable that a program with a cleared environment needs, so that its panics fail the test. `None` without the
/// runner.
pub fn panic_log() -> Option<(&'static str, PathBuf)> {
    Some((PANIC_LOG_VARIABLE, std::env::var_os(PANIC_LOG_VARIABLE)?.into()))
}

/// Runs a function of this test program in a process of its own.
///
/// `entry` is the function's full name. It is marked `#[test]` and `#[ignore = "child process"]`.
pub fn child(entry: &str) -> Command {
    let mut command = Command::new(std::env::current_exe().expect("a test knows its program"));
    command.args(child_arguments(entry));
    command
}

/// The arguments of [`child`], for a test program that another program starts.
pub fn child_arguments(entry: &str) -> [&str; 4] {
    ["--exact", entry, "--ignored", "--nocapture"]
}

/// Runs a [`child`], which must pass. A test program also succeeds if it has no function of that name.
#[track_caller]
pub fn assert_child_passes(command: &mut Command) {
    let output = command.output().expect("the test program starts");
    let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success() && has_passed(&out), "{command:?}: {}\n{out}\n{err}", output.status);
}

/// Whether the output of a test program says that it ran exactly one test, which passed.
pub fn has_passed(output: &str) -> bool {
    output.contains("test result: ok. 1 passed;")
}
