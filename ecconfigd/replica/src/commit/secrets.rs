//! What a commit may do with secrets. This is the part of the gate that needs the stored versions and the services.
//!
//! [`config_plan::control::by_secret`] has the rules for `control`.

use std::collections::BTreeSet;
use std::time::Instant;

use config_documents::files::MAX_DOCUMENT_BYTES;
use config_documents::secrets::{Reference, name_at};
use config_plan::Comparison;
use config_plan::control::Verdict;
use config_plan::control::by_secret::{self, Stored};
use config_plan::gate::{MAX_MISTAKES, Mistake};
use config_plan::secrets::ungranted;
use repos::Oid;

use super::authority::{Authority, mounted};
use super::gate_check::Proposed;
use crate::ahead::AheadRecord;
use crate::entry::{RepoName, SecretId, SecretRecord};
use crate::error::{Error, Result};
use crate::tree_files::{TreeFiles, in_repository};

/// What a commit that names a version without a value has to do with lost commits.
enum Recovery {
    /// It brings them back. Their nodes still have the value.
    Recovers,
    /// It brings them back, but would replace a newer value. The nodes have dropped the lost one for that.
    Superseded,
    Unrelated,
}

impl Authority<'_> {
    /// Returns what the gate refuses. An error if the client lacks a permission.
    pub(super) fn check_secrets(&self, deadline: Instant) -> Result<Vec<Mistake>> {
        let mut mistakes = Vec::new();
        // Nothing may hold up the cluster's own revert.
        if self.builder.client.actor.client().is_none() {
            return Ok(mistakes);
        }
        // A copy has none of the values, which the diagnosis reports.
        for (repo, proposed) in self.proposed.iter().filter(|(_, proposed)| !proposed.is_copy) {
            let paths = proposed.changes.iter().filter_map(|change| change.path.as_str());
            for path in paths.filter(|path| name_at(path).is_some()) {
                mistakes.extend(self.check_reference(repo, proposed, path)?);
            }
        }
        let view = &self.builder.view;
        if self.builder.client.is_limited() || !view.declarations.is_empty() {
            for subcluster in view.repos.keys().filter(|name| !name.is_global()) {
                mistakes.extend(self.check_uses(subcluster, deadline)?);
            }
        }
        mistakes.truncate(MAX_MISTAKES);
        Ok(mistakes)
    }

    fn check_reference(&self, repo: &RepoName, proposed: &Proposed<'_>, path: &str) -> Result<Option<Mistake>> {
        // The gate has refused an invalid one.
        let read = |tree| Reference::read(&TreeFiles::new(proposed.reader, tree), path).ok().flatten();
        let (was, is) = (read(proposed.before), read(proposed.tree));
        let index = |secret: &Option<Reference>| -> Result<Option<u64>> {
            let Some(secret) = secret else { return Ok(None) };
            let record: Option<SecretRecord> = self.builder.state.secret(&SecretId::of(repo, secret))?;
            Ok(record.map(|record| record.index))
        };
        let (earlier, later) = (index(&was)?, index(&is)?);
        let before = was.as_ref().map(|reference| Stored { reference, sequence: earlier });
        let after = is.as_ref().map(|reference| Stored { reference, sequence: later });
        if by_secret::only_sets_new_value(before, after) != Verdict::Free {
            let name = name_at(path).unwrap_or_default().escape_debug();
            self.require_all(repo, &format!("it does more to the secret {name} than to set a new value"))?;
        }
        let is_new = |is: &Reference| was.as_ref().is_none_or(|was| was.version != is.version);
        let Some(is) = is.filter(|is| later.is_none() && is_new(is)) else { return Ok(None) };
        let Reference { name, version, .. } = &is;
        let mistake = match self.recovery(repo, proposed, path, version, was.as_ref())? {
            Recovery::Recovers => return Ok(None),
            Recovery::Unrelated => Mistake::whole(
                path,
                format!("the servers have no version {version} of this secret: it was destroyed, or never set"),
            )
            .with_hint(format!("`eccfg secret set {name}` stores a value")),
            Recovery::Superseded => Mistake::whole(
                path,
                format!("the servers have lost version {version} of this secret, and it has been set again since"),
            )
            .with_hint("keep the version that main has"),
        };
        Ok(Some(Mistake { repo: repo.to_string(), ..mistake }))
    }

    /// Whether a version without a value comes from commits that the cluster has lost. `was` is the secret on `main`.
    fn recovery(
        &self,
        repo: &RepoName,
        proposed: &Proposed<'_>,
        path: &str,
        version: &str,
        was: Option<&Reference>,
    ) -> Result<Recovery> {
        let reader = proposed.reader;
        let main = self.builder.view.head(repo).map_or(Oid::NULL, |head| head.commit);
        // A node has reported the id of a lost head, so it need not be that of a commit.
        let version_at = |commit: Oid| {
            let files = TreeFiles::new(reader, reader.tree_of(commit).ok()?);
            Some(Reference::read(&files, path).ok()??.version)
        };
        for lost in self.lost_heads(repo)?.into_iter().filter(|lost| reader.contains(*lost)) {
            if version_at(lost).is_none_or(|named| named != version) {
                continue;
            }
            let common = if main.is_null() { None } else { reader.merge_base(lost, main).map_err(Error::internal)? };
            // Once `main` has the lost commits, their versions are like destroyed ones.
            if common == Some(lost) {
                continue;
            }
            let common_version = common.and_then(version_at);
            let is_set_again = was.is_some_and(|was| common_version.as_ref() != Some(&was.version));
            return Ok(if is_set_again { Recovery::Superseded } else { Recovery::Recovers });
        }
        Ok(Recovery::Unrelated)
    }

    /// The commits of a repository that the finding `commits-lost` names, or has named.
    fn lost_heads(&self, repo: &RepoName) -> Result<BTreeSet<Oid>> {
        let view = &self.builder.view;
        let quarantined = view.rebuilds.values().filter_map(|rebuild| rebuild.lost.get(repo));
        let mut heads: BTreeSet<Oid> = quarantined.map(|head| head.commit).collect();
        for node in view.nodes.keys() {
            let ahead = AheadRecord::parse(self.builder.state.report(node, AheadRecord::NAME)?);
            heads.extend(ahead.lost.get(repo.as_str()).and_then(|head| head.commit.parse::<Oid>().ok()));
        }
        Ok(heads)
    }

    fn check_uses(&self, subcluster: &RepoName, deadline: Instant) -> Result<Vec<Mistake>> {
        let changed = self.paths(subcluster, |_, _| true);
        if changed.is_empty() {
            return Ok(Vec::new());
        }
        let before = self.both(subcluster, |repo| repo.before, MAX_DOCUMENT_BYTES)?;
        let after = self.both(subcluster, |repo| repo.tree, MAX_DOCUMENT_BYTES)?;
        let (before, after, nodes) = (&mounted(&before), &mounted(&after), &self.builder.view.specs(subcluster));
        let comparison = Comparison { subcluster: subcluster.as_str(), nodes, before, after, changed: &changed };
        if self.builder.client.is_limited() {
            self.check_secret_permissions(subcluster, comparison)?;
        }
        let placed = |mistake: Mistake| {
            let (repo, file) = in_repository(subcluster, &mistake.file);
            Mistake { repo: repo.to_string(), file: file.to_owned(), ..mistake.clone() }
        };
        Ok(ungranted(comparison, deadline).map_err(Error::internal)?.into_iter().map(placed).collect())
    }

    fn check_secret_permissions(&self, subcluster: &RepoName, comparison: Comparison<'_>) -> Result<()> {
        for (secret, node) in by_secret::regrouped(comparison).map_err(Error::internal)? {
            let why = format!("the groups of {node} decide which secrets it gets");
            self.require_all(&SecretId::of(subcluster, &secret).repo, &why)?;
        }
        let client = &self.builder.client;
        let lacking = self.paths(subcluster, |repo, change| !client.controls(repo, change));
        for rule in [by_secret::templates_name_no_secret, by_secret::variables_keep_their_secrets] {
            let verdict = rule(Comparison { changed: &lacking, ..comparison }).map_err(Error::internal)?;
            if let Verdict::NeedsControl(path) = verdict {
                let (user, file) = (client.user(), self.shown(subcluster, &path));
                let message = format!("{user} needs the permission control for this change: {file} uses a secret");
                return Err(self.lacks_control(message));
            }
        }
        Ok(())
    }

    fn require_all(&self, repo: &RepoName, why: &str) -> Result<()> {
        let client = &self.builder.client;
        let action = crate::state::Action::GrantSecrets(repo);
        if client.permissions.as_ref().is_none_or(|permissions| permissions.allow(action)) {
            return Ok(());
        }
        let user = client.user();
        let why = format!("{user} needs the permission control over all of {repo} for this change: {why}");
        Err(client.forbidden(why, &[action]))
    }
}
