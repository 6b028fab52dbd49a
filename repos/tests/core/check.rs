//! Trees that could harm a checkout are refused.

use std::collections::HashSet;

use repos::{CheckError, Content, Draft, Mode, Oid, PackLimits, Reader, TreeChange, TreeRules};

use crate::core::support::{Repo, git_with, new_commit, path, put, put_mode, raw_pack, sha1};

/// Writes a tree with `git hash-object --literally`, which accepts malformed ones.
fn tree(repo: &Repo, entries: &[(&str, &[u8], Oid)]) -> Oid {
    let mut data = Vec::new();
    for (mode, name, id) in entries {
        data.extend_from_slice(mode.as_bytes());
        data.push(b' ');
        data.extend_from_slice(name);
        data.push(0);
        data.extend_from_slice(id.as_bytes());
    }
    hash_object(repo, "tree", &data)
}

fn hash_object(repo: &Repo, kind: &str, data: &[u8]) -> Oid {
    let out = git_with(repo.store.path(), &["hash-object", "-w", "--stdin", "--literally", "-t", kind], data);
    String::from_utf8(out).unwrap().trim().parse().unwrap()
}

/// Writes a commit with git, which does not read the tree.
fn commit_of(repo: &Repo, tree: Oid) -> Oid {
    let commit = format!("tree {tree}\nauthor A <a@b> 1 +0000\ncommitter A <a@b> 1 +0000\n\nm\n");
    hash_object(repo, "commit", commit.as_bytes())
}

fn check(reader: &Reader, repo: &Repo, tree: Oid, rules: &TreeRules) -> Vec<(String, String)> {
    match reader.check_new(&[], &[commit_of(repo, tree)], rules) {
        Ok(()) => Vec::new(),
        Err(CheckError::Refused(violations)) => {
            violations.into_iter().map(|violation| (violation.path, violation.reason)).collect()
        }
        Err(err) => panic!("{err}"),
    }
}

fn refused(entries: &[(&str, &[u8], Oid)]) -> bool {
    let repo = Repo::new();
    let reader = repo.store.reader().unwrap();
    hash_object(&repo, "blob", b"content");
    let tree = tree(&repo, entries);
    !check(&reader, &repo, tree, &TreeRules::default()).is_empty()
}

fn content() -> Oid {
    "6b584e8ece562ebffc15d38808cd6b98fc3d97ea".parse().unwrap()
}

#[test]
fn unsafe_names_are_refused() {
    assert!(!refused(&[("100644", b"ordinary", content())]));
    for name in [
        &b".git"[..],
        b".GIT",
        b".Git",
        b"..",
        b".",
        b"",
        b"a/b",
        b".git ",
        b".git.",
        b".git. .",
        b"git~1",
        b"GIT~1",
        b".git::$INDEX_ALLOCATION",
        ".g\u{200c}it".as_bytes(),
        "\u{feff}.git".as_bytes(),
    ] {
        assert!(refused(&[("100644", name, content())]), "{}", name.escape_ascii());
        assert!(refused(&[("40000", name, Oid::EMPTY_TREE)]), "{}", name.escape_ascii());
    }
    assert!(refused(&[("100644", &[b'x'; 256], content())]));
}

#[test]
fn malformed_trees_are_refused() {
    let id = content();
    assert!(refused(&[("100644", b"b", id), ("100644", b"a", id)]), "unsorted");
    assert!(refused(&[("100644", b"a", id), ("100644", b"a", id)]), "twice");
    assert!(
        refused(&[("100644", b"a", id), ("100644", b"a.b", id), ("40000", b"a", Oid::EMPTY_TREE)]),
        "as a file and as a directory"
    );
    assert!(
        !refused(&[("100644", b"a.b", id), ("40000", b"a", Oid::EMPTY_TREE), ("100644", b"a0", id)]),
        "git's order"
    );
    assert!(refused(&[("160000", b"sub", id)]), "submodule");
    assert!(!refused(&[("0100644", b"a", id)]), "the leading zero of early programs");
    assert!(refused(&[("777", b"a", id)]), "no such mode");
    assert!(!refused(&[("100664", b"a", id)]), "what old versions of git wrote");
}

