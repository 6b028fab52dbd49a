//! Machines for tests: Debian with systemd as process 1, in containers on one network segment.
//!
//! A machine starts from a tree that `debootstrap` makes once and that stays below `target/`; packages are a
//! layer on it, one for each set of them. What a machine writes is in a layer of its own. All of it hangs on
//! processes: mounts, networks and containers end with the test, also when that is killed.
//!
//! Containers have the kernel of the host. A [`VirtualMachine`] has that of its distribution.

mod debian;
mod qemu;

use std::fs::File;
use std::io::{BufRead as _, BufReader, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};

use nix::sched::{CloneFlags, setns};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tempfile::TempDir;

use crate::network::on_own_thread;
use crate::process::{children_of, systemd_below};
use crate::{binary, eventually};

pub use debian::{Debian, Image};
pub use qemu::{Boot, VirtualMachine};

/// What most tests need: a service, and what the pages of the documentation use.
pub const PACKAGES: &[&str] =
    &["ca-certificates", "curl", "git", "netcat-openbsd", "nftables", "nginx-light", "openssl"];

/// Where a machine has the file of [`tiers::panic_log`].
const PANIC_LOG: &str = "/opt/eccluster-panics";

/// Machines on one network segment. Each has the addresses of its name in `/etc/hosts`, and root's HOME as
/// the current directory.
pub struct Machines {
    dir: TempDir,
    network: Child,
    /// The name and image of each machine, in the order of their addresses.
    planned: Vec<(String, Image)>,
    booted: Vec<Machine>,
    /// How many machines were started, also those that were destroyed since.
    started: usize,
}

struct Machine {
    name: String,
    container: Child,
    /// The file with what the container prints.
    console: PathBuf,
    /// The name of its control groups. Not made of a process id: a killed test leaves them behind, and ids repeat.
    group: String,
    /// The container's systemd.
    leader: u32,
}

impl Machine {
    /// Waits for a systemd other than the last one.
    fn wait_for_boot(&mut self) {
        self.leader = eventually(&format!("{} boots", self.name), || {
            assert_eq!(self.container.try_wait().unwrap(), None, "the container of {} has ended", self.name);
            systemd_below(self.container.id()).filter(|leader| *leader != self.leader)
        });
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        if let Ok(None) = self.container.try_wait() {
            // The first process of a namespace ends after all others, and then the container: the groups are empty.
            let first = children_of(self.container.id()).pop().filter(|_| self.leader != 0);
            let _ = kill(Pid::from_raw(first.unwrap_or(self.container.id()).cast_signed()), Signal::SIGKILL);
            let _ = self.container.wait();
        }
        for hierarchy in ["", "systemd/", "unified/"] {
            let group = format!("/sys/fs/cgroup/{hierarchy}{}", self.group);
            let mut remove = Command::new("find");
            let _ = remove.args([&group, "-depth", "-type", "d", "-delete"]).stderr(Stdio::null()).status();
        }
    }
}

/// Makes the bridge, in a network namespace that is also the client outside of the machines.
const NETWORK: &str = "ip link set lo up; ip link add br0 type bridge forward_delay 0; ip link set br0 up\n\
                       ip addr add 10.78.0.254/24 dev br0; echo ready; exec sleep infinity";

/// Boots a machine: `$1` is its directory, `$2` its lower layers, `$3` the process with the network, `$4` the
/// number, `$5` the control group. The other arguments are for the container.
const BOOT: &str = r#"
dir=$1 layers=$2 network=$3 number=$4 group=$5; shift 5
mount -t overlay overlay -o "lowerdir=$layers,upperdir=$dir/upper,workdir=$dir/work" "$dir/root"
# In one control group, the services of all machines would be mixed up.
for hierarchy in /sys/fs/cgroup /sys/fs/cgroup/systemd /sys/fs/cgroup/unified; do
  [ ! -e $hierarchy/cgroup.procs ] || { mkdir $hierarchy/$group; echo $$ > $hierarchy/$group/cgroup.procs; }
