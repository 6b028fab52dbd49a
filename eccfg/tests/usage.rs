//! Golden transcripts of what needs no server: help, wrong usage, and every command without a working copy or
//! without a server.

use crate::common::Session;

/// The arguments of every command.
const COMMANDS: &[&[&str]] = &[
    &["bootstrap"],
    &["pull"],
    &["commit"],
    &["try"],
    &["deploy"],
    &["source"],
    &["source", "set"],
    &["source", "show"],
    &["source", "unset"],
    &["confirm"],
    &["wait"],
    &["rollout"],
    &["rollout", "pause"],
    &["rollout", "resume"],
    &["rollout", "abort"],
    &["rollout", "retry"],
    &["rollout", "promote"],
    &["status"],
    &["diff"],
    &["revert"],
    &["rollback"],
    &["forget"],
    &["adopt"],
    &["resolve"],
    &["delete"],
    &["clone"],
    &["overlay"],
    &["put"],
    &["secret"],
    &["secret", "set"],
    &["secret", "grant"],
    &["secret", "list"],
    &["secret", "delete"],
    &["secret", "destroy"],
    &["node", "approve"],
    &["log"],
    &["show"],
    &["effective"],
    &["render"],
    &["recipes"],
    &["import"],
    &["validate"],
    &["doctor"],
    &["service"],
    &["service", "list"],
    &["service", "accept"],
    &["silence"],
    &["test-alert"],
    &["backup"],
    &["watch"],
    &["cluster"],
    &["cluster", "version"],
    &["cluster", "new-epoch"],
    &["cluster", "rotate-ca"],
    &["subcluster"],
    &["subcluster", "list"],
    &["subcluster", "create"],
    &["subcluster", "copy"],
    &["subcluster", "delete"],
    &["subcluster", "leader"],
    &["subcluster", "followers"],
    &["subcluster", "override"],
    &["subcluster", "resume"],
    &["subcluster", "freeze"],
    &["subcluster", "thaw"],
    &["node"],
    &["node", "token"],
    &["node", "token", "list"],
    &["node", "token", "revoke"],
    &["node", "enroll"],
    &["node", "list"],
    &["node", "promote"],
    &["node", "demote"],
    &["node", "move"],
    &["node", "remove"],
    &["node", "replace"],
    &["user"],
    &["user", "add"],
    &["user", "invite"],
    &["user", "set"],
    &["user", "list"],
    &["user", "show"],
    &["user", "made"],
    &["user", "remove"],
    &["group"],
    &["group", "set"],
    &["group", "list"],
    &["group", "remove"],
    &["token"],
    &["token", "create"],
    &["token", "list"],
    &["token", "revoke"],
    &["password"],
    &["connect"],
    &["login"],
    &["logout"],
    &["provider"],
    &["provider", "map"],
    &["provider", "list"],
    &["provider", "unmap"],
    &["provider", "passwords"],
    &["audit"],
    &["audit", "list"],
    &["audit", "verify"],
    &["audit", "export"],
    &["node", "retry"],
    &["node", "diff"],
    &["node", "discard"],
    &["node", "facts"],
    &["node", "maintain"],
    &["run"],
    &["membership"],
    &["info"],
    &["broadcast"],
    &["unicast"],
    &["retrieve"],
    &["retrieve_node"],
    &["flush"],
    &["console"],
    &["subcluster", "broadcast"],
    &["subcluster", "retrieve"],
    &["completions"],
    &["man"],
];

#[test]
fn help() {
    let mut session = Session::new();
    session.run(&["--help"]);
    session.run(&[]);
    session.run(&["help", "momentum"]);
    for command in COMMANDS {
        session.run(&[command, &["--help"][..]].concat());
    }
    insta::assert_snapshot!(session.transcript());
}

#[test]
fn every_command_has_a_help_transcript() {
    let mut found = Vec::new();
    names(&eccfg::cli::command(), &mut Vec::new(), &mut found);
    // The agent has tests of its own.
    found.retain(|name| name != &["agent"]);
    let tested: Vec<Vec<String>> =
        COMMANDS.iter().map(|command| command.iter().map(|argument| (*argument).to_owned()).collect()).collect();
    for name in found {
        assert!(tested.contains(&name), "eccfg {} has no transcript", name.join(" "));
    }
}