#[test]
fn links_out_of_the_tree_are_refused() {
    let repo = Repo::new();
    let violations = |at: &str, target: &str| {
        let mut draft = Draft::new(&repo.store).unwrap();
        let tree = draft.apply(Oid::EMPTY_TREE, &[put_mode(at, Mode::Symlink, target)]).unwrap();
        match draft.check_tree(None, tree, &TreeRules::default()) {
            Ok(()) => 0,
            Err(CheckError::Refused(violations)) => violations.len(),
            Err(err) => panic!("{err}"),
        }
    };
    for (at, target) in [
        ("l", "a/b"),
        ("d/l", "../a"),
        ("d/e/l", "../../x/y"),
        ("l", "./a"),
        ("l", "a//b"),
        ("l", "missing"),
        ("d/x.service", "/dev/null"),
    ] {
        assert_eq!(violations(at, target), 0, "{at} -> {target}");
    }
    for (at, target) in [
        ("l", "/etc/passwd"),
        ("l", "/dev/zero"),
        ("l", "/dev/null/x"),
        (".gitignore", "/dev/null"),
        ("l", ".."),
        ("l", "../x"),
        ("d/l", "../../x"),
        ("l", "a/../../x"),
        ("d/l", "x/../.."),
        ("l", ""),
        ("l", ".git/hooks"),
        ("d/l", "../.GIT"),
        (".gitmodules", "a"),
        (".gitattributes", "a"),
        ("d/.gitignore", "a"),
    ] {
        assert_eq!(violations(at, target), 1, "{at} -> {target}");
    }
    assert_eq!(violations("l", &"x/".repeat(3000)), 1);
}

#[test]
fn reserved_names_apply_only_at_root() {
    let repo = Repo::new();
    let rules = TreeRules { reserved_root_names: vec!["global".into()], ..TreeRules::default() };
    let mut draft = Draft::new(&repo.store).unwrap();
    let below = draft.apply(Oid::EMPTY_TREE, &[put("d/global/x", "1")]).unwrap();
    draft.check_tree(None, below, &rules).unwrap();
    let root = draft.apply(below, &[put("global/x", "1")]).unwrap();
    let err = draft.check_tree(Some(below), root, &rules).unwrap_err();
    assert!(err.to_string().starts_with("global: "), "{err}");
}

/// What ordinary repositories have had at some time does not keep them out. What harms git clients does.
#[test]
fn history_may_have_what_nodes_cannot() {
    let repo = Repo::new();
    hash_object(&repo, "blob", b"content");
    let link = hash_object(&repo, "blob", b"/etc/passwd");
    let reader = repo.store.reader().unwrap();
    let strict = TreeRules { reserved_root_names: vec!["global".into()], ..TreeRules::default() };
    let cases: [(&str, &[u8], Oid, bool); 7] = [
        ("160000", b"module", content(), true),
        ("120000", b"absolute", link, true),
        ("120000", b".gitignore", link, true),
        ("100644", b"global", content(), true),
        ("100644", b".git", content(), false),
        ("40000", b"..", Oid::EMPTY_TREE, false),
        ("120000", b".gitmodules", link, false),
    ];
    for (mode, name, id, is_accepted) in cases {
        let tree = tree(&repo, &[(mode, name, id)]);
        let shown = name.escape_ascii();
        assert_eq!(check(&reader, &repo, tree, &TreeRules::history()).is_empty(), is_accepted, "{shown}");
        assert!(!check(&reader, &repo, tree, &strict).is_empty(), "{shown}");
    }
}

