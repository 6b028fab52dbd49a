//! Reading the configuration: log, show, diff between revisions, effective documents.

use ec_wire::Revert;
use lab::agents::Servers;

use crate::eccfg::session::{Server, Session};

#[test]
fn log_show_and_diff_read_revisions() {
    let server = Server::start();
    let mut session = Session::new(&server);
    session.checkout("a");
    session.edit("a/default/app/one.conf", "one\n");
    session.run("a", &["commit", "--add-all", "-m", "one\n\nbecause of two"]);
    session.edit("a/default/app/one.conf", "one\ntwo\n");
    session.edit("a/global/motd", "hello\n");
    session.run("a", &["commit", "--add-all", "-m", "two"]);
    for args in [
        &["log"][..],
        &["log", "-n", "1"],
        &["log", "app/one.conf"],
        &["log", "../global/motd"],
        &["log", "--repo", "global"],
        &["--json", "log", "-n", "1"],
        &["show", "r3"],
        &["show", "2"],
        &["show", "r99"],
        &["show", "--repo", "global", "r2"],
        &["diff", "--from", "r1"],
        &["diff", "--from", "r1", "--to", "r2"],
        &["log", "--repo", "nosuch"],
        &["log", "app/nosuch"],
    ] {
        session.run("a/default", args);
    }
    session.comment("outside of any working copy");
    session.run("", &["log", "-n", "1"]);
    insta::assert_snapshot!(session.transcript());
}

/// A rollback is a new commit with older files. A revision in the middle is undone alone, unless later ones
/// overlap with it.
#[test]
fn earlier_revisions_are_restored_as_commits() {
    let server = Server::start();
    let mut session = Session::new(&server);
    session.checkout("a");
    let lines = |last: &str| format!("one\ntwo\nthree\nfour\nfive\n{last}\n");
    session.edit("a/default/app/x.conf", &lines("six"));
    session.edit("a/default/app/run", "#!/bin/sh\n");
    std::fs::set_permissions(
        session.dir().join("a/default/app/run"),
        std::os::unix::fs::PermissionsExt::from_mode(0o755),
    )
    .expect("the mode can be set");
    session.run("a", &["commit", "--add-all", "-m", "r2: two files"]);
    session.edit("a/default/app/x.conf", &lines("SIX"));
    session.edit("a/default/app/added", "new\n");
    session.run("a", &["commit", "--add-all", "-m", "r3: the last line, and a file"]);
    session.edit("a/default/app/x.conf", &lines("SIX").replace("one", "ONE"));
    session.run("a/default/app", &["delete", "run"]);
    session.run("a", &["commit", "-m", "r4: the first line"]);

    session.comment("r3 is undone, and r4 stays");
    session.run("a/default", &["revert", "--commit", "r3"]);
    assert_eq!(session.read("a/default/app/x.conf"), lines("six").replace("one", "ONE"));
    assert!(!session.dir().join("a/default/app/added").exists());
    session.run("a", &["revert", "--commit", "r3"]);

    session.comment("a later revision overlaps");
    session.edit("a/default/app/x.conf", &lines("VI").replace("one", "ONE"));
    session.run("a", &["commit", "-m", "r6: the last line again"]);
    session.run("a", &["revert", "--commit", "3"]);
    session.run("a", &["revert", "--commit", "r1"]);
    session.run("a", &["revert", "--commit", "r4", "default/app/run"]);
    assert_eq!(session.read("a/default/app/run"), "#!/bin/sh\n");

    session.comment("back to a revision: one file, then everything, also without a working copy");
    session.run("a/default", &["rollback", "r3", "app/added"]);
    session.run("a/default", &["rollback", "r3", "app/nosuch"]);
    session.run("a", &["rollback", "r2", "global/README.md"]);
    session.run("a", &["rollback", "r2", "default", "global"]);
    session.run("", &["rollback", "r2", "-m", "everything as it was"]);
    session.run("", &["rollback", "r2"]);
    session.run("", &["rollback", "r99"]);
    session.run("a", &["pull"]);
    assert_eq!(session.read("a/default/app/x.conf"), lines("six"));
    let mode = std::fs::metadata(session.dir().join("a/default/app/run")).expect("the file is back").permissions();
    assert_eq!(std::os::unix::fs::PermissionsExt::mode(&mode) & 0o111, 0o111);
    session.run("a", &["diff", "--from", "r2"]);
    session.run("a", &["log", "-n", "4"]);
    insta::assert_snapshot!(session.transcript());
}

