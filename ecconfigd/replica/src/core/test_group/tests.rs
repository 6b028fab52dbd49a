//! Elections, replication, failures and changes of the membership.
#![allow(clippy::unwrap_used)]

use openraft::entry::RaftEntry as _;
use openraft::{RaftLogReader, ReadPolicy};

use super::*;
use crate::core::Readiness;
use crate::core::tests::{name, text_at};
use crate::entry::{NodeName, ReportRecord};
use crate::raft::TypeConfig;
use crate::raft::log::LogStore;

type Metrics = openraft::RaftMetrics<TypeConfig>;

#[tokio::test(flavor = "multi_thread")]
async fn a_killed_leader_is_replaced_and_catches_up() {
    let mut group = Group::start(3).await;
    let revision = group.commit("default/a", "1").await;
    group.converge().await;
    for member in &group.members {
        let head = member.core().repos().head(&name("default")).unwrap();
        assert!(head.revision >= revision);
        assert_eq!(text_at(member.core(), head.commit, "default/a").unwrap(), "1");
    }
    // The leader crashes; the others go on.
    let dead = group.leader().await.name.clone();
    group.member_mut(&dead).kill().await;
    assert_ne!(group.leader().await.name, dead);
    let revision = group.commit("default/b", "2").await;
    // It restarts, and is ready only once it has the missed entries.
    group.member_mut(&dead).start().await;
    group.member(&dead).core().wait_ready(TIMEOUT).await.unwrap();
    group.member(&dead).core().repos().wait_revision(&name("default"), revision, TIMEOUT).await.unwrap();
    group.converge().await;
    deposed_leader_forwards_no_copy_of_a_report(&group).await;
    group.stop().await;
}

