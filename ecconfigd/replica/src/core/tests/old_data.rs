//! A complete data directory of format version 1, as a killed build left it: log, state, snapshot, packs,
//! uploads. Every later build must open it.
//!
//! `write_the_fixture` writes a new one, once per version of a format, into a new file: the old ones stay.
#![allow(clippy::unwrap_used)]

use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::Bytes;

use super::*;
use crate::actor::Actor;
use crate::commit::Propose as _;
use crate::entry::{NodeTokenRecord, Op, TokenRecord, UploadId};

const UPLOADED: &[u8] = b"the first chunk of a pack";

fn fixture() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/data-v1.tar.gz")
}

fn tar(args: &[&str], dir: &Path) {
    let status =
        Command::new("tar").args(args).arg(fixture()).arg("-C").arg(dir).args(tar_what(args)).status().unwrap();
    assert!(status.success(), "tar {args:?}");
}

fn tar_what(args: &[&str]) -> &'static [&'static str] {
    if args.contains(&"-czf") { &["raft", "repos", "state.redb", "snapshot", "uploads", "expected"] } else { &[] }
}

fn unpacked() -> tempfile::TempDir {
    let dir = tempfile::tempdir().unwrap();
    tar(&["-xzf"], dir.path());
    dir
}

fn small(data: &Path) -> CoreOptions {
    let mut options = options(data);
    options.limits.segment_bytes = 64 << 10;
    options
}

fn keyed(base: u64, key: &str) -> CommitRequest {
    let change = |path: &str| RepoChange { base: RevisionSpec::Number(base), changes: vec![put(path, "of both\n")] };
    CommitRequest {
        idempotency_key: Some(key.into()),
        repos: BTreeMap::from([(name("default"), change("default/both.txt")), (name("global"), change("both.txt"))]),
        ..request(base, vec![])
    }
}

/// The applied index, the state's hash, and the heads.
fn summary(core: &Core) -> String {
    let view = core.view();
    let heads: Vec<String> = view.repos.iter().map(|(name, repo)| format!("{name} {:?}", repo.record.head)).collect();
    let hash = core.inner.proposer.state.hash_at(view.applied_index()).unwrap();
    format!("{}\n{}\n{}\n", view.applied_index(), hex::encode(hash), heads.join("\n"))
}

/// Writes at least one record of every kind.
async fn fill(core: &Core) {
    core.commit(&Actor::Server, request(1, vec![put("default/b.txt", "b\n")])).await.unwrap();
    core.commit(&Actor::Server, keyed(1, "the key")).await.unwrap();
    let propose = |op| async { core.inner.proposer.propose_one(op).await.unwrap() };
    let token = TokenRecord {
        id: "t1".into(),
        secret_sha256: [7; 32],
        user: "admin".into(),
        name: "for tests".into(),
        created_time_ms: 5,
        expires_time_ms: u64::MAX,
        expires_clock_ms: u64::MAX,
    };
    propose(Op::PutToken(token)).await;
    let node_token = NodeTokenRecord {
        id: "nt1".into(),
        secret_sha256: [8; 32],
        subcluster: name("default"),
        created_by: "admin".into(),
        expires_clock_ms: u64::MAX,
    };
    propose(Op::PutNodeToken(node_token)).await;
    propose(Op::CopyRepo { from: name("default"), to: name("copy") }).await;
    propose(Op::Freeze { repo: name("copy"), frozen: true }).await;
    propose(Op::Tick).await;
    let chunk = Op::UploadChunk { upload: UploadId([9; 16]), offset: 0, attachment: 0 };
    core.inner.proposer.propose(vec![chunk], vec![Bytes::from_static(UPLOADED)]).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "by hand: writes the fixture, once per version of a format"]
async fn write_the_fixture() {
    let dir = tempfile::tempdir().unwrap();
    let mut options = small(dir.path());
    // No checkpoints but the explicit ones.
    (options.limits.checkpoint_interval, options.limits.checkpoint_entries) = (Duration::from_secs(3600), u64::MAX);
    let core = Core::bootstrap(options, first()).await.unwrap();
    fill(&core).await;
    let raft = &core.inner.proposer.raft;
    raft.trigger().snapshot().await.unwrap();
    let covered = core.view().applied_index();
    raft.wait(Some(Duration::from_secs(10))).metrics(|m| m.snapshot.is_some(), "a snapshot").await.unwrap();
    raft.trigger().purge_log(covered - 2).await.unwrap();
    push_branch(&core).await;
    core.checkpoint().await.unwrap();
    // An entry that only the log has.
    core.commit(&Actor::Server, request(3, vec![put("default/c.txt", "c\n")])).await.unwrap();
    std::fs::write(dir.path().join("expected"), summary(&core)).unwrap();
    tar(&["-czf"], dir.path());
    core.shutdown().await;
}

