//! Simulates a month of deliveries: three nodes count, one of two servers is down for a week, responses get
//! lost, nodes and servers restart, windows arrive late, clocks jump, and maintenance runs in between. At the
//! end both servers must have exactly the counts of a naive model.

#![allow(clippy::unwrap_used)]

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use cidr_engine::{Address, Counts, DAY_S, Owner, QueryOptions, RetentionPolicy, Store, StoreOptions, Timestamp};

use crate::delivery::{SeriesWindow, merge};
use crate::outbox::Outbox;
use crate::positions::LogPositions;

const SERVERS: [&str; 2] = ["n1", "n2"];
const NODES: [&str; 3] = ["n1", "n2", "n3"];
const DAYS: i64 = 30;
const WINDOWS_PER_DAY: i64 = 8;
/// 2026-01-01.
const START: Timestamp = 20_454 * DAY_S;

/// The generator xorshift64*.
struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        self.0.wrapping_mul(0x2545_F491_4F6C_DD1D) % bound
    }
}

struct Simulation {
    top: PathBuf,
    /// `None` while it restarts.
    outboxes: Vec<Option<Outbox>>,
    /// `None` while the server is down.
    stores: Vec<Option<Store>>,
    /// The model: counts by series, day and address.
    expected: BTreeMap<(String, i64, Address), i64>,
    random: Random,
    lost_responses: u32,
    repeated_records: u64,
}

fn open_outbox(top: &Path, node: &str) -> Outbox {
    let outbox = Outbox::open(&top.join(format!("outbox-{node}")), node).unwrap();
    outbox.set_servers(&SERVERS.map(str::to_owned)).unwrap();
    outbox
}

fn open_store(top: &Path, server: &str) -> Store {
    Store::open(&top.join(format!("store-{server}")), StoreOptions::owned_by(Owner::current("cidr", server))).unwrap()
}

impl Simulation {
    fn new(top: &Path, seed: u64) -> Self {
        Self {
            top: top.into(),
            outboxes: NODES.iter().map(|node| Some(open_outbox(top, node))).collect(),
            stores: SERVERS.iter().map(|server| Some(open_store(top, server))).collect(),
            expected: BTreeMap::new(),
            random: Random(seed),
            lost_responses: 0,
            repeated_records: 0,
        }
    }

    /// A window with random counts, which are also added to the model.
    fn random_window(&mut self, series: &str, end: Timestamp) -> SeriesWindow {
        let mut rows = Vec::new();
        for _ in 0..1 + self.random.below(20) {
            // Few addresses, so that nodes and windows share them. Some counts are negative.
            let address = match self.random.below(8) {
                0 => Address::V6((0x2001_0db8 << 96) + u128::from(self.random.below(40))),
                _ => Address::V4(0x0a4f_0000 + self.random.below(300) as u32),
            };
            let count = self.random.below(1_000) as i64 - 100;
            rows.push((address, count));
            *self.expected.entry((series.into(), (end - 1).div_euclid(DAY_S), address)).or_default() += count;
        }
        let counts: Counts = rows.into_iter().collect();
        SeriesWindow { series: series.into(), start: end - DAY_S / WINDOWS_PER_DAY, end, counts }
    }

    /// Every node finishes a window, and sometimes one that is days late.
    fn finish_windows(&mut self, end: Timestamp) {
        for node in 0..NODES.len() {
            // On one day a node's clock is five days behind: its counts belong to days that are condensed.
            let is_behind = node == 2 && (end - 1 - START).div_euclid(DAY_S) == 13;
            let end = if is_behind { end - 5 * DAY_S } else { end };
            let mut windows = vec![self.random_window("spam", end)];
            if self.random.below(2) == 0 {
                windows.push(self.random_window("virus", end));
            }
            if self.random.below(10) == 0 {
                let lateness = self.random.below(4) as i64 * DAY_S;
                let late_end = (end - lateness).max(START + DAY_S / WINDOWS_PER_DAY);
                windows.push(self.random_window("spam", late_end));
            }
            for mut batch in Outbox::encode(&windows, &LogPositions::new()).unwrap() {
                self.outboxes[node].as_ref().unwrap().append(&mut batch).unwrap();
            }
        }
    }

