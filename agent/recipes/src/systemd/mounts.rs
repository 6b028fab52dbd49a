//! Whether file systems are mounted as their mount units and `/etc/fstab` say.
//!
//! The kernel shows options in its own words, so they cannot be compared with the declared ones. Instead, a note has what
//! was declared when the kernel's entry last changed. The proof before an update writes that note.
//!
//! Non-goal: unmounting. A mount is in use.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use agent_core::{Cause, Discrepancy};
use agent_machine::error::{Result, fail};
use agent_machine::program::print;
use agent_machine::unit::Unit;
use agent_machine::{files, processes, systemctl};
use serde::{Deserialize, Serialize};

use super::change::type_of;
use super::settings;
use crate::note::Note;
use crate::step::Step;

pub const FSTAB: &str = "/etc/fstab";
/// Defaults, and options that only `mount` and systemd read. A remount with them may leave the kernel's entry as it is.
const IDLE_OPTIONS: &[&str] = &[
    "", "defaults", "rw", "suid", "dev", "exec", "async", "atime", "relatime", "auto", "noauto", "nofail", "_netdev",
    "user", "users", "nouser", "owner", "group",
];
const IDLE_PREFIXES: [&str; 3] = ["x-", "X-", "comment="];
/// The beginnings of the types of file systems that refuse most valid options in a remount.
const RIGID_TYPES: [&str; 4] = ["nfs", "cifs", "smb3", "fuse"];
/// Each has a directory `by-…` of links in `/dev/disk`.
const TAGS: [&str; 5] = ["UUID", "LABEL", "PARTUUID", "PARTLABEL", "ID"];

/// What a remount cannot change, and what it can.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Mount {
    source: String,
    options: String,
}

/// What was declared when the kernel began to show a mount this way.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Seen {
    declared: Mount,
    shown: Mount,
}

struct Declaration {
    /// With `\040` for a blank, as the kernel and `fstab` write it.
    target: String,
    mount: Mount,
    files: BTreeSet<PathBuf>,
    /// The command that applies its options.
    remounting: String,
}

/// Applies the options of a mount unit. Refused options fail the update, because they could fail the next boot.
pub(super) fn remount(unit: &Unit, step: &Step) -> Result {
    let Some(declaration) = of_unit(unit) else { return Ok(()) };
    let note = note_of(&declaration.target);
    let noted: Option<Seen> = note.read();
    if noted.as_ref().is_some_and(|seen| seen.declared.options == declaration.mount.options) {
        return Ok(());
    }
    let id = unit.get("Id");
    if systemctl::act(&["reload"], &[id.to_owned()]).is_err() {
        let why = format!("{id} cannot be remounted; `journalctl -u {id}` says why");
        if step.undoes.is_none() && !is_rigid(unit) {
            return fail(format!("{why}; if its options need a new mount, stop the unit during the update"));
        }
        print(&format!("warning: {why}"));
        return Ok(());
    }
    // The kernel may show the same as before.
    if let Some(mut seen) = noted {
        seen.declared.options = declaration.mount.options;
        note.write(&seen);
    }
    Ok(())
}

fn is_rigid(unit: &Unit) -> bool {
    RIGID_TYPES.iter().any(|kind| unit.get("Type").starts_with(kind))
}

pub(super) fn prove(units: &[Unit], step: &Step) -> Vec<Discrepancy> {
    // A mount unit takes precedence over a line for the same directory.
    let declarations = of_fstab(&files::text(FSTAB)).into_iter().chain(units.iter().filter_map(of_unit));
    let declarations: BTreeMap<String, Declaration> = declarations.map(|one| (one.target.clone(), one)).collect();
    let mut mounted = mounted(&processes::mount_table());

    let mut found = Vec::new();
    for (target, declaration) in declarations {
        let Some(shown) = mounted.remove(&target) else { continue };
        let note = note_of(&target);
        let noted: Option<Seen> = note.read();
        let seen = Seen { declared: in_effect(noted.as_ref(), &shown, &declaration.mount), shown };
        if noted.as_ref() != Some(&seen) {
            note.write(&seen);
        }
        if declaration.files.iter().any(|file| step.installed.contains(file) || step.lists(file)) {
            found.extend(discrepancy(declaration, &seen.declared));
        }
    }
    found
}

