//! The rules over one changed file. They hold whether or not a node uses the file today, so they also protect the
//! nodes that enrol later, and branches.

use std::collections::{BTreeMap, BTreeSet};

use config_documents::{FilesError, recipes};
use config_templates::rendered_name;
use ec_wire::GLOBAL;
use ec_wire::spec::DeclaredService;
use ec_wire::text::printable;

use super::documents::{Controls, controlled_change, controls};
use super::{Verdict, is_inert};
use crate::services::accepted::is_authoritative;
use crate::tree::{below, name_in_layer};
use crate::{NodeSpec, Patterns, programs};

type Rule = fn(&PathRules<'_>, &dyn ChangedFile) -> Result<Verdict<Reason>, FilesError>;

/// The first rule that objects decides.
const RULES: [Rule; 4] = [declares_services, is_installed_for_commands, has_unplannable_name, controls_our_programs];

/// What of a file needs `control`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reason {
    /// Every change of it.
    File,
    /// This key of a document.
    Key(String),
    /// It is no data of this service or recipe, which installs it: `the service web on n1`.
    InstalledBy(String),
}

/// A file that a commit changes.
pub trait ChangedFile {
    /// Returns its path in the repository.
    fn path(&self) -> &[u8];
    /// Reads one of its versions.
    fn version(&self, side: Side) -> Result<Version, FilesError>;
}

#[derive(Debug, Clone, Copy)]
pub enum Side {
    Before,
    After,
}

/// What a tree has at a path.
pub enum Version {
    Missing,
    File {
        content: Vec<u8>,
        is_executable: bool,
    },
    /// A link, a submodule, or a file that is too large to be compared.
    Other,
}

/// The rules for one repository.
pub struct PathRules<'a> {
    repo: &'a str,
    /// The services that can run commands, each with a node that has declared it.
    services: BTreeMap<&'a DeclaredService, &'a str>,
    /// The services that may have files in the directory of one of those, each with such a node.
    guests: BTreeMap<Guest<'a>, &'a str>,
    patterns: Patterns,
}

/// A service that may have files in the directory of a [program](programs).
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Guest<'a> {
    service: &'a DeclaredService,
    program: &'a DeclaredService,
}

/// A service that can run commands, and has a file in one of its directories.
struct Installer {
    /// `the service web on n1`
    who: String,
    /// The file's name in the directory, if the service names it as data.
    data_name: Option<String>,
}

impl<'a> PathRules<'a> {
    /// `nodes` are those that get the repository.
    pub fn new(repo: &'a str, nodes: &'a [NodeSpec]) -> Self {
        let mut services = BTreeMap::new();
        for node in nodes {
            for service in node.declarations.controlled() {
                services.entry(service).or_insert(node.name.as_str());
            }
        }
        Self { repo, services, guests: guests_on(nodes), patterns: Patterns::default() }
    }

    pub fn judge(&self, file: &dyn ChangedFile) -> Result<Verdict<Reason>, FilesError> {
        for rule in RULES {
            if let Verdict::NeedsControl(reason) = rule(self, file)? {
                return Ok(Verdict::NeedsControl(reason));
            }
        }
        Ok(Verdict::Free)
    }

    /// Whether every change of a file needs `control` because a service installs it.
    pub fn is_always_controlled(&self, path: &str) -> bool {
        self.installers(path).iter().any(|installer| installer.data_name.is_none())
    }

    fn name_in_layer<'p>(&self, path: &'p str) -> &'p str {
        if self.repo == GLOBAL { path } else { name_in_layer(path).unwrap_or_default() }
    }

    /// What nodes declare about a directory replaces the recipes of this program.
    fn installers(&self, path: &str) -> Vec<Installer> {
        let inner = self.name_in_layer(path);
        let mut found = Vec::new();
        for (service, node) in &self.services {
            for name in service.sources().filter_map(|from| name_in(inner, from)) {
                let who = format!("the service {} on {node}", printable(&service.name));
                found.push(Installer { who, data_name: self.as_data(&service.data, name) });
            }
        }
        if found.is_empty() {
            for (directory, recipe) in recipes::directories_with_commands() {
                let Some(name) = name_in(inner, directory) else { continue };
                let who = format!("the recipe {}", recipe.name);
                found.push(Installer { who, data_name: self.as_data(&recipe.data, name) });
            }
        }
        found.extend(self.programs_of(inner));
        found
    }

    /// Returns the programs in whose directories another service installs a file of the layers.
    fn programs_of(&self, inner: &str) -> Vec<Installer> {
        let mut found = Vec::new();
        for (Guest { service, program }, node) in &self.guests {
            for directory in programs::installed(service) {
                let Some(name) = name_in(inner, directory.from) else { continue };
                let path = format!("{}/{name}", directory.to);
                let Some(own) = programs::name_in_program(program, service, &path) else { continue };
                let who = format!("the service {} on {node}", printable(&service.name));
                let who = format!("{who}, in the directory of {},", printable(&program.name));
                found.push(Installer { who, data_name: self.as_data(&program.data, &own.name) });
            }
        }
        found
    }

    /// Returns the name of a file on the node, if these patterns make it data.
    fn as_data(&self, patterns: &[String], name: &str) -> Option<String> {
        let name = rendered_name(name).unwrap_or(name);
        let last = name.rsplit('/').next().unwrap_or_default();
        // Files such as `.files.toml` and `.htaccess` decide about others.
        let is_ordinary = !last.is_empty() && !last.starts_with('.');
        (is_ordinary && self.patterns.any(patterns, name)).then(|| name.to_owned())
    }
}

