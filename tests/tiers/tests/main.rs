//! The runner with real test programs, which each test compiles.
#![allow(clippy::unwrap_used)]

use std::process::Command;

use serde_json::json;
use tempfile::TempDir;
use tiers::Need::{File, Tool};

/// A test program, and Cargo's message about it.
struct Suite(TempDir);

impl Suite {
    fn compile(source: &str) -> Suite {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("suite.rs"), source).unwrap();
        let mut rustc = Command::new("rustc");
        let compiled = rustc.args(["--test", "--edition=2024", "suite.rs"]).current_dir(&dir).output().unwrap();
        assert!(compiled.status.success(), "{}", String::from_utf8_lossy(&compiled.stderr));
        let path = |name: &str| dir.path().join(name);
        let message = json!({
            "executable": path("suite"), "manifest_path": path("Cargo.toml"), "profile": {"test": true},
            "target": {"name": "the_suite"},
        });
        // Two builds name the program, and each of its tests runs once all the same.
        std::fs::write(path("built"), format!("{message}\n{message}\n{{\"reason\":\"build-finished\"}}\n")).unwrap();
        Suite(dir)
    }

    /// Whether the run succeeded, and what it printed.
    fn run(&self, arguments: &[&str]) -> (bool, String) {
        let mut runner = Command::new(env!("CARGO_BIN_EXE_run-tier"));
        let output = runner.arg("--built").arg(self.0.path().join("built")).args(arguments).output().unwrap();
        (output.status.success(), String::from_utf8([output.stdout, output.stderr].concat()).unwrap())
    }

    /// A file that the tests have written.
    fn read(&self, name: &str) -> String {
        std::fs::read_to_string(self.0.path().join(name)).unwrap()
    }
}

/// Lets a test append a line to the file `events`.
const NOTE: &str = r#"
    fn note(line: &str) {
        let mut file = std::fs::File::options().create(true).append(true).open("events").unwrap();
        std::io::Write::write_all(&mut file, format!("{line}\n").as_bytes()).unwrap();
    }"#;

#[test]
fn each_tier_runs_its_tests_and_names_others() {
    let suite = Suite::compile(
        r#"#[test] fn small() {}
           #[test] #[ignore = "system tier"] fn large() { panic!("the cause") }
           #[test] #[ignore = "child process"] fn entry() { panic!() }
           #[test] #[ignore = "by hand: writes a fixture"] fn tool() { panic!() }"#,
    );
    let (passed, printed) = suite.run(&["--tier=quick"]);
    let closing = printed.lines().last().unwrap();
    assert!(passed && closing.starts_with("test result: ok. 1 passed; 0 failed; 2 ignored;"), "{printed}");
    assert!(closing.ends_with("`tests/run --system` as root runs 1"), "{printed}");
    assert!(printed.contains("large (system tier)") && !printed.contains("entry"), "{printed}");

    let (passed, printed) = suite.run(&["--tier=system"]);
    assert!(!passed && printed.contains("the cause") && printed.contains("0 passed; 1 failed"), "{printed}");
    let (passed, printed) = suite.run(&["--tier=quick", "large"]);
    assert!(!passed && printed.contains("has no such test; `tests/run --system`"), "{printed}");
}

#[test]
fn late_crate_is_in_the_system_tier() {
    let suite = Suite::compile(r#"#[test] fn small() {} #[test] #[ignore = "release tier"] fn large() { panic!() }"#);
    let (passed, printed) = suite.run(&["--tier=system", "--late=the-suite"]);
    assert!(passed && printed.contains("1 passed; 0 failed; 1 ignored;"), "{printed}");
    let (passed, printed) = suite.run(&["--tier=system", "--late=another"]);
    assert!(!passed && printed.contains("has no such test"), "{printed}");
}

#[test]
fn part_runs_only_its_own_tests() {
    let suite = Suite::compile(r#"#[test] #[ignore = "release tier"] fn large() {}"#);
    let (passed, printed) = suite.run(&["--tier=release", "--part=rest"]);
    assert!(passed && printed.contains("1 passed; 0 failed"), "{printed}");
    let (passed, printed) = suite.run(&["--tier=release", "--part=recipes"]);
    assert!(!passed && printed.contains("has no such test"), "{printed}");
}

#[test]
fn test_without_a_tier_is_refused() {
    for attribute in ["#[ignore]", "#[ignore = \"flaky\"]"] {
        let suite = Suite::compile(&format!("#[test] fn small() {{}} #[test] {attribute} fn hidden() {{}}"));
        let (passed, printed) = suite.run(&["--tier=quick"]);
        assert!(!passed && printed.contains("hidden is ignored for the reason"), "{printed}");
    }
}

#[test]
fn failures_and_early_exits_are_not_repeated() {
    let tests = r#"#[test] fn fails() { note("fails"); panic!() } #[test] fn exits() { std::process::exit(0) }"#;
    let suite = Suite::compile(&format!("{NOTE}{tests}"));
    let (passed, printed) = suite.run(&["--tier=quick"]);
    assert!(!passed && printed.contains("0 passed; 2 failed"), "{printed}");
    assert_eq!(suite.read("events"), "fails\n");
}

#[test]
fn panic_of_a_program_fails_its_test() {
    let suite = Suite::compile(
        r#"#[test] fn starts_a_daemon() {
               std::fs::write(std::env::var("ECCLUSTER_PANIC_LOG").unwrap(), "logd panicked at a.rs:1:1\n").unwrap();
           }"#,
    );
    let (passed, printed) = suite.run(&["--tier=quick"]);
    assert!(!passed && printed.contains("0 passed; 1 failed"), "{printed}");
    assert!(printed.contains("logd panicked at a.rs:1:1"), "{printed}");
}

#[test]
fn simulations_end_before_other_tests_begin() {
    let tests = r#"#[test] fn a_timer() { note("timer") }
                   mod z { mod simulation { #[test] fn seeds() { crate::note("begin"); crate::note("end") } } }"#;
    let suite = Suite::compile(&format!("{NOTE}{tests}"));
    assert!(suite.run(&["--tier=quick"]).0);
    assert_eq!(suite.read("events"), "begin\nend\ntimer\n");
}

#[test]
fn hung_test_is_ended_with_its_logs() {
    let suite = Suite::compile(
        r#"#[test] fn waits() {
               std::fs::write(std::env::temp_dir().join("daemon.log"), "the last words\n").unwrap();
               std::process::Command::new("sleep").arg("infinity").status().unwrap();
           }"#,
    );
    let (passed, printed) = suite.run(&["--tier=quick", "--timeout=10"]);
    assert!(!passed && printed.contains("HUNG") && printed.contains("0 passed; 1 failed"), "{printed}");
    assert!(printed.contains("sleep infinity") && printed.contains("the last words"), "{printed}");
}

#[test]
#[ignore = "child process"]
fn needs_too_much() {
    tiers::needs(&[Tool("sh"), Tool("no-such-tool"), File("/no/such/file")]);
}

#[test]
fn missing_needs_fail_and_are_named() {
    for (tier, expected) in [
        ("system", "this test needs the program no-such-tool and the file /no/such/file\n"),
        ("quick", "a test of the quick tier needs"),
    ] {
        let output = tiers::child("needs_too_much").env(tiers::TIER_VARIABLE, tier).output().unwrap();
        let printed = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && printed.contains(expected), "{printed}");
    }
}
