//! `ecconfigd init`, `ecconfigd join` and `eccfg node enroll` report as started only the units that run.

use lab::machines::{Machines, PACKAGES};

const INIT: &str = "ecconfigd init --data /var/lib/eccluster/ecconfigd --node n1 --listen 0.0.0.0:2027 \
                    --advertise n1.example:2027 2>&1";

/// A program that ends before it is ready. systemctl reports that.
const FAILS_TO_START: &str = "ExecStart=\nExecStart=/bin/false";
/// A program that ends right after its start. systemctl reports success.
const DIES_AT_ONCE: &str = "Type=simple\nExecStart=\nExecStart=/bin/false";

fn boot(names: &[&str]) -> Machines {
    let machines = Machines::boot(names, PACKAGES);
    for name in names {
        machines.run(name, "/opt/eccluster install");
    }
    machines
}

fn override_unit(machines: &Machines, name: &str, unit: &str, settings: &str) {
    let dir = format!("/etc/systemd/system/{unit}.service.d");
    let write = format!("mkdir -p {dir}; echo '[Service]\n{settings}' > {dir}/test.conf");
    machines.run(name, &format!("{write}; systemctl daemon-reload"));
}

/// Returns the standard output of a command that has to exit with 1.
#[track_caller]
fn failing(machines: &Machines, name: &str, command: &str) -> String {
    let output = machines.shell(name, command);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[track_caller]
fn assert_has_lines(output: &str, lines: &[&str]) {
    for line in lines {
        assert!(output.lines().any(|printed| printed.starts_with(line)), "no line {line:?} in:\n{output}");
    }
}

#[test]
#[ignore = "release tier"]
fn failed_units_are_not_reported_as_started() {
    let machines = boot(&["n1", "n2"]);

    override_unit(&machines, "n1", "eccfg-agent", DIES_AT_ONCE);
    let output = failing(&machines, "n1", INIT);
    assert_has_lines(
        &output,
        &[
            "error: the node is set up, but not all of its units run: eccfg-agent",
            "Started ecconfigd, now and at every boot",
            "Next: systemctl status eccfg-agent",
            "note: eccfg-agent did not start, or ended at once",
        ],
    );

    // systemd refuses a masked unit.
    machines.run("n2", "systemctl mask eccfg-agent");
    let token = machines.run("n1", "eccfg node token --client");
    let server = "--server https://n1.example:2027";
    let output =
        failing(&machines, "n2", &format!("eccfg node enroll --node web1 {server} --token {} 2>&1", token.trim()));
    assert_has_lines(&output, &["Next: systemctl status eccfg-agent", "note: systemctl cannot start eccfg-agent"]);
    assert!(!output.contains("Started"), "{output}");

    machines.run("n2", "systemctl unmask eccfg-agent; rm -r /etc/eccluster/identity /etc/eccluster/boot.toml");
    override_unit(&machines, "n2", "ecconfigd", FAILS_TO_START);
    override_unit(&machines, "n2", "eccfg-agent", FAILS_TO_START);
    let token = machines.run("n1", "eccfg node token --as-server");
    let join = "ecconfigd join --json --data /var/lib/eccluster/ecconfigd --node n2 --listen n2.example:2027";
    let output = failing(&machines, "n2", &format!("{join} {server} --token {}", token.trim()));
    let report: serde_json::Value = serde_json::from_str(&output).unwrap();
    assert!(report["started"].as_array().is_none_or(Vec::is_empty), "{output}");
    assert_eq!(report["next"], "systemctl status ecconfigd eccfg-agent");
}
