//! A real rsyslogd that forwards messages to the syslog input over TCP, in both framings.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpStream;
use std::os::unix::net::UnixDatagram;
use std::process::Command;

use lab::logs::{Lab, check_exactly_once, free_port};
use lab::{Program, eventually};

#[test]
#[ignore = "release tier"]
fn rsyslog_messages_with_numbers_arrive_whole() {
    let ip = format!("127.98.{}.1", std::process::id() % 250);
    let (lines, counted) = (free_port(&ip), free_port(&ip));
    let conf = format!(
        "[log.lines]\ninput = \"syslog:tcp://{ip}:{lines}\"\n[log.counted]\ninput = \"syslog:tcp://{ip}:{counted}\"\n\
         [managers.n1]\nlogfile = \"{{out}}/%{{l}}\"\n"
    );
    let mut lab = Lab::new(&["n1"], &conf);
    lab.start("n1");
    // rsyslog waits for half a minute after a refused connection.
    for port in [lines, counted] {
        eventually("the input listens", || TcpStream::connect((ip.as_str(), port)).ok());
    }
    // Without escaping, a message with two lines is two messages in the framing by lines.
    let settings = format!(
        r#"
        global(workDirectory="{dir}" parser.escapeControlCharactersOnReceive="off")
        module(load="imuxsock" sysSock.use="off")
        input(type="imuxsock" socket="{dir}/in" rateLimit.interval="0")
        action(type="omfwd" target="{ip}" port="{lines}" protocol="tcp" template="RSYSLOG_TraditionalForwardFormat")
        action(type="omfwd" target="{ip}" port="{counted}" protocol="tcp" tcp_framing="octet-counted" template="RSYSLOG_ForwardFormat")
        "#,
        dir = lab.dir.path().display(),
    );
    fs::write(lab.path("rsyslog.conf"), settings).unwrap();
    let mut command = Command::new("/usr/sbin/rsyslogd");
    command.args(["-n", "-i", "NONE", "-f"]).arg(lab.path("rsyslog.conf"));
    let _rsyslog = Program::start(&mut command);
    eventually("rsyslog listens", || lab.path("in").exists().then_some(()));
    let socket = UnixDatagram::unbound().unwrap();
    socket.connect(lab.path("in")).unwrap();
    socket.send(b"<13>Dec 18 21:25:06 import: done:\n1000000 rows copied").unwrap();
    for number in 1..=500 {
        socket.send(format!("<13>Dec 18 21:25:06 import: message {number}").as_bytes()).unwrap();
    }
    for log in ["lines", "counted"] {
        let messages = || {
            let found =
                lab.lines(log).into_iter().filter_map(|line| Some(line.split_once(" import - - - ")?.1.to_owned()));
            found.filter(|text| text.starts_with("message ")).collect::<Vec<_>>()
        };
        eventually(&format!("the messages of {log}"), || (messages().len() >= 500).then_some(()));
        check_exactly_once(&messages(), &BTreeMap::from([("message".into(), 500)]));
    }
    let ends_with = |log: &str, text: &str| lab.lines(log).iter().any(|line| line.ends_with(text));
    assert!(ends_with("lines", " import - - - done:") && ends_with("lines", " - - - - 1000000 rows copied"));
    assert!(ends_with("counted", " import - - - done:#0121000000 rows copied"), "{:?}", lab.lines("counted").first());
}
