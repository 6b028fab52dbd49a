//! Machines that live from a package: crashes, reboots, removal, and an upgrade from the previous release under load.
//!
//! `EC_PACKAGE` can name a package of `packaging/build`.

use std::fs::{File, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use lab::machines::{Machines, PACKAGES};
use lab::{binary, eventually, released};

use super::manual::Block;

/// Documents for all daemons: a log that a program writes, the machine's journal, counts and an address.
const DOCUMENTS: &str = r#"
cat > default/logd.toml <<'END'
[log.counted]
input = "unix:/run/eccluster/log/counted"
[log.journal]
input = "journald"
[managers.n1]
logfile = "/var/log/eccluster/%{l}"
END
printf '[series.spam]\n' > default/cidr.toml
mkdir default/motd; echo Welcome > default/motd/text
cat > default/services.toml <<'END'
[service.motd]
install = [{ from = "motd", to = "/etc/motd.d" }]
reload = ["sh", "-c", "echo reloaded >> /root/reloads"]
END
printf '[topology."10.78.0.0/24"]\ninterface = "eth0"\n[vip."10.78.0.100"]\n' > default/duravip.toml
"#;

/// A program that writes numbered lines to a log, and one that commits numbers, until `/root/stop` exists.
const LOAD: &str = r#"
cat > /root/lines <<'END'
i=0
{
  while [ ! -e /root/stop ]; do i=$((i + 1)); echo "line $i"; sleep 0.02; done
  echo $i > /root/sent
} | logd send counted
END
cat > /root/commits <<'END'
i=0
while [ ! -e /root/stop ]; do
  i=$((i + 1))
  # If the servers have paused just after a commit, the working copy lacks it.
  until eccfg --wc /root/conf pull; do sleep 0.2; done
  echo $i > /root/conf/default/number
  until eccfg --wc /root/conf commit --add-all -m "number $i"; do sleep 0.2; done
  echo "number $i" >> /root/committed
done
END
systemd-run --quiet --unit=lines bash /root/lines
systemd-run --quiet --unit=commits --setenv=HOME=/root bash /root/commits
until test -s /root/committed; do sleep 0.1; done
"#;

/// Every commit is in the history, and every line in the manager's file, once and in its order.
const NOTHING_LOST: &str = r#"
n=$(wc -l < /root/committed)
until test $(wc -l < /root/committed) -gt $((n + 5)); do sleep 0.1; done
touch /root/stop
while systemctl is-active --quiet lines || systemctl is-active --quiet commits; do sleep 0.1; done
eccfg --wc ~/conf log --limit 1000000 > /root/log
while read -r message; do grep -q "$message\$" /root/log; done < /root/committed
seq -f 'line %.0f' $(cat /root/sent) > /root/expected
until logd cat counted | cmp - /root/expected; do sleep 0.5; done
"#;

/// The package of the program under test, or the one that `EC_PACKAGE` names.
pub fn package() -> PathBuf {
    if let Some(package) = std::env::var_os("EC_PACKAGE") {
        return package.into();
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let package = root.join("target/package/eccluster-quick.deb");
    // Tests that run at the same time use the same one.
    let lock = File::create(lab::kept_dir().join("package.lock")).unwrap();
    lock.lock().unwrap();
    let sources = [
        "packaging/build",
        "packaging/debian/control",
        "packaging/debian/postinst",
        "packaging/debian/prerm",
        "packaging/debian/postrm",
        "packaging/firewall/eccluster.xml",
        "packaging/firewall/eccluster-daemons.xml",
        "packaging/firewall/ufw",
    ];
    // Situations take samples from the installed pages.
    let pages = super::manual::all_pages().into_iter().map(|name| root.join(name));
    // Guides copy the installed examples.
    let examples = lab::ok(Command::new("find").arg(root.join("examples")));
    let pages = pages.chain(examples.lines().map(PathBuf::from));
    let mut sources = sources.map(|name| root.join(name)).into_iter().chain([binary().into()]).chain(pages);
    if !sources.all(|source| changed(&source) < changed(&package)) {
        // Machines have the program there.
        lab::ok(Command::new(root.join("packaging/build")).args(["--binary", binary(), "--quick", "/opt/eccluster"]));
    }
    package
}

/// `None`, the earliest, if the file does not exist.
fn changed(path: &Path) -> Option<SystemTime> {
    std::fs::metadata(path).and_then(|found| found.modified()).ok()
}

/// Builds a package with the program, the units and the maintainer scripts of the previous release.
fn previous_package(dir: &Path) -> PathBuf {
    let root = dir.join("root");
    let mut install = Command::new(released::program());
    lab::clean(&mut install, dir);
    lab::ok(install.args(["install", "--prefix", "/usr", "--destdir"]).arg(&root));

    std::fs::create_dir(root.join("DEBIAN")).unwrap();
    for name in ["postinst", "prerm", "postrm"] {
        let source = format!("{}:packaging/debian/{name}", released::COMMIT);
        let script = lab::ok(Command::new("git").args(["show", &source]).current_dir(tiers::checkout()));
        let path = root.join("DEBIAN").join(name);
        std::fs::write(&path, script).unwrap();
        std::fs::set_permissions(&path, Permissions::from_mode(0o755)).unwrap();
    }
    // Lower than this build's version, which equals the release's until the next release.
    let control = "Package: eccluster\nVersion: 0.0.1\nArchitecture: all\nMaintainer: x\nDescription: x\n";
    std::fs::write(root.join("DEBIAN/control"), control).unwrap();
    let package = dir.join("previous.deb");
    lab::ok(Command::new("dpkg-deb").args(["--root-owner-group", "-Znone", "--build"]).arg(&root).arg(&package));
    package
}

fn install(machines: &Machines, names: &[&str], package: &Path) {
    for name in names {
        machines.copy(name, package, "/root/eccluster.deb");
        machines.run(name, "apt-get install -y ./eccluster.deb 2>&1");
    }
}

/// The machines that are nodes after the manual.
pub const NODES: [&str; 3] = ["n1", "n2", "web1"];

/// What has to work after each event: all nodes follow, the address answers, and every daemon serves.
fn wait_until_whole(machines: &Machines) {
    machines.wait("n1", "test $(eccfg node list | grep -c 'agent healthy') = 3");
    for name in NODES {
        machines.wait(name, "duravip show | grep -q safe; logd logs; cidr status");
    }
    eventually("the address answers", || answers(machines).then_some(()));
}

/// Whether clients reach the virtual address.
fn answers(machines: &Machines) -> bool {
    machines.outside("ping -c 1 -W 1 10.78.0.100").contains(" 0% packet loss")
}

/// Continues after the manual: all daemons run on all nodes, and `n1` prefers the virtual address.
pub fn live_through_crashes_reboots_and_removal(machines: &mut Machines) {
    wait_until_whole(machines);

    // Users who are not root.
    machines.run("web1", "echo by nobody | runuser -u nobody -- logd send mainlog");
    machines.run("web1", "echo nobody 10.79.18.1 3 | runuser -u nobody -- cidr add -");
    machines.wait("web1", "test \"$(runuser -u nobody -- cidr count 10.79.18.1 in nobody last 30m)\" = 3");
    machines.wait("n1", "logd cat mainlog | grep 'by nobody'");

    // With another `KillMode`, systemd would end the guard together with the daemon, and the address would stay.
    machines.wait("n1", "ip -o addr show to 10.78.0.100 | grep eth0");
    machines.run("n1", &unit_settings("duravip", "Restart=no"));
    machines.run("n1", "systemctl kill --kill-who=main --signal=KILL duravip");
    machines.wait("n1", "! ip -o addr show to 10.78.0.100 | grep eth0");
    machines.run("n1", "rm -r /run/systemd/system/*.service.d; systemctl daemon-reload; systemctl start duravip");

    // Daemons that hang are restarted.
    let units = ["eccfg-agent", "logd", "cidr", "duravip"];
    machines.run("web1", &units.map(|unit| unit_settings(unit, "WatchdogSec=2s")).concat());
    let units = units.join(" ");
    machines.run(
        "web1",
        &format!(
            "systemctl restart {units}; systemctl kill --kill-whom=main --signal=STOP {units}\n\
             while systemctl show --property=NRestarts {units} | grep =0; do sleep 0.1; done\n\
             rm -r /run/systemd/system/*.service.d; systemctl daemon-reload"
        ),
    );
    wait_until_whole(machines);

    for names in [&["n2"][..], &NODES] {
        machines.reboot(names);
        wait_until_whole(machines);
    }

    machines.run("n2", "apt remove -y eccluster < /dev/null; test -e /var/lib/eccluster/ecconfigd/ca.pem");
    machines.wait("n2", "! pgrep 'ecconfigd|eccfg|logd|cidr|duravip'");
    machines.run("n2", "apt-get install -y ./eccluster/eccluster_1.deb 2>&1");
    wait_until_whole(machines);
    machines.run("web1", "mkdir -p /run/eccluster-recipes; apt purge -y eccluster < /dev/null");
    machines.wait("web1", "! pgrep 'eccfg|logd|cidr|duravip'");
    machines.run(
        "web1",
        "! ls -d /var/lib/eccluster /etc/eccluster /var/log/eccluster /run/eccluster /run/eccluster-recipes | grep .",
    );
}

/// A script that changes a unit until the next boot.
fn unit_settings(unit: &str, settings: &str) -> String {
    format!(
        "mkdir -p /run/systemd/system/{unit}.service.d\n\
         printf '[Service]\\n{settings}\\n' > /run/systemd/system/{unit}.service.d/test.conf\n\
         systemctl daemon-reload\n"
    )
}

/// Sets up three servers with the package of the previous release. A cluster of a lower version is held there.
fn previous_cluster(version: u32) -> Machines {
    let dir = tempfile::tempdir().unwrap();
    let machines = Machines::boot(&SERVERS, PACKAGES);
    install(&machines, &SERVERS, &previous_package(dir.path()));
    let servers = "[\"https://n1.example:2027\", \"https://n2.example:2027\", \"https://n3.example:2027\"]";
    let start = format!(
        "printf 'managed = true\\nservers = {servers}\\n' > /etc/eccluster/boot.toml\nsystemctl enable --now ecconfigd eccfg-agent\n\
         curl --silent --retry 100 --retry-all-errors --retry-delay 1 --insecure --fail https://localhost:2027/readyz"
    );
    let arguments = |name: &str| {
        format!(
            "--data /var/lib/eccluster/ecconfigd --node {name} --listen 0.0.0.0:2027 --advertise {name}.example:2027"
        )
    };
    // Debug builds of that release read this variable.
    let init = format!("mkdir -p /etc/eccluster\nECCLUSTER_AS_VERSION={version} ecconfigd init {}", arguments("n1"));
    let is_held = version < released::CLUSTER_VERSION;
    if is_held {
        machines.run("n1", &unit_settings("ecconfigd", &format!("Environment=ECCLUSTER_AS_VERSION={version}")));
    }
    machines.run("n1", &format!("{init}\n{start}"));
    let login = "mkdir -p ~/.config/eccluster; cat > ~/.config/eccluster/eccfg.toml <<END\nserver = SERVERS\n\
                 ca = \"/var/lib/eccluster/ecconfigd/ca.pem\"\nusername = \"admin\"\n\
                 password_file = \"/var/lib/eccluster/ecconfigd/admin-password\"\nEND";
    machines.run("n1", &login.replace("SERVERS", servers));
    if is_held {
        machines.run("n1", "eccfg cluster version --hold; rm -r /run/systemd/system/ecconfigd.service.d");
        machines.run("n1", "systemctl daemon-reload; systemctl restart ecconfigd");
    }
    for name in ["n2", "n3"] {
        let token = machines.run("n1", "eccfg node token");
        let join = format!("--server https://n1.example:2027 --token {}", token.trim());
        machines.run(name, &format!("mkdir -p /etc/eccluster\necconfigd join {} {join}\n{start}", arguments(name)));
    }
    let nodes =
        "for n in 1 2 3; do printf '[node.n%s]\\naddress = \"10.78.0.%s\"\\n' $n $n; done > global/cluster.toml";
    let change = format!("{nodes}\n{DOCUMENTS}eccfg commit --add-all -m Daemons");
    machines.run("n1", &format!("eccfg bootstrap --clustername default --wc ~/conf; cd ~/conf\n{change}"));
    for name in SERVERS {
        machines.wait(name, "test -e /etc/eccluster/conf/default/duravip.toml");
        machines.wait(name, "test -e /root/reloads");
        machines.run(name, "systemctl enable --now logd duravip cidr");
    }
    machines.run("n1", &format!("eccfg cluster version | grep 'at version {version}'"));
    machines
}

const SERVERS: [&str; 3] = ["n1", "n2", "n3"];
/// How long the address may be silent while its owner is upgraded: an election takes less than a second.
const LONGEST_SILENCE: Duration = Duration::from_secs(5);

#[test]
#[ignore = "release tier"]
fn upgrade_guide_leads_forth_and_back() {
    let machines = previous_cluster(released::CLUSTER_VERSION);
    super::place_package(&machines, &SERVERS);
    machines.run("n1", "cp /var/lib/eccluster/ecconfigd/{ca.pem,admin-password} ~");
    let mut blocks = super::blocks_of(&super::manual::list("upgrade"));
    let restore = blocks.pop().unwrap();
    super::run_blocks(&machines, &SERVERS, blocks);

    // The page restores on n3. The reader uses the server that has the backup.
    let number = server_with_backup(&machines);
    let name = format!("n{number}");
    let address = format!("{name}.example");
    let commands = restore.commands.replace("n3", &name).replace("10.78.0.3", &address);
    super::run_blocks(&machines, &SERVERS, vec![Block { machine: name, commands }]);

    let eccfg = format!("eccfg --server https://{address}:2027 --ca ~/ca.pem --password-file ~/admin-password");
    machines.wait("n1", &format!("{eccfg} cluster version | grep 'at version {}'", released::CLUSTER_VERSION));
    machines.run("n1", &format!("{eccfg} log --repo default | grep Daemons"));

    // The old agents and daemons read the files that the new ones have left, and follow the restored server.
    let commit = format!("echo Back > text; {eccfg} put text default/motd/text -m Back --wait");
    machines.wait("n1", &format!("test $({eccfg} node list | grep -c 'agent healthy') = 3"));
    machines.run("n1", &commit);
    for name in SERVERS {
        machines.run(name, "systemctl is-active logd duravip cidr; grep Back /etc/motd.d/text");
    }
    eventually("the address answers", || answers(&machines).then_some(()));
}

/// Returns the number of the server that has saved the backup before the upgrade.
fn server_with_backup(machines: &Machines) -> usize {
    let has_backup = |name: &&str| machines.run(name, "ls /var/lib/eccluster/ecconfigd").contains("before-upgrade");
    SERVERS.iter().position(has_backup).expect("a server has saved a backup") + 1
}

#[test]
#[ignore = "release tier"]
fn upgrade_under_load_loses_nothing() {
    upgrade_under_load(&previous_cluster(released::CLUSTER_VERSION));
}

#[test]
#[ignore = "release tier"]
fn upgrade_of_held_cluster_loses_nothing() {
    upgrade_under_load(&previous_cluster(5));
}

/// Commits, log lines and the virtual address survive, and no service is reloaded.
fn upgrade_under_load(machines: &Machines) {
    let package = package();
    eventually("the address answers", || answers(machines).then_some(()));
    machines.run("n1", LOAD);

    let is_done = AtomicBool::new(false);
    let silence = std::thread::scope(|scope| {
        let client = scope.spawn(|| {
            let (mut last, mut longest) = (Instant::now(), Duration::ZERO);
            while !is_done.load(Ordering::Relaxed) {
                if answers(machines) {
                    longest = longest.max(last.elapsed());
                    last = Instant::now();
                }
            }
            longest.max(last.elapsed())
        });
        for name in SERVERS {
            install(machines, &[name], &package);
            machines.run(name, "systemctl is-active ecconfigd eccfg-agent logd duravip cidr");
            machines.run(name, "test $(systemctl is-enabled ecconfigd eccfg-agent logd duravip | grep -c enabled) = 4");
        }
        is_done.store(true, Ordering::Relaxed);
        client.join().unwrap()
    });
    assert!(silence < LONGEST_SILENCE, "the address was silent for {silence:?}");
    machines.run("n1", NOTHING_LOST);
    let reached = format!("eccfg --json cluster version | grep '\"reached\": {}'", ec_wire::version::NEWEST);
    machines.wait("n1", &reached);
    machines.wait("n1", "eccfg cluster version | grep 'All programs'; eccfg wait --repo default");
    for name in SERVERS {
        assert_eq!(machines.run(name, "cat /root/reloads"), "reloaded\n", "{name} has only installed the service");
    }
    machines.run("n1", "test $(stat -c %U /var/lib/eccluster/ecconfigd/ca-key.pem) = eccluster");
}
