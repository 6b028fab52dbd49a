//! The facts about the distribution, the names, the hardware and the packages.

use std::collections::BTreeSet;
use std::process::{Command, Stdio};

use agent_machine::systemctl;
use config_plan::templates::facts::{is_path, is_word};
use serde_json::{Value, json};

use super::{Facts, facts_of, read};

/// `ID` of os-release, and Ansible's names of the distribution, its family and its package manager.
const DISTRIBUTIONS: [[&str; 4]; 13] = [
    ["debian", "Debian", "Debian", "apt"],
    ["ubuntu", "Ubuntu", "Debian", "apt"],
    ["rhel", "RedHat", "RedHat", "dnf"],
    ["centos", "CentOS", "RedHat", "dnf"],
    ["fedora", "Fedora", "RedHat", "dnf"],
    ["rocky", "Rocky", "RedHat", "dnf"],
    ["almalinux", "AlmaLinux", "RedHat", "dnf"],
    ["ol", "OracleLinux", "RedHat", "dnf"],
    ["amzn", "Amazon", "RedHat", "dnf"],
    ["sles", "SLES", "Suse", "zypper"],
    ["suse", "Suse", "Suse", "zypper"],
    ["arch", "Archlinux", "Archlinux", "pacman"],
    ["alpine", "Alpine", "Alpine", "apk"],
];

/// `services` are names of services and of their directories.
pub(super) fn gather(services: impl Iterator<Item = String>) -> Facts {
    let parts = [names(), distribution(), hardware(), software(services)];
    parts.into_iter().flat_map(facts_of).collect()
}

/// What a program prints, also if it fails. Empty if the machine does not have it.
fn output(command: &mut Command) -> String {
    let output = command.stdin(Stdio::null()).output();
    output.map(|output| String::from_utf8_lossy(&output.stdout).trim().to_owned()).unwrap_or_default()
}

/// The values of a key in lines such as `KEY="value"` or `key : value`.
fn values<'t>(text: &'t str, key: &'t str) -> impl Iterator<Item = &'t str> {
    let pairs = text.lines().filter_map(|line| line.split_once(['=', ':']));
    pairs.filter(move |(name, _)| name.trim() == key).map(|(_, value)| value.trim().trim_matches(['"', '\'']))
}

fn word(text: &str) -> String {
    text.replace(|c: char| !is_word(&c.to_string()), "_")
}

fn names() -> Value {
    let Ok(system) = nix::sys::utsname::uname() else { return json!({}) };
    let [name, kernel, machine] =
        [system.nodename(), system.release(), system.machine()].map(|text| word(&text.to_string_lossy()));
    let fqdn =
        Some(word(&output(Command::new("hostname").arg("-f")))).filter(|full| !full.is_empty()).unwrap_or(name.clone());
    json!({
        "hostname": name.split('.').next(),
        "nodename": name,
        "fqdn": fqdn,
        "domain": fqdn.split_once('.').map_or("", |(_, domain)| domain),
        "system": "Linux",
        "kernel": kernel,
        "machine": machine,
        "architecture": if machine.ends_with("86") { "i386" } else { machine.as_str() },
    })
}

fn distribution() -> Value {
    let (release, debian) = (read("/etc/os-release") + &read("/usr/lib/os-release"), read("/etc/debian_version"));
    let get = |key| values(&release, key).next().unwrap_or_default();
    let known = |id: &str| DISTRIBUTIONS.iter().find(|row| row[0] == id);
    let like = known(get("ID")).or_else(|| get("ID_LIKE").split(' ').find_map(known));
    let words = |text: &str| text.split(' ').map(word).collect::<Vec<_>>().join(" ");
    let name = words(known(get("ID")).map_or(get("NAME"), |row| row[1]));
    // Debian has its minor version only in a file of its own.
    let version = word(if get("ID") == "debian" && debian.contains('.') { debian.trim() } else { get("VERSION_ID") });
    let codename = values(&release, "VERSION_CODENAME").next().or(get("VERSION").split(['(', ')']).nth(1));
    json!({
        "distribution": name,
        "distribution_version": version,
        "distribution_major_version": version.split('.').next(),
        "distribution_release": words(codename.unwrap_or("NA")),
        "os_family": like.map_or(name.as_str(), |row| row[2]),
        "pkg_mgr": like.map_or("unknown", |row| row[3]),
    })
}

