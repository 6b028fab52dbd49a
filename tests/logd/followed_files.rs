//! Followed files that are rotated, copied, compressed and truncated: every line arrives once, whether the
//! daemon runs, is stopped or is killed.

use std::fs::{self, File, OpenOptions};
use std::io::{Seek as _, Write as _};
use std::ops::RangeInclusive;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, SystemTime};

use lab::logs::{Lab, text};
use lab::{eventually, faketime};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;

/// The `logd.toml` of logs that follow `{dir}/NAME/PATTERN`, with more keys for each.
pub fn conf(logs: &[(&str, &str, &str)]) -> String {
    let log = |(name, pattern, keys): &(&str, &str, &str)| {
        format!("[log.{name}]\ninput = \"file:{{dir}}/{name}/{pattern}\"\n{keys}\n")
    };
    let logs: String = logs.iter().map(log).collect();
    format!("{logs}[managers.n1]\nlogfile = \"{{out}}/%{{l}}\"\n")
}

pub fn append(path: &Path, text: &str) {
    OpenOptions::new().append(true).create(true).open(path).unwrap().write_all(text.as_bytes()).unwrap();
}

/// The copy comes first, then the truncation, as in logrotate.
pub fn copytruncate(path: &Path, copy: &Path) {
    fs::copy(path, copy).unwrap();
    OpenOptions::new().write(true).open(path).unwrap().set_len(0).unwrap();
}

pub fn compress(path: &Path) {
    assert!(Command::new("gzip").arg(path).status().unwrap().success());
}

/// Waits for the lines, in any order, and checks that no other one arrived.
#[track_caller]
fn expect(lab: &Lab, log: &str, lines: &[&str]) {
    eventually(&format!("{lines:?} of {log}"), || (lab.lines(log).len() >= lines.len()).then_some(()));
    let (mut found, mut expected) = (lab.lines(log), lines.to_vec());
    found.sort();
    expected.sort_unstable();
    assert_eq!(found, expected, "{log}");
}

/// A line that is longer than what identifies a file.
fn banner() -> String {
    format!("service 1.0 {}", "=".repeat(300))
}

