//! `eccfg watch`: events, commands, and restarts of the watch and of the server.

use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};
use std::sync::mpsc::{Receiver, channel};

use lab::{eventually, ok};

use crate::eccfg::session::{DEADLINE, Server, Session};

/// A running watch. Its output arrives line by line through a channel.
struct Watch {
    child: Child,
    lines: Receiver<String>,
}

impl Watch {
    fn start(session: &Session<'_>, args: &[&str]) -> Watch {
        let mut command = session.command(&[&["watch"], args].concat());
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("eccfg runs");
        let (sender, lines) = channel();
        let streams: [Box<dyn std::io::Read + Send>; 2] =
            [Box::new(child.stdout.take().expect("piped")), Box::new(child.stderr.take().expect("piped"))];
        for stream in streams {
            let sender = sender.clone();
            std::thread::spawn(move || {
                for line in BufReader::new(stream).lines().map_while(Result::ok) {
                    if sender.send(line).is_err() {
                        return;
                    }
                }
            });
        }
        Watch { child, lines }
    }

    /// Waits for a line that contains `text`.
    fn wait_for(&self, text: &str) -> String {
        let mut seen = Vec::new();
        loop {
            match self.lines.recv_timeout(DEADLINE) {
                Ok(line) if line.contains(text) => return line,
                Ok(line) => seen.push(line),
                Err(_) => panic!("no line contains {text:?}; seen: {seen:#?}"),
            }
        }
    }

    fn kill(mut self) {
        self.child.kill().expect("the child can be killed");
        self.child.wait().expect("the child can be waited for");
    }
}

/// Commits a file from the working copy `a`.
fn commit(session: &Session<'_>, path: &str, text: &str) {
    let file = session.dir().join("a").join(path);
    std::fs::create_dir_all(file.parent().expect("a parent")).expect("directories");
    std::fs::write(file, text).expect("a file");
    ok(&mut session.command(&["commit", "--wc", "a", "--add-all", "-m", &format!("{path} is {text}")]));
}

#[test]
fn watch_prints_events_and_runs_commands() {
    let server = Server::start();
    let mut session = Session::new(&server);
    session.checkout("a");
    commit(&session, "default/web/a", "1");
    commit(&session, "default/mail/b", "2");
    commit(&session, "default/web/a", "3");
    session.run("", &["watch", "--after", "1", "--count", "3"]);
    session.run("", &["watch", "--after", "1", "--count", "2", "--path", "default/web/**"]);
    session.run("", &["watch", "--after", "1", "--count", "1", "--json", "--path", "default/mail/*"]);
    let command = "echo \"$EC_REPO $EC_REVISION ${#EC_COMMIT}\"";
    session
        .run("", &["watch", "--quiet", "--after", "1", "--count", "2", "--path", "default/web/*", "--exec", command]);
    session.comment("a failed command is reported and does not end the watch");
    session.run("", &["watch", "--quiet", "--after", "1", "--count", "3", "--exec", "test $EC_REVISION != 3"]);
    session.run("", &["watch", "--repo", "nosuch"]);
    insta::assert_snapshot!(session.transcript());
}

#[test]
fn watch_reconnects_to_a_restarted_server() {
    let server = Server::start();
    let session = Session::new(&server);
    session.checkout("a");
    let watch = Watch::start(&session, &["--after", "1"]);
    commit(&session, "default/x", "1");
    assert!(watch.wait_for("r2 ").contains("default/x is 1"));
    server.kill();
    watch.wait_for("note: lost the server");
    server.run();
    watch.wait_for("note: a server answers again");
    commit(&session, "default/x", "2");
    assert!(watch.wait_for("r3 ").contains("default/x is 2"));
    watch.kill();
}

#[test]
fn state_file_resumes_without_gaps() {
    let server = Server::start();
    let session = Session::new(&server);
    session.checkout("a");
    let runs = session.dir().join("runs");
    let exec = format!("echo $EC_REVISION >> {}", runs.display());
    let state = session.dir().join("state");
    let args = ["--state", state.to_str().expect("UTF-8"), "--exec", &exec];
    let wait_for_state = |revision: &str| {
        eventually(&format!("revision {revision} is stored"), || {
            std::fs::read_to_string(&state)
                .is_ok_and(|text| text.contains(&format!("\"revision\":{revision},")))
                .then_some(())
        });
    };

    let first = Watch::start(&session, &args);
    eventually("the first state is stored", || state.exists().then_some(()));
    commit(&session, "default/x", "1");
    wait_for_state("2");
    first.kill();
    commit(&session, "default/x", "2");
    commit(&session, "default/x", "3");
    let second = Watch::start(&session, &args);
    wait_for_state("4");
    second.kill();
    assert_eq!(std::fs::read_to_string(&runs).expect("a file"), "2\n3\n4\n");
}
