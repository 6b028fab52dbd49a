//! The secrets of one repository on the servers, and commits of their files.

use std::collections::BTreeSet;

use config_documents::hint::nearest;
use config_documents::secrets::{Reference, path_of};
use ec_daemon::client::{Call, escape};
use ec_wire::name_lists::with_commas;
use ec_wire::{ClientError, GLOBAL, NodeInfo, RevisionSpec, SecretBytes, SecretGrant, SecretVersion};
use repos::worktree::WorkingCopy;
use repos::{Mode, RepoPath};

use crate::client::{ConfigClient, random_key};
use crate::commands::commit::{self, Delivery, RepoPart};
use crate::commands::stored;
use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;
use crate::working_copy::shown_path;

#[derive(clap::Args, Debug)]
pub struct CommitOptions {
    /// The repository [default: the one at the working copy's root]
    #[arg(long, value_name = "NAME")]
    pub repo: Option<String>,
    /// The commit message
    #[arg(short, long, value_name = "TEXT")]
    message: Option<String>,
    #[command(flatten)]
    delivery: Delivery,
}

pub struct Repository {
    pub name: String,
    pub client: ConfigClient,
    wc: Option<WorkingCopy>,
    base: u64,
}

impl Repository {
    pub async fn open(named: Option<&str>, cx: &mut Context<'_>) -> Result<Self, CommandError> {
        let wc = cx.working_copy_if_any()?;
        let name = cx.repo_or_outer(named, wc.as_ref());
        let client = cx.connect(wc.as_ref(), Access::User).await?;
        let base = client.base(&name).await?.revision;
        Ok(Self { name, client, wc, base })
    }

    /// A secret as `main` has it.
    pub async fn reference(&self, name: &str) -> Result<Option<Reference>, CommandError> {
        let path = path_of(name);
        let parsed = self.client.file(&self.name, &path, self.base).await?.map(|data| Reference::parse(&path, &data));
        parsed.transpose().map_err(|mistakes| CommandError::caused_by("the file of the secret is invalid", mistakes))
    }

    /// Returns the new version. A repeated request only leaves one that nothing uses.
    pub async fn store(&self, name: &str, value: &SecretBytes) -> Result<SecretVersion, ClientError> {
        self.client.api().post_json_idempotent(&self.url(name), value, &random_key()).await
    }

    pub async fn destroy(&self, name: &str, version: &str) -> Result<(), ClientError> {
        self.client.api().send(Call::delete(&format!("{}/{}", self.url(name), escape(version)))).await.map(drop)
    }

    fn url(&self, name: &str) -> String {
        format!("/api/v1/repos/{}/secrets/{}", escape(&self.name), escape(name))
    }

    /// Commits the files of secrets, each with its name. `None` deletes one. `verb` begins the default message.
    pub async fn commit(
        &self,
        verb: &str,
        secrets: &[(&str, Option<Reference>)],
        options: &CommitOptions,
        cx: &mut Context<'_>,
    ) -> Result<u8, CommandError> {
        let wc = self.wc.as_ref();
        let mut part = RepoPart { base: RevisionSpec::Number(self.base), changes: Vec::new(), lines: Vec::new() };
        for (name, reference) in secrets {
            let text = path_of(name);
            let path =
                RepoPath::new(text.as_str()).map_err(|error| CommandError::caused_by("the name is invalid", error))?;
            let (action, change) = match reference {
                Some(reference) => ("Sending", stored::file(path, Mode::File.to_string(), reference.text().into())),
                None => ("Deleting", stored::deletion(&path)),
            };
            part.lines.push((action, shown_path(wc, &self.name, &text)));
            part.changes.push(change);
        }
        let names: Vec<&str> = secrets.iter().map(|(name, _)| *name).collect();
        let noun = if names.len() == 1 { "secret" } else { "secrets" };
        let message = options.message.clone().unwrap_or_else(|| format!("{verb} the {noun} {}", names.join(", ")));
        let grants: Vec<_> = secrets.iter().filter_map(|(_, secret)| Some(&secret.as_ref()?.grant)).collect();
        // Before the commit, because its wait would fail on these nodes.
        let nodes = self.client.nodes().await.unwrap_or_default();
        warn_of_misspelt(&grants, &nodes, cx);
        self.warn_of_unapproved(&grants, nodes, cx);
        commit::deliver(&options.delivery, stored::request_of(&self.name, part), message, &self.client, wc, cx).await
    }

    /// Names the nodes that these grants cover, and that would get no value all the same. It is only advice.
    fn warn_of_unapproved(&self, grants: &[&SecretGrant], mut nodes: Vec<NodeInfo>, cx: &mut Context<'_>) {
        nodes.retain(|node| node.needs_approval && (self.name == GLOBAL || node.subcluster == self.name));
        nodes.retain(|node| grants.iter().any(|grant| grant.covers(&node.name, &node.groups)));
        let pools: BTreeSet<&String> = nodes.iter().filter_map(|node| Some(&node.pool.as_ref()?.name)).collect();
        for pool in pools {
            cx.ui.warning(format!(
                "the pool {pool} gets no secrets until an administrator runs \
                 `eccfg node token --pool {pool} --allow-secrets`"
            ));
        }
        let names: Vec<&str> = nodes.iter().filter(|node| node.pool.is_none()).map(|node| node.name.as_str()).collect();
        if !names.is_empty() {
            cx.ui.warning(format!(
                "{} will get no secrets without an approval; if you trust the machines, run `eccfg node approve {}`",
                with_commas(&names),
                names.join(" ")
            ));
        }
    }
}

/// A grant may name a service that is yet to be declared, so only a name close to a known one gets a warning.
fn warn_of_misspelt(grants: &[&SecretGrant], nodes: &[NodeInfo], cx: &mut Context<'_>) {
    let known: BTreeSet<&str> = nodes.iter().flat_map(|node| node.services.keys()).map(String::as_str).collect();
    let granted: BTreeSet<&str> = grants.iter().flat_map(|grant| &grant.services).map(String::as_str).collect();
    for name in granted.difference(&known) {
        if let Some(meant) = nearest(name, known.iter().copied()) {
            cx.ui.warning(format!("no node has the service {name}; did you mean {meant}?"));
        }
    }
}
