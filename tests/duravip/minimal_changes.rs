//! Kernels are asked only for necessary changes: after a change of the configuration or a failure, the other
//! addresses of a node are not touched.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use lab::addresses::Lab;
use lab::eventually;
use lab::network::ip;

use crate::duravip::{PATIENT, owned_by, v4_address, vips};

/// `ip monitor address` on a node.
struct Monitor {
    namespace: String,
    path: PathBuf,
    child: Child,
    marks: u8,
}

impl Monitor {
    fn start(lab: &Lab, name: &str) -> Monitor {
        let path = lab.file(name, "events");
        let namespace = lab.machine(name).namespace.clone();
        let child = Command::new("ip")
            .args(["-n", &namespace, "-o", "monitor", "address"])
            .stdout(Stdio::from(File::create(&path).unwrap()))
            .spawn()
            .unwrap();
        let mut monitor = Monitor { namespace, path, child, marks: 0 };
        // It starts to listen shortly after the process has started.
        eventually("the monitor listens", || {
            monitor.mark();
            fs::read_to_string(&monitor.path).unwrap().contains("10.77.251.").then_some(())
        });
        monitor.take();
        monitor
    }

    /// Adds and removes a marker address: its events follow all earlier ones.
    fn mark(&mut self) -> String {
        self.marks = self.marks % 250 + 1;
        let mark = format!("10.77.251.{}/32", self.marks);
        ip(&format!("-n {} addr add {mark} dev eth0", self.namespace));
        ip(&format!("-n {} addr del {mark} dev eth0", self.namespace));
        mark
    }

    /// The addresses added and removed since the last call.
    fn take(&mut self) -> (BTreeSet<IpAddr>, BTreeSet<IpAddr>) {
        let before = format!("10.77.251.{}/32", self.marks);
        let mark = self.mark();
        let end = |text: &str| text.lines().any(|line| line.starts_with("Deleted") && line.contains(&mark));
        let text = eventually("the events until now", || {
            let text = fs::read_to_string(&self.path).unwrap();
            end(&text).then_some(text)
        });
        let since = text.rfind(&before).unwrap_or_default();
        let (mut on, mut off) = (BTreeSet::new(), BTreeSet::new());
        for line in text[since..].lines().skip(1) {
            let words: Vec<&str> = line.split_whitespace().collect();
            let family = words.iter().position(|word| word.starts_with("inet"));
            let address = family.and_then(|at| words.get(at + 1)?.split('/').next()?.parse::<IpAddr>().ok());
            let Some(address) = address.filter(|address| !address.to_string().starts_with("10.77.251.")) else {
                continue;
            };
            let changes = if line.starts_with("Deleted") { &mut off } else { &mut on };
            assert!(changes.insert(address), "{address} twice on {}: {line}", self.namespace);
        }
        (on, off)
    }
}

impl Drop for Monitor {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
#[ignore = "release tier"]
fn changes_and_failovers_touch_only_affected_addresses() {
    const ALL: usize = 1_000;
    const CHANGED: usize = 100;
    let settings = format!("{PATIENT}rebalance = \"manual\"\nplumb = \"address\"\n");
    let mut lab = Lab::new(3, &format!("{settings}{}", vips(ALL, 6)));
    let owners = lab.start_all_with(ALL / 4);
    let mut monitors: BTreeMap<String, Monitor> =
        lab.names().into_iter().map(|name| (name.clone(), Monitor::start(&lab, &name))).collect();

    // A commit changes every tenth of a thousand addresses.
    let (mut text, mut old, mut new) = (vips(ALL, 6), BTreeSet::new(), BTreeSet::new());
    for number in 0..CHANGED {
        let (before, after) = (v4_address(number * ALL / CHANGED), v4_address(ALL + number));
        text = text.replace(&format!("[vip.\"{before}\"]\n"), &format!("[vip.\"{after}\"]\n"));
        old.insert(before);
        new.insert(after);
    }
    lab.configure(&format!("{settings}{text}"));
    let changed = lab.wait_settled_with("the change", |after| {
        new.iter().all(|address| after.contains_key(address)) && !old.iter().any(|address| after.contains_key(address))
    });
    let changes: BTreeMap<&String, _> = monitors.iter_mut().map(|(name, monitor)| (name, monitor.take())).collect();
    for (name, (on, off)) in changes {
        let had: BTreeSet<IpAddr> =
            owned_by(&owners, name).into_iter().filter(|address| old.contains(address)).collect();
        let has: BTreeSet<IpAddr> =
            owned_by(&changed, name).into_iter().filter(|address| new.contains(address)).collect();
        assert_eq!((&on, &off), (&has, &had), "{name}, by the change");
    }

    // The leader dies, and the others take over its addresses. Its return changes nothing for them.
    let victim = lab.leader();
    lab.kill(&victim);
    let after = lab.wait_settled_with("the death", |after| owned_by(after, &victim).is_empty());
    lab.start(&victim);
    lab.wait_settled_with("the return", |owners| *owners == after);
    let theirs: BTreeSet<IpAddr> = owned_by(&changed, &victim).into_iter().collect();
    assert!(!theirs.is_empty(), "{victim} owned nothing");
    for (name, monitor) in monitors.iter_mut().filter(|(name, _)| **name != victim) {
        let (on, off) = monitor.take();
        let got: BTreeSet<IpAddr> =
            owned_by(&after, name).into_iter().filter(|address| theirs.contains(address)).collect();
        assert_eq!((on, off), (got, BTreeSet::new()), "{name}, by the death of {victim}");
    }
}
