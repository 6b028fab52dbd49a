//! The documents that our programs read.
//!
//! Each has a raw form, which is the document as written: every key is optional, so that it also fits a
//! single layer. Its resolved form is complete: it has defaults, references are resolved and contradictions
//! refused. The values of a raw form are already valid by themselves (an address is an address);
//! [`Schema::resolve`] validates the rules that need the whole document or the cluster's nodes.

pub mod agent;
pub mod boot;
pub mod cidr;
pub mod cluster;
pub mod commands;
pub mod console_certificate;
pub mod databases;
pub mod declared_files;
pub mod downloads;
pub mod duravip;
pub mod eccfg;
pub mod ecconfigd;
pub mod heartbeat;
pub mod log_input;
pub mod log_sink;
pub mod logd;
pub mod logd_notes;
pub mod logins;
pub mod migration;
pub mod oidc;
pub mod outbound;
pub mod path_pattern;
mod patterns;
pub mod prerequisites;
pub mod rollout_policy;
pub mod service_order;
pub mod values;

use std::collections::BTreeSet;
use std::fmt;

use serde::de::DeserializeOwned;

use self::cluster::Cluster;
use super::decode;
use super::effective::Effective;
use super::location::{KeyPath, Location, Position};
use super::mistake::{Mistake, Mistakes};
use super::parse::Document;

/// The documents with a schema.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum DocumentKind {
    /// `global/cluster.toml`: the nodes.
    Cluster,
    /// `duravip.toml`: virtual addresses.
    Duravip,
    /// `logd.toml`: journals and managers.
    Logd,
    /// `cidr.toml`: series.
    Cidr,
    /// Node-local `boot.toml`: how the working copy is updated.
    Boot,
    /// Node-local `agent.toml`: services to check and reload.
    Agent,
    /// Node-local `ecconfigd.toml`: the server.
    Ecconfigd,
    /// `~/.config/eccluster/eccfg.toml`: a user's servers and credentials.
    Eccfg,
}

impl DocumentKind {
    pub const ALL: [Self; 8] =
        [Self::Cluster, Self::Duravip, Self::Logd, Self::Cidr, Self::Boot, Self::Agent, Self::Ecconfigd, Self::Eccfg];

    /// The documents that are read from repositories.
    pub const IN_REPOSITORIES: [Self; 4] = [Self::Cluster, Self::Duravip, Self::Logd, Self::Cidr];

    pub fn file_name(self) -> &'static str {
        match self {
            Self::Cluster => "cluster.toml",
            Self::Duravip => "duravip.toml",
            Self::Logd => "logd.toml",
            Self::Cidr => "cidr.toml",
            Self::Boot => "boot.toml",
            Self::Agent => "agent.toml",
            Self::Ecconfigd => "ecconfigd.toml",
            Self::Eccfg => "eccfg.toml",
        }
    }

    pub fn of_file_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| kind.file_name() == name)
    }

    /// True for documents that are read from a path on the machine and never from a repository.
    pub fn is_node_local(self) -> bool {
        !Self::IN_REPOSITORIES.contains(&self)
    }

    /// Validates a single layer: keys and values must be right, nothing needs to be complete.
    pub fn check_layer(self, document: &Document) -> Mistakes {
        match self {
            Self::Cluster => check_layer::<Cluster>(document),
            Self::Duravip => check_layer::<duravip::Duravip>(document),
            Self::Logd => check_layer::<logd::Logd>(document),
            Self::Cidr => check_layer::<cidr::Cidr>(document),
            Self::Boot => check_layer::<boot::Boot>(document),
            Self::Agent => check_layer::<agent::Agent>(document),
            Self::Ecconfigd => check_layer::<ecconfigd::Ecconfigd>(document),
            Self::Eccfg => check_layer::<eccfg::Eccfg>(document),
        }
    }

    /// Validates an effective document by all rules that the program applies when it reads it.
    pub fn check_effective(self, effective: &Effective, context: &Context<'_>) -> Mistakes {
        self.examine(effective, context).mistakes
    }

    /// The same, with notes about what the program accepts.
    pub fn examine(self, effective: &Effective, context: &Context<'_>) -> Examined {
        match self {
            Self::Cluster => examine::<Cluster>(effective, context),
            Self::Duravip => examine::<duravip::Duravip>(effective, context),
            Self::Logd => examine::<logd::Logd>(effective, context),
            Self::Cidr => examine::<cidr::Cidr>(effective, context),
            Self::Boot => examine::<boot::Boot>(effective, context),
            Self::Agent => examine::<agent::Agent>(effective, context),
            Self::Ecconfigd => examine::<ecconfigd::Ecconfigd>(effective, context),
            Self::Eccfg => examine::<eccfg::Eccfg>(effective, context),
        }
    }
}

impl fmt::Display for DocumentKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.file_name())
    }
}

/// The resolved form of a document.
pub trait Schema: Sized {
    const KIND: DocumentKind;

    /// The document as written.
    type Raw: DeserializeOwned;

    /// Adds the keys that a node-local document takes from other files of the machine.
    fn complete(_document: &mut Document) -> Result<(), Mistakes> {
        Ok(())
    }

    /// Resolves and validates the document. Mistakes go to `check`; if there are any, the caller discards the
    /// result, so invalid parts may have any value.
    fn resolve(raw: Self::Raw, context: &Context<'_>, check: &mut Checker<'_>) -> Self;
}

