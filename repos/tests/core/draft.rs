//! Tree edits, compared with a map of paths.

use std::collections::BTreeMap;
use std::time::Instant;

use proptest::prelude::*;
use repos::{ApplyError, ApplyProblem, Draft, Mode, Oid, Reader, Store, TreeChange};

use crate::core::support::{Repo, delete, git_with, new_commit, path, put, put_mode, rename};

type Model = BTreeMap<String, (Mode, Vec<u8>)>;

fn files_of(reader: &Reader, tree: Oid) -> Model {
    let entries = reader.list(tree, None, true).unwrap();
    entries
        .into_iter()
        .map(|entry| (entry.path.to_string(), (entry.mode, reader.blob(entry.id, 1 << 20).unwrap())))
        .collect()
}

fn below<'a>(model: &'a Model, at: &'a str) -> impl Iterator<Item = &'a String> + 'a {
    model.keys().filter(move |path| path.strip_prefix(at).is_some_and(|rest| rest.is_empty() || rest.starts_with('/')))
}

/// Applies the same change to the model; `None` if it must fail.
fn apply_to_model(model: &Model, change: &TreeChange) -> Option<Model> {
    let mut next = model.clone();
    let blocked = |model: &Model, at: &str| at.match_indices('/').any(|(slash, _)| model.contains_key(&at[..slash]));
    let is_dir = |model: &Model, at: &str| below(model, at).any(|path| path != at);
    match change {
        TreeChange::Put { path, mode, content: repos::Content::Bytes(data) } => {
            let at = path.to_string();
            if blocked(model, &at) || is_dir(model, &at) {
                return None;
            }
            let mode = mode.or(model.get(&at).map(|(mode, _)| *mode)).unwrap_or(Mode::File);
            next.insert(at, (mode, data.to_vec()));
        }
        TreeChange::Delete { path } => {
            let gone: Vec<String> = below(model, &path.to_string()).cloned().collect();
            if gone.is_empty() {
                return None;
            }
            gone.iter().for_each(|path| drop(next.remove(path)));
        }
        TreeChange::Rename { from, to } => {
            let (from, to) = (from.to_string(), to.to_string());
            let moved: Vec<String> = below(model, &from).cloned().collect();
            if moved.is_empty()
                || below(model, &to).next().is_some()
                || blocked(model, &to)
                || to.starts_with(&format!("{from}/"))
            {
                return None;
            }
            for old in moved {
                let item = next.remove(&old)?;
                next.insert(format!("{to}{}", &old[from.len()..]), item);
            }
        }
        TreeChange::Chmod { path, mode } => next.get_mut(&path.to_string()).filter(|(old, _)| old.is_file())?.0 = *mode,
        TreeChange::Put { .. } => unreachable!("not made here"),
    }
    Some(next)
}

fn any_path() -> impl Strategy<Value = String> {
    // Names that sort differently as files and as directories: "a", "a.b", "a-b", "a0".
    let name = prop::sample::select(vec!["a", "a.b", "a-b", "a0", "b"]);
    prop::collection::vec(name, 1..4).prop_map(|names| names.join("/"))
}

fn any_change() -> impl Strategy<Value = TreeChange> {
    let mode = prop::sample::select(vec![None, Some(Mode::File), Some(Mode::Exec), Some(Mode::Symlink)]);
    prop_oneof![
        4 => (any_path(), mode, 0..20u8).prop_map(|(at, mode, byte)| TreeChange::Put {
            path: path(&at),
            mode,
            content: repos::Content::Bytes(vec![b'a' + byte].into()),
        }),
        2 => any_path().prop_map(|at| delete(&at)),
        2 => (any_path(), any_path()).prop_map(|(from, to)| rename(&from, &to)),
        1 => any_path().prop_map(|at| TreeChange::Chmod { path: path(&at), mode: Mode::Exec }),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "release tier"]
    fn edits_match_a_map_of_paths(rounds in prop::collection::vec(prop::collection::vec(any_change(), 1..6), 1..6)) {
        let repo = Repo::new();
        let mut draft = Draft::new(&repo.store).unwrap();
        let (mut tree, mut model) = (Oid::EMPTY_TREE, Model::new());
        for changes in rounds {
            let expected = changes.iter().try_fold(model.clone(), |model, change| apply_to_model(&model, change));
            match (draft.apply(tree, &changes), expected) {
                (Ok(new), Some(expected)) => {
                    prop_assert_eq!(files_of(&draft, new), expected.clone());
                    // The difference between the two trees is the difference between the two maps.
                    let changed: Vec<String> = draft.changes(Some(tree), new).unwrap().iter().map(|change| change.path.to_string()).collect();
                    let mut wanted: Vec<String> = expected.iter().filter(|(path, item)| model.get(*path) != Some(item)).map(|(path, _)| path.clone()).collect();
                    wanted.extend(model.keys().filter(|path| !expected.contains_key(*path)).cloned());
                    wanted.sort();
                    prop_assert_eq!(changed, wanted);
                    (tree, model) = (new, expected);
                }
                (Err(ApplyError::Change { .. }), None) => {}
                (got, expected) => prop_assert!(false, "{changes:?} on {model:?}: {got:?}, expected {expected:?}"),
            }
        }
        // The same files put into an empty tree yield the same tree, in this crate and in git.
        let all: Vec<TreeChange> = model.iter().map(|(at, (mode, data))| put_mode(at, *mode, data.clone())).collect();
        prop_assert_eq!(draft.apply(Oid::EMPTY_TREE, &all).unwrap(), tree);
        draft.commit(&new_commit(tree, &[], 1)).unwrap();
        if let Some(pack) = draft.into_pack().unwrap() {
            repo.store.install_pack(&pack).unwrap();
        }
        if !model.is_empty() {
            let listing = git_with(repo.store.path(), &["ls-tree", "-r", "-z", &tree.to_string()], b"");
            git_with(repo.store.path(), &["update-index", "-z", "--index-info"], &listing);
            prop_assert_eq!(repo.git(&["write-tree"]).trim().to_owned(), tree.to_string());
        }
        repo.git(&["fsck", "--strict", "--no-dangling"]);
    }
}

