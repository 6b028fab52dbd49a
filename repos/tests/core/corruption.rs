//! Corruption on disk is detected, never yields wrong content, and never ends the process.

use std::assert_matches;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use repos::{Error, ObjectKind, Oid, RepackOptions, Store};

use crate::core::support::{Repo, put};

/// Id, kind and content of each object.
type Objects = Vec<(Oid, ObjectKind, Vec<u8>)>;

/// Three commits repacked into one pack, which then has deltas; their tip; and all objects of the pack.
fn repacked() -> (Repo, Oid, Objects) {
    let repo = Repo::new();
    let mut tip = Oid::NULL;
    let text = |n: i64| (0..60).map(|line| format!("line {} of {n}\n", line * (n % 2 + 1))).collect::<String>();
    for number in 1..=3 {
        let parents: Vec<Oid> = Some(tip).filter(|tip| !tip.is_null()).into_iter().collect();
        tip = repo.commit(&parents, number, &[put("a/file", text(number)), put("b", format!("{number}"))]);
        repo.store.sync().unwrap();
    }
    let options = RepackOptions { min_packs: 2, factor: 2 };
    repo.store.repack(&options, &[tip]).unwrap();
    assert_eq!(repo.store.packs().unwrap().len(), 1);
    let list = repo.git(&["cat-file", "--batch-all-objects", "--batch-check=%(objectname)"]);
    let reader = repo.store.reader().unwrap();
    let objects = list.lines().map(|line| {
        let id: Oid = line.parse().unwrap();
        let object = reader.object(id, u64::MAX).unwrap();
        (id, object.kind, object.data)
    });
    let objects = objects.collect();
    (repo, tip, objects)
}

fn files(repo: &Repo) -> (PathBuf, PathBuf) {
    let pack = repo.store.packs().unwrap().remove(0).path;
    (pack.clone(), pack.with_extension("idx"))
}

fn write(path: &Path, bytes: &[u8]) {
    fs::set_permissions(path, fs::Permissions::from_mode(0o644)).unwrap();
    fs::write(path, bytes).unwrap();
}

/// Asserts that each object reads as it was written, or fails.
fn assert_no_wrong_content(store: &Store, objects: &Objects, what: &str) {
    let reader = store.reader().unwrap();
    for (id, kind, data) in objects.iter() {
        if let Ok(found) = reader.object(*id, u64::MAX) {
            assert_eq!((found.kind, &found.data), (*kind, data), "{what}: object {id}");
        }
    }
}

#[test]
fn flipped_bits_are_detected() {
    let (repo, tip, objects) = repacked();
    let (pack, index) = files(&repo);
    for path in [&pack, &index] {
        let intact = fs::read(path).unwrap();
        // An odd step covers every bit position, though not in every byte.
        let step = if path == &index { 11 } else { 3 };
        for at in (0..intact.len()).step_by(step) {
            let what = format!("{} byte {at}", path.display());
            let mut bytes = intact.clone();
            bytes[at] ^= 1 << (at % 8);
            write(path, &bytes);
            let store = Store::open(repo.store.path()).unwrap();
            assert_eq!(store.check_packs(&mut |_| true).unwrap().len(), 1, "{what}");
            assert_no_wrong_content(&store, &objects, &what);
            assert!(store.verify(&[tip]).is_ok());
        }
        write(path, &intact);
    }
    assert_eq!(Store::open(repo.store.path()).unwrap().check_packs(&mut |_| true).unwrap(), []);
}

#[test]
fn index_without_an_offset_fails_the_repack() {
    let (repo, tip, objects) = repacked();
    let (_, index) = files(&repo);
    let tip = repo.commit(&[tip], 4, &[put("c", "4")]);
    repo.store.sync().unwrap();
    // The offsets stand before two checksums. A high bit refers to a table of large offsets, which this index lacks.
    let mut bytes = fs::read(&index).unwrap();
    let first_offset = bytes.len() - 2 * 20 - 4 * objects.len();
    bytes[first_offset] |= 0x80;
    write(&index, &bytes);

    let store = Store::open(repo.store.path()).unwrap();
    let error = store.repack(&RepackOptions { min_packs: 2, factor: 1000 }, &[tip]).unwrap_err();
    assert!(error.to_string().contains("the index lacks its offset"), "{error}");
    assert_eq!(store.packs().unwrap().len(), 2);
}

