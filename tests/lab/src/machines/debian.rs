//! The files of Debian machines: a tree that `debootstrap` makes, layers with packages on it, and apt repositories.
//!
//! All stay below `target/`, where the next run finds them. Each appears under its name only when it is
//! complete, and a lock lets one test make what the others wait for.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;

use tiers::Need::{Root, Tool};
use tiers::needs;

/// In every machine: what a Debian server has, and services expect.
const ALWAYS: [&str; 2] = ["iproute2", "procps"];

/// A release of Debian.
#[derive(Debug, Clone, Copy)]
pub enum Debian {
    /// Debian 11.
    Bullseye,
    /// Debian 12.
    Bookworm,
    /// Debian 13.
    Trixie,
}

/// Makes the tree `$1` of the release `$2`. Packages come from the mirror that this machine uses.
const TREE: &str = r#"
mirror=$(apt-get indextargets --format '$(REPO_URI) $(RELEASE)' | sed -n 's/ \(bookworm\|trixie\)$//p' | head -n 1)
debootstrap --variant=minbase --include=systemd,systemd-sysv,dbus "$2" "$1" "${mirror:-http://deb.debian.org/debian}"
echo force-unsafe-io > "$1/etc/dpkg/dpkg.cfg.d/unsafe-io"
# Services begin when the machine is booted, not while packages are installed.
printf '#!/bin/sh\nexit 101\n' > "$1/usr/sbin/policy-rc.d"
chmod +x "$1/usr/sbin/policy-rc.d"
"#;

/// Makes the layer `$1` on the layers `$2`, by running the script `$3` there with the other arguments.
const LAYER: &str = r#"
layer=$1 below=$2 script=$3; shift 3
mkdir "$layer/upper" "$layer/work" "$layer/root"
mount -t overlay overlay -o "lowerdir=$below,upperdir=$layer/upper,workdir=$layer/work" "$layer/root"
# nspawn makes files here by the name of the directory, which is the same for all layers.
mount --mkdir -t tmpfs none /run/systemd/nspawn
systemd-nspawn --quiet --directory="$layer/root" --register=no --keep-unit --as-pid2 --pipe --resolv-conf=bind-host \
  env DEBIAN_FRONTEND=noninteractive http_proxy="$http_proxy" sh -ec "$script" sh "$@"
umount "$layer/root"
"#;

/// Installs the packages that the arguments name.
const INSTALL: &str = r#"
apt-get update -qq
apt-get install -y -qq --no-install-recommends "$@"
rm -r /usr/sbin/policy-rc.d /var/lib/apt/lists/*
"#;

/// Makes a repository of the packages that the arguments name, with what they need, and makes it apt's only source.
const OFFER: &str = r#"
mkdir -p /srv/packages/partial; cd /srv/packages
apt-get update -qq
apt-get install -y -qq --no-install-recommends --download-only -o Dir::Cache::archives="$PWD" "$@"
for file in *.deb; do
  # An epoch is %3a in the name, which apt would decode.
  name=${file%%_*}.deb; mv "$file" "$name"
  dpkg-deb --field "$name"
  printf 'Filename: ./%s\nSize: %s\nSHA256: %.64s\n\n' "$name" "$(stat -c %s "$name")" "$(sha256sum "$name")"
done > Packages
rm -rf partial lock /var/lib/apt/lists/* /var/cache/apt/*.bin /etc/apt/sources.list.d/*
echo 'deb [trusted=yes] file:/srv/packages ./' > /etc/apt/sources.list
"#;

/// Unpacks the release's kernel for virtual machines. It finds an NVMe disk without the initrd that apt would build.
const KERNEL: &str = r#"
cd /tmp; apt-get update -qq
apt-get download -qq "$(apt-cache depends linux-image-cloud-amd64 | sed -n 's/.*Depends: //p')"
dpkg-deb --fsys-tarfile linux-image-*.deb | tar -x --keep-directory-symlink -C /
depmod "$(ls /lib/modules)"
rm -r /var/lib/apt/lists/*
"#;

/// The files with which a machine begins.
#[derive(Debug, Clone)]
pub struct Image {
    /// The directory of the uppermost layer.
    pub(super) top: PathBuf,
    /// All directories, as `mount` wants them for an overlay.
    pub(super) layers: String,
    /// Whether Podman is installed or offered. It needs more of the host than other programs.
    pub(super) has_podman: bool,
}

impl Image {
    /// A release with these packages installed.
    pub fn new(debian: Debian, packages: &[&str]) -> Image {
        needs(&[Root, Tool("debootstrap"), Tool("systemd-nspawn"), Tool("ip")]);
        let release = match debian {
            Debian::Bullseye => "bullseye",
            Debian::Bookworm => "bookworm",
            Debian::Trixie => "trixie",
        };
        let dir = crate::kept_dir().join("machines").join(release);
        std::fs::create_dir_all(&dir).unwrap();
        let tree = dir.join("tree");
        make(&tree, TREE, &[release]);
        let packages = [&ALWAYS[..], packages].concat();
        Image::layer(dir.join(packages.join("+")), tree.to_str().unwrap(), INSTALL, &packages)
    }

    /// Adds a local apt repository with these packages. As on a new machine, apt has not read its index yet.
    #[must_use]
    pub fn offering(&self, packages: &[&str]) -> Image {
        Image::layer(self.top.join(format!("offer+{}", packages.join("+"))), &self.layers, OFFER, packages)
    }

    /// Adds the kernel of the release. The image needs the package `kmod`.
    #[must_use]
    pub fn with_kernel(&self) -> Image {
        Image::layer(self.top.join("kernel"), &self.layers, KERNEL, &[])
    }

    fn layer(top: PathBuf, below: &str, script: &str, packages: &[&str]) -> Image {
        make(&top, LAYER, &[&[below, script][..], packages].concat());
        // The path of a layer names its packages, and those of the layers below it.
        let has_podman = top.to_string_lossy().contains("+podman");
        Image { layers: format!("{}/upper:{below}", top.display()), top, has_podman }
    }
}

/// Runs a script that fills a new directory, unless it exists. The directory is the script's first argument.
pub(super) fn make(path: &Path, script: &str, arguments: &[&str]) {
    let lock = File::create(format!("{}.lock", path.display())).unwrap();
    lock.lock().unwrap();
    if path.exists() {
        return;
    }
    let unfinished = PathBuf::from(format!("{}.unfinished", path.display()));
    let _ = std::fs::remove_dir_all(&unfinished);
    std::fs::create_dir(&unfinished).unwrap();
    let proxy = "eval \"$(apt-config shell http_proxy Acquire::http::Proxy)\"; export http_proxy\n";
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-ec", &format!("{proxy}{script}"), "sh"]).arg(&unfinished).args(arguments);
    let output = command.output().unwrap();
    let log = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{} cannot be made:\n{}", path.display(), String::from_utf8_lossy(&log));
    std::fs::rename(&unfinished, path).unwrap();
}
