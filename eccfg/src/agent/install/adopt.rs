//! Finds what a machine has in the directories of a service and the layers do not give it: the files of a new
//! user, or an edit of last night.
//!
//! Everyone who may read the repository will see them. So what not every user of the machine may read is left
//! out, and so are private keys. Of `/etc` itself only files that the layers give count: other nodes must not
//! get this one's users, name and mounts.

use std::collections::BTreeMap;
use std::path::Path;

use rustix::fs::{self, FileType};
use rustix::io::Errno;

use super::access::{self, AccessError, FileState, Kind, NewDirectory, Ownership};
use super::change::is_within;
use super::wanted::{Target, WantedFile, stays_inside};
use crate::node_diff::Content;

/// A file of the machine that the repository can have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct AdoptedFile {
    /// On the machine.
    pub(crate) path: String,
    /// In the working copy.
    pub(crate) layer: String,
    pub(crate) content: Content,
}

impl AdoptedFile {
    /// Writes the file into the working copy with this root, which may belong to any user.
    pub(crate) fn write(&self, root: &Path) -> Result<(), AccessError> {
        let shown = root.display().to_string();
        let root = root.canonicalize().map_err(AccessError::io("open", &shown))?.display().to_string();
        let owner = access::directory(&root)?.ok_or_else(|| AccessError::io("open", &root)(Errno::NOENT))?;
        let owner = fs::fstat(&owner).map_err(AccessError::io("read", &root))?;
        let (uid, gid) = (owner.st_uid, owner.st_gid);
        for (end, _) in self.layer.match_indices('/') {
            let path = format!("{root}/{}", &self.layer[..end]);
            access::make_directory(&NewDirectory { path, uid, gid, mode: 0o755 }, Ownership::Required)?;
        }
        let (kind, data) = match &self.content {
            Content::Link(target) => {
                (Kind::Link { target: String::from_utf8_lossy(target).into_owned() }, b"".as_slice())
            }
            Content::File { data, executable } => {
                let mode = if *executable { 0o755 } else { 0o644 };
                (Kind::File { sha256: access::hash(data), mode }, data.as_slice())
            }
        };
        access::put(&format!("{root}/{}", self.layer), &FileState { uid, gid, kind }, data, Ownership::Required)
    }
}

/// An installed file that was deleted by hand.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct DeletedFile {
    /// On the machine.
    pub(crate) path: String,
    /// In the working copy.
    pub(crate) layer: String,
}

impl DeletedFile {
    /// Deletes the file in the working copy with this root.
    pub(crate) fn delete(&self, root: &Path) -> Result<(), AccessError> {
        let shown = root.display().to_string();
        let root = root.canonicalize().map_err(AccessError::io("open", &shown))?;
        access::remove(&format!("{}/{}", root.display(), self.layer))
    }
}

/// The path of a file that is left out, and why.
pub(crate) type LeftOut = (String, String);

/// What is found in the directory of a target.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Found {
    pub(crate) files: Vec<AdoptedFile>,
    pub(crate) deleted: Vec<DeletedFile>,
    pub(crate) left_out: Vec<LeftOut>,
}

/// Compares the directory of a target with what the layers give, `wanted`. New files belong to the layer
/// `layer`.
pub(crate) fn find(
    target: &Target,
    wanted: &BTreeMap<String, WantedFile>,
    layer: &str,
) -> Result<Option<Found>, AccessError> {
    let to = &target.install.to;
    if access::directory(to)?.is_none() {
        return Ok(None);
    }
    let mut search = Search { target, wanted, layer, is_shared: is_shared(to), found: Found::default() };
    let mut is_open = true;
    for (end, _) in to.match_indices('/').skip(1) {
        is_open &= is_enterable(&to[..end])?;
    }
    search.walk(to, is_open)?;
    if search.is_shared && !search.is_given(to) {
        let (service, from) = (&target.service, &target.install.from);
        let why = format!("most files there belong to other programs; copy those of {service} to {layer}/{from} first");
        search.leave_out(to, why);
    }
    Ok(Some(search.found))
}

/// Which of the `edited` installed files are missing in the directories of these targets.
pub(crate) fn deleted(
    edited: &[String],
    targets: &[Target],
    wanted: &BTreeMap<String, WantedFile>,
) -> Vec<DeletedFile> {
    let is_theirs =
        |file: &WantedFile| targets.iter().any(|target| target.service == file.service && target.install.to == file.to);
    let files = edited.iter().filter_map(|path| wanted.get_key_value(path));
    let missing = files.filter(|(path, file)| is_theirs(file) && matches!(access::state(path), Ok(None)));
    missing.map(|(path, file)| DeletedFile { path: path.clone(), layer: file.layer.clone() }).collect()
}

