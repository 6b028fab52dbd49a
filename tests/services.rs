//! The services of `agent.toml` on a machine with systemd: the documented example, services that cannot use their
//! new files, and what becomes of those that do not run.

use ec_wire::{NodeInfo, NodeReport, ReportState};
use lab::machines::{Machines, PACKAGES};

/// A machine with a server and an agent, whose configuration is edited in `~/conf`.
struct Machine(Machines);

impl Machine {
    /// Runs the script `prepare` before the agent starts.
    fn boot(agent_toml: &str, prepare: &str) -> Machine {
        let machines = Machines::boot(&["n1"], PACKAGES);
        machines.run(
            "n1",
            &format!(
                "/opt/eccluster install > /dev/null\n{prepare}\n\
                 ecconfigd init --data /var/lib/eccluster/ecconfigd --node n1 --listen 0.0.0.0:2027\n\
                 cat > /etc/eccluster/agent.toml <<'END'\n{agent_toml}\nEND\n\
                 systemctl enable --now ecconfigd eccfg-agent\n\
                 eccfg bootstrap --clustername default --wc ~/conf\n\
                 printf '{}' > ~/conf/.rollout.toml; eccfg commit --wc ~/conf --add-all -m 'Pin nothing' --wait",
                lab::node::TOLERANT_RING
            ),
        );
        Machine(machines)
    }

    fn run(&self, script: &str) -> String {
        self.0.run("n1", script)
    }

    /// Commits a file below `default/`, and waits until the update ends, which must be in `state`.
    #[track_caller]
    fn commit(&self, file: &str, text: &str, state: ReportState) -> NodeReport {
        let nodes = self.run(&format!(
            "cd ~/conf; mkdir -p $(dirname default/{file})\ncat > default/{file} <<'END'\n{text}\nEND\n\
             eccfg commit --add-all -m Change --wait > /run/output 2>&1 || grep -q 'not healthy' /run/output\n\
             eccfg node list --json"
        ));
        let nodes: Vec<NodeInfo> = serde_json::from_str(&nodes).unwrap();
        let report = nodes[0].reports.iter().find(|report| report.program == "agent").unwrap();
        assert_eq!(report.state, state, "{text}: {report:#?}");
        report.clone()
    }

    #[track_caller]
    fn wait_for(&self, unit: &str, state: &str) {
        self.0.wait("n1", &format!("test \"$(systemctl is-active {unit})\" = {state}"));
    }
}

/// A script that makes and enables these units, given by name and text.
fn units(units: &[(&str, &str)]) -> String {
    let unit = |(name, text): &(&str, &str)| {
        format!(
            "cat > /usr/local/lib/systemd/system/{name}.service <<'END'\n[Service]\n{text}\n\
             [Install]\nWantedBy=multi-user.target\nEND\nsystemctl enable {name}\n"
        )
    };
    units.iter().map(unit).collect()
}

/// The service in the example of docs/run/local-services.md.
fn documented_service() -> String {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/run/local-services.md")).unwrap();
    let example = page.lines().skip_while(|line| *line != "    [[service]]").take_while(|line| *line != "    END");
    example.map(|line| format!("{}\n", line.trim_start())).collect()
}

/// After `systemctl reload nginx` the old workers answer for a moment, and then for a moment no worker may.
#[test]
#[ignore = "release tier"]
fn documented_nginx_example_judges_every_change() {
    // A plain `nginx -t` also sees the files that only this machine has.
    let prepare = "echo 'map $host $page { default page; }' > /etc/nginx/conf.d/machine.conf";
    let machine = Machine::boot(&(documented_service() + "timeout = \"5s\""), prepare);
    let site = |page: &str, health: &str| {
        format!("server {{ listen 80; location = / {{ return 200 \"$page {page}\"; }} location /{health}; }} }}")
    };
    let healthy = |page: &str| site(page, "healthz { return 200");
    let mut page = "one";
    for (name, text, state) in [
        ("one", healthy("one"), ReportState::Healthy),
        ("two", healthy("two"), ReportState::Healthy),
        ("a mistake", healthy("three").replace("return", "retrun"), ReportState::Refused),
        ("unhealthy", site("three", "healthz { return 500"), ReportState::Failed),
        ("four", healthy("four"), ReportState::Healthy),
        ("without /healthz", site("five", "elsewhere { return 200"), ReportState::Failed),
        ("six", healthy("six"), ReportState::Healthy),
    ] {
        let report = machine.commit("nginx/sites-enabled/default", &text, state);
        let last = report.steps.iter().rfind(|step| step.service == "nginx").unwrap();
        match state {
            ReportState::Healthy => page = name,
            ReportState::Refused => assert!(last.output.contains("retrun"), "{report:#?}"),
            _ => assert!(report.detail.contains("verify of nginx failed") && last.ok, "{report:#?}"),
        }
        // What a report says is true when it arrives.
        let seen = machine.0.outside("curl --silent http://10.78.0.1/");
        assert_eq!(seen, format!("page {page}"), "{name}: {report:#?}");
    }
}

