//! The inputs: syslog, pipes, sockets and files.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::Write as _;
use std::net::{TcpStream, UdpSocket};
use std::os::unix::net::{UnixDatagram, UnixListener, UnixStream};

use lab::eventually;
use lab::logs::{Lab, check_exactly_once, free_port, text};

#[test]
fn syslog_pipes_and_sockets_deliver_lines() {
    // Loopback addresses of this process alone, so that its ports stay free.
    let ip = format!("127.99.{}.1", std::process::id() % 250);
    let (udp, tcp) = (free_port(&ip), free_port(&ip));
    let conf = format!(
        r#"
        [log.udp]
        input = "syslog:udp://{ip}:{udp}"
        [log.tcp]
        input = "syslog:tcp://{ip}:{tcp}"
        [log.dev]
        input = "syslog:unix:{{dir}}/devlog"
        max_line = "128B"
        [log.pipe]
        input = "fifo:{{dir}}/pipe"
        [log.plain]
        input = "unix:{{dir}}/plain"
        max_line = "128B"
        [managers.n1]
        logfile = "{{out}}/%{{l}}"
        "#
    );
    let mut lab = Lab::new(&["n1"], &conf);
    lab.start("n1");
    eventually("the inputs listen", || {
        let exist = ["devlog", "pipe", "plain"].iter().all(|name| lab.path(name).exists());
        // A datagram that arrives too early is lost.
        let udp_listens = fs::read_to_string("/proc/net/udp").unwrap().contains(&format!(":{udp:04X} "));
        (exist && udp_listens && TcpStream::connect((ip.as_str(), tcp)).is_ok()).then_some(())
    });
    // Syslog in its new and old format, with both framings, and over the local socket.
    let datagram = UdpSocket::bind((ip.as_str(), 0)).unwrap();
    datagram.send_to(b"<34>1 2026-01-02T03:04:05Z h a - - - new form", (ip.as_str(), udp)).unwrap();
    datagram.send_to(b"<13>Jan  2 03:04:05 host cron[7]: old form\n", (ip.as_str(), udp)).unwrap();
    let mut stream = TcpStream::connect((ip.as_str(), tcp)).unwrap();
    stream.write_all(b"<1>one line\n13 <2>a: counted").unwrap();
    drop(stream);
    let local = UnixDatagram::unbound().unwrap();
    local.send_to(b"<13>Jan  2 03:04:05 cron: local\0", lab.path("devlog")).unwrap();
    local.send_to(format!("<13>x: {}", "y".repeat(300)).as_bytes(), lab.path("devlog")).unwrap();
    // Plain lines. One is too long, and the last one has no line break.
    OpenOptions::new().write(true).open(lab.path("pipe")).unwrap().write_all(b"through\nthe pipe\n").unwrap();
    // Between its creation and `listen` a socket refuses connections.
    let mut plain = eventually("the socket listens", || UnixStream::connect(lab.path("plain")).ok());
    plain.write_all(format!("short\n{}\nno end", "z".repeat(200)).as_bytes()).unwrap();
    drop(plain);

    let wait_for_lines = |log: &str, lines: usize| {
        eventually(&format!("{lines} lines of {log}"), || {
            let found = lab.lines(log);
            (found.len() >= lines).then_some(found)
        })
    };
    let mut udp_lines = wait_for_lines("udp", 2);
    udp_lines.sort();
    assert!(udp_lines[0].starts_with("<13>1 ") && udp_lines[0].ends_with(" host cron 7 - - old form"), "{udp_lines:?}");
    assert_eq!(udp_lines[1], "<34>1 2026-01-02T03:04:05Z h a - - - new form");
    let tcp_lines = wait_for_lines("tcp", 2);
    assert!(tcp_lines[0].starts_with("<1>1 ") && tcp_lines[0].ends_with(" - - - - one line"), "{tcp_lines:?}");
    assert!(tcp_lines[1].ends_with(" a - - - counted"), "{tcp_lines:?}");
    let local_lines = wait_for_lines("dev", 2);
    assert!(local_lines[0].ends_with(" n1 cron - - - local"), "{local_lines:?}");
    assert!(local_lines[1].contains(" [logd: cut, the line had "), "{local_lines:?}");
    assert_eq!(wait_for_lines("pipe", 2), ["through", "the pipe"]);
    let plain_lines = wait_for_lines("plain", 3);
    assert_eq!((plain_lines[0].as_str(), plain_lines[2].as_str()), ("short", "no end"));
    assert_eq!(plain_lines[1], format!("{} [logd: cut, the line had 200 bytes]", "z".repeat(128)));
}

#[test]
fn problems_of_inputs_are_reported_once() {
    let conf = r#"
        [log.typo]
        input = "file:{dir}/ngnix/access.log"
        [log.dir]
        input = "file:{dir}/nginx"
        [log.late]
        input = "file:{dir}/nginx/*.log"
        [log.busy]
        input = "fifo:{dir}/file/pipe"
    "#;
    let mut lab = Lab::new(&["n1"], conf);
    fs::create_dir(lab.path("nginx")).unwrap();
    fs::write(lab.path("file"), "").unwrap();
    lab.start("n1");
    let expected = [
        "did you mean ".to_owned(),
        format!("{} is a directory", lab.path("nginx").display()),
        "no file matches ".to_owned(),
        "pipe cannot be opened".to_owned(),
    ];
    let logs = |lab: &Lab| text(&lab.run("n1", &["logs"]));
    eventually("every problem is shown", || expected.iter().all(|text| logs(&lab).contains(text)).then_some(()));
    fs::write(lab.path("nginx/access.log"), "1\n").unwrap();
    fs::remove_file(lab.path("file")).unwrap();
    let is_over = |text: &String| !logs(&lab).contains(text);
    eventually("two problems are over", || expected[2..].iter().all(is_over).then_some(()));
    let log = lab.log("n1");
    for (text, times) in expected.iter().zip([1, 1, 2, 2]) {
        assert_eq!(log.lines().filter(|line| line.contains(text)).count(), times, "{text}\n{log}");
    }
}

