//! Packs from git, intact and damaged.

use std::time::{Duration, Instant};

use proptest::prelude::*;
use repos::{Draft, Oid, PackError, PackLimits, PackMeasure, RefMap, RefName, Store};

use crate::core::support::{RawPack, Repo, git, git_try, git_with, path, put, raw_pack, sha1};

/// A history of files similar enough that git stores deltas.
fn source() -> (Repo, Vec<Oid>) {
    let repo = Repo::new();
    let mut commits: Vec<Oid> = Vec::new();
    let text = |n: u64| {
        (0..400)
            .map(
                |line| {
                    if line == n * 7 { format!("changed {n}\n") } else { format!("line number {line} of the file\n") }
                },
            )
            .collect::<String>()
    };
    for n in 0..12 {
        let parents: Vec<Oid> = commits.last().copied().into_iter().collect();
        commits.push(repo.commit(
            &parents,
            1_700_000_000 + n as i64,
            &[put("dir/big", text(n)), put(&format!("dir/f{n}"), format!("{n}\n"))],
        ));
    }
    let refs = RefMap::from([(RefName::main(), commits[11])]);
    repo.store.project_refs(&refs, &RefName::main()).unwrap();
    (repo, commits)
}

fn pack_objects(repo: &Repo, options: &[&str], revs: &str) -> Vec<u8> {
    let args: Vec<&str> = ["pack-objects", "--stdout", "--revs", "-q", "--no-reuse-delta"]
        .into_iter()
        .chain(options.iter().copied())
        .collect();
    git_with(repo.store.path(), &args, revs.as_bytes())
}

#[test]
fn packs_with_deltas_are_installed() {
    let (from, commits) = source();
    let tip = commits[11];
    for options in [&["--delta-base-offset"][..], &[], &["--window=0"]] {
        let pack = pack_objects(&from, options, "main\n");
        let to = Repo::new();
        let mut quarantine = to.store.quarantine().unwrap();
        let received = quarantine.receive(&mut pack.as_slice(), &PackLimits::default()).unwrap();
        assert!(received.objects > 30);
        assert!(!to.store.reader().unwrap().contains(tip), "not visible yet");
        assert_eq!(quarantine.reader().unwrap().commit(tip).unwrap().id, tip);
        quarantine.check_new(&[], &[tip], &Default::default()).unwrap();
        let file = quarantine.pack_file().unwrap().to_owned();
        git(to.dir.path(), &["index-pack", "--strict", "-o", "x.idx", file.to_str().unwrap()]);
        // Both ways to install: the file that the leader has checked, and its bytes as they come in a log
        // entry.
        let bytes = std::fs::read(&file).unwrap();
        to.store.install_pack_file(&file).unwrap();
        drop(quarantine);
        assert!(!file.exists());
        let other = Repo::new();
        other.store.install_pack(&bytes).unwrap();
        for store in [&to.store, &other.store] {
            assert_eq!(store.verify(&[tip]).unwrap(), []);
            store.project_refs(&RefMap::from([(RefName::main(), tip)]), &RefName::main()).unwrap();
            git(store.path(), &["fsck", "--full", "--strict"]);
        }
    }
}

#[test]
fn thin_packs_are_completed() {
    let (from, commits) = source();
    for options in [&["--thin", "--delta-base-offset"][..], &["--thin"]] {
        let to = Repo::new();
        to.store.install_pack(&pack_objects(&from, &[], &format!("{}\n", commits[5]))).unwrap();
        let thin = pack_objects(&from, options, &format!("main\n^{}\n", commits[5]));
        let mut quarantine = to.store.quarantine().unwrap();
        let sent = u32::from_be_bytes([thin[8], thin[9], thin[10], thin[11]]);
        let received = quarantine.receive(&mut thin.as_slice(), &PackLimits::default()).unwrap();
        assert!(received.objects > sent, "bases were added");
        let limits = PackLimits { is_self_contained: true, ..PackLimits::default() };
        let refused = to.store.quarantine().unwrap().receive(&mut thin.as_slice(), &limits);
        assert!(matches!(refused, Err(PackError::MissingBase { .. })), "{refused:?}");
        quarantine.check_new(&[commits[5]], &[commits[11]], &Default::default()).unwrap();
        let bytes = std::fs::read(quarantine.pack_file().unwrap()).unwrap();
        drop(quarantine);
        to.store.install_pack(&bytes).unwrap();
        assert_eq!(to.store.verify(&[commits[11]]).unwrap(), []);
        // A log entry may be thin, too. Without its bases it is refused.
        let replica = Repo::new();
        replica.store.install_pack(&pack_objects(&from, &[], &format!("{}\n", commits[5]))).unwrap();
        replica.store.install_pack(&thin).unwrap();
        assert_eq!(replica.store.verify(&[commits[11]]).unwrap(), []);
        let empty = Repo::new();
        let refused = empty.store.quarantine().unwrap().receive(&mut thin.as_slice(), &PackLimits::default());
        assert!(matches!(refused, Err(PackError::MissingBase { .. })), "{refused:?}");
        assert!(empty.store.install_pack(&thin).is_err());
    }
}

