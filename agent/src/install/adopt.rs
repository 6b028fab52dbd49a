//! Finds what was done by hand in the directories of a service: edits of installed files, and new files.
//!
//! A file that merely differs from the repository is no edit: it may be a package's default that was never replaced,
//! or an older version. Only the agent knows what was installed.
//!
//! Everyone who may read the repository will see the files. So a new file that not every user of the machine may read
//! is left out unless it is named. Private keys and files with the value of a secret always are. Of `/etc` itself only
//! files that the layers give count: other nodes must not get this one's users, name and mounts.

use std::collections::{BTreeMap, BTreeSet};

use agent_core::{InstallEntry, MachinePath};
use ec_client::adoption::{AdoptedFile, DeletedFile, Found};
use ec_client::leftovers::is_leftover;
use rustix::fs::{self, FileType};
use serde::{Deserialize, Serialize};

use super::access::{self, AccessError, FileState, Kind};
use super::change::is_within;
use super::inventory::below;
use super::origins::Listing;
use super::wanted::WantedFile;
use config_plan::preview::Content;
use config_plan::stays_inside;

/// What the agent knows about the files of a service.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Known {
    pub(crate) installed: BTreeSet<MachinePath>,
    /// Those that were edited or deleted by hand, each with the state in which it was installed.
    pub(crate) edited: BTreeMap<MachinePath, FileState>,
    /// Those that have a secret.
    #[serde(default)]
    pub(crate) secret: BTreeSet<MachinePath>,
    /// The machine's own files that the service waits for.
    #[serde(skip)]
    pub(crate) in_the_way: BTreeSet<MachinePath>,
}

/// Which files are wanted, and where new ones belong.
#[derive(Clone, Debug, Default)]
pub struct Selection {
    /// `None` if the agent does not run.
    pub known: Option<Known>,
    /// Paths of the machine: only these files, or those below these directories. Empty for all.
    pub named: Vec<String>,
    /// The files that the repository has let go. They count only if they are named.
    pub left: BTreeSet<MachinePath>,
    pub layer: String,
    /// `layer` is the node's own, and also gets the edited files.
    pub is_for_node: bool,
}

impl Selection {
    fn is_in_the_way(&self, path: &str) -> bool {
        self.known.as_ref().is_some_and(|known| known.in_the_way.contains(path))
    }

    /// Whether a file of the repository stays as it is, because the node's own layer overrides it.
    fn overrides(&self, source: &str) -> bool {
        self.is_for_node && !is_within(source, &self.layer)
    }

    fn includes(&self, path: &str) -> bool {
        let is_within_named = self.named.is_empty() || self.named.iter().any(|named| is_within(path, named));
        is_within_named && (self.names(path) || !self.left.contains(path))
    }

    fn names(&self, path: &str) -> bool {
        self.named.iter().any(|named| named == path)
    }
}

/// Begins with the deleted files. A template stays: other files and other nodes are made from it, too.
fn found_of_deleted(deleted: Vec<DeletedFile>, wanted: &BTreeMap<MachinePath, WantedFile>) -> Found {
    let (rendered, deleted): (Vec<DeletedFile>, Vec<DeletedFile>) =
        deleted.into_iter().partition(|file| wanted.get(file.path.as_str()).is_some_and(|wanted| wanted.is_template));
    let left_out = rendered.iter().map(|file| (file.path.clone(), from_template(&file.layer))).collect();
    let node_has_secrets = wanted.values().any(|file| !file.secrets.is_empty());
    Found { files: Vec::new(), deleted, left_out, misses_edit: !rendered.is_empty(), node_has_secrets }
}

fn from_template(template: &str) -> String {
    format!("{template} is a template; change it there")
}

/// Compares the directories of some entries with what the layers give, `wanted`. `None` if none of them exists.
pub fn find_all(
    entries: &[InstallEntry],
    wanted: &BTreeMap<MachinePath, WantedFile>,
    selection: &Selection,
) -> Result<Option<Found>, AccessError> {
    let mut found = found_of_deleted(deleted(selection, entries, wanted), wanted);
    let mut exists = false;
    for entry in entries.iter().filter(|entry| !entry.is_declared_path()) {
        let Some(inner) = find(entry, wanted, selection)? else {
            // It may only be unmounted.
            found.deleted.retain(|file| !is_within(&file.path, &entry.install.to));
            continue;
        };
        exists = true;
        found.files.extend(inner.files);
        found.left_out.extend(inner.left_out);
        found.misses_edit |= inner.misses_edit;
    }
    for file in found.deleted.extract_if(.., |file| selection.overrides(&file.layer)) {
        found
            .left_out
            .push((file.path, "it was deleted; make it `absent` in a .files.toml of the node's layer".to_owned()));
        found.misses_edit = true;
    }
    Ok(exists.then_some(found))
}