const SOCKETS: &str = "[log.s]\ninput = 'unix:{dir}/stream'\n[log.t]\ninput = 'syslog:unix:{dir}/datagram'\n";

fn wait_for_refusals(lab: &Lab, count: usize) {
    eventually(&format!("{count} sockets are refused"), || {
        let notes = text(&lab.run("n1", &["logs"]));
        (notes.matches("listens on the socket").count() == count).then_some(())
    });
}

fn wait_for_listeners(lab: &Lab) {
    eventually("the stream socket listens", || UnixStream::connect(lab.path("stream")).ok());
    eventually("the datagram socket listens", || UnixDatagram::unbound().unwrap().connect(lab.path("datagram")).ok());
}

#[test]
fn live_sockets_are_refused_until_log_removal() {
    let mut lab = Lab::new(&["n1"], SOCKETS);
    let _stream = UnixListener::bind(lab.path("stream")).unwrap();
    let _datagram = UnixDatagram::bind(lab.path("datagram")).unwrap();
    lab.start("n1");
    wait_for_refusals(&lab, 2);
    lab.configure("[log.other]\n");
    wait_for_refusals(&lab, 0);
    lab.stop("n1");
    wait_for_listeners(&lab);
}

#[test]
fn only_stale_and_own_sockets_are_removed() {
    let mut lab = Lab::new(&["n1"], SOCKETS);
    lab.start("n1");
    wait_for_listeners(&lab);
    lab.kill("n1");
    lab.start("n1");
    wait_for_listeners(&lab);
    lab.configure(&SOCKETS.replace("log.s", "log.a"));
    eventually("the log is renamed", || lab.socket("n1", "a").exists().then_some(()));
    wait_for_listeners(&lab);
    fs::remove_file(lab.path("datagram")).unwrap();
    let _foreign = UnixDatagram::bind(lab.path("datagram")).unwrap();
    lab.stop("n1");
    assert!(lab.path("datagram").exists());
    assert!(!lab.path("stream").exists());
}

/// A program that writes `a 1`, `a 2`, … to a log file. Every line takes two writes, so that readers see
/// incomplete lines.
struct LogWriter {
    last: u64,
}

impl LogWriter {
    fn write_to(&mut self, file: &mut File, lines: u64) {
        for _ in 0..lines {
            self.last += 1;
            write!(file, "a ").unwrap();
            writeln!(file, "{}", self.last).unwrap();
        }
    }

    fn write(&mut self, lab: &Lab, lines: u64) {
        self.write_to(&mut append_to(lab, "app/a.log"), lines);
    }
}

fn append_to(lab: &Lab, name: &str) -> File {
    OpenOptions::new().append(true).create(true).open(lab.path(name)).unwrap()
}

#[test]
fn files_are_followed_through_rotation_truncation_and_kills() {
    let conf = r#"
        [log.app]
        input = "file:{dir}/app/*.log*"
        [managers.n1]
        logfile = "{out}/%{l}"
    "#;
    let mut lab = Lab::new(&["n1"], conf);
    fs::create_dir_all(lab.path("app")).unwrap();
    let mut writer = LogWriter { last: 0 };
    writer.write(&lab, 500);
    lab.start("n1");
    let wait_for_lines = |lab: &Lab, last: u64| {
        eventually("every line", || (lab.lines("app").len() as u64 >= last).then_some(()));
    };
    for round in 0..6 {
        writer.write(&lab, 300);
        if round % 2 == 1 {
            // Renamed to a name that does not match, while the program still writes to the file.
            wait_for_lines(&lab, writer.last);
            let mut open = append_to(&lab, "app/a.log");
            fs::rename(lab.path("app/a.log"), lab.path(&format!("app/old.{round}"))).unwrap();
            writer.write_to(&mut open, 300);
            writer.write(&lab, 300);
            continue;
        }
        // Rotated once while the daemon runs, and once while it is dead.
        fs::rename(lab.path("app/a.log"), lab.path(&format!("app/a.log.{round}"))).unwrap();
        writer.write(&lab, 300);
        lab.kill("n1");
        writer.write(&lab, 200);
        fs::rename(lab.path("app/a.log"), lab.path(&format!("app/a.log.{round}.away"))).unwrap();
        writer.write(&lab, 200);
        lab.start("n1");
    }
    writer.write(&lab, 10);
    wait_for_lines(&lab, writer.last);
    let mut lines = lab.lines("app");
    // Lines of different files have no defined order.
    lines.sort_by_key(|line| line.rsplit_once(' ').unwrap().1.parse::<u64>().unwrap());
    check_exactly_once(&lines, &BTreeMap::from([("a".into(), writer.last)]));

    // Truncated in place, after everything was read.
    File::create(lab.path("app/a.log")).unwrap();
    fs::write(lab.path("app/a.log"), "b 1\nb 2\n").unwrap();
    eventually("the truncated file", || lab.lines("app").contains(&"b 2".into()).then_some(()));
    lab.stop("n1");
    lab.start("n1");
    append_to(&lab, "app/a.log").write_all(b"b 3\n").unwrap();
    eventually("the next line", || lab.lines("app").contains(&"b 3".into()).then_some(()));
    let after: Vec<String> = lab.lines("app").into_iter().filter(|line| line.starts_with('b')).collect();
    assert_eq!(after, ["b 1", "b 2", "b 3"]);
}
