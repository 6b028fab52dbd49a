//! Random writes, rotations, stalls and kills. The model is the list of entries that each service wrote: all arrive,
//! whole, once and in their order, and none of another service does.
//!
//! How long writers may pause is in `followed_files.rs`, because each such pause takes seconds.

use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::path::PathBuf;
use std::time::Duration;

use lab::logs::{Lab, text};
use lab::{Random, eventually};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;

use super::followed_files::{append, compress, conf, copytruncate};

#[derive(Debug, Clone, Copy, PartialEq)]
enum Rotation {
    Rename,
    Compress,
    CopyTruncate,
    /// Renamed to a date, and an empty file created.
    Create,
    /// Copied to a name with a date, which the pattern matches, too.
    DateExt,
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Habit {
    Lines,
    /// An old worker goes on writing to the renamed file.
    Worker,
    /// It writes blocks of 4096 bytes.
    Buffer,
    /// Its entries have three lines, and rotations come between them.
    Traces,
    /// A second instance in the next directory has the same lines until the first rotation.
    Twin,
}

const SERVICES: [(&str, Rotation, Habit); 11] = [
    ("rename", Rotation::Rename, Habit::Lines),
    ("copytruncate", Rotation::CopyTruncate, Habit::Lines),
    ("create", Rotation::Create, Habit::Lines),
    ("dateext", Rotation::DateExt, Habit::Lines),
    ("compress", Rotation::Compress, Habit::Lines),
    ("worker", Rotation::Rename, Habit::Worker),
    ("buffer", Rotation::CopyTruncate, Habit::Buffer),
    ("renamedtraces", Rotation::Rename, Habit::Traces),
    ("copiedtraces", Rotation::CopyTruncate, Habit::Traces),
    ("compressedtraces", Rotation::Compress, Habit::Traces),
    ("twin", Rotation::Compress, Habit::Twin),
];

struct Service {
    name: &'static str,
    rotation: Rotation,
    habit: Habit,
    dir: PathBuf,
    rotations: u64,
    entries: Vec<String>,
    /// What it has not written yet.
    buffer: String,
    /// The file that was rotated last, and the lines that it got after that.
    old: Option<File>,
    late: Vec<String>,
}

impl Service {
    fn log(&self) -> PathBuf {
        self.dir.join("app.log")
    }

    fn twin(&self) -> PathBuf {
        self.dir.with_file_name("other").join("app.log")
    }

    fn add(&mut self, entries: u64) {
        for _ in 0..entries {
            let more = if self.habit == Habit::Traces { "\n\tat a\n\tat b" } else { "" };
            let entry = format!("21:25:06 {} {}{more}", self.name, self.entries.len() + 1);
            self.buffer.push_str(&format!("{entry}\n"));
            self.entries.push(entry.replace('\n', "#012"));
        }
    }

    fn flush(&mut self, bytes: usize) {
        let text: String = self.buffer.drain(..bytes).collect();
        append(&self.log(), &text);
        if self.habit == Habit::Twin && self.rotations == 0 {
            append(&self.twin(), &text);
        }
    }

    fn write(&mut self, entries: u64) {
        self.add(entries);
        self.flush(if self.habit == Habit::Buffer { self.buffer.len() / 4096 * 4096 } else { self.buffer.len() });
        if let Some(old) = &mut self.old {
            self.late.push(format!("late {}", self.late.len()));
            old.write_all(format!("{}\n", self.late[self.late.len() - 1]).as_bytes()).unwrap();
        }
    }

    fn rotate(&mut self) {
        let log = self.log();
        if !log.exists() {
            return;
        }
        if self.habit == Habit::Traces {
            self.add(1);
            self.flush(self.buffer.len() - "\tat b\n".len());
        }
        self.old = (self.habit == Habit::Worker).then(|| OpenOptions::new().append(true).open(&log).unwrap());
        self.rotations += 1;
        let numbered = |number: u64, ending: &str| self.dir.join(format!("app.log.{number}{ending}"));
        for (number, ending) in (1..self.rotations).rev().flat_map(|number| [(number, ""), (number, ".gz")]) {
            let _ = fs::rename(numbered(number, ending), numbered(number + 1, ending));
        }
        let date = 20_261_200 + self.rotations;
        match self.rotation {
            Rotation::Rename | Rotation::Compress => fs::rename(&log, numbered(1, "")).unwrap(),
            Rotation::CopyTruncate => copytruncate(&log, &numbered(1, "")),
            Rotation::Create => fs::rename(&log, self.dir.join(format!("app.log-{date}"))).unwrap(),
            Rotation::DateExt => copytruncate(&log, &self.dir.join(format!("app-{date}.log"))),
        }
        match self.rotation {
            Rotation::Compress => compress(&numbered(1, "")),
            Rotation::Create => drop(File::create(&log).unwrap()),
            _ => {}
        }
        match self.habit {
            Habit::Traces => self.flush(self.buffer.len()),
            Habit::Twin => append(&self.twin(), "21:25:06 of the other instance\n"),
            _ => {}
        }
    }

