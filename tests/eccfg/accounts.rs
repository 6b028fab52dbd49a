//! The user's own account: API tokens and the password; and what the first server's root has without a login.

use std::io::Write as _;
use std::process::{Command, Output, Stdio};

use ec_daemon::identity::Identity;
use lab::{eccluster, eventually, fails, ok};

use crate::eccfg::session::{Server, Session};

/// Runs a command with this standard input.
fn pipe(command: &mut Command, input: &str) -> Output {
    let mut child =
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("eccfg runs");
    child.stdin.take().expect("a pipe").write_all(input.as_bytes()).expect("eccfg reads it");
    child.wait_with_output().expect("eccfg ends")
}

#[test]
fn token_logs_in_until_revoked() {
    let server = Server::start();
    let mut session = Session::new(&server);
    let token = ok(&mut session.command(&["token", "create", "backup job", "--role", "admin", "--ttl", "30d"]));
    assert_eq!(token, format!("{}\n", token.trim()), "the output is the token alone");
    session.edit("token", &token);
    let with_token = |session: &Session<'_>, args: &[&str]| {
        let mut command = session.command(args);
        command.env_remove("ECCFG_USERNAME").env_remove("ECCFG_PASSWORD_FILE").env("ECCFG_TOKEN_FILE", "token");
        command.output().expect("eccfg runs")
    };
    assert!(with_token(&session, &["log"]).status.success());

    let listed = ok(&mut session.command(&["token", "list", "--json"]));
    let listed: serde_json::Value = serde_json::from_str(&listed).expect("JSON");
    assert_eq!((&listed[0]["name"], &listed[0]["user"]), (&"backup job".into(), &"admin".into()));
    assert!(!listed.to_string().contains(token.trim()));
    let id = listed[0]["id"].as_str().expect("an id").to_owned();
    let shown = ok(&mut session.command(&["token", "list"]));
    assert!(shown.lines().nth(1).is_some_and(|line| line.starts_with(&id) && line.ends_with("backup job")), "{shown}");

    let refused = with_token(&session, &["password"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("needs the present one"), "{refused:?}");
    ok(&mut session.command(&["token", "revoke", &id]));
    assert!(!with_token(&session, &["log"]).status.success());
    let unknown = session.command(&["token", "revoke", &id]).output().expect("eccfg runs");
    assert!(String::from_utf8_lossy(&unknown.stderr).starts_with("error: "), "{unknown:?}");
}

#[test]
fn password_is_changed_by_pipe_and_terminal() {
    let server = Server::start();
    let mut session = Session::new(&server);
    let first = std::fs::read_to_string(server.password_file()).expect("init wrote it").trim().to_owned();
    let output = pipe(&mut session.command(&["password", "--password-stdin"]), "second-password\n");
    assert!(output.status.success(), "{output:?}");
    assert!(!session.command(&["log"]).output().expect("eccfg runs").status.success(), "the first one is void");
    std::fs::write(server.password_file(), "second-password\n").expect("a file");
    ok(&mut session.command(&["log"]));

    let too_short = pipe(&mut session.command(&["password", "--password-stdin"]), "abc\n");
    assert!(String::from_utf8_lossy(&too_short.stderr).contains("bytes"), "{too_short:?}");
    let empty = pipe(&mut session.command(&["password", "--password-stdin"]), "");
    assert_eq!(empty.status.code(), Some(1), "{empty:?}");
    let neither = session.command(&["password"]).output().expect("eccfg runs");
    assert_eq!(neither.status.code(), Some(2), "{neither:?}");

    let answers = ["admin", "second-password", "third-password", "another"];
    assert_eq!(session.run_on_terminal("", &["password"], &answers), 1);
    let answers = ["admin", "second-password", "third-password", "third-password"];
    assert_eq!(session.run_on_terminal("", &["password"], &answers), 0);
    let transcript = session.transcript();
    assert!(transcript.contains("the two passwords differ; nothing was changed"), "{transcript}");
    assert!(![first.as_str(), "second-password", "third-password"].iter().any(|secret| transcript.contains(secret)));
}

/// `init` leaves a login on the first server. It stays valid when the password changes, and is not used for
/// another cluster.
#[test]
fn first_server_needs_no_login() {
    let server = Server::start();
    let home = server.ca().parent().and_then(|data| data.parent()).expect("the data directory is in it").to_owned();
    let eccfg = |args: &[&str]| {
        let mut command = eccluster(&home);
        // The test's server listens on another port than the one that `init` was told.
        command.arg("eccfg").args(args).env("ECCFG_SERVER", server.url()).current_dir(&home);
        command
    };
    let login = std::fs::read_to_string(home.join("etc/eccfg.toml")).expect("init wrote it");
    let password = std::fs::read_to_string(server.password_file()).expect("init wrote it");
    assert!(login.contains("admin-password") && !login.contains(password.trim()), "{login}");
    ok(&mut eccfg(&["node", "token"]));
    let output = pipe(&mut eccfg(&["password", "--password-stdin"]), "second-password\n");
    assert!(output.status.success(), "{output:?}");
    ok(&mut eccfg(&["node", "token"]));

    std::fs::remove_file(server.password_file()).expect("the file exists");
    assert!(fails(&mut eccfg(&["node", "token"])).contains("eccfg password --reset"));
    let output = pipe(&mut eccfg(&["password", "--reset", "admin", "--password-stdin"]), "third-password\n");
    assert!(output.status.success(), "{output:?}");
    ok(&mut eccfg(&["node", "token"]));

    let other = Server::start();
    let mut command = eccfg(&["node", "token"]);
    command.env("ECCFG_SERVER", other.url()).env("ECCFG_CA", other.ca());
    let refused = command.output().expect("eccfg runs");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("run `eccfg login`"), "{refused:?}");
}

