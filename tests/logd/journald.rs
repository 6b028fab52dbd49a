//! A real journald as an input, in a mount namespace with its own `/run`.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use lab::Need::{File, Root};
use lab::logs::{Lab, check_exactly_once};
use lab::{Program, eventually, faketime, needs, ok};

const JOURNALD: &str = "/usr/lib/systemd/systemd-journald";

/// Starts journald. Returns it with the path of its root directory.
fn start_journald(lab: &Lab) -> (Program, PathBuf) {
    needs(&[Root, File(JOURNALD), File("/etc/machine-id")]);
    let pid_file = lab.path("journald.pid");
    let script = format!(
        "mount -t tmpfs none /run && mkdir -p /run/systemd/journal /run/log/journal && echo $$ > {} && exec {JOURNALD}",
        pid_file.display()
    );
    let mut command = Command::new("unshare");
    command.args(["--mount", "--propagation", "private", "sh", "-c", &script]);
    let program = Program::start(&mut command);
    let pid = eventually("journald starts", || {
        let pid = fs::read_to_string(&pid_file).ok()?;
        pid.ends_with('\n').then(|| pid.trim().to_owned())
    });
    let root = PathBuf::from(format!("/proc/{pid}/root"));
    eventually("journald listens", || root.join("run/systemd/journal/socket").exists().then_some(()));
    // logd runs `journalctl`, which must read the journal in that namespace.
    fs::create_dir_all(lab.path("bin")).unwrap();
    let wrapper = lab.path("bin/journalctl");
    fs::write(&wrapper, format!("#!/bin/sh\nexec nsenter --mount=/proc/{pid}/ns/mnt /usr/bin/journalctl \"$@\"\n"))
        .unwrap();
    fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755)).unwrap();
    (program, root)
}

#[test]
#[ignore = "system tier"]
fn journald_entries_are_read_exactly_once() {
    let conf = "[log.system]\ninput = \"journald\"\n[managers.n1]\nlogfile = \"{out}/%{l}\"\n";
    let mut lab = Lab::new(&["n1"], conf);
    let (_journald, root) = start_journald(&lab);
    let socket = UnixDatagram::unbound().unwrap();
    let log = |from: u64, to: u64| {
        for number in from..=to {
            let entry = format!("MESSAGE=entry {number}\nPRIORITY=4\nSYSLOG_IDENTIFIER=tester\n");
            socket.send_to(entry.as_bytes(), root.join("run/systemd/journal/socket")).unwrap();
        }
    };
    let path = format!("{}:{}", lab.path("bin").display(), std::env::var("PATH").unwrap_or_default());
    let environment = [("PATH", path.as_str())];
    let received = |lab: &Lab| {
        // The journal also has messages of the kernel.
        let lines = lab.lines("system").into_iter().filter(|line| line.contains(" tester "));
        lines.collect::<Vec<String>>()
    };
    let wait_for_entries = |lab: &Lab, count: usize| {
        eventually(&format!("{count} entries"), || (received(lab).len() >= count).then_some(()));
    };
    // Entries are logged before the first start, while logd reads, and while it is dead.
    log(1, 50);
    lab.start_with("n1", &environment);
    wait_for_entries(&lab, 50);
    log(51, 100);
    wait_for_entries(&lab, 60);
    lab.kill("n1");
    log(101, 150);
    lab.start_with("n1", &environment);
    log(151, 200);
    wait_for_entries(&lab, 200);
    let lines = received(&lab);
    assert!(lines[0].starts_with("<12>1 "), "{:?}", lines[0]);
    let messages: Vec<String> = lines.iter().map(|line| line.rsplit_once(" - - ").unwrap().1.to_owned()).collect();
    check_exactly_once(&messages, &BTreeMap::from([("entry".into(), 200)]));
}