#[test]
fn empty_pack_is_accepted() {
    let (from, _) = source();
    let pack = pack_objects(&from, &[], "main\n^main\n");
    let to = Repo::new();
    let mut quarantine = to.store.quarantine().unwrap();
    let received = quarantine.receive(&mut pack.as_slice(), &PackLimits::default()).unwrap();
    assert_eq!((received.objects, received.pack_path), (0, None));
    assert_eq!(quarantine.pack_file(), None);
    to.store.install_pack(&pack).unwrap();
    assert_eq!(to.store.packs().unwrap(), []);
}

#[test]
fn packs_over_limits_are_refused() {
    let (from, _) = source();
    let pack = pack_objects(&from, &["--delta-base-offset"], "main\n");
    let refused = |limits: PackLimits| {
        let to = Repo::new();
        match to.store.quarantine().unwrap().receive(&mut pack.as_slice(), &limits) {
            Err(PackError::Limit { what, .. }) => what.to_string(),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(refused(PackLimits { max_bytes: 1000, ..Default::default() }), "size of the pack");
    assert_eq!(refused(PackLimits { max_objects: 5, ..Default::default() }), "number of objects");
    assert_eq!(refused(PackLimits { max_object_bytes: 5000, ..Default::default() }), "size of an object");
    assert_eq!(refused(PackLimits { max_unpacked_bytes: 20_000, ..Default::default() }), "unpacked size");
    assert_eq!(refused(PackLimits { max_delta_depth: 0, ..Default::default() }), "depth of deltas");
}

#[test]
fn incomplete_histories_are_refused() {
    let (from, commits) = source();
    // Everything but the blobs.
    let pack = pack_objects(&from, &["--filter=blob:none"], "main\n");
    let to = Repo::new();
    let mut quarantine = to.store.quarantine().unwrap();
    quarantine.receive(&mut pack.as_slice(), &PackLimits::default()).unwrap();
    let refused = quarantine.check_new(&[], &[commits[11]], &Default::default());
    assert!(matches!(refused, Err(repos::CheckError::Failed(repos::Error::Missing { .. }))), "{refused:?}");
    // A history whose older commits are missing.
    let pack = pack_objects(&from, &[], &format!("main\n^{}\n", commits[8]));
    let mut quarantine = to.store.quarantine().unwrap();
    quarantine.receive(&mut pack.as_slice(), &PackLimits::default()).unwrap();
    assert!(quarantine.check_new(&[], &[commits[11]], &Default::default()).is_err());
    // A tip that was not received.
    assert!(quarantine.check_new(&[], &[Oid::from_bytes([5; 20])], &Default::default()).is_err());
}

#[test]
fn quarantine_reader_sees_store_and_pack() {
    let (from, commits) = source();
    let to = Repo::new();
    to.store.install_pack(&pack_objects(&from, &[], &format!("{}\n", commits[5]))).unwrap();
    let mut quarantine = to.store.quarantine().unwrap();
    quarantine
        .receive(&mut pack_objects(&from, &[], &format!("main\n^{}\n", commits[5])).as_slice(), &PackLimits::default())
        .unwrap();
    let reader = quarantine.reader().unwrap();
    assert!(reader.is_ancestor(commits[0], commits[11]).unwrap());
    assert_eq!(reader.read(commits[11], &path("dir/f3"), 100).unwrap().unwrap().data, b"3\n");
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 300, ..ProptestConfig::default() })]

    /// A damaged pack is refused, or git accepts it, too (the change was in bytes without meaning).
    #[test]
    fn damaged_packs_are_refused_like_by_git(at in any::<prop::sample::Index>(), flip in 1..=255u8, fix_checksum in any::<bool>(), cut in prop::option::weighted(0.2, any::<prop::sample::Index>())) {
        thread_local! {
            static PACK: Vec<u8> = {
                let (from, commits) = source();
                pack_objects(&from, &["--delta-base-offset"], &format!("{}\n", commits[3]))
            };
        }
        let mut pack = PACK.with(Clone::clone);
        let at = at.index(pack.len());
        pack[at] ^= flip;
        if let Some(cut) = cut {
            pack.truncate(cut.index(pack.len()));
        }
        if fix_checksum && pack.len() > 20 {
            let body = pack.len() - 20;
            let checksum = sha1(&pack[..body]);
            pack.truncate(body);
            pack.extend(checksum);
        }
        let dir = tempfile::tempdir().unwrap();
        let store = Store::init(&dir.path().join("r.git")).unwrap();
        let received = store.quarantine().unwrap().receive(&mut pack.as_slice(), &PackLimits::default());
        if received.is_ok() {
            let (ok, _, err) = git_try(store.path(), &["index-pack", "--stdin"], &pack);
            prop_assert!(ok, "accepted although git refuses it: {err}");
        }
    }
}