fn apply_problem(tree: &[TreeChange], change: TreeChange) -> (String, ApplyProblem) {
    let repo = Repo::new();
    let mut draft = Draft::new(&repo.store).unwrap();
    let tree = draft.apply(Oid::EMPTY_TREE, tree).unwrap();
    match draft.apply(tree, &[change]) {
        Err(ApplyError::Change { path, problem }) => (path.to_string(), problem),
        other => panic!("{other:?}"),
    }
}

#[test]
fn apply_errors_name_the_path() {
    let tree = [put("f", "1"), put("d/e", "2")];
    assert_eq!(apply_problem(&tree, put("d", "x")), ("d".into(), ApplyProblem::IsADirectory));
    assert_eq!(apply_problem(&tree, put("f/g/h", "x")), ("f/g/h".into(), ApplyProblem::NotADirectory(path("f"))));
    assert_eq!(apply_problem(&tree, delete("d/x")), ("d/x".into(), ApplyProblem::NotFound));
    assert_eq!(apply_problem(&tree, delete("x/y")), ("x/y".into(), ApplyProblem::NotFound));
    assert_eq!(apply_problem(&tree, rename("f", "d/e")), ("d/e".into(), ApplyProblem::Exists));
    assert_eq!(apply_problem(&tree, rename("d", "d/x")), ("d".into(), ApplyProblem::IntoItself));
    assert_eq!(apply_problem(&tree, rename("x", "y")), ("x".into(), ApplyProblem::NotFound));
    assert_eq!(apply_problem(&tree, put_mode("g", Mode::Dir, "x")), ("g".into(), ApplyProblem::Mode(Mode::Dir)));
    let blob = TreeChange::Put { path: path("g"), mode: None, content: repos::Content::Blob(Oid::NULL) };
    assert_eq!(apply_problem(&tree, blob), ("g".into(), ApplyProblem::MissingBlob(Oid::NULL)));
}

#[test]
fn file_can_replace_deleted_directory() {
    let repo = Repo::new();
    let mut draft = Draft::new(&repo.store).unwrap();
    let tree = draft.apply(Oid::EMPTY_TREE, &[put("a/b/c", "1"), put("z", "2")]).unwrap();
    let tree = draft.apply(tree, &[delete("a/b/c"), put("a", "file")]).unwrap();
    assert_eq!(files_of(&draft, tree).keys().collect::<Vec<_>>(), ["a", "z"]);
}

#[test]
fn deleting_everything_yields_the_empty_tree() {
    let repo = Repo::new();
    let mut draft = Draft::new(&repo.store).unwrap();
    let tree = draft.apply(Oid::EMPTY_TREE, &[put("a/b", "1")]).unwrap();
    assert_eq!(draft.apply(tree, &[delete("a")]).unwrap(), Oid::EMPTY_TREE);
    assert_eq!(draft.list(Oid::EMPTY_TREE, None, true).unwrap(), []);
}

fn objects_in(pack: &[u8]) -> u32 {
    u32::from_be_bytes([pack[8], pack[9], pack[10], pack[11]])
}

