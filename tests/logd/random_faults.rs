//! Random faults at the same time: killed daemons, silent and broken connections, and full disks. Managers
//! must write every line exactly once, in the order of its source.
//!
//! There are two nodes and two managers; the node `n2` is also a manager. The test runs in rounds: after each
//! one, all lines that were sent must have arrived, and the next one uses new files. A seed determines the
//! faults, but not how the processes interleave.
//!
//! `EC_LOGD_STORY_S` sets the duration, `EC_LOGD_SEED` the seed, and `EC_LOGD_STORY_KILLS` the least number
//! of kills on either side, for which the test may take longer. The full run, 20 minutes with a thousand
//! kills on either side:
//!
//! ```sh
//! EC_LOGD_STORY_S=1200 EC_LOGD_STORY_KILLS=1000 tests/run --release-checks logd::random_faults
//! ```

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use lab::logs::{Client, Lab, check_exactly_once};
use lab::{Random, Tmpfs, eventually, setting};

/// `{round}` stands for the directory of a round.
const CONF: &str = r#"
[log.mainlog]
subscribers = ["m1", "n2"]
[log.acctlog]
mode = "fast"
subscribers = ["m1", "n2"]
[managers.m1]
logfile = "{out}/{round}/m1/%{l}.%{n}"
max_idle = "1s"
[managers.n2]
logfile = "{out}/{round}/n2/%{l}"
"#;

/// The longest round. It bounds the size of files and journals.
const ROUND: Duration = Duration::from_secs(60);
/// In every third full round, one node is disconnected for this time, which is longer than leases and
/// timeouts.
const LONG_DISCONNECT: Duration = Duration::from_secs(45);
/// The pause of a sender between two batches, which limits the space that a round needs.
const SEND_PAUSE: Duration = Duration::from_millis(10);
/// The port of the log service.
const PORT: u16 = 4802;

/// A TCP proxy between managers and a node, which can delay or break connections.
#[derive(Clone)]
struct Proxy {
    /// Holds all data back, without closing connections.
    silent: Arc<AtomicBool>,
    /// Both ends of every connection so far.
    connections: Arc<Mutex<Vec<TcpStream>>>,
    forwarded_bytes: Arc<AtomicU64>,
}

impl Proxy {
    /// Forwards connections from one address to another.
    fn start(from: &str, to: String) -> Self {
        let proxy = Self { silent: Arc::default(), connections: Arc::default(), forwarded_bytes: Arc::default() };
        let listener = TcpListener::bind((from, PORT)).unwrap();
        let accepting = proxy.clone();
        std::thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let Ok(server) = TcpStream::connect((to.as_str(), PORT)) else { continue };
                for (from, to) in [(&client, &server), (&server, &client)] {
                    let (from, to) = (from.try_clone().unwrap(), to.try_clone().unwrap());
                    let proxy = accepting.clone();
                    std::thread::spawn(move || proxy.forward(from, to));
                }
                accepting.connections.lock().unwrap().extend([client, server]);
            }
        });
        proxy
    }

    fn forward(&self, mut from: TcpStream, mut to: TcpStream) {
        let mut buffer = vec![0; 16 << 10];
        while let Ok(bytes) = from.read(&mut buffer) {
            while self.silent.load(Ordering::Relaxed) {
                std::thread::sleep(Duration::from_millis(5));
            }
            if bytes == 0 || to.write_all(&buffer[..bytes]).is_err() {
                break;
            }
            self.forwarded_bytes.fetch_add(bytes as u64, Ordering::Relaxed);
        }
        let _ = to.shutdown(Shutdown::Both);
        let _ = from.shutdown(Shutdown::Both);
    }

    fn set_silent(&self, silent: bool) {
        self.silent.store(silent, Ordering::Relaxed);
    }

    fn break_connections(&self) {
        for connection in self.connections.lock().unwrap().drain(..) {
            let _ = connection.shutdown(Shutdown::Both);
        }
    }
}

/// A file that fills a file system. Removed on drop.
struct Filler(PathBuf);

impl Filler {
    fn fill(path: PathBuf) -> Self {
        let mut file = fs::File::create(&path).unwrap();
        while file.write_all(&[b'x'; 64 << 10]).is_ok() {}
        Self(path)
    }
}