#[test]
fn malformed_deltas_are_refused() {
    // A base of 100 bytes at offset 12, followed by a delta that refers to it by offset.
    let base = (3u8, Vec::new(), vec![b'x'; 100]);
    let distance = |pack_with_base: usize| vec![(pack_with_base - 20 - 12) as u8];
    let at = raw_pack(std::slice::from_ref(&base)).len();
    let good = [&[100u8, 100][..], &[0x90, 100]].concat();
    let delta = |head: Vec<u8>, body: Vec<u8>| raw_pack(&[base.clone(), (6, head, body)]);
    let receive = |pack: Vec<u8>| {
        let to = Repo::new();
        let mut quarantine = to.store.quarantine().unwrap();
        quarantine.receive(&mut pack.as_slice(), &PackLimits { max_object_bytes: 1 << 20, ..PackLimits::default() })
    };
    assert!(receive(delta(distance(at), good.clone())).is_ok());
    let bodies: [(&str, Vec<u8>); 9] = [
        ("a base of another size", [&[99u8, 100][..], &[0x90, 100]].concat()),
        ("a result of another size", [&[100u8, 101][..], &[0x90, 100]].concat()),
        ("copies beyond the base", [&[100u8, 100][..], &[0x91, 50, 100]].concat()),
        ("copies more than the declared size", [&[100u8, 10][..], &[0x90, 100]].concat()),
        ("inserts more than the delta has", [&[100u8, 100][..], &[0x7f, 1, 2]].concat()),
        ("a reserved instruction", [&[100u8, 100][..], &[0x00]].concat()),
        ("no result", vec![100]),
        ("empty", vec![]),
        ("a huge result", [&[100u8, 0xff, 0xff, 0xff, 0xff, 0x7f][..], &[0x90, 100]].concat()),
    ];
    for (what, body) in bodies {
        let refused = receive(delta(distance(at), body));
        assert!(matches!(refused, Err(PackError::Damaged { .. } | PackError::Limit { .. })), "{what}: {refused:?}");
    }
    for (what, head) in [
        ("itself", vec![0u8]),
        ("before the pack", vec![0xff, 0x7f]),
        ("the middle of an entry", vec![(at - 20 - 12 - 1) as u8]),
    ] {
        let refused = receive(delta(head, good.clone()));
        assert!(matches!(refused, Err(PackError::Damaged { .. })), "{what}: {refused:?}");
    }
    // Two deltas that are each other's base.
    let cycle = raw_pack(&[(7, vec![1; 20], good.clone()), (7, vec![2; 20], good)]);
    assert!(matches!(receive(cycle), Err(PackError::MissingBase { .. })));
    // A duplicate object is unusual but harmless.
    let duplicate = raw_pack(&[base.clone(), base.clone()]);
    assert!(receive(duplicate).is_ok());
    // A decompression bomb.
    let zeros = vec![0u8; 2000];
    let bomb = raw_pack(&(0..600).map(|_| (3, Vec::new(), zeros.clone())).collect::<Vec<_>>());
    let to = Repo::new();
    let limits = PackLimits { max_unpacked_bytes: 1_000_000, ..PackLimits::default() };
    assert!(matches!(
        to.store.quarantine().unwrap().receive(&mut bomb.as_slice(), &limits),
        Err(PackError::Limit { .. })
    ));
}

const OBJECT_BYTES: usize = 60_000;