/// Raises the version as the server program does, and checks that nothing else is written before.
async fn upgrade(core: &Core) {
    let due = tokio::time::timeout(Duration::from_secs(60), async {
        loop {
            match core.upgrade().check().await {
                Some(due) => return due,
                None => tokio::time::sleep(Duration::from_millis(10)).await,
            }
        }
    });
    let due = due.await.expect("a lone server leads");
    assert!(core.commit(&Actor::Server, request(3, vec![put("default/early.txt", "")])).await.is_err());
    let refused =
        core.inner.proposer.propose_at(0, vec![Op::AbortUpload { upload: UploadId([9; 16]) }], Vec::new()).await;
    assert_eq!(
        refused.unwrap_err().to_string(),
        crate::error::Error::NotDone("the cluster is being upgraded".into()).to_string()
    );
    assert_eq!(core.view().version, 1);

    core.upgrade().raise(due).await.unwrap();
    assert_eq!(core.upgrade().way_back().unwrap().map(|record| record.term), Some(due.term));
    core.wait_ready(Duration::from_secs(20)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_version_1_directory_opens_completely() {
    let dir = unpacked();
    let expected = std::fs::read_to_string(dir.path().join("expected")).unwrap();
    let core = Core::open(small(dir.path())).await.unwrap();
    upgrade(&core).await;
    let state = core.inner.proposer.state.clone();
    let mut lines = expected.lines();
    let (index, hash) = (lines.next().unwrap().parse().unwrap(), lines.next().unwrap());
    assert_eq!(hex::encode(state.hash_at(index).unwrap()), hash, "the same log gives another state");
    let view = core.view();
    let heads: Vec<String> = view.repos.iter().map(|(name, repo)| format!("{name} {:?}", repo.record.head)).collect();
    assert_eq!(heads, lines.collect::<Vec<_>>());

    let head = core.repos().head(&name("default")).unwrap();
    for (path, text) in [("default/b.txt", "b\n"), ("default/both.txt", "of both\n"), ("default/c.txt", "c\n")] {
        assert_eq!(text_at(&core, head.commit, path).as_deref(), Some(text), "{path}");
    }
    let topic = view.repos[&name("default")].refs[&RefName::try_from(BRANCH).unwrap()];
    assert_eq!(text_at(&core, topic, "default/topic.txt").unwrap(), "on a branch\n");
    for repo in view.repos.values() {
        assert_eq!(repo.store.verify(&repo.tips()).unwrap(), []);
    }
    assert!(view.repos[&name("copy")].record.frozen);
    assert_eq!(state.user("admin").unwrap().unwrap().role, Role::Admin);
    assert_eq!(state.token("t1").unwrap().unwrap().secret_sha256, [7; 32]);
    assert!(core.accounts().permissions("admin", None).unwrap().unwrap().is_admin());
    assert!(
        core.accounts().permissions("admin", Some("t1")).unwrap().unwrap().is_admin(),
        "its token has all rights, too"
    );
    assert_eq!(state.node_token("nt1").unwrap().unwrap().created_by, "admin");
    assert!(state.snapshot_is_valid().unwrap() && state.current_snapshot().unwrap().is_some());
    let mut uploaded = Vec::new();
    std::io::Read::read_to_end(&mut state.open_upload(UploadId([9; 16])).unwrap(), &mut uploaded).unwrap();
    assert_eq!(uploaded, UPLOADED);

    // The state is usable: a key from then is known, and a new request is executed.
    let replayed = core.commit(&Actor::Server, keyed(1, "the key")).await.unwrap();
    assert!(replayed.replayed && replayed.repos[&name("global")].head.revision == 2, "{replayed:?}");
    let done = core.commit(&Actor::Server, request(head.revision, vec![put("default/d.txt", "d\n")])).await.unwrap();
    assert_eq!(done.repos[&name("default")].head.revision, head.revision + 1);
    core.shutdown().await;
}

/// Changes a file and returns the reason why the directory is refused. Opening must leave the file unchanged.
async fn refused_with(file: &str, change: impl FnOnce(&mut Vec<u8>)) -> String {
    let dir = unpacked();
    let path = match file {
        "raft/*.seg" => {
            let files = std::fs::read_dir(dir.path().join("raft")).unwrap().map(|entry| entry.unwrap().path());
            files.filter(|path| path.extension().is_some_and(|ext| ext == "seg")).max().unwrap()
        }
        file => dir.path().join(file),
    };
    let mut bytes = std::fs::read(&path).unwrap();
    change(&mut bytes);
    std::fs::write(&path, &bytes).unwrap();
    let error = match Core::open(small(dir.path())).await {
        Ok(_) => panic!("{file} of another version was opened"),
        Err(error) => error.to_string(),
    };
    assert_eq!(std::fs::read(&path).unwrap(), bytes, "{file} was changed");
    assert!(error.contains(path.file_name().unwrap().to_str().unwrap()), "{file} is not named: {error}");
    error
}

#[tokio::test(flavor = "multi_thread")]
async fn newer_file_versions_are_refused_and_left_unchanged() {
    let message = refused_with("raft/node.json", |json| {
        *json = br#"{"version":2,"raft_id":1,"node":"n1","what":"comes"}"#.to_vec();
    });
    assert!(message.await.contains("version 2, this build knows 1"));
    let message = refused_with("raft/*.seg", |bytes| {
        bytes[8] = 2;
        let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes[..12]), &bytes[16..32]);
        bytes[12..16].copy_from_slice(&crc.to_le_bytes());
    });
    assert!(message.await.contains("log version 2, this build knows 1"));
    let message = refused_with("raft/*.seg", |bytes| {
        // The first record.
        let record = &mut bytes[32..];
        record[25] = 2;
        let end = 32 + u32::from_le_bytes(record[..4].try_into().unwrap()) as usize;
        let crc = crc32c::crc32c(&record[8..end]);
        record[4..8].copy_from_slice(&crc.to_le_bytes());
    });
    assert!(message.await.contains("version 2, which this build does not know"));
    let message = refused_with("snapshot", |bytes| {
        bytes[6] = 9;
        let end = bytes.len() - 4;
        let crc = crc32c::crc32c(&bytes[..end]);
        bytes[end..].copy_from_slice(&crc.to_le_bytes());
    });
    assert!(message.await.contains("the snapshot has version 9, this build knows"));
}