impl Drop for Filler {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// The nodes and logs that receive lines, each from two clients.
const SOURCES: [(&str, &str); 3] = [("n1", "mainlog"), ("n1", "acctlog"), ("n2", "mainlog")];

/// Counters for the test's output.
#[derive(Debug, Default)]
struct Totals {
    lines: u64,
    /// By victim.
    kills: BTreeMap<&'static str, u64>,
    disconnects: u64,
    full_disks: u64,
}

impl Totals {
    /// The kills of nodes and of managers. `n2` counts as both.
    fn kills_by_side(&self) -> [u64; 2] {
        let of = |victim: &str| self.kills.get(victim).copied().unwrap_or(0);
        [of("n1") + of("n2"), of("m1") + of("n2")]
    }
}

/// The fields are dropped in this order: the disks are unmounted before the lab removes its directory.
struct Faults {
    fillers: Vec<Filler>,
    _mounts: Vec<Tmpfs>,
    lab: Lab,
    random: Random,
    /// By node.
    proxies: BTreeMap<String, Proxy>,
    /// The mounted file systems.
    disks: Vec<PathBuf>,
    totals: Totals,
}

/// A client that sends lines to a log until it is stopped.
struct Sender {
    node: &'static str,
    log: &'static str,
    id: String,
    /// Returns the number of lines.
    thread: JoinHandle<u64>,
}

impl Faults {
    fn new(seed: u64, round: Duration) -> Self {
        let lab = Lab::new(&["n1", "n2", "m1"], &CONF.replace("{round}", "1"));
        // Twice what the senders write in a round, so that only fillers make a disk full.
        let bytes = (24 + round.as_secs()) << 20;
        let names = ["n1/data", "m1/data", "out"];
        let mounts: Vec<Tmpfs> = names.iter().map(|name| Tmpfs::mount(&lab.path(name), bytes)).collect();
        let disks = names.iter().map(|name| lab.path(name)).collect();
        // The proxies listen in the same network, on host numbers that are higher by 100.
        let proxy_address = |node: &str| {
            let (net, host) = lab.address(node).rsplit_once('.').unwrap();
            format!("{net}.{}", host.parse::<u8>().unwrap() + 100)
        };
        let nodes = ["n1", "n2"];
        lab.advertise(&nodes.map(|node| (node.to_owned(), proxy_address(node))).into());
        let start_proxy = |node: &str| Proxy::start(&proxy_address(node), lab.address(node).to_owned());
        let proxies = nodes.map(|node| (node.to_owned(), start_proxy(node))).into();
        let (fillers, random, totals) = (Vec::new(), Random(seed), Totals::default());
        Self { fillers, _mounts: mounts, lab, random, proxies, disks, totals }
    }

    /// Sends lines and injects about ten faults per second, then checks all lines.
    fn run_round(&mut self, round: u64, length: Duration) {
        self.lab.configure(&CONF.replace("{round}", &round.to_string()));
        for node in ["n1", "n2", "m1"] {
            if !self.lab.is_running(node) {
                self.lab.start(node);
            }
        }
        let stop = Arc::new(AtomicBool::new(false));
        let senders = self.start_senders(round, &stop);
        let start = Instant::now();
        let disconnected = (round % 3 == 2 && length >= ROUND).then(|| ["n1", "n2"][self.random.below(2) as usize]);
        while start.elapsed() < length {
            std::thread::sleep(Duration::from_millis(10 + self.random.below(150)));
            self.inject();
            // The fault above may have reconnected this node.
            if let Some(node) = disconnected {
                self.proxies[node].set_silent(start.elapsed() < LONG_DISCONNECT);
            }
        }
        self.fillers.clear();
        self.proxies.values().for_each(|proxy| proxy.set_silent(false));
        stop.store(true, Ordering::Relaxed);
        self.check(round, senders);
    }

    fn start_senders(&self, round: u64, stop: &Arc<AtomicBool>) -> Vec<Sender> {
        let mut senders = Vec::new();
        for (node, log) in SOURCES {
            for number in 0..2 {
                let id = format!("{node}-{log}-{round}-{number}");
                let (mut client, stop) = (Client::new(self.lab.socket(node, log), &id), stop.clone());
                let thread = std::thread::spawn(move || {
                    let mut last = 0;
                    while !stop.load(Ordering::Relaxed) {
                        last += 20;
                        client.send_until(last);
                        std::thread::sleep(SEND_PAUSE);
                    }
                    last
                });
                senders.push(Sender { node, log, id, thread });
            }
        }
        senders
    }

    /// Injects or repairs a random fault.
    fn inject(&mut self) {
        let node = ["n1", "n2"][self.random.below(2) as usize];
        match self.random.below(8) {
            0 | 1 => {
                let victim = ["n1", "n2", "m1"][self.random.below(3) as usize];
                self.kill_and_restart(victim);
            }
            2 => {
                self.proxies[node].set_silent(true);
                self.totals.disconnects += 1;
            }
            3 => {
                self.proxies[node].break_connections();
                self.totals.disconnects += 1;
            }
            4 if self.fillers.is_empty() => {
                let disk = &self.disks[self.random.index(self.disks.len())];
                self.fillers.push(Filler::fill(disk.join(".filler")));
                self.totals.full_disks += 1;
            }
            5 => self.fillers.clear(),
            _ => self.proxies[node].set_silent(false),
        }
    }

