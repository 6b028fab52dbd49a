//! Ordinary content through all ways into the cluster: `git push`, `eccfg commit`, `eccfg validate`, and
//! existing repositories that become subclusters.

use std::fmt::Write as _;
use std::fs::Permissions;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};

use lab::{fails, git, ok};

use crate::eccfg::session::{Server, Session};

fn write(dir: &Path, path: &str, data: impl AsRef<[u8]>) {
    let file = dir.join(path);
    std::fs::create_dir_all(file.parent().expect("a parent")).expect("directories can be created");
    std::fs::write(file, data).expect("the file can be written");
}

/// A small tree with what the configurations of public projects have.
fn write_ordinary_tree(dir: &Path) {
    write(dir, "default/.gitignore", "*.log\n");
    write(dir, "default/app/.gitignore", "!keep.log\n/local\n");
    write(dir, "default/app/keep.log", "kept\n");
    write(dir, ".gitattributes", "*.png binary\n*.bat eol=crlf\n");
    write(dir, "default/.editorconfig", "root = true\r\n");
    write(dir, "default/bin/deploy", "#!/bin/sh\nexit 0\n");
    std::fs::set_permissions(dir.join("default/bin/deploy"), Permissions::from_mode(0o755)).expect("a mode");
    symlink("deploy", dir.join("default/bin/release")).expect("a link");
    write(dir, "default/systemd/mnt-data\\x2dbackup.mount", "[Mount]\nWhat=/dev/sdb1\n");
    symlink("/dev/null", dir.join("default/systemd/bluetooth.service")).expect("a link");
    write(dir, "default/köln/straße.conf", "Größe = 1\n");
    write(dir, "default/file with blanks.txt", "x");
    write(dir, "default/empty", "");
    write(dir, "default/install.bat", "@echo off\r\n");
    write(dir, "default/k8s/all.yaml", "kind: A\n---\nkind: B\n...\n");
    write(dir, "default/site.conf.j2", "{% for node in nodes %}{{ node }}{% endfor %}\n");
    let noise: Vec<u8> = (0..2_000_000u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 13) as u8).collect();
    write(dir, "default/logo.png", noise);
}

#[test]
fn ordinary_tree_arrives_unchanged() {
    let server = Server::start();
    let session = Session::new(&server);
    session.checkout("conf");
    let conf = session.dir().join("conf");
    write_ordinary_tree(&conf);
    ok(&mut session.command(&["validate", "conf"]));
    ok(&mut session.command(&["commit", "--wc", "conf", "--add-all", "-m", "a project"]));
    session.checkout("other");
    let list = |wc: &str| {
        let find = ["-path", "*/.git", "-prune", "-o", "-printf", "%P %M %l\n"];
        let found = ok(std::process::Command::new("find").arg(session.dir().join(wc)).args(find));
        let mut lines: Vec<String> = found.lines().map(str::to_owned).collect();
        lines.sort();
        lines
    };
    assert_eq!(list("conf"), list("other"));
    let compared = ["-r", "--no-dereference", "--exclude=.git", "conf", "other"];
    assert_eq!(ok(std::process::Command::new("diff").current_dir(session.dir()).args(compared)), "");
}

/// A repository without the user's settings, with one commit.
fn repository(dir: &Path, name: &str, branch: &str) -> PathBuf {
    let repo = dir.join(name);
    ok(git(dir).args(["init", "-q", "-b", branch, name]));
    write(&repo, "default/app.conf", "port = 1\n");
    commit(&repo, "first");
    repo
}

fn commit(repo: &Path, message: &str) {
    ok(git(repo).args(["add", "-A"]));
    ok(git(repo).args(["commit", "-q", "--allow-empty", "-m", message]));
}