/// The cluster's nodes and the document's owner, which references in it are validated against.
#[derive(Debug, Clone, Copy)]
pub struct Context<'a> {
    pub cluster: &'a Cluster,
    pub subcluster: &'a str,
    /// `None` for a document that all nodes of the subcluster share.
    pub node: Option<&'a str>,
}

impl Context<'_> {
    /// True for the nodes that a document may name: those of `cluster.toml`, and the node itself. When
    /// `cluster.toml` defines no nodes, as in a cluster of one machine, any name is accepted.
    pub fn knows(&self, node: &str) -> bool {
        self.cluster.nodes.is_empty() || self.node == Some(node) || self.cluster.nodes.contains_key(node)
    }

    /// The names that a document may use.
    pub fn known_nodes(&self) -> BTreeSet<&str> {
        self.cluster.nodes.keys().map(String::as_str).chain(self.node).collect()
    }

    /// True for a node of another subcluster.
    pub fn is_foreign(&self, node: &str) -> bool {
        self.node != Some(node) && self.cluster.nodes.get(node).is_some_and(|known| known.subcluster != self.subcluster)
    }
}

/// What is wrong with an effective document.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Examined {
    pub mistakes: Mistakes,
    /// What concerns nodes that `cluster.toml` does not name (yet). It has no effect. Programs of cluster
    /// version 1 refuse the document because of it.
    pub unknown_nodes: Mistakes,
}

/// Collects the mistakes about an effective document, each with the location of its key.
pub struct Checker<'a> {
    effective: &'a Effective,
    mistakes: Mistakes,
    unknown_nodes: Mistakes,
}

impl<'a> Checker<'a> {
    pub fn new(effective: &'a Effective) -> Self {
        Self { effective, mistakes: Mistakes::new(), unknown_nodes: Mistakes::new() }
    }

    pub fn refuse(&mut self, path: &KeyPath, message: impl Into<String>) {
        self.mistakes.push(self.effective.mistake(path, message));
    }

    pub fn refuse_with_hint(&mut self, path: &KeyPath, message: impl Into<String>, hint: impl Into<String>) {
        self.mistakes.push(self.effective.mistake(path, message).with_hint(hint));
    }

    /// Reports a missing key of the table at a path.
    pub fn missing(&mut self, table: &KeyPath, key: &str) {
        let mistake = self.effective.mistake(table, format!("the key \"{key}\" is missing"));
        self.mistakes.push(mistake.with_key(&table.key(key)));
    }

    /// Notes an unknown node and suggests the nearest name.
    pub fn unknown_node(&mut self, path: &KeyPath, node: &str, context: &Context<'_>) {
        let hint = super::hint::nearest(node, context.known_nodes())
            .map_or("nodes are named in global/cluster.toml".to_owned(), |near| format!("did you mean \"{near}\"?"));
        let message = format!("no node is called \"{}\"", super::location::shortened(node));
        self.note_about_unknown(path, message, hint);
    }

    /// Notes what is wrong only for nodes that `cluster.toml` does not name.
    pub fn note_about_unknown(&mut self, path: &KeyPath, message: impl Into<String>, hint: impl Into<String>) {
        self.unknown_nodes.push(self.effective.mistake(path, message).with_hint(hint));
    }

    pub fn finish(self) -> Mistakes {
        self.mistakes.sorted()
    }

    fn examined(self) -> Examined {
        Examined { mistakes: self.mistakes.sorted(), unknown_nodes: self.unknown_nodes.sorted() }
    }
}

/// Validates one layer against a schema.
pub fn check_layer<S: Schema>(document: &Document) -> Mistakes {
    let anchor = Location { file: document.file.clone(), at: Position::START };
    decode::check_layer::<S::Raw>(&document.root, &anchor)
}

/// Deserializes, resolves and validates an effective document.
pub fn resolve<S: Schema>(effective: &Effective, context: &Context<'_>) -> Result<S, Mistakes> {
    let raw = effective.decode::<S::Raw>()?;
    let mut checker = Checker::new(effective);
    let resolved = S::resolve(raw, context, &mut checker);
    checker.finish().into_result(resolved)
}

fn examine<S: Schema>(effective: &Effective, context: &Context<'_>) -> Examined {
    let raw = match effective.decode::<S::Raw>() {
        Ok(raw) => raw,
        Err(mistakes) => return Examined { mistakes, ..Examined::default() },
    };
    let mut checker = Checker::new(effective);
    drop(S::resolve(raw, context, &mut checker));
    checker.examined()
}

/// The mistake for a document at a path where it is never read from.
pub fn misplaced(kind: DocumentKind, path: &str) -> Option<Mistake> {
    let name = kind.file_name();
    if kind.is_node_local() {
        let message = format!("{name} belongs to one machine and is never read from a repository");
        return Some(
            Mistake::whole(path, message).with_hint(format!("keep it in /etc/eccluster on the node as {name}")),
        );
    }
    if kind == DocumentKind::Cluster && path != "global/cluster.toml" {
        let message = "cluster.toml is read from the repository \"global\" only";
        return Some(Mistake::whole(path, message).with_hint("move its content to global/cluster.toml"));
    }
    None
}