#[test]
fn bound_token_enrolls_only_its_node() {
    let server = Server::start();
    let session = Session::new(&server);
    let token = ok(&mut session.command(&["node", "token", "--node", "web1"]));
    std::fs::write(session.dir().join("token"), token).expect("a file");
    let enroll = |node: &str| {
        let args = ["node", "enroll", "--node", node, "--token-file", "token", "--identity", node];
        session.command(&args).output().expect("eccfg runs")
    };
    let refused = enroll("web2");
    assert!(String::from_utf8_lossy(&refused.stderr).contains("for another node"), "{refused:?}");
    let enrolled = enroll("web1");
    assert!(enrolled.status.success(), "{enrolled:?}");
    let next = format!("Next: eccfg agent --identity {}/web1 --server {}\n", session.dir().display(), server.url());
    assert!(String::from_utf8_lossy(&enrolled.stdout).ends_with(&next), "{enrolled:?}");
}

#[test]
fn own_password_offers_to_end_tokens() {
    let server = Server::start();
    let mut session = Session::new(&server);
    assert!(fails(&mut session.command(&["token", "create", "job"])).contains("needs a role or another limit"));
    for limit in [["--role", "admin"], ["--read", "default:web"]] {
        ok(session.command(&["token", "create", "job"]).args(limit));
    }
    let password = std::fs::read_to_string(server.password_file()).expect("init wrote it").trim().to_owned();
    let piped = pipe(&mut session.command(&["password", "--password-stdin"]), &password);
    assert!(String::from_utf8_lossy(&piped.stderr).contains("--end-tokens"), "{piped:?}");
    for (answer, stay) in [("n", true), ("y", false)] {
        assert_eq!(session.run_on_terminal("", &["password"], &["admin", &password, &password, &password, answer]), 0);
        let listed = ok(&mut session.command(&["token", "list"]));
        assert_eq!(["unlimited", "reader: read default:web"].map(|text| listed.contains(text)), [stay; 2], "{listed}");
    }
}

#[test]
fn ended_tokens_of_programs_are_named() {
    let server = Server::start();
    let session = Session::new(&server);
    let run = |line: &str| {
        let mut command = session.command(&line.split(' ').collect::<Vec<_>>());
        let output = if line.contains("stdin") {
            pipe(&mut command, "a-long-password\n")
        } else {
            command.output().expect("eccfg runs")
        };
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };
    run("user add bob --role reader --password-stdin");
    std::fs::write(session.dir().join("bob"), "a-long-password\n").expect("a file");
    for (ending, is_ended) in [
        ("user set bob --password-stdin", true),
        ("user set bob --password-stdin --keep-tokens", false),
        ("user remove bob", true),
    ] {
        assert!(run("--username bob --password-file bob token create renewal").contains("has no limits"));
        assert!(run("user made bob").contains("token  renewal ("));
        assert_eq!(run(ending).contains("the token renewal ("), is_ended, "{ending}");
        assert_eq!(run("token list").contains("renewal"), !is_ended, "{ending}");
    }
}

#[test]
fn effective_permissions_are_shown_with_their_source() {
    let server = Server::start();
    let mut session = Session::new(&server);
    let add = ["user", "add", "rita", "--role", "reader", "--path", "default:docs", "--password-stdin"];
    assert!(pipe(&mut session.command(&add), "a-long-password\n").status.success());
    session.run("", &["group", "set", "web", "--role", "committer", "--path", "default:web"]);
    session.run("", &["user", "set", "rita", "--group", "web"]);
    session.run("", &["user", "show", "rita"]);
    session.run("", &["group", "set", "web", "--role", "reader", "--path", "default:web"]);
    session.run("", &["user", "show"]);
    session.run("", &["user", "show", "nosuch"]);
    insta::assert_snapshot!(session.transcript());
    for (role, warning) in [("admin", "limits of rita are removed"), ("committer", "a committer of all files")] {
        let output = session.run("", &["user", "set", "rita", "--role", role]);
        assert!(String::from_utf8_lossy(&output.stderr).contains(warning), "{output:?}");
    }
}

#[test]
fn agent_renews_its_certificate_for_a_new_address() {
    let server = Server::start();
    let mut session = Session::new(&server);
    let token = ok(&mut session.command(&["node", "token", "--client"]));
    let enroll =
        ["node", "enroll", "--node", "w1", "--name", "w1.example", "--identity", "w1", "--token", token.trim()];
    ok(&mut session.command(&enroll));
    let mut command = eccluster(session.dir());
    command.args(["eccfg", "agent", "--identity", "w1", "--data", "data", "--wc", "conf", "--server", &server.url()]);
    command.current_dir(session.dir());
    let mut agent = server.agent("");
    agent.spawn_command(command);
    eventually("the agent follows", || session.dir().join("conf/global/cluster.toml").exists().then_some(()));
    session.checkout("a");
    session.edit("a/global/cluster.toml", "[node.w1]\naddress = \"127.0.0.7\"\n");
    ok(&mut session.command(&["commit", "--wc", "a", "-m", "address"]));
    let wanted = ["w1.example".to_owned(), "127.0.0.7".to_owned()];
    eventually("the address", || Identity::load(&session.dir().join("w1")).ok()?.covers(&wanted).then_some(()));
}