#[test]
fn existing_repositories_become_subclusters() {
    let server = Server::start();
    let mut session = Session::new(&server);
    let dir = session.dir().to_owned();

    let packed = repository(&dir, "packed", "master");
    let mut stream = String::new();
    for number in 2..=1_020 {
        let from = if number == 2 { "from refs/heads/master^0\n" } else { "" };
        let text = format!("port = {number}\n");
        let _ = write!(
            stream,
            "commit refs/heads/master\ncommitter T <t@example.org> {} +0000\ndata 1\nx\n{from}M 644 inline \
             default/app.conf\ndata {}\n{text}\n",
            1_700_000_000 + number,
            text.len()
        );
    }
    write(&dir, "stream", stream);
    let input = std::fs::File::open(dir.join("stream")).expect("it was written");
    ok(git(&packed).args(["fast-import", "--quiet"]).stdin(input));
    ok(git(&packed).args(["reset", "-q", "--hard"]));
    ok(git(&packed).args(["tag", "-a", "-m", "a release", "v1"]));
    ok(git(&packed).args(["branch", "topic", "HEAD~3"]));
    ok(git(&packed).args(["gc", "-q"]));
    session.run("", &["subcluster", "create", "packed", "--from", "packed"]);
    session.run("", &["subcluster", "create", "packed", "--from", "packed"]);
    let small = repository(&dir, "small", "main");
    let url = format!("file://{}", small.display());
    session.run("", &["subcluster", "create", "byurl", "--from", &url]);
    let password = std::fs::read_to_string(server.password_file()).expect("a password");
    let url = format!("https://admin:{}@127.0.0.1:{}/byurl.git", password.trim(), server.port);
    let mut command = session.command(&["subcluster", "create", "byhttps", "--from", &url]);
    command.env("GIT_SSL_CAINFO", server.ca());
    session.run_command("", &["subcluster", "create", "byhttps", "--from", "https://admin:[PASSWORD]@…"], command);
    let listed = ok(&mut session.command(&["log", "--repo", "packed", "-n", "5000", "--json"]));
    let listed: Vec<ec_wire::LogEntry> = serde_json::from_str(&listed).expect("a log");
    assert_eq!(listed.len(), 1_020, "the whole history, in pages");
    assert_eq!(listed[0].commit, ok(git(&packed).args(["rev-parse", "HEAD"])).trim());
    let listed = ok(&mut session.command(&["log", "--repo", "packed", "-n", "1010"]));
    assert_eq!(listed.lines().filter(|line| !line.starts_with(' ')).count(), 1_010);
    session.run("", &["bootstrap", "--clustername", "packed", "--wc", "conf"]);
    assert_eq!(session.read("conf/default/app.conf"), "port = 1020\n");

    session.comment("what cannot be imported, and the way out");
    let url = format!("file://{}", packed.display());
    ok(git(&dir).args(["clone", "-q", "--depth", "1", &url, "shallow"]));
    session.run("", &["subcluster", "create", "east", "--from", "shallow"]);
    let outer = repository(&dir, "outer", "main");
    ok(git(&outer).args(["-c", "protocol.file.allow=always", "submodule", "--quiet", "add", &url, "default/sub"]));
    symlink("/etc/hostname", outer.join("default/absolute")).expect("a link");
    commit(&outer, "a submodule");
    session.run("", &["subcluster", "create", "east", "--from", "outer"]);
    session.comment("older commits may have it");
    ok(git(&outer).args(["rm", "-q", "--cached", "default/sub", "default/absolute"]));
    ok(git(&outer).args(["commit", "-q", "-m", "without it"]));
    session.run("", &["subcluster", "create", "outer", "--from", "outer"]);
    session.run("", &["log", "--repo", "outer"]);
    session.run("", &["bootstrap", "--clustername", "outer", "--wc", "outer-conf"]);
    ok(git(&dir).args(["init", "-q", "--object-format=sha256", "sha256"]));
    ok(git(&dir.join("sha256")).args(["commit", "-q", "--allow-empty", "-m", "first"]));
    session.run("", &["subcluster", "create", "east", "--from", "sha256"]);
    ok(git(&dir).args(["init", "-q", "-b", "main", "empty"]));
    session.run("", &["subcluster", "create", "east", "--from", "empty"]);
    session.run("", &["subcluster", "create", "east", "--from", "nowhere"]);
    session.run("", &["subcluster", "create", "east", "--from=--upload-pack=touch injected:x"]);
    session.run("", &["subcluster", "create", "east", "--from", "ext::sh -c touch% injected"]);
    assert!(!dir.join("injected").exists(), "a URL is never a command");
    let invalid = repository(&dir, "invalid", "main");
    write(&invalid, "default/logd.toml", "[log.a]\ninputs = 1\n");
    commit(&invalid, "an unknown key");
    session.run("", &["subcluster", "create", "east", "--from", "invalid"]);
    write(&invalid, "default/logd.toml", "[log.a]\n");
    commit(&invalid, "without it");
    session.run("", &["subcluster", "create", "east", "--from", "invalid"]);
    insta::assert_snapshot!(session.transcript());
}

