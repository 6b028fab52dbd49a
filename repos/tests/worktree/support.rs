//! A working copy with repositories to fetch from, and the git command line to check it.

use std::ffi::OsStr;
use std::os::fd::AsRawFd as _;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use repos::worktree::{
    CreateOptions, Mount, Ownership, Settled, StageOptions, Target, Targets, WorkingCopy, WorktreeError,
};
use repos::{Content, Draft, Mode, NewCommit, Oid, RepoPath, Signature, Store, TreeChange};

pub struct Fixture {
    pub temp: tempfile::TempDir,
    pub wc: WorkingCopy,
    pub tips: std::collections::BTreeMap<String, Target>,
}

pub fn mounts() -> Vec<Mount> {
    [("default", ""), ("global", "global")]
        .map(|(name, at)| Mount {
            name: name.into(),
            at: at.into(),
            remote_url: format!("https://config.test:2027/{name}.git"),
            ca: Some("/etc/ca.pem".into()),
        })
        .into()
}

pub fn options() -> CreateOptions {
    CreateOptions { mounts: mounts(), ownership: Ownership::default(), readers: None }
}

/// Options without any fsync.
pub fn without_sync() -> StageOptions {
    StageOptions { durability: repos::worktree::Durability::Never, ..StageOptions::default() }
}

pub fn path(text: impl AsRef<[u8]>) -> RepoPath {
    RepoPath::new(text.as_ref()).unwrap()
}

pub fn signature() -> Signature {
    Signature { name: "Ada".into(), email: "ada@test".into(), time_s: 1_700_000_000, offset_min: 60 }
}

/// A change in a commit upstream; `None` deletes the path.
pub type Edit<'a> = (&'a [u8], Option<(Mode, &'a [u8])>);

pub fn put<'a>(path: &'a str, text: &'a str) -> Edit<'a> {
    (path.as_bytes(), Some((Mode::File, text.as_bytes())))
}

pub fn delete(path: &str) -> Edit<'_> {
    (path.as_bytes(), None)
}

impl Fixture {
    pub fn new() -> Fixture {
        Fixture::with(options())
    }

    pub fn with(options: CreateOptions) -> Fixture {
        let temp = tempfile::tempdir().unwrap();
        let wc = WorkingCopy::create(&temp.path().join("conf"), options).unwrap();
        Fixture { temp, wc, tips: Default::default() }
    }

    /// A working copy with files of both repositories checked out.
    pub fn filled() -> Fixture {
        let mut fixture = Fixture::new();
        fixture.commit(
            "default",
            &[put("default/a.conf", "one\ntwo\nthree\nfour\nfive\n"), put("default/b.conf", "b\n"), put("n1/x", "x\n")],
        );
        fixture.commit("global", &[put("cluster.toml", "[node.n1]\n")]);
        fixture.update().unwrap();
        fixture
    }

    pub fn root(&self) -> &Path {
        self.wc.root()
    }

    pub fn file(&self, path: &str) -> PathBuf {
        self.root().join(path)
    }

    pub fn read(&self, path: &str) -> String {
        std::fs::read_to_string(self.file(path)).unwrap_or_else(|err| panic!("{path}: {err}"))
    }

    pub fn write(&self, path: &str, text: &str) {
        let file = self.file(path);
        std::fs::create_dir_all(file.parent().unwrap()).unwrap();
        std::fs::write(file, text).unwrap();
    }

