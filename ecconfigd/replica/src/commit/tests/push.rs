//! Pushes, from the quarantine to the refs.

use bytes::Bytes;
use repos::{Content, Draft, NewCommit, Oid, PackLimits, RefName, RepoPath, Signature, TreeChange};

use crate::actor::Actor;
use crate::commit::{Propose, PushCommand, PushOutcome, PushRequest};
use crate::core::Core;
use crate::core::tests::{author, name, put as put_change, request, started, text_at};
use crate::entry::{Op, Outcome};
use crate::error::{Error, Result};
use crate::state::State;

/// Incompressible bytes, the same each time.
pub(super) fn noise(bytes: usize) -> Vec<u8> {
    let mut state = 0x9e37_79b9_7f4a_7c15u64;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state as u8
    };
    (0..bytes).map(|_| next()).collect()
}

/// A git client that builds commits on the server's objects.
struct Client {
    core: Core,
    draft: Draft,
}

impl Client {
    fn new(core: &Core) -> Client {
        let draft = Draft::new(&core.repos().store(&name("default")).unwrap()).unwrap();
        Client { core: core.clone(), draft }
    }

    fn commit(&mut self, parent: Oid, path: &str, data: Vec<u8>) -> Oid {
        let content = Content::Bytes(Bytes::from(data));
        self.change(parent, path, TreeChange::Put { path: RepoPath::new(path).unwrap(), mode: None, content })
    }

    fn delete(&mut self, parent: Oid, path: &str) -> Oid {
        self.change(parent, path, TreeChange::Delete { path: RepoPath::new(path).unwrap() })
    }

    fn change(&mut self, parent: Oid, path: &str, change: TreeChange) -> Oid {
        let tree = if parent.is_null() { Oid::EMPTY_TREE } else { self.draft.tree_of(parent).unwrap() };
        let tree = self.draft.apply(tree, &[change]).unwrap();
        let author = Signature { name: "Dev".into(), email: "dev@x".into(), time_s: 5, offset_min: 60 };
        let parents = if parent.is_null() { vec![] } else { vec![parent] };
        let message = format!("Write {path}\n");
        self.draft.commit(&NewCommit { tree, parents, committer: author.clone(), author, message }).unwrap()
    }

    async fn push(&self, atomic: bool, commands: &[(&str, Oid, Oid)]) -> PushOutcome {
        let tips: Vec<Oid> = commands.iter().map(|(_, _, new)| *new).filter(|new| !new.is_null()).collect();
        let store = self.core.repos().store(&name("default")).unwrap();
        let pack = self.draft.pack_of(&tips).unwrap();
        let quarantine = pack.map(|pack| {
            let mut quarantine = store.quarantine().unwrap();
            quarantine.receive(&mut pack.as_slice(), &PackLimits::default()).unwrap();
            quarantine
        });
        let commands = commands
            .iter()
            .map(|(name, old, new)| PushCommand { name: RefName::try_from(*name).unwrap(), old: *old, new: *new })
            .collect();
        let request = PushRequest { repo: name("default"), author: author(), commands, atomic, quarantine };
        self.core.push(&Actor::Server, request).await.unwrap()
    }
}

const MAIN: &str = "refs/heads/main";