#[test]
#[ignore = "release tier"]
fn commit_may_be_as_large_as_a_push() {
    let server = Server::start();
    let mut session = Session::new(&server);
    session.checkout("conf");
    for (name, byte) in [("a", 1u8), ("b", 2), ("c", 3)] {
        write(session.dir(), &format!("conf/default/{name}.bin"), binary(byte, 40 << 20));
    }
    session.edit("conf/global/small.txt", "small\n");
    session.run("conf", &["commit", "--add-all", "-m", "120 MiB"]);
    session.run("conf", &["status"]);
    let stored = ok(&mut session.command(&["log", "--repo", "default", "-n", "1", "--json"]));
    assert!(stored.contains("120 MiB"), "{stored}");
    session.comment("over a limit: the path, the limit, its setting and the way out");
    write(session.dir(), "conf/default/large.bin", binary(4, 70 << 20));
    session.run("conf", &["validate"]);
    session.run("conf", &["commit", "--add-all", "-m", "too large"]);
    std::fs::remove_file(session.dir().join("conf/default/large.bin")).expect("it exists");

    session.comment("pushes have less than a commit");
    let settings = server.ca().with_file_name("ecconfigd.toml");
    let listen = std::fs::read_to_string(&settings).expect("settings");
    std::fs::write(&settings, format!("{listen}\n[limits]\npush_size = \"3MiB\"\n")).expect("a file");
    server.kill();
    server.run();
    write(session.dir(), "conf/default/d.bin", binary(5, 48 << 20));
    for number in 0..4 {
        write(session.dir(), &format!("conf/default/noise/{number}"), noise(number, 1 << 20));
    }
    session.run("conf", &["commit", "--add-all", "-m", "52 MiB"]);
    write(session.dir(), "conf/default/d.bin", binary(6, 48 << 20));
    write(session.dir(), "conf/default/noise/large", noise(6, 4 << 20));
    session.run("conf", &["commit", "--add-all", "-m", "more than a push"]);
    insta::assert_snapshot!(session.transcript());
}

/// Bytes that cannot be compressed, others for each seed.
fn noise(seed: u64, bytes: usize) -> Vec<u8> {
    let mut state = 0x9e37_79b9_7f4a_7c15 ^ seed;
    let word = |_| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    };
    (0..bytes / 8).flat_map(word).collect()
}

