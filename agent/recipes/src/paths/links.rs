//! Symbolic links, at any path. A missing target is only a warning, because a program may create it later.

use std::path::Path;

use agent_machine::packaged;
use nix::errno::Errno;

use super::flaw::Flaw;

pub(super) fn check(link: &Path) -> Option<Flaw> {
    let target = link.read_link().ok()?;
    if link.metadata().err()?.raw_os_error() == Some(Errno::ELOOP as i32) {
        return Some(Flaw::error(link, format!("the link to {} would lead to itself", target.display())));
    }
    Some(Flaw::warning(link, format!("its target {} does not exist", link.parent()?.join(target).display())))
}

/// Needs the files as they are before the update.
pub(super) fn replaced_files(links: &[&str]) -> Vec<Flaw> {
    let message = "the link replaces a file of a package; in `links`, the path of the link comes before its target";
    let files: Vec<&str> = links.iter().copied().filter(|link| Path::new(link).is_file()).collect();
    packaged::unchanged(&files).iter().map(|file| Flaw::warning(Path::new(file), message)).collect()
}
