//! Members with a corrupt state or damaged objects: they leave service, repair themselves and return.
#![allow(clippy::unwrap_used)]

use std::path::{Path, PathBuf};

use super::*;
use crate::commit::Propose as _;
use crate::core::Readiness;
use crate::core::tests::{first, name, text_at};
use crate::entry::Op;

/// The packs of the repository `default`.
fn packs(data: &Path) -> Vec<PathBuf> {
    let dir = data.join("repos/default.git/objects/pack");
    let files = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let mut packs: Vec<_> = files.filter(|path| path.extension().is_some_and(|ext| ext == "pack")).collect();
    packs.sort();
    packs
}

/// Flips a bit in the middle of a file.
fn flip(path: &Path) {
    use std::os::unix::fs::{FileExt as _, PermissionsExt as _};
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o644)).unwrap();
    let bytes = std::fs::read(path).unwrap();
    let middle = bytes.len() / 2;
    // In place: a running server has mapped its packs, and a truncation would kill it.
    let file = std::fs::OpenOptions::new().write(true).open(path).unwrap();
    file.write_all_at(&[bytes[middle] ^ 0x10], middle as u64).unwrap();
}

/// Flips bits all over a database: its middle alone may be unused.
fn corrupt(path: &Path) {
    let mut bytes = std::fs::read(path).unwrap();
    bytes.iter_mut().skip(5000).step_by(1000).for_each(|byte| *byte ^= 0x20);
    std::fs::write(path, bytes).unwrap();
}