/// A delta that keeps all but the first bytes of an object, which become the number.
fn renumbered(number: u32) -> Vec<u8> {
    let size =
        [(OBJECT_BYTES & 0x7f) as u8 | 0x80, (OBJECT_BYTES >> 7 & 0x7f) as u8 | 0x80, (OBJECT_BYTES >> 14) as u8];
    let rest = (OBJECT_BYTES - 4) as u16;
    [&size[..], &size, &[4], &number.to_be_bytes(), &[0xb1, 4], &rest.to_le_bytes()].concat()
}

/// A few kilobytes that describe many objects, each of which waits for others. They need little memory at a
/// time, or are refused.
#[test]
fn memory_for_deltas_is_bounded() {
    let limits = PackLimits { max_object_bytes: OBJECT_BYTES as u64, ..PackLimits::default() };
    let receive =
        |pack: RawPack| Repo::new().store.quarantine().unwrap().receive(&mut pack.finish().as_slice(), &limits);
    let base = vec![0; OBJECT_BYTES];
    let start = || {
        let mut pack = RawPack::default();
        let offset = pack.add(3, &[], &base);
        (pack, offset)
    };

    // A long chain, with a second delta on each of its objects.
    let (mut pack, mut last) = start();
    for number in 1..300 {
        let branch = pack.add_delta(last, &renumbered(number));
        pack.add_delta(branch, &renumbered(number + 10_000));
        last = pack.add_delta(last, &renumbered(number + 20_000));
    }
    assert_eq!(receive(pack).unwrap().objects, 1 + 3 * 299);

    // Every object has two deltas, and waits for half of the rest.
    let (mut pack, offset) = start();
    let mut offsets = vec![offset];
    for number in 1..1024 {
        offsets.push(pack.add_delta(offsets[(number - 1) / 2], &renumbered(number as u32)));
    }
    assert!(matches!(receive(pack), Err(PackError::Limit { what: PackMeasure::DeltaMemory, .. })));

    // Reading the last object would unpack all deltas below it.
    let (mut pack, mut last) = start();
    let insert = |number: u8| {
        let pieces = [&[100][..], &[number; 100]].concat().repeat(500);
        [&renumbered(0)[..6], &pieces, &[0xb0], &10_000u16.to_le_bytes()].concat()
    };
    for number in 0..9 {
        last = pack.add_delta(last, &insert(number));
    }
    assert!(matches!(receive(pack), Err(PackError::Limit { what: PackMeasure::DeltaSize, .. })));
}

/// Clients that name bases by their ids may send a delta before its base.
#[test]
fn bases_may_follow_their_deltas() {
    let id = |data: &[u8]| sha1(&[format!("blob {}\0", data.len()).as_bytes(), data].concat());
    let versions: Vec<Vec<u8>> =
        (0..4u32).map(|number| [&number.to_be_bytes()[..], &vec![0; OBJECT_BYTES - 4]].concat()).collect();
    let mut pack = RawPack::default();
    for number in [3, 1, 2] {
        pack.add(7, &id(&versions[number - 1]), &renumbered(number as u32));
    }
    let thin = pack.so_far();
    pack.add(3, &[], &versions[0]);
    let to = Repo::new();
    let mut quarantine = to.store.quarantine().unwrap();
    quarantine.receive(&mut pack.finish().as_slice(), &PackLimits::default()).unwrap();
    let reader = quarantine.reader().unwrap();
    for version in &versions {
        let found = reader.object(Oid::from_slice(&id(version)).unwrap(), u64::MAX).unwrap();
        assert!(found.data == *version);
    }
    // The same without the first version, which only the store has.
    let missing = to.store.quarantine().unwrap().receive(&mut thin.as_slice(), &PackLimits::default());
    assert!(matches!(missing, Err(PackError::MissingBase { .. })), "{missing:?}");
    to.store.install_pack(&raw_pack(&[(3, Vec::new(), versions[0].clone())])).unwrap();
    let mut quarantine = to.store.quarantine().unwrap();
    assert_eq!(quarantine.receive(&mut thin.as_slice(), &PackLimits::default()).unwrap().objects, 4);
    let file = quarantine.pack_file().unwrap().to_owned();
    git(to.dir.path(), &["index-pack", "--strict", "-o", "x.idx", file.to_str().unwrap()]);
    to.store.install_pack_file(&file).unwrap();
    drop(quarantine);
    assert!(to.store.reader().unwrap().contains(Oid::from_slice(&id(&versions[3])).unwrap()));
}