/// The effective document is merged from the node's layers, and names file and line of each key. The working
/// copy and the server (`--committed`) agree on it.
#[test]
fn effective_documents_name_their_sources() {
    let server = Server::start();
    let mut session = Session::new(&server);
    session.checkout("a");
    session.edit(
        "a/global/cluster.toml",
        "[node.n1]\naddress = \"10.0.0.11\"\ngroups = [\"relays\"]\n[node.n2]\naddress = \"10.0.0.12\"\n[node.n3]\naddress = \"10.0.0.13\"\ngroups = [\"edge\", \"relays\"]\n",
    );
    session
        .edit("a/global/duravip.toml", "mature = \"5s\"\nplumb = \"auto\"\n\n[check.smtp]\ntcp = \"127.0.0.1:25\"\n");
    session.edit("a/default/duravip.toml", "dead_after = \"300ms\"\nmature = \"6s\"\n\n[topology.\"10.1.1.0/24\"]\ninterface = \"eth1\"\n\n[vip.\"10.1.1.1\"]\nname = \"mx-1\"\nservices = [\"smtp\"]\n");
    session.edit("a/relays/duravip.toml", "dead_after = \"500ms\"\n\n[vip.\"10.1.1.1\"]\nservices = []\n");
    session.edit("a/edge/duravip.toml", "dead_after = \"700ms\"\n");
    session.edit("a/n1/duravip.toml", "unset = [\"mature\"]\nplumb = \"spread\"\n");
    session.edit("a/default/plain.txt", "as it is\n");
    session.run("a", &["commit", "--add-all", "-m", "layers"]);
    for node in ["n1", "n2", "n3"] {
        session.run("a", &["effective", "--node", node, "duravip.toml"]);
        session.run("a", &["effective", "--node", node, "--committed", "duravip.toml"]);
    }
    session.run("a/default", &["effective", "duravip.toml"]);
    session.run("a", &["--json", "effective", "--node", "n2", "duravip.toml"]);
    session.run("a", &["--json", "effective", "--node", "n2", "--committed", "duravip.toml"]);
    session.run("", &["effective", "--node", "n2", "duravip.toml"]);
    session.run("a", &["effective", "--node", "n2", "plain.txt"]);
    session.run("a", &["effective", "--node", "n2", "--committed", "plain.txt"]);
    session.run("a", &["effective", "--node", "n2", "nosuch.toml"]);
    session.run("a", &["effective", "--node", "n2", "--committed", "nosuch.toml"]);

    session.comment("a local edit affects the working copy only, not the server");
    session.edit("a/n2/duravip.toml", "mature = \"9s\"\n");
    session.run("a", &["effective", "--node", "n2", "duravip.toml"]);
    session.run("a", &["effective", "--node", "n2", "--committed", "duravip.toml"]);

    session.comment("with another search path");
    let args = ["effective", "--node", "n2", "duravip.toml"];
    let mut command = session.command(&args);
    command.current_dir(session.dir().join("a")).env("EC_CONF_SEARCH_PATH", "edge:{NODENAME}:global");
    session.run_command("a", &args, command);

    session.comment("an invalid file");
    session.edit("a/n2/duravip.toml", "mature = \n");
    session.run("a", &["effective", "--node", "n2", "duravip.toml"]);
    insta::assert_snapshot!(session.transcript());
}

/// A template is rendered from the files of the working copy, for any node.
#[test]
fn templates_show_what_a_node_gets() {
    let server = Server::start();
    let mut session = Session::new(&server);
    session.checkout("a");
    session.edit(
        "a/global/cluster.toml",
        "[node.n1]\naddress = \"10.0.0.11\"\n[node.n2]\naddress = \"10.0.0.12\"\ngroups = [\"edge\"]\n",
    );
    session.edit("a/default/vars.toml", "workers = 2\n");
    session.edit("a/n2/vars.toml", "workers = 4\n");
    session.edit(
        "a/default/nginx/nginx.conf.j2",
        "worker_processes {{ vars.workers }};\n{% for n in nodes %}\n# {{ n.name }} {{ n.address }}\n{% endfor %}\n",
    );
    session.edit("a/edge/nginx/nginx.conf.j2", "listen {{ node.address }}:{{ vars.port }};\n");
    session.run("a", &["render", "--node", "n1", "nginx/nginx.conf"]);
    session.run("a/default/nginx", &["render", "--node", "n2", "nginx.conf.j2"]);
    session.run("a", &["render", "--node", "n2", "nginx/nginx.conf.j2"]);
    session.run("a", &["render", "--node", "n1", "nginx/nosuch.conf"]);
    session.run("a", &["--json", "render", "--node", "n1", "default/nginx/nginx.conf.j2"]);
    session.run("", &["render", "--node", "n1", "nginx/nginx.conf"]);
    insta::assert_snapshot!(session.transcript());
}