fn names(command: &clap::Command, path: &mut Vec<String>, found: &mut Vec<Vec<String>>) {
    for below in command.get_subcommands().filter(|below| !below.is_hide_set()) {
        path.push(below.get_name().to_owned());
        found.push(path.clone());
        names(below, path, found);
        path.pop();
    }
}

#[test]
fn wrong_usage() {
    let mut session = Session::new();
    for args in [
        &["pul"][..],
        &["--bogus", "pull"],
        &["bootstrap"],
        &["bootstrap", "--clustername", "default", "--singlenode", "n1"],
        &["bootstrap", "--clustername", "Not A Word", "--server", "n1"],
        &["bootstrap", "--clustername", "global", "--server", "n1"],
        &["pull", "--mine", "--theirs"],
        &["pull", "extra"],
        &["pull", "--m"],
        &["commit", "--mesage", "typo"],
        &["commit", "--message"],
        &["status", "--node", "n1", "--local"],
        &["diff", "--to", "3"],
        &["diff", "--from", "yesterday"],
        &["commit", "-m"],
        &["revert"],
        &["revert", "--all"],
        &["revert", "--wait", "x"],
        &["revert", "--message", "x", "y"],
        &["rollback"],
        &["rollback", "yesterday"],
        &["clone", "web1"],
        &["clone", "https://n1:2027/default.git", "conf"],
        &["connect"],
        &["connect", "ecjoin_abc"],
        &["connect", "ecinvite_abc"],
        &["user", "invite"],
        &["user", "invite", "alice", "--provider"],
        &["put", "x"],
        &["resolve"],
        &["resolve", "--put-aside", "--force", "x"],
        &["resolve", "--revert=both", "x"],
        &["delete"],
        &["delete", "--forse", "x"],
        &["log", "--limit", "0"],
        &["log", "--limit", "many"],
        &["show"],
        &["show", "main"],
        &["effective"],
        &["effective", "a.toml", "b.toml"],
        &["validate", "a", "b"],
        &["agent", "--nod", "n1", "--bogus"],
        &["watch", "--exec"],
        &["watch", "--path", "a{b"],
        &["watch", "--count", "0"],
        &["user", "add", "alice"],
        &["user", "add", "alice", "--role", "root"],
        &["user", "add", "alice", "--role", "reader"],
        &["user", "set", "alice"],
        &["user", "set", "alice", "--group", "web", "--no-groups"],
        &["user", "remove"],
        &["group", "set", "web"],
        &["audit", "list", "-n", "0"],
        &["audit", "verify", "missing.jsonl"],
        &["login", "--ttl", "soon"],
        &["node"],
        &["node", "tokn"],
        &["node", "enroll"],
        &["node", "enroll", "--node", "N 1", "--token", "x"],
        &["node", "enroll", "--node", "n1", "--token", "x"],
        &["node", "enroll", "--node", "n1", "--token", "x", "--token-file", "y"],
        &["broadcast"],
        &["broadcast", "show"],
        &["unicast", "n1", "duravip", "shwo", "--json"],
        &["flush", "control"],
        &["completions"],
        &["completions", "cmd.exe"],
        &["man"],
        &["man", "a", "b"],
        &["subcluster"],
        &["subcluster", "lsit"],
        &["subcluster", "clusters", "extra"],
        &["subcluster", "create"],
        &["subcluster", "copy", "one"],
        &["subcluster", "delete", "one"],
        &["backup"],
        &["backup", "x"],
        &["backup", "x", "--recipient", "ssh-ed25519"],
        &["backup", "x", "--recipient", "age1x", "--passphrase-file", "y"],
        &["backup", "x", "--key", "y"],
        &["backup", "missing", "--verify", "--key", "y"],
        &["subcluster", "master", "a", "b"],
        &["subcluster", "slaves", "a", "b"],
        &["subcluster", "override", "default"],
        &["subcluster", "resume", "default"],
        &["subcluster", "conflict"],
        &["subcluster", "resolve"],
        &["node", "token", "--ttl", "soon"],
        &["node", "list", "extra"],
        &["status", "--server", "http://n1:2027"],
        &["status", "--password", "x", "--password-file", "y"],
        &["status", "--pass", "x"],
    ] {
        let outcome = session.run(args);
        assert_ne!(outcome.status, 0, "eccfg {} must fail", args.join(" "));
        assert!(
            outcome.err.lines().any(|line| line.starts_with("error: ")),
            "eccfg {} prints no error",
            args.join(" ")
        );
    }
    insta::assert_snapshot!(session.transcript());
}

