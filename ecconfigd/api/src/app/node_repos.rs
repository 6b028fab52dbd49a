//! The repositories that a node reads, at the heads of one moment.

use std::collections::BTreeMap;

use config_documents::Mounted;
use ecconfigd_replica::entry::{Head, RepoName};
use ecconfigd_replica::tree_files::TreeFiles;

use super::App;
use crate::problem::ApiError;

/// Snapshot of the two repositories that a node reads.
pub(crate) struct NodeRepos {
    subcluster: (repos::Store, Head, RepoName),
    global: (repos::Store, Head),
}

impl NodeRepos {
    pub(crate) fn current(app: &App, subcluster: &RepoName) -> Result<Self, ApiError> {
        let global = RepoName::global();
        let heads = app.core.repos().heads(&[subcluster, &global])?;
        let [subcluster_head, global_head] = heads[..] else {
            return Err(ApiError::internal_text("two heads were asked for"));
        };
        Ok(Self {
            subcluster: (
                app.core.repos().store(subcluster)?,
                committed(subcluster, subcluster_head)?,
                subcluster.clone(),
            ),
            global: (app.core.repos().store(&global)?, global_head),
        })
    }

    /// The same repositories at other heads.
    pub(crate) fn at(&self, subcluster: Head, global: Head) -> Self {
        let (store, _, name) = &self.subcluster;
        Self { subcluster: (store.clone(), subcluster, name.clone()), global: (self.global.0.clone(), global) }
    }

    pub(crate) fn global_head(&self) -> Head {
        self.global.1
    }

    /// That of the subcluster's repository.
    pub(crate) fn head(&self) -> Head {
        self.subcluster.1
    }

    pub(crate) fn heads(&self) -> BTreeMap<String, ec_wire::Head> {
        let (_, head, name) = &self.subcluster;
        [(name.to_string(), (*head).into()), ("global".to_owned(), self.global.1.into())].into()
    }

    pub(crate) fn open(&self) -> Result<Mounted<TreeFiles, TreeFiles>, ApiError> {
        let (store, head, _) = &self.subcluster;
        Ok(Mounted {
            subcluster: TreeFiles::of_commit(store.reader()?, head.commit)?,
            global: TreeFiles::of_commit(self.global.0.reader()?, self.global.1.commit)?,
        })
    }
}

/// The head of a repository that has a revision. One that was created empty has none until the first push.
pub(crate) fn committed(repo: &RepoName, head: Head) -> Result<Head, ApiError> {
    if head.commit.is_null() {
        return Err(ApiError::not_found(format!("{repo} is empty")).hint("push or commit to it first"));
    }
    Ok(head)
}