/// n1's agent reports that its services install the directory `nginx`.
fn install_nginx(server: &Server) {
    let report = ec_wire::NodeReport {
        program: "agent".into(),
        serial: 1,
        repos: Default::default(),
        state: ec_wire::ReportState::Healthy,
        detail: String::new(),
        steps: ec_wire::StepReport::installs(["nginx"]).into_iter().collect(),
        search_path: None,
        version: ec_wire::version::of_program(),
        time: None,
    };
    let call = ec_daemon::client::Call::post("/api/v1/nodes/n1/report").json(&report).expect("a report");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(server.client().send(call.idempotency_key("report"))).expect("the report is accepted");
}

/// What local edits change on the nodes is seen before the commit, and what they break is refused.
#[test]
fn differences_on_nodes_show_before_commits() {
    let server = Server::start();
    let mut session = Session::new(&server);
    session.checkout("a");
    session.edit("a/default/vars.toml", "port = 80\n");
    session.edit("a/default/nginx/site.conf.j2", "listen {{ vars.port }};\nserver_name {{ node.name }};\n");
    session.edit("a/default/nginx/mime.types", "text/html html;\n");
    session.run("a", &["commit", "--add-all", "-m", "a site"]);

    session.comment("No node installs the directory.");
    session.edit("a/default/vars.toml", "port = 81\n");
    session.run("a", &["diff", "--rendered"]);

    session.comment("n1 installs it.");
    install_nginx(&server);
    session.edit("a/default/nginx/mime.types", "text/html html htm;\n");
    session.edit("a/default/nginx/new.conf", "new\n");
    session.run("a", &["diff", "--rendered"]);
    session.run("a", &["--json", "diff", "--rendered", "--node", "n1"]);
    session.run("a", &["diff", "--rendered", "--node", "n9"]);

    session.edit("a/default/vars.toml", "ports = 81\n");
    session.run("a", &["diff", "--rendered", "--node", "n1"]);
    session.run("a", &["validate"]);
    session.run("a", &["commit", "--add-all", "-m", "broken"]);

    session.comment("without a server");
    server.kill();
    session.run("a", &["validate"]);
    session.edit("a/default/vars.toml", "port = 82\n");
    session.run("a", &["diff", "--rendered"]);
    insta::assert_snapshot!(session.transcript());
}

/// The revisions that the servers recognise as reverts, each with the revision after which it undoes changes.
fn reverts(server: &Server, repo: &str) -> Vec<(u64, u64)> {
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let path = format!("/api/v1/repos/{repo}/reverts");
    let reverts: Vec<Revert> = runtime.block_on(server.client().get_json(&path)).unwrap();
    reverts.iter().map(|revert| (revert.revision, revert.after)).collect()
}

#[test]
fn rollback_keeps_the_entries_of_newer_nodes() {
    let server = Server::start();
    let session = Session::new(&server);
    session.checkout("a");
    let eccfg = |args: &[&str]| {
        let output = session.command(args).current_dir(session.dir().join("a")).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };
    let path = "a/global/cluster.toml";
    let append = |lines: &str| {
        std::fs::write(session.dir().join(path), session.read(path) + lines).unwrap();
        eccfg(&["commit", "-m", "Entries"]);
    };
    append("\n[node.planned]\nduravip = false\n");
    append("labels = [\"wrong\"]\n");
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let servers = Servers { leader: server.client(), urls: vec![server.url().parse().unwrap()] };
    runtime.block_on(servers.enroll(0, session.dir()));
    eccfg(&["pull"]);
    append("labels = [\"right\"]\n");

    let said = eccfg(&["rollback", "r1", "global"]);
    assert!(said.contains("enrolled or moved since: agent0"), "{said}");
    let text = session.read(path);
    assert!(text.contains("[node.agent0]") && text.contains("\"right\"") && !text.contains("node.planned"), "{text}");
    assert_eq!(reverts(&server, "global"), [(6, 1)]);

    eccfg(&["rollback", "r1", "global/cluster.toml"]);
    assert!(!session.read(path).contains("agent0"));
}

#[test]
fn only_reverts_merge_neighbouring_variables() {
    let server = Server::start();
    let mut session = Session::new(&server);
    session.checkout("a");
    let commit = |session: &mut Session<'_>, wc: &str, pool: u32, title: u32| {
        session.edit(&format!("{wc}/default/vars.toml"), &format!("pool = {pool}\ntitle = {title}\n"));
        session.run(wc, &["commit", "--add-all", "-m", "Variables"]).status.code()
    };
    assert_eq!(commit(&mut session, "a", 5, 1), Some(0));
    session.checkout("b");
    assert_eq!(commit(&mut session, "a", 0, 1), Some(0));
    assert_eq!(commit(&mut session, "b", 5, 2), Some(3));
    assert_eq!(commit(&mut session, "a", 0, 2), Some(0));

    assert!(session.run("a", &["revert", "--commit", "r3"]).status.success());
    assert_eq!(session.read("a/default/vars.toml"), "pool = 5\ntitle = 2\n");
    assert_eq!(reverts(&server, "default"), [(5, 2)]);
}
