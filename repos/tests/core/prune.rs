//! Objects that nothing reaches are removed, and nothing else.

use repos::protocol::client::{FetchRequest, fetch_request};
use repos::protocol::upload_pack::{UploadLimits, serve};
use repos::protocol::{AdvertisedRefs, Version};
use repos::{Oid, RefMap, RefName, RepackOptions, Store};

use crate::core::support::{Repo, git, put};

fn text(number: i64) -> String {
    (0..300).map(|line| if line == number { "changed\n".into() } else { format!("line {line}\n") }).collect()
}

/// Two lines of history with versions of one file, in one pack, where they are deltas on each other.
fn two_branches() -> (Repo, Oid, Oid) {
    let repo = Repo::new();
    let base = repo.commit(&[], 1, &[put("dir/file", text(1)), put("same", "1\n")]);
    let (mut main, mut topic) = (base, base);
    for number in 2..8 {
        topic = repo.commit(&[topic], number, &[put("dir/file", text(number * 2)), put("only/topic", text(number))]);
        main = repo.commit(&[main], number + 100, &[put("dir/file", text(number * 2 + 1))]);
    }
    let refs = RefMap::from([(RefName::main(), main), (RefName::branch("topic").unwrap(), topic)]);
    repo.store.project_refs(&refs, &RefName::main()).unwrap();
    // git finds other deltas than ours, also between the branches.
    git(repo.store.path(), &["repack", "-adfq", "--window=50"]);
    (repo, main, topic)
}

/// Fetches `main` as a client that still has the other branch.
fn fetch(store: &Store, main: Oid, topic: Oid) {
    let (refs, head) = (RefMap::from([(RefName::main(), main)]), RefName::main());
    let body = fetch_request(&FetchRequest { wants: &[main], haves: &[topic], ..FetchRequest::default() });
    let shown = AdvertisedRefs { refs: &refs, head: &head };
    serve(store, shown, Version::V2, &mut body.as_slice(), &mut std::io::sink(), &UploadLimits::default()).unwrap();
}

fn object_count(repo: &Repo) -> u32 {
    repo.store.packs().unwrap().iter().map(|pack| pack.objects).sum()
}

#[test]
fn objects_of_deleted_branch_are_pruned() {
    let (repo, main, topic) = two_branches();
    let store = Store::open(repo.store.path()).unwrap();
    let before = object_count(&repo);
    assert_eq!(store.prune(&store.find_unreachable(&[main, topic]).unwrap(), &[main, topic]).unwrap(), 0);
    let unreachable = store.find_unreachable(&[main]).unwrap();
    // The branch is there again when the time comes.
    assert_eq!(store.prune(&unreachable, &[main, topic]).unwrap(), 0);
    fetch(&store, main, topic);
    let removed = store.prune(&unreachable, &[main]).unwrap();
    fetch(&store, main, topic);
    assert!(removed >= 6 * 4 && object_count(&repo) == before - removed as u32, "{removed} of {before}");
    assert_eq!(store.verify(&[main]).unwrap(), []);
    assert!(!store.reader().unwrap().contains(topic));
    store.project_refs(&RefMap::from([(RefName::main(), main)]), &RefName::main()).unwrap();
    git(store.path(), &["fsck", "--full", "--strict"]);
    assert_eq!(git(store.path(), &["fsck", "--unreachable"]).trim(), "");
}

/// The log may bring a pack again that exists already. Its objects are needed then.
#[test]
fn packs_that_come_again_are_kept() {
    let (repo, main, topic) = two_branches();
    let store = Store::open(repo.store.path()).unwrap();
    let pack = std::fs::read(&store.packs().unwrap()[0].path).unwrap();
    let unreachable = store.find_unreachable(&[main]).unwrap();
    store.install_pack(&pack).unwrap();
    assert_eq!(store.prune(&unreachable, &[main]).unwrap(), 0);
    assert_eq!(store.verify(&[main, topic]).unwrap(), []);
    // New objects, and packs that were merged meanwhile, are left for the next time.
    let unreachable = store.find_unreachable(&[main]).unwrap();
    let later = repo.commit(&[main], 200, &[put("later", "x\n")]);
    store.repack(&RepackOptions { min_packs: 2, factor: 1000 }, &[later]).unwrap();
    store.prune(&unreachable, &[main]).unwrap();
    assert_eq!(store.verify(&[later]).unwrap(), []);
}

/// A commit that exists counts as complete, for clients and for other members.
#[test]
fn history_of_newer_garbage_is_kept() {
    let (repo, main, topic) = two_branches();
    let store = Store::open(repo.store.path()).unwrap();
    let unreachable = store.find_unreachable(&[main]).unwrap();
    let newer = repo.commit(&[topic], 200, &[put("later", "x\n")]);
    store.prune(&unreachable, &[main]).unwrap();
    assert_eq!(store.verify(&[newer]).unwrap(), []);
    let unreachable = store.find_unreachable(&[main]).unwrap();
    assert!(store.prune(&unreachable, &[main]).unwrap() > 0);
    assert!(!store.reader().unwrap().contains(topic));
}
