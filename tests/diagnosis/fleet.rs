//! A cluster with a webhook, in a network of its own. A node's address is on the loopback interface, and its files
//! are in a directory of its name.

use std::collections::BTreeMap;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use lab::receiver::Receiver;
use lab::{Program, eventually, ok};
use nix::sched::{CloneFlags, unshare};
use nix::sys::signal::Signal;
use serde_json::Value;

/// What the agent of `web` manages. Files in the node's directory make its commands fail.
const SERVICE: &str = r#"[[service]]
name = "app"
install = [{ from = "app", to = "@/app" }]
check = ["@/check"]
reload = ["true"]
verify = ["test", "!", "-e", "@/unverified"]
health = ["test", "!", "-e", "@/dead"]
health_interval = "1s"
settle = "0s"
"#;

pub struct Fleet {
    /// By node and unit. Before `dir`, so that they end first.
    programs: BTreeMap<(String, String), Program>,
    /// By node and unit: where a daemon listens whose usual port another node has.
    pub listen: BTreeMap<(String, String), String>,
    pub receiver: Receiver,
    events: Vec<Value>,
    _runtime: tokio::runtime::Runtime,
    pub dir: tempfile::TempDir,
}

/// Like [`eventually`], for conditions that start programs.
#[track_caller]
pub fn wait<T>(what: &str, mut condition: impl FnMut() -> Option<T>) -> T {
    eventually(what, || {
        let value = condition();
        if value.is_none() {
            std::thread::sleep(Duration::from_millis(400));
        }
        value
    })
}

