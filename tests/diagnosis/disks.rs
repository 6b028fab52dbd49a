//! One rule for disks, in every program: nothing acknowledged is lost, a finding names the cause, and the work goes on
//! by itself afterwards.
//!
//! A read-only mount covers the directory, so files that a running program has open stay writable.

use lab::network::in_own_network;
use nix::sched::{CloneFlags, unshare};

use super::fleet::{Fleet, SERIES, wait};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Fault {
    Full,
    ReadOnly,
    Unmounted,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Moment {
    Start,
    Running,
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
    /// Each with the code of its finding.
    faults: &'static [(Fault, &'static str)],
}

const OF_DATA: &[(Fault, &str)] = &[(Fault::Full, "disk-full"), (Fault::ReadOnly, "disk-read-only")];
const OF_SHARED_DATA: &[(Fault, &str)] =
    &[(Fault::Full, "disk-full"), (Fault::ReadOnly, "disk-read-only"), (Fault::Unmounted, "disk-not-mounted")];

const TABLE: &[Row] = &[
    Row {
        node: "n3",
        unit: "ecconfigd",
        dir: "n3/ecconfigd",
        work: commit,
        is_done: third_server_has,
        faults: &[(Fault::Full, "server-read-only"), (Fault::ReadOnly, "disk-read-only")],
    },
    Row { node: "web", unit: "eccfg-agent", dir: "web/eccfg-agent", work: commit, is_done: node_has, faults: OF_DATA },
    Row { node: "web", unit: "duravip", dir: "web/duravip", work: add_address, is_done: serves, faults: OF_DATA },
    Row { node: "web", unit: "logd", dir: "web/logd", work: log, is_done: archive_has, faults: OF_SHARED_DATA },
    Row {
        node: "web",
        unit: "logd",
        dir: "archive",
        work: log,
        is_done: archive_has,
        faults: &[
            (Fault::Full, "log-disk-full"),
            (Fault::ReadOnly, "log-archive-missing"),
            (Fault::Unmounted, "log-archive-missing"),
        ],
    },
    Row { node: "web", unit: "cidr", dir: "web/cidr", work: log, is_done: store_has, faults: OF_SHARED_DATA },
    Row {
        node: "web",
        unit: "cidr",
        dir: "counts",
        work: log,
        is_done: store_has,
        faults: &[
            (Fault::Full, "counts-undelivered"),
            (Fault::ReadOnly, "counts-undelivered"),
            (Fault::Unmounted, "counts-undelivered"),
        ],
    },
];

#[test]
#[ignore = "release tier, alone"]
fn programs_outlast_the_faults_of_their_disks() {
    std::thread::scope(|scope| {
        for row in TABLE {
            scope.spawn(|| in_own_network(|| play(row)));
        }
    });
}

fn play(row: &Row) {
    unshare(CloneFlags::CLONE_NEWNS).unwrap();
    lab::ok(std::process::Command::new("mount").args(["--make-rprivate", "/"]));
    let mut fleet = start(row);
    let mut number = 1;
    (row.work)(&fleet, number);
    wait("the first work", || (row.is_done)(&fleet, number).then_some(()));
    for (fault, code) in row.faults {
        for moment in [Moment::Start, Moment::Running] {
            // A file system that is in use cannot be unmounted.
            if (*fault, moment) != (Fault::Unmounted, Moment::Running) {
                number += 1;
                play_cell(&mut fleet, row, (*fault, code), moment, number);
            }
        }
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
        fleet.commit("web/logd.toml", &format!("{logs}[managers.web]\nlogfile = '{top}/archive/%{{l}}'"));
    }
    if row.unit == "cidr" {
        let base_dir = if dir == "counts" { format!("base_dir = '{top}/counts/%{{n}}'") } else { String::new() };
        fleet.commit("web/cidr.toml", &format!("{SERIES}[as_logger]\nlog_interval = '1s'\n{base_dir}"));
    }
    fleet.restart(row.node, row.unit);
    fleet
}

fn play_cell(fleet: &mut Fleet, row: &Row, (fault, code): (Fault, &str), moment: Moment, number: usize) {
    let cell = format!("{}, {fault:?}, {moment:?}", row.dir);
    let dir = row.dir;
    let (cause, repair) = match fault {
        Fault::Full => (format!("cat /dev/zero > {dir}/filler || true"), format!("rm {dir}/filler")),
        Fault::ReadOnly => (format!("mount --bind -o ro {dir} {dir}"), format!("umount -l {dir}")),
        Fault::Unmounted => {
            (format!("umount -l {dir}"), format!("test -z \"$(ls -A {dir})\"; mount --bind disk {dir}"))
        }
    };
    let silence = silence_of(row.unit).filter(|_| fault == Fault::ReadOnly);
    let is_expected = |found: &str| found == code || Some(found) == silence;
    let has_finding =
        |fleet: &Fleet| fleet.doctor().iter().any(|finding| finding["code"].as_str().is_some_and(is_expected));
    let wait_for = |fleet: &mut Fleet, what: &str, is_reached: &dyn Fn(&Fleet) -> bool| {
        wait(&format!("{cell}: {what}"), || {
            fleet.supervise(row.node, row.unit);
            is_reached(fleet).then_some(())
        });
    };
    if moment == Moment::Start {
        fleet.kill(row.node, row.unit);
    }
    fleet.sh(&cause);
    fleet.supervise(row.node, row.unit);
    (row.work)(fleet, number);
    wait_for(fleet, code, &has_finding);
    fleet.sh(&repair);
    wait_for(fleet, "the work is done", &|fleet| (row.is_done)(fleet, number));
    wait_for(fleet, "the finding ends", &|fleet| !has_finding(fleet));
    println!("{cell}: passed");
}

/// The server and the agent report for their machine, and cannot start on a read-only disk. Only their log then has the
/// cause.
fn silence_of(unit: &str) -> Option<&'static str> {
    match unit {
        "ecconfigd" => Some("server-down"),
        "eccfg-agent" => Some("node-silent"),
        _ => None,
    }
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
    fleet.sh("cat web/app/conf") == format!("work {number}\n")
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
