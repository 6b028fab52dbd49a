//! Tests real `git` against the running server: TLS with the cluster's CA, every protocol version, accepted
//! and refused pushes.

use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output};
use std::time::{Duration, Instant};

use config_documents::schema::ecconfigd::Limits;
use ec_wire::units::HumanSize;
use futures::StreamExt as _;
use lab::Need::Tool;
use lab::needs;
use repos::{Content, Draft, NewCommit, Oid, Signature, Store, TreeChange};
use serde_json::json;

use crate::support;
use crate::support::TestServer;

/// A home directory for git, with the credentials in the URL.
struct Git {
    home: tempfile::TempDir,
    url: String,
    ca: PathBuf,
}

struct Ran {
    ok: bool,
    text: String,
}

impl Git {
    fn new(server: &TestServer) -> Self {
        let url = format!("https://admin:{}@{}", server.password, server.address);
        Self { home: tempfile::tempdir().unwrap(), url, ca: server.data().join("ca.pem") }
    }

    fn dir(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// git with no settings but the CA and the author. If it hangs, it is ended after a minute.
    fn command(&self, dir: &Path, args: &[&str]) -> Command {
        let mut command = Command::new("timeout");
        command
            .args(["--verbose", "60", "git"])
            .current_dir(dir)
            .args(["-c", &format!("http.sslCAInfo={}", self.ca.display())])
            .args(["-c", "user.name=Ada", "-c", "user.email=ada@example.org", "-c", "init.defaultBranch=main"])
            .args(args)
            // Overrides CA settings of the machine that runs the test.
            .env_remove("GIT_SSL_CAINFO")
            .env_remove("GIT_SSL_CAPATH")
            .env("NO_PROXY", "127.0.0.1")
            .env("HOME", self.home.path())
            .env("GIT_CONFIG_NOSYSTEM", "1")
            .env("GIT_TERMINAL_PROMPT", "0")
            .env("LC_ALL", "C");
        command
    }

    async fn run(&self, dir: &Path, args: &[&str]) -> Ran {
        finish(self.command(dir, args)).await
    }

    async fn run_ok(&self, dir: &Path, args: &[&str]) -> String {
        let ran = self.run(dir, args).await;
        assert!(ran.ok, "git {args:?}\n{}", ran.text);
        ran.text
    }

    async fn clone(&self, name: &str, extra: &[&str]) -> PathBuf {
        let (url, dir) = (format!("{}/default.git", self.url), self.dir(name));
        let args = [extra, &["clone", "-q", &url, name]].concat();
        self.run_ok(self.home.path(), &args).await;
        dir
    }

    async fn commit(&self, dir: &Path, file: &str, text: &str) {
        let path = dir.join(file);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
        self.run_ok(dir, &["add", "-A"]).await;
        self.run_ok(dir, &["commit", "-q", "-m", "by hand"]).await;
    }
}

/// Runs a command on a blocking thread.
async fn finish(mut command: Command) -> Ran {
    let output: Output = tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap();
    let text = [output.stdout, output.stderr].concat();
    Ran { ok: output.status.success(), text: String::from_utf8_lossy(&text).into_owned() }
}

/// Data that cannot be compressed.
fn noise(seed: &mut u64, len: usize) -> Vec<u8> {
    let mut data = Vec::with_capacity(len + 8);
    while data.len() < len {
        *seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        data.extend_from_slice(&seed.to_le_bytes());
    }
    data.truncate(len);
    data
}

/// A commit may claim any author, and a push may bring several of them.
#[tokio::test(flavor = "multi_thread")]
async fn log_names_the_account_that_pushed() {
    let server = TestServer::start().await;
    let git = Git::new(&server);
    let dir = git.clone("one", &[]).await;
    for text in ["1", "2", "3"] {
        git.commit(&dir, "default/x", text).await;
    }
    git.run_ok(&dir, &["push", "-q"]).await;
    server.commit("default", &[("default/y", "y")]).await;
    let log = server.json("/api/v1/repos/default/log?skip=1&path=default/x").await;
    let commits = log.as_array().unwrap();
    assert_eq!(commits.len(), 2, "the older two of the push: {log}");
    for commit in commits {
        assert_eq!(commit["author"], "Ada <ada@example.org>");
        assert_eq!(commit["pushed_by"], "admin <admin@test>", "{log}");
    }
    let event = server.json("/api/v1/repos/default/watch?after=1").await;
    assert_eq!((&event["revision"], &event["pushed_by"]), (&json!(2), &json!("admin <admin@test>")));
}

#[tokio::test(flavor = "multi_thread")]
async fn clone_push_and_fetch_in_every_protocol_version() {
    let server = TestServer::start().await;
    let git = Git::new(&server);
    for (number, version) in ["0", "1", "2"].into_iter().enumerate() {
        let config = format!("protocol.version={version}");
        let dir = git.clone(&format!("v{version}"), &["-c", &config]).await;
        git.run_ok(&dir, &["fsck", "--strict"]).await;
        git.commit(&dir, &format!("default/v{version}"), "x\n").await;
        let output = git.run_ok(&dir, &["-c", &config, "push", "origin", "main"]).await;
        assert_eq!(server.head("default").await, 2 + number as u64, "{output}");
        let event = server.json(&format!("/api/v1/repos/default/watch?after={}", 1 + number)).await;
        assert_eq!(event["paths"], json!([format!("default/v{version}")]));
        assert_eq!(
            event["author"], "admin <admin@test>",
            "the author is the pusher, not the author of the commits: {event}"
        );
    }
    let log = server.json("/api/v1/repos/default/log?limit=1").await;
    assert_eq!(log[0]["author"], "Ada <ada@example.org>", "a pushed commit keeps its author");
    server.commit("default", &[("default/api", "y\n")]).await;
    let dir = git.dir("v2");
    git.run_ok(&dir, &["pull", "-q", "--ff-only"]).await;
    assert_eq!(std::fs::read_to_string(dir.join("default/api")).unwrap(), "y\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn shallow_clones_branches_and_tags_work() {
    let server = TestServer::start().await;
    let git = Git::new(&server);
    for number in 0..4 {
        server.commit("default", &[("default/a", &format!("{number}\n"))]).await;
    }
    let url = format!("{}/default.git", git.url);
    git.run_ok(git.home.path(), &["clone", "-q", "--depth", "1", &url, "shallow"]).await;
    let dir = git.dir("shallow");
    assert_eq!(git.run_ok(&dir, &["rev-list", "--count", "HEAD"]).await.trim(), "1");
    git.run_ok(&dir, &["fetch", "-q", "--deepen", "2"]).await;
    assert_eq!(git.run_ok(&dir, &["rev-list", "--count", "HEAD"]).await.trim(), "3");
    git.run_ok(&dir, &["fetch", "-q", "--unshallow"]).await;
    assert_eq!(git.run_ok(&dir, &["rev-list", "--count", "HEAD"]).await.trim(), "5");

    git.run_ok(&dir, &["tag", "-a", "v1", "-m", "one"]).await;
    git.run_ok(&dir, &["checkout", "-q", "-b", "topic"]).await;
    git.commit(&dir, "default/topic", "x\n").await;
    git.run_ok(&dir, &["push", "-q", "--atomic", "origin", "topic", "v1"]).await;
    assert_eq!(server.head("default").await, 5, "only main makes revisions");
    let refs = git.run_ok(&dir, &["ls-remote", "origin"]).await;
    assert!(refs.contains("refs/heads/topic") && refs.contains("refs/tags/v1^{}"), "{refs}");
    git.run_ok(&dir, &["push", "-q", "origin", ":topic"]).await;
    assert!(!git.run_ok(&dir, &["ls-remote", "origin"]).await.contains("topic"));
}

#[tokio::test(flavor = "multi_thread")]
async fn refused_push_names_file_line_and_reason() {
    let server = TestServer::start().await;
    let git = Git::new(&server);
    let dir = git.clone("work", &[]).await;
    git.commit(&dir, "default/logd.toml", "# fine\n[log.a]\ninptu = \"unix:/x\"\n").await;
    let refused = git.run(&dir, &["push", "origin", "main"]).await;
    assert!(!refused.ok);
    let line = refused
        .text
        .lines()
        .find(|line| line.contains("default/logd.toml:3"))
        .unwrap_or_else(|| panic!("{}", refused.text));
    assert!(line.starts_with("remote: ") && line.contains("inptu"), "{line}");
    assert!(refused.text.contains("! [remote rejected] main -> main"), "{}", refused.text);
    assert_eq!(server.head("default").await, 1);
    // The corrected file is accepted.
    git.commit(&dir, "default/logd.toml", "[log.a]\ninput = \"unix:/run/x\"\n").await;
    git.run_ok(&dir, &["push", "-q", "origin", "main"]).await;
    assert_eq!(server.head("default").await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn main_refuses_forced_pushes_and_deletion() {
    let server = TestServer::start().await;
    let git = Git::new(&server);
    let dir = git.clone("work", &[]).await;
    git.commit(&dir, "default/a", "1\n").await;
    git.run_ok(&dir, &["push", "-q", "origin", "main"]).await;
    git.run_ok(&dir, &["reset", "-q", "--hard", "HEAD~1"]).await;
    git.commit(&dir, "default/a", "2\n").await;
    let plain = git.run(&dir, &["push", "origin", "main"]).await;
    assert!(!plain.ok, "{}", plain.text);
    let forced = git.run(&dir, &["push", "--force", "origin", "main"]).await;
    assert!(!forced.ok && forced.text.contains("rejected"), "{}", forced.text);
    let deleted = git.run(&dir, &["push", "origin", ":main"]).await;
    assert!(!deleted.ok && deleted.text.contains("rejected"), "{}", deleted.text);
    assert_eq!(server.head("default").await, 2);
}

/// Of concurrent pushes to `main` one wins, and the others try again. Those to different branches all succeed.
#[tokio::test(flavor = "multi_thread")]
async fn concurrent_pushes_lose_no_commit() {
    const CLIENTS: usize = 5;
    let server = TestServer::start().await;
    let git = &Git::new(&server);
    let mut clones = Vec::new();
    for number in 0..CLIENTS {
        let dir = git.clone(&format!("racer{number}"), &[]).await;
        git.commit(&dir, &format!("default/file{number}"), "x").await;
        clones.push(dir);
    }
    let pushes = clones.iter().map(|dir| git.run(dir, &["push", "-q", "origin", "main"]));
    let pushed = futures::future::join_all(pushes).await;
    assert_eq!(
        pushed.iter().filter(|ran| ran.ok).count(),
        1,
        "{}",
        pushed.iter().map(|ran| &*ran.text).collect::<String>()
    );

    let rest = clones.iter().enumerate().map(|(number, dir)| async move {
        git.run_ok(dir, &["push", "-q", "origin", &format!("HEAD:refs/heads/topic{number}")]).await;
        // Each failure is the success of another client.
        for _ in 0..CLIENTS {
            git.run_ok(dir, &["pull", "-q", "--rebase", "origin", "main"]).await;
            if git.run(dir, &["push", "-q", "origin", "main"]).await.ok {
                return;
            }
        }
        panic!("client {number} never wins");
    });
    futures::future::join_all(rest).await;

    let last = git.clone("last", &[]).await;
    git.run_ok(&last, &["fsck", "--strict", "--no-dangling"]).await;
    let branches = git.run_ok(&last, &["branch", "-r"]).await;
    for number in 0..CLIENTS {
        assert!(last.join(format!("default/file{number}")).exists(), "the commit of client {number} is lost");
        assert!(branches.contains(&format!("origin/topic{number}")), "{branches}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn wrong_password_and_missing_repository_are_refused() {
    let server = TestServer::start().await;
    let git = Git::new(&server);
    let home = git.home.path().to_owned();
    let wrong = format!("https://admin:wrong@{}/default.git", server.address);
    let ran = git.run(&home, &["clone", "-q", &wrong, "x"]).await;
    assert!(!ran.ok && ran.text.contains("Authentication failed"), "{}", ran.text);
    let ran = git.run(&home, &["clone", "-q", &format!("{}/none.git", git.url), "x"]).await;
    assert!(!ran.ok && ran.text.contains("not found"), "{}", ran.text);
    // A token is accepted in place of a password.
    let made: serde_json::Value =
        server.post("/api/v1/tokens", &json!({"name": "git", "role": "committer"})).await.json().await.unwrap();
    let url = format!("https://token:{}@{}/default.git", made["token"].as_str().unwrap(), server.address);
    git.run_ok(&home, &["clone", "-q", &url, "by-token"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "system tier"]
async fn large_push_and_clone_are_streamed() {
    let server = TestServer::start().await;
    let git = Git::new(&server);
    let dir = git.clone("work", &[]).await;
    // Not compressible, in several files: 24 MB, which exceeds one log entry and git's post buffer.
    let mut seed = 1;
    for number in 0..6 {
        std::fs::write(dir.join(format!("big{number}")), noise(&mut seed, 4 << 20)).unwrap();
    }
    git.run_ok(&dir, &["add", "-A"]).await;
    git.run_ok(&dir, &["commit", "-q", "-m", "large"]).await;
    git.run_ok(&dir, &["push", "-q", "origin", "main"]).await;
    let copy = git.clone("copy", &[]).await;
    assert_eq!(std::fs::read(copy.join("big5")).unwrap(), std::fs::read(dir.join("big5")).unwrap());
}

/// The packs of so many pushes are merged several times meanwhile.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "release tier"]
async fn clone_after_500_pushes_is_sound() {
    let server = TestServer::start().await;
    let git = Git::new(&server);
    assert_eq!(server.post("/api/v1/repos", &json!({"name": "many", "empty": true})).await.status(), 201);
    let local = Store::init(&git.dir("local.git")).unwrap();
    let (mut tree, mut tip) = (Oid::EMPTY_TREE, Oid::NULL);
    for number in 0..500 {
        let mut draft = Draft::new(&local).unwrap();
        let path = format!("default/f{}", number % 40).parse().unwrap();
        let content = Content::Bytes(format!("revision = {number}\n").repeat(50).into());
        tree = draft.apply(tree, &[TreeChange::Put { path, mode: None, content }]).unwrap();
        let author = Signature { name: "A".into(), email: "a@b".into(), time_s: number, offset_min: 0 };
        let parents = Some(tip).filter(|tip| !tip.is_null()).into_iter().collect();
        let commit = NewCommit { tree, parents, committer: author.clone(), author, message: "m".into() };
        let old = std::mem::replace(&mut tip, draft.commit(&commit).unwrap());
        let pack = draft.into_pack().unwrap().unwrap();
        local.install_pack(&pack).unwrap();
        let command = format!("{old} {tip} refs/heads/main\0 report-status");
        let body = [format!("{:04x}{command}0000", command.len() + 4).as_bytes(), &pack].concat();
        let push = server.request(reqwest::Method::POST, "/many.git/git-receive-pack");
        let push = push.header("content-type", "application/x-git-receive-pack-request").body(body);
        let report = push.send().await.unwrap().text().await.unwrap();
        assert!(report.contains("ok refs/heads/main"), "{report}");
    }
    let home = git.home.path();
    git.run_ok(home, &["clone", "-q", &format!("{}/many.git", git.url), "copy"]).await;
    let copy = git.dir("copy");
    assert_eq!(git.run_ok(&copy, &["rev-list", "--count", &tip.to_string()]).await, "500\n");
    for command in [&["fsck", "--strict"][..], &["gc", "-q"], &["bundle", "create", "-q", "all", "main"]] {
        git.run_ok(&copy, command).await;
    }
    git.run_ok(&copy, &["bundle", "verify", "-q", "all"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn git_uses_http1_and_own_programs_http2() {
    let server = TestServer::start().await;
    assert_eq!(server.get("/healthz").await.version(), reqwest::Version::HTTP_2);
    let git = Git::new(&server);
    // Offers both protocols even with this setting.
    let url = format!("{}/default.git", git.url);
    let mut command = git.command(git.home.path(), &["-c", "http.version=HTTP/2", "ls-remote", &url]);
    command.env("GIT_CURL_VERBOSE", "1");
    let ran = finish(command).await;
    assert!(ran.ok && ran.text.contains("HTTP/1.1 200 OK") && !ran.text.contains("HTTP/2 200"), "{}", ran.text);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release tier"]
async fn browser_uses_http2() {
    needs(&[Tool("chromium")]);
    let server = TestServer::start().await;
    let home = tempfile::tempdir().unwrap();
    let (profile, log) = (home.path().join("profile"), home.path().join("net.json"));
    let mut browser = Command::new("timeout");
    browser.args(["60", "chromium", "--headless", "--disable-gpu", "--disable-quic", "--no-first-run"]);
    browser.args(["--disable-background-networking", "--disable-component-update", "--disable-sync"]);
    browser.args(["--no-proxy-server", "--ignore-certificate-errors", "--dump-dom"]);
    browser.arg(format!("--user-data-dir={}", profile.display())).arg(format!("--log-net-log={}", log.display()));
    // Chromium refuses to start as root with its sandbox.
    if std::fs::metadata(home.path()).unwrap().uid() == 0 {
        browser.arg("--no-sandbox");
    }
    browser.arg(format!("https://{}/healthz", server.address)).env("HOME", home.path());
    let ran = finish(browser).await;
    assert!(ran.ok && ran.text.contains("{\"status\":\"ok\"}"), "{}", ran.text);
    let log = std::fs::read_to_string(log).unwrap();
    assert!(log.contains("\"next_proto\":\"h2\"") && !log.contains("\"next_proto\":\"http/1.1\""));
}

/// Over HTTP/2, between one and nine of these 60 pushes hang with libcurl 7.88. This test may miss a return
/// to HTTP/2, which `git_uses_http1_and_own_programs_http2` detects.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "release tier"]
async fn sixty_pushes_of_a_megabyte_end() {
    let server = TestServer::start().await;
    let git = Git::new(&server);
    let home = git.home.path();
    git.run_ok(home, &["init", "-q"]).await;
    let (mut import, mut seed) = (Vec::new(), 1);
    let sizes = (982_300..).step_by(27).take(60);
    for size in sizes.clone() {
        let head =
            format!("commit refs/heads/s{size}\ncommitter A <a@b> 0 +0000\ndata 0\nM 644 inline f\ndata {size}\n");
        import.extend([head.into_bytes(), noise(&mut seed, size), b"\n".to_vec()].concat());
    }
    std::fs::write(home.join("import"), import).unwrap();
    let mut command = git.command(home, &["fast-import", "--quiet"]);
    command.stdin(std::fs::File::open(home.join("import")).unwrap());
    assert!(finish(command).await.ok);
    let url = format!("{}/default.git", git.url);
    let push = async |size| {
        git.run_ok(home, &["push", "-q", &url, &format!("s{size}")]).await;
    };
    futures::stream::iter(sizes).for_each_concurrent(4, push).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "release tier"]
async fn git_works_behind_an_http1_proxy() {
    needs(&[Tool("nginx")]);
    let server = TestServer::start().await;
    let mut git = Git::new(&server);
    let proxy = Nginx::start(&server);
    git.url = format!("http://admin:{}@{}", server.password, proxy.address);
    let dir = git.clone("work", &[]).await;
    std::fs::write(dir.join("big"), noise(&mut 1, 8 << 20)).unwrap();
    git.commit(&dir, "default/a", "1\n").await;
    git.run_ok(&dir, &["push", "-q", "origin", "main"]).await;
    server.commit("default", &[("default/a", "2\n")]).await;
    git.run_ok(&dir, &["pull", "-q", "--ff-only"]).await;
    assert_eq!(std::fs::read_to_string(dir.join("default/a")).unwrap(), "2\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn too_large_file_is_refused_by_its_path() {
    let limits = Limits { file_size: HumanSize::from_mib(1), ..Limits::default() };
    let server = TestServer::with(limits).await;
    let git = Git::new(&server);
    let dir = git.clone("work", &[]).await;
    let lines = |count: u32| (1..=count).map(|number| format!("{number}\n")).collect::<String>();
    git.commit(&dir, "default/list", &lines(140_000)).await;
    git.run_ok(&dir, &["push", "-q", "origin", "main"]).await;
    let refuse = async || {
        let refused = git.run(&dir, &["push", "-q", "origin", "main"]).await;
        assert!(!refused.ok && refused.text.contains("raise file_size under [limits]"), "{}", refused.text);
        git.run_ok(&dir, &["reset", "-q", "--hard", "HEAD^"]).await;
        refused.text
    };
    // git sends what has been added to it.
    git.commit(&dir, "default/list", &lines(180_000)).await;
    let refused = refuse().await;
    assert!(refused.contains("default/list: the file has 1122KiB; at most 1MiB are allowed"), "{refused}");
    git.commit(&dir, "default/other", &"x".repeat(2 << 20)).await;
    let refused = refuse().await;
    assert!(refused.contains("default/other: the file has 2MiB; at most 1MiB are allowed"), "{refused}");
    // So large that the server does not read it. The client finds it.
    git.commit(&dir, "default/huge", &"x".repeat(9 << 20)).await;
    let refused = refuse().await;
    assert!(refused.contains("a file in the push has 9MiB") && refused.contains("git ls-tree"), "{refused}");
}

#[tokio::test(flavor = "multi_thread")]
async fn too_large_message_is_refused_if_new() {
    let server = TestServer::with(Limits { message_size: HumanSize::from_mib(3), ..Limits::default() }).await;
    let git = Git::new(&server);
    let dir = git.clone("work", &[]).await;
    std::fs::write(git.dir("message"), "a line of words\n".repeat(1 << 17)).unwrap();
    let commit = ["commit", "-q", "--allow-empty", "--file", "../message"];
    git.run_ok(&dir, &commit).await;
    git.run_ok(&dir, &["push", "-q", "origin", "main"]).await;

    let server = TestServer::run(server.stop().await, Limits::default()).await;
    let url = format!("{}/default.git", Git::new(&server).url);
    git.commit(&dir, "default/a", "a").await;
    git.run_ok(&dir, &["push", "-q", &url, "main"]).await;
    let head = server.head("default").await;
    git.run_ok(&dir, &commit).await;
    let id = git.run_ok(&dir, &["rev-parse", "--short=7", "HEAD"]).await;
    git.commit(&dir, "default/a", "b").await;
    for target in ["main", "main:other"] {
        let refused = git.run(&dir, &["push", "-q", &url, target]).await;
        let words = [id.trim(), "with its message; at most 1MiB are allowed", "raise message_size under [limits]"];
        assert!(!refused.ok && words.iter().all(|word| refused.text.contains(word)), "{}", refused.text);
    }
    assert_eq!(server.head("default").await, head);
}

/// A reverse proxy with nginx's defaults: HTTP/1 to the server, without ALPN.
struct Nginx {
    child: Child,
    address: SocketAddr,
    _dir: tempfile::TempDir,
}

impl Nginx {
    fn start(server: &TestServer) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let address = support::reserve_port(Ipv4Addr::LOCALHOST);
        let temporary =
            ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"].map(|kind| format!("{kind}_temp_path {kind};"));
        let conf = format!(
            "daemon off; master_process off; pid pid; events {{}} \
             http {{ access_log off; {} server {{ listen {address}; client_max_body_size 0; \
             location / {{ proxy_pass https://{}; }} }} }}",
            temporary.concat(),
            server.address
        );
        std::fs::write(dir.path().join("nginx.conf"), conf).unwrap();
        let mut command = Command::new("/usr/sbin/nginx");
        command.arg("-p").arg(dir.path()).args(["-c", "nginx.conf", "-e", "error.log"]);
        let proxy = Self { child: command.spawn().unwrap(), address, _dir: dir };
        let deadline = Instant::now() + support::DEADLINE;
        while TcpStream::connect(address).is_err() {
            assert!(Instant::now() < deadline, "nginx does not listen");
            std::thread::sleep(Duration::from_millis(10));
        }
        proxy
    }
}

impl Drop for Nginx {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn malformed_git_requests_are_refused() {
    let server = TestServer::start().await;
    let get = server.get("/default.git/info/refs").await;
    assert_eq!(get.status(), 403, "the dumb protocol");
    let get = server.get("/default.git/info/refs?service=git-upload-pack").await;
    assert_eq!(get.headers()["content-type"], "application/x-git-upload-pack-advertisement");
    assert!(get.headers()["cache-control"].to_str().unwrap().contains("no-cache"));
    assert_eq!(server.get("/default/info/refs?service=git-upload-pack").await.status(), 404);
    let post = |kind: &str, encoding: &str| {
        server
            .request(reqwest::Method::POST, "/default.git/git-upload-pack")
            .header("content-type", kind)
            .header("content-encoding", encoding)
            .body("0000")
            .send()
    };
    let archive = server.request(reqwest::Method::POST, "/default.git/git-upload-archive").send().await.unwrap();
    assert_eq!(archive.text().await.unwrap(), "003fNACK archives are not served here; use git clone --depth 1\n0000");
    assert_eq!(post("text/plain", "identity").await.unwrap().status(), 415);
    assert_eq!(post("application/x-git-upload-pack-request", "br").await.unwrap().status(), 415);
}