done
# nspawn makes and removes files here by the name of the machine, which other tests use, too.
mount --mkdir -t tmpfs none /run/systemd/nspawn
ip link set lo up
ip link add eth0 type veth peer name "p$number" netns "$network"
nsenter --target "$network" --net ip link set "p$number" master br0 up
ip addr add "10.78.0.$number/24" dev eth0; ip link set eth0 up
# In a namespace of processes, which end with their first one. The status means that the machine reboots.
exec unshare --pid --fork --kill-child --mount-proc sh -c 'while systemd-nspawn "$@"; [ $? = 133 ]; do :; done' sh \
  --directory="$dir/root" --network-namespace-path=/proc/self/ns/net "$@"
"#;

impl Machines {
    /// Boots machines with Debian 12 and these packages.
    pub fn boot(names: &[&str], packages: &[&str]) -> Machines {
        Machines::boot_with(Debian::Bookworm, names, packages)
    }

    /// The same with this release of Debian.
    pub fn boot_with(debian: Debian, names: &[&str], packages: &[&str]) -> Machines {
        let image = Image::new(debian, packages);
        Machines::boot_images(&names.iter().map(|name| (*name, &image)).collect::<Vec<_>>())
    }

    /// Boots each machine from an image of its own.
    pub fn boot_images(images: &[(&str, &Image)]) -> Machines {
        let mut network = ending_with_this_process();
        let mut network =
            network.args(["unshare", "--net", "sh", "-ec", NETWORK]).stdout(Stdio::piped()).spawn().unwrap();
        let mut ready = String::new();
        BufReader::new(network.stdout.take().unwrap()).read_line(&mut ready).unwrap();
        assert_eq!(ready, "ready\n", "the network cannot be made");
        let planned = images.iter().map(|&(name, image)| (name.to_owned(), image.clone())).collect();
        let mut machines =
            Machines { dir: tempfile::tempdir().unwrap(), network, planned, booted: Vec::new(), started: 0 };
        images.iter().for_each(|(name, _)| machines.start(name));
        machines.booted.iter_mut().for_each(Machine::wait_for_boot);
        images.iter().for_each(|(name, _)| machines.wait(name, "systemctl is-active --quiet multi-user.target"));
        machines
    }

    /// Pulls the plug of a machine, and deletes its disk.
    pub fn destroy(&mut self, name: &str) {
        // The cable first, so that the others learn nothing from closed connections.
        assert_eq!(self.outside(&format!("ip link delete p{} 2>&1", self.number(name))), "");
        self.booted.retain(|machine| machine.name != name);
        std::fs::remove_dir_all(self.dir.path().join(name)).unwrap();
    }

    /// Boots a new machine with the name, address and image of a destroyed one.
    pub fn boot_anew(&mut self, name: &str) {
        self.start(name);
        self.booted.last_mut().unwrap().wait_for_boot();
        self.wait(name, "systemctl is-active --quiet multi-user.target");
    }

    /// Where the files of a machine can be read without running anything on it.
    pub fn root(&self, machine: &str) -> PathBuf {
        format!("/proc/{}/root", self.leader(machine)).into()
    }

    /// The last part of a machine's address.
    fn number(&self, machine: &str) -> usize {
        self.planned.iter().position(|(name, _)| name == machine).expect("a machine of this name") + 1
    }

    fn hosts(&self) -> String {
        let numbered = self.planned.iter().zip(1..);
        let lines = numbered.map(|((name, _), number)| format!("10.78.0.{number} {name}.example {name}\n"));
        format!("127.0.0.1 localhost\n{}", lines.collect::<String>())
    }

