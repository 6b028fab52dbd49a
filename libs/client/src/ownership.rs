//! The owner and permissions of a working copy's files, as the command line and `boot.toml` name them.
//!
//! Names are resolved once, when the working copy is created; it stores the numeric ids. Unless a umask is named, a
//! working copy is closed: only root, its owner and one group can read it.

use nix::errno::Errno;
use nix::unistd::{Group, Uid, User, geteuid};
use repos::worktree::{CreateOptions, Mount, Ownership, Readers};

/// The group that may read root's working copies. `packaging/sysusers.conf` creates it. The server's own group would also
/// give access to the directory of the control sockets.
pub const READERS_GROUP: &str = "eccluster-conf";

/// What the operator has said about the permissions of a working copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Permissions {
    pub owner: Option<Owner>,
    pub umask: Option<u32>,
}

/// A user, a group, or both.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Owner {
    pub uid: Option<u32>,
    pub gid: Option<u32>,
}

/// Why an owner or a umask is refused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OwnershipError {
    #[error("USER, USER:GROUP or :GROUP is expected")]
    Syntax,
    #[error("octal digits for group and others are expected, such as 027")]
    Umask,
    #[error("there is no {kind} {name:?} on this machine")]
    Unknown { kind: &'static str, name: String },
    #[error("the {kind} {name:?} cannot be looked up: {cause}")]
    Lookup { kind: &'static str, name: String, cause: Errno },
}

impl Permissions {
    /// Returns how a working copy with these repositories is created.
    pub fn create_options(self, mounts: Vec<Mount>) -> CreateOptions {
        let Owner { uid, gid } = self.owner.unwrap_or_default();
        let ownership = Ownership { uid, gid, umask: self.umask.unwrap_or(Ownership::default().umask) };
        let readers = self.umask.is_none().then(|| self.readers());
        CreateOptions { mounts, ownership, readers }
    }

    /// Returns who may read the working copy when it is closed.
    pub fn readers(self) -> Readers {
        let group = match self.owner.unwrap_or_default() {
            Owner { gid: Some(gid), .. } => Some(gid),
            // The stores stay root's, and git in the user's tree has to read them.
            Owner { uid: Some(uid), .. } if uid != geteuid().as_raw() => primary_group(uid),
            _ if geteuid().is_root() => readers_group(),
            _ => None,
        };
        group.map_or(Readers::OwnerOnly, Readers::Group)
    }
}

/// Parses `user`, `user:group` or `:group`; numeric ids are accepted, too.
pub fn parse_owner(text: &str) -> Result<Owner, OwnershipError> {
    let (user, group) = text.split_once(':').unwrap_or((text, ""));
    if user.is_empty() && group.is_empty() {
        return Err(OwnershipError::Syntax);
    }
    let id_of_user = |name: &str| User::from_name(name).map(|user| user.map(|user| user.uid.as_raw()));
    let id_of_group = |name: &str| Group::from_name(name).map(|group| group.map(|group| group.gid.as_raw()));
    Ok(Owner { uid: resolve("user", user, id_of_user)?, gid: resolve("group", group, id_of_group)? })
}

/// Parses an octal umask such as `027`.
pub fn parse_umask(text: &str) -> Result<u32, OwnershipError> {
    match u32::from_str_radix(text, 8) {
        // The owner must be able to read and to update the files.
        Ok(umask) if umask & !0o077 == 0 => Ok(umask),
        _ => Err(OwnershipError::Umask),
    }
}

fn primary_group(uid: u32) -> Option<u32> {
    Some(User::from_uid(Uid::from_raw(uid)).ok()??.gid.as_raw())
}

/// `None` on a machine without the package.
fn readers_group() -> Option<u32> {
    Some(Group::from_name(READERS_GROUP).ok()??.gid.as_raw())
}

/// The numeric id of a user or group; `None` if `name` is empty.
fn resolve(
    kind: &'static str,
    name: &str,
    look_up: impl FnOnce(&str) -> Result<Option<u32>, Errno>,
) -> Result<Option<u32>, OwnershipError> {
    if name.is_empty() {
        return Ok(None);
    }
    if let Ok(id) = name.parse() {
        return Ok(Some(id));
    }
    match look_up(name) {
        Ok(Some(id)) => Ok(Some(id)),
        Ok(None) => Err(OwnershipError::Unknown { kind, name: name.to_owned() }),
        Err(cause) => Err(OwnershipError::Lookup { kind, name: name.to_owned(), cause }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_ids_are_accepted() {
        assert_eq!(parse_owner("root"), Ok(Owner { uid: Some(0), gid: None }));
        assert_eq!(parse_owner("12:34"), Ok(Owner { uid: Some(12), gid: Some(34) }));
        assert_eq!(parse_owner(":0"), Ok(Owner { uid: None, gid: Some(0) }));
        for (text, word) in
            [("", "expected"), (":", "expected"), ("no-such-user", "no user"), ("0:no-such-group", "no group")]
        {
            assert!(parse_owner(text).is_err_and(|error| error.to_string().contains(word)), "{text:?}");
        }
    }

    #[test]
    fn only_a_umask_leaves_a_copy_open() {
        let readers = |owner, umask| Permissions { owner, umask }.create_options(Vec::new()).readers;
        assert!(readers(None, None).is_some());
        assert_eq!(readers(parse_owner("12:34").ok(), None), Some(Readers::Group(34)));
        assert_eq!(readers(None, Some(0o022)), None);
    }

    #[test]
    fn umasks_for_the_owner_are_refused() {
        assert_eq!((parse_umask("027"), parse_umask("0")), (Ok(0o027), Ok(0)));
        for text in ["", "8", "700", "0x7", "rwx"] {
            assert!(parse_umask(text).is_err(), "{text:?}");
        }
    }
}
