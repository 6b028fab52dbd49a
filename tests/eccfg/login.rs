//! Authentication: the client's credentials, and its trust in the servers.

use lab::{eccluster, ok};

use crate::eccfg::session::{Server, Session};

#[test]
fn missing_or_wrong_login_is_refused() {
    let server = Server::start();
    let mut session = Session::new(&server);
    session.checkout("a");
    session.edit("a/default/x", "x\n");
    session.edit("wrong", "wrong-password\n");
    for args in [&["log"][..], &["commit", "--add-all", "-m", "x"], &["status"]] {
        let mut command = session.command(args);
        command.current_dir(session.dir().join("a")).env_remove("ECCFG_PASSWORD_FILE");
        session.run_command("a", args, command);
    }
    session.run("a", &["log", "--password-file", "../wrong"]);
    session.run("a", &["log", "--username", "nobody", "--password", "visible"]);
    session.run("a", &["log", "--token", "visible"]);
    insta::assert_snapshot!(session.transcript());
}

#[test]
fn debug_log_contains_no_password() {
    let server = Server::start();
    let session = Session::new(&server);
    session.checkout("a");
    let password = std::fs::read_to_string(server.password_file()).expect("init wrote it");
    let output = session.command(&["log", "--debug", "--wc", "a"]).output().expect("eccfg runs");
    let text = String::from_utf8_lossy(&output.stderr).into_owned() + &String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("connecting") && !text.contains(password.trim()), "{text}");
}

/// A user who does not have the CA can type its fingerprint. From then on the working copy has the CA.
#[test]
fn ca_fingerprint_establishes_trust() {
    let server = Server::start();
    let password = std::fs::read_to_string(server.password_file()).expect("init wrote it");
    let mut session = Session::new(&server);
    let environment =
        eccfg::Environment::empty(session.dir()).with("ECCFG_SERVER", server.url()).with("ECCFG_NODE", "n1");
    let args = ["bootstrap", "--clustername", "default", "--wc", "conf"];
    let wrong = "ab".repeat(32);
    for fingerprint in ["invalid", wrong.as_str()] {
        let status = session.run_on_terminal_in(environment.clone(), "", &args, &[fingerprint, "x", "x"]);
        assert_eq!(status, 1);
        assert!(!session.dir().join("conf").exists());
    }
    let answers = [server.ca_fingerprint(), String::new(), password.trim().to_owned()];
    let answers: Vec<&str> = answers.iter().map(String::as_str).collect();
    assert_eq!(session.run_on_terminal_in(environment, "", &args, &answers), 0);
    let environment = eccfg::Environment::empty(session.dir().join("conf/default")).with("ECCFG_NODE", "n1");
    let answers = ["admin", password.trim()];
    assert_eq!(session.run_on_terminal_in(environment, "conf/default", &["log"], &answers), 0);
    insta::assert_snapshot!(session.transcript());
}

/// A machine can be a node of one cluster and have a working copy of another. It does not send its
/// certificate to the other one.
#[test]
fn identity_of_another_cluster_is_not_used() {
    let server = Server::start();
    let mut session = Session::new(&server);
    session.checkout("a");
    let data = session.dir().join("other");
    let mut init = eccluster(session.dir());
    ok(init.args(["ecconfigd", "init", "--node", "n1", "--listen", "127.0.0.1:0", "--data"]).arg(&data));
    for args in [&["log", "-n", "1"][..], &["log", "-n", "1", "--username", "admin"], &["pull"], &["pull", "--auto"]] {
        let mut command = session.command(args);
        for name in ["ECCFG_PASSWORD_FILE", "ECCFG_USERNAME", "ECCFG_CA"] {
            command.env_remove(name);
        }
        command.env("ECCFG_IDENTITY", data.join("identity")).current_dir(session.dir().join("a"));
        session.run_command("a", args, command);
    }
    insta::assert_snapshot!(session.transcript());
}
