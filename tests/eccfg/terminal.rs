//! `eccfg` on a pseudoterminal: the password prompt does not echo, and the output has colours.

use std::fs::File;
use std::io::{Read, Write};
use std::process::{Child, Command, Stdio};

use lab::ok;

use crate::eccfg::session::{Server, Session};

/// Starts `command` on a pseudoterminal. Returns the terminal's master side, too.
fn spawn_on_terminal(command: &mut Command) -> (Child, File) {
    let pty = nix::pty::openpty(None, None).expect("a pseudoterminal");
    let slave = || Stdio::from(pty.slave.try_clone().expect("a descriptor"));
    let child =
        command.env("TERM", "xterm").stdin(slave()).stdout(slave()).stderr(slave()).spawn().expect("eccfg runs");
    // `command` still holds the slave side. Reads would not end with the child as long as it is open.
    command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    (child, File::from(pty.master))
}

/// Reads until `text` was received, or to the end.
fn read_until(terminal: &mut File, text: Option<&str>) -> String {
    let mut received = Vec::new();
    let mut buffer = [0; 4096];
    while !text.is_some_and(|text| String::from_utf8_lossy(&received).contains(text)) {
        match terminal.read(&mut buffer) {
            Ok(0) | Err(_) => break,
            Ok(count) => received.extend_from_slice(&buffer[..count]),
        }
    }
    String::from_utf8_lossy(&received).into_owned()
}

/// Runs `eccfg log` and types the password. Returns everything that the terminal showed.
fn log_with_typed_password(session: &Session<'_>, password: &str, no_color: bool) -> String {
    let mut command = session.command(&["log", "-n", "1"]);
    command.env_remove("ECCFG_PASSWORD_FILE");
    if no_color {
        command.env("NO_COLOR", "1");
    }
    let (mut child, mut terminal) = spawn_on_terminal(&mut command);
    let mut shown = read_until(&mut terminal, Some("Password of admin: "));
    assert!(shown.ends_with("Password of admin: "), "{shown:?}");
    terminal.write_all(format!("{password}\n").as_bytes()).expect("the terminal accepts input");
    shown.push_str(&read_until(&mut terminal, None));
    assert!(child.wait().expect("the child can be waited for").success(), "{shown}");
    shown
}

#[test]
fn password_is_not_echoed_and_output_is_coloured() {
    let server = Server::start();
    let session = Session::new(&server);
    let password = std::fs::read_to_string(server.password_file()).expect("init wrote it");
    let shown = log_with_typed_password(&session, password.trim(), false);
    assert!(!shown.contains(password.trim()), "{shown:?}");
    assert!(shown.contains("\x1b[33mr1\x1b[0m"), "{shown:?}");
    let plain = log_with_typed_password(&session, password.trim(), true);
    assert!(plain.contains("r1  ") && !plain.contains('\x1b'), "{plain:?}");
}

#[test]
fn node_is_removed_after_a_yes() {
    let server = Server::start();
    let session = Session::new(&server);
    let token = ok(&mut session.command(&["node", "token"]));
    let enroll = ["node", "enroll", "--node", "w1", "--token", token.trim(), "--identity", "w1"];
    ok(&mut session.command(&enroll));
    for (answer, is_removed) in [("n", false), ("y", true)] {
        let (mut child, mut terminal) = spawn_on_terminal(&mut session.command(&["node", "remove", "w1"]));
        let shown = read_until(&mut terminal, Some("[y/N] "));
        assert!(shown.contains("Remove w1 permanently? To rejoin, it has to enrol again."), "{shown:?}");
        terminal.write_all(format!("{answer}\n").as_bytes()).expect("the terminal accepts input");
        let shown = read_until(&mut terminal, None);
        assert_eq!(child.wait().expect("the child can be waited for").success(), is_removed, "{shown}");
        assert_eq!(!ok(&mut session.command(&["node", "list"])).contains("w1"), is_removed);
    }
}

#[test]
fn control_characters_are_visible_only_on_terminals() {
    let server = Server::start();
    let mut session = Session::new(&server);
    session.checkout("a");
    session.edit("a/default/page", "\x1b[8mhidden\x1b[31m\rover\n");
    ok(&mut session.command(&["commit", "--wc", "a", "--add-all", "-m", "page"]));
    session.edit("a/default/page", "plain\n");
    for args in [&["show", "r2"][..], &["diff", "--wc", "a"], &["diff", "--from", "1", "--to", "2"]] {
        assert!(ok(&mut session.command(args)).contains("\x1b[8mhidden\x1b[31m\rover\n"), "{args:?}");
        for colours in [None, Some(("NO_COLOR", "1"))] {
            let (mut child, mut terminal) = spawn_on_terminal(session.command(args).envs(colours));
            let shown = read_until(&mut terminal, None);
            assert!(child.wait().expect("the child can be waited for").success(), "{shown}");
            assert!(shown.contains(r"\u{1b}[8mhidden\u{1b}[31m\rover"), "{args:?}: {shown:?}");
        }
    }
}
