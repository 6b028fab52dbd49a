//! What long-running programs keep in memory, and what they write while nothing happens. `benches/ageing.rs` measures
//! both.

use std::time::{Duration, Instant};

use ec_wire::ReportState;
use lab::{Agent, Server, eventually, kept_dir, process_figure, voters};

/// A log entry and its file's times are one page each. A checkpoint alone writes more than this.
const IDLE_BYTES_PER_TICK: u64 = 40 << 10;

/// How much of git's packs and their indexes is resident in a process.
fn mapped_packs_kib(pid: u32) -> u64 {
    let maps = std::fs::read_to_string(format!("/proc/{pid}/smaps")).unwrap();
    let mappings = maps.split("/objects/pack/").skip(1);
    let fields = mappings.filter_map(|mapping| mapping.lines().find_map(|line| line.strip_prefix("Rss:")));
    fields.map(|field| field.trim_end_matches("kB").trim().parse::<u64>().unwrap()).sum()
}

#[test]
#[ignore = "release tier"]
fn agent_releases_packs_after_an_update() {
    let server = Server::start();
    let mut agent = Agent::new(&server, "");
    agent.spawn();
    let mut random = lab::Random(1);
    let content: Vec<u8> = (0..2 << 20).map(|_| random.below(256) as u8).collect();
    let base = server.head("default").revision;
    let revision = server.runtime.block_on(voters::commit(&server.client(), base, "default/large", &content)).unwrap();
    server.report("n1", revision, &[ReportState::Healthy]);
    assert!(std::fs::read(agent.wc.join("default/large")).unwrap() == content);
    eventually("the agent releases the pack", || (mapped_packs_kib(agent.pid()) < 1024).then_some(()));
}

#[test]
#[ignore = "release tier, alone"]
fn idle_server_writes_only_its_clock() {
    let server = Server::start_in(tempfile::tempdir_in(kept_dir()).unwrap());
    let mut agent = Agent::new(&server, "");
    agent.spawn();
    server.report("n1", server.head("default").revision, &[ReportState::Healthy]);
    let client = server.client();
    let applied = || {
        let metrics = server.runtime.block_on(client.get_bytes("/metrics", 1 << 20)).unwrap();
        let metrics = String::from_utf8_lossy(&metrics);
        metrics.lines().find(|line| line.starts_with("ecconfigd_applied_index ")).unwrap().to_owned()
    };
    // The time between two entries counts if it is most of a minute. It may have the checkpoint of an earlier change.
    let mut written = Vec::new();
    while written.len() < 4 {
        let begun = Instant::now();
        let index = applied();
        let before = process_figure(server.pid(), "io", "write_bytes");
        eventually("the next log entry", || (applied() != index).then_some(()));
        if begun.elapsed() < Duration::from_secs(50) {
            continue;
        }
        let after = process_figure(server.pid(), "io", "write_bytes");
        assert!(after > 0, "the kernel does not count the writes to {:?}", server.dir);
        if after - before <= IDLE_BYTES_PER_TICK {
            return;
        }
        written.push(after - before);
    }
    panic!("bytes in each idle minute: {written:?}");
}