#[test]
fn entries_of_parents_are_not_checked_again() {
    let repo = Repo::new();
    hash_object(&repo, "blob", b"content");
    let bad = tree(&repo, &[("100644", b".git", content())]);
    let mut draft = Draft::new(&repo.store).unwrap();
    let old = draft.commit(&new_commit(bad, &[], 1)).unwrap();
    let tree = tree(&repo, &[("100644", b".git", content()), ("100644", b"new", content())]);
    let new = draft.commit(&new_commit(tree, &[old], 2)).unwrap();
    draft.check_new(&[old], &[new], &TreeRules::default()).unwrap();
    assert!(draft.check_new(&[], &[new], &TreeRules::default()).is_err());
    // Commits in the middle of a push are checked, too, even if its last commit has removed the bad entry.
    let fixed = draft.apply(Oid::EMPTY_TREE, &[put("fine", "1")]).unwrap();
    let first = draft.commit(&new_commit(fixed, &[], 1)).unwrap();
    let middle = draft.commit(&new_commit(bad, &[first], 2)).unwrap();
    let last = draft.commit(&new_commit(fixed, &[middle], 3)).unwrap();
    assert!(draft.check_new(&[first], &[last], &TreeRules::default()).is_err());
}

#[test]
fn malformed_commits_and_tags_are_refused() {
    let repo = Repo::new();
    let tree = hash_object(&repo, "tree", b"");
    let good = commit_of(&repo, tree);
    let reader = repo.store.reader().unwrap();
    let problem = |kind: &str, data: String| {
        let tip = hash_object(&repo, kind, data.as_bytes());
        reader.check_new(&[], &[tip], &TreeRules::history()).err().map(|error| error.to_string()).unwrap_or_default()
    };
    let who = "A <a@b> 1 +0000";
    let commit = |author: &str| format!("tree {tree}\nauthor {author}\ncommitter {who}\n\nm\n");
    assert_eq!(problem("commit", commit(who)), "");
    assert!(problem("commit", commit("A")).contains("without an address"));
    let tag = |kind: &str| format!("object {good}\ntype {kind}\ntag v1\ntagger {who}\n\nm\n");
    assert_eq!(problem("tag", tag("commit")), "");
    assert!(problem("tag", tag("tree")).contains("its type differs"));
    assert!(problem("tag", format!("object {good}\ntype commit\n\n")).contains("no name"));
}

#[test]
fn harmful_gitmodules_are_refused() {
    let repo = Repo::new();
    let mut draft = Draft::new(&repo.store).unwrap();
    for (url, is_refused) in [("../lib.git", false), ("-u./payload", true)] {
        let content = format!("[submodule \"a\"]\n\turl = {url}\n");
        let tree = draft.apply(Oid::EMPTY_TREE, &[put("sub/.gitmodules", content)]).unwrap();
        let checked = draft.check_tree(None, tree, &TreeRules::default());
        assert_eq!(checked.is_err(), is_refused, "{url}");
        assert!(checked.err().is_none_or(|error| error.to_string().contains("sub/.gitmodules: line 2")));
    }
}