#[test]
fn pack_has_exactly_the_draft_objects() {
    let repo = Repo::new();
    let first = repo.commit(&[], 1, &[put("a", "1"), put("d/b", "2")]);
    let mut draft = Draft::new(&repo.store).unwrap();
    // An unchanged file is not stored again, nor is its directory.
    let tree = draft.apply(draft.tree_of(first).unwrap(), &[put("c", "3"), put("d/b", "2")]).unwrap();
    let commit = draft.commit(&new_commit(tree, &[first], 2)).unwrap();
    let refused = draft.apply(tree, &[put("d", "refused")]);
    assert!(refused.is_err());
    let refused = draft.apply(tree, &[put("e", "refused")]).unwrap();
    draft.commit(&new_commit(refused, &[commit], 3)).unwrap();
    assert_eq!(objects_in(&draft.pack_of(&[commit]).unwrap().unwrap()), 3, "commit, tree, blob");
    assert!(draft.pack_of(&[first]).unwrap().is_none());
    assert_eq!(objects_in(&draft.into_pack().unwrap().unwrap()), 6);
    let mut nothing = Draft::new(&repo.store).unwrap();
    let same = nothing.apply(tree_of(&repo, first), &[put("a", "1")]).unwrap();
    assert_eq!(same, tree_of(&repo, first));
    assert!(nothing.into_pack().unwrap().is_none());
}

fn tree_of(repo: &Repo, commit: Oid) -> Oid {
    repo.store.reader().unwrap().tree_of(commit).unwrap()
}

/// Replicas with the same references may differ in unreachable objects, so a draft's pack must not rely on
/// them.
#[test]
fn pack_includes_unreachable_objects_of_the_store() {
    let (leader, replica) = (Repo::new(), Repo::new());
    let first = leader.commit(&[], 1, &[put("a", "1")]);
    assert_eq!(replica.commit(&[], 1, &[put("a", "1")]), first);
    // A deleted branch: the leader still has its objects, the replica never had them.
    leader.commit(&[first], 2, &[put("x/y", "forgotten")]);
    let mut draft = Draft::new(&leader.store).unwrap();
    let tree = draft.apply(tree_of(&leader, first), &[put("x/y", "forgotten")]).unwrap();
    let tip = draft.commit(&new_commit(tree, &[first], 3)).unwrap();
    replica.store.install_pack(&draft.into_pack().unwrap().unwrap()).unwrap();
    assert_eq!(replica.store.verify(&[tip]).unwrap(), []);
}

#[test]
fn commits_chain_within_a_draft() {
    let repo = Repo::new();
    let mut draft = Draft::new(&repo.store).unwrap();
    let mut tip = None;
    for n in 0..10 {
        let base = tip.map_or(Oid::EMPTY_TREE, |tip| draft.tree_of(tip).unwrap());
        let tree = draft.apply(base, &[put(&format!("dir/{n}"), vec![b'0' + n])]).unwrap();
        tip = Some(draft.commit(&new_commit(tree, tip.as_slice(), i64::from(n))).unwrap());
    }
    let pack = draft.into_pack().unwrap().unwrap();
    repo.store.install_pack(&pack).unwrap();
    assert_eq!(repo.store.verify(tip.as_slice()).unwrap(), []);
    assert_eq!(repo.store.reader().unwrap().log(tip.unwrap(), &repos::LogOptions::default()).unwrap().len(), 10);
}

/// 100 directories of 100 files each.
pub fn large_tree(store: &Store) -> Oid {
    let changes: Vec<TreeChange> =
        (0..10_000).map(|n| put(&format!("d{:02}/f{:02}", n / 100, n % 100), format!("file {n}\n"))).collect();
    let mut draft = Draft::new(store).unwrap();
    let tree = draft.apply(Oid::EMPTY_TREE, &changes).unwrap();
    store.install_pack(&draft.into_pack().unwrap().unwrap()).unwrap();
    tree
}

/// Prints timings. The bound is loose because machines and builds differ; a release build needs about a
/// tenth.
#[test]
fn small_commit_to_large_tree_is_cheap() {
    let repo = Repo::new();
    let tree = large_tree(&repo.store);
    let mut best = u128::MAX;
    for n in 0..20 {
        let started = Instant::now();
        let mut draft = Draft::new(&repo.store).unwrap();
        let new = draft.apply(tree, &[put("d42/f42", format!("changed {n}\n"))]).unwrap();
        draft.commit(&new_commit(new, &[], n)).unwrap();
        let pack = draft.into_pack().unwrap().unwrap();
        let drafted = started.elapsed().as_micros();
        repo.store.install_pack(&pack).unwrap();
        let installed = started.elapsed().as_micros();
        let changes = repo.store.reader().unwrap().changes(Some(tree), new).unwrap().len();
        let compared = started.elapsed().as_micros();
        assert_eq!(changes, 1);
        if n > 16 {
            println!(
                "draft {drafted} µs, install {} µs, changes {} µs, pack {} bytes",
                installed - drafted,
                compared - installed,
                pack.len()
            );
        }
        best = best.min(drafted);
    }
    assert!(best < 5_000, "{best} µs");
}
