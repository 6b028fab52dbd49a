//! Full disks of nodes and managers.

use std::collections::BTreeMap;
use std::fs;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::path::PathBuf;
use std::process::Command;

use lab::logs::{Client, Lab, check_exactly_once, text};
use lab::{Tmpfs, eventually, fails, ok};

/// Both continue without a restart once there is free space.
#[test]
#[ignore = "system tier"]
fn full_disks_lose_and_repeat_no_line() {
    let conf = r#"
        [log.mainlog]
        [managers.m1]
        logfile = "{out}/%{l}"
    "#;
    let mut lab = Lab::new(&["n1", "m1"], conf);
    let _node_disk = Tmpfs::mount(&lab.path("n1/data"), 6 << 20);
    let _manager_disk = Tmpfs::mount(&lab.path("out"), 6 << 20);
    let fill = |path: PathBuf| {
        let _ = fs::write(&path, vec![b'x'; 16 << 20]);
        path
    };
    lab.start("n1");
    lab.start("m1");
    let mut client = Client::new(lab.socket("n1", "mainlog"), "one");
    client.send_until(1_000);

    // The node's disk: the service waits for its acknowledgements.
    let filler = fill(lab.path("n1/data/filler"));
    let socket = lab.socket("n1", "mainlog");
    let sender = std::thread::spawn(move || {
        let mut client = Client::resume(socket, "one", 1_000);
        client.send_until(20_000);
    });
    let logs = |lab: &Lab| text(&lab.run("n1", &["logs"]));
    eventually("the node reports its full disk", || logs(&lab).contains("the disk is full").then_some(()));
    // Managers can still read what may have filled it.
    lab.kill("n1");
    lab.start("n1");
    lab.wait_for_symptoms("n1", &[("log-disk-full", "mainlog")]);
    eventually("the same after a restart", || logs(&lab).contains("the disk is full").then_some(()));
    fs::remove_file(filler).unwrap();
    sender.join().unwrap();
    eventually("the first lines", || (lab.lines("mainlog").len() >= 20_000).then_some(()));

    // The manager's disk: the node keeps the lines.
    let filler = fill(lab.path("out/filler"));
    let mut client = Client::resume(lab.socket("n1", "mainlog"), "one", 20_000);
    client.send_until(40_000);
    let says = |command: &str, what: &str| text(&lab.run("m1", &[command])).contains(what);
    let is_full = || says("metrics", "logd_manager_disk_full 1") && says("logs", "m1: the disk is full: nodes keep");
    eventually("the manager reports its full disk", || is_full().then_some(()));
    lab.wait_for_symptoms("m1", &[("log-disk-full", "")]);
    fs::remove_file(filler).unwrap();
    eventually("every line", || (lab.lines("mainlog").len() >= 40_000).then_some(()));
    ["n1", "m1"].iter().for_each(|node| lab.wait_for_symptoms(node, &[]));
    check_exactly_once(&lab.lines("mainlog"), &BTreeMap::from([("one".into(), 40_000)]));
}

const DISK_BYTES: u64 = 16 << 20;
const RESERVE_BYTES: u64 = 4 << 20;

/// `logd send` on `n1`, with so many MiB of lines that hardly compress.
fn send(lab: &Lab, log: &str, mib: usize) -> Command {
    let path = lab.path(&format!("lines-{mib}"));
    let script = format!("head -c {} /dev/urandom | base64 -w 1000 > {}", (mib << 20) / 4 * 3, path.display());
    ok(Command::new("sh").args(["-ec", &script]));
    let mut send = lab.command("n1");
    send.args(["send", log]).stdin(fs::File::open(path).unwrap());
    send
}

fn free_bytes(lab: &Lab, dir: &str) -> u64 {
    let disk = nix::sys::statvfs::statvfs(&lab.path(dir)).unwrap();
    disk.blocks_available() * disk.fragment_size()
}

#[test]
#[ignore = "release tier"]
fn programs_are_refused_or_wait_at_the_reserve() {
    let conf = "[log.mail]\n[log.audit]\nat_limit = \"block\"\n[managers.m1]\nlogfile = \"{out}/%{l}\"\n";
    let mut lab = Lab::new(&["n1", "m1"], conf);
    let _disk = Tmpfs::mount(&lab.path("n1/data"), DISK_BYTES);
    lab.start("n1");
    assert!(fails(&mut send(&lab, "mail", 20)).contains("lines were refused, because the disk is full"));
    let mut waiting = send(&lab, "audit", 2).spawn().unwrap();
    lab.wait_for_symptoms("n1", &[("log-disk-full", "audit"), ("log-disk-full", "mail"), ("log-loses-lines", "mail")]);
    assert!(free_bytes(&lab, "n1/data") > RESERVE_BYTES / 2);

    lab.start("m1");
    assert!(waiting.wait().unwrap().success());
    eventually("the manager has all lines", || (lab.lag("n1", "master") == 0).then_some(()));
    let sent = |name: &str| fs::read_to_string(lab.path(name)).unwrap().lines().count() as u64;
    let refused = lab.metric("n1", "logd_refused_lines_total{log=\"mail\"}").unwrap();
    assert_eq!(lab.lines("mail").len() as u64 + refused, sent("lines-20"));
    assert_eq!(lab.lines("audit").len() as u64, sent("lines-2"));
}

/// A sender of logd takes a plain end for a confirmation.
#[test]
#[ignore = "release tier"]
fn refused_syslog_ends_with_a_reset() {
    let address = lab::reserve_port([127, 0, 0, 1]);
    let conf = format!("[log.mail]\ninput = \"syslog:tcp://{address}\"\n[managers.m1]\nlogfile = \"{{out}}/%{{l}}\"\n");
    let mut lab = Lab::new(&["n1", "m1"], &conf);
    let _disk = Tmpfs::mount(&lab.path("n1/data"), DISK_BYTES);
    lab.start("n1");
    let end = || {
        let mut stream = eventually("the input listens", || TcpStream::connect(address).ok());
        stream.write_all(b"<1>a line\n").unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        stream.read(&mut [0]).map_err(|error| error.kind())
    };
    assert_eq!(end(), Ok(0));
    fails(&mut send(&lab, "mail", 20));
    assert_eq!(end(), Err(ErrorKind::ConnectionReset));
}

#[test]
#[ignore = "release tier"]
fn flooded_log_does_not_stop_the_others() {
    let mut lab = Lab::new(&["n1", "m1"], "[log.flood]\n[log.mail]\n[managers.m1]\nlogfile = \"{out}/%{l}\"\n");
    let _disk = Tmpfs::mount(&lab.path("out"), DISK_BYTES);
    lab.start("n1");
    lab.start("m1");
    ok(&mut send(&lab, "flood", 20));
    let has_note = || text(&lab.run("m1", &["cat", "mail"])).contains("lines may be missing: the disk is full");
    eventually("searches name the full disk", || has_note().then_some(()));
    Client::new(lab.socket("n1", "mail"), "one").send_until(10);
    eventually("the quiet log arrives", || (lab.lines("mail").len() == 10).then_some(()));
    assert!(free_bytes(&lab, "out") > RESERVE_BYTES / 2);

    // The manager has this file open.
    fs::remove_file(lab.path("out/flood")).unwrap();
    eventually("the rest arrives", || (lab.lag("n1", "master") == 0).then_some(()));
}
