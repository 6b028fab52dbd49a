//! Nodes and managers killed at random moments while lines arrive: managers write every line exactly once, in
//! the order of its source.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use lab::logs::{Client, Lab, check_exactly_once};
use lab::{Random, eventually};

const CONF: &str = r#"
[log.mainlog]
subscribers = ["m1", "m2"]
[log.acctlog]
mode = "fast"
subscribers = ["m1", "m2"]
[managers.m1]
logfile = "{out}/m1/%{l}.%{n}"
max_idle = "1s"
[managers.m2]
logfile = "{out}/m2/%{l}"
"#;

/// `EC_LOGD_KILLS` sets a larger number for runs by hand.
fn kills() -> u64 {
    lab::setting("EC_LOGD_KILLS").unwrap_or(16)
}

fn seed() -> u64 {
    lab::setting("EC_LOGD_SEED").unwrap_or(0x10_6D)
}

#[test]
#[ignore = "system tier"]
fn random_kills_lose_and_repeat_no_line() {
    let (seed, kills) = (seed(), kills());
    eprintln!("EC_LOGD_SEED={seed} EC_LOGD_KILLS={kills}");
    let mut random = Random(seed);
    let mut lab = Lab::new(&["n1", "n2", "m1", "m2"], CONF);
    // m2 starts after all kills, so that it has to read the whole backlog.
    for node in ["n1", "n2", "m1"] {
        lab.start(node);
    }
    let stop = Arc::new(AtomicBool::new(false));
    let mut senders = Vec::new();
    for (node, log) in [("n1", "mainlog"), ("n1", "acctlog"), ("n2", "mainlog")] {
        for number in 0..2 {
            let id = format!("{node}-{log}-{number}");
            let sender = Client::new(lab.socket(node, log), &id).send_in_background(200, &stop);
            senders.push((node, log, id, sender));
        }
    }
    for _ in 0..kills {
        std::thread::sleep(Duration::from_millis(20 + random.below(180)));
        let victim = ["n1", "n2", "m1"][random.below(3) as usize];
        lab.kill(victim);
        // Sometimes a second daemon is killed before the first one has restarted.
        let other = ["n1", "m1"][random.below(2) as usize];
        if random.below(4) == 0 && other != victim && lab.is_running(other) {
            lab.kill(other);
            lab.start(other);
        }
        lab.start(victim);
    }
    stop.store(true, Ordering::Relaxed);
    let mut expected: BTreeMap<(&str, &str), BTreeMap<String, u64>> = BTreeMap::new();
    for (node, log, id, sender) in senders {
        expected.entry((node, log)).or_default().insert(id, sender.join().unwrap());
    }
    lab.start("m2");
    let total = |sources: &BTreeMap<String, u64>| usize::try_from(sources.values().sum::<u64>()).unwrap();
    let all: usize = expected.values().map(total).sum();
    eprintln!("{all} lines, {kills} kills");
    // The manager m1 has a file per node.
    for ((node, log), sources) in &expected {
        let path = format!("m1/{log}.{node}");
        eventually(&format!("{path} is complete"), || (lab.lines(&path).len() >= total(sources)).then_some(()));
        check_exactly_once(&lab.lines(&path), sources);
    }
    // The manager m2 has one file for both nodes.
    let both_logs = || [lab.lines("m2/mainlog"), lab.lines("m2/acctlog")].concat();
    eventually("m2 has every line", || (both_logs().len() >= all).then_some(()));
    let sources = expected.values().flatten().map(|(id, count)| (id.clone(), *count)).collect();
    check_exactly_once(&both_logs(), &sources);
}