fn quarantined(member: &Member) -> Vec<String> {
    let entries = std::fs::read_dir(member.data().join("damaged")).into_iter().flatten();
    let mut names: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

fn healed(group: &Group, node: &str, times: u64) -> bool {
    let core = group.member(node).core();
    core.health().healed() == times && core.out_of_service().is_none() && core.readiness() == Readiness::Ready
}

/// Checks that all objects that refs reach can be read.
fn is_complete(core: &Core) {
    let tips: Vec<_> = core.repos().refs(&name("default")).unwrap().values().copied().collect();
    assert_eq!(core.repos().store(&name("default")).unwrap().verify(&tips).unwrap(), []);
}

fn tables_are_equal(group: &Group) {
    let dump = |member: &Member| member.core().inner.proposer.state.dump();
    let first = dump(&group.members[0]);
    assert!(group.members.iter().all(|member| dump(member) == first));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_diverged_member_replaces_its_state() {
    let mut group = Group::start(3).await;
    group.commit("default/a", "1").await;
    group.converge().await;
    // Another running hash on the leader, as if it had applied different entries.
    let bad = group.leader().await.name.clone();
    group.member(&bad).core().inner.proposer.state.corrupt_hash();
    group.wait("the leader replaces its state", |group| healed(group, &bad, 1)).await;
    // An extra row in the table. The running hash does not show it; the digest at the next tick does.
    let leader = group.leader().await.name.clone();
    let worse = group.others(&leader).remove(0);
    group.member(&worse).core().inner.proposer.state.corrupt_table();
    group.leader_core().unwrap().inner.proposer.propose_one(Op::Tick).await.unwrap();
    let times = if worse == bad { 2 } else { 1 };
    group.wait("the other member replaces its state", |group| healed(group, &worse, times)).await;
    group.commit("default/b", "2").await;
    group.converge().await;
    tables_are_equal(&group);
    assert_eq!(quarantined(group.member(&worse)).last().map(|name| name.ends_with("-state")), Some(true));
    let others = group.members.iter().filter(|member| member.name != bad && member.name != worse);
    assert!(others.into_iter().all(|member| member.core().health().healed() == 0), "a correct member left service");
    // The repaired state survives a restart, and the marker is gone.
    group.member_mut(&worse).kill().await;
    group.member_mut(&worse).start().await;
    group.member(&worse).core().wait_ready(TIMEOUT).await.unwrap();
    assert_eq!(group.member(&worse).core().out_of_service(), None);
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_files_are_detected_and_replaced() {
    let mut group = Group::start(3).await;
    for number in 0..5 {
        group.commit(&format!("default/{number}"), &"text ".repeat(30)).await;
    }
    group.converge().await;
    let leader = group.leader().await.name.clone();
    let node = group.others(&leader).remove(0);

    // Damage while the node runs: a scrub detects it.
    group.member(&node).core().checkpoint().await.unwrap();
    flip(&packs(group.member(&node).data())[0]);
    let found = group.member(&node).core().self_check().scrub(|_, _| true).await.unwrap();
    assert!(!found.problems.is_empty());
    group.wait("the pack is replaced", |group| healed(group, &node, 1)).await;
    is_complete(group.member(&node).core());

    // Damage while the node is down: it must not serve the damaged data after its start.
    group.member_mut(&node).kill().await;
    let data = group.member(&node).data().to_owned();
    packs(&data).iter().for_each(|path| flip(path));
    corrupt(&data.join("state.redb"));
    let revision = group.commit("default/meanwhile", "1").await;
    group.member_mut(&node).start().await;
    assert!(group.member(&node).core().out_of_service().is_some());
    group.wait("packs and database are replaced", |group| healed(group, &node, 1)).await;
    let core = group.member(&node).core();
    core.repos().wait_revision(&name("default"), revision, TIMEOUT).await.unwrap();
    is_complete(core);
    assert_eq!(text_at(core, core.repos().head(&name("default")).unwrap().commit, "default/meanwhile").unwrap(), "1");
    assert!(quarantined(group.member(&node)).iter().any(|name| name.ends_with("-state")));
    group.converge().await;
    tables_are_equal(&group);
    group.stop().await;
}

/// The database and the snapshot are corrupt, and the log has been compacted beyond both: the node refuses to
/// start and says what to do.
#[tokio::test(flavor = "multi_thread")]
async fn an_unrecoverable_directory_names_the_way_out() {
    let limits = CoreLimits { checkpoint_entries: 1, compact_entries: 4, ..CoreLimits::default() };
    let mut group = Group::with(1, limits).await;
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    let mut number = 0;
    while group.member("n1").purged() == 0 {
        assert!(tokio::time::Instant::now() < deadline, "the log is never compacted");
        number += 1;
        group.commit(&format!("default/{number}"), "text").await;
    }
    let member = group.member_mut("n1");
    member.stop().await;
    let data = member.data().to_owned();
    corrupt(&data.join("state.redb"));
    flip(&data.join("snapshot"));
    let error = Core::open(member.options()).await.err().unwrap().to_string();
    assert!(error.contains("eccfg node replace") && error.contains("neither the database nor the snapshot"), "{error}");
    let kept = quarantined(member);
    assert!(["-state", "-snapshot"].iter().all(|what| kept.iter().any(|name| name.ends_with(what))), "{kept:?}");
}

/// A single node cannot repair its objects: it stays out of service and says what to do.
#[tokio::test]
async fn a_single_node_with_damage_stays_out_of_service() {
    let dir = tempfile::tempdir().unwrap();
    let options = || CoreOptions {
        data: dir.path().to_owned(),
        node: "n1".parse().unwrap(),
        address: "n1:2027".into(),
        peers: Default::default(),
        limits: CoreLimits::default(),
    };
    let core = Core::bootstrap(options(), first()).await.unwrap();
    core.shutdown().await;
    drop(core);
    // After the shutdown's checkpoint the log does not replay this pack: it is lost.
    let pack = packs(dir.path()).remove(0);
    let sound = std::fs::read(&pack).unwrap();
    flip(&pack);
    std::fs::remove_file(pack.with_extension("idx")).unwrap();
    std::fs::remove_file(&pack).unwrap();
    let core = Core::open(options()).await.unwrap();
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    core.health().request_scrub();
    let found = core.self_check().scrub(|_, _| true).await.unwrap();
    assert!(!found.problems.is_empty());
    let why = core.out_of_service().unwrap();
    assert!(why.contains("this node is out of service: its objects are damaged"), "{why}");
    let error = crate::core::health::objects::repair(&core).await.unwrap_err();
    assert!(error.to_string().contains("there is no other member to fetch it from"), "{error}");
    // Following the message is enough.
    core.shutdown().await;
    drop(core);
    std::fs::write(&pack, sound).unwrap();
    let status =
        std::process::Command::new("git").arg("index-pack").arg(&pack).current_dir(dir.path()).output().unwrap();
    assert!(status.status.success());
    let core = Core::open(options()).await.unwrap();
    while core.readiness() != Readiness::Ready {
        assert!(tokio::time::Instant::now() < deadline, "{:?}", core.readiness());
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    core.shutdown().await;
}