    /// The first difference between the model and what has arrived.
    fn difference(&self, lab: &Lab) -> Option<String> {
        let (mut late, found): (Vec<String>, Vec<String>) =
            lab.lines(self.name).into_iter().partition(|line| line.starts_with("late "));
        late.sort_by_key(|line| (line.len(), line.clone()));
        [(found, &self.entries), (late, &self.late)].into_iter().find_map(|(found, written)| {
            let at = (0..found.len().max(written.len())).find(|at| found.get(*at) != written.get(*at))?;
            Some(format!("{}: {:?} instead of {:?}", self.name, found.get(at), written.get(at)))
        })
    }
}

fn steps() -> u64 {
    lab::setting("EC_LOGD_ROTATIONS").unwrap_or(130)
}

#[test]
#[ignore = "release tier"]
fn random_rotations_and_kills_lose_no_line() {
    let seeds = lab::setting("EC_LOGD_SEED").map_or_else(|| (1..=4).collect(), |seed| vec![seed]);
    // They mostly wait.
    std::thread::scope(|scope| {
        for seed in seeds {
            scope.spawn(move || play(seed));
        }
    });
}

/// Does something while the daemon does not run, so that no time passes for it in between.
fn stalled(lab: &Lab, work: impl FnOnce()) {
    let pid = lab.is_running("n1").then(|| Pid::from_raw(lab.pid("n1").try_into().unwrap()));
    if let Some(pid) = pid {
        kill(pid, Signal::SIGSTOP).unwrap();
        waitpid(pid, Some(WaitPidFlag::WUNTRACED)).unwrap();
    }
    work();
    pid.into_iter().for_each(|pid| kill(pid, Signal::SIGCONT).unwrap());
}

fn play(seed: u64) {
    let logs = SERVICES.map(|(name, rotation, habit)| {
        let pattern = if rotation == Rotation::DateExt { "*.log" } else { "app.log" };
        (name, pattern, if habit == Habit::Traces { "multiline = \"auto\"" } else { "" })
    });
    let mut lab = Lab::new(&["n1"], &conf(&logs));
    let mut services = SERVICES.map(|(name, rotation, habit)| {
        let (dir, entries, buffer, late) = (lab.path(name), Vec::new(), String::new(), Vec::new());
        Service { name, rotation, habit, dir, rotations: 0, entries, buffer, old: None, late }
    });
    fs::create_dir(lab.path("other")).unwrap();
    for service in &mut services {
        fs::create_dir(&service.dir).unwrap();
        service.add(5);
        service.flush(service.buffer.len());
    }
    let mut random = Random(seed);
    lab.start("n1");
    for service in &services {
        eventually("the first lines", || (lab.lines(service.name).len() >= 5).then_some(()));
    }
    for _ in 0..steps() {
        let service = &mut services[random.index(SERVICES.len())];
        match random.below(8) {
            0..4 => service.write(1 + random.below(1_000)),
            // An entry is complete after a quiet second, which a busy machine may put between its lines.
            4 | 5 if service.habit == Habit::Traces => stalled(&lab, || service.rotate()),
            4 | 5 => service.rotate(),
            6 if lab.is_running("n1") => lab.kill("n1"),
            6 => lab.start("n1"),
            _ => std::thread::sleep(Duration::from_millis(random.below(50))),
        }
    }
    if !lab.is_running("n1") {
        lab.start("n1");
    }
    for service in &mut services {
        service.add(1);
        service.flush(service.buffer.len());
    }
    let run = format!("EC_LOGD_SEED={seed} EC_LOGD_ROTATIONS={}", steps());
    for service in &services {
        let is_done = |lines: Vec<String>| {
            service.entries.last().into_iter().chain(service.late.last()).all(|last| lines.contains(last))
        };
        eventually(&format!("{run}: the last line of {}", service.name), || {
            is_done(lab.lines(service.name)).then_some(())
        });
    }
    let differences: Vec<String> = services.iter().filter_map(|service| service.difference(&lab)).collect();
    assert!(differences.is_empty(), "{run}: {differences:#?}\n{}", text(&lab.run("n1", &["logs"])));
}