/// Returns the declaration that a mount follows. One that has changed in the kernel follows the present one.
fn in_effect(noted: Option<&Seen>, shown: &Mount, declared: &Mount) -> Mount {
    match noted {
        Some(seen) if seen.shown == *shown => seen.declared.clone(),
        Some(seen) if seen.shown.source == shown.source => {
            Mount { source: seen.declared.source.clone(), options: declared.options.clone() }
        }
        _ => declared.clone(),
    }
}

fn discrepancy(declaration: Declaration, in_effect: &Mount) -> Option<Discrepancy> {
    let Declaration { target, mount, files, remounting } = declaration;
    let (part, remedy) = if mount.source != in_effect.source {
        ("device or type", "unmount it and mount it again".to_owned())
    } else if mount.options != in_effect.options {
        ("options", format!("run `{remounting}`; if that fails, check the options, and mount it anew"))
    } else {
        return None;
    };
    let message = format!("{}: {target} is still mounted with its previous {part}", files.first()?.display());
    Some(Discrepancy { cause: Cause::NotLoaded, subject: target, committed: String::new(), files, message, remedy })
}

/// `None` for other units, and for a mount unit that has no file.
fn of_unit(unit: &Unit) -> Option<Declaration> {
    let id = unit.get("Id");
    if type_of(id) != "mount" {
        return None;
    }
    let settings = settings::of_unit(unit);
    let value = |key: &str| settings.iter().rfind(|setting| setting.key == key).map(|setting| setting.value.as_str());
    let mount = Mount::declared(value("What")?, value("Type").unwrap_or("auto"), value("Options").unwrap_or_default());
    Some(Declaration {
        target: unit.get("Where").replace(' ', "\\040"),
        mount,
        files: settings::files_of(unit).into_iter().collect(),
        remounting: format!("systemctl reload {id}"),
    })
}

fn of_fstab(text: &str) -> Vec<Declaration> {
    let mut declarations = Vec::new();
    for line in text.lines().filter(|line| !line.trim_start().starts_with('#')) {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [source, target, kind, ..] = fields[..] else { continue };
        let target = if target == "/" { target } else { target.trim_end_matches('/') };
        declarations.push(Declaration {
            target: target.to_owned(),
            mount: Mount::declared(source, kind, fields.get(3).copied().unwrap_or_default()),
            files: BTreeSet::from([PathBuf::from(FSTAB)]),
            remounting: format!("mount -o remount {target}"),
        });
    }
    declarations
}

/// Reads `proc_pid_mountinfo(5)`. Of several mounts on one directory, the last hides the others.
fn mounted(text: &str) -> BTreeMap<String, Mount> {
    let mut mounts = BTreeMap::new();
    for (of_mount, of_file_system) in text.lines().filter_map(|line| line.split_once(" - ")) {
        let [id, _, device, root, target, flags, ..] = of_mount.split(' ').collect::<Vec<_>>()[..] else { continue };
        let Some((source, options)) = of_file_system.rsplit_once(' ') else { continue };
        let mount = Mount { source: format!("{id} {device} {root} {source}"), options: format!("{flags} {options}") };
        mounts.insert(target.to_owned(), mount);
    }
    mounts
}

impl Mount {
    /// Only a digest of the options is kept, because one of them may be a password.
    fn declared(source: &str, kind: &str, options: &str) -> Self {
        let options: BTreeSet<&str> = options.split(',').filter(|option| !is_idle(option)).collect();
        let source = match device_of(source, Path::new("/dev")) {
            // A device has one file system, whether the declaration names its type or says `auto`.
            Some(device) => files::digest([device.display().to_string()]),
            None => files::digest([source, kind]),
        };
        Self { source, options: files::digest(options) }
    }
}

