//! `logd check-mount`: detects file systems whose locks do not work.

use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::process::Command;

use lab::logs::{Client, Lab, text};
use lab::{Tmpfs, binary, eventually};

/// Grants every lock, like a network mount without a lock service.
const NO_LOCKS: &str = "
#include <sys/file.h>
int flock(int fd, int operation) { (void)fd; (void)operation; return 0; }
";

/// Grants every lock below `/shared/`. The daemon's own directory still has locks, so that it starts.
const NO_LOCKS_IN_SHARED: &str = "
#define _GNU_SOURCE
#include <sys/file.h>
#include <dlfcn.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>
int flock(int fd, int operation) {
    char link[64], path[4096];
    snprintf(link, sizeof link, \"/proc/self/fd/%d\", fd);
    ssize_t bytes = readlink(link, path, sizeof path - 1);
    path[bytes < 0 ? 0 : bytes] = 0;
    if (strstr(path, \"/shared/\")) return 0;
    return ((int (*)(int, int))dlsym(RTLD_NEXT, \"flock\"))(fd, operation);
}
";

/// Compiles a library for `LD_PRELOAD`.
fn compile_shim(dir: &Path, source: &str) -> PathBuf {
    let (c, so) = (dir.join("shim.c"), dir.join("shim.so"));
    fs::write(&c, source).unwrap();
    let compiled = Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(&so).arg(&c).output().unwrap();
    assert!(compiled.status.success(), "{}", text(&compiled));
    so
}

#[test]
#[ignore = "release tier"]
fn mounts_without_working_locks_are_rejected() {
    let mut lab = Lab::new(&["n1"], "[log.a]\n");
    let check = |dir: &Path, shim: Option<&Path>| {
        let mut command = Command::new(binary());
        command.args(["logd", "check-mount"]).arg(dir);
        if let Some(shim) = shim {
            command.env("LD_PRELOAD", shim);
        }
        command.output().unwrap()
    };
    let mount = lab.path("good");
    fs::create_dir_all(&mount).unwrap();
    let _tmpfs = Tmpfs::mount(&mount, 1 << 20);
    let output = check(&mount, None);
    assert!(output.status.success() && text(&output).contains("behave"), "{}", text(&output));
    assert_eq!(fs::read_dir(&mount).unwrap().count(), 0, "the check must remove its files");

    let shim = compile_shim(lab.dir.path(), NO_LOCKS);
    let output = check(&mount, Some(&shim));
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output).contains("another process got a lock that this one holds"), "{}", text(&output));
    // The daemon does not start with its data on such a mount.
    lab.spawn("n1", &[("LD_PRELOAD", shim.to_str().unwrap())]);
    let status = eventually("the daemon exits", || lab.exited("n1"));
    assert_eq!(status.code(), Some(1));
    assert!(lab.log("n1").contains("cannot be trusted with data"), "{}", lab.log("n1"));
}

/// Two daemons with one directory, like two hosts with the same network mount.
#[test]
fn a_peer_detects_locks_that_end_at_the_host() {
    let mut lab = Lab::new(&["n1", "n2"], "[log.a]\n");
    let shared = lab.path("shared");
    fs::create_dir_all(&shared).unwrap();
    lab.start("n1");
    lab.start("n2");
    let check = |lab: &Lab| lab.run("n1", &["check-mount", shared.to_str().unwrap(), "--peer", "n2"]);
    let output = check(&lab);
    assert!(output.status.success(), "{}", text(&output));
    // Now n2 does not see the locks of n1.
    lab.stop("n2");
    let shim = compile_shim(lab.dir.path(), NO_LOCKS_IN_SHARED);
    lab.start_with("n2", &[("LD_PRELOAD", shim.to_str().unwrap())]);
    let output = check(&lab);
    assert_eq!(output.status.code(), Some(1));
    assert!(text(&output).contains("n2 got a lock that this one holds"), "{}", text(&output));
    let output = lab.run("n1", &["check-mount", shared.to_str().unwrap(), "--peer", "n9"]);
    assert!(text(&output).contains("names no node n9"), "{}", text(&output));
    assert_eq!(fs::read_dir(&shared).unwrap().count(), 0, "the check must remove its files");
}

/// A machine that lost its locks on NFS must not write to these files any more, which the kernel ensures for
/// locked ones.
#[test]
fn files_are_locked_while_they_are_written() {
    let mut lab = Lab::new(&["n1"], "[log.a]\n[managers.n1]\nlogfile = \"{out}/%{l}\"\n");
    lab.start("n1");
    Client::new(lab.socket("n1", "a"), "one").send_until(5);
    eventually("the lines", || (lab.lines("a").len() == 5).then_some(()));
    let segments = ["journal/a", "manager"].map(|dir| {
        let names = fs::read_dir(lab.path("n1/data").join(dir)).unwrap().map(|entry| entry.unwrap().path());
        names.filter(|path| path.extension().is_some_and(|extension| extension == "seg")).max().unwrap()
    });
    for path in segments.into_iter().chain([lab.path("out/a")]) {
        let locked = File::open(&path).unwrap().try_lock();
        assert!(matches!(locked, Err(TryLockError::WouldBlock)), "{}", path.display());
    }
}
