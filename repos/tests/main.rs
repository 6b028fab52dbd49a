//! The public interface of `repos`.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod core;
mod protocol;
mod worktree;

/// Fails a test that has the results of git 2.47 as its reference, if the git on the `PATH` is older.
#[track_caller]
fn needs_recent_git() {
    tiers::needs(&[tiers::Need::Tool("git")]);
    let printed = String::from_utf8(std::process::Command::new("git").arg("version").output().unwrap().stdout).unwrap();
    let version: Vec<u32> = printed.split([' ', '.', '\n']).filter_map(|part| part.parse().ok()).collect();
    assert!(version >= vec![2, 47], "this test needs git 2.47 or newer, and finds {printed}");
}
