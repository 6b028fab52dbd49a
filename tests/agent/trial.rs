//! Trial runs: `eccfg try` and `git push -o try` with a real agent and a service whose files it installs.

use std::process::{Command, Output, Stdio};

use lab::signal;
use nix::sys::signal::Signal;

use super::install::{SLOW, Service, checked};
use super::{eventually, ok};

fn text(output: &Output) -> (String, String) {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    (text(&output.stdout), text(&output.stderr))
}

/// Whether a check hangs.
fn is_slow() -> bool {
    let processes = std::fs::read_dir("/proc").unwrap().flatten();
    let mut commands = processes.filter_map(|process| std::fs::read(process.path().join("cmdline")).ok());
    commands.any(|command| command == format!("sleep\0{SLOW}\0").into_bytes())
}

#[test]
#[ignore = "system tier"]
fn change_is_checked_and_thrown_away() {
    // Without root, the check cannot get overlays on directories with other mounts below them.
    lab::needs(&[lab::Need::Root]);
    let mut service = Service::new("0644").with_check();
    let revision = service.commit(&[("default/app/main.conf", "one\n"), ("default/other", "1\n")]);
    service.node.start();
    assert_eq!(service.node.take_steps(), checked("one"));
    let server = &service.node.server;
    let wc = service.node.dir.join("user");
    let eccfg = |args: &[&str]| {
        let mut eccfg = server.eccfg(&wc);
        eccfg.args(args);
        eccfg
    };
    ok(&mut eccfg(&["bootstrap", "--clustername", "default"]));
    let edit = |text: &str| std::fs::write(wc.join("default/app/main.conf"), text).unwrap();

    // The installed file is shown to the check, in its directory with the machine's own.
    edit("two\n");
    assert_eq!(ok(&mut eccfg(&["try"])), "n1: ok; would reload app\n");
    edit("bad-check\n");
    let (out, err) = text(&eccfg(&["try", "--node", "n1"]).output().unwrap());
    assert_eq!(out, "n1: rejected\nn1: refused: check of app failed: rejected\n", "{err}");
    assert!(err.contains("1 of 1 nodes do not accept the edits: n1"), "{err}");
    edit("slow-check\n");
    let cancelled = eccfg(&["try", "--timeout", "1h"]).stderr(Stdio::piped()).spawn().unwrap();
    eventually("the check hangs", || is_slow().then_some(()));
    signal(cancelled.id(), Signal::SIGINT);
    eventually("the check has ended", || (!is_slow()).then_some(()));
    let (_, err) = text(&cancelled.wait_with_output().unwrap());
    assert!(err.contains("the command was cancelled"), "{err}");
    edit("one\n");
    std::fs::write(wc.join("default/other"), "2\n").unwrap();
    assert_eq!(ok(&mut eccfg(&["try"])), "n1: ok; no service is affected\n");

    let push = |text: &str| -> Output {
        edit(text);
        ok(server.git(&wc).args(["commit", "-q", "-a", "-m", "Try"]));
        let mut push: Command = server.git(&wc);
        push.args(["push", "-o", "try", "origin", "main"]).output().unwrap()
    };
    let accepted = push("three\n");
    let (_, err) = text(&accepted);
    assert!(accepted.status.success() && err.contains("n1: ok; would reload app"), "{err}");
    assert!(err.contains("nothing was pushed"), "{err}");
    let refused = push("bad-check\n");
    let (_, err) = text(&refused);
    assert!(!refused.status.success() && err.contains("n1: refused: check of app failed: rejected"), "{err}");
    let tracked = ok(server.git(&wc).args(["rev-parse", "origin/main"]));
    assert_eq!(tracked.trim(), server.head("default").commit, "git does not take the commit for pushed");

    // The check's own log was in memory, and no service was reloaded.
    assert_eq!((service.node.take_steps(), service.read("main.conf").as_str()), (Vec::new(), "one\n"));
    assert_eq!(server.head("default").revision, revision);
    eventually("the tried revisions are removed", || {
        let refs = ok(server.git(&wc).args(["ls-remote", "origin"]));
        (!refs.contains("refs/try/")).then_some(())
    });
    let revision = service.commit(&[("default/app/main.conf", "four\n")]);
    service.node.wait_healthy(revision);
    assert_eq!(service.node.take_steps(), checked("four"));
}
