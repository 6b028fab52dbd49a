//! The first state of a restored cluster.

use std::fs::File;
use std::io::Seek as _;

use ec_wire::epoch;

use super::*;
use crate::state::{FirstServer, OldState};

const HOUR_MS: u64 = 3_600_000;
const BACKUP_MS: u64 = 1_795_363_200_000;

/// A state at a cluster version, with the nodes `n1` and `n2`, which run servers, and `web`.
fn old_state(dir: &Path, version: u32) -> std::sync::Arc<State> {
    let state = open(dir);
    // Without the freeze, which is the last.
    let log = sample_log();
    for entry in &log[..log.len() - 1] {
        apply(&state, entry.clone());
    }
    let certificate = |node: &str| CertificateRecord {
        serial: "1".into(),
        fingerprint: node.into(),
        issued_time_ms: 1,
        not_after_time_ms: 2,
    };
    let node = |name: &str, raft_id: Option<u64>| Op::RegisterNode {
        record: NodeRecord {
            name: name.parse().unwrap(),
            subcluster: repo("default"),
            kind: if raft_id.is_some() { NodeKind::Server } else { NodeKind::Client },
            raft_id,
            address: raft_id.map(|id| format!("10.0.0.{id}:2027")),
            joined_time_ms: 1,
            certificates: vec![certificate(name)],
        },
        token: None,
    };
    let member = |name: &str, raft_id| {
        let address = format!("10.0.0.{raft_id}:2027");
        let (key_sha256, token_sha256) = ([0; 32], [0; 32]);
        let (token, replacement_token) = (String::new(), None);
        let node = name.parse().unwrap();
        Op::PutMember(MemberRecord {
            node,
            raft_id,
            address,
            voter: true,
            key_sha256,
            token,
            token_sha256,
            replacement_token,
        })
    };
    let token = NodeTokenRecord {
        id: "t".into(),
        secret_sha256: [1; 32],
        subcluster: repo("default"),
        created_by: "u".into(),
        expires_clock_ms: u64::MAX,
    };
    let mut ops = vec![node("n1", Some(1)), node("n2", Some(7)), node("web", None), member("n1", 1), member("n2", 7)];
    ops.push(Op::PutNodeToken(token));
    let global = state.view().head(&RepoName::global()).unwrap().revision;
    ops.extend((2..=version).map(|version| Op::RaiseVersion { version, members: [1, 7].into(), global }));
    let outcomes = apply(&state, entry(log.len() as u64, ops, vec![]));
    assert!(outcomes.iter().all(|outcome| *outcome == Outcome::Done), "{outcomes:?}");
    state
}

/// Restores a copy of a state on the node `n2`.
fn restored(old: &State, dir: &Path) -> (std::sync::Arc<State>, u64) {
    let copy = old.copy().unwrap();
    assert_eq!(copy.heads.keys().map(RepoName::as_str).collect::<Vec<_>>(), ["default", "global"]);
    let mut file = tempfile::tempfile().unwrap();
    copy.write(&mut file).unwrap();
    let parsed = OldState::read(&mut file).unwrap();
    assert_eq!((parsed.subclusters.len(), parsed.subcluster_of(&"web".parse().unwrap())), (1, Some(&repo("default"))));
    let server = FirstServer {
        name: "n2".parse().unwrap(),
        subcluster: repo("default"),
        address: "10.0.0.99:2027".into(),
        certificate: CertificateRecord {
            serial: "9".into(),
            fingerprint: "new".into(),
            issued_time_ms: 1,
            not_after_time_ms: 2,
        },
    };
    let mut new: File = tempfile::tempfile().unwrap();
    let group = parsed.restore(&mut file, &mut new, &server, (BACKUP_MS, BACKUP_MS + HOUR_MS)).unwrap();
    new.rewind().unwrap();
    let state = open(dir);
    // In service the packs come with the backup.
    let stores = old.view().repos.iter().map(|(name, repo)| (name.clone(), repo.store.clone())).collect::<Vec<_>>();
    stores.iter().for_each(|(name, store)| state.open_store(name).unwrap().link_packs_of(store).unwrap());
    state.install_snapshot(SnapshotFile { file: new }).unwrap();
    assert!(state.missing_objects().is_empty());
    assert_eq!(group.raft_id, group.epoch);
    (state, group.epoch)
}