/// The server that had sent it the report sends it to the next leader. A second copy could arrive there after
/// the program's next report, and replace it for good.
async fn deposed_leader_forwards_no_copy_of_a_report(group: &Group) {
    let node: NodeName = "n1".parse().unwrap();
    let report = |json: &str| ReportRecord { node: node.clone(), program: "logd".into(), json: json.into() };
    let leader = group.leader().await.name.clone();
    let deposed = group.member(&group.others(&leader)[0]).core();
    deposed.reports().store(report("target 4")).await.unwrap();
    let late = deposed.reports().collect(vec![report("target 3")], true).await;
    assert!(late.is_err() || deposed.is_leader(), "{late:?}");
    let stored = deposed.reports().of_node(&node).unwrap();
    assert!(stored.contains(&report("target 4")) || deposed.is_leader(), "{stored:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stopping_leader_transfers_the_leadership() {
    let mut group = Group::start(3).await;
    group.converge().await;
    let before = group.leader().await.name.clone();
    group.member_mut(&before).stop().await;
    assert_ne!(group.leader().await.name, before);
    group.commit("default/a", "1").await;
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_join_vote_and_leave() {
    let mut group = Group::start(1).await;
    group.join("n2", false).await;
    let core = group.leader().await.core().clone();
    let role = |core: &Core, node: &str| core.group().members.iter().find(|m| m.node == node).map(|m| m.voter);
    assert_eq!(role(&core, "n2"), Some(false));
    core.members().set_voter(&Actor::Server, &"n2".parse().unwrap(), true).await.unwrap();
    group.wait("n2 votes", |_| role(&core, "n2") == Some(true)).await;
    core.members().set_voter(&Actor::Server, &"n2".parse().unwrap(), false).await.unwrap();
    group.wait("n2 does not vote", |_| role(&core, "n2") == Some(false)).await;
    assert!(core.members().set_voter(&Actor::Server, &"n1".parse().unwrap(), false).await.is_err(), "the last voter");
    assert!(core.members().remove_node(&Actor::Server, &"n1".parse().unwrap()).await.is_err(), "the last voter");
    // Idempotent.
    core.members().set_voter(&Actor::Server, &"n2".parse().unwrap(), false).await.unwrap();
    core.members().remove_node(&Actor::Server, &"n2".parse().unwrap()).await.unwrap();
    group.wait("n2 is gone", |_| role(&core, "n2").is_none()).await;
    // A new machine of the same name is a new member.
    let before = group.member("n2").raft_id;
    group.member_mut("n2").stop().await;
    group.members.pop();
    group.join("n2", true).await;
    assert!(group.member("n2").raft_id > before);
    group.wait("n2 votes", |_| role(&core, "n2") == Some(true)).await;
    group.stop().await;
}

/// The file's content at every revision, on this member.
fn all_files(member: &Member, revisions: u64) -> Vec<Option<String>> {
    let core = member.core();
    let store = core.inner.proposer.state.view().repos[&name("default")].store.clone();
    assert!(store.reader().is_ok());
    (2..=revisions)
        .map(|number| {
            let commit = core.inner.proposer.state.revision(&name("default"), number).unwrap().unwrap().commit;
            text_at(core, commit, "default/n")
        })
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_member_behind_the_log_gets_a_snapshot() {
    let limits = CoreLimits {
        segment_bytes: 1 << 20,
        compact_entries: 10,
        checkpoint_entries: 5,
        consolidate_packs: 8,
        ..CoreLimits::default()
    };
    let mut group = Group::with(1, limits).await;
    group.join("n2", false).await;
    group.commit("default/n", "first").await;
    group.converge().await;
    let had = group.member("n2").core().group().applied;
    group.member_mut("n2").stop().await;
    let mut revision = 0;
    for number in 0..60 {
        revision = group.commit("default/n", &number.to_string()).await;
    }
    group.wait("the log is compacted beyond its index", |group| group.member("n1").purged() > had).await;
    // One member was away, one is new.
    group.member_mut("n2").start().await;
    group.member("n2").core().wait_ready(TIMEOUT).await.unwrap();
    group.join("n3", false).await;
    group.converge().await;
    let expected = all_files(group.member("n1"), revision);
    for node in ["n2", "n3"] {
        let member = group.member(node);
        assert!(member.data().join("snapshot").exists(), "{node} was brought up by a snapshot");
        assert_eq!(all_files(member, revision), expected, "{node}");
    }
    // From here on they follow the log again.
    group.commit("default/n", "last").await;
    group.converge().await;
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_ca_key_follows_the_vote() {
    let mut group = Group::start(1).await;
    group.join("n2", false).await;
    let core = group.leader().await.core().clone();
    let n2 = "n2".parse().unwrap();
    core.members().set_voter(&Actor::Server, &n2, true).await.unwrap();
    group.wait("the voter holds the key", |group| group.member("n2").holds_ca_key()).await;
    let key = |node: &str| std::fs::read(Ca::key_file(group.member(node).data())).unwrap();
    assert_eq!(key("n1"), key("n2"));
    core.members().set_voter(&Actor::Server, &n2, false).await.unwrap();
    group.wait("the learner does not", |group| !group.member("n2").holds_ca_key()).await;
    assert!(group.member("n1").holds_ca_key());
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_disk_makes_one_node_read_only() {
    let mut group = Group::start(3).await;
    let before = group.commit("default/a", "1").await;
    group.converge().await;
    let full = group.leader().await.name.clone();
    // Simulates too little free space by an impossible reserve.
    group.member_mut(&full).stop().await;
    group.member_mut(&full).limits.min_free_bytes = Some((u64::MAX / 2).into());
    group.member_mut(&full).start().await;
    let is_read_only = |group: &Group| matches!(group.member(&full).core().readiness(), Readiness::ReadOnly(_));
    group.wait("it is read-only", is_read_only).await;
    let core = group.member(&full).core().clone();
    let refused = core.members().set_voter(&Actor::Server, &"n1".parse().unwrap(), true).await.unwrap_err();
    assert!(refused.to_string().contains("disk is full"), "{refused}");
    let after = group.commit("default/b", "2").await;
    assert!(after > before);
    assert_eq!(text_at(&core, core.repos().head(&name("default")).unwrap().commit, "default/a").unwrap(), "1");
    assert!(core.repos().head(&name("default")).unwrap().revision < after, "it writes nothing");
    // There is free space again.
    drop(core);
    group.member_mut(&full).stop().await;
    group.member_mut(&full).limits.min_free_bytes = None;
    group.member_mut(&full).start().await;
    group.member(&full).core().repos().wait_revision(&name("default"), after, TIMEOUT).await.unwrap();
    group.stop().await;
}

/// A member that is far behind would get a snapshot with all objects.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_disk_is_full_takes_no_snapshot() {
    let limits = CoreLimits {
        segment_bytes: 1 << 20,
        compact_entries: 10,
        checkpoint_entries: 5,
        min_free_bytes: Some(0.into()),
        ..CoreLimits::default()
    };
    let mut group = Group::with(1, limits).await;
    group.join("n2", false).await;
    let had = group.commit("default/n", "first").await;
    group.converge().await;
    let applied = group.member("n2").core().group().applied;
    group.member_mut("n2").stop().await;
    let mut revision = 0;
    for number in 0..60 {
        revision = group.commit("default/n", &number.to_string()).await;
    }
    group.wait("the log is compacted beyond its index", |group| group.member("n1").purged() > applied).await;
    group.member_mut("n2").limits.min_free_bytes = Some((u64::MAX / 2).into());
    group.member_mut("n2").start().await;
    let core = group.member("n2").core().clone();
    group.wait("it is read-only", |_| core.read_only().is_some()).await;
    // The leader offers the snapshot several times a second.
    let packs = || core.repos().store(&name("default")).unwrap().packs().unwrap().len();
    let before = packs();
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(
        (core.repos().head(&name("default")).unwrap().revision, packs()),
        (had, before),
        "it installed the snapshot"
    );
    core.adjust(&CoreLimits { min_free_bytes: Some(0.into()), ..CoreLimits::default() });
    group.wait("it accepts writes again", |_| core.read_only().is_none()).await;
    // A refused snapshot is offered again with the next entry.
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    let mut more = (0..).map(|number| format!("more {number}"));
    while core.repos().head(&name("default")).unwrap().revision < revision {
        assert!(tokio::time::Instant::now() < deadline, "it does not catch up");
        group.commit("default/n", &more.next().unwrap()).await;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    drop(core);
    group.stop().await;
}

/// With two voters a divergence has no majority: both stay in service, but nothing is thawed until it is
/// gone.
#[tokio::test(flavor = "multi_thread")]
async fn nothing_is_thawed_while_replicas_differ() {
    let group = Group::start(2).await;
    let repo = name("default");
    group.leader().await.core().subclusters().set_frozen(&Actor::Server, &repo, true).await.unwrap();
    group.converge().await;
    let other = group.member("n2").core().inner.proposer.state.clone();
    other.corrupt_hash();
    for member in &group.members {
        let error = member.core().subclusters().set_frozen(&Actor::Server, &repo, false).await.unwrap_err().to_string();
        assert!(error.contains("differs from this node's"), "{}: {error}", member.name);
        assert!(member.core().repos().get(&repo).unwrap().frozen && member.core().out_of_service().is_none());
    }
    // Once more, and it is as it was.
    other.corrupt_hash();
    group.member("n2").core().subclusters().set_frozen(&Actor::Server, &repo, false).await.unwrap();
    group.commit("default/a", "1").await;
    group.stop().await;
}

/// Such a member gets the missing entries in another way: one append request at a time, with pauses.
#[tokio::test(flavor = "multi_thread")]
async fn a_lagging_member_gets_all_missed_entries() {
    use crate::commit::Propose as _;
    use crate::entry::Op;

    let mut group = Group::start(3).await;
    let leader = group.leader().await.name.clone();
    let away = group.others(&leader).remove(0);
    group.member_mut(&away).kill().await;
    let core = group.leader().await.core().clone();
    let (first, wanted) = (core.view().applied_index(), 2 * crate::raft::FAR_BEHIND);
    while core.view().applied_index() < first + wanted {
        let ticks = (0..64).map(|_| core.inner.proposer.propose_one(Op::Tick));
        futures::future::join_all(ticks).await;
    }
    let revision = group.commit("default/a", "1").await;
    group.member_mut(&away).start().await;
    group.member(&away).core().repos().wait_revision(&name("default"), revision, TIMEOUT).await.unwrap();
    group.converge().await;
    group.stop().await;
}

/// The number of voter sets in this member's log: two in joint consensus.
fn voter_sets(member: &Member) -> usize {
    let metrics = member.core().inner.proposer.raft.metrics().borrow_watched().clone();
    metrics.membership_config.membership().get_joint_config().len()
}

/// Crashes the leader in joint consensus, while it removes itself or another voter. That lasts, because the change
/// needs a third voter, which is down. False if the leader could not begin, because it was replaced for example.
async fn crash_in_joint_consensus(group: &mut Group, leader: &str, removes_itself: bool) -> bool {
    let mut down = group.others(leader);
    let follower = down.remove(0);
    for other in &down {
        group.member_mut(other).kill().await;
    }
    let removed = group.member(if removes_itself { leader } else { &follower }).raft_id;
    let raft = group.member(leader).core().inner.proposer.raft.clone();
    let present = raft.metrics().borrow_watched().membership_config.clone();
    let remaining = present.voter_ids().filter(|id| *id != removed).collect();
    let joint = crate::raft::joint_consensus(present.membership(), remaining);
    let has_begun = tokio::select! {
        () = group.wait("the follower has both voter sets", |group| voter_sets(group.member(&follower)) == 2) => true,
        _ = raft.append_membership(joint, openraft::EntryPayload::Blank, []) => false,
    };
    drop(raft);
    group.member_mut(leader).kill().await;
    for other in &down {
        group.member_mut(other).start().await;
    }
    has_begun
}

/// A leader crashes in joint consensus. The next one has to complete the change, even if that costs itself
/// its vote, and whether or not another change is requested: until then the members of both voter sets look
/// like voters.
#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_completes_joint_consensus_first() {
    let mut group = Group::start(3).await;
    group.join("n4", false).await;
    for (leader_removed, change_requested) in [(true, true), (false, true), (false, false)] {
        let mut in_joint_consensus = false;
        for _ in 0..20 {
            let leader = group.leader().await.name.clone();
            in_joint_consensus = crash_in_joint_consensus(&mut group, &leader, leader_removed).await;
            // As soon as there is a leader, while the group is in joint consensus.
            group.member_mut(&leader).start().await;
            let core = group.leader().await.core().clone();
            if change_requested {
                let wanted = core.view().members[&"n4".parse().unwrap()].voter;
                let done = core.members().set_voter(&Actor::Server, &"n4".parse().unwrap(), !wanted).await;
                assert!(!matches!(done, Err(crate::error::Error::NotPossible(_))), "{done:?}");
            }
            group
                .wait("the voters match the records", |group| {
                    let Some(core) = group.leader_core() else { return false };
                    let (records, members) = (core.view().members.clone(), core.group().members);
                    let voters = records.values().filter(|record| record.voter).count();
                    let mut records = records.values().map(|record| (record.raft_id, record.voter));
                    settled_voters(core) == voters
                        && members.len() == 4
                        && records.all(|record| members.iter().any(|member| (member.raft_id, member.voter) == record))
                })
                .await;
            if in_joint_consensus {
                break;
            }
        }
        assert!(in_joint_consensus, "the leader never crashed in joint consensus");
    }
    for member in &group.members {
        member.core().wait_ready(TIMEOUT).await.unwrap();
    }
    group.commit("default/a", "1").await;
    group.converge().await;
    group.stop().await;
}

/// Kills all other members, and waits until this one reports that it is isolated.
async fn isolate(group: &mut Group, isolated: &str) -> Core {
    let others = group.others(isolated);
    for other in &others {
        group.member_mut(other).kill().await;
    }
    let core = group.member(isolated).core().clone();
    let reports = |_: &Group| matches!(core.readiness(), Readiness::Starting(_) | Readiness::NotReady(_));
    group.wait("it reports that it is isolated", reports).await;
    core
}

async fn start_all(group: &mut Group) {
    for member in &mut group.members {
        if member.running.is_none() {
            member.start().await;
        }
    }
    for member in &group.members {
        member.core().wait_ready(TIMEOUT).await.unwrap();
    }
}

/// openraft keeps reporting the last known leader. Clients and watchers must learn about the isolation all
/// the same.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "release tier"]
async fn an_isolated_member_disconnects_its_watchers() {
    let mut group = Group::start(3).await;
    group.commit("default/a", "1").await;
    group.converge().await;
    // An isolated follower.
    let leader = group.leader().await.name.clone();
    let isolated = group.others(&leader).remove(0);
    let node = "n1".parse().unwrap();
    let serial = group.member(&isolated).core().watches().target(&node).unwrap().record.serial;
    let mut watch = group.member(&isolated).core().watches().repo(&name("default"), None, &[]).unwrap();
    let core = isolate(&mut group, &isolated).await;
    assert!(core.quorum().ensure_connected().is_ok(), "the isolation is not confirmed yet");
    // A client has seen a newer target than this node. The node cannot know whether it exists, and must not
    // return an older one.
    let error = core.watches().target_at_least(&node, Some(serial + 1)).await.unwrap_err();
    assert!(matches!(error, crate::error::Error::NotDone(_)), "{error}");
    assert_eq!(core.watches().target_at_least(&node, Some(serial)).await.unwrap().record.serial, serial);
    let ended = tokio::time::timeout(TIMEOUT, watch.next()).await;
    assert!(matches!(ended, Ok(None)), "the watcher is not disconnected: {ended:?}");
    // An open watch would keep the database open if this member is killed later.
    drop(watch);
    assert!(core.quorum().ensure_connected().is_err());
    start_all(&mut group).await;
    group.wait("it accepts watchers again", |_| core.quorum().ensure_connected().is_ok()).await;
    // In contact again, it knows that there is no newer target: the client saw another cluster's.
    assert_eq!(core.watches().target_at_least(&node, Some(serial + 1)).await.unwrap().record.serial, serial);
    drop(core);
    // An isolated leader.
    let leader = group.leader().await.name.clone();
    let core = isolate(&mut group, &leader).await;
    start_all(&mut group).await;
    drop(core);
    group.commit("default/b", "2").await;
    group.converge().await;
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_member_reports_it_and_serves_nothing() {
    let mut group = Group::start(3).await;
    group.commit("default/a", "1").await;
    group.converge().await;
    let leader = group.leader().await.name.clone();
    let others = group.others(&leader);
    let core = group.member(&leader).core().clone();
    let is_removed = |core: &Core, node: &str| !core.group().members.iter().any(|member| member.node == node);
    // Removed while it is down: it learns that only from the members that it calls.
    group.member_mut(&others[0]).kill().await;
    core.members().remove_node(&Actor::Server, &others[0].parse().unwrap()).await.unwrap();
    group.wait("it is removed from the group", |_| is_removed(&core, &others[0])).await;
    let term = core.group().term;
    group.member_mut(&others[0]).start().await;
    let reports = |group: &Group, node: &str| {
        group.member(node).core().out_of_service().is_some_and(|why| why.contains("no longer a member of the cluster"))
    };
    group.wait("it reports its removal", |group| reports(group, &others[0])).await;
    let removed = group.member(&others[0]).core().clone();
    // A task derives the readiness from that report.
    group.wait("it is out of service", |_| matches!(removed.readiness(), Readiness::OutOfService(_))).await;
    assert!(removed.members().set_voter(&Actor::Server, &others[1].parse().unwrap(), true).await.is_err());
    drop(removed);
    assert_eq!(core.group().term, term, "the removed member started an election");
    // Removed while it runs.
    core.members().remove_node(&Actor::Server, &others[1].parse().unwrap()).await.unwrap();
    group.wait("it is removed from the group", |_| is_removed(&core, &others[1])).await;
    group.wait("it reports its removal", |group| reports(group, &others[1])).await;
    assert_eq!(core.out_of_service(), None);
    let head = core.repos().head(&name("default")).unwrap();
    let request = request(head.revision, vec![put("default/b", "2")]);
    core.commit(&Actor::Server, request).await.unwrap();
    drop(core);
    group.stop().await;
}

/// With one of three voters dead, a live one is not removed: neither the removal nor anything after it could
/// be committed.
#[tokio::test(flavor = "multi_thread")]
async fn a_removal_that_costs_the_quorum_waits() {
    let mut group = Group::start(3).await;
    let leader = group.leader().await.name.clone();
    let others = group.others(&leader);
    let (dead, alive) = (&others[0], &others[1]);
    let id = group.member(alive).raft_id;
    group.member_mut(dead).kill().await;
    let core = group.member(&leader).core().clone();
    core.members().remove_node(&Actor::Server, &alive.parse().unwrap()).await.unwrap();
    let before = core.view().applied_index();
    for number in 0..20 {
        group.commit("default/a", &number.to_string()).await;
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(core.view().applied_index() > before);
    let votes = |core: &Core| {
        let metrics = core.inner.proposer.raft.metrics().borrow_watched().clone();
        metrics.membership_config.voter_ids().any(|voter| voter == id)
    };
    assert!(votes(&core), "it was removed without a quorum");
    // The dead voter is back, and the removal is completed.
    group.member_mut(dead).start().await;
    group.wait("it is removed", |_| !votes(&core)).await;
    drop(core);
    group.member_mut(alive).stop().await;
    group.commit("default/b", "2").await;
    group.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn retries_under_a_key_create_and_copy_once() {
    use crate::core::tests::author;
    use crate::repositories::RequestKey;

    let group = Group::start(3).await;
    let (admin, east, west, south) = (author(), name("east"), name("west"), name("south"));
    let key = |what: &str| Some(RequestKey::new("k", &[what]));
    let mut heads = Vec::new();
    // The same requests through every member, one of which leads.
    for member in &group.members {
        let core = member.core();
        let created =
            core.subclusters().create(&Actor::Server, &east, &admin, Vec::new(), key("create")).await.unwrap();
        let copied = core
            .subclusters()
            .copy_with_history(&Actor::Server, &name("default"), &west, &admin, key("history"))
            .await
            .unwrap();
        let new =
            core.subclusters().copy_tip(&Actor::Server, &name("default"), &south, &admin, key("new")).await.unwrap();
        let over =
            core.subclusters().copy_tip(&Actor::Server, &name("default"), &east, &admin, key("over")).await.unwrap();
        heads.push([created, copied, new, over]);
        // The repository moves on meanwhile; a retry still gets the first answer.
        group.commit("default/moved", &member.name).await;
    }
    assert!(heads.iter().all(|head| head == &heads[0]), "{heads:?}");
    assert_eq!(heads[0].map(|head| head.revision), [1, 1, 1, 2]);
    // Another key, or none, is another request, even for the same copy.
    let core = group.leader().await.core();
    let same = [key("same"), key("the same"), None];
    let mut done = Vec::new();
    for key in same {
        done.push(
            core.subclusters()
                .copy_with_history(&Actor::Server, &name("default"), &name("north"), &admin, key)
                .await
                .is_ok(),
        );
    }
    assert_eq!(done, [true, false, false]);
    for key in [key("again"), None] {
        let core = group.leader().await.core();
        let exists = |done: crate::error::Result<_>| matches!(done, Err(crate::error::Error::Exists { .. }));
        assert!(exists(core.subclusters().create(&Actor::Server, &east, &admin, Vec::new(), key.clone()).await));
        assert!(exists(
            core.subclusters().copy_with_history(&Actor::Server, &name("default"), &west, &admin, key).await
        ));
    }
    group.stop().await;
}

/// Its pending writes will never be committed.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "release tier"]
async fn a_leader_without_quorum_can_be_stopped() {
    let mut group = Group::start(3).await;
    group.converge().await;
    let leader = group.leader().await.name.clone();
    let others = group.others(&leader);
    let core = group.member(&leader).core().clone();
    let ends = tokio_util::sync::CancellationToken::new();
    // It accepts writes for a moment after the others have crashed.
    let writing = tokio::spawn({
        let (core, ends) = (core.clone(), ends.clone());
        async move {
            let mut number = 0;
            while !ends.is_cancelled() {
                number += 1;
                let base = core.repos().head(&name("default")).unwrap().revision;
                let commit = core.commit(&Actor::Server, request(base, vec![put("default/a", &number.to_string())]));
                let _ = tokio::time::timeout(Duration::from_millis(100), commit).await;
            }
        }
    });
    for other in &others {
        group.member_mut(other).kill().await;
    }
    let queued = || core.inner.committer_stats.requests.load(std::sync::atomic::Ordering::Relaxed);
    group
        .wait("no write is answered any more", |_| {
            let before = queued();
            std::thread::sleep(Duration::from_millis(300));
            queued() == before
        })
        .await;
    ends.cancel();
    writing.await.unwrap();
    drop(core);
    let stopped = tokio::time::timeout(TIMEOUT, group.member_mut(&leader).stop()).await;
    assert!(stopped.is_ok(), "shutdown hangs");
    for other in &others {
        group.member_mut(other).start().await;
    }
    group.member_mut(&leader).start().await;
    group.commit("default/b", "2").await;
    group.stop().await;
}

/// A new leader has a join in its log but has not applied it yet: its records lack the new member.
#[tokio::test(flavor = "multi_thread")]
async fn an_unapplied_join_is_not_reverted() {
    let mut group = Group::start(3).await;
    group.converge().await;
    let before = group.leader().await.name.clone();
    let slow = group.members.iter().find(|member| member.name != before).unwrap().name.clone();
    let core = group.member(&slow).core().clone();
    let held = core.inner.proposer.state.pause_apply();
    group.join("n4", true).await;
    let joined = group.member("n4").raft_id;
    group.wait("n4 is a voter in the slow member's log", |group| settled_voters(group.member(&slow).core()) == 4).await;
    let raft = &core.inner.proposer.raft;
    // A read that a deposed leader began may wait forever.
    let leads = || tokio::time::timeout(Duration::from_secs(2), raft.get_read_log_id(ReadPolicy::ReadIndex));
    let deadline = tokio::time::Instant::now() + TIMEOUT;
    while !matches!(leads().await, Ok(Ok(_))) {
        assert!(tokio::time::Instant::now() < deadline, "the slow member does not become the leader");
        let leader = group.leader().await.core().clone();
        drop(leader.inner.proposer.raft.trigger().transfer_leader(core.inner.raft_id).await);
        let _ =
            raft.wait(Some(Duration::from_secs(1))).current_leader(core.inner.raft_id, "the slow member leads").await;
    }
    // Before this, no member would be removed for other reasons.
    let free = |metrics: &Metrics| {
        let answered = metrics.heartbeat.iter().flatten().filter(|(_, at)| at.is_some()).count();
        answered >= 3 && metrics.committed_membership_config.log_id() == metrics.membership_config.log_id()
    };
    raft.wait(Some(TIMEOUT)).metrics(free, "the slow member may change the group").await.unwrap();
    assert!(
        !core.view().members.contains_key(&"n4".parse().unwrap()),
        "the join is applied already, which makes the test void"
    );
    let reconcile =
        crate::lifecycle::reconciler::reconcile_group(&core.inner.proposer, core.inner.raft_id, &core.inner.options);
    let _ = tokio::join!(tokio::time::timeout(Duration::from_secs(2), reconcile), async { drop(held) });
    group.converge().await;
    drop(core);
    group.member_mut(&slow).stop().await;
    let mut log = LogStore::open(&group.member(&slow).data().join("raft"), 1 << 20).unwrap();
    let entries = RaftLogReader::<TypeConfig>::try_get_log_entries(&mut log, ..).await.unwrap();
    let memberships: Vec<_> = entries.iter().filter_map(|entry| entry.get_membership()).collect();
    let mut since = memberships.iter().skip_while(|membership| membership.get_node(&joined).is_none()).peekable();
    assert!(since.peek().is_some(), "{memberships:?}");
    assert!(since.all(|membership| membership.get_node(&joined).is_some()), "{memberships:?}");
    group.stop().await;
}

/// A long batch, or a checkpoint on a slow disk, delays the entries after it. It must not delay sockets and
/// timers, which share threads in this process.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_delayed_apply_does_not_block_the_process() {
    let group = Group::start(3).await;
    group.converge().await;
    let leader = group.leader().await.name.clone();
    let follower = group.members.iter().find(|member| member.name != leader).unwrap().core().clone();
    let state = follower.inner.proposer.state.clone();
    let (paused, is_paused) = tokio::sync::oneshot::channel();
    let (release, released) = std::sync::mpsc::channel();
    let holder = std::thread::spawn(move || {
        let guard = state.pause_apply();
        paused.send(()).unwrap();
        let in_time = released.recv_timeout(TIMEOUT);
        drop(guard);
        in_time
    });
    is_paused.await.unwrap();
    let before = follower.figures().applied;
    // Longer than the interval of its maintenance.
    let since = std::time::Instant::now();
    let mut number = 0;
    while since.elapsed() < Duration::from_millis(500) {
        number += 1;
        group.commit("default/a", &number.to_string()).await;
    }
    assert_eq!(follower.figures().applied, before, "applying was not paused");
    release.send(()).unwrap();
    assert!(holder.join().unwrap().is_ok(), "the process was blocked");
    drop(follower);
    group.converge().await;
    group.stop().await;
}