fn find(
    entry: &InstallEntry,
    wanted: &BTreeMap<MachinePath, WantedFile>,
    selection: &Selection,
) -> Result<Option<Found>, AccessError> {
    let to = &entry.install.to;
    if access::directory(to)?.is_none() {
        return Ok(None);
    }
    let mut search = Search {
        entry,
        wanted,
        selection,
        is_shared: is_shared(to) || has_only_own_units(entry),
        found: Found::default(),
    };
    let mut is_open = true;
    for (end, _) in to.match_indices('/').skip(1) {
        is_open &= is_enterable(&to[..end])?;
    }
    search.walk(to, is_open)?;
    if search.is_shared && !search.is_given(to) {
        let service = &entry.service;
        let why = format!("other programs have files there too; to add one, run `eccfg adopt {service} {to}/FILE`");
        search.leave_out(to, why);
    }
    Ok(Some(search.found))
}

/// The installed files that were deleted by hand in the directories of these entries.
fn deleted(
    selection: &Selection,
    entries: &[InstallEntry],
    wanted: &BTreeMap<MachinePath, WantedFile>,
) -> Vec<DeletedFile> {
    let is_theirs =
        |file: &WantedFile| entries.iter().any(|entry| entry.service == file.service && entry.install.to == file.to);
    let edited = selection.known.iter().flat_map(|known| known.edited.keys()).filter(|path| selection.includes(path));
    let files = edited.filter_map(|path| wanted.get_key_value(path));
    let missing = files.filter(|(path, file)| is_theirs(file) && matches!(access::state(path), Ok(None)));
    missing.map(|(path, file)| DeletedFile { path: path.to_string(), layer: file.layer.to_string() }).collect()
}

/// Returns the files below `/etc` that belong to an entry's service alone, and that an operator may have written.
pub(super) fn settings_of(entry: &InstallEntry) -> BTreeSet<String> {
    let install = &entry.install;
    let has_all_units = install.to == "/etc/systemd/system" && !has_only_own_units(entry);
    let has_other_programs = is_shared(&install.to) && install.files.is_none();
    if !is_within(&install.to, "/etc") || has_other_programs || has_all_units {
        return BTreeSet::new();
    }
    let mut paths = Listing::of_directories([install.to.clone()].into()).paths;
    paths.retain(|path| install.covers(path) && !is_local(entry, path) && !is_leftover(access::split(path).1));
    paths.retain(|path| !has_only_own_units(entry) || leads_to_own_unit(entry, path));
    paths
}

/// True if the recipe says that a file below the entry's directory is generated, or belongs to a package or to the host.
fn is_local(entry: &InstallEntry, path: &str) -> bool {
    entry.install.local.iter().any(|glob| glob.matches(&path[entry.install.to.len() + 1..]))
}

/// True if many programs have their files in the directory.
fn is_shared(directory: &str) -> bool {
    directory.matches('/').count() < 2 || matches!(directory, "/etc/default" | "/etc/sysconfig")
}

/// True for an application's units, as opposed to a service that has all units of the machine.
fn has_only_own_units(entry: &InstallEntry) -> bool {
    entry.install.to == "/etc/systemd/system" && entry.install.from == format!("{}/systemd", entry.service)
}

/// True for the directory of an application's units, and for those there that have its name, such as `shop-clean.timer`.
fn leads_to_own_unit(entry: &InstallEntry, path: &str) -> bool {
    let rest = path.strip_prefix(&format!("{}/{}", entry.install.to, entry.service));
    has_only_own_units(entry)
        && (path == entry.install.to || rest.is_some_and(|rest| rest.starts_with(['.', '@', '-'])))
}

/// True if every user may enter the directory.
fn is_enterable(path: &str) -> Result<bool, AccessError> {
    let Some(directory) = access::directory(path)? else { return Ok(false) };
    Ok(fs::fstat(&directory).map_err(AccessError::io("read", path))?.st_mode & 0o001 != 0)
}

struct Search<'a> {
    entry: &'a InstallEntry,
    wanted: &'a BTreeMap<MachinePath, WantedFile>,
    selection: &'a Selection,
    /// Files that the layers do not give are left alone.
    is_shared: bool,
    found: Found,
}