    /// Delivers all windows to the servers that are up. One response in four is lost after the merge.
    fn deliver(&mut self) {
        for (node, server) in (0..NODES.len()).flat_map(|node| (0..SERVERS.len()).map(move |server| (node, server))) {
            let Some(store) = &self.stores[server] else { continue };
            let outbox = self.outboxes[node].as_ref().unwrap();
            let mut deliveries = outbox.deliveries(SERVERS[server]).unwrap();
            while let Some(delivery) = deliveries.next().unwrap() {
                let merged = merge(store, i64::MAX, NODES[node], &delivery).unwrap();
                assert_eq!(merged.malformed, 0);
                self.repeated_records += merged.repeated;
                if self.random.below(4) == 0 {
                    self.lost_responses += 1;
                    break;
                }
                deliveries.acknowledge(delivery.next).unwrap();
            }
        }
    }

    /// Restarts a random node, and a random server unless it is down.
    fn restart(&mut self) {
        let node = self.random.below(NODES.len() as u64) as usize;
        // The old outbox holds the lock of its directory until it is dropped.
        self.outboxes[node] = None;
        self.outboxes[node] = Some(open_outbox(&self.top, NODES[node]));
        let server = self.random.below(SERVERS.len() as u64) as usize;
        if self.stores[server].take().is_some() {
            self.stores[server] = Some(open_store(&self.top, SERVERS[server]));
        }
    }

    fn maintain(&self, now: Timestamp) {
        // Days are condensed after two days, so most windows that the stopped server missed, and some late
        // ones, arrive for condensed days.
        let policy = RetentionPolicy { retention_days: Some(45), condense_days: Some(1) };
        for store in self.stores.iter().flatten() {
            store.maintain(now, |_| policy, &|| false).unwrap();
        }
    }
}

fn query(store: &Store, query: &str) -> String {
    let mut out = Vec::new();
    store.query(query, &QueryOptions::at(START + 40 * DAY_S), &mut out).unwrap();
    String::from_utf8(out).unwrap()
}

#[test]
#[ignore = "system tier"]
fn servers_agree_with_the_model_after_an_outage() {
    let seed = 0x5eed_0006;
    println!("seed {seed:#x}");
    let dir = tempfile::tempdir().unwrap();
    let mut simulation = Simulation::new(dir.path(), seed);
    for day in 0..DAYS {
        match day {
            10 => simulation.stores[1] = None,
            17 => simulation.stores[1] = Some(open_store(dir.path(), SERVERS[1])),
            _ => {}
        }
        for window in 1..=WINDOWS_PER_DAY {
            simulation.finish_windows(START + day * DAY_S + window * DAY_S / WINDOWS_PER_DAY);
            if simulation.random.below(3) > 0 {
                simulation.deliver();
            }
        }
        simulation.restart();
        // On two days the servers' clocks are ten years ahead, which must not expire everything.
        let jump = if matches!(day, 6 | 21) { 3_650 * DAY_S } else { 0 };
        if jump > 0 || day % 2 == 1 {
            simulation.maintain(START + (day + 1) * DAY_S + 60 + jump);
        }
    }
    // Responses are lost here, too, so several rounds are necessary until nothing waits.
    for _ in 0..100 {
        simulation.deliver();
    }
    simulation.maintain(START + DAYS * DAY_S + 60);
    assert!(simulation.lost_responses > 50 && simulation.repeated_records > 50, "too few faults were simulated");
    for outbox in simulation.outboxes.iter().flatten() {
        assert_eq!(outbox.waiting().unwrap(), SERVERS.map(|server| (server.to_owned(), 0)));
    }

    let mut expected: BTreeMap<&str, String> = BTreeMap::new();
    for ((series, day, address), count) in &simulation.expected {
        if *count != 0 && matches!(address, Address::V4(_)) {
            let day = cidr_engine::Day(*day).compact();
            *expected.entry(series).or_default() += &format!("{day} {:<18} : {count:>9}\n", format!("{address}/32"));
        }
    }
    for (server, store) in simulation.stores.iter().flatten().enumerate() {
        for (series, expected) in &expected {
            let found = query(store, &format!("show count for 0.0.0.0/0 in {series} aggregate daily"));
            assert!(found == *expected, "server {server}, {series}");
        }
        assert!(store.verify(&|| false).unwrap().damage.is_empty());
    }
    let result = |store: &Option<Store>, text: &str| query(store.as_ref().unwrap(), text);
    for text in
        ["show count for ::/0 in spam, virus", "show count for 0.0.0.0/0 in union(spam, virus) cidrsize 8 to 30"]
    {
        assert!(result(&simulation.stores[0], text) == result(&simulation.stores[1], text), "{text}");
    }
}