    /// Kills a daemon and restarts it. Sometimes it is killed again during its start.
    fn kill_and_restart(&mut self, victim: &'static str) {
        self.kill(victim);
        let mut kills = 1;
        // A daemon needs free space to start; full disks are for running ones.
        self.fillers.clear();
        while self.random.below(3) == 0 {
            self.lab.spawn(victim, &[]);
            std::thread::sleep(Duration::from_millis(self.random.below(120)));
            self.kill(victim);
            kills += 1;
        }
        self.lab.start(victim);
        *self.totals.kills.entry(victim).or_default() += kills;
    }

    /// Kills a daemon, which must not have exited by itself.
    fn kill(&mut self, victim: &str) {
        let exited = self.lab.exited(victim);
        assert!(exited.is_none(), "{victim} exited by itself: {exited:?}\n{}", self.lab.log(victim));
        self.lab.kill(victim);
    }

    /// Checks that both managers have every line of the round exactly once, and deletes the round's files.
    fn check(&mut self, round: u64, senders: Vec<Sender>) {
        let mut expected: BTreeMap<(&str, &str), BTreeMap<String, u64>> = BTreeMap::new();
        for Sender { node, log, id, thread } in senders {
            expected.entry((node, log)).or_default().insert(id, thread.join().unwrap());
        }
        let total = |sources: &BTreeMap<String, u64>| sources.values().sum::<u64>();
        let all: u64 = expected.values().map(total).sum();
        for ((node, log), sources) in &expected {
            let path = format!("{round}/m1/{log}.{node}");
            check_exactly_once(&self.wait_for_lines(&[&path], total(sources)), sources);
        }
        let logs = [format!("{round}/n2/mainlog"), format!("{round}/n2/acctlog")];
        let lines = self.wait_for_lines(&[&logs[0], &logs[1]], all);
        check_exactly_once(&lines, &expected.values().flatten().map(|(id, count)| (id.clone(), *count)).collect());
        self.totals.lines += all;
        for manager in ["m1", "n2"] {
            self.lab.stop(manager);
        }
        fs::remove_dir_all(self.lab.path("out").join(round.to_string())).unwrap();
    }

    /// Waits until files have this many lines in total, and returns them. The files must end with complete
    /// lines.
    fn wait_for_lines(&self, paths: &[&str], lines: u64) -> Vec<String> {
        let found = eventually(&format!("{lines} lines in {paths:?}"), || {
            let found: Vec<String> = paths.iter().flat_map(|path| self.lab.lines(path)).collect();
            (found.len() as u64 >= lines).then_some(found)
        });
        for path in paths {
            let text = fs::read(self.lab.path("out").join(path)).unwrap();
            assert_eq!(text.last(), Some(&b'\n'), "{path} ends with a torn line");
        }
        found
    }
}

#[test]
#[ignore = "release tier"]
fn random_faults_lose_and_repeat_no_line() {
    play(0x57_0E1, 12);
}

mod long_runs {
    #[test]
    #[ignore = "release tier"]
    fn minutes_of_faults_lose_and_repeat_no_line() {
        super::play(0x57_0E2, 600);
    }
}

fn play(seed: u64, seconds: u64) {
    let seed = setting("EC_LOGD_SEED").unwrap_or(seed);
    let length = Duration::from_secs(setting("EC_LOGD_STORY_S").unwrap_or(seconds));
    let min_kills = setting("EC_LOGD_STORY_KILLS").unwrap_or(1);
    eprintln!("EC_LOGD_SEED={seed} EC_LOGD_STORY_S={} EC_LOGD_STORY_KILLS={min_kills}", length.as_secs());
    let round_length = length.min(ROUND);
    let mut faults = Faults::new(seed, round_length);
    let (start, mut rounds) = (Instant::now(), 0);
    while start.elapsed() < length || faults.totals.kills_by_side().into_iter().any(|kills| kills < min_kills) {
        rounds += 1;
        faults.run_round(rounds, round_length);
        eprintln!("{:.0} s, round {rounds}: {:?}", start.elapsed().as_secs_f64(), faults.totals);
    }
    let [nodes, managers] = faults.totals.kills_by_side();
    eprintln!("every line once: {nodes} kills of nodes, {managers} of managers, {:?}", faults.totals);
    let is_used = faults.proxies.values().all(|proxy| proxy.forwarded_bytes.load(Ordering::Relaxed) > 0);
    assert!(is_used, "no data went through the proxies");
}
