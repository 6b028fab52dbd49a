//! Objects that no reference reaches any more, in a group.
#![allow(clippy::unwrap_used)]

use repos::{Oid, RefName};

use super::*;
use crate::commit::{PushCommand, PushRequest};
use crate::core::tests::{BRANCH, author, push_branch, text_at};

/// The log still has what a member missed while the others removed it.
#[tokio::test(flavor = "multi_thread")]
async fn deleted_branch_is_pruned_while_a_member_is_away() {
    let limits = CoreLimits { prune_interval: Duration::ZERO, checkpoint_entries: 1, ..CoreLimits::default() };
    let mut group = Group::with(1, limits).await;
    group.join("n2", false).await;
    group.converge().await;
    group.member_mut("n2").stop().await;
    group.member_mut("n2").limits.prune_interval = Duration::MAX;

    let (repo, core) = (name("default"), group.member("n1").core().clone());
    let has = |core: &Core, commit| core.repos().store(&repo).unwrap().reader().unwrap().contains(commit);
    let topic = push_branch(&core).await;
    assert!(has(&core, topic));
    let commands = vec![PushCommand { name: RefName::try_from(BRANCH).unwrap(), old: topic, new: Oid::NULL }];
    let deletion = PushRequest { repo: repo.clone(), author: author(), commands, atomic: false, quarantine: None };
    assert!(core.push(&Actor::Server, deletion).await.unwrap().refs.iter().all(|(_, result)| result.is_ok()));
    // Maintenance follows commits.
    let (deadline, mut commits) = (tokio::time::Instant::now() + TIMEOUT, 0);
    while has(&core, topic) {
        assert!(tokio::time::Instant::now() < deadline, "the branch is not pruned");
        commits += 1;
        group.commit("default/n", &commits.to_string()).await;
    }
    drop(core);

    group.member_mut("n2").start().await;
    group.converge().await;
    assert!(has(group.member("n2").core(), topic));
    for member in &group.members {
        let head = member.core().repos().head(&repo).unwrap().commit;
        assert_eq!(text_at(member.core(), head, "default/n"), Some(commits.to_string()), "{}", member.name);
    }
    group.stop().await;
}
