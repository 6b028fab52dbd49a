//! A virtual machine with a distribution's own kernel. Containers share the kernel of the host, and hide what an older
//! one lacks or a security module forbids.
//!
//! qemu emulates the processor, so no KVM is needed, and programs are ten to twenty times slower. The disk stays below
//! `target/`, and what a machine writes to it is discarded. The machine reaches no other host.

use std::fs::File;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output};
use std::time::Duration;

use tempfile::TempDir;
use tiers::Need::{self, Tool};
use tiers::needs;

use super::debian::make;
use super::{Debian, Image, ending_with_this_process, with_input};
use crate::wait::eventually_within;
use crate::{ok, reserve_port};

/// Every virtual machine has these.
const PACKAGES: [&str; 3] = ["curl", "kmod", "openssh-server"];
/// A boot with SELinux takes a minute on a free core.
const BOOT_DEADLINE: Duration = Duration::from_secs(600);

/// Writes `disk`, `vmlinuz` and root's ssh `key` to the directory `$1`, from the layers `$2`.
const DISK: &str = r#"
cd "$1"; mkdir upper work root
mount -t overlay overlay -o "lowerdir=$2,upperdir=$1/upper,workdir=$1/work" root
ssh-keygen -q -t ed25519 -N '' -f key
install -D -m 600 key.pub root/root/.ssh/authorized_keys
echo vm > root/etc/hostname
echo '127.0.0.1 localhost vm' > root/etc/hosts
printf '[Match]\nName=eth0\n[Network]\nAddress=10.0.2.15/24\n' > root/etc/systemd/network/eth0.network
systemctl --root root --quiet enable systemd-networkd
cat > root/usr/sbin/only-ssh <<'END'
#!/bin/sh -e
mount -t proc proc /proc; mount -t sysfs sysfs /sys; mount -t devtmpfs devtmpfs /dev
modprobe -a virtio_pci virtio_net
ip link set lo up; ip addr add 10.0.2.15/24 dev eth0; ip link set eth0 up
mkdir -p /run/sshd
exec /usr/sbin/sshd -D -e -o UsePAM=no
END
chmod +x root/usr/sbin/only-ssh
contexts=/etc/selinux/default/contexts/files/file_contexts
if [ -e root$contexts ]; then
  mount -t proc proc root/proc; chroot root setfiles -m -F -e /proc $contexts /; umount root/proc
fi
cp root/boot/vmlinuz-* vmlinuz
mke2fs -q -t ext4 -d root disk 3G
umount root; rm -r upper work root
"#;

/// What the kernel starts.
#[derive(Debug, Clone, Copy)]
pub enum Boot {
    /// Only sshd, which saves most of the time.
    OnlySsh,
    /// systemd with AppArmor. The image needs `udev` and `apparmor`.
    AppArmor,
    /// systemd with SELinux enforcing. The image needs `udev` and `selinux-policy-default`.
    Selinux,
}

impl Boot {
    fn kernel_arguments(self) -> &'static str {
        match self {
            Boot::OnlySsh => "init=/usr/sbin/only-ssh",
            Boot::AppArmor => "security=apparmor",
            Boot::Selinux => "security=selinux enforcing=1",
        }
    }
}

/// A running machine with the name `vm`. It ends with the test.
pub struct VirtualMachine {
    dir: TempDir,
    qemu: Child,
    key: PathBuf,
    ssh_port: u16,
}

