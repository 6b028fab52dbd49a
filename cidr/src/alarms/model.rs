//! Three nodes that restart and lose messages, against a list of all events.
#![allow(clippy::unwrap_used)]

use proptest::prelude::*;

use super::*;

const NODES: usize = 3;
const HOSTS: u32 = 3;
const THRESHOLD: i64 = 7;
const WITHIN_S: i64 = 60;

#[derive(Debug, Clone, Copy)]
enum Step {
    /// A node logs a line with an address and an amount, and counts it.
    Log(usize, u32, i64),
    /// The first node reads a page of the second.
    Read(usize, usize),
    /// The same, but it will ask with its former cursor again.
    ReadTwice(usize, usize),
    /// The first node sends its blocks to the second.
    Send(usize, usize),
    Save(usize),
    /// A node starts again from what it has saved, and reads its log.
    Crash(usize),
    /// All connections work for a moment.
    Settle,
    Wait(i64),
}

fn step() -> impl Strategy<Value = Step> {
    let pair = || (0..NODES, 1..NODES).prop_map(|(one, offset)| (one, (one + offset) % NODES));
    prop_oneof![
        8 => (0..NODES, 0..HOSTS, 1_i64..3).prop_map(|(node, host, amount)| Step::Log(node, host, amount)),
        4 => pair().prop_map(|(one, other)| Step::Read(one, other)),
        2 => pair().prop_map(|(one, other)| Step::ReadTwice(one, other)),
        1 => pair().prop_map(|(one, other)| Step::Send(one, other)),
        2 => (0..NODES).prop_map(Step::Save),
        2 => (0..NODES).prop_map(Step::Crash),
        2 => Just(Step::Settle),
        3 => (1_i64..30).prop_map(Step::Wait),
    ]
}

struct Node {
    alarms: Alarms,
    saved: Vec<u8>,
    /// Time, address and amount of each line.
    log: Vec<(Timestamp, Address, i64)>,
    cursors: [Cursor; NODES],
}

fn start(index: usize, saved: &[u8], now: Timestamp) -> Alarms {
    let (within, block_for) = (HumanDuration::from_secs(WITHIN_S as u64), HumanDuration::from_days(1));
    let rule = Alarm { count: THRESHOLD as u32, within, block_for, across: Across::Subcluster, ..Alarm::default() };
    let mut alarms = Alarms::new(&format!("n{index}"));
    alarms.configure(BTreeMap::from([("fail".into(), rule)]), Vec::new(), &Blocked::default(), now);
    alarms.restore(serde_json::from_slice(saved).unwrap(), now);
    alarms
}

impl Node {
    fn read_log(&mut self, now: Timestamp) {
        let event = |(record, &(time, address, amount))| LineEvent { series: "fail", address, amount, time, record };
        let position = LogPosition { journal: [1; 16], next: self.log.len() as u64 };
        self.alarms.count_lines(position, ["fail"].into_iter(), (0..).zip(&self.log).map(event), now);
    }

    fn blocks(&self, address: Address, now: Timestamp) -> bool {
        self.alarms.running(now).any(|(block, _)| block == address.into())
    }
}

fn read(nodes: &mut [Node], reader: usize, from: usize, now: Timestamp) -> Cursor {
    let page = nodes[from].alarms.page(nodes[reader].cursors[from], now);
    nodes[reader].alarms.merge_page(&format!("n{from}"), &page, now);
    page.next
}

fn send(nodes: &mut [Node], from: usize, to: usize, now: Timestamp) {
    for entry in nodes[from].alarms.changes_after(0, usize::MAX).0 {
        nodes[to].alarms.merge(&entry, now);
    }
}

fn recent_sum<'a>(nodes: impl IntoIterator<Item = &'a Node>, address: Address, now: Timestamp) -> i64 {
    let lines = nodes.into_iter().flat_map(|node| &node.log);
    lines.filter(|line| line.1 == address && line.0 > now - WITHIN_S).map(|line| line.2).sum()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_000))]

    #[test]
    fn cluster_counts_every_event_once(steps in proptest::collection::vec(step(), 1..80)) {
        let (mut now, empty) = (1_000, SavedAlarms::default().encode());
        let node = |index| Node {
            alarms: start(index, &empty, now),
            saved: empty.clone(),
            log: Vec::new(),
            cursors: Default::default(),
        };
        let mut nodes: Vec<Node> = (0..NODES).map(node).collect();
        let pairs = || (0..NODES).flat_map(|one| (0..NODES).filter(move |other| *other != one).map(move |o| (one, o)));
        let mut has_reached = [false; HOSTS as usize];
        for step in steps.into_iter().chain([Step::Settle]) {
            match step {
                Step::Log(node, host, amount) => {
                    nodes[node].log.push((now, Address::V4(host), amount));
                    nodes[node].read_log(now);
                }
                Step::Read(one, other) => nodes[one].cursors[other] = read(&mut nodes, one, other, now),
                Step::ReadTwice(one, other) => _ = read(&mut nodes, one, other, now),
                Step::Send(one, other) => send(&mut nodes, one, other, now),
                Step::Save(node) => nodes[node].saved = nodes[node].alarms.saved(now).encode(),
                Step::Crash(node) => {
                    nodes[node].alarms = start(node, &nodes[node].saved, now);
                    nodes[node].cursors = Default::default();
                    nodes.iter_mut().for_each(|other| other.cursors[node] = Cursor::default());
                    nodes[node].read_log(now);
                }
                Step::Settle => {
                    pairs().for_each(|(one, other)| nodes[one].cursors[other] = read(&mut nodes, one, other, now));
                    for (one, other) in pairs().chain(pairs()) {
                        nodes[one].alarms.all(now).iter().for_each(|entry| _ = nodes[other].alarms.merge(entry, now));
                    }
                }
                Step::Wait(seconds) => now += seconds,
            }
            for (host, has_reached) in (0..HOSTS).zip(&mut has_reached) {
                let address = Address::V4(host);
                let is_due = recent_sum(&nodes, address, now) >= THRESHOLD;
                *has_reached |= is_due;
                for node in &nodes {
                    let is_blocked = node.blocks(address, now);
                    prop_assert!(!is_blocked || *has_reached, "{address} is innocent");
                    prop_assert!(is_blocked || recent_sum([node], address, now) < THRESHOLD, "alone: {address}");
                    prop_assert!(is_blocked || !is_due || !matches!(step, Step::Settle), "together: {address}");
                }
            }
        }
    }
}