#[test]
fn only_new_commits_and_tags_have_a_message_limit() {
    let commit = |message: &str| {
        format!("tree {}\nauthor A <a> 1 +0000\ncommitter A <a> 1 +0000\n\n{message}", Oid::EMPTY_TREE).into_bytes()
    };
    let long = commit(&"x".repeat(200));
    let tag = format!("object {}\ntype tree\ntag t\ntagger A <a> 1 +0000\n\n{}", Oid::EMPTY_TREE, "x".repeat(200));
    let whole = |type_number: u8, data: &[u8]| raw_pack(&[(type_number, Vec::new(), data.to_vec())]);
    // A delta that repeats its base of 120 bytes.
    let base = commit(&"x".repeat(120 - commit("").len()));
    let mut as_delta = RawPack::default();
    let offset = as_delta.add(1, &[], &base);
    as_delta.add_delta(offset, &[120, 0xf0, 1, 0x90, 120, 0x90, 120]);
    let to = Repo::new();
    let limits = PackLimits { max_message_bytes: 200, max_object_bytes: 1000, ..PackLimits::default() };
    let refused_size = |pack: &[u8]| match to.store.quarantine().unwrap().receive(&mut &*pack, &limits) {
        Ok(_) => None,
        Err(PackError::LargeMessage { size_bytes, limit_bytes: 200, .. }) => Some(size_bytes as usize),
        Err(error) => panic!("{error}"),
    };

    assert_eq!(refused_size(&whole(1, &base)), None);
    assert_eq!(refused_size(&whole(3, &long)), None, "a file is no message");
    assert_eq!(refused_size(&whole(1, &[b'x'; 1001])), Some(1001));
    for (pack, size) in [(whole(1, &long), long.len()), (whole(4, tag.as_bytes()), tag.len()), (as_delta.finish(), 240)]
    {
        assert_eq!(refused_size(&pack), Some(size));
        to.store.install_pack(&pack).unwrap();
        assert_eq!(refused_size(&pack), None, "the store has it");
    }
}

/// The path of a file that is too large is searched before its trees are checked.
#[test]
fn deep_trees_cannot_exhaust_the_stack() {
    let id = |kind: &str, data: &[u8]| sha1(&[format!("{kind} {}\0", data.len()).as_bytes(), data].concat());
    let large = vec![b'x'; 5_000];
    let mut pack = RawPack::default();
    pack.add(3, &[], &large);
    let mut tree = [&b"100644 large\0"[..], &id("blob", &large)].concat();
    for _ in 0..20_000 {
        pack.add(2, &[], &tree);
        tree = [&b"40000 d\0"[..], &id("tree", &tree)].concat();
    }
    pack.add(2, &[], &tree);
    let commit =
        format!("tree {}\nauthor A <a> 1 +0000\ncommitter A <a> 1 +0000\n\nm\n", hex::encode(id("tree", &tree)));
    pack.add(1, &[], commit.as_bytes());
    let tip = Oid::from_slice(&id("commit", commit.as_bytes())).unwrap();
    let to = Repo::new();
    let limits = repos::protocol::receive_pack::ReceiveLimits {
        pack: PackLimits { max_object_bytes: 4_000, ..PackLimits::default() },
        ..Default::default()
    };
    let command = format!("{} {tip} refs/heads/main\0 report-status", Oid::NULL);
    let body = [format!("{:04x}{command}0000", command.len() + 4).into_bytes(), pack.finish()].concat();
    let push = repos::protocol::receive_pack::read(&to.store, &mut body.as_slice(), &limits).unwrap();
    assert!(matches!(push.received, Err(PackError::LargeFile { size_bytes: 5_000, .. })), "{:?}", push.received);
}

/// Large quarantines are removed in the background, and the next quarantine does not see their pack.
#[test]
fn large_quarantine_is_removed_in_background() {
    let to = Repo::new();
    let mut draft = Draft::new(&to.store).unwrap();
    let noise: Vec<u8> = (0..500_000u32).flat_map(|n| n.wrapping_mul(2_654_435_761).to_be_bytes()).collect();
    draft.write_blob(&noise).unwrap();
    let pack = draft.into_pack().unwrap().unwrap();
    let mut quarantine = to.store.quarantine().unwrap();
    quarantine.receive(&mut pack.as_slice(), &PackLimits::default()).unwrap();
    let file = quarantine.pack_file().unwrap().to_owned();
    assert!(file.metadata().unwrap().len() > 1 << 20);
    drop(quarantine);
    let next = to.store.quarantine().unwrap();
    assert!(next.pack_file().is_none());
    let deadline = Instant::now() + Duration::from_secs(60);
    while file.exists() {
        assert!(Instant::now() < deadline, "{} is still there", file.display());
        std::thread::yield_now();
    }
}
