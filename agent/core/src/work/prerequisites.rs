//! Work on what the files of a service need: sources, packages, accounts and directories. None of it deletes data.

use std::collections::{BTreeMap, BTreeSet};

use config_documents::schema::prerequisites::Directory;
use serde::{Deserialize, Serialize};

use super::units::UnitState;
use crate::MachinePath;

/// Why the machine does not have what a service needs.
#[derive(Debug, thiserror::Error)]
pub enum Obstacle {
    #[error("another program uses the package manager")]
    Busy,
    /// A source of packages does not answer. Its address may be wrong, or its mirror may be down.
    #[error("{0}")]
    Unreachable(String),
    /// No fault of a commit, such as a broken package that is in the way.
    #[error("{0}")]
    Temporary(String),
    /// With the output of the tool that has failed, if one has.
    #[error("{why}")]
    Refused { why: String, output: String },
}

impl Obstacle {
    pub fn refused(why: impl Into<String>) -> Self {
        Self::Refused { why: why.into(), output: String::new() }
    }
}

#[derive(Debug)]
pub enum SourceWork {
    /// Saves the machine's own file at a path, before the agent's first one.
    SaveFormer(MachinePath),
    /// Saves the file, unless it has this digest.
    SaveEdit(MachinePath, String),
    Write(MachinePath, Vec<u8>),
    /// Puts the machine's own file back, or removes the file if there was none.
    PutBack(MachinePath),
    /// Removes the saved copy of the machine's own file.
    ForgetFormer(MachinePath),
}

#[derive(Clone, Debug)]
pub struct SourceFile {
    pub path: MachinePath,
    pub data: Vec<u8>,
    pub sha256: String,
    /// The machine has some file at that path.
    pub exists: bool,
}

#[derive(Debug)]
pub enum PackageWork {
    /// Installs those of the order's packages of which no version is installed.
    Reinstall(Order),
    /// Keeps the package manager from removing these packages as unused dependencies.
    MarkWanted(BTreeSet<String>),
    /// Removes packages, and keeps their configuration.
    Remove(Vec<String>),
    /// Like `Reinstall`, from the saved copies. If that fails, it asks the sources unless `is_offline`.
    Restore {
        order: Order,
        is_offline: bool,
    },
    DiscardCopy(String),
    /// Completes an installation during which the machine or the agent has ended.
    Complete,
}

#[derive(Clone, Debug)]
pub struct LackingPackage {
    pub entry: String,
    pub installed: InstalledVersion,
}

/// How the installed version of a package compares with the one that an entry names.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InstalledVersion {
    None,
    /// None, but another package provides the name. An order accepts that package if the sources lack the real one, or if
    /// the two conflict and the provider is not removable.
    Provider,
    /// Its installation has begun and not ended.
    Unfinished,
    Lower,
    Higher(String),
}

/// By the name of a metapackage or a virtual package: the installed packages with daemons that it stands for.
#[derive(Clone, Debug, Default)]
pub struct Represented(pub BTreeMap<String, BTreeSet<String>>);

/// One installation of packages.
#[derive(Clone, Debug, Default)]
pub struct Order {
    /// `NAME` or `NAME=VERSION`.
    pub packages: Vec<String>,
    pub removable: BTreeSet<String>,
    /// The packages that must keep their versions, unless they are among `packages`. So must those that they stand for.
    pub fixed: BTreeSet<String>,
    /// The lists may lack a source.
    pub refreshes: bool,
    /// The files of the sources that have to be readable, even if no package is needed.
    pub judged_sources: Vec<MachinePath>,
}

/// The packages that an order removes, and their units.
#[derive(Clone, Debug, Default)]
pub struct Removals {
    pub packages: BTreeSet<String>,
    pub units: Vec<UnitState>,
}

/// What an installation has brought.
#[derive(Clone, Debug, Default)]
pub struct Brought {
    /// The packages that are new, or have another version.
    pub changed: BTreeSet<String>,
    pub unfinished: BTreeSet<String>,
    /// The units that it has enabled, each with its package.
    pub units: BTreeMap<String, String>,
    /// For these units and those of the service: the units that each depends on, or that start it.
    pub needs: BTreeMap<String, Vec<String>>,
}

#[derive(Debug)]
pub enum AccountWork {
    Group(String),
    Join {
        user: String,
        group: String,
    },
    Leave {
        user: String,
        group: String,
    },
    Directories(Vec<Directory>),
    /// The same, but a directory stays as it is if it has files, or another owner than root.
    UnusedDirectories(Vec<Directory>),
    /// Creates no directory.
    SetPermissions(MachinePath, Permissions),
    /// Lets a boot make these directories of a service. With none, it makes none.
    Tmpfiles(String, Vec<Directory>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Permissions {
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
}
