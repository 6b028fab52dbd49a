//! Syslog inputs at their limits: what is lost or waits is reported.

use std::io::Write as _;
use std::net::{TcpStream, UdpSocket};

use lab::eventually;
use lab::logs::{Lab, free_port, text};
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;

/// A running node whose log `net` listens on the returned address.
fn listening(protocol: &str, keys: &str) -> (Lab, String) {
    let mut lab = Lab::new(&["n1"], "");
    let address = format!("{}:{}", lab.address("n1"), free_port(lab.address("n1")));
    let manager = "[managers.n1]\nlogfile = \"{out}/%{l}\"";
    lab.configure(&format!("[log.net]\ninput = \"syslog:{protocol}://{address}\"\n{keys}\n{manager}\n"));
    lab.start("n1");
    (lab, address)
}

#[test]
fn each_datagram_is_stored_or_counted() {
    let (lab, address) = listening("udp", "");
    let sender = UdpSocket::bind((lab.address("n1"), 0)).unwrap();
    eventually("the input listens", || {
        sender.send_to(b"probe", &address).unwrap();
        (!lab.lines("net").is_empty()).then_some(())
    });
    let pid = Pid::from_raw(lab.pid("n1").try_into().unwrap());
    kill(pid, Signal::SIGSTOP).unwrap();
    waitpid(pid, Some(WaitPidFlag::WUNTRACED)).unwrap();
    // More than the largest buffer.
    let (count, message) = (400, "burst ".repeat(5_000));
    (0..count).for_each(|_| assert_eq!(sender.send_to(message.as_bytes(), &address).unwrap(), message.len()));
    kill(pid, Signal::SIGCONT).unwrap();
    let dropped = eventually("every datagram is known", || {
        let dropped = lab.metric("n1", "logd_dropped_datagrams_total{log=\"net\"}")?;
        let stored = lab.lines("net").iter().filter(|line| line.contains("burst")).count() as u64;
        (stored + dropped == count).then_some(dropped)
    });
    let said = format!("{dropped} messages are missing: the kernel dropped");
    eventually("the loss is shown", || text(&lab.run("n1", &["logs"])).contains(&said).then_some(()));
}

#[test]
fn connections_are_probed_and_their_limit_is_reported() {
    let (lab, address) = listening("tcp", "max_connections = 2");
    let connect = |number: u32| {
        let mut stream = eventually("the input listens", || TcpStream::connect(&address).ok());
        writeln!(stream, "<13>message {number}").unwrap();
        stream
    };
    let is_reported = || text(&lab.run("n1", &["logs"])).contains("is full with 2 connections");
    let (first, second, _third) = (connect(1), connect(2), connect(3));
    eventually("two senders are served", || (lab.lines("net").len() == 2 && is_reported()).then_some(()));
    // The kernel's table names the timer of each socket; 2 is that of keepalive.
    let ports = [second.peer_addr(), second.local_addr()].map(|end| format!(":{:04X}", end.as_ref().unwrap().port()));
    let table = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let mut rows = table.lines().map(|row| row.split_whitespace().collect::<Vec<_>>());
    let accepted = rows.find(|row| row[1].ends_with(&ports[0]) && row[2].ends_with(&ports[1])).unwrap();
    assert!(accepted[5].starts_with("02:"), "{accepted:?}");
    drop((first, second));
    eventually("the third sender is served", || (lab.lines("net").len() == 3 && !is_reported()).then_some(()));
}
