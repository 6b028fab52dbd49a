//! An on-call account runs the commands of a service: by curl (`run_forms.sh`), and in a browser on booted machines
//! (`runs.sh`).

use std::process::Command;

use lab::eventually;
use lab::machines::{Machines, PACKAGES};

use super::browser::{Browser, PHONE};
use super::tour::{check_accessibility, check_width};
use crate::first_steps::manual::page;
use crate::first_steps::{place_package, run};

const NODES: [&str; 2] = ["web1", "web2"];
const CONSOLE: &str = "https://10.78.0.1:2027";

#[test]
fn forms_run_commands_and_restart_in_turn() {
    let dir = tempfile::tempdir().unwrap();
    let script = "for file in first_steps/helpers managed/site console/run_forms; do . \"$0/$file.sh\"; done";
    let mut bash = Command::new("bash");
    bash.args(["-ec", script]).arg(tiers::checkout().join("tests")).current_dir(dir.path());
    bash.env("E", lab::binary());
    lab::ok(bash.env("LISTEN", lab::reserve_port([127, 0, 0, 1]).to_string()));
}

#[test]
#[ignore = "release tier"]
fn on_call_account_runs_and_restarts_by_phone() {
    let machines = Machines::boot(&NODES, PACKAGES);
    place_package(&machines, &NODES);
    run(&machines, &NODES, &["tests/first_steps/situations/services/two-machines.md".to_owned()]);
    let functions = page("tests/console/runs.sh");
    for node in NODES {
        machines.run(node, &format!("{functions}write_unit"));
    }
    machines.run("web1", &format!("{functions}declare_shop < /dev/null"));

    machines.in_network(|| {
        let olga = OnCall { browser: Browser::start(), machines: &machines };
        olga.log_in();
        olga.greet();
        olga.restart_in_turn();
        olga.stop_restart();
        olga.meet_failed_check();
        olga.fail_to_force_a_restart();
    });
}

struct OnCall<'a> {
    browser: Browser,
    machines: &'a Machines,
}

impl OnCall<'_> {
    fn log_in(&self) {
        self.browser.show_on(PHONE);
        self.browser.open(&format!("{CONSOLE}/login?next=/commands"));
        self.browser.tab_to("User");
        self.browser.press("olga\ta long password\n");
        self.browser.wait_for("greet");
        let text = self.browser.text();
        assert!(!text.contains("close") && !text.contains("daemons"), "{text}");
        self.check();
        self.browser.open(&format!("{CONSOLE}/commands/run?service=shop&command=close"));
        self.browser.wait_for("on no node");
    }

    fn greet(&self) {
        self.open_form("greet");
        self.browser.tab_to("name");
        self.browser.press("Ada 1\n");
        self.browser.wait_for("the value of name must match");
        self.check();
        self.browser.tab_to("name");
        self.browser.press_with_control('a');
        self.browser.press("<i>Ada\n");
        self.browser.wait_for("On 2 nodes");
        self.check();
        self.browser.agree();
        self.browser.wait_for("Done: web1, web2");
        let answers = "return [...document.querySelectorAll('.answer')].map(answer => answer.textContent)";
        assert_eq!(self.browser.run(answers, &[]), serde_json::json!(["<b>Hello</b> <i>Ada"]));
        self.check();
    }

    /// The second node begins only after the first has ended, and only while the page is open.
    fn restart_in_turn(&self) {
        let before = self.begin_slow_restart();
        self.check();
        self.browser.open(&format!("{CONSOLE}/commands"));
        self.machines.run("web1", "rm /run/slow");
        eventually("the restart waits for its page", || {
            self.browser.open(&format!("{CONSOLE}/commands"));
            self.browser.text().contains("waits for its page").then_some(())
        });
        self.check();
        assert_eq!(self.restarted_since(&before), ["web1"]);
        self.browser.choose("run shop restart");
        self.browser.wait_for("Done: web1, web2");
        assert_eq!(self.restarted_since(&before), NODES);
    }

    fn stop_restart(&self) {
        let before = self.begin_slow_restart();
        self.browser.choose("Stop after this node");
        self.browser.wait_for("No further node begins");
        self.machines.run("web1", "rm /run/slow");
        self.browser.wait_for("stopped\n\nDone: web1\n\nNot begun: web2");
        assert_eq!(self.restarted_since(&before), ["web1"]);
    }

    fn meet_failed_check(&self) {
        let before = self.invocations();
        self.machines.run("web1", "echo 'no such shelf' > /run/broken");
        self.open_form("restart");
        self.browser.choose("Run");
        self.browser.agree();
        self.browser.wait_for("failed\n\nFailed: web1\n\nNot begun: web2");
        self.browser.wait_for("no such shelf");
        self.check();
        assert_eq!(self.restarted_since(&before), [] as [&str; 0]);
        self.machines.run("web1", "rm /run/broken");
    }

    fn fail_to_force_a_restart(&self) {
        self.machines.run("web2", "systemctl stop shop");
        let before = self.invocations();
        self.open_form("restart");
        self.browser.tab_to("Nodes");
        self.browser.press("web2");
        self.browser.tab_to("Also start a stopped service, and load edits by hand. This needs the permission control.");
        self.browser.press(" ");
        self.check();
        self.browser.choose("Run");
        self.browser.wait_for("may not force the restart of shop on web2");
        assert_eq!(self.restarted_since(&before), [] as [&str; 0]);
    }

    /// Begins a restart that waits on the first node. Returns the invocations before it.
    fn begin_slow_restart(&self) -> [String; 2] {
        let before = self.invocations();
        self.machines.run("web1", "touch /run/slow");
        self.open_form("restart");
        self.browser.choose("Run");
        self.browser.agree();
        self.browser.wait_for("Running: web1\n\nNot begun: web2");
        eventually("web1 has restarted", || (self.restarted_since(&before) == ["web1"]).then_some(()));
        before
    }

    fn open_form(&self, command: &str) {
        self.browser.open(&format!("{CONSOLE}/commands"));
        self.browser.choose(&format!("shop {command}"));
        self.browser.wait_for("all (2 nodes)");
    }

    /// systemd gives each start of a unit another id.
    fn invocations(&self) -> [String; 2] {
        NODES.map(|node| self.machines.run(node, "systemctl show --property InvocationID shop"))
    }

    fn restarted_since(&self, before: &[String; 2]) -> Vec<&'static str> {
        let now = self.invocations();
        (0..NODES.len()).filter(|index| before[*index] != now[*index]).map(|index| NODES[index]).collect()
    }

    fn check(&self) {
        check_width(&self.browser, PHONE);
        check_accessibility(&self.browser, PHONE);
    }
}
