//! `logd read`: programs that read a log and acknowledge its lines.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::process::{Child, ChildStdin, ChildStdout, Stdio};

use lab::eventually;
use lab::logs::{Client, Lab, text};

struct Reader {
    child: Child,
    acks: ChildStdin,
    lines: BufReader<ChildStdout>,
}

impl Reader {
    fn start(lab: &Lab, args: &[&str]) -> Self {
        let mut command = lab.command("n1");
        command.args(["read", "a", "--subscriber", "billing"]).args(args);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
        let (acks, lines) = (child.stdin.take().unwrap(), BufReader::new(child.stdout.take().unwrap()));
        Self { child, acks, lines }
    }

    /// Number and text of the next line.
    fn next(&mut self) -> (u64, String) {
        let mut line = String::new();
        self.lines.read_line(&mut line).unwrap();
        let (number, text) = line.trim_end().split_once(' ').unwrap();
        (number.parse().unwrap(), text.into())
    }
}

#[test]
#[ignore = "release tier"]
fn unacknowledged_lines_are_given_again() {
    let mut lab = Lab::new(&["n1"], "[log.a]\nsubscribers = [\"billing\"]\n");
    lab.start("n1");
    Client::new(lab.socket("n1", "a"), "one").send_until(30);
    let mut reader = Reader::start(&lab, &[]);
    let lines: Vec<(u64, String)> = (0..30).map(|_| reader.next()).collect();
    assert_eq!((lines[0].1.as_str(), lines[29].1.as_str()), ("one 1", "one 30"));
    writeln!(reader.acks, "ack {}", lines[9].0).unwrap();
    eventually("the acknowledgement", || (lab.lag("n1", "billing") == 20).then_some(()));
    let logs = text(&lab.run("n1", &["logs"]));
    assert!(logs.contains("program "), "{logs}");
    reader.child.kill().unwrap();
    reader.child.wait().unwrap();

    // The daemon may restart while a program reads.
    let mut reader = Reader::start(&lab, &["--json", "--batch", "3"]);
    let mut first = String::new();
    reader.lines.read_line(&mut first).unwrap();
    let first: serde_json::Value = serde_json::from_str(&first).unwrap();
    assert_eq!((&first["line"], &first["number"]), (&"one 11".into(), &lines[10].0.into()));
    lab.kill("n1");
    lab.start("n1");
    writeln!(reader.acks, "{}", lines[10].0).unwrap();
    eventually("the acknowledgement", || (lab.lag("n1", "billing") == 19).then_some(()));
    drop(reader.acks);
    assert!(reader.child.wait().unwrap().success());

    // A command that fails gets the same lines again.
    let exec = |command: &str| lab.run("n1", &["read", "a", "--subscriber", "billing", "--once", "--exec", command]);
    let failed = exec("cat; exit 3");
    assert_eq!(failed.status.code(), Some(1));
    assert!(text(&failed).contains("one 12\n") && text(&failed).contains("not acknowledged"), "{}", text(&failed));
    let done = exec("cat");
    assert!(done.status.success() && text(&done).starts_with("one 12\n"), "{}", text(&done));
    assert_eq!(lab.lag("n1", "billing"), 0);

    let mut reader = Reader::start(&lab, &["--once"]);
    let mut rest = String::new();
    reader.lines.read_to_string(&mut rest).unwrap();
    assert!(rest.is_empty() && reader.child.wait().unwrap().success());

    // Each line is acknowledged at once, also before the command knows that it is the last one.
    Client::new(lab.socket("n1", "a"), "two").send_until(3);
    let mut reader = Reader::start(&lab, &["--once"]);
    for _ in 0..3 {
        let (number, _) = reader.next();
        writeln!(reader.acks, "ack {number}").unwrap();
    }
    assert!(reader.child.wait().unwrap().success());
    assert_eq!(lab.lag("n1", "billing"), 0);
    let unknown = lab.run("n1", &["read", "a", "--subscriber", "biling"]);
    assert_eq!(unknown.status.code(), Some(1));
    assert!(text(&unknown).contains("logd subscriber add biling --log a --node n1"), "{}", text(&unknown));
    lab.stop("n1");
}

#[track_caller]
fn expect_refusal(reader: &mut Child) {
    let status = eventually("the program is refused", || reader.try_wait().unwrap());
    assert_eq!(status.code(), Some(1));
}

#[test]
fn programs_never_take_subscribers_of_managers() {
    let managed = "[log.a]\nsubscribers = [\"master\", \"billing\"]\n[managers.n1]\nlogfile = \"{out}/%{l}\"\n";
    let mut lab = Lab::new(&["n1"], managed);
    let read = |lab: &Lab, subscriber: &str| {
        let mut command = lab.command("n1");
        command.args(["read", "a", "--subscriber", subscriber]).stdin(Stdio::piped());
        command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap()
    };
    lab.start("n1");
    lab.stop("n1");
    // Without a configuration, the daemon does not know who reads.
    std::fs::remove_file(lab.path("n1/data/configuration.cache")).unwrap();
    lab.configure("[log.a]\nmax_line = \"long\"\n");
    lab.start("n1");
    let mut early = read(&lab, "master");
    let mut error = BufReader::new(early.stderr.take().unwrap());
    let mut line = String::new();
    error.read_line(&mut line).unwrap();
    assert!(line.contains("no configuration yet"), "{line}");
    lab.configure(managed);
    expect_refusal(&mut early);

    // A new configuration gives the subscriber of a program to a manager.
    let mut program = read(&lab, "billing");
    let holds = |lab: &Lab| text(&lab.run("n1", &["logs"])).contains("program ").then_some(());
    eventually("the program reads", || holds(&lab));
    lab.configure(&managed.replace("[managers.n1]", "[managers.n1]\nsubscriber = \"billing\""));
    expect_refusal(&mut program);
    let mut error = String::new();
    program.stderr.take().unwrap().read_to_string(&mut error).unwrap();
    assert!(error.contains("n1 reads a as billing"), "{error}");
    Client::new(lab.socket("n1", "a"), "one").send_until(10);
    eventually("the manager reads", || (lab.lines("a").len() == 10).then_some(()));
}