/// True if many programs have their files in the directory.
fn is_shared(directory: &str) -> bool {
    directory.matches('/').count() < 2 || matches!(directory, "/etc/default" | "/etc/sysconfig")
}

/// True if every user may enter the directory.
fn is_enterable(path: &str) -> Result<bool, AccessError> {
    let Some(directory) = access::directory(path)? else { return Ok(false) };
    Ok(fs::fstat(&directory).map_err(AccessError::io("read", path))?.st_mode & 0o001 != 0)
}

struct Search<'a> {
    target: &'a Target,
    wanted: &'a BTreeMap<String, WantedFile>,
    layer: &'a str,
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
            if self.is_shared && !self.is_given(&inner) {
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

    /// True if the layers give the service this file, or one below this directory.
    fn is_given(&self, path: &str) -> bool {
        self.wanted.iter().any(|(given, file)| file.service == self.target.service && is_within(given, path))
    }

    fn leave_out(&mut self, path: &str, why: impl Into<String>) {
        self.found.left_out.push((path.to_owned(), why.into()));
    }

    fn examine(&mut self, path: &str, is_open: bool) -> Result<(), AccessError> {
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
        let (from, to) = (&self.target.install.from, &self.target.install.to);
        let name = &path[to.len() + 1..];
        if let Kind::Link { target } = &mut state.kind {
            *target = relative(target, name, to);
        }
        let wanted = self.wanted.get(path);
        if wanted.is_some_and(|wanted| wanted.service != self.target.service || is_same(path, &wanted.state, &state)) {
            return Ok(());
        }
        let content = match &state.kind {
            Kind::Link { target } if !stays_inside(target, name, to) => {
                self.leave_out(path, format!("the link to {target} leads out of {to}"));
                return Ok(());
            }
            Kind::Link { target } => Content::Link(target.clone().into_bytes()),
            Kind::File { mode, .. } if !is_open || mode & 0o004 == 0 => {
                self.leave_out(path, "not every user may read it");
                return Ok(());
            }
            Kind::File { .. } if has_private_key(&data) => {
                self.leave_out(path, "it has a private key");
                return Ok(());
            }
            Kind::File { mode, .. } => Content::File { data, executable: mode & 0o100 != 0 },
        };
        match wanted {
            Some(wanted) if wanted.is_template => {
                self.leave_out(path, format!("{} is a template; change it there", wanted.layer));
            }
            _ if name.ends_with(cluster::plan::templates::EXTENSION) => {
                self.leave_out(path, "the repository would take it for a template");
            }
            _ => {
                let layer =
                    wanted.map_or_else(|| format!("{}/{from}/{name}", self.layer), |wanted| wanted.layer.clone());
                self.found.files.push(AdoptedFile { path: path.to_owned(), layer, content });
            }
        }
        Ok(())
    }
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
fn is_same(path: &str, wanted: &FileState, there: &FileState) -> bool {
    match (&wanted.kind, &there.kind) {
        (Kind::File { sha256, mode }, Kind::File { sha256: other, mode: other_mode }) => {
            sha256 == other && mode & 0o100 == other_mode & 0o100
        }
        (Kind::Link { target }, Kind::Link { target: other }) => access::leads_to_same(path, target, other),
        _ => false,
    }
}

/// True for keys in the PEM format, also those of OpenSSH.
fn has_private_key(data: &[u8]) -> bool {
    let is_begin =
        |line: &[u8]| line.starts_with(b"-----BEGIN ") && line.windows(11).any(|part| part == b"PRIVATE KEY");
    data.split(|byte| matches!(byte, b'\n' | b'\r')).any(is_begin)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use std::os::unix::fs::{PermissionsExt as _, symlink};

    use cluster::documents::MemoryFiles;
    use cluster::documents::schema::agent::Install;
    use cluster::documents::schema::values::FileMode;

    use super::super::wanted::wanted_files;
    use super::*;

    /// Debian's `sites-enabled` has absolute ones, which the gate refuses.
    #[test]
    fn links_inside_the_directory_become_relative() {
        for (link, name, expected) in [
            ("/etc/nginx/sites-available/default", "sites-enabled/default", "../sites-available/default"),
            ("/etc/nginx/a", "b", "a"),
            ("../a", "b/c", "../a"),
            ("/etc/nginx2/a", "b", "/etc/nginx2/a"),
            ("/dev/null", "b", "/dev/null"),
        ] {
            assert_eq!(relative(link, name, "/etc/nginx"), expected);
        }
    }

    #[test]
    fn only_given_files_of_shared_directories_are_found() {
        for (directory, expected) in [("/etc", true), ("/etc/sysconfig", true), ("/etc/nginx", false)] {
            assert_eq!(is_shared(directory), expected, "{directory}");
        }
        let dir = tempfile::tempdir().unwrap();
        let to = dir.path().canonicalize().unwrap().to_str().unwrap().to_owned();
        std::fs::set_permissions(&to, std::fs::Permissions::from_mode(0o755)).unwrap();
        for name in ["app.conf", "fstab"] {
            std::fs::write(format!("{to}/{name}"), "by hand").unwrap();
            std::fs::set_permissions(format!("{to}/{name}"), std::fs::Permissions::from_mode(0o644)).unwrap();
        }
        let install = Install { from: "app".into(), to: to.clone(), owner: None, mode: FileMode(0o644), whole: false };
        let target = Target { service: "app".into(), install };
        let files = MemoryFiles::from_texts([("default/app/app.conf", "old")]);
        let wanted = wanted_files(&files, "n1", None, std::slice::from_ref(&target)).unwrap();
        let mut search =
            Search { target: &target, wanted: &wanted, layer: "default", is_shared: true, found: Found::default() };
        search.walk(&to, true).unwrap();
        let found: Vec<&str> = search.found.files.iter().map(|file| file.layer.as_str()).collect();
        assert_eq!(found, ["default/app/app.conf"]);
    }

    #[test]
    fn deleted_files_of_other_directories_stay() {
        let target = |to: &str| {
            let install =
                Install { from: "app".into(), to: to.into(), owner: None, mode: FileMode(0o644), whole: false };
            Target { service: "app".into(), install }
        };
        let targets = [target("/nonexistent/a"), target("/nonexistent/b")];
        let files = MemoryFiles::from_texts([("default/app/conf", "old")]);
        let wanted = wanted_files(&files, "n1", None, &targets).unwrap();
        let edited = ["/nonexistent/a/conf", "/nonexistent/b/conf"].map(str::to_owned);
        let expected = DeletedFile { path: edited[0].clone(), layer: "default/app/conf".into() };
        assert_eq!(deleted(&edited, &targets[..1], &wanted), [expected]);
    }

    #[test]
    fn only_public_differences_are_found() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        std::fs::set_permissions(&root, std::fs::Permissions::from_mode(0o755)).unwrap();
        let write = |name: &str, text: &str, mode: u32| {
            std::fs::write(root.join(name), text).unwrap();
            std::fs::set_permissions(root.join(name), std::fs::Permissions::from_mode(mode)).unwrap();
        };
        std::fs::create_dir(root.join("ssl")).unwrap();
        std::fs::create_dir(root.join("hidden")).unwrap();
        write("same", "same", 0o644);
        write("edited", "by hand", 0o644);
        write("new.sh", "#!/bin/sh", 0o755);
        write("rendered", "by hand", 0o644);
        write("passwords", "secret", 0o640);
        write("ssl/key.pem", "x\n-----BEGIN EC PRIVATE KEY-----\nx", 0o644);
        write("hidden/file", "x", 0o644);
        std::fs::set_permissions(root.join("hidden"), std::fs::Permissions::from_mode(0o700)).unwrap();
        symlink(root.join("same"), root.join("ssl/inside")).unwrap();
        symlink("/etc/passwd", root.join("outside")).unwrap();

        let to = root.to_str().unwrap().to_owned();
        let install = Install { from: "app".into(), to: to.clone(), owner: None, mode: FileMode(0o640), whole: false };
        let target = Target { service: "app".into(), install };
        let files = MemoryFiles::from_texts([
            ("default/app/same", "same"),
            ("n1/app/edited", "old"),
            ("default/app/rendered.j2", "{{ node.name }}"),
        ]);
        let wanted = wanted_files(&files, "n1", None, std::slice::from_ref(&target)).unwrap();
        let found = find(&target, &wanted, "default").unwrap().unwrap();
        let adopted: Vec<&str> = found.files.iter().map(|file| file.layer.as_str()).collect();
        assert_eq!(adopted, ["n1/app/edited", "default/app/new.sh", "default/app/ssl/inside"]);
        assert!(matches!(&found.files[1].content, Content::File { executable: true, .. }));
        assert_eq!(found.files[2].content, Content::Link(b"../same".to_vec()));
        let left_out: Vec<String> =
            found.left_out.iter().map(|(path, why)| format!("{}: {why}", &path[to.len() + 1..])).collect();
        assert_eq!(
            left_out,
            [
                "hidden/file: not every user may read it".to_owned(),
                format!("outside: the link to /etc/passwd leads out of {to}"),
                "passwords: not every user may read it".to_owned(),
                "rendered: default/app/rendered.j2 is a template; change it there".to_owned(),
                "ssl/key.pem: it has a private key".to_owned(),
            ]
        );
    }
}
