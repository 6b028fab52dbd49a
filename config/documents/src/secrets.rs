//! What git knows of a secret: `.secrets/NAME.ref.toml` at the root of a repository has its version and its grant.
//!
//! One file for each secret, so that two rotations never conflict, and permissions for paths can name one secret. The
//! ending keeps a secret called `logd` from looking like a document.

use std::collections::BTreeSet;

use serde::Deserialize;

pub use super::secret_name::name_error;
use super::{ConfError, Document, Effective, FileKind, Files, FilesError, Mistake, Mistakes, NodeConf};
use ec_wire::SecretGrant;
use ec_wire::names::node_name_error;

const DIRECTORY: &str = ".secrets";
const ENDING: &str = ".ref.toml";
const IN_GLOBAL: &str = "global/";
/// The hex digits of a version.
pub const VERSION_DIGITS: usize = 16;

/// A secret as a tree names it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Reference {
    pub name: String,
    /// It was read from `global/` of a working copy.
    pub is_global: bool,
    pub version: String,
    pub grant: SecretGrant,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Raw {
    version: String,
    services: Vec<String>,
    groups: Option<Vec<String>>,
    nodes: Option<Vec<String>>,
}

impl Reference {
    pub fn parse(path: &str, data: &[u8]) -> Result<Self, Mistakes> {
        let raw: Raw = Effective::from_document(Document::parse(path, data)?).decode()?;
        let grant = SecretGrant {
            services: raw.services,
            groups: raw.groups.unwrap_or_default(),
            nodes: raw.nodes.unwrap_or_default(),
        };
        let name = name_at(path).unwrap_or_default().to_owned();
        match name_error(&name).or_else(|| version_error(&raw.version)).or_else(|| grant_error(&grant)) {
            Some(why) => Err(Mistake::whole(path, why).with_hint("`eccfg secret set` writes this file").into()),
            None => Ok(Self { name, is_global: path.starts_with(IN_GLOBAL), version: raw.version, grant }),
        }
    }

    /// `None` if no regular file is at the path.
    pub fn read(files: &dyn Files, path: &str) -> Result<Option<Self>, ConfError> {
        if !matches!(files.kind(path)?, Some(FileKind::File { .. })) {
            return Ok(None);
        }
        Ok(files.read(path)?.map(|data| Self::parse(path, &data)).transpose()?)
    }

    /// The secret that a name means in a working copy: that of the subcluster, or else that of `global`.
    pub fn find(files: &dyn Files, name: &str) -> Result<Option<Self>, ConfError> {
        match Self::read(files, &path_of(name))? {
            None => Self::read(files, &format!("{IN_GLOBAL}{}", path_of(name))),
            own => Ok(own),
        }
    }

    /// All valid ones of a tree.
    pub fn all(files: &dyn Files) -> Result<Vec<Self>, FilesError> {
        let mut found = Vec::new();
        for path in paths(files)? {
            match Self::read(files, &path) {
                Err(ConfError::Files(error)) => return Err(error),
                read => found.extend(read.ok().flatten()),
            }
        }
        Ok(found)
    }

    /// The content of its file.
    pub fn text(&self) -> String {
        let SecretGrant { services, groups, nodes } = &self.grant;
        // The comment also keeps a rotation and a new grant apart for a merge.
        let mut text =
            format!("version = \"{}\"\n\n# Who may use it. Only the servers have the value.\n", self.version);
        for (key, names) in [("services", services), ("groups", groups), ("nodes", nodes)] {
            if !names.is_empty() {
                text += &format!("{key} = {}\n", toml::Value::from(names.clone()));
            }
        }
        text
    }

    /// Why a service of a node may not use the secret in a template; `None` if it may.
    pub fn refusal(&self, conf: &NodeConf<'_>, service: &str, template: &str) -> Option<Mistake> {
        let Self { name, grant, .. } = self;
        let has_service = grant.services.iter().any(|granted| granted == service);
        let has_node = grant.covers(conf.node(), conf.cluster().groups_of(conf.node()));
        if has_service && has_node {
            return None;
        }
        let service = ec_wire::text::printable(service);
        let user = if has_service { "this node".to_owned() } else { format!("the service {service}") };

        // A new grant replaces the old one.
        let mut command = format!("eccfg secret grant {name}");
        let services = grant.services.iter().chain((!has_service).then_some(&service));
        command.extend(services.map(|service| format!(" --service {service}")));
        command.extend(grant.groups.iter().map(|group| format!(" --group {group}")));
        command.extend(grant.nodes.iter().map(|node| format!(" --node {node}")));
        if !has_node {
            command.push_str(" --node NODE");
        }
        let mistake = Mistake::whole(template, format!("the secret {name} is not granted to {user}, only to {grant}"));
        Some(mistake.with_hint(format!("move the template to another layer, or run `{command}`")))
    }
}

/// The path of a secret's file in its repository.
pub fn path_of(name: &str) -> String {
    format!("{DIRECTORY}/{name}{ENDING}")
}

/// The secret whose file is at this path of a working copy.
pub fn name_at(path: &str) -> Option<&str> {
    path.trim_prefix(IN_GLOBAL).strip_prefix(DIRECTORY)?.strip_circumfix('/', ENDING)
}

/// The files of all secrets in a working copy.
pub fn paths(files: &dyn Files) -> Result<BTreeSet<String>, FilesError> {
    let listed = [files.list(DIRECTORY)?, files.list(&format!("{IN_GLOBAL}{DIRECTORY}"))?];
    Ok(listed.into_iter().flatten().filter(|path| name_at(path).is_some()).collect())
}

pub fn version_error(version: &str) -> Option<String> {
    let is_valid = version.len() == VERSION_DIGITS && version.chars().all(|c| matches!(c, '0'..='9' | 'a'..='f'));
    (!is_valid).then(|| format!("the version of a secret has {VERSION_DIGITS} hex digits"))
}

pub fn grant_error(grant: &SecretGrant) -> Option<String> {
    let has_places = !grant.groups.is_empty() || !grant.nodes.is_empty();
    if grant.services.is_empty() || grant.services.iter().any(String::is_empty) || !has_places {
        return Some("a grant names at least one service, and at least one group or node".into());
    }
    let invalid = |name: &String| {
        node_name_error(name)
            .map(|why| format!("{name:?} cannot be a group or node: {why}; the group `all` has every node"))
    };
    grant.groups.iter().chain(&grant.nodes).find_map(invalid)
}

/// The line on which a private key in the PEM format begins, also one of OpenSSH or in a string.
pub fn private_key_line(data: &[u8]) -> Option<u32> {
    let text = String::from_utf8_lossy(data);
    let is_key = |at: &usize| {
        let (label, body) = text[*at..].trim_start_matches('-').split_once("-----").unwrap_or_default();
        // A template may put the armour around a secret.
        label.contains("PRIVATE KEY") && !body.trim_start().starts_with('{')
    };
    let at = text.match_indices("-----BEGIN ").map(|(at, _)| at).find(is_key)?;
    u32::try_from(text[..at].matches('\n').count() + 1).ok()
}
