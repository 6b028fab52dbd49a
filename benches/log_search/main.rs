//! Searches in a month of generated mail logs: `logd grep` and `logd count` beside `rg -z`. It needs `rg`, `zstd` and
//! GNU `time`.
//!
//!     cargo bench -p eccluster --bench log_search [-- MEGABYTES [NODES [old]]]
//!
//! The default is 10,000 MB of 30 nodes, in `$TMPDIR`. All days but today are compressed and indexed as a manager does
//! it. With `old`, the times have microseconds and each file is one frame, as former releases wrote them. Each figure
//! is the best of three runs from the page cache.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod mails;

use std::path::Path;
use std::process::{Command, Stdio};

use lab::Random;
use logd::manager::catalog::find;
use logd::manager::index::{build, index_path};
use logd::manager::time_index;
use logd::path::{Names, now_us, render};
use tokio_util::sync::CancellationToken;

const DAYS: u64 = 30;
const DAY_US: u64 = 86_400_000_000;

fn main() {
    let words: Vec<String> = std::env::args().skip(1).filter(|word| word != "--bench").collect();
    let number = |at: usize, default: u64| words.get(at).map_or(default, |word| word.parse().unwrap());
    let (bytes, nodes, is_old) = (number(0, 10_000) * 1_000_000, number(1, 30), words.get(2).is_some());
    let dir = tempfile::tempdir().unwrap();
    let logfile = format!("{}/%Y/%m/%d/%{{l}}/%{{n}}", dir.path().display());
    let (pattern, stop, mut random) = (logfile.parse().unwrap(), CancellationToken::new(), Random(1));
    // The last day is a whole one, and is not compressed yet.
    let end_us = now_us() / DAY_US * DAY_US;
    let (mut ids, mut last_day) = (Vec::new(), dir.path().to_owned());
    for (day, node) in (1..=DAYS).rev().flat_map(|day| (1..=nodes).map(move |node| (day, format!("mx{node}")))) {
        let (from_us, names) = (end_us - day * DAY_US, Names { log: "mail".into(), node, ..Names::default() });
        let (path, unit_us) = (render(&pattern, &names, from_us + DAY_US / 2), if is_old { 1 } else { 1_000 });
        ids.push(mails::write(
            &path,
            &names.node,
            (from_us, from_us + DAY_US),
            bytes / DAYS / nodes,
            unit_us,
            &mut random,
        ));
        last_day = path.parent().unwrap().into();
        if day > 1 && is_old {
            assert!(Command::new("zstd").args(["-q", "--rm"]).arg(&path).status().unwrap().success());
        } else if day > 1 {
            let file = find(&pattern).into_iter().find(|file| file.path == path).unwrap();
            build::compress(&file, ".zst", 0o640, &stop).unwrap();
        }
    }

    let last_hour = format!("--since=@{}", end_us / 1_000_000 - 3_600);
    let regex = r"status=bounced .*5\.1\.[0-9]";
    let searches: [(&str, &[&str], &[&str], &Path); 3] = [
        ("one queue id", &["-w", &ids[ids.len() / 2]], &[], dir.path()),
        ("the last hour", &["status=bounced"], &[&last_hour], &last_day),
        ("a regular expression", &[regex], &[], dir.path()),
    ];
    let compressed: Vec<_> = find(&pattern).into_iter().filter(|file| file.compressed.is_some()).collect();
    compressed.iter().filter(|_| is_old).for_each(|file| build::index(file, 0o640, &stop).unwrap());
    for (what, words, range, _) in searches {
        let grep = [lab::binary(), "logd", "grep", "--logfile", &logfile];
        measure(what, "logd", &[&grep[..], range, words, &["mail"]].concat());
    }
    for (what, words, _, dir) in searches {
        measure(what, "rg -z", &[&["rg", "-z"], words, &[dir.to_str().unwrap()]].concat());
    }
    counts(&logfile, dir.path(), &last_hour);
    let size = |path: &Path| path.metadata().unwrap().len();
    let logs: u64 = compressed.iter().map(|file| size(&file.path)).sum();
    let indexes: u64 =
        compressed.iter().map(|file| size(&index_path(&file.plain)) + size(&time_index::index_path(&file.plain))).sum();
    println!("compressed logs {} MB, their indexes {:.1} %", logs / 1_000_000, indexes as f64 * 100.0 / logs as f64);
}

/// `logd count` beside the pipeline that gives the same rows.
fn counts(logfile: &str, dir: &Path, last_hour: &str) {
    let count = [lab::binary(), "logd", "count", "--logfile", logfile];
    let bounce = "to=<[^@>]*@(?P<domain>[^>]+)>.*status=bounced";
    let questions = [
        ("bounces by domain", [bounce, "--by", "domain"], format!("-o -r '$domain' '{bounce}'")),
        ("deliveries per hour", ["status=sent", "--per", "1h"], "status=sent".to_owned()),
    ];
    for (what, words, search) in questions {
        measure(what, "logd count", &[&count[..], &words, &["mail"]].concat());
        // A line begins with its hour, and `cut` finds that faster than a group does.
        let cut = if words.contains(&"--per") { "| cut -c -13" } else { "" };
        let pipeline = format!("rg -z --no-filename {search} \"$0\" {cut} | LC_ALL=C sort | uniq -c");
        measure(what, "rg, sort", &["sh", "-c", &pipeline, dir.to_str().unwrap()]);
    }
    measure("the last hour", "logd count", &[&count[..], &["-w", "bounced", last_hour, "mail"]].concat());
}

/// Prints the elapsed time and the processor time of a command with its children, its memory, and the number of its
/// lines.
fn measure(what: &str, program: &str, command: &[&str]) {
    let run = |_| {
        let output = Command::new("/usr/bin/time")
            .args(["-f", "%U %S %M %e"])
            .args(command)
            .stdin(Stdio::null())
            .output()
            .unwrap();
        let said = String::from_utf8_lossy(&output.stderr).into_owned();
        let figures: Vec<f64> = said.lines().last().unwrap().split(' ').map(|word| word.parse().unwrap()).collect();
        let lines = output.stdout.iter().filter(|byte| **byte == b'\n').count();
        (figures[3], figures[0] + figures[1], figures[2] / 1024.0, lines)
    };
    let (elapsed, seconds, megabytes, lines) = (0..3).map(run).min_by(|a, b| a.0.total_cmp(&b.0)).unwrap();
    println!(
        "{what:22} {program:12} {elapsed:7.2} s elapsed {seconds:7.2} s of processors {megabytes:6.0} MiB {lines:8} lines"
    );
}
