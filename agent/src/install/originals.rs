//! The files that a machine had before the agent installed its own at their paths.
//!
//! Invariants: a revert of the commit that displaced such a file brings it back, with its owner and mode. Its
//! successors are readable for no more users than it was, unless the service's own entry sets `mode`.

use agent_core::{InstallEntry, OwnKeys, Revisions};
use config_plan::executable_mode;
use nix::unistd::{Gid, getegid, geteuid, getgroups};
use serde::{Deserialize, Serialize};

use super::access::{FileState, Kind};
use super::wanted::WantedFile;

/// A file or link of the machine. Its content is among the [saved](super::saved) files once it was replaced.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OriginalFile {
    #[serde(flatten)]
    pub(crate) state: FileState,
    /// The revisions whose installation has displaced it.
    pub(crate) since: Revisions,
    /// A plain commit has deleted its successor since then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_deleted: bool,
    /// It was adopted or discarded. Programs of the machine may depend on its owner and mode.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_taken_over: bool,
}

impl OriginalFile {
    /// Returns the state of a file that takes its place.
    pub(super) fn successor(&self, file: &WantedFile, entry: &InstallEntry) -> FileState {
        let inherited = self.inherited(file, entry);
        inherited.unwrap_or_else(|| narrowed(&file.state, &self.state, entry.own))
    }

    /// A file that is taken over keeps its owner and mode, unless the user has chosen others, or it has a secret.
    fn inherited(&self, file: &WantedFile, entry: &InstallEntry) -> Option<FileState> {
        let Kind::File { sha256, mode } = &file.state.kind else { return None };
        let Kind::File { mode: former_mode, .. } = self.state.kind else { return None };
        let has_rule = ![entry.install.mode.0, executable_mode(entry.install.mode.0)].contains(mode);
        let is_chosen = entry.own.mode || entry.own.owner || has_rule || !file.secrets.is_empty();
        // Not the special bits, and not a file that every user may write.
        let is_plain = former_mode & !0o775 == 0 && former_mode & 0o100 == mode & 0o100;
        let kind = Kind::File { sha256: sha256.clone(), mode: former_mode };
        (self.is_taken_over && !is_chosen && is_plain && can_give(&self.state))
            .then_some(FileState { kind, ..self.state })
    }
}

/// The state of a file that takes the place of one which not every user could read.
fn narrowed(wanted: &FileState, former: &FileState, own: OwnKeys) -> FileState {
    let (Kind::File { sha256, mode }, Kind::File { mode: former_mode, .. }) = (&wanted.kind, &former.kind) else {
        return wanted.clone();
    };
    if own.mode || former_mode & 0o004 != 0 {
        return wanted.clone();
    }
    // A service may read the file as its owner, or through its group.
    let (uid, gid) = if own.owner || !can_give(former) { (wanted.uid, wanted.gid) } else { (former.uid, former.gid) };
    let users = if gid == former.gid { 0o770 } else { 0o700 };
    let allowed = former_mode | 0o400;
    let allowed = allowed | (allowed & 0o444) >> 2;
    FileState { uid, gid, kind: Kind::File { sha256: sha256.clone(), mode: mode & allowed & users } }
}

/// Whether this agent can make files with the owner of another one.
fn can_give(state: &FileState) -> bool {
    let gid = Gid::from_raw(state.gid);
    let is_in_group = || gid == getegid() || getgroups().is_ok_and(|groups| groups.contains(&gid));
    geteuid().is_root() || (geteuid().as_raw() == state.uid && is_in_group())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn successors_are_readable_for_no_more_users() {
        let (uid, gid) = (geteuid().as_raw(), getegid().as_raw());
        let file = |gid, mode| FileState { uid, gid, kind: Kind::File { sha256: String::new(), mode } };
        let (none, mode, owner) =
            (OwnKeys::default(), OwnKeys { mode: true, owner: false }, OwnKeys { mode: false, owner: true });
        for (wanted, former, own, expected) in [
            (file(gid + 1, 0o644), file(gid, 0o640), none, file(gid, 0o640)),
            (file(gid, 0o755), file(gid, 0o600), none, file(gid, 0o700)),
            (file(gid, 0o640), file(gid, 0o660), none, file(gid, 0o640)),
            (file(gid + 1, 0o644), file(gid, 0o640), owner, file(gid + 1, 0o600)),
            (file(gid, 0o644), file(gid, 0o600), mode, file(gid, 0o644)),
            (file(gid + 1, 0o644), file(gid, 0o444), none, file(gid + 1, 0o644)),
        ] {
            assert_eq!(narrowed(&wanted, &former, own), expected, "{wanted:?} after {former:?}");
        }
    }
}