fn hardware() -> Value {
    let (processors, memory) = (read("/proc/cpuinfo"), read("/proc/meminfo"));
    let number = |text: &str, key: &str| values(text, key).next()?.split(' ').next()?.parse::<usize>().ok();
    let threads = values(&processors, "processor").count();
    let sockets = values(&processors, "physical id").collect::<BTreeSet<_>>().len();
    let cores = number(&processors, "cpu cores").unwrap_or(1).max(1);
    json!({
        "processor_count": if sockets == 0 { threads } else { sockets },
        "processor_cores": cores,
        "processor_threads_per_core": number(&processors, "siblings").map_or(1, |siblings| siblings / cores),
        "processor_vcpus": threads,
        "processor_nproc": output(&mut Command::new("nproc")).parse::<usize>().unwrap_or(threads),
        "memtotal_mb": number(&memory, "MemTotal").map(|kib| kib / 1024),
        "mounts": read("/proc/1/mounts").lines().filter_map(mount).collect::<Vec<_>>(),
        "swaptotal_mb": number(&memory, "SwapTotal").map(|kib| kib / 1024),
    })
}

/// A line of the table of mounts, if it is about a disk or a share that stays.
fn mount(line: &str) -> Option<Value> {
    const TRANSIENT: [&str; 6] =
        ["/run/", "/tmp/", "/snap/", "/var/lib/docker/", "/var/lib/containers/", "/var/lib/kubelet/"];
    let [device, mount, fstype, options, ..] = line.split(' ').collect::<Vec<_>>()[..] else { return None };
    let stays =
        (device.starts_with('/') || device.contains(":/")) && !TRANSIENT.iter().any(|start| mount.starts_with(start));
    let options = Some(options).filter(|options| is_path(options));
    (stays && is_path(device) && is_path(mount))
        .then(|| json!({ "mount": mount, "device": device, "fstype": word(fstype), "options": options }))
}

/// The packages that a service may have, beside the one of its own name.
fn packages_of(service: &str) -> &'static [&'static str] {
    match service {
        "apache" => &["apache2", "httpd"],
        "bind" | "named" => &["bind9", "bind"],
        "dovecot" => &["dovecot-core"],
        "exim" | "exim4" => &["exim4-base", "exim"],
        "openssh" | "ssh" | "sshd" => &["openssh-server"],
        _ => &[],
    }
}

fn software(services: impl Iterator<Item = String>) -> Value {
    let mut names = BTreeSet::from(["systemd".to_owned()]);
    for service in services.filter(|name| is_word(name) && name.starts_with(char::is_alphanumeric)) {
        names.extend(packages_of(&service).iter().map(|name| (*name).to_owned()).chain([service]));
    }
    let debian = output(
        Command::new("dpkg-query").args(["-W", "-f", "${db:Status-Status} ${Package} ${Version}\n"]).args(&names),
    );
    let others = output(Command::new("rpm").args(["-q", "--qf", "installed %{NAME} %{VERSION}\n"]).args(&names));
    let installed =
        debian.lines().chain(others.lines()).filter_map(|line| line.strip_prefix("installed ")?.split_once(' '));
    let packages: Facts = installed
        .map(|(name, version)| (word(name), json!([{ "name": word(name), "version": word(version) }])))
        .collect();
    let managers = [("/run/systemd/system", "systemd"), ("/sbin/openrc", "openrc"), ("/etc/init.d", "sysvinit")];
    json!({
        "service_mgr": managers.into_iter().find(|(path, _)| std::path::Path::new(path).exists()).map_or("service", |(_, name)| name),
        "systemd": systemctl::version().map(|version| json!({ "version": version })),
        "packages": packages,
    })
}