#[test]
#[ignore = "release tier"]
fn parts_of_containers_are_joined_across_crash() {
    let conf = "[log.a]\ninput = \"journald\"\ncontainer = \"docker\"\norigin = true\nmultiline = \"auto\"\n\
                [managers.n1]\nlogfile = \"{out}/%{l}\"\n";
    let mut lab = Lab::new(&["n1"], conf);
    let (_journald, root) = start_journald(&lab);
    let socket = UnixDatagram::unbound().unwrap();
    let log = |name: &str, fields: &[u8]| {
        let entry = [format!("CONTAINER_ID={name}1\nCONTAINER_NAME={name}\nPRIORITY=6\n").as_bytes(), fields].concat();
        socket.send_to(&entry, root.join("run/systemd/journal/socket")).unwrap();
    };
    let lines_of = |lab: &Lab, name: &str| {
        eventually("a line arrives", || {
            let printed = lab.run("n1", &["cat", "a", "--bare", "--origin", name]).stdout;
            String::from_utf8(printed).ok().filter(|lines| !lines.is_empty())
        })
    };
    let path = format!("{}:{}", lab.path("bin").display(), std::env::var("PATH").unwrap_or_default());
    // The first part ends within a character.
    log("web", b"CONTAINER_PARTIAL_MESSAGE=true\nMESSAGE=Gr\xc3\n");
    log("db", b"MESSAGE=ready\n");
    lab.start_with("n1", &[("PATH", &path)]);
    assert_eq!(lines_of(&lab, "db"), "ready\n");
    lab.kill("n1");
    log("web", b"MESSAGE=\xbcn\n");
    log("web", b"MESSAGE= at a.B\n");
    lab.start_with("n1", &[("PATH", &path)]);
    assert_eq!(lines_of(&lab, "web"), "Grün#012 at a.B\n");
    assert_eq!(lines_of(&lab, "db"), "ready\n");
}

const JOURNAL_REMOTE: &str = "/usr/lib/systemd/systemd-journal-remote";

/// A directory of journal files, which `journalctl` of the lab's `PATH` reads.
struct JournalFiles {
    dir: PathBuf,
    entries: u64,
}

impl JournalFiles {
    fn new(lab: &Lab) -> Self {
        let dir = lab.path("journal");
        fs::create_dir_all(&dir).unwrap();
        fs::create_dir_all(lab.path("bin")).unwrap();
        let wrapper = lab.path("bin/journalctl");
        let script = format!("#!/bin/sh\nexec /usr/bin/journalctl --directory={} \"$@\"\n", dir.display());
        fs::write(&wrapper, script).unwrap();
        fs::set_permissions(&wrapper, fs::Permissions::from_mode(0o755)).unwrap();
        Self { dir, entries: 0 }
    }

    /// Adds entries of a boot, with a clock that is ahead by so many seconds.
    fn add(&mut self, boot: char, ahead_s: u64, messages: &[String]) {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs() + ahead_s;
        let mut export = String::new();
        for message in messages {
            self.entries += 1;
            export.push_str(&format!(
                "__REALTIME_TIMESTAMP={}\n__MONOTONIC_TIMESTAMP={}\n_BOOT_ID={}\n_HOSTNAME=web7\n\
                 SYSLOG_IDENTIFIER=app\nPRIORITY=6\n{message}\n\n",
                now * 1_000_000 + self.entries,
                5_000_000 + self.entries,
                boot.to_string().repeat(32),
            ));
        }
        let input = self.dir.with_extension("export");
        fs::write(&input, export).unwrap();
        let mut command = Command::new(JOURNAL_REMOTE);
        let output = command.arg("-o").arg(self.dir.join("system.journal")).arg(&input).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }

    /// The machine starts again and has a new journal, as with `Storage=volatile`.
    fn wipe(&self) {
        fs::remove_dir_all(&self.dir).unwrap();
        fs::create_dir(&self.dir).unwrap();
    }
}

fn numbered(from: u64, to: u64) -> Vec<String> {
    (from..=to).map(|number| format!("MESSAGE=entry {number}")).collect()
}

#[test]
#[ignore = "release tier"]
fn entries_removed_unread_are_a_finding() {
    let conf = "[log.system]\ninput = \"journald\"\n[managers.n1]\nlogfile = \"{out}/%{l}\"\n";
    let mut lab = Lab::new(&["n1"], conf);
    let (journald, root) = start_journald(&lab);
    let path = format!("{}:{}", lab.path("bin").display(), std::env::var("PATH").unwrap_or_default());
    let wrapper = lab.path("bin/journalctl");
    let journalctl = |option: &str| ok(Command::new(&wrapper).arg(option));
    let socket = UnixDatagram::unbound().unwrap();
    let log = |text: &str| {
        socket.send_to(format!("MESSAGE={text}\n").as_bytes(), root.join("run/systemd/journal/socket")).unwrap();
        eventually("journald has the entry", || journalctl("--output=cat").contains(text).then_some(()));
    };
    log("first entry");
    lab.start_with("n1", &[("PATH", &path)]);
    eventually("the entry", || lab.lines("system").iter().any(|line| line.contains("first entry")).then_some(()));
    lab.stop("n1");

    log("lost entry");
    lab::signal(journald.pid(), nix::sys::signal::Signal::SIGUSR2);
    eventually("the entry is removed", || {
        journalctl("--vacuum-size=1");
        (!journalctl("--output=cat").contains("lost entry")).then_some(())
    });
    log("last entry");
    lab.start_with("n1", &[("PATH", &path)]);
    lab.wait_for_symptoms("n1", &[("log-loses-lines", "system")]);
}