/// Loads its file a moment after its start or its signal, and ends if it cannot use it.
const SERVICE: &str = r#"cat > /usr/local/bin/service <<'END'
#!/usr/bin/perl
$SIG{HUP} = sub { $signalled = 1 };
sub load { select undef, undef, undef, 0.2; open my $file, $ARGV[0]; <$file> =~ /good/ or die "$ARGV[0]:1: invalid word\n" }
load;
while (1) { select undef, undef, undef, 0.05; if ($signalled) { $signalled = 0; load } }
END
chmod +x /usr/local/bin/service; mkdir /etc/ends /etc/restarts; echo good | tee /etc/ends/conf > /etc/restarts/conf
"#;

/// `systemctl` has reported success by then, and `verify` alone would, too.
#[test]
#[ignore = "release tier"]
fn service_that_ends_after_its_reload_fails() {
    let service = |name: &str| {
        format!(
            "[[service]]\nname = \"{name}\"\ninstall = [{{ from = \"{name}\", to = \"/etc/{name}\" }}]\n\
             reload = [\"systemctl\", \"reload\", \"{name}\"]\nverify = [\"true\"]\ntimeout = \"3s\"\ndebounce = \"0s\"\n"
        )
    };
    let text = |name: &str| format!("ExecStart=/usr/local/bin/service /etc/{name}/conf\nExecReload=kill -HUP $MAINPID");
    let restarts = text("restarts") + "\nRestart=always\nRestartSec=50ms\n[Unit]\nStartLimitIntervalSec=0";
    let prepare = units(&[("ends", &text("ends")), ("restarts", &restarts)]);
    let prepare = format!("{SERVICE}{prepare}systemctl start ends restarts");
    let machine = Machine::boot(&(service("ends") + &service("restarts")), &prepare);
    for (name, why) in [
        ("ends", "ends has failed after its reload; `journalctl -u ends` may say why"),
        ("restarts", "restarts was started again after its reload"),
    ] {
        let file = format!("{name}/conf");
        machine.commit(&file, "good", ReportState::Healthy);
        let report = machine.commit(&file, "bad", ReportState::Failed);
        let logged = format!("; its log says: /etc/{file}:1: invalid word");
        let expected = format!("verify of {name} failed: {why}; rolled back to the previous revision");
        assert_eq!(report.detail.replace(&logged, ""), expected, "{report:#?}");
        // The agent reads the log of a unit that is down. One that restarts may be up at that moment.
        assert!(name == "restarts" || report.detail.contains(&logged), "{report:#?}");
        assert_eq!(machine.run(&format!("cat /etc/{file}; systemctl is-active {name}")), "good\nactive\n");
        machine.commit(&file, "good again", ReportState::Healthy);
    }
}

/// Units by how they end: the first five by a failed stop.
const ENDS: [(&str, &str); 9] = [
    ("hangs", "ExecStart=sh -c 'trap \"\" TERM; while :; do sleep 0.05; done'\nTimeoutStopSec=200ms"),
    ("complains", "ExecStart=sleep infinity\nExecStop=false"),
    ("java", "ExecStart=sh -c 'trap \"exit 143\" TERM; while :; do sleep 0.05; done'"),
    ("dumps", "ExecStart=sh -c 'trap \"kill -KILL $$$$\" TERM; while :; do sleep 0.05; done'"),
    ("remains", "Type=oneshot\nRemainAfterExit=yes\nExecStart=true\nExecStop=false"),
    ("killed", "ExecStart=sleep infinity"),
    ("exits", "ExecStart=sh -c 'trap \"exit 3\" USR1; while :; do sleep 0.05; done'"),
    ("limited", "ExecStart=sleep infinity"),
    ("frozen", "ExecStart=sleep infinity"),
];