fn is_idle(option: &str) -> bool {
    IDLE_OPTIONS.contains(&option) || IDLE_PREFIXES.iter().any(|prefix| option.starts_with(prefix))
}

/// Returns the same path for all names of a device in the directory `dev`. `None` if the source is no device.
fn device_of(source: &str, dev: &Path) -> Option<PathBuf> {
    let path = match source.split_once('=') {
        Some((tag, value)) if TAGS.contains(&tag) => {
            let name = value.trim_matches('"').replace("\\040", "\\x20");
            dev.join(format!("disk/by-{}/{name}", tag.to_lowercase()))
        }
        _ => dev.join(source.strip_prefix("/dev/")?),
    };
    Some(path.canonicalize().unwrap_or(path))
}

fn note_of(target: &str) -> Note {
    Note::new(&format!("{}.mounted", files::digest([target])))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the message about a mount that was declared as `tmpfs /srv tmpfs size=1m`.
    fn message(line: &str, shown_now: &str) -> Option<String> {
        let shown = |text: &str| mounted(text).remove("/srv").unwrap();
        let noted = Seen {
            declared: Mount::declared("tmpfs", "tmpfs", "size=1m"),
            shown: shown("40 1 0:9 / /srv rw shared:1 - tmpfs tmpfs rw,size=1024k"),
        };
        let declaration = of_fstab(line).pop().unwrap();
        let in_effect = in_effect(Some(&noted), &shown(shown_now), &declaration.mount);
        Some(discrepancy(declaration, &in_effect)?.message)
    }

    #[test]
    fn names_of_one_device_are_equal() {
        let directory = tempfile::tempdir().unwrap();
        let dev = directory.path().canonicalize().unwrap();
        std::fs::write(dev.join("sda1"), "").unwrap();
        for (source, link) in [
            ("UUID=0a-1b", "disk/by-uuid/0a-1b"),
            ("LABEL=\"my\\040data\"", "disk/by-label/my\\x20data"),
            ("PARTUUID=2c", "disk/by-partuuid/2c"),
            ("/dev/disk/by-id/ata-1", "disk/by-id/ata-1"),
        ] {
            std::fs::create_dir_all(dev.join(link).parent().unwrap()).unwrap();
            std::os::unix::fs::symlink("../../sda1", dev.join(link)).unwrap();
            assert_eq!(device_of(source, &dev), Some(dev.join("sda1")), "{source}");
        }
        assert_eq!(device_of("server:/export", &dev), None);
        assert_eq!(Mount::declared("/dev/sda1", "auto", ""), Mount::declared("/dev/sda1", "ext4", ""));
        assert_ne!(Mount::declared("/dev/sda1", "ext4", ""), Mount::declared("/dev/sda2", "ext4", ""));
    }

    #[test]
    fn declaration_counts_once_the_kernel_follows() {
        let same = "40 1 0:9 / /srv rw shared:1 - tmpfs tmpfs rw,size=1024k";
        let remounted = "40 1 0:9 / /srv rw,noexec shared:1 - tmpfs tmpfs rw,size=1024k";
        let mounted_anew = "40 1 8:1 / /srv rw - ext4 /dev/sda1 rw";
        for (line, shown, part) in [
            ("tmpfs /srv/ tmpfs nofail,size=1m,x-systemd.before=a 0 0", same, None),
            ("tmpfs /srv tmpfs size=1m,relatime,user,comment=a,X-mount.mkdir", same, None),
            ("tmpfs /srv tmpfs size=1m,noexec", same, Some("options")),
            ("tmpfs /srv tmpfs size=1m,noexec", remounted, None),
            ("/dev/sda1 /srv ext4 noexec", remounted, Some("device or type")),
            ("/dev/sda1 /srv ext4", mounted_anew, None),
        ] {
            let expected = part.map(|part| format!("/etc/fstab: /srv is still mounted with its previous {part}"));
            assert_eq!(message(line, shown), expected, "{line}");
        }
    }
}