#[test]
#[ignore = "release tier"]
fn suppressed_lines_are_a_finding() {
    needs(&[File(JOURNAL_REMOTE)]);
    let mut lab = Lab::new(&["n1"], "[log.system]\ninput = \"journald\"\n");
    let mut journal = JournalFiles::new(&lab);
    let notice = "MESSAGE=Suppressed 1813 messages from postfix@-.service\n\
                  MESSAGE_ID=a596d6fe7bfa4994828e72309e95d61e\nN_DROPPED=1813\n_TRANSPORT=driver";
    journal.add('b', 0, &[notice.into()]);
    let path = format!("{}:{}", lab.path("bin").display(), std::env::var("PATH").unwrap_or_default());
    lab.start_with("n1", &[("PATH", &path)]);
    lab.wait_for_symptoms("n1", &[("log-loses-lines", "system")]);
    let shown = lab::logs::text(&lab.run("n1", &["logs"]));
    assert!(shown.contains("Suppressed 1813 messages from postfix@-.service"), "{shown}");
}

#[test]
#[ignore = "release tier"]
fn new_journals_are_read_from_their_first_entry() {
    needs(&[File(JOURNAL_REMOTE)]);
    let conf = "[log.system]\ninput = \"journald\"\n[managers.n1]\nlogfile = \"{out}/%{l}\"\n";
    let mut lab = Lab::new(&["n1"], conf);
    let mut journal = JournalFiles::new(&lab);
    let path = format!("{}:{}", lab.path("bin").display(), std::env::var("PATH").unwrap_or_default());
    let environment = [("PATH", path.as_str())];
    let messages = |lab: &Lab| -> Vec<String> {
        lab.lines("system").iter().map(|line| line.rsplit_once(" - - ").unwrap().1.to_owned()).collect()
    };
    let expect = |lab: &Lab, entries: u64| {
        eventually(&format!("{entries} entries"), || (messages(lab).len() as u64 >= entries).then_some(()));
        check_exactly_once(&messages(lab), &BTreeMap::from([("entry".into(), entries)]));
    };
    journal.add('b', 0, &numbered(1, 20));
    lab.start_with("n1", &environment);
    expect(&lab, 20);
    lab.stop("n1");
    // More than the ten entries that `--follow` shows, and no later one that would make it show the others.
    journal.add('b', 0, &numbered(21, 45));
    // The machine was started again in between, and keeps its journal.
    journal.add('e', 0, &numbered(46, 70));
    lab.start_with("n1", &environment);
    expect(&lab, 70);
    lab.stop("n1");
    // A new boot, with a clock that is ahead; then another one, with the right time.
    journal.wipe();
    journal.add('c', 864_000, &numbered(71, 75));
    lab.start_with("n1", &environment);
    expect(&lab, 75);
    lab.stop("n1");
    journal.wipe();
    journal.add('d', 0, &numbered(76, 80));
    lab.start_with("n1", &environment);
    expect(&lab, 80);
    journal.add('d', 0, &["MESSAGE=first of two\nMESSAGE=second of two".into()]);
    let last = eventually("the last entry", || messages(&lab).get(80).cloned());
    assert_eq!(last, "first of two#012second of two");
    // The machine was off for longer than clients are remembered.
    lab.stop("n1");
    journal.add('d', 0, &["MESSAGE=next".into()]);
    let library = faketime().display().to_string();
    let clock = [("FAKETIME", "+30d"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1"), ("NO_FAKE_STAT", "1")];
    lab.start_with("n1", &[environment.as_slice(), &[("LD_PRELOAD", library.as_str())], &clock].concat());
    assert_eq!(eventually("the next entry", || messages(&lab).get(81).cloned()), "next");
}