impl Search<'_> {
    /// `is_open`: every user may reach the directory.
    fn walk(&mut self, path: &str, is_open: bool) -> Result<(), AccessError> {
        let Some(directory) = access::directory(path)? else { return Ok(()) };
        let is_open = is_open && is_enterable(path)?;
        let entries = match access::entries(directory) {
            Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
                self.leave_out(path, "this user may not read it");
                return Ok(());
            }
            entries => entries.map_err(AccessError::io("read", path))?,
        };
        for (name, kind) in entries {
            let inner = format!("{path}/{}", name.to_string_lossy());
            let leads_to_named = self.selection.named.iter().any(|named| is_within(named, &inner));
            if !leads_to_named && (!self.selection.includes(&inner) || (self.is_shared && !self.is_given(&inner))) {
                continue;
            }
            if name.to_str().is_none() {
                self.leave_out(&inner, "its name is not UTF-8");
            } else if name == ".git" {
                self.leave_out(&inner, "it belongs to git");
            } else if kind == FileType::Directory {
                self.walk(&inner, is_open)?;
            } else if kind == FileType::RegularFile || kind == FileType::Symlink {
                self.examine(&inner, is_open)?;
            }
        }
        Ok(())
    }

    /// True if the layers give the service this file, or one below this directory, or the user names one.
    fn is_given(&self, path: &str) -> bool {
        let mut given = self.wanted.get(path).into_iter().chain(below(self.wanted, path).map(|(_, file)| file));
        given.any(|file| file.service == self.entry.service)
            || leads_to_own_unit(self.entry, path)
            || self.selection.known.iter().flat_map(|known| &known.in_the_way).any(|own| is_within(own, path))
            || self.selection.named.iter().any(|named| is_within(named, path))
    }

    fn leave_out(&mut self, path: &str, why: impl Into<String>) {
        let is_edit = self
            .selection
            .known
            .as_ref()
            .map_or(self.wanted.contains_key(path), |known| known.edited.contains_key(path));
        self.found.misses_edit |= is_edit || self.selection.names(path) || self.selection.is_in_the_way(path);
        self.found.left_out.push((path.to_owned(), why.into()));
    }

    fn examine(&mut self, path: &str, is_open: bool) -> Result<(), AccessError> {
        if !self.entry.install.covers(path) {
            if self.selection.names(path) && !self.wanted.contains_key(path) {
                self.leave_out(path, format!("`files` of {} does not name it", self.entry.service));
            }
            return Ok(());
        }
        let (mut state, data) = match access::read(path) {
            Err(AccessError::Io { source, .. }) if source.kind() == std::io::ErrorKind::PermissionDenied => {
                self.leave_out(path, "this user may not read it");
                return Ok(());
            }
            Err(AccessError::Kind { found, .. }) => {
                self.leave_out(path, format!("it is {found}"));
                return Ok(());
            }
            read => match read? {
                Some(read) => read,
                None => return Ok(()),
            },
        };
        let (from, to) = (&self.entry.install.from, &self.entry.install.to);
        let name = &path[to.len() + 1..];
        if let Kind::Link { target } = &mut state.kind {
            *target = relative(target, name, to);
        }
        let wanted = self.wanted.get(path);
        if wanted.is_some_and(|wanted| wanted.service != self.entry.service) {
            return Ok(());
        }
        let template = wanted.filter(|wanted| wanted.is_template && !is_same(path, &wanted.state, &state));
        let template = template.filter(|template| !self.selection.overrides(&template.layer));
        match (self.origin(path, wanted, &state, is_open), template) {
            (Origin::Repository, _) => return Ok(()),
            _ if self.has_secret(path) => {
                self.leave_out(path, "it has a secret; change its template, or run `eccfg secret set`");
                return Ok(());
            }
            (_, Some(template)) => {
                self.leave_out(path, from_template(&template.layer));
                return Ok(());
            }
            // A key that belongs to this host is no secret to distribute.
            (Origin::Doubtful(why), None) if is_local(self.entry, path) => {
                self.leave_out(path, why);
                return Ok(());
            }
            _ if has_private_key(&data) => {
                self.leave_out(path, "it has a private key; store it with `eccfg secret set`");
                return Ok(());
            }
            (Origin::ByHand, None) => {}
            (Origin::Doubtful(why), None) => {
                self.leave_out(path, why);
                return Ok(());
            }
        }
        let content = match &state.kind {
            Kind::Link { target } if !stays_inside(target, name, to) => {
                self.leave_out(path, format!("the link to {target} leads out of {to}"));
                return Ok(());
            }
            Kind::Link { target } => Content::Link(target.clone().into_bytes()),
            Kind::File { mode, .. } => Content::File { data, executable: mode & 0o100 != 0 },
        };
        if name.ends_with(config_plan::templates::EXTENSION) {
            self.leave_out(path, "the repository would take it for a template");
            return Ok(());
        }
        // A file that was never installed here is this machine's own version, and no edit of the layer's.
        let is_installed = self.selection.known.as_ref().is_some_and(|known| known.installed.contains(path));
        let layer = match wanted.filter(|_| is_installed && !self.selection.is_for_node) {
            Some(wanted) => wanted.layer.to_string(),
            None => format!("{}/{from}/{name}", self.selection.layer),
        };
        self.found.files.push(AdoptedFile { path: path.to_owned(), layer, content });
        Ok(())
    }

    /// True also for what was made of a file with a secret, such as `passwords.db` of `passwords`.
    fn has_secret(&self, path: &str) -> bool {
        let is_secret = |path: &str| {
            let will_have = self.wanted.get(path).is_some_and(|wanted| !wanted.secrets.is_empty());
            will_have || self.selection.known.as_ref().is_some_and(|known| known.secret.contains(path))
        };
        let source =
            path.rsplit_once('.').filter(|(_, ending)| !ending.contains('/') && !self.wanted.contains_key(path));
        is_secret(path) || source.is_some_and(|(source, _)| is_secret(source))
    }

    /// Where the content of a file comes from.
    fn origin(&self, path: &str, wanted: Option<&WantedFile>, state: &FileState, is_open: bool) -> Origin {
        let known = self.selection.known.as_ref();
        let accepted = known.and_then(|known| known.edited.get(path));
        let is_installed = known.is_some_and(|known| known.installed.contains(path));
        let is_private = matches!(state.kind, Kind::File { mode, .. } if !is_open || mode & 0o004 == 0);
        let why = match (wanted, accepted) {
            (Some(wanted), Some(accepted)) if is_same(path, &wanted.state, state) && is_same(path, accepted, state) => {
                "only its owner or mode was changed, and the service's `install` decides those"
            }
            (Some(wanted), _) if is_same(path, &wanted.state, state) => return Origin::Repository,
            (_, None) if is_installed => return Origin::Repository,
            _ if self.selection.names(path) => return Origin::ByHand,
            (Some(wanted), Some(accepted)) if is_same(path, &wanted.state, accepted) => return Origin::ByHand,
            (_, Some(_)) => "the repository has changed it since it was installed; name it to replace that change",
            (Some(_), None) if known.is_none() => {
                "only the agent knows whether it was edited here, so the agent has to run"
            }
            (Some(_), None) if !self.selection.is_in_the_way(path) => {
                "the repository's version was never installed here; name it to commit this one"
            }
            (None, None) if is_leftover(access::split(path).1) => "an editor or a package manager has left it behind",
            (_, None) if is_local(self.entry, path) => "it is generated, or belongs to a package or to this host",
            (_, None) if is_private => "not every user may read it; name it to commit it for all users of all nodes",
            (_, None) => return Origin::ByHand,
        };
        Origin::Doubtful(why)
    }
}

