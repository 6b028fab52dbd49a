//! Finds the commit that has removed the last file of a service.
//!
//! The search goes back from some revisions, in the repository whose commit is the newer one. At a merge it follows a
//! parent in which the service has no file either.

use agent_core::Heads;
use agent_core::work::files::Removal;
use config_plan::{PlanError, Planner};
use ec_client::update::UpdateError;
use ec_wire::spec::NodeSpec;
use ec_wire::sync::blocking;
use ec_wire::{Head, Revert};
use repos::CommitInfo;

use super::Effects;
use super::driver::Servers;
use super::error::UpdaterError;
use super::tree::{Tree, commit_of};
use crate::install::InstallError;

/// One service in the trees of the history.
#[derive(Clone)]
struct Search {
    tree: Tree,
    spec: NodeSpec,
    service: String,
    /// A rule that a file must be absent counts as a file.
    counts_absent: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Presence {
    Undeclared,
    Empty,
    HasFiles,
}

/// The commit that has removed the last file.
struct Remover {
    repo: String,
    /// The commits of both repositories after it. Their revisions are those at which the search began.
    after: Heads,
    /// The service has left together with its files.
    undeclares: bool,
}

impl Effects {
    pub(super) async fn find_removal(
        &self,
        service: String,
        counts_absent: bool,
        at: Heads,
        commits: u64,
        servers: &impl Servers,
    ) -> Result<Removal, UpdaterError> {
        let search = Search { tree: self.tree.clone(), spec: self.spec(), service, counts_absent };
        if search.has_files(&at).await? {
            return Ok(Removal::HasFiles);
        }
        let searching = search.clone();
        let found = blocking(move || searching.remover(at, commits)).await.map_err(UpdateError::Died)??;
        let Some(Remover { repo, after, undeclares }) = found else { return Ok(Removal::Nothing) };

        let Head { revision, commit } = &after[&repo];
        let mut reverts = servers.reverts(&repo, revision.saturating_sub(commits), *revision).await?;
        reverts.sort_by_key(|revert| revert.revision);
        let Some(position) = reverts.iter().position(|revert| revert.commit == *commit) else {
            return Ok(if undeclares { Removal::WithService } else { Removal::Commit });
        };
        let mut restored = restored_by(&reverts[position], &repo, &after, servers).await?;
        // The commits that have given it files may have been reverted oldest first.
        for earlier in reverts[..position].iter().rev() {
            let since = restored[&repo].revision;
            if earlier.revision <= since || earlier.after >= since || !search.has_files(&restored).await? {
                continue;
            }
            let [before, reverted] =
                [&earlier.replaced, &earlier.commit].map(|commit| with_commit(&after, &repo, commit));
            if self.changed_services(&before, &reverted).await?.contains_key(&search.service) {
                restored = restored_by(earlier, &repo, &after, servers).await?;
            }
        }
        Ok(Removal::Revert(restored))
    }
}

/// Returns these revisions, with one repository as it was before the commits that a revert undoes.
async fn restored_by(
    revert: &Revert,
    repo: &str,
    heads: &Heads,
    servers: &impl Servers,
) -> Result<Heads, UpdaterError> {
    let mut restored = heads.clone();
    restored
        .insert(repo.to_owned(), Head { revision: revert.after, commit: servers.commit(repo, revert.after).await? });
    Ok(restored)
}

fn with_commit(heads: &Heads, repo: &str, commit: &str) -> Heads {
    let mut heads = heads.clone();
    heads.entry(repo.to_owned()).and_modify(|head| commit.clone_into(&mut head.commit));
    heads
}

impl Search {
    async fn has_files(&self, heads: &Heads) -> Result<bool, UpdaterError> {
        let search = self.clone();
        let heads = heads.clone();
        Ok(blocking(move || search.presence(&heads)).await.map_err(UpdateError::Died)?? == Presence::HasFiles)
    }

    /// Blocks.
    fn remover(&self, mut heads: Heads, commits: u64) -> Result<Option<Remover>, UpdaterError> {
        for _ in 0..commits {
            let Some((repo, commit)) = self.newest_with_parents(&heads)? else { break };
            let mut earlier = None;
            for parent in &commit.parents {
                let parent = with_commit(&heads, &repo, &parent.to_string());
                if earlier.is_none() && self.presence(&parent)? != Presence::HasFiles {
                    earlier = Some(parent);
                }
            }
            let Some(earlier) = earlier else {
                let undeclares = self.presence(&heads)? == Presence::Undeclared;
                return Ok(Some(Remover { repo, after: heads, undeclares }));
            };
            heads = earlier;
        }
        Ok(None)
    }

    fn newest_with_parents(&self, heads: &Heads) -> Result<Option<(String, CommitInfo)>, UpdaterError> {
        let mut commits = Vec::new();
        for (repo, head) in heads {
            let reader = self.tree.wc.objects(repo).map_err(|error| self.tree.failed(error))?.reader()?;
            commits.push((repo.clone(), reader.commit(commit_of(head)?)?));
        }
        commits.retain(|(_, commit)| !commit.parents.is_empty());
        Ok(commits.into_iter().max_by_key(|(_, commit)| commit.committer.time_s))
    }

    /// Nodes refuse a tree with mistakes, so it has given the service no files.
    fn presence(&self, heads: &Heads) -> Result<Presence, UpdaterError> {
        let files = self.tree.files_at(heads)?;
        let found = Planner::new(&files).and_then(|planner| {
            let plan = planner.plan_only(&self.spec, &[]);
            if let Some(error) = plan.mistake.clone().filter(PlanError::is_worth_retrying) {
                return Err(error);
            }
            let own = plan.services.iter().find(|one| one.service.name() == self.service && !one.service.is_sources());
            let Some(own) = own else { return Ok(Presence::Undeclared) };
            let file = if self.counts_absent { own.any_name()? } else { own.any_file()? };
            Ok(if file.is_some() { Presence::HasFiles } else { Presence::Empty })
        });
        match found {
            Ok(presence) => Ok(presence),
            Err(PlanError::Mistake(_)) => Ok(Presence::Empty),
            Err(error) => Err(InstallError::Template(error).into()),
        }
    }
}