fn guests_on(nodes: &[NodeSpec]) -> BTreeMap<Guest<'_>, &str> {
    let mut guests = BTreeMap::new();
    // Most nodes have the same services.
    let mut seen = BTreeSet::new();
    for node in nodes.iter().filter(|node| seen.insert(&node.declarations.services)) {
        for program in node.declarations.controlled() {
            for service in node.declarations.services.iter().filter(|one| programs::may_be_guest(one, program)) {
                guests.entry(Guest { service, program }).or_insert(node.name.as_str());
            }
        }
    }
    guests
}

/// Returns the name of a path in a directory. A file in place of the directory has the empty name.
fn name_in<'p>(path: &'p str, directory: &str) -> Option<&'p str> {
    if path == directory { Some("") } else { below(path, directory) }
}

/// `services.toml`, recipes and `.accepted` decide what managed nodes run.
fn declares_services(rules: &PathRules<'_>, file: &dyn ChangedFile) -> Result<Verdict<Reason>, FilesError> {
    let path = String::from_utf8_lossy(file.path());
    if is_authoritative(rules.name_in_layer(&path)) {
        return Ok(Verdict::NeedsControl(Reason::File));
    }
    Ok(Verdict::Free)
}

/// In a directory of a service that can run commands, only a file that is data before and after may change.
fn is_installed_for_commands(rules: &PathRules<'_>, file: &dyn ChangedFile) -> Result<Verdict<Reason>, FilesError> {
    let path = String::from_utf8_lossy(file.path());
    for Installer { who, data_name } in rules.installers(&path) {
        for side in [Side::Before, Side::After] {
            let is_harmless = match (file.version(side)?, &data_name) {
                (Version::Missing, _) => true,
                (Version::File { content, is_executable: false }, Some(name)) => is_inert(name, &content),
                _ => false,
            };
            if !is_harmless {
                return Ok(Verdict::NeedsControl(Reason::InstalledBy(who)));
            }
        }
    }
    Ok(Verdict::Free)
}

/// Plans have no name that is not UTF-8, but a service that reads the working copy may find such a file.
fn has_unplannable_name(rules: &PathRules<'_>, file: &dyn ChangedFile) -> Result<Verdict<Reason>, FilesError> {
    let has_readers = rules.services.keys().any(|service| !service.paths.is_empty());
    if has_readers && std::str::from_utf8(file.path()).is_err() {
        return Ok(Verdict::NeedsControl(Reason::File));
    }
    Ok(Verdict::Free)
}

/// Some files and keys make our own programs act on a machine. [`documents`](super::documents) lists them.
fn controls_our_programs(rules: &PathRules<'_>, file: &dyn ChangedFile) -> Result<Verdict<Reason>, FilesError> {
    let kind = match controls(rules.repo, file.path()) {
        Controls::Nothing => return Ok(Verdict::Free),
        Controls::Everything => return Ok(Verdict::NeedsControl(Reason::File)),
        Controls::SomeKeys(kind) => kind,
    };
    let before = file.version(Side::Before)?;
    let after = file.version(Side::After)?;
    if !before.is_document() || !after.is_document() {
        return Ok(Verdict::NeedsControl(Reason::File));
    }
    Ok(match controlled_change(kind, before.content(), after.content()) {
        Some(key) => Verdict::NeedsControl(Reason::Key(key)),
        None => Verdict::Free,
    })
}

impl Version {
    /// Whether its keys can be compared. A missing file has none.
    fn is_document(&self) -> bool {
        match self {
            Self::Missing => true,
            Self::File { content, .. } => content.len() as u64 <= config_documents::files::MAX_DOCUMENT_BYTES,
            Self::Other => false,
        }
    }

    fn content(&self) -> Option<&[u8]> {
        match self {
            Self::File { content, .. } => Some(content),
            Self::Missing | Self::Other => None,
        }
    }
}
