//! One rule for disks, in every program: nothing acknowledged is lost, a finding names the cause, and the work goes on
//! by itself afterwards.
//!
//! A read-only mount covers the directory, so files that a running program has open stay writable.

use lab::network::in_own_network;

use super::fleet::{Fleet, SERIES, wait};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    Full,
    ReadOnly,
    Unmounted,
}

/// A directory on a disk of its own, and the program that writes it.
struct Row {
    node: &'static str,
    unit: &'static str,
    dir: &'static str,
    /// Gives the program its work with this number, from 1.
    work: fn(&Fleet, usize),
    /// Whether it has done all work up to this number, and none twice.
    is_done: fn(&Fleet, usize) -> bool,
}

const SERVER: Row = Row { node: "n3", unit: "ecconfigd", dir: "n3/ecconfigd", work: commit, is_done: third_server_has };
const AGENT: Row = Row { node: "web", unit: "eccfg-agent", dir: "web/eccfg-agent", work: commit, is_done: node_has };
const DURAVIP: Row = Row { node: "web", unit: "duravip", dir: "web/duravip", work: add_address, is_done: serves };
const JOURNALS: Row = Row { node: "web", unit: "logd", dir: "web/logd", work: log, is_done: archive_has };
const ARCHIVE: Row = Row { dir: "archive", ..JOURNALS };
const OUTBOX: Row = Row { node: "web", unit: "cidr", dir: "web/cidr", work: log, is_done: store_has };
const COUNTS: Row = Row { dir: "counts", ..OUTBOX };

/// Makes a test of each line: its name, the directory, the fault, and the codes of which one has to be found.
macro_rules! table {
    ($($name:ident: $row:ident, $fault:ident, $codes:expr;)*) => {$(
        #[test]
        #[ignore = "release tier"]
        fn $name() {
            in_own_network(|| play(&$row, Fault::$fault, &$codes));
        }
    )*};
}

// The server and the agent report for their machine. If they cannot start, only their log has the cause.
table! {
    server_outlasts_full_disk: SERVER, Full, ["server-read-only", "server-down"];
    server_outlasts_read_only_disk: SERVER, ReadOnly, ["disk-read-only", "server-down"];
    agent_outlasts_full_disk: AGENT, Full, ["disk-full"];
    agent_outlasts_read_only_disk: AGENT, ReadOnly, ["disk-read-only", "node-silent"];
    duravip_outlasts_full_disk: DURAVIP, Full, ["disk-full"];
    duravip_outlasts_read_only_disk: DURAVIP, ReadOnly, ["disk-read-only"];
    journals_outlast_full_disk: JOURNALS, Full, ["disk-full"];
    journals_outlast_read_only_disk: JOURNALS, ReadOnly, ["disk-read-only"];
    journals_outlast_missing_mount: JOURNALS, Unmounted, ["disk-not-mounted"];
    archive_outlasts_full_disk: ARCHIVE, Full, ["log-disk-full"];
    archive_outlasts_read_only_disk: ARCHIVE, ReadOnly, ["log-archive-missing"];
    archive_outlasts_missing_mount: ARCHIVE, Unmounted, ["log-archive-missing"];
    outbox_outlasts_full_disk: OUTBOX, Full, ["disk-full"];
    outbox_outlasts_read_only_disk: OUTBOX, ReadOnly, ["disk-read-only"];
    outbox_outlasts_missing_mount: OUTBOX, Unmounted, ["disk-not-mounted"];
    counts_outlast_full_disk: COUNTS, Full, ["counts-undelivered"];
    counts_outlast_read_only_disk: COUNTS, ReadOnly, ["counts-undelivered"];
    counts_outlast_missing_mount: COUNTS, Unmounted, ["counts-undelivered"];
}

fn play(row: &Row, fault: Fault, codes: &[&str]) {
    let mut fleet = start(row);
    (row.work)(&fleet, 1);
    wait_for(&mut fleet, row, "the first work", |fleet| (row.is_done)(fleet, 1));
    fleet.kill(row.node, row.unit);
    play_cell(&mut fleet, row, fault, codes, "at the start", 2);
    // A file system that is in use cannot be unmounted.
    if fault != Fault::Unmounted {
        play_cell(&mut fleet, row, fault, codes, "while running", 3);
    }
    fleet.sh(&format!("umount -l disk {}", row.dir));
}