#[test]
fn without_a_working_copy() {
    let mut session = Session::new();
    for args in [
        &["pull"][..],
        &["pull", "--auto"],
        &["commit", "-m", "x"],
        &["status"],
        &["status", "--wc", "nowhere"],
        &["diff"],
        &["revert", "x"],
        &["resolve", "x"],
        &["delete", "x"],
        &["log"],
        &["log", "default/x"],
        &["show", "r1"],
        &["effective", "duravip.toml"],
        &["watch"],
        &["node", "token"],
        &["node", "list"],
        &["bootstrap", "--clustername", "default"],
    ] {
        assert_eq!(session.run(args).status, 1, "eccfg {}", args.join(" "));
    }
    insta::assert_snapshot!(session.transcript());
}

#[test]
fn without_a_server() {
    let mut session = Session::new();
    session.write("token", "not-a-real-token\n");
    session.write("ca.pem", ec_daemon::identity::Ca::create("test").expect("a CA").certificate_pem());
    // Nothing listens on port 1 of the loopback address.
    session.set("ECCFG_SERVER", "127.0.0.1:1");
    session.run(&["node", "list"]);
    session.set("ECCFG_CA", session.dir().join("ca.pem"));
    for args in [
        &["log"][..],
        &["show", "r1"],
        &["diff", "--from", "r1"],
        &["watch", "--count", "1"],
        &["node", "token", "--token-file", "token"],
        &["node", "list", "--token", "visible"],
        &["user", "list"],
        &["group", "list"],
        &["audit", "list"],
        &["audit", "verify"],
        &["audit", "export"],
        &["bootstrap", "--clustername", "default"],
        &["bootstrap", "--singlenode", "127.0.0.1:1"],
        &["effective", "duravip.toml"],
        &["backup", "x", "--passphrase-file", "token", "--token-file", "token"],
    ] {
        assert_eq!(session.run(args).status, 1, "eccfg {}", args.join(" "));
    }
    session.set("ECCFG_CA", session.dir().join("missing.pem"));
    session.run(&["log"]);
    session.run(&["log", "--token-file", "missing"]);
    insta::assert_snapshot!(session.transcript());
}

#[test]
fn credentials_are_prompted_for_only_on_a_terminal() {
    let mut session = Session::new();
    session.write("ca.pem", ec_daemon::identity::Ca::create("test").expect("a CA").certificate_pem());
    session.set("ECCFG_SERVER", "127.0.0.1:1");
    session.set("ECCFG_CA", session.dir().join("ca.pem"));
    let silent = session.run(&["log"]);
    assert!(silent.asked.is_empty());
    let asked = session.run_with(&["log"], &["", "hush"]);
    assert_eq!(asked.asked, ["User name [admin]: ", "Password of admin: "]);
    assert!(!asked.err.contains("hush") && !asked.out.contains("hush"));
    let named = session.run_with(&["log", "--username", "joe"], &["hush"]);
    assert_eq!(named.asked, ["Password of joe: "]);
}

#[test]
fn version_completions_and_manual_pages_work() {
    let mut session = Session::new();
    assert_eq!(session.run(&["--version"]).out, format!("eccfg {}\n", env!("CARGO_PKG_VERSION")));
    for shell in ["bash", "zsh", "fish", "elvish", "powershell"] {
        let script = session.run(&["completions", shell]);
        assert_eq!((script.status, script.err.as_str()), (0, ""));
        assert!(script.out.contains("bootstrap") && script.out.contains("password-file"), "{shell}");
        assert!(!script.out.contains("agent-isolate"), "{shell} offers an internal command");
    }
    let pages = session.run(&["man", "pages"]);
    assert_eq!((pages.status, pages.err.as_str()), (0, ""));
    for command in COMMANDS {
        let page = session.dir().join("pages").join(format!("eccfg-{}.1", command.join("-")));
        let text = std::fs::read_to_string(&page).unwrap_or_else(|error| panic!("{}: {error}", page.display()));
        assert!(text.contains(".SH SYNOPSIS"), "{}", page.display());
    }
    session.write("file", "");
    assert_eq!(session.run(&["man", "file"]).status, 1);
}