fn results(outcome: &PushOutcome) -> Vec<Option<&str>> {
    outcome.refs.iter().map(|(_, result)| result.as_ref().err().map(String::as_str)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_push_of_several_commits_is_one_revision() {
    let dir = tempfile::tempdir().unwrap();
    let core = started(dir.path()).await;
    let start = core.repos().head(&name("default")).unwrap().commit;
    let mut client = Client::new(&core);
    let one = client.commit(start, "default/x.txt", b"x\n".to_vec());
    let two = client.commit(one, "default/y.txt", b"y\n".to_vec());
    let outcome = client.push(false, &[(MAIN, start, two)]).await;
    assert_eq!(results(&outcome), [None]);
    assert_eq!(outcome.head.map(|head| (head.revision, head.commit)), Some((2, two)));
    let record = core.repos().revision(&name("default"), 2).await.unwrap();
    assert_eq!(record.paths, ["default/x.txt", "default/y.txt"]);
    assert_eq!(record.message, "Write default/y.txt\n");
    assert_eq!(record.author, "Ad Min <admin@test>", "who pushed, not who wrote");
    assert_eq!(text_at(&core, two, "default/x.txt").as_deref(), Some("x\n"));
    assert_eq!(core.repos().revision_of(&name("default"), one).unwrap(), None, "a commit that main never stood at");
    core.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn main_only_moves_forward() {
    let dir = tempfile::tempdir().unwrap();
    let core = started(dir.path()).await;
    let start = core.repos().head(&name("default")).unwrap().commit;
    let mut client = Client::new(&core);
    let orphan = client.commit(Oid::NULL, "default/x.txt", b"x\n".to_vec());
    let outcome = client.push(false, &[(MAIN, start, orphan)]).await;
    assert_eq!(results(&outcome), [Some("non-fast-forward")]);
    assert!(outcome.lines.iter().any(|line| line.contains("only moves forward")), "{outcome:?}");
    let outcome = client.push(false, &[(MAIN, start, Oid::NULL)]).await;
    assert_eq!(results(&outcome), [Some("deletion of main is refused")]);
    let behind = client.commit(start, "default/x.txt", b"x\n".to_vec());
    core.commit(&Actor::Server, request(1, vec![put_change("default/other", "o")])).await.unwrap();
    let outcome = client.push(false, &[(MAIN, start, behind)]).await;
    assert!(results(&outcome)[0].unwrap().starts_with("fetch first"), "{outcome:?}");
    assert_eq!(core.repos().head(&name("default")).unwrap().revision, 2);
    core.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn branches_and_tags_are_free() {
    let dir = tempfile::tempdir().unwrap();
    let core = started(dir.path()).await;
    let start = core.repos().head(&name("default")).unwrap().commit;
    let mut client = Client::new(&core);
    let one = client.commit(start, "default/x.txt", b"x\n".to_vec());
    let orphan = client.commit(Oid::NULL, "other", b"y\n".to_vec());
    let made = [("refs/heads/topic", Oid::NULL, one), ("refs/tags/v1", Oid::NULL, one)];
    assert_eq!(results(&client.push(false, &made).await), [None, None]);
    // A forced push, a deletion, a name below another ref's, a ref outside the accepted namespaces.
    let outcome = client
        .push(
            false,
            &[
                ("refs/heads/topic", one, orphan),
                ("refs/tags/v1", one, Oid::NULL),
                ("refs/heads/main/sub", Oid::NULL, one),
                ("refs/pull/1", Oid::NULL, one),
            ],
        )
        .await;
    let conflict = Some("its name conflicts with refs/heads/main");
    assert_eq!(results(&outcome), [None, None, conflict, Some("only branches, tags and notes are accepted")]);
    let refs = core.repos().refs(&name("default")).unwrap();
    let names: Vec<String> = refs.keys().map(ToString::to_string).collect();
    assert_eq!(names, ["refs/heads/main", "refs/heads/topic"]);
    assert_eq!(core.repos().head(&name("default")).unwrap().revision, 1, "no revision without main");
    let both = [("refs/heads/a", Oid::NULL, one), ("refs/heads/a/b", Oid::NULL, one)];
    assert_eq!(results(&client.push(false, &both).await), [None, Some("its name conflicts with refs/heads/a")]);
    core.shutdown().await;
}

/// An object that no reference reaches may be missing on other replicas.
#[tokio::test(flavor = "multi_thread")]
async fn commits_name_only_blobs_of_referenced_files() {
    const UPLOAD: &str = "refs/notes/upload-1";
    let dir = tempfile::tempdir().unwrap();
    let core = started(dir.path()).await;
    let mut client = Client::new(&core);
    let upload = client.commit(Oid::NULL, "default/large", b"large\n".to_vec());
    let path = RepoPath::new("default/large").unwrap();
    let blob = client.draft.entry(client.draft.tree_of(upload).unwrap(), &path).unwrap().unwrap().id;
    let commit = || {
        core.commit(
            &Actor::Server,
            request(1, vec![TreeChange::Put { path: path.clone(), mode: None, content: Content::Blob(blob) }]),
        )
    };
    assert_eq!(results(&client.push(true, &[(UPLOAD, Oid::NULL, upload)]).await), [None]);
    assert_eq!(results(&client.push(true, &[(UPLOAD, upload, Oid::NULL)]).await), [None]);
    assert!(matches!(commit().await, Err(Error::Refused { .. })), "the store has it, and no reference");
    assert_eq!(results(&client.push(true, &[(UPLOAD, Oid::NULL, upload)]).await), [None]);
    let head = commit().await.unwrap().repos[&name("default")].head.commit;
    assert_eq!(text_at(&core, head, "default/large").as_deref(), Some("large\n"));
    core.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn atomic_pushes_are_all_or_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let core = started(dir.path()).await;
    let start = core.repos().head(&name("default")).unwrap().commit;
    let mut client = Client::new(&core);
    let one = client.commit(start, "default/x.txt", b"x\n".to_vec());
    let commands = [(MAIN, start, one), ("refs/heads/topic", start, one)];
    let outcome = client.push(true, &commands).await;
    assert_eq!(results(&outcome), [Some("atomic push failed"), Some("fetch first: it does not exist")]);
    assert_eq!(core.repos().head(&name("default")).unwrap().revision, 1);
    let outcome = client.push(false, &commands).await;
    assert_eq!(results(&outcome), [None, Some("fetch first: it does not exist")]);
    assert_eq!(core.repos().head(&name("default")).unwrap().revision, 2);
    core.shutdown().await;
}

/// Such a push is validated twice: beside the queue, and in it.
#[tokio::test(flavor = "multi_thread")]
async fn incomplete_branches_beside_main_are_refused() {
    let dir = tempfile::tempdir().unwrap();
    let core = started(dir.path()).await;
    let start = core.repos().head(&name("default")).unwrap().commit;
    let mut client = Client::new(&core);
    let one = client.commit(start, "default/x.txt", b"x\n".to_vec());
    let author = Signature { name: "Dev".into(), email: "dev@x".into(), time_s: 5, offset_min: 60 };
    let (committer, message, tree) = (author.clone(), "Without its tree\n".into(), Oid::from_bytes([5; 20]));
    let incomplete =
        client.draft.commit(&NewCommit { tree, parents: vec![start], author, committer, message }).unwrap();
    let outcome = client.push(false, &[(MAIN, start, one), ("refs/heads/topic", Oid::NULL, incomplete)]).await;
    assert_eq!(results(&outcome), [None, Some("missing necessary objects")]);
    core.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_newest_tree_of_main_is_validated() {
    let dir = tempfile::tempdir().unwrap();
    let core = started(dir.path()).await;
    let start = core.repos().head(&name("default")).unwrap().commit;
    let mut client = Client::new(&core);
    let broken = client.commit(start, "default/logd.toml", b"[log.x]\ninptu = \"y\"\n".to_vec());
    let outcome = client.push(false, &[(MAIN, start, broken), ("refs/heads/wip", Oid::NULL, broken)]).await;
    assert_eq!(results(&outcome), [Some("refused by the gate"), None]);
    assert!(outcome.lines.iter().any(|line| line.contains("default/logd.toml:2")), "{:?}", outcome.lines);

    let reserved = client.commit(start, "global/x", b"x".to_vec());
    let outcome = client.push(false, &[(MAIN, start, reserved), ("refs/heads/old", Oid::NULL, reserved)]).await;
    assert_eq!(results(&outcome), [Some("refused: a path breaks the rules"), None]);
    assert!(outcome.lines[0].starts_with("global"), "{:?}", outcome.lines);
    // The next commit keeps the entry, and an unchanged one is no excuse.
    let kept = client.commit(reserved, "default/x", b"x".to_vec());
    assert_eq!(results(&client.push(false, &[(MAIN, start, kept)]).await), [Some("refused: a path breaks the rules")]);
    let removed = client.delete(kept, "global/x");
    assert_eq!(results(&client.push(false, &[(MAIN, start, removed)]).await), [None]);
    // A rollback makes an old tree the newest one.
    let rollback = client.commit(removed, "global/x", b"x".to_vec());
    let outcome = client.push(false, &[(MAIN, removed, rollback)]).await;
    assert_eq!(results(&outcome), [Some("refused: a path breaks the rules")]);
    core.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_push_is_uploaded_in_chunks() {
    let dir = tempfile::tempdir().unwrap();
    let core = started(dir.path()).await;
    let start = core.repos().head(&name("default")).unwrap().commit;
    let before = core.group().applied;
    let mut client = Client::new(&core);
    let data = noise(9 << 20);
    let one = client.commit(start, "default/noise", data.clone());
    let outcome = client.push(false, &[(MAIN, start, one)]).await;
    assert_eq!(results(&outcome), [None]);
    let entries = core.group().applied - before;
    assert!((10..=12).contains(&entries), "nine chunks and a bit, then the entry that names them: {entries}");
    drop(client);
    core.shutdown().await;
    drop(core);

    let left: Vec<_> = std::fs::read_dir(dir.path().join("uploads")).unwrap().collect();
    assert!(left.is_empty(), "{left:?}");
    let core = crate::core::tests::reopened(dir.path()).await;
    let reader = core.repos().store(&name("default")).unwrap().reader().unwrap();
    let file = reader.read(one, &RepoPath::new("default/noise").unwrap(), 16 << 20).unwrap().unwrap();
    assert_eq!(file.data, data);
    core.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_large_push_is_not_uploaded() {
    let dir = tempfile::tempdir().unwrap();
    let core = started(dir.path()).await;
    let before = core.group().applied;
    let start = core.repos().head(&name("default")).unwrap().commit;
    let mut client = Client::new(&core);
    let orphan = client.commit(Oid::NULL, "default/noise", noise(5 << 20));
    let outcome = client.push(false, &[(MAIN, start, orphan)]).await;
    assert_eq!(results(&outcome), [Some("non-fast-forward")]);
    assert_eq!(core.group().applied, before);
    core.shutdown().await;
}

/// Loses responses: `lost` says for each lost one whether the operation was executed. The state shows it
/// afterwards.
struct LossyProposer {
    core: Core,
    lost: std::sync::Mutex<Vec<bool>>,
    proposed: std::sync::atomic::AtomicUsize,
}

impl Propose for LossyProposer {
    fn state(&self) -> &State {
        self.core.state()
    }

    async fn propose(&self, ops: Vec<Op>, attachments: Vec<Bytes>) -> Result<Vec<Outcome>> {
        self.proposed.fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let lost = self.lost.lock().unwrap().pop();
        let answer = match lost {
            Some(false) => Ok(Vec::new()),
            _ => self.core.writer(&Actor::Server).propose(ops, attachments).await,
        };
        if lost.is_some() { Err(Error::Unavailable("the response was lost".into())) } else { answer }
    }

    async fn barrier(&self) -> Result<()> {
        self.core.linearize().await
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_chunks_are_looked_up_and_sent_again() {
    let dir = tempfile::tempdir().unwrap();
    let core = started(dir.path()).await;
    let pack = Bytes::from(noise(5 << 19));
    let upload = async |lost: &[bool]| {
        let lost = lost.iter().rev().copied().collect::<Vec<_>>().into();
        let proposer = LossyProposer { core: core.clone(), lost, proposed: Default::default() };
        let upload = proposer.upload(pack.clone()).await;
        (upload, proposer.proposed.into_inner())
    };
    // Executed without a response; not executed; one after the other.
    for (lost, proposed) in [(&[true][..], 3), (&[false], 4), (&[false, true], 4), (&[false, false, true], 5)] {
        let (id, proposals) = upload(lost).await;
        let mut bytes = Vec::new();
        std::io::Read::read_to_end(&mut core.state().open_upload(id.unwrap()).unwrap(), &mut bytes).unwrap();
        assert!(bytes == pack && proposals == proposed, "{lost:?}: {} bytes, {proposals} proposals", bytes.len());
    }
    // An aborted upload leaves no file.
    let files = || std::fs::read_dir(dir.path().join("uploads")).unwrap().count();
    core.checkpoint().await.unwrap();
    let before = files();
    assert!(upload(&[true, false, false, false, false, false]).await.0.is_err());
    core.checkpoint().await.unwrap();
    assert_eq!(files(), before);
}