type Case = (&'static str, fn(&Path));

/// What happens to `app.log` while the daemon is stopped. It has the lines 1 and 2, and gets 3 before the
/// rotation and 4 after it.
const ROTATIONS: [Case; 11] = [
    ("renamed", |dir| {
        fs::rename(dir.join("app.log"), dir.join("app.log.1")).unwrap();
    }),
    ("olddir", |dir| {
        fs::create_dir(dir.join("old")).unwrap();
        fs::rename(dir.join("app.log"), dir.join("old/app.log.1")).unwrap();
    }),
    ("beside", |dir| {
        let old = dir.parent().unwrap().join("archive/deep");
        fs::create_dir_all(&old).unwrap();
        fs::rename(dir.join("app.log"), old.join("app.log-20261218")).unwrap();
    }),
    ("link", |dir| {
        fs::rename(dir.join("data/a.log"), dir.join("data/a.log.1")).unwrap();
    }),
    ("gzip", |dir| {
        fs::rename(dir.join("app.log"), dir.join("app.log.1")).unwrap();
        compress(&dir.join("app.log.1"));
    }),
    ("copied", |dir| copytruncate(&dir.join("app.log"), &dir.join("app.log.1"))),
    ("copiedgzip", |dir| {
        copytruncate(&dir.join("app.log"), &dir.join("app-20261218.log"));
        compress(&dir.join("app-20261218.log"));
    }),
    ("twice", |dir| {
        fs::rename(dir.join("app.log"), dir.join("app.log.2")).unwrap();
        append(&dir.join("app.log"), "between\n");
        fs::rename(dir.join("app.log"), dir.join("app.log.1")).unwrap();
    }),
    ("twicegzip", |dir| {
        fs::rename(dir.join("app.log"), dir.join("app.log.2")).unwrap();
        compress(&dir.join("app.log.2"));
        append(&dir.join("app.log"), "between\n");
        fs::rename(dir.join("app.log"), dir.join("app.log.1")).unwrap();
        compress(&dir.join("app.log.1"));
    }),
    ("twicebefore", |dir| {
        fs::rename(dir.join("app.log"), dir.join("2.app.log")).unwrap();
        append(&dir.join("app.log"), "between\n");
        fs::rename(dir.join("app.log"), dir.join("1.app.log")).unwrap();
        compress(&dir.join("1.app.log"));
    }),
    ("dateext", |dir| copytruncate(&dir.join("app.log"), &dir.join("app-20261218.log"))),
];

#[test]
#[ignore = "release tier"]
fn rotation_while_stopped_loses_no_line() {
    let pattern = |name: &str| if name == "dateext" { "*.log" } else { "app.log" };
    let mut logs: Vec<_> = ROTATIONS.iter().map(|(name, _)| (*name, pattern(name), "")).collect();
    let truncated = ["banner", "removed", "same", "schedule"];
    logs.extend(truncated.map(|name| (name, "app.log", "")));
    // It cannot be told from a file that has only grown, which is no finding.
    logs.push(("longer", "app.log", ""));
    let mut lab = Lab::new(&["n1"], &conf(&logs));
    for (name, _, _) in &logs {
        fs::create_dir(lab.path(name)).unwrap();
    }
    fs::create_dir(lab.path("link/data")).unwrap();
    File::create(lab.path("link/data/a.log")).unwrap();
    std::os::unix::fs::symlink("data/a.log", lab.path("link/app.log")).unwrap();
    let schedule = |started: &str| {
        let jobs = (10..23).map(|hour| format!("the next job runs at {hour}:30\n"));
        format!("{started} started\n{}", jobs.collect::<String>())
    };
    let start = |name: &str| match name {
        "schedule" => schedule("08:00:00"),
        "banner" => format!("{}\n1\n2\n", banner()),
        "same" | "longer" => "ready\n".to_owned(),
        _ => format!("{name} 1\n{name} 2\n"),
    };
    for (name, _, _) in &logs {
        append(&lab.path(name).join("app.log"), &start(name));
    }
    lab.start("n1");
    for (name, _, _) in &logs {
        expect(&lab, name, &start(name).lines().collect::<Vec<_>>());
    }
    lab.stop("n1");
    for (name, rotate) in ROTATIONS {
        append(&lab.path(name).join("app.log"), &format!("{name} 3\n"));
        rotate(&lab.path(name));
        append(&lab.path(name).join("app.log"), &format!("{name} 4\n"));
    }
    // A service that truncates its log at its start, and has written more than before.
    fs::write(lab.path("banner/app.log"), format!("{}\n3\n4\n5\n", banner())).unwrap();
    // Its last lines are the same, with the same times, but it was not edited.
    fs::write(lab.path("schedule/app.log"), schedule("09:00:00")).unwrap();
    // Others print the same text at each start. Times are compared in seconds.
    for (name, text) in [("same", "ready\n"), ("longer", "ready\nmore\n")] {
        fs::write(lab.path(name).join("app.log"), text).unwrap();
        let later = SystemTime::now() + Duration::from_secs(1);
        File::options().append(true).open(lab.path(name).join("app.log")).unwrap().set_modified(later).unwrap();
    }
    fs::remove_file(lab.path("removed/app.log")).unwrap();
    append(&lab.path("removed/app.log"), "new\n");
    lab.start("n1");
    for (name, _) in ROTATIONS {
        let numbers = (1..=4).map(|number| format!("{name} {number}"));
        let mut lines: Vec<String> = numbers.collect();
        if name.starts_with("twice") {
            lines.push("between".into());
        }
        expect(&lab, name, &lines.iter().map(String::as_str).collect::<Vec<_>>());
    }
    expect(&lab, "banner", &[&banner(), "1", "2", &banner(), "3", "4", "5"]);
    expect(&lab, "removed", &["removed 1", "removed 2", "new"]);
    expect(&lab, "same", &["ready", "ready"]);
    expect(&lab, "longer", &["ready", "more"]);
    expect(&lab, "schedule", &(schedule("08:00:00") + &schedule("09:00:00")).lines().collect::<Vec<_>>());
    let logs = text(&lab.run("n1", &["logs"]));
    let mut reported: Vec<&str> = logs.lines().filter(|line| line.contains(" missing")).collect();
    assert_eq!(reported.len(), truncated.len(), "{logs}");
    reported.retain(|line| !truncated.iter().any(|name| line.contains(&format!("/{name}/"))));
    assert!(reported.is_empty(), "{logs}");
    // What was found is not searched again, also if it has been quiet for longer than clients are remembered.
    lab.stop("n1");
    let library = faketime().display().to_string();
    let clock = [("FAKETIME", "+30d"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1"), ("NO_FAKE_STAT", "1")];
    lab.start_with("n1", &[[("LD_PRELOAD", library.as_str())].as_slice(), &clock].concat());
    append(&lab.path("copied/app.log"), "last\n");
    expect(&lab, "copied", &["copied 1", "copied 2", "copied 3", "copied 4", "last"]);
    let repeated = ROTATIONS.iter().find(|(name, _)| lab.lines(name).len() > 5);
    assert!(repeated.is_none(), "{repeated:?}");
}

#[test]
fn edits_while_stopped_double_no_line() {
    // Scripts that run in the log's directory, between the lines 501 and 502.
    let edits = [
        ("sed", "sed -i 7d app.log"),
        ("backup", "sed -i.bak 7d app.log"),
        ("first", "sed -i 1d app.log"),
        ("longer", "sed -i '300s/$/ and more/' app.log"),
        ("last", "sed -i 499,500d app.log"),
        ("inplace", "sed 200d app.log > new; cat new > app.log; rm new"),
        ("copied", "cp app.log app.log.1; sed 200d app.log.1 > app.log"),
        ("trimmed", "tail -n 30 app.log > new; mv new app.log"),
        ("archived", "cp app.log app.log.1; tail -n 400 app.log.1 > app.log; gzip app.log.1"),
        // Their lines are no longer the newest of the journal.
        ("quiet", "sed -i 200d app.log"),
        ("quiet_copied", "cp app.log app.log.1; tail -n 400 app.log.1 > app.log"),
        ("quiet_archived", "cp app.log app.log.1; tail -n 400 app.log.1 > app.log; gzip app.log.1"),
    ];
    let is_quiet = |name: &str| name.starts_with("quiet");
    let pattern = |name: &str| if is_quiet(name) { "*.log" } else { "app.log" };
    let mut lab = Lab::new(&["n1"], &conf(&edits.map(|(name, _)| (name, pattern(name), ""))));
    let entries = |name: &str, numbers: RangeInclusive<u32>| -> String {
        numbers.map(|number| format!("21:25:06 {name} {number}\n")).collect()
    };
    let others = |name: &str| "other\n".repeat(if is_quiet(name) { 2_000 } else { 0 });
    let expect_text = |lab: &Lab, name: &str, text: String| expect(lab, name, &text.lines().collect::<Vec<_>>());
    for (name, _) in edits {
        fs::create_dir(lab.path(name)).unwrap();
        append(&lab.path(name).join("app.log"), &entries(name, 1..=500));
    }
    lab.start("n1");
    edits.iter().for_each(|(name, _)| expect_text(&lab, name, entries(name, 1..=500)));
    for (name, _) in edits.into_iter().filter(|(name, _)| is_quiet(name)) {
        append(&lab.path(name).join("other.log"), &others(name));
        expect_text(&lab, name, entries(name, 1..=500) + &others(name));
    }
    lab.stop("n1");
    for (name, script) in edits {
        append(&lab.path(name).join("app.log"), &entries(name, 501..=501));
        assert!(Command::new("sh").args(["-ec", script]).current_dir(lab.path(name)).status().unwrap().success());
        append(&lab.path(name).join("app.log"), &entries(name, 502..=502));
    }
    lab.start("n1");
    for (name, _) in edits {
        let has_last = || lab.lines(name).iter().any(|line| line.ends_with(" 502"));
        eventually(&format!("the last line of {name}"), || has_last().then_some(()));
        expect_text(&lab, name, entries(name, 1..=502) + &others(name));
    }
    let logs = text(&lab.run("n1", &["logs"]));
    assert!(!logs.contains("missing"), "{logs}");
}

#[test]
fn changes_of_open_files_lose_no_line() {
    let conf = conf(&[
        ("hole", "app.log", ""),
        ("same", "app.log", ""),
        ("last", "*.log", ""),
        ("copies", "*.log", ""),
        ("header", "*.log", ""),
        ("archives", "app.log*", ""),
        ("deep", "**/*.log", "exclude = [\"debug*\"]"),
        ("windows", "*.log", ""),
        ("traces", "*.log", "multiline = \"auto\""),
        ("trimmed", "app.log", ""),
        ("edited", "app.log", ""),
    ]);
    let mut lab = Lab::new(&["n1"], &conf);
    for name in ["hole", "same", "last", "copies", "header", "archives", "deep/a/b", "windows", "traces"] {
        fs::create_dir_all(lab.path(name)).unwrap();
    }
    fs::create_dir(lab.path("trimmed")).unwrap();
    fs::create_dir(lab.path("edited")).unwrap();
    let wait_for = |lab: &Lab, log: &str, lines: usize| {
        eventually(&format!("{lines} lines of {log}"), || (lab.lines(log).len() >= lines).then_some(()));
    };
    // A writer that does not append continues behind a hole.
    let mut writer = File::create(lab.path("hole/app.log")).unwrap();
    let long = "x".repeat(60_000);
    write!(writer, "1\n{long}\n").unwrap();
    fs::write(lab.path("same/app.log"), format!("{}\n", banner())).unwrap();
    fs::write(lab.path("last/app.log"), "first line\nlast line, without a newline").unwrap();
    fs::write(lab.path("copies/app.log"), "1\n").unwrap();
    let (columns, first, second) = (banner(), "1".repeat(9_000), "2".repeat(5_000));
    fs::write(lab.path("header/1.log"), format!("{columns}\n{first}\n")).unwrap();
    fs::write(lab.path("archives/app.log.1"), "1\n").unwrap();
    compress(&lab.path("archives/app.log.1"));
    fs::write(lab.path("archives/app.log"), "2\n").unwrap();
    for (name, line) in [("0.log", "0"), ("a/1.log", "1"), ("a/b/2.log", "2"), ("a/debug.log", "no")] {
        fs::write(lab.path("deep").join(name), format!("{line}\n")).unwrap();
    }
    let utf16 = "\u{feff}Grüße\r\n2\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
    fs::write(lab.path("windows/16.log"), utf16).unwrap();
    fs::write(lab.path("windows/8.log"), "\u{feff}8\r\n").unwrap();
    fs::write(lab.path("traces/app.log"), "ERROR x\n\tat a\n\tat b\nINFO y\n").unwrap();
    let timed: Vec<String> = (1..=40).map(|number| format!("21:25:06 line {number}")).collect();
    fs::write(lab.path("trimmed/app.log"), timed.join("\n") + "\n").unwrap();
    let mut entries: Vec<String> = (1..=500).map(|number| format!("21:25:06 entry {number}")).collect();
    let edit =
        |lab: &Lab, entries: &[String]| fs::write(lab.path("edited/app.log"), entries.join("\n") + "\n").unwrap();
    edit(&lab, &entries);
    lab.start("n1");
    wait_for(&lab, "hole", 2);
    wait_for(&lab, "same", 1);
    wait_for(&lab, "copies", 1);
    wait_for(&lab, "header", 2);
    wait_for(&lab, "trimmed", 40);
    wait_for(&lab, "edited", 500);
    // An editor that writes in place: another line, one less, the same text, the newest lines.
    entries.push("21:25:07 next".into());
    edit(&lab, &entries);
    wait_for(&lab, "edited", 501);
    let removed = entries.remove(7);
    edit(&lab, &entries);
    edit(&lab, &entries);
    append(&lab.path("edited/app.log"), "21:25:08 behind\n");
    wait_for(&lab, "edited", 502);
    entries.push("21:25:08 behind".into());
    edit(&lab, &entries[100..]);
    // `tail -n 25 app.log > app.new && mv app.new app.log`
    fs::write(lab.path("trimmed/app.new"), timed[15..].join("\n") + "\nnext\n").unwrap();
    fs::rename(lab.path("trimmed/app.new"), lab.path("trimmed/app.log")).unwrap();
    // Another file with the same header is no copy, though it is shorter.
    fs::write(lab.path("header/2.log"), format!("{columns}\n{second}\n")).unwrap();
    copytruncate(&lab.path("hole/app.log"), &lab.path("hole/app.log.1"));
    assert!(writer.stream_position().unwrap() > 60_000);
    writeln!(writer, "2").unwrap();
    // The service starts again and prints the same text.
    fs::write(lab.path("same/app.log"), format!("{}\n", banner())).unwrap();
    copytruncate(&lab.path("copies/app.log"), &lab.path("copies/app-20261218.log"));
    append(&lab.path("copies/app.log"), "2\n");
    expect(&lab, "hole", &["1", &long, "2"]);
    expect(&lab, "same", &[&banner(), &banner()]);
    expect(&lab, "copies", &["1", "2"]);
    expect(&lab, "header", &[&columns, &first, &columns, &second]);
    expect(&lab, "archives", &["2"]);
    expect(&lab, "deep", &["0", "1", "2"]);
    expect(&lab, "windows", &["Grüße", "2", "8"]);
    expect(&lab, "trimmed", &timed.iter().map(String::as_str).chain(["next"]).collect::<Vec<_>>());
    append(&lab.path("edited/app.log"), "21:25:09 last\n");
    entries.extend([removed, "21:25:09 last".into()]);
    expect(&lab, "edited", &entries.iter().map(String::as_str).collect::<Vec<_>>());
    expect(&lab, "traces", &["ERROR x#012\tat a#012\tat b", "INFO y"]);
    expect(&lab, "last", &["first line", "last line, without a newline"]);
    // Its line break is no empty line.
    append(&lab.path("last/app.log"), "\nnext\n");
    expect(&lab, "last", &["first line", "last line, without a newline", "next"]);
    expect(&lab, "copies", &["1", "2"]);
}

/// A busy machine lets the daemon wait, and so does a full disk.
#[test]
fn texts_that_come_and_go_before_the_first_read_are_not_lost() {
    let mut lab = Lab::new(&["n1"], &conf(&[("app", "*.log", "")]));
    fs::create_dir(lab.path("app")).unwrap();
    let file = |name: &str| lab.path("app").join(name);
    let (quiet, busy, other) = (file("quiet.log"), file("busy.log"), file("other.log"));
    for log in [&quiet, &busy] {
        append(log, "before the first start\n");
        copytruncate(log, &log.with_extension("log.2"));
    }
    append(&other, "other\n");
    lab.start("n1");
    expect(&lab, "app", &["other"]);
    let pid = Pid::from_raw(lab.pid("n1").try_into().unwrap());
    kill(pid, Signal::SIGSTOP).unwrap();
    waitpid(pid, Some(WaitPidFlag::WUNTRACED)).unwrap();
    for (log, line) in [(&quiet, "quiet 1\n"), (&busy, "busy 1\n")] {
        append(log, line);
        copytruncate(log, &log.with_extension("log.1"));
    }
    append(&busy, "busy 2\n");
    kill(pid, Signal::SIGCONT).unwrap();
    expect(&lab, "app", &["other", "quiet 1", "busy 1", "busy 2"]);
}

#[test]
fn a_copy_that_is_being_made_is_no_missed_file() {
    let mut lab = Lab::new(&["n1"], &conf(&[("app", "app.log", "")]));
    fs::create_dir(lab.path("app")).unwrap();
    let (log, copy) = (lab.path("app/app.log"), lab.path("app/app.log.1"));
    append(&log, "1\n");
    lab.start("n1");
    expect(&lab, "app", &["1"]);
    lab.stop("n1");
    copytruncate(&log, &lab.path("app/app.log.2"));
    append(&log, "2\n");
    File::create(&copy).unwrap();
    lab.start("n1");
    expect(&lab, "app", &["1", "2"]);
    append(&log, "3\n");
    copytruncate(&log, &copy);
    append(&log, "the last\n");
    eventually("the last line", || lab.lines("app").contains(&"the last".into()).then_some(()));
    expect(&lab, "app", &["1", "2", "3", "the last"]);
}

/// A service that begins a file every day.
#[test]
#[ignore = "release tier"]
fn dates_in_patterns_follow_the_day() {
    let mut lab = Lab::new(&["n1"], &conf(&[("days", "app-%Y-%m-%d.log", "")]));
    fs::create_dir(lab.path("days")).unwrap();
    let today = text(&Command::new("date").arg("+%Y-%m-%d").output().unwrap());
    let file = |date: &str| lab.path("days").join(format!("app-{}.log", date.trim()));
    let (old, today, next, missed, debug) =
        (file("2001-01-01"), file(&today), file("2999-01-01"), file("2999-01-02"), file("debug"));
    for (path, line) in [(&old, "old\n"), (&today, "today\n"), (&debug, "debug\n")] {
        append(path, line);
        File::options().write(true).open(path).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    }
    lab.start("n1");
    expect(&lab, "days", &["today"]);
    append(&next, "next 1\n");
    append(&today, "late\n");
    expect(&lab, "days", &["today", "next 1", "late"]);
    lab.stop("n1");
    append(&next, "next 2\n");
    append(&missed, "missed\n");
    lab.start("n1");
    expect(&lab, "days", &["today", "next 1", "late", "next 2", "missed"]);
    // Written again, it is read from its start.
    append(&old, "again\n");
    expect(&lab, "days", &["today", "next 1", "late", "next 2", "missed", "old", "again"]);
    // Complete for a day, it is closed, and opened again for another line. With the next line of another file, the
    // events of this one are over: with them, another time would look like another text.
    append(&today, "last\n");
    expect(&lab, "days", &["today", "next 1", "late", "next 2", "missed", "old", "again", "last"]);
    assert!(Command::new("touch").arg("--date=@0").args([&old, &missed]).status().unwrap().success());
    let open_files = format!("/proc/{}/fd", lab.pid("n1"));
    let is_open = |file: &Path| {
        fs::read_dir(&open_files).unwrap().flatten().any(|open| fs::read_link(open.path()).is_ok_and(|to| to == file))
    };
    eventually("the old files are closed", || (!is_open(&old) && !is_open(&missed)).then_some(()));
    assert!(is_open(&next));
    // Another time alone is no other text.
    assert!(Command::new("touch").arg(&missed).status().unwrap().success());
    eventually("the touched file is opened", || is_open(&missed).then_some(()));
    append(&old, "more\n");
    expect(&lab, "days", &["today", "next 1", "late", "next 2", "missed", "old", "again", "last", "more"]);
    assert!(!lab.log("n1").contains("app-2001-01-01.log is longer"), "it was closed, not logd stopped");
}

/// Waits until logd has seen a file quiet for five seconds, which a last line without its break shows.
fn wait_for_quiet(lab: &Lab) {
    let before = lab.lines("clock").len();
    append(&lab.path("clock/app.log"), if before == 0 { "tick" } else { "\ntick" });
    eventually("a last line without its break", || (lab.lines("clock").len() > before).then_some(()));
}

#[test]
#[ignore = "release tier"]
fn writers_may_pause_for_long() {
    let logs = [("clock", ""), ("worker", ""), ("open", ""), ("blocks", ""), ("brief", "max_quiet = \"5s\"")];
    let mut lab = Lab::new(&["n1"], &conf(&logs.map(|(name, keys)| (name, "app.log", keys))));
    for (name, _) in logs {
        fs::create_dir(lab.path(name)).unwrap();
        append(&lab.path(name).join("app.log"), if name == "clock" { "" } else { "first\n" });
    }
    lab.start("n1");
    logs[1..].iter().for_each(|(name, _)| expect(&lab, name, &["first"]));
    let open = |name: &str| OpenOptions::new().append(true).open(lab.path(name).join("app.log")).unwrap();
    let (mut worker, mut buffered, mut brief) = (open("worker"), open("open"), open("brief"));
    write!(buffered, "half").unwrap();
    write!(brief, "never ended").unwrap();
    let block = "x".repeat(4096);
    append(&lab.path("blocks/app.log"), &block);
    for name in ["worker", "brief"] {
        fs::rename(lab.path(name).join("app.log"), lab.path(name).join("app.log.1")).unwrap();
        append(&lab.path(name).join("app.log"), "new\n");
    }
    expect(&lab, "worker", &["first", "new"]);
    wait_for_quiet(&lab);
    wait_for_quiet(&lab);
    writeln!(worker, "late").unwrap();
    writeln!(buffered, " a line").unwrap();
    append(&lab.path("blocks/app.log"), "y\n");
    expect(&lab, "worker", &["first", "new", "late"]);
    expect(&lab, "open", &["first", "half a line"]);
    expect(&lab, "blocks", &["first", &format!("{block}y")]);
    expect(&lab, "brief", &["first", "new", "never ended"]);
    let is_open = |lab: &Lab, name: &str| {
        let open = fs::read_dir(format!("/proc/{}/fd", lab.pid("n1"))).unwrap().flatten();
        open.filter_map(|open| fs::read_link(open.path()).ok()).any(|to| to.to_string_lossy().contains(name))
    };
    eventually("the quiet file is closed", || (!is_open(&lab, "brief/app.log.1")).then_some(()));
    // The renamed file is followed across a restart, and until it is deleted.
    lab.stop("n1");
    writeln!(worker, "while stopped").unwrap();
    lab.start("n1");
    expect(&lab, "worker", &["first", "new", "late", "while stopped"]);
    fs::remove_file(lab.path("worker/app.log.1")).unwrap();
    eventually("the deleted file is closed", || (!is_open(&lab, "worker/app.log.1")).then_some(()));
}

#[test]
fn files_of_other_logs_are_no_rotated_copies() {
    // Each log, and a file that has all its lines and one more.
    let others = [("a", "b/app.log"), ("c", "c/app.info"), ("d", "d/app-2.log"), ("e", "e/tenant/app.log")];
    let mut lab = Lab::new(&["n1"], &conf(&others.map(|(name, _)| (name, "app.log", ""))));
    let start = |name: &str| format!("21:25:06 {name} starts\n").repeat(if name == "d" { 2 } else { 500 });
    for (name, other) in others {
        for path in [lab.path(name).join("app.log"), lab.path(other)] {
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            append(&path, &start(name));
        }
    }
    lab.start("n1");
    others.iter().for_each(|(name, _)| expect(&lab, name, &start(name).lines().collect::<Vec<_>>()));
    lab.stop("n1");
    for (name, other) in others {
        fs::write(lab.path(name).join("app.log"), "next\n").unwrap();
        append(&lab.path(other), "private\n");
    }
    lab.start("n1");
    for (name, _) in others {
        expect(&lab, name, &start(name).lines().chain(["next"]).collect::<Vec<_>>());
    }
    let logs = text(&lab.run("n1", &["logs"]));
    assert_eq!(logs.matches("may be missing").count(), others.len(), "{logs}");
}

/// Each generation begins with the same header, and logd has read nothing else of the first.
#[test]
fn generations_behind_a_known_header_arrive_in_order() {
    let names = ["renamed", "renamedgzip", "copied", "copiedgzip", "equalgzip"];
    let mut lab = Lab::new(&["n1"], &conf(&names.map(|name| (name, "app.log", ""))));
    let set_age = |path: &Path, minutes: u64| {
        File::open(path).unwrap().set_modified(SystemTime::now() - Duration::from_secs(60 * minutes)).unwrap();
    };
    for name in names {
        fs::create_dir(lab.path(name)).unwrap();
        append(&lab.path(name).join("app.log"), "header\n");
        set_age(&lab.path(name).join("app.log"), 4);
    }
    lab.start("n1");
    names.iter().for_each(|name| expect(&lab, name, &["header"]));
    lab.stop("n1");
    for name in names {
        let log = lab.path(name).join("app.log");
        for (number, row) in [(3, "a\n"), (2, "b\n"), (1, "c\n")] {
            let rotated = lab.path(name).join(format!("app.log.{number}"));
            if name.starts_with("copied") {
                copytruncate(&log, &rotated)
            } else {
                fs::rename(&log, &rotated).unwrap()
            }
            append(&log, &format!("header\n{}", if name == "equalgzip" { "" } else { row }));
            set_age(&rotated, number);
            if name.ends_with("gzip") {
                compress(&rotated);
            }
        }
    }
    lab.start("n1");
    for name in &names[..4] {
        eventually(name, || lab.lines(name).contains(&"c".to_owned()).then_some(()));
        assert_eq!(lab.lines(name), ["header", "header", "a", "header", "b", "header", "c"], "{name}");
    }
    let shows = |note: &str| text(&lab.run("n1", &["logs"])).contains(note).then_some(());
    eventually("equal generations are reported", || shows("equalgzip/app.log.2.gz is not read"));
}

#[test]
fn truncation_without_a_copy_is_noted() {
    let mut lab = Lab::new(&["n1"], &conf(&[("a", "app.log", "")]));
    fs::create_dir(lab.path("a")).unwrap();
    append(&lab.path("a/app.log"), "the first run\n");
    lab.start("n1");
    expect(&lab, "a", &["the first run"]);
    fs::write(lab.path("a/app.log"), "another\n").unwrap();
    expect(&lab, "a", &["the first run", "another"]);
    assert!(text(&lab.run("n1", &["logs"])).contains("app.log was truncated without a copy"));
}
