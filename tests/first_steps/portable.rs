//! The packages for other systems than the one that builds them: an older glibc, and another processor.

use std::process::Command;

use lab::Need::{Root, Tool};
use lab::machines::{Debian, Image, Machines};
use lab::portable::{self, debian_package};
use lab::{needs, ok};

const VERSION: &str = env!("CARGO_PKG_VERSION");

#[test]
#[ignore = "release tier, alone"]
fn packages_need_only_glibc_2_28() {
    needs(&[Tool("rpm")]);
    let dir = portable::all();
    let checked = ok(Command::new("sha256sum").args(["--check", "SHA256SUMS"]).current_dir(&dir));
    assert_eq!(checked.lines().count(), 6, "{checked}");

    for (debian_name, name) in [("amd64", "x86_64"), ("arm64", "aarch64")] {
        let deb = debian_package(&dir, debian_name);
        let fields = ok(Command::new("dpkg-deb").arg("--field").arg(deb).args(["Architecture", "Depends"]));
        let expected = format!("Architecture: {debian_name}\nDepends: libc6 (>= 2.28), ca-certificates,");
        assert!(fields.starts_with(&expected), "{fields}");

        let rpm = dir.join(format!("eccluster-{VERSION}-1.{name}.rpm"));
        let required = ok(Command::new("rpm").args(["--query", "--requires", "--package"]).arg(rpm));
        assert_eq!(newest_glibc_minor(&required), Some(28), "{required}");
    }
}

/// Reads requirements such as `libc.so.6(GLIBC_2.3.4)(64bit)`.
fn newest_glibc_minor(required: &str) -> Option<u32> {
    let versions = required.split("(GLIBC_2.").skip(1);
    versions.map(|version| version.split(['.', ')']).next().unwrap().parse().unwrap()).max()
}

#[test]
#[ignore = "release tier, alone"]
fn quickstart_works_on_debian_11() {
    let package = debian_package(&portable::all(), "amd64");
    let names = ["web1", "web2"];
    let image = Image::new(Debian::Bullseye, &["ca-certificates", "curl"]).offering(&["nginx", "nginx-light"]);
    let machines = Machines::boot_images(&names.map(|name| (name, &image)));
    for name in names {
        machines.run(name, "grep VERSION_ID=.11 /etc/os-release; mkdir /root/eccluster");
        machines.copy(name, &package, "/root/eccluster/eccluster_1.deb");
    }
    super::run(&machines, &names, &["docs/start/quickstart.md".to_owned()]);
    for (name, address) in [("web1", "10.78.0.1"), ("web2", "10.78.0.2")] {
        let page = machines.outside(&format!("curl --silent http://{address}/"));
        assert!(page.contains(&format!("This is {name}")), "{page}");
    }
}

#[test]
#[ignore = "release tier, alone"]
fn archive_installs_on_debian_11() {
    let name = format!("eccluster-{VERSION}-linux-x86_64");
    let archive = portable::all().join(format!("{name}.tar.gz"));
    let machines = Machines::boot_with(Debian::Bullseye, &["n1"], &["ca-certificates", "curl"]);
    machines.copy("n1", &archive, "/root/archive.tar.gz");
    machines.run("n1", &format!("tar -xf archive.tar.gz; {name}/eccluster install"));
    machines.run("n1", "ecconfigd init --data /var/lib/eccluster/ecconfigd --node n1 --listen 127.0.0.1:2027");
    machines.wait("n1", "eccfg node list | grep 'agent healthy'");
}

#[test]
#[ignore = "release tier, alone"]
fn template_is_rendered_on_arm64_kernel() {
    needs(&[Root, Tool("cpio")]);
    let package = debian_package(&portable::all(), "arm64");
    let console = ok(Command::new(tiers::checkout().join("tests/arm64/boot")).arg(package));
    assert!(console.contains("kernel: aarch64"), "{console}");
    assert!(console.contains("installed: This is arm1, and 6 * 7 is 42."), "{console}");
    assert!(!console.contains("panicked at"), "{console}");
}