enum Origin {
    /// An edit, or a new file.
    ByHand,
    /// The present version of the repository, or an earlier one.
    Repository,
    /// It is left out for this reason.
    Doubtful(&'static str),
}

/// The link `name` of the directory `to` as the repository can have it: links inside the directory are
/// relative.
fn relative(link: &str, name: &str, to: &str) -> String {
    match link.strip_prefix(to).and_then(|inner| inner.strip_prefix('/')) {
        Some(inner) if !inner.is_empty() => format!("{}{inner}", "../".repeat(name.matches('/').count())),
        _ => link.to_owned(),
    }
}

/// True if the repository has nothing to add: it knows neither owners nor modes.
pub(super) fn is_same(path: &str, wanted: &FileState, there: &FileState) -> bool {
    match (&wanted.kind, &there.kind) {
        (Kind::File { sha256, mode }, Kind::File { sha256: other, mode: other_mode }) => {
            sha256 == other && mode & 0o100 == other_mode & 0o100
        }
        (Kind::Link { target }, Kind::Link { target: other }) => access::leads_to_same(path, target, other),
        _ => false,
    }
}

/// True for the keys that the gate finds, and for the first line of one in the PEM format.
fn has_private_key(data: &[u8]) -> bool {
    let is_begin =
        |line: &[u8]| line.starts_with(b"-----BEGIN ") && line.windows(11).any(|part| part == b"PRIVATE KEY");
    data.split(|byte| matches!(byte, b'\n' | b'\r')).any(is_begin)
        || config_plan::private_keys::first_line(data).is_some()
}

#[cfg(test)]
mod tests;
