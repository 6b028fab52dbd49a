//! Packs that are buffered in the memtable until they are flushed together.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use repos::{Content, Draft, Error, Oid, PackError, Reader, Store, TreeChange};

use crate::core::support::{Repo, git, new_commit, path, put, sha1};

/// A commit on top of `parent` that adds one file, and its pack.
fn next_commit(store: &Store, parent: Option<Oid>, number: usize) -> (Oid, Bytes) {
    let mut draft = Draft::new(store).unwrap();
    let tree = parent.map_or(Oid::EMPTY_TREE, |parent| draft.tree_of(parent).unwrap());
    let tree = draft.apply(tree, &[put(&format!("d/{number}"), format!("content {number}\n"))]).unwrap();
    let parents: Vec<Oid> = parent.into_iter().collect();
    let commit = draft.commit(&new_commit(tree, &parents, number as i64)).unwrap();
    (commit, draft.into_pack().unwrap().unwrap().into())
}

fn content(reader: &Reader, commit: Oid, number: usize) -> Option<Vec<u8>> {
    reader.read(commit, &path(&format!("d/{number}")), 1000).ok().flatten().map(|file| file.data)
}

#[test]
fn memtable_is_visible_and_flushed_as_one_pack() {
    let repo = Repo::new();
    let reader = repo.store.reader().unwrap();
    let mut head = None;
    for number in 0..20 {
        let (commit, pack) = next_commit(&repo.store, head, number);
        repo.store.install_buffered(&pack).unwrap();
        repo.store.install_buffered(&pack).unwrap();
        head = Some(commit);
        assert_eq!(content(&reader, commit, number).unwrap(), format!("content {number}\n").into_bytes());
    }
    let head = head.unwrap();
    let prefix = &head.to_string()[..12];
    assert_eq!(reader.commit_by_prefix(prefix).unwrap(), Some(head));
    assert_eq!(repo.store.packs().unwrap(), [], "nothing is written before a flush");
    assert!(!Store::open(repo.store.path()).unwrap().reader().unwrap().contains(head));

    repo.store.sync().unwrap();
    let packs = repo.store.packs().unwrap();
    assert_eq!(packs.len(), 1);
    git(repo.dir.path(), &["index-pack", "--verify", packs[0].path.to_str().unwrap()]);
    for store in [&repo.store, &Store::open(repo.store.path()).unwrap()] {
        assert_eq!(store.verify(&[head]).unwrap(), []);
        assert_eq!(store.reader().unwrap().commit_by_prefix(prefix).unwrap(), Some(head));
    }
    assert_eq!(content(&reader, head, 7).unwrap(), b"content 7\n");
    repo.store.sync().unwrap();
    assert_eq!(repo.store.packs().unwrap().len(), 1, "nothing is left to write");
}

/// Readers find every object while it moves from the memtable to a pack on disk.
#[test]
fn concurrent_readers_miss_nothing_during_flush() {
    let repo = Repo::new();
    let mut all = Vec::new();
    for number in 0..200 {
        all.push(next_commit(&repo.store, None, number));
    }
    let (done, store) = (AtomicBool::new(false), &repo.store);
    for (_, pack) in &all[..20] {
        store.install_buffered(pack).unwrap();
    }
    std::thread::scope(|scope| {
        let reading = scope.spawn(|| {
            let old = store.reader().unwrap();
            let mut rounds = 0;
            while !done.load(Ordering::Acquire) || rounds == 0 {
                for (number, (commit, _)) in all.iter().enumerate().take(20) {
                    for reader in [&old, &store.reader().unwrap()] {
                        assert!(content(reader, *commit, number).is_some(), "file {number} is missing");
                        assert!(reader.header(*commit).unwrap().is_some() && reader.contains(*commit));
                    }
                }
                rounds += 1;
            }
        });
        // The objects that the reader thread looks up are flushed, and installed again.
        for (_, pack) in all.iter().chain(&all[..20]) {
            store.install_buffered(pack).unwrap();
            store.flush_memtable().unwrap();
        }
        done.store(true, Ordering::Release);
        reading.join().unwrap();
    });
}