    /// Commits upstream, and installs the objects as a fetch would.
    pub fn commit(&mut self, repo: &str, edits: &[Edit<'_>]) -> Target {
        let store = self.wc.objects(repo).unwrap();
        let target = commit_on(&store, self.tips.get(repo).copied(), edits);
        self.tips.insert(repo.into(), target);
        target
    }

    pub fn targets(&self) -> Targets {
        self.tips.clone()
    }

    pub fn update(&self) -> Result<Settled, WorktreeError> {
        self.update_with(&without_sync())
    }

    pub fn update_with(&self, options: &StageOptions) -> Result<Settled, WorktreeError> {
        self.wc.stage(&self.targets(), options)?.exchange()?.settle()
    }

    pub fn git(&self, args: &[&str]) -> String {
        git(self.root(), args)
    }

    /// Asserts that git and this crate see no changes in either repository, and that `git fsck` finds no
    /// fault.
    pub fn assert_git_clean(&self) {
        for dir in ["", "global"] {
            let dir = self.root().join(dir);
            assert_eq!(git(&dir, &["status", "--porcelain"]), "", "{}", dir.display());
            assert_eq!(git(&dir, &["diff-files"]), "", "{}", dir.display());
            git(&dir, &["fsck", "--strict"]);
        }
        assert!(self.wc.status().unwrap().is_clean(), "{:?}", self.wc.status().unwrap());
    }
}

/// A process whose current directory is in a working copy.
pub struct Shell(std::fs::File);

impl Shell {
    pub fn enter(dir: &Path) -> Shell {
        Shell(std::fs::File::open(dir).unwrap())
    }

    /// What a relative path means to it.
    pub fn file(&self, path: &str) -> PathBuf {
        format!("/proc/self/fd/{}/{path}", self.0.as_raw_fd()).into()
    }

    pub fn is_in(&self, dir: &Path) -> bool {
        self.0.metadata().unwrap().ino() == dir.metadata().unwrap().ino()
    }
}

/// Runs `work`, and calls `action` when it passes its fault point number `pass`, counted from 0. Returns a name
/// for that moment, or `None` if `work` passes fewer points.
#[cfg(debug_assertions)]
pub fn interfere(pass: usize, mut action: impl FnMut() + 'static, work: impl FnOnce()) -> Option<String> {
    let (sender, passed) = std::sync::mpsc::channel();
    let mut count = 0;
    let hook = move |point: &'static str| {
        if count == pass {
            action();
            sender.send(format!("{point}, pass {pass}")).unwrap();
        }
        count += 1;
    };
    repos::worktree::fault::with_hook(hook, work);
    passed.try_recv().ok()
}

pub fn commit_on(store: &Store, tip: Option<Target>, edits: &[Edit<'_>]) -> Target {
    let mut draft = Draft::new(store).unwrap();
    let tree = tip.map_or(Oid::EMPTY_TREE, |t| draft.tree_of(t.commit).unwrap());
    let mut changes: Vec<TreeChange> =
        edits.iter().filter(|(_, e)| e.is_none()).map(|(p, _)| TreeChange::Delete { path: path(p) }).collect();
    changes.extend(edits.iter().filter_map(|(p, e)| {
        let (mode, data) = (*e)?;
        Some(TreeChange::Put { path: path(p), mode: Some(mode), content: Content::Bytes(data.to_vec().into()) })
    }));
    let tree = draft.apply(tree, &changes).unwrap();
    let parents = tip.iter().map(|t| t.commit).collect();
    let revision = tip.map_or(1, |t| t.revision + 1);
    let message = format!("revision {revision}");
    let commit =
        draft.commit(&NewCommit { tree, parents, author: signature(), committer: signature(), message }).unwrap();
    if let Some(pack) = draft.into_pack().unwrap() {
        store.install_pack(&pack).unwrap();
    }
    Target { revision, commit }
}

pub fn git_command(dir: &Path) -> Command {
    let mut command = Command::new("git");
    command
        .current_dir(dir)
        .env("GIT_CONFIG_NOSYSTEM", "1")
        .env("GIT_CONFIG_GLOBAL", "/dev/null")
        .env("HOME", "/nonexistent");
    for (key, value) in [("NAME", "Git User"), ("EMAIL", "git@test")] {
        command.env(format!("GIT_AUTHOR_{key}"), value).env(format!("GIT_COMMITTER_{key}"), value);
    }
    command.env("LC_ALL", "C");
    command
}

pub fn git(dir: &Path, args: &[&str]) -> String {
    let output = git_command(dir).args(args).output().unwrap();
    assert!(output.status.success(), "git {args:?} in {}: {}", dir.display(), String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub fn os(bytes: &[u8]) -> &OsStr {
    OsStr::from_bytes(bytes)
}
