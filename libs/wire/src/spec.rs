//! What only a machine knows about itself. Its plan is made of this and of a tree.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// A node, as far as its plan depends on it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct NodeSpec {
    /// The node's name.
    pub name: String,
    /// The subcluster in its certificate.
    pub subcluster: String,
    /// What its agent has reported.
    #[cfg_attr(feature = "schema", schema(value_type = Declarations))]
    pub declarations: Arc<Declarations>,
}

/// The services that an agent reports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct Declarations {
    /// Those of `agent.toml`, and those of `services.toml` that the node runs at present.
    pub services: Vec<DeclaredService>,
    /// Present on a managed node: the names of its operating system, such as `debian`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub systems: Option<Vec<String>>,
}

/// What a service uses of the repository.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct DeclaredService {
    /// The service's name.
    pub name: String,
    /// What has declared it.
    pub origin: DeclaredBy,
    /// Its entries of `install`, in their order.
    pub directories: Vec<InstalledDirectory>,
    /// Patterns for the paths of the working copy that it reads.
    pub paths: Vec<String>,
    /// Changing its files needs the permission `control`.
    pub runs_commands: bool,
    /// Patterns for the files that need no `control`.
    pub data: Vec<String>,
}

/// What has declared a service.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum DeclaredBy {
    /// `agent.toml`.
    #[default]
    Machine,
    /// `services.toml`.
    Repository,
    /// Only a directory is known, and the service has its name. Agents before cluster version 3 report no more.
    Directory,
    /// The key `sources` of the service with this name. Only plans have it, and no agent reports it.
    Sources,
}

/// A directory of the layers that a service installs.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct InstalledDirectory {
    /// Its name in the layers, such as `nginx`.
    pub from: String,
    /// Patterns for the names that are installed. Absent: all names.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub files: Option<Vec<String>>,
    /// Absent if it is unknown. Agents before cluster version 4 do not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub destination: Option<Destination>,
}

/// Where and how the files of a directory are installed.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct Destination {
    /// The directory on the machine.
    pub to: String,
    /// `USER`, `USER:GROUP` or `:GROUP`. Absent: the agent's own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub owner: Option<String>,
    /// The mode of files that are not executable.
    pub mode: u16,
    /// The service's own entry sets the mode, and not a recipe or the default. Then it holds for files with secrets too.
    pub is_mode_explicit: bool,
}

impl NodeSpec {
    pub fn new(name: &str, subcluster: &str, declarations: impl Into<Arc<Declarations>>) -> Self {
        Self { name: name.to_owned(), subcluster: subcluster.to_owned(), declarations: declarations.into() }
    }

    /// Returns the same node with only these services, whatever a tree declares.
    #[must_use]
    pub fn with_only(&self, services: Vec<DeclaredService>) -> Self {
        Self::new(&self.name, &self.subcluster, Declarations { services, systems: None })
    }
}

impl Declarations {
    /// Whether the node has no service and is not managed.
    pub fn is_empty(&self) -> bool {
        self.services.is_empty() && self.systems.is_none()
    }

    /// Returns the directories of the layers that the services install.
    pub fn directories(&self) -> BTreeSet<&str> {
        self.services.iter().flat_map(DeclaredService::sources).collect()
    }

    /// Returns the services of which more than a directory is known.
    pub fn named(&self) -> impl Iterator<Item = &DeclaredService> {
        self.services.iter().filter(|service| service.origin != DeclaredBy::Directory)
    }

    /// Returns the services whose files need `control`.
    pub fn controlled(&self) -> impl Iterator<Item = &DeclaredService> {
        self.services.iter().filter(|service| service.runs_commands)
    }
}

impl DeclaredService {
    /// Returns a service of which only one directory is known.
    pub fn of_directory(from: &str) -> Self {
        let directory = InstalledDirectory { from: from.to_owned(), ..InstalledDirectory::default() };
        Self { name: from.to_owned(), origin: DeclaredBy::Directory, directories: vec![directory], ..Self::default() }
    }

    /// Returns the `from` of each entry of `install`.
    pub fn sources(&self) -> impl Iterator<Item = &str> {
        self.directories.iter().map(|directory| directory.from.as_str())
    }
}

/// Whether a path is relative, and has no empty name, no `.` and no `..`.
pub fn has_plain_names(path: &str) -> bool {
    path.split('/').all(|name| !matches!(name, "" | "." | ".."))
}