#[test]
fn large_packs_bypass_the_memtable() {
    let repo = Repo::new();
    // Too large for the memtable.
    let mut draft = Draft::new(&repo.store).unwrap();
    let noise: Vec<u8> =
        (0..600_000u32).flat_map(|n| n.wrapping_mul(2_654_435_761).to_be_bytes()).take(600_000).collect();
    let large = TreeChange::Put { path: path("large"), mode: None, content: Content::Bytes(noise.into()) };
    let tree = draft.apply(Oid::EMPTY_TREE, &[large]).unwrap();
    let commit = draft.commit(&new_commit(tree, &[], 1)).unwrap();
    repo.store.install_buffered(&draft.into_pack().unwrap().unwrap().into()).unwrap();
    assert_eq!(repo.store.packs().unwrap().len(), 1);
    assert_eq!(repo.store.verify(&[commit]).unwrap(), []);
    // Small as a pack, but too large once it is decoded.
    let mut draft = Draft::new(&repo.store).unwrap();
    draft.write_blob(&vec![b'x'; 3 << 20]).unwrap();
    repo.store.install_buffered(&draft.into_pack().unwrap().unwrap().into()).unwrap();
    assert_eq!(repo.store.packs().unwrap().len(), 2);

    // An invalid pack yields the same error from both ways to install.
    let (_, intact) = next_commit(&repo.store, None, 1);
    for at in 0..intact.len() {
        let mut damaged = intact.to_vec();
        damaged[at] ^= 1;
        let message = |result: Result<_, Error>| match result {
            Err(Error::Pack(error)) if !matches!(error, PackError::Io { .. }) => error.to_string(),
            other => panic!("byte {at}: {other:?}"),
        };
        let buffered = message(repo.store.install_buffered(&damaged.clone().into()));
        assert_eq!(buffered, message(repo.store.install_pack(&damaged)));
    }
    repo.store.sync().unwrap();
    assert_eq!(repo.store.packs().unwrap().len(), 2, "nothing is buffered");
}

/// A list of addresses in which one line differs in each version, and its commit.
fn next_version(store: &Store, parent: Option<Oid>, version: usize) -> (Oid, Vec<u8>, Bytes) {
    let line = |number: usize| match number == version * 97 % 20_000 {
        true => format!("changed in {version}\n"),
        false => format!("{}.{}\n", sha1(&number.to_be_bytes())[0], number * 7919),
    };
    let text: Vec<u8> = (0..20_000).map(line).collect::<String>().into_bytes();
    let mut draft = Draft::new(store).unwrap();
    let tree = parent.map_or(Oid::EMPTY_TREE, |parent| draft.tree_of(parent).unwrap());
    let tree = draft.apply(tree, &[put("lists/all", text.clone()), put("version", version.to_string())]).unwrap();
    let parents: Vec<Oid> = parent.into_iter().collect();
    let commit = draft.commit(&new_commit(tree, &parents, version as i64)).unwrap();
    (commit, text, draft.delta_pack_of(&[commit]).unwrap().unwrap().into())
}

#[test]
fn versions_of_large_file_are_deltas() {
    let repo = Repo::new();
    let mut versions = Vec::new();
    for version in 0..60 {
        let parent = versions.last().map(|(commit, _)| *commit);
        let (commit, text, pack) = next_version(&repo.store, parent, version);
        assert!(version == 0 || pack.len() < 1000, "{} bytes for a changed line", pack.len());
        repo.store.install_buffered(&pack).unwrap();
        versions.push((commit, text));
        if version % 25 == 24 {
            repo.store.flush_memtable().unwrap();
        }
    }
    let is_read = |store: &Store| {
        let reader = store.reader().unwrap();
        for (commit, text) in &versions {
            let file = reader.read(*commit, &path("lists/all"), u64::MAX).unwrap().unwrap();
            assert!(file.data == *text, "{commit}");
        }
    };
    is_read(&repo.store);
    repo.store.sync().unwrap();
    is_read(&repo.store);
    is_read(&Store::open(repo.store.path()).unwrap());
    let packs = repo.store.packs().unwrap();
    for pack in &packs {
        // In the repository: git 2.39 crashes elsewhere if an object is not in the pack.
        git(repo.store.path(), &["index-pack", "--strict", "--verify", pack.path.to_str().unwrap()]);
    }
    // A few whole versions in each pack: reading the last one must not copy the file for all others.
    let bytes: u64 = packs.iter().map(|pack| pack.bytes).sum();
    assert!(bytes < 60 * versions[0].1.len() as u64 / 8, "{bytes}");

    // The same entries again, as after a restart, and on a replica that lacks the version before.
    let (_, _, pack) = next_version(&repo.store, Some(versions[59].0), 60);
    for _ in 0..2 {
        repo.store.install_buffered(&pack).unwrap();
    }
    let missing = Repo::new().store.install_buffered(&pack);
    assert!(matches!(missing, Err(Error::Pack(PackError::MissingBase { .. }))), "{missing:?}");
}