#[test]
fn validate_finds_what_a_push_finds() {
    let server = Server::start();
    let session = Session::new(&server);
    let url = format!("https://admin@127.0.0.1:{}/default.git", server.port);
    let push = |repo: &Path| {
        let password = std::fs::read_to_string(server.password_file()).expect("a password");
        let store = session.dir().join("credentials");
        std::fs::write(&store, format!("https://admin:{}@127.0.0.1:{}\n", password.trim(), server.port))
            .expect("a file");
        let mut git = git(repo);
        git.arg("-c").arg(format!("http.sslCAInfo={}", server.ca().display()));
        git.arg("-c").arg(format!("credential.helper=store --file {}", store.display()));
        git
    };
    type Fill<'a> = &'a dyn Fn(&Path);
    let cases: [(&str, Fill<'_>); 3] = [
        ("names", &|repo: &Path| {
            symlink("/etc/passwd", repo.join("default/absolute")).expect("a link");
            symlink("../../x", repo.join("default/outside")).expect("a link");
        }),
        ("content", &|repo: &Path| {
            write(repo, "default/logd.toml", "[log.a]\ninputs = 1\n");
            write(repo, "default/broken.json", "{\n \"a\": \n");
            write(repo, "default/merged.conf", "<<<<<<< a\n=======\n>>>>>>> b\n");
            write(repo, "default/twice.yaml", "a: 1\na: 2\n");
            symlink("README.md", repo.join("default/duravip.toml")).expect("a link");
        }),
        ("notes", &|repo: &Path| {
            write(repo, "default/Logd.toml", "");
            write(repo, "logd.toml", "");
        }),
    ];
    for (name, fill) in cases {
        let repo = session.dir().join(name);
        ok(push(session.dir()).args(["clone", "-q", &url, name]));
        fill(&repo);
        commit(&repo, name);
        let checked = session.command(&["validate", name, "--json"]).output().expect("eccfg runs");
        let checked: serde_json::Value = serde_json::from_slice(&checked.stdout).expect("a result");
        let (mistakes, is_valid) = match name {
            "notes" => (&checked["notes"], true),
            _ => (&checked["findings"], false),
        };
        assert_eq!(checked["valid"], is_valid, "{checked}");
        let mut command = push(&repo);
        command.args(["push", "origin", "main"]);
        let pushed =
            if is_valid { command.output().expect("git runs").stderr } else { fails(&mut command).into_bytes() };
        let pushed = String::from_utf8_lossy(&pushed).into_owned();
        let mistakes = mistakes.as_array().expect("a list");
        assert!(mistakes.len() > 1, "{name}: {checked}");
        for mistake in mistakes {
            let (file, message) = (mistake["file"].as_str().unwrap_or("?"), mistake["message"].as_str().unwrap_or("?"));
            let found = pushed.lines().any(|line| line.contains(file) && line.contains(message));
            assert!(found, "{name}: {file}: {message}\n{pushed}");
        }
        let lines = pushed.lines().filter(|line| line.starts_with("remote: ")).count();
        assert!(is_valid || lines == mistakes.len(), "{name}: validate finds all of it\n{pushed}");
    }
    // A branch that no node follows.
    let repo = session.dir().join("notes");
    let pushed = push(&repo).args(["push", "origin", "main~1:refs/heads/master"]).output().expect("git runs");
    let pushed = String::from_utf8_lossy(&pushed.stderr).into_owned();
    assert!(pushed.contains("no node follows the branch master; `git push origin master:main` applies it"), "{pushed}");
}

#[test]
fn node_names_may_have_dots() {
    let server = Server::start();
    let mut session = Session::new(&server);
    session.checkout("conf");
    session.edit("conf/global/cluster.toml", "[node.\"web4.example.com\"]\nlabels = [\"web\"]\n");
    session.edit("conf/web4.example.com/cidr.toml", "[maintain]\nretention = \"9d\"\n");
    session.run("conf", &["commit", "--add-all", "-m", "a node with its domain"]);
    session.edit("conf/wbe4.example.com/cidr.toml", "[maintain]\nretention = \"8d\"\n");
    session.run("conf", &["commit", "--add-all", "-m", "a misspelt node"]);
    let token = ok(&mut session.command(&["node", "token"]));
    for name in ["web4.example.com", "WEB4.Example.com", "web..4/x"] {
        let args = ["node", "enroll", "--node", name, "--identity", "identity", "--token", token.trim()];
        let mut command = session.command(&args);
        command.env("ECCFG_IDENTITY", session.dir().join("identity"));
        let shown = ["node", "enroll", "--node", name, "--identity", "identity", "--token", "[TOKEN]"];
        session.run_command("", &shown, command);
    }
    session.run("", &["effective", "--node", "web4.example.com", "cidr.toml"]);
    let listed = ok(&mut session.command(&["node", "list", "--json"]));
    assert!(listed.contains("\"web4.example.com\""), "{listed}");
    insta::assert_snapshot!(session.transcript());
}

/// The gate searches text for passwords, which is slow without optimisation. A zero marks the file as binary.
fn binary(byte: u8, size_bytes: usize) -> Vec<u8> {
    let mut data = vec![byte; size_bytes];
    data[0] = 0;
    data
}