#[test]
#[ignore = "system tier"]
fn services_stopped_on_purpose_stay_stopped() {
    let names = ENDS.map(|(name, _)| name);
    let agent_toml = format!(
        r#"
[[service]]
name = "web"
paths = ["default/web/**"]
reload = ["systemctl", "reload", "sleeper"]
verify = ["systemctl", "is-active", "sleeper"]
settle = "0s"
debounce = "0s"

[[service]]
name = "judge"
paths = ["default/web/**"]
verify = ["test", "!", "-e", "/run/broken"]
settle = "0s"
debounce = "0s"

[[service]]
name = "all"
paths = ["default/all/**"]
reload = ["systemctl", "restart", "{}"]
settle = "0s"
debounce = "0s"
"#,
        names.join("\", \"")
    );
    let sleeper = ("sleeper", "ExecStart=sleep infinity\nExecReload=sh -c 'echo >> /run/reloads'");
    let prepare = format!("touch /run/reloads\n{}", units(&[&[sleeper][..], &ENDS].concat()));
    let machine = Machine::boot(&agent_toml, &prepare);
    let mut content = 0;
    let mut update = |state| {
        content += 1;
        machine.commit("web/conf", &content.to_string(), state)
    };
    let count = || machine.run("wc -l < /run/reloads").trim().parse::<u32>().unwrap();

    // Started at the first installation, reloaded from then on.
    assert_eq!(update(ReportState::Healthy).detail, "");
    machine.wait_for("sleeper", "active");
    assert_eq!(count(), 0);
    update(ReportState::Healthy);
    assert_eq!(count(), 1);

    // A rollback leaves it alone like the update did.
    machine.run("systemctl stop sleeper; touch /run/broken");
    let report = update(ReportState::Failed);
    assert!(report.detail.contains("verify of judge failed"), "{report:#?}");
    machine.wait_for("sleeper", "inactive");
    machine.run("rm /run/broken");

    // Left alone in every state that an operator has chosen, also by a restarted agent.
    for (command, why) in [("stop", "stopped"), ("disable", "disabled"), ("mask", "masked")] {
        machine.run(&format!("systemctl stop sleeper; systemctl {command} sleeper"));
        let report = update(ReportState::Healthy);
        assert_eq!(report.detail, format!("sleeper is {why} and stays so"), "{report:#?}");
        let (waited, status) = (machine.run("cat /run/output"), machine.run("eccfg status --node n1"));
        assert!(waited.contains(&format!("warning: n1: web is failing: the unit sleeper is {why}")), "{waited}");
        assert!(
            waited.contains("skipped reload and verify") && status.contains("web reload: skipped"),
            "{waited}{status}"
        );
        machine.wait_for("sleeper", "inactive");
        machine.run("systemctl kill --kill-who=main --signal=KILL eccfg-agent; systemctl restart eccfg-agent");
    }

    // Started again after it has failed.
    machine.run("systemctl unmask sleeper; systemctl enable --now sleeper; systemctl kill --kill-who=main --signal=KILL sleeper");
    machine.wait_for("sleeper", "failed");
    assert_eq!(update(ReportState::Healthy).detail, "");
    machine.wait_for("sleeper", "active");

    failed_stops_are_told_from_failures(&machine, &names);
}

/// systemd counts both as failed, and only the second ones are started.
fn failed_stops_are_told_from_failures(machine: &Machine, names: &[&str]) {
    machine.commit("all/conf", "1", ReportState::Healthy);
    names.iter().for_each(|name| machine.wait_for(name, "active"));
    let (stopped, failed) = names.split_at(5);
    machine.run(&format!("systemctl stop {}", stopped.join(" ")));
    stopped.iter().for_each(|name| machine.wait_for(name, "failed"));
    // A limit or a watchdog ends the process like an operator does. Both begin with the next start.
    machine.run(
        "limit() {\n  mkdir -p /run/systemd/system/$1.service.d\n  \
         printf '[Service]\\n%s\\n' $2 > /run/systemd/system/$1.service.d/limit.conf\n}\n\
         limit limited RuntimeMaxSec=200ms; limit frozen WatchdogSec=200ms\n\
         systemctl daemon-reload; systemctl restart limited frozen\n\
         systemctl kill --kill-who=main --signal=KILL killed; systemctl kill --kill-who=main --signal=USR1 exits",
    );
    failed.iter().for_each(|name| machine.wait_for(name, "failed"));

    let report = machine.commit("all/conf", "2", ReportState::Healthy);
    let stay: Vec<String> = stopped.iter().map(|name| format!("{name} is stopped and stays so")).collect();
    assert_eq!(report.detail, stay.join(", "), "{report:#?}");
    ["killed", "exits"].iter().for_each(|name| machine.wait_for(name, "active"));
    stopped.iter().for_each(|name| machine.wait_for(name, "failed"));
}