impl Fleet {
    /// Starts the servers `n1`, `n2`, … and the agent of `web`. The operator's working copy is `me`.
    pub fn start(servers: usize) -> Self {
        lab::needs(&[lab::Need::Tool("curl"), lab::Need::Tool("nft")]);
        // What a test mounts ends with its process.
        unshare(CloneFlags::CLONE_NEWNS).unwrap();
        ok(Command::new("mount").args(["--make-rprivate", "/"]));
        let (dir, runtime) = (tempfile::tempdir().unwrap(), tokio::runtime::Runtime::new().unwrap());
        let receiver = runtime.block_on(Receiver::start(dir.path(), &["HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n"]));
        let mut fleet = Self {
            programs: BTreeMap::new(),
            listen: BTreeMap::new(),
            receiver,
            events: Vec::new(),
            _runtime: runtime,
            dir,
        };
        fleet.sh("echo whsec_aHVzaCBodXNo > secret");
        (1..=servers).for_each(|number| fleet.add_server(number));
        fleet.sh("eccfg bootstrap --clustername default --wc me");
        fleet.enroll("web");
        let home = fleet.path("web").display().to_string();
        fs::write(fleet.path("web/etc/agent.toml"), SERVICE.replace('@', &home)).unwrap();
        fleet.sh(r#"printf '#!/bin/sh\n! grep -r wrong %s\n' "$PWD/web/app" > web/check; chmod +x web/check"#);
        fleet.commit("default/app/conf", "first");
        // A disk of its own, which tests can fill.
        fleet.sh("mkdir web/eccfg-agent; mount -t tmpfs -o size=16m state web/eccfg-agent");
        fleet.restart("web", "eccfg-agent");
        wait("the first update", || fleet.path("web/app/conf").exists().then_some(()));
        fleet
    }

    fn add_server(&mut self, number: usize) {
        let node = format!("n{number}");
        let verb =
            if number == 1 { "init" } else { "join --server $ECCFG_SERVER --token $(eccfg node token --as-server)" };
        let options = format!("--data {node}/ecconfigd --node {node} --listen 127.0.0.{number}:2027");
        self.sh(&format!("mkdir -p {node}/etc; ECCLUSTER_CONFIG=$PWD/{node}/etc $E ecconfigd {verb} {options}"));
        let initial = fs::read_to_string(self.path(&format!("{node}/ecconfigd/ecconfigd.toml"))).unwrap();
        let (ca, url, secret) = (&self.receiver.ca, self.receiver.url(), self.path("secret"));
        let settings = format!(
            "{initial}\n[outbound]\nhosts = ['localhost']\nnetworks = ['127.0.0.0/8', '::1/128']\nca = {ca:?}\n\
             [webhook]\nurl = {url:?}\nsecret_file = {secret:?}\n"
        );
        fs::write(self.path(&format!("{node}/settings")), settings).unwrap();
        self.sh(&format!("cp {node}/settings {node}/ecconfigd/ecconfigd.toml"));
        self.restart(&node, "ecconfigd");
        let is_ready = format!("curl -sf --cacert $ECCFG_CA https://127.0.0.{number}:2027/readyz");
        wait("the server is ready", || self.shell(&is_ready).output().unwrap().status.success().then_some(()));
    }

    pub fn enroll(&self, node: &str) {
        let options = format!("--node {node} --token $token --server $ECCFG_SERVER --identity {node}/etc/identity");
        self.sh(&format!(
            "token=$(eccfg node token); mkdir -p {node}/etc; ECCLUSTER_CONFIG=$PWD/{node}/etc $E eccfg node enroll {options}"
        ));
    }

    /// Gives `web` an address, a log and a series, and starts the daemons there.
    pub fn start_daemons(&mut self) {
        self.sh("ip link add eth0 type veth peer name eth1; ip addr add 192.0.2.1/24 dev eth0
            ip link set eth0 up; ip link set eth1 up; touch mail.log");
        let servers = self.programs.keys().filter(|(_, unit)| unit == "ecconfigd");
        let servers: String = servers.map(|(node, _)| format!("[node.{node}]\nduravip = false\n")).collect();
        self.commit("global/cluster.toml", &format!("{servers}[node.web]\naddress = '192.0.2.1'"));
        let down = self.path("smtp-down");
        let addresses = format!(
            "[topology.'192.0.2.0/24']\ninterface = 'eth0'\n[vip.'192.0.2.100']\nchecks = ['smtp']\n\
             [check.smtp]\nexec = ['test', '!', '-e', {down:?}]\ntimeout = '20s'"
        );
        self.commit("default/duravip.toml", &format!("dead_after = '3s'\nmature = '1s'\n{addresses}"));
        self.commit("web/logd.toml", &self.logs());
        self.commit("web/cidr.toml", SERIES);
        self.sh("eccfg wait");
        ["duravip", "logd", "cidr"].iter().for_each(|daemon| self.restart("web", daemon));
    }

    /// `logd.toml` while all is well.
    pub fn logs(&self) -> String {
        format!("[log.mail]\ninput = 'file:{}'\nsubscribers = ['cidr']\n", self.path("mail.log").display())
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// A script in the fleet's directory, in which `eccfg` is the administrator's.
    pub fn shell(&self, script: &str) -> Command {
        let mut shell = Command::new("sh");
        lab::clean(&mut shell, self.dir.path());
        shell.env("E", lab::binary()).env("ECCLUSTER_RUN", self.path("web/run"));
        shell.env("ECCFG_SERVER", "https://127.0.0.1:2027").env("ECCFG_CA", self.path("n1/ecconfigd/ca.pem"));
        let password = fs::read_to_string(self.path("n1/ecconfigd/admin-password")).unwrap_or_default();
        shell.env("ECCFG_USERNAME", "admin").env("ECCFG_PASSWORD", password.trim());
        shell.current_dir(&self.dir).args(["-ec", &format!("eccfg() {{ $E eccfg \"$@\"; }}\n{script}")]);
        shell
    }

    #[track_caller]
    pub fn sh(&self, script: &str) -> String {
        ok(&mut self.shell(script))
    }

    pub fn commit(&self, path: &str, text: &str) {
        self.commit_with(path, text, "");
    }

    pub fn commit_with(&self, path: &str, text: &str, options: &str) {
        let script = format!(
            r#"ECCLUSTER_RUN=$PWD/run; eccfg --wc me pull; cd me; mkdir -p $(dirname {path}); printf '%s\n' "$TEXT" > {path}
            eccfg commit --add-all -m change {options}"#
        );
        ok(self.shell(&script).env("TEXT", text));
    }

    /// Replaces the further settings of a server, and reloads it.
    pub fn configure(&self, node: &str, further: &str) {
        let settings = fs::read_to_string(self.path(&format!("{node}/settings"))).unwrap();
        fs::write(self.path(&format!("{node}/ecconfigd/ecconfigd.toml")), settings + further).unwrap();
        self.signal(node, "ecconfigd", Signal::SIGHUP);
    }

    pub fn restart(&mut self, node: &str, unit: &str) {
        self.restart_with(node, unit, &[]);
    }

    pub fn restart_with(&mut self, node: &str, unit: &str, environment: &[(&str, &str)]) {
        self.kill(node, unit);
        let home = self.path(node);
        let mut command = lab::eccluster(&home);
        command.env("ECCLUSTER_MOUNTS_BELOW", self.dir.path());
        match unit {
            "ecconfigd" => command.args([unit, "run"]),
            "eccfg-agent" => command.args(["eccfg", "agent", "--wc"]).arg(home.join("conf")),
            _ => command.args([unit, "run", "--conf"]).arg(home.join("conf")),
        };
        if unit != "ecconfigd" {
            command.arg("--identity").arg(home.join("etc/identity"));
        }
        if unit == "cidr" {
            command.arg("--logs").arg(home.join("logd/journal"));
        }
        if let Some(address) = self.listen.get(&(node.into(), unit.into())) {
            command.args(["--listen", address]);
        }
        let log = fs::File::options().create(true).append(true).open(home.join(format!("{unit}.log"))).unwrap();
        command.arg("--data").arg(home.join(unit)).envs(environment.iter().copied()).stderr(log);
        self.programs.insert((node.into(), unit.into()), Program::start(&mut command));
    }

    pub fn kill(&mut self, node: &str, unit: &str) {
        self.programs.remove(&(node.into(), unit.into()));
    }

    /// Starts a program again if it has ended, as systemd does.
    pub fn supervise(&mut self, node: &str, unit: &str) {
        if self.programs.get_mut(&(node.into(), unit.into())).is_none_or(Program::has_ended) {
            self.restart(node, unit);
        }
    }

    pub fn signal(&self, node: &str, unit: &str, signal: Signal) {
        lab::signal(self.programs[&(node.into(), unit.into())].pid(), signal);
    }

    /// The answer of `n1` to the administrator.
    pub fn get(&self, path: &str) -> String {
        let options = "-s --cacert $ECCFG_CA -u admin:$ECCFG_PASSWORD -H accept:application/json";
        self.sh(&format!("curl {options} $ECCFG_SERVER{path} || true"))
    }

    /// The lines of `eccfg doctor` that have a code.
    pub fn doctor(&self) -> Vec<Value> {
        let lines = wait("an examination", || {
            Some(self.sh("eccfg doctor --json || true")).filter(|lines| lines.contains(r#""kind":"end""#))
        });
        let lines = lines.lines().map(|line| serde_json::from_str::<Value>(line).unwrap());
        lines.filter(|line| line["code"].is_string()).collect()
    }

    /// All that the webhook has got.
    pub fn events(&mut self) -> &[Value] {
        while let Some(request) = self.receiver.try_next() {
            self.events.push(serde_json::from_str(&request.body).unwrap());
        }
        &self.events
    }
}

/// `cidr.toml` while all is well.
pub const SERIES: &str = "[series.refused]\nlog = 'mail'\npattern = 'from (?P<ip>\\S+)'\nalarm.count = 10000\n";

impl Drop for Fleet {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let state = self.shell("timeout 20 $E eccfg doctor || true; tail -n 8 */*.log").output().unwrap();
            eprintln!("{}", String::from_utf8_lossy(&state.stdout));
        }
        self.programs.clear();
        drop(self.shell("umount -l web/eccfg-agent").output());
    }
}
