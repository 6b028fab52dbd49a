//! Checks by programs that search for faults themselves. Their scripts can also be run by hand, for longer.

use std::process::Command;

use lab::{binary, ok};

/// Requests of all kinds to every operation of `docs/openapi.json`.
#[test]
#[ignore = "release tier"]
fn schemathesis_finds_no_undocumented_answer() {
    lab::needs(&[lab::Need::Tool("python3"), lab::Need::Tool("curl")]);
    ok(Command::new(tiers::checkout().join("tests/schemathesis")).env("ECCLUSTER", binary()));
}

mod fuzzing {
    use super::*;

    /// What a git client can send to the server.
    #[test]
    #[ignore = "release tier"]
    fn git_input_crashes_no_parser() {
        lab::needs(&[lab::Need::Tool("c++")]);
        ok(&mut Command::new(tiers::checkout().join("tests/fuzz")));
    }
}