impl VirtualMachine {
    /// Boots a release with these packages. Each of `files` appears in `/mnt` under its given name.
    pub fn boot(debian: Debian, packages: &[&str], boot: Boot, files: &[(&str, &Path)]) -> VirtualMachine {
        let program = tiers::checkout().join("target/tools/qemu/qemu-system-x86_64");
        needs(&[Need::File(program.to_str().unwrap()), Tool("mke2fs"), Tool("ssh")]);
        let image = Image::new(debian, &[&PACKAGES[..], packages].concat()).with_kernel();
        let made = image.top.join("disk");
        make(&made, DISK, &[&image.layers]);

        let dir = tempfile::tempdir().unwrap();
        let ssh_port = reserve_port(Ipv4Addr::LOCALHOST).port();
        let mut qemu = ending_with_this_process();
        qemu.arg(program).args(["-m", "2G", "-nographic", "-vga", "none", "-no-reboot"]);
        qemu.arg("-kernel").arg(made.join("vmlinuz")).arg("-append");
        let common = "root=/dev/nvme0n1 rootwait rw console=ttyS0 quiet panic=-1 mitigations=off net.ifnames=0";
        qemu.arg(format!("{common} {}", boot.kernel_arguments()));
        // Namespaces of one controller have fixed names, whereas two controllers are numbered as they answer.
        qemu.args(["-device", "nvme,serial=1"]);
        for (number, disk) in (1..).zip([made.join("disk"), disk_with(files, dir.path())]) {
            qemu.arg("-drive").arg(format!("file={},format=raw,if=none,id=d{number},snapshot=on", disk.display()));
            qemu.arg("-device").arg(format!("nvme-ns,drive=d{number},nsid={number}"));
        }
        qemu.arg("-netdev").arg(format!("user,id=n,restrict=on,hostfwd=tcp:127.0.0.1:{ssh_port}-:22"));
        qemu.args(["-device", "virtio-net-pci,netdev=n,romfile="]);
        let console = File::create(dir.path().join("console")).unwrap();
        let qemu = qemu.stdout(console.try_clone().unwrap()).stderr(console).spawn().unwrap();

        let mut machine = VirtualMachine { dir, qemu, key: made.join("key"), ssh_port };
        machine.wait_for_ssh();
        machine.run("mount -o ro /dev/nvme0n2 /mnt");
        machine
    }

    /// Runs a script as root, which must succeed. Returns its standard output.
    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        let name_failure = r#"set -E; trap 'echo "line $LINENO failed: $BASH_COMMAND" >&2' ERR"#;
        let output = self.shell(&format!("{name_failure}; {script}"));
        crate::assert_success(&output);
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn wait_for_ssh(&mut self) {
        eventually_within(BOOT_DEADLINE, "the virtual machine boots", || {
            assert_eq!(self.qemu.try_wait().unwrap(), None, "qemu has ended");
            self.shell("true").status.success().then_some(())
        });
    }

    fn shell(&self, script: &str) -> Output {
        let mut ssh = Command::new("ssh");
        ssh.args(["-F", "none", "-p", &self.ssh_port.to_string(), "-i"]).arg(&self.key);
        ssh.args(["-o", "BatchMode=yes", "-o", "IdentitiesOnly=yes", "-o", "LogLevel=ERROR"]);
        ssh.args(["-o", "ConnectTimeout=20", "-o", "KexAlgorithms=curve25519-sha256"]);
        // All scripts share one connection, because a login takes seconds. It ends with the machine.
        let dir = self.dir.path().display();
        ssh.args(["-o", "ControlMaster=auto", "-o", "ControlPersist=yes", "-o", &format!("ControlPath={dir}/ssh")]);
        ssh.args(["-o", "StrictHostKeyChecking=accept-new", "-o", &format!("UserKnownHostsFile={dir}/known_hosts")]);
        // bash reads the whole script first, so that no command takes the rest of it as its input.
        ssh.args(["root@127.0.0.1", r#"bash -ec "$(cat)""#]);
        with_input(ssh, script)
    }
}

impl Drop for VirtualMachine {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let console = std::fs::read(self.dir.path().join("console")).unwrap_or_default();
            eprintln!("--- console\n{}", String::from_utf8_lossy(&console));
            let journal = self.shell("journalctl --no-pager --lines 300 --output short-precise").stdout;
            eprintln!("--- journal\n{}", String::from_utf8_lossy(&journal));
        }
        let _ = self.qemu.kill();
        let _ = self.qemu.wait();
    }
}

/// Makes a disk with these files in `dir`. Copying a program through the emulated network would take minutes.
fn disk_with(files: &[(&str, &Path)], dir: &Path) -> PathBuf {
    let content = dir.join("files");
    std::fs::create_dir(&content).unwrap();
    for (name, file) in files {
        std::fs::copy(file, content.join(name)).unwrap();
    }
    let disk = dir.join("files.disk");
    ok(Command::new("mke2fs")
        .args(["-q", "-t", "ext4", "-O", "^has_journal", "-d"])
        .arg(&content)
        .arg(&disk)
        .arg("2G"));
    disk
}