#[test]
fn truncated_index_is_replaced_in_open_store() {
    let (repo, tip, _) = repacked();
    let (pack, index) = files(&repo);
    let intact = fs::read(pack).unwrap();
    write(&index, &fs::read(&index).unwrap()[..500]);

    let store = Store::open(repo.store.path()).unwrap();
    let reader = store.reader().unwrap();
    assert_matches!(reader.object(tip, u64::MAX), Err(Error::Missing { .. }));
    assert_eq!(reader.header(tip).unwrap(), None);
    assert!(store.damaged_reads() > 0);
    assert_matches!(reader.commit_by_prefix(&tip.to_string()[..8]), Err(Error::Odb { .. }));
    assert_eq!(reader.object(Oid::EMPTY_TREE, u64::MAX).unwrap().kind, ObjectKind::Tree);
    store.install_pack(&intact).unwrap();
    assert_eq!(store.verify(&[tip]).unwrap(), []);
    assert_eq!(store.reader().unwrap().header("ab".repeat(20).parse().unwrap()).unwrap(), None);
}

#[test]
fn truncated_packs_are_detected() {
    let (repo, tip, objects) = repacked();
    let (pack, index) = files(&repo);
    for path in [&pack, &index] {
        let intact = fs::read(path).unwrap();
        for length in (0..intact.len()).step_by(97) {
            let what = format!("{} cut at {length}", path.display());
            write(path, &intact[..length]);
            let store = Store::open(repo.store.path()).unwrap();
            assert_eq!(store.check_packs(&mut |_| true).unwrap().len(), 1, "{what}");
            assert_no_wrong_content(&store, &objects, &what);
            // A cut within the trailing checksum loses no object, so `verify` need not notice it.
            let loses_objects = path == &pack && length + 20 < intact.len();
            assert!(!loses_objects || !store.verify(&[tip]).unwrap().is_empty(), "{what}");
        }
        write(path, &intact);
    }
}

/// A store that has mapped a torn pack uses the intact one that replaces it, and the remaining packs once the
/// damaged one is in quarantine.
#[test]
fn damaged_pack_is_replaced_in_open_store() {
    let (repo, tip, objects) = repacked();
    let (pack, index) = files(&repo);
    let (intact, intact_index) = (fs::read(&pack).unwrap(), fs::read(&index).unwrap());
    let mut bad = intact.clone();
    bad[intact.len() / 2..].fill(0);
    write(&pack, &bad);
    let mut bad_index = intact_index.clone();
    bad_index[1100] ^= 0x10;
    write(&index, &bad_index);

    let store = Store::open(repo.store.path()).unwrap();
    assert!(!store.verify(&[tip]).unwrap().is_empty());
    assert!(store.damaged_reads() > 0);
    store.install_pack(&intact).unwrap();
    assert_eq!(store.verify(&[tip]).unwrap(), []);

    write(&pack, &bad);
    let found = store.check_packs(&mut |_| true).unwrap();
    let quarantine = repo.dir.path().join("quarantine");
    store.quarantine_packs(&found, &quarantine).unwrap();
    assert_eq!(fs::read_dir(&quarantine).unwrap().count(), 2);
    assert!(!store.reader().unwrap().contains(tip));
    store.install_pack(&intact).unwrap();
    store.sync().unwrap();
    assert_no_wrong_content(&store, &objects, "after quarantine");
    assert_eq!(store.verify(&[tip]).unwrap(), []);
    assert_eq!(repo.git(&["fsck", "--strict", "--no-dangling"]).trim(), "");
}

/// It is tried again and again, so what it leaves would fill the disk.
#[test]
fn failed_repack_leaves_no_files() {
    let (repo, tip, _) = repacked();
    let (pack, _) = files(&repo);
    repo.commit(&[tip], 4, &[put("b", "4")]);
    let mut bytes = fs::read(&pack).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    write(&pack, &bytes);
    let store = Store::open(repo.store.path()).unwrap();
    assert!(store.repack(&RepackOptions { min_packs: 2, factor: 1000 }, &[]).is_err());
    assert_eq!(store.packs().unwrap().len(), 2);
    let staging = fs::read_dir(store.path().join("quarantine")).unwrap().map(|entry| entry.unwrap().path());
    let left = staging.filter(|path| path.is_dir()).flat_map(|path| fs::read_dir(path).unwrap());
    let left: Vec<PathBuf> = left.map(|entry| entry.unwrap().path()).collect();
    assert!(left.is_empty(), "{left:?}");
}

#[test]
fn checks_can_be_cancelled() {
    let (repo, tip, _) = repacked();
    let mut objects = 0;
    let found = repo.store.verify_with_progress(&[tip], &mut |verified| {
        objects = verified.objects;
        verified.objects < 2
    });
    assert_eq!((found.unwrap(), objects), (Vec::new(), 2));
    assert_eq!(repo.store.check_packs(&mut |_| false).unwrap(), []);
}