    fn start(&mut self, name: &str) {
        self.started += 1;
        let number = self.number(name);
        let layers = self.planned[number - 1].1.layers.as_str();
        let dir = self.dir.path().join(name);
        for part in ["upper/etc", "work", "root"] {
            std::fs::create_dir_all(dir.join(part)).unwrap();
        }
        let write = |file: &str, text: &str| std::fs::write(dir.join("upper/etc").join(file), text).unwrap();
        write("hosts", &self.hosts());
        write("hostname", &format!("{name}\n"));
        write("machine-id", &format!("{:032x}\n", self.started));
        write("resolv.conf", "");
        let console = dir.join("console");
        let log = File::create(&console).unwrap();
        let group = format!("machine-{name}-{}{}", self.started, self.dir.path().file_name().unwrap().display());
        let mut container = ending_with_this_process();
        container.args(["unshare", "--net", "--mount", "sh", "-ec", BOOT, "sh"]).arg(&dir);
        container.args([layers, &self.network.id().to_string(), &number.to_string(), &group]);
        container.args(["--quiet", "--boot", "--register=no", "--keep-unit", "--resolv-conf=off", "--link-journal=no"]);
        container.args(["--console=pipe", "--capability=CAP_NET_ADMIN"]).arg(format!("--machine={name}"));
        container.arg(format!("--bind-ro={}:/opt/eccluster", binary()));
        if self.planned[number - 1].1.has_podman {
            prepare_for_podman(&dir, &mut container);
        }
        // The root of a container is as full as the disk of its host.
        std::fs::create_dir_all(dir.join("upper/etc/systemd/system.conf.d")).unwrap();
        write("systemd/system.conf.d/mounts.conf", "[Manager]\nDefaultEnvironment=ECCLUSTER_MOUNTS_BELOW=/srv\n");
        if let Some((variable, file)) = tiers::panic_log() {
            let settings = format!("[Manager]\nDefaultEnvironment={variable}={PANIC_LOG}\n");
            write("systemd/system.conf.d/panics.conf", &settings);
            container.arg(format!("--bind={}:{PANIC_LOG}", file.display()));
        }
        let container = container.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log).spawn().unwrap();
        self.booted.push(Machine { name: name.to_owned(), container, console, group, leader: 0 });
    }

    /// Reboots machines at the same time, and waits until they are up again.
    pub fn reboot(&mut self, names: &[&str]) {
        names.iter().for_each(|name| drop(self.shell(name, "systemctl --no-block reboot")));
        let rebooted = self.booted.iter_mut().filter(|machine| names.contains(&machine.name.as_str()));
        rebooted.for_each(Machine::wait_for_boot);
        names.iter().for_each(|name| self.wait(name, "systemctl is-active --quiet multi-user.target"));
    }

    /// Finds machines again that have rebooted by themselves.
    pub fn follow_reboots(&mut self) {
        for machine in &mut self.booted {
            machine.leader = 0;
            machine.wait_for_boot();
        }
    }

    fn leader(&self, machine: &str) -> u32 {
        self.booted.iter().find(|booted| booted.name == machine).expect("a machine of this name").leader
    }

    /// Runs a script on a machine.
    pub fn shell(&self, machine: &str, script: &str) -> Output {
        let mut shell = Command::new("nsenter");
        shell.arg(format!("--target={}", self.leader(machine))).args([
            "--all",
            "--wdns=/root",
            "env",
            "-i",
            "HOME=/root",
        ]);
        shell.args([
            "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            "LANG=C.UTF-8",
            "ECCFG_WAIT=no",
        ]);
        shell.args(tiers::panic_log().map(|(variable, _)| format!("{variable}={PANIC_LOG}")));
        shell.args(["bash", "-e"]);
        with_input(shell, script)
    }

    /// Copies a file to a machine.
    pub fn copy(&self, machine: &str, from: &Path, to: &str) {
        let mut copy = Command::new("nsenter");
        copy.arg(format!("--target={}", self.leader(machine))).args(["--mount", "sh", "-c", "cat > \"$1\"", "sh", to]);
        assert!(copy.stdin(File::open(from).unwrap()).status().unwrap().success(), "{}", from.display());
    }

    /// Runs a script on a machine, which must succeed. Returns its standard output.
    #[track_caller]
    pub fn run(&self, machine: &str, script: &str) -> String {
        let name_failure = r#"trap 'echo "line $LINENO failed: $BASH_COMMAND" >&2' ERR"#;
        let output = self.shell(machine, &format!("{name_failure}; {script}"));
        let (out, err) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
        assert!(
            output.status.success(),
            "on {machine}: {}\n{script}\n--- stdout\n{out}\n--- stderr\n{err}",
            output.status
        );
        out.into_owned()
    }

    /// Waits until a script succeeds on a machine.
    #[track_caller]
    pub fn wait(&self, machine: &str, script: &str) {
        eventually(&format!("on {machine}: {script}"), || self.shell(machine, script).status.success().then_some(()));
    }

    /// Runs a function on the network segment, but on none of the machines.
    pub fn in_network(&self, act: impl FnOnce() + Send) {
        let namespace = File::open(format!("/proc/{}/ns/net", self.network.id())).unwrap();
        on_own_thread(|| {
            setns(namespace, CloneFlags::CLONE_NEWNET).unwrap();
            act();
        });
    }

    /// The output of a script on the network segment, but on none of the machines: what clients see.
    pub fn outside(&self, script: &str) -> String {
        let mut shell = Command::new("nsenter");
        shell.arg(format!("--target={}", self.network.id())).args(["--net", "bash"]);
        String::from_utf8_lossy(&with_input(shell, script).stdout).into_owned()
    }
}