/// As for a backup without a quorum: the entries behind the state may end a push.
#[test]
fn copied_state_continues_its_uploads() {
    let (before, after) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (old, new) = (open(before.path()), open(after.path()));
    let log = sample_log();
    let (applied, received) = log.split_at(10);
    applied.iter().for_each(|entry| drop(apply(&old, entry.clone())));
    assert_eq!(old.upload_ids().unwrap().len(), 1);
    let mut file = tempfile::tempfile().unwrap();
    old.copy().unwrap().write_with_uploads(&mut file).unwrap();
    file.rewind().unwrap();
    for (name, repo) in old.view().repos.iter() {
        new.open_store(name).unwrap().link_packs_of(&repo.store).unwrap();
    }
    new.install_snapshot(SnapshotFile { file }).unwrap();
    let outcomes = apply(&new, received[0].clone());
    assert!(matches!(outcomes[..], [Outcome::Done, Outcome::Changed(_)]), "{outcomes:?}");
}

#[test]
fn restored_state_has_new_group_and_old_content() {
    let (before, after) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let old = old_state(before.path(), 2);
    let (state, epoch) = restored(&old, after.path());
    let (was, view) = (old.view(), state.view());
    assert_eq!(view.head(&repo("default")), was.head(&repo("default")));
    assert_eq!(view.repos[&repo("default")].refs, was.repos[&repo("default")].refs);
    assert_eq!(state.users().unwrap(), old.users().unwrap());
    assert_eq!(view.clock_ms, was.clock_ms, "the wall clock of the restore may be wrong");

    // One member, whose id and log follow all old ones.
    let members: Vec<u64> = view.membership.membership().voter_ids().collect();
    assert_eq!((members, view.members.len()), (vec![epoch], 1));
    let (last, applied) = (was.applied.unwrap(), view.applied.unwrap());
    assert!(applied.index == last.index + 1 && applied.leader_id.term > last.leader_id.term);
    assert_eq!(state.highest_raft_id().unwrap(), epoch);
    assert_eq!(state.node_token("t").unwrap(), None, "it may have been used since");

    let kinds: Vec<_> =
        view.nodes.values().map(|node| (node.name.as_str(), node.kind, node.certificates.len())).collect();
    assert_eq!(kinds, [("n1", NodeKind::Client, 1), ("n2", NodeKind::Server, 2), ("web", NodeKind::Client, 1)]);

    let serial = view.targets[&repo("default")].record.serial;
    assert_eq!((epoch::of_serial(serial), view.epoch()), (epoch, epoch));
    let restore = &view.restores[0];
    assert_eq!(restore.revisions[&repo("default")], was.head(&repo("default")).unwrap().revision);

    // Entries continue, and a second restore begins a later epoch.
    assert_eq!(apply(&state, next_entry(&state, vec![create("west")])), [Outcome::Done]);
    let removed = apply(&state, next_entry(&state, vec![Op::RemoveNode { node: "web".parse().unwrap() }]));
    assert_eq!(removed, [Outcome::Done]);
    assert!(state.was_removed(&"web".parse().unwrap()).unwrap() && !state.was_removed(&"n1".parse().unwrap()).unwrap());
}

fn next_entry(state: &State, ops: Vec<Op>) -> Entry {
    let last = state.view().applied.unwrap();
    let mut next = entry(last.index + 1, ops, vec![]);
    next.log_id = log_id(last.leader_id.term, last.leader_id.node_id, last.index + 1);
    next
}

#[test]
fn first_release_keeps_its_revisions_in_a_new_epoch() {
    let (before, after) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let old = old_state(before.path(), 1);
    let (state, _) = restored(&old, after.path());
    let (view, default) = (state.view(), repo("default"));
    assert_eq!(view.head(&default), old.view().head(&default));
    assert!(view.epoch() > 0);
    assert_eq!(epoch::of_serial(view.targets[&default].record.serial), view.epoch());
}
