//! Real git against a real server over TLS, in each version of the wire protocol, and in a working copy.

use std::path::{Path, PathBuf};
use std::process::Command;

use lab::{Server, fails, ok};

/// Runs `git` in clones of `default`, with one version of the protocol.
struct Client<'a> {
    server: &'a Server,
    version: u8,
    dir: PathBuf,
}

impl<'a> Client<'a> {
    fn new(server: &'a Server, version: u8) -> Client<'a> {
        let dir = server.dir.path().join(format!("v{version}"));
        std::fs::create_dir_all(&dir).unwrap();
        Client { server, version, dir }
    }

    fn command(&self, dir: &Path, arguments: &[&str]) -> Command {
        let mut git = self.server.git(dir);
        git.arg("-c").arg(format!("protocol.version={}", self.version)).args(arguments);
        git
    }

    /// Runs a command that must succeed. Returns its standard output.
    #[track_caller]
    fn git(&self, dir: &Path, arguments: &[&str]) -> String {
        ok(&mut self.command(dir, arguments))
    }

    /// Runs a command that must fail. Returns its standard error.
    #[track_caller]
    fn refused(&self, dir: &Path, arguments: &[&str]) -> String {
        fails(&mut self.command(dir, arguments))
    }

    fn clone(&self, name: &str, options: &[&str]) -> PathBuf {
        let url = self.server.repo_url("default");
        let to = self.dir.join(name);
        self.git(&self.dir, &[&["clone", "-q"], options, &[&url, to.to_str().unwrap()]].concat());
        to
    }

    /// Commits a file. Returns the commit's id.
    fn commit(&self, repo: &Path, path: &str, text: &str) -> String {
        let file = repo.join(path);
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(file, text).unwrap();
        self.git(repo, &["add", "-A"]);
        self.git(repo, &["commit", "-q", "-m", &format!("Write {path}")]);
        self.rev(repo, "HEAD")
    }

    fn rev(&self, repo: &Path, name: &str) -> String {
        self.git(repo, &["rev-parse", name]).trim().to_owned()
    }

    fn count_commits(&self, repo: &Path) -> usize {
        self.git(repo, &["rev-list", "--count", "HEAD"]).trim().parse().unwrap()
    }

    /// Writes a blob object. Returns its id.
    fn blob(&self, repo: &Path, content: &str) -> String {
        self.git_with_input(repo, &["hash-object", "-w", "--stdin"], content)
    }

    /// Writes a tree object, which may have entries that `git add` refuses. Returns its id.
    fn tree(&self, repo: &Path, entries: &str) -> String {
        self.git_with_input(repo, &["mktree", "--missing"], entries)
    }

    fn git_with_input(&self, repo: &Path, arguments: &[&str], input: &str) -> String {
        let file = self.dir.join("input");
        std::fs::write(&file, input).unwrap();
        ok(self.command(repo, arguments).stdin(std::fs::File::open(file).unwrap())).trim().to_owned()
    }

    fn fsck(&self, repo: &Path) {
        self.git(repo, &["fsck", "--strict", "--no-dangling"]);
    }

    /// The id of the server's head of `default`.
    fn server_head(&self) -> String {
        self.server.head("default").commit
    }
}

/// What git clients do, one step after the other on one server: each continues where the one before ended.
fn all_operations(version: u8) {
    let server = Server::start();
    let client = Client::new(&server, version);
    let work = client.clone("work", &[]);
    push_is_one_revision(&client, &work);
    clones_are_sound(&client);
    let other = shallow_clone_is_completed(&client, &work);
    fetch_is_incremental(&client, &work, &other);
    branches_and_tags_are_updated(&client, &work, &other);
    main_only_moves_forward(&client, &work, &other);
    harmful_trees_are_refused(&client, &work);
    long_negotiation_is_compressed(&client, &work, &other);
    gate_names_file_and_line(&client, &work);

    let last = client.clone("last", &[]);
    assert_eq!(client.rev(&last, "HEAD"), client.server_head());
    client.fsck(&last);
}

/// A push moves the server's head by one revision, however many commits it has.
fn push_is_one_revision(client: &Client<'_>, work: &Path) {
    let before = client.server.head("default").revision;
    for number in 1..=5 {
        client.commit(work, &format!("default/app/{number}.conf"), &format!("value = {number}\n"));
    }
    client.git(work, &["push", "-q", "origin", "main"]);
    let head = client.server.head("default");
    assert_eq!((head.revision, head.commit.as_str()), (before + 1, client.rev(work, "HEAD").as_str()));
}

/// A mirror requests every ref, a clone of a single branch only one.
fn clones_are_sound(client: &Client<'_>) {
    let mirror = client.clone("mirror", &["--mirror"]);
    client.fsck(&mirror);
    assert_eq!(client.rev(&mirror, "refs/heads/main"), client.server_head());
    let single = client.clone("single", &["--single-branch", "--no-tags"]);
    client.fsck(&single);
}

/// A shallow clone is sound at every depth and can push. Returns it with the complete history.
fn shallow_clone_is_completed(client: &Client<'_>, work: &Path) -> PathBuf {
    let shallow = client.clone("shallow", &["--depth", "2"]);
    assert_eq!(client.count_commits(&shallow), 2);
    client.fsck(&shallow);
    client.git(&shallow, &["fetch", "-q", "--deepen", "1"]);
    assert_eq!(client.count_commits(&shallow), 3);
    client.fsck(&shallow);
    client.git(&shallow, &["fetch", "-q", "--depth", "1"]);
    assert_eq!(client.count_commits(&shallow), 1);
    let pushed = client.commit(&shallow, "default/app/shallow.conf", "value = 0\n");
    client.git(&shallow, &["push", "-q", "origin", "main"]);
    assert_eq!(client.server_head(), pushed);
    client.git(work, &["pull", "-q", "--ff-only"]);
    client.git(&shallow, &["fetch", "-q", "--unshallow"]);
    assert_eq!(client.count_commits(&shallow), client.count_commits(work));
    client.fsck(&shallow);
    shallow
}

fn fetch_is_incremental(client: &Client<'_>, work: &Path, other: &Path) {
    let pushed = client.commit(work, "default/app/6.conf", "value = 6\n");
    client.git(work, &["push", "-q", "origin", "main"]);
    client.git(other, &["pull", "-q", "--ff-only"]);
    assert_eq!(client.rev(other, "HEAD"), pushed);
}

/// Branches and annotated tags are created, moved and deleted. A push of several refs is one revision.
fn branches_and_tags_are_updated(client: &Client<'_>, work: &Path, other: &Path) {
    client.git(work, &["tag", "-a", "v1", "-m", "First"]);
    client.git(work, &["branch", "topic"]);
    client.git(work, &["push", "-q", "--atomic", "origin", "topic", "v1"]);
    client.git(other, &["fetch", "-q", "--tags"]);
    assert_eq!(client.rev(other, "v1^{commit}"), client.rev(work, "HEAD"));
    let revision = client.server.head("default").revision;
    let newest = client.commit(work, "default/app/7.conf", "value = 7\n");
    client.git(work, &["tag", "-a", "v2", "-m", "Second"]);
    client.git(work, &["push", "-q", "--atomic", "origin", "main", "main:more", "v2"]);
    let head = client.server.head("default");
    assert_eq!((head.revision, head.commit.as_str()), (revision + 1, newest.as_str()));
    let refs = client.git(work, &["ls-remote", "origin"]);
    for expected in [format!("{newest}\trefs/heads/more"), format!("{newest}\trefs/tags/v2^{{}}")] {
        assert!(refs.contains(&expected), "{expected} in\n{refs}");
    }
    // `include-tag`: the pack with a commit also has the tags of that commit, which were not requested.
    client.git(other, &["pull", "-q", "--ff-only"]);
    assert_eq!(client.rev(other, "v2^{commit}"), newest);
    // Forced pushes are allowed to all branches but main.
    client.git(work, &["push", "-q", "--force", "origin", "HEAD~1:more"]);
    client.git(work, &["push", "-q", "origin", ":more", ":refs/tags/v2"]);
    client.git(work, &["push", "-q", "origin", ":topic"]);
    assert!(!client.git(work, &["ls-remote", "origin"]).contains("refs/heads/topic"));
}

/// `main` can be neither forced nor deleted. An atomic push with one refused ref changes no ref.
fn main_only_moves_forward(client: &Client<'_>, work: &Path, other: &Path) {
    let head = client.server_head();
    client.git(other, &["reset", "-q", "--hard", "HEAD~1"]);
    client.commit(other, "default/app/other.conf", "value = 0\n");
    let error = client.refused(other, &["push", "--force", "origin", "main"]);
    assert!(error.contains("[remote rejected]") && error.contains("main only moves forward"), "{error}");
    client.git(other, &["branch", "along"]);
    let error = client.refused(other, &["push", "--force", "--atomic", "origin", "along", "main"]);
    assert!(error.contains("along") && error.contains("main"), "{error}");
    assert!(!client.git(work, &["ls-remote", "origin"]).contains("refs/heads/along"));
    let error = client.refused(work, &["push", "origin", ":main"]);
    assert!(error.contains("[remote rejected]"), "{error}");
    assert_eq!(client.server_head(), head);
}

/// Trees that could harm a checkout are refused, and the error names the entry.
fn harmful_trees_are_refused(client: &Client<'_>, work: &Path) {
    let head = client.server_head();
    let blob = client.blob(work, "x\n");
    let inner = client.tree(work, &format!("100644 blob {blob}\tconfig\n"));
    let link = client.blob(work, "../../../etc/passwd");
    for (entry, message) in [
        (format!("040000 tree {inner}\t.GIT"), ".GIT: "),
        (format!("100644 blob {blob}\tgit~1"), "git~1: "),
        (format!("040000 tree {inner}\tglobal"), "global: "),
        (format!("160000 commit {head}\tmodule"), "module: submodules"),
        (format!("120000 blob {link}\tout"), "it leaves the tree"),
    ] {
        let tree = client.tree(work, &format!("{entry}\n"));
        let commit = client.git(work, &["commit-tree", &tree, "-p", "HEAD", "-m", "harm"]).trim().to_owned();
        let error = client.refused(work, &["push", "origin", &format!("{commit}:main")]);
        assert!(error.contains("remote: ") && error.contains(message), "{message} in\n{error}");
        assert_eq!(client.server_head(), head);
    }
}

/// Git compresses a long request. This one is long because the client has many commits that the server lacks.
fn long_negotiation_is_compressed(client: &Client<'_>, work: &Path, other: &Path) {
    client.git(other, &["reset", "-q", "--hard", "origin/main"]);
    for number in 0..60 {
        client.git(other, &["commit", "-q", "--allow-empty", "-m", &number.to_string()]);
    }
    let pushed = client.commit(work, "default/app/8.conf", "value = 8\n");
    client.git(work, &["push", "-q", "origin", "main"]);
    let output = client.command(other, &["fetch", "-q"]).env("GIT_TRACE_CURL", "1").output().unwrap();
    assert!(output.status.success());
    let trace = String::from_utf8_lossy(&output.stderr).to_lowercase();
    assert!(trace.contains("content-encoding: gzip"), "the request was too short to be compressed");
    assert_eq!(client.rev(other, "origin/main"), pushed);
}

fn gate_names_file_and_line(client: &Client<'_>, work: &Path) {
    let head = client.server_head();
    client.commit(work, "default/duravip.toml", "dead_after = \"300ms\"\nhartbeat = \"40ms\"\n");
    let error = client.refused(work, &["push", "origin", "main"]);
    assert!(error.contains("remote: ") && error.contains("default/duravip.toml:2"), "{error}");
    assert!(error.contains("hartbeat") && error.contains("heartbeat"), "{error}");
    assert_eq!(client.server_head(), head);
}

#[test]
#[ignore = "release tier"]
fn all_operations_work_in_protocol_0() {
    all_operations(0);
}

#[test]
#[ignore = "release tier"]
fn all_operations_work_in_protocol_1() {
    all_operations(1);
}

#[test]
fn all_operations_work_in_protocol_2() {
    all_operations(2);
}

/// What a client sends passes through the server without being held in its memory.
#[test]
#[ignore = "release tier"]
fn push_of_200_megabytes_takes_little_memory() {
    const FILE_BYTES: usize = 25 << 20;
    let server = Server::start();
    let client = Client::new(&server, 2);
    // The client's own work is not the subject.
    let work = client.clone("work", &["-c", "core.compression=0", "-c", "pack.window=0"]);
    let mut noise = Vec::with_capacity(FILE_BYTES + 8);
    let mut state = 1_u64;
    while noise.len() < FILE_BYTES {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        noise.extend_from_slice(&state.to_le_bytes());
    }
    for number in 0..8 {
        noise[0] = number;
        std::fs::write(work.join(format!("large{number}")), &noise).unwrap();
    }
    client.git(&work, &["add", "-A"]);
    client.git(&work, &["commit", "-q", "-m", "Large files"]);
    peak_memory_mib(&server);
    let idle_mib = peak_memory_mib(&server);
    client.git(&work, &["push", "-q", "origin", "main"]);
    let taken_mib = peak_memory_mib(&server).saturating_sub(idle_mib);
    assert!(taken_mib < 150, "{taken_mib} MiB more than the idle server's {idle_mib}");
    let copy = client.clone("copy", &[]);
    assert!(std::fs::read(copy.join("large7")).unwrap() == noise);
}

/// The most memory that the server has had since the last call.
fn peak_memory_mib(server: &Server) -> u64 {
    let process = PathBuf::from(format!("/proc/{}", server.pid()));
    let status = std::fs::read_to_string(process.join("status")).unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.trim().strip_suffix(" kB")).unwrap();
    std::fs::write(process.join("clear_refs"), "5").unwrap();
    peak.parse::<u64>().unwrap() >> 10
}