/// Lets Podman run containers within a machine, and pull from registries on the other machines.
fn prepare_for_podman(dir: &Path, container: &mut Command) {
    for (directory, settings) in [
        ("containers.conf.d", "[containers]\npids_limit = 0\ndefault_ulimits = []\n"),
        ("registries.conf.d", "[[registry]]\nprefix = \"*.example\"\ninsecure = true\n"),
    ] {
        let directory = dir.join("upper/etc/containers").join(directory);
        std::fs::create_dir_all(&directory).unwrap();
        std::fs::write(directory.join("lab.conf"), settings).unwrap();
    }
    // Podman's overlays cannot be on the machine's overlay.
    let storage = dir.join("containers");
    std::fs::create_dir(&storage).unwrap();
    container.arg(format!("--bind={}:/var/lib/containers", storage.display()));
    container.arg("--system-call-filter=add_key keyctl bpf");
    container.env("SYSTEMD_NSPAWN_UNIFIED_HIERARCHY", "1").env("SYSTEMD_NSPAWN_API_VFS_WRITABLE", "network");
}

/// Runs a command whose process and children are killed when this thread ends, however that happens.
fn ending_with_this_process() -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL"]).stdin(Stdio::null());
    command
}

fn with_input(mut shell: Command, script: &str) -> Output {
    let mut shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // A shell that ends early does not read everything.
    let _ = shell.stdin.take().unwrap().write_all(script.as_bytes());
    shell.wait_with_output().unwrap()
}

impl Drop for Machines {
    fn drop(&mut self) {
        if std::thread::panicking() {
            for Machine { name, console, .. } in &self.booted {
                eprintln!("--- console of {name}\n{}", std::fs::read_to_string(console).unwrap_or_default());
            }
            for machine in self.booted.iter().filter(|machine| machine.leader != 0) {
                let journal =
                    self.shell(&machine.name, "journalctl --no-pager --lines 300 --output short-precise").stdout;
                eprintln!("--- journal of {}\n{}", machine.name, String::from_utf8_lossy(&journal));
            }
        }
        // Before their directory is removed.
        self.booted.clear();
        let _ = self.network.kill();
        let _ = self.network.wait();
    }
}