fn start(row: &Row) -> Fleet {
    let mut fleet = Fleet::start(if row.unit == "ecconfigd" { 3 } else { 1 });
    if ["duravip", "logd", "cidr"].contains(&row.unit) {
        fleet.start_daemons();
    }
    fleet.kill(row.node, row.unit);
    let dir = row.dir;
    let size = if row.unit == "ecconfigd" { "400m" } else { "32m" };
    fleet.sh(&format!(
        "mkdir -p {dir} disk; mount -t tmpfs -o size={size} disk disk; cp -a {dir}/. disk; find {dir} -mindepth 1 -delete
        mount --bind disk {dir}; echo \"disk $PWD/{dir} tmpfs defaults\" > fstab; mount --bind fstab /etc/fstab"
    ));
    let top = fleet.dir.path().display().to_string();
    if row.unit == "logd" {
        let logs = fleet.logs().replace("'cidr'", "'cidr', 'master'");
        configure(&fleet, "web/logd.toml", &format!("{logs}[managers.web]\nlogfile = '{top}/archive/%{{l}}'"));
    }
    if row.unit == "cidr" {
        let base_dir = if dir == "counts" { format!("base_dir = '{top}/counts/%{{n}}'") } else { String::new() };
        configure(&fleet, "web/cidr.toml", &format!("{SERIES}[as_logger]\nlog_interval = '1s'\n{base_dir}"));
    }
    fleet.restart(row.node, row.unit);
    fleet
}

/// Commits a document, and waits until `web` has it.
fn configure(fleet: &Fleet, path: &str, text: &str) {
    fleet.commit(path, text);
    wait(path, || (fleet.sh(&format!("cat web/conf/{path} || true")).trim() == text.trim()).then_some(()));
}

/// Plays a fault during the work with this number.
fn play_cell(fleet: &mut Fleet, row: &Row, fault: Fault, codes: &[&str], moment: &str, number: usize) {
    let dir = row.dir;
    let (cause, repair) = match fault {
        Fault::Full => (format!("cat /dev/zero >> {dir}/filler || true"), format!("rm {dir}/filler")),
        Fault::ReadOnly => (format!("mount --bind -o ro {dir} {dir}"), format!("umount -l {dir}")),
        Fault::Unmounted => {
            (format!("umount -l {dir}"), format!("test -z \"$(ls -A {dir})\"; mount --bind disk {dir}"))
        }
    };
    fleet.sh(&cause);
    fleet.supervise(row.node, row.unit);
    (row.work)(fleet, number);
    wait_for(fleet, row, &format!("{moment}: one of {codes:?}"), |fleet| {
        // A program may free some space, for example when it recovers from the kill.
        if fault == Fault::Full {
            fleet.sh(&cause);
        }
        has_finding(fleet, codes)
    });
    fleet.sh(&repair);
    wait_for(fleet, row, &format!("{moment}: the work is done"), |fleet| (row.is_done)(fleet, number));
    wait_for(fleet, row, &format!("{moment}: the finding ends"), |fleet| !has_finding(fleet, codes));
}

/// Waits for a condition, and restarts the program meanwhile as systemd does.
fn wait_for(fleet: &mut Fleet, row: &Row, what: &str, is_reached: impl Fn(&Fleet) -> bool) {
    wait(what, || {
        fleet.supervise(row.node, row.unit);
        is_reached(fleet).then_some(())
    });
}

fn has_finding(fleet: &Fleet, codes: &[&str]) -> bool {
    fleet.doctor().iter().any(|finding| codes.iter().any(|code| finding["code"] == *code))
}

fn commit(fleet: &Fleet, number: usize) {
    fleet.commit("default/app/conf", &format!("work {number}"));
}

fn third_server_has(fleet: &Fleet, number: usize) -> bool {
    let url = "https://127.0.0.3:2027/api/v1/repos/default/files/default/app/conf";
    fleet.sh(&format!("curl -s --cacert $ECCFG_CA -u admin:$ECCFG_PASSWORD {url} || true"))
        == format!("work {number}\n")
}

fn node_has(fleet: &Fleet, number: usize) -> bool {
    fleet.sh("cat web/app/conf || true") == format!("work {number}\n")
}

fn add_address(fleet: &Fleet, number: usize) {
    let document = fleet.sh("cat me/default/duravip.toml");
    fleet.commit("default/duravip.toml", &format!("{document}[vip.'192.0.2.{}']", 100 + number));
}

fn serves(fleet: &Fleet, number: usize) -> bool {
    let addresses = fleet.sh("ip -o address");
    (100..=100 + number).all(|host| addresses.contains(&format!(" 192.0.2.{host}/")))
}

/// The lines of all work up to a number: more than the rest of a block of the disk.
fn lines(numbers: std::ops::RangeInclusive<usize>) -> String {
    numbers.map(|number| format!("refused from 198.51.100.{number}\n").repeat(500)).collect()
}

fn log(fleet: &Fleet, number: usize) {
    lab::ok(fleet.shell("printf %s \"$LINES\" >> mail.log").env("LINES", lines(number..=number)));
}

fn archive_has(fleet: &Fleet, number: usize) -> bool {
    fleet.sh("cat archive/mail || true") == lines(1..=number)
}

fn store_has(fleet: &Fleet, number: usize) -> bool {
    let sum = fleet.sh("$E cidr query 'show count for 198.51.100.0/24 in refused cidrsize 24' || true");
    sum.trim().ends_with(&format!(" {}", 500 * number))
}