/// A push may use what references reach, wherever it is in their history, and nothing else that the store has.
#[test]
fn push_cannot_use_unreachable_objects() {
    let repo = Repo::new();
    let first = repo.commit(&[], 1, &[put("a", "old\n"), put("d/b", "b\n")]);
    let main = repo.commit(&[first], 2, &[put("a", "new\n")]);
    let deleted = repo.commit(&[main], 3, &[put("secret", "secret\n")]);
    let reader = repo.store.reader().unwrap();
    let blob = |commit: Oid, at: &str| reader.read(commit, &path(at), 100).unwrap().unwrap().id;
    // The pack has the new trees and commits, but no content.
    let push_of = |parent: Oid, id: Oid, known: Option<&HashSet<Oid>>| {
        let mut draft = Draft::new(&repo.store).unwrap();
        let change = TreeChange::Put { path: path("moved"), mode: None, content: Content::Blob(id) };
        let tree = draft.apply(draft.tree_of(parent).unwrap(), &[change]).unwrap();
        let commit = draft.commit(&new_commit(tree, &[parent], 4)).unwrap();
        let mut quarantine = repo.store.quarantine().unwrap();
        let pack = draft.into_pack().unwrap().unwrap();
        quarantine.receive(&mut pack.as_slice(), &PackLimits::default()).unwrap();
        quarantine.reader().unwrap().check_push(&[main], &[commit], &TreeRules::history(), known)
    };
    let push = |parent: Oid, id: Oid| push_of(parent, id, None);
    let missing = |result: Result<(), CheckError>| match result {
        Err(CheckError::Failed(repos::Error::Missing { id })) => Some(id),
        other => other.map(|()| None).unwrap(),
    };
    assert_eq!(missing(push(main, blob(first, "a"))), None, "an older version");
    assert_eq!(missing(push(main, blob(main, "d/b"))), None, "a copy");
    let secret = blob(deleted, "secret");
    assert_eq!(missing(push(main, secret)), Some(secret));
    assert_eq!(missing(push(deleted, blob(main, "a"))), Some(deleted));
    // A client that may read only `a`; the other file stays where it is.
    let (readable, hidden) = (blob(main, "a"), blob(main, "d/b"));
    let known = HashSet::from([readable]);
    assert_eq!(missing(push_of(main, readable, Some(&known))), None);
    assert_eq!(missing(push_of(main, hidden, Some(&known))), Some(hidden));
    let rules = TreeRules::history();
    assert_eq!(missing(reader.check_push(&[main], &[first], &rules, None)), None);
    assert_eq!(missing(reader.check_push(&[main], &[deleted], &rules, None)), Some(deleted));
}

#[test]
fn tree_bomb_is_refused_quickly() {
    let repo = Repo::new();
    hash_object(&repo, "blob", b"content");
    let mut level = tree(&repo, &[("100644", b"f", content())]);
    for _ in 0..10 {
        let names: Vec<String> = (0..10).map(|n| format!("d{n}")).collect();
        let entries: Vec<(&str, &[u8], Oid)> = names.iter().map(|name| ("40000", name.as_bytes(), level)).collect();
        level = tree(&repo, &entries);
    }
    let violations = check(&repo.store.reader().unwrap(), &repo, level, &TreeRules::default());
    assert!(violations.iter().any(|(_, reason)| reason.contains("unfolds")), "{violations:?}");
}

#[test]
fn deep_tree_is_refused_without_stack_overflow() {
    let repo = Repo::new();
    let mut draft = Draft::new(&repo.store).unwrap();
    // Deeper than any valid path, so it cannot be built from tree changes: it comes as a pack.
    let mut data = Vec::new();
    let blob = draft.write_blob(b"x").unwrap();
    let mut id = draft
        .apply(
            Oid::EMPTY_TREE,
            &[repos::TreeChange::Put {
                path: crate::core::support::path("a"),
                mode: None,
                content: repos::Content::Blob(blob),
            }],
        )
        .unwrap();
    let mut packed = vec![];
    for _ in 0..5_000 {
        data.clear();
        data.extend_from_slice(b"40000 a\0");
        data.extend_from_slice(id.as_bytes());
        packed.push(data.clone());
        id = sha1_tree(&data);
    }
    repo.store.install_pack(&draft.into_pack().unwrap().unwrap()).unwrap();
    let pack = pack_of_trees(&packed);
    let mut quarantine = repo.store.quarantine().unwrap();
    quarantine.receive(&mut pack.as_slice(), &PackLimits::default()).unwrap();
    let commit = commit_of(&repo, id);
    let err = quarantine.check_new(&[], &[commit], &TreeRules::default()).unwrap_err();
    assert!(err.to_string().contains("directories deep"), "{}", &err.to_string()[..200.min(err.to_string().len())]);
}

fn sha1_tree(data: &[u8]) -> Oid {
    let mut bytes = format!("tree {}\0", data.len()).into_bytes();
    bytes.extend_from_slice(data);
    Oid::from_slice(&sha1(&bytes)).unwrap()
}

fn pack_of_trees(trees: &[Vec<u8>]) -> Vec<u8> {
    let entries: Vec<(u8, Vec<u8>, Vec<u8>)> = trees.iter().map(|tree| (2, Vec::new(), tree.clone())).collect();
    raw_pack(&entries)
}