#[test]
fn plain_git_works_in_a_working_copy() {
    let server = Server::start();
    server.commit("default", "First", &[("default/a.conf", "one\n"), ("n1/b.conf", "two\n")]).unwrap();
    let wc = server.dir.path().join("conf");
    ok(server.eccfg(&wc).args(["bootstrap", "--clustername", "default"]));
    assert_eq!(std::fs::read_to_string(wc.join("default/a.conf")).unwrap(), "one\n");
    let git_status = || ok(server.git(&wc).args(["status", "--porcelain"]));

    for repo in [wc.clone(), wc.join("global")] {
        assert_eq!(ok(server.git(&repo).args(["status", "--porcelain"])), "");
        ok(server.git(&repo).args(["fsck", "--strict", "--no-dangling"]));
        assert_eq!(ok(server.git(&repo).args(["rev-parse", "--abbrev-ref", "HEAD"])).trim(), "main");
    }
    assert!(ok(server.git(&wc).args(["log", "--oneline"])).contains("First"));

    // git and eccfg see the same edit. It survives an update, and eccfg commits it.
    std::fs::write(wc.join("default/a.conf"), "one, edited\n").unwrap();
    assert_eq!(git_status(), " M default/a.conf\n");
    server.commit("default", "Second", &[("n1/b.conf", "two and a half\n")]).unwrap();
    ok(server.eccfg(&wc).arg("pull"));
    assert_eq!(std::fs::read_to_string(wc.join("n1/b.conf")).unwrap(), "two and a half\n");
    assert_eq!(ok(server.git(&wc).args(["diff", "--name-only"])), "default/a.conf\n");
    ok(server.eccfg(&wc).args(["commit", "-m", "Edit a"]));
    assert_eq!(git_status(), "");
    assert_eq!(server.head("default").commit, ok(server.git(&wc).args(["rev-parse", "HEAD"])).trim());

    // eccfg copes with what git does to its own files in between: gc, repack, prune, stash, mv.
    for arguments in [&["gc", "-q", "--prune=now"][..], &["repack", "-a", "-d", "-q"], &["prune"]] {
        ok(server.git(&wc).args(arguments));
    }
    server.commit("default", "While git packs", &[("n1/b.conf", "three\n")]).unwrap();
    std::fs::write(wc.join("default/a.conf"), "one, stashed\n").unwrap();
    ok(server.git(&wc).args(["stash", "-q"]));
    ok(server.eccfg(&wc).arg("pull"));
    ok(server.git(&wc).args(["stash", "pop", "-q"]));
    assert_eq!(std::fs::read_to_string(wc.join("default/a.conf")).unwrap(), "one, stashed\n");
    ok(server.git(&wc).args(["checkout", "-q", "default/a.conf"]));
    ok(server.git(&wc).args(["mv", "default/a.conf", "default/moved.conf"]));
    ok(server.eccfg(&wc).args(["commit", "-m", "Move a"]));
    assert_eq!(git_status(), "");
    for repo in [wc.clone(), wc.join("global")] {
        ok(server.git(&repo).args(["fsck", "--strict", "--no-dangling"]));
        ok(server.git(&repo).args(["fetch", "-q", "origin"]));
    }

    // On another branch eccfg refuses to commit, and its hint names the way back.
    ok(server.git(&wc).args(["switch", "-q", "-c", "side"]));
    std::fs::write(wc.join("default/moved.conf"), "on the side\n").unwrap();
    let revision = server.head("default").revision;
    let error = fails(server.eccfg(&wc).args(["commit", "-m", "From the side"]));
    assert!(error.contains("main is not checked out") && error.contains("git switch main"), "{error}");
    assert_eq!(server.head("default").revision, revision);
    ok(server.git(&wc).args(["checkout", "-q", "default/moved.conf"]));
    ok(server.git(&wc).args(["switch", "-q", "main"]));

    // `git add -A` does not record global/ as a submodule, and `git push` works from a working copy.
    ok(server.git(&wc).args(["add", "-A"]));
    assert_eq!(git_status(), "");
    std::fs::write(wc.join("default/c.conf"), "three\n").unwrap();
    ok(server.git(&wc).args(["add", "default/c.conf"]));
    ok(server.git(&wc).args(["commit", "-q", "-m", "Third, by git"]));
    ok(server.git(&wc).args(["push", "-q", &server.repo_url("default"), "HEAD:main"]));
    ok(server.eccfg(&wc).arg("pull"));
    assert_eq!(git_status(), "");
    assert_eq!(server.head("default").commit, ok(server.git(&wc).args(["rev-parse", "HEAD"])).trim());
}
