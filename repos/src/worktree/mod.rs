//! Working copies on a node.
//!
//! A working copy is an ordinary git working tree, so that plain `git` works in it, with one addition: an
//! update prepares a second tree beside it and swaps the two directories with a single
//! `renameat2(RENAME_EXCHANGE)`. A program that opens a file by its path sees the old configuration or the
//! new one, never a mixture, and a `kill -9` at any point leaves one of the two. Then the displaced tree is
//! brought up to date and swapped back (see `reinstate`), so that a shell stays in the working copy.
//!
//! # Layout
//! ```text
//! <wc>/                     the tree of the outer repository; `.git` is a real directory, branch `main`
//! <wc>/global/              a nested repository with its own `.git`, ignored by the outer one
//! <parent>/.<name>.eccfg/   private state beside <wc>:
//!   copy.json               mounts, ownership; written by `create` and `remount`
//!   lock                    flock, held by the process that changes anything; its content names the holder
//!   objects/<repo>.git      a bare store per repository; `.git/objects/info/alternates` of both trees names it
//!   spare/                  the spare tree, which the next update patches and swaps in
//!   manifest-<tree>         the files of each tree at its last scan: a cache until the machine restarts
//!   journal                 the update in progress, for recovery after a crash
//!   trash/                  files of the spare tree that the update in progress has replaced
//!   replaced/<mount>/       files of the live tree that the last update has replaced, for writers that have them open
//!   saved/<n>/              local edits that could not be carried into the live tree
//! ```
//!
//! # Invariants
//! * The upstream base of every repository (repository, revision, commit, server) is in `.git/eccfg/`, so it
//!   changes atomically with the files, HEAD, index and references.
//! * A directory that an update does not remove keeps its inode, and so does a file that it does not change.
//! * The two trees share no inode of a tracked file: patching the spare never writes into the live tree.
//!   Untracked files (logs, sockets, fifos, editors' temporary files) are hard-linked into both trees, so
//!   that a process that has one open goes on writing to the file in the live tree.
//! * A local edit is carried over by a three-way merge (base = upstream base, ours = local, theirs = the new
//!   commit), refused before anything changes, or saved under `saved/`. It is never dropped silently.
//!   If plain git has brought `main` to a later upstream commit, the merge has that commit as its base.
//! * No update opens a closed working copy (see `access`).
//! * Nothing runs `git`, and no credential is ever written.
//!
//! # Local edits during an update
//! An edit that inotify reports ([`WorkingCopy::watch`]) or that a full scan finds is known before the
//! exchange: it is merged, or the update is refused. An edit between the scan and the exchange is found when
//! the displaced tree is settled, and is then carried over by a three-way merge or saved.
//!
//! inotify reports neither a store through a memory mapping that still exists, nor a write through a hard link
//! from outside the tree. Such an edit is carried over likewise if the update replaces its file, and otherwise
//! stays where it is. [`Scan::Full`] finds both, except for a store to a page that is
//! dirty already: the kernel does not update the file's time for it, so it is found when the mapping is
//! closed, which inotify does report.
//!
//! A handle can outlast an update in two ways. A process may have opened a tracked file that the update has
//! replaced, which is in `replaced/` then. Or it may have opened a tracked file, or entered a directory, during
//! the moment in which the staged tree was live, which is the spare tree then. What it writes there is found by
//! [`WorkingCopy::maintain`], which a resident agent calls when idle, by [`WorkingCopy::carry_late_edits`], and
//! by the next [`WorkingCopy::stage`]. Until then the write is not in the live tree. Without a watch, `stage`
//! scans the spare tree only if its directory times have changed. A write in place is then found when that file
//! is patched (then it is saved), or becomes a local edit with the next exchange. No file of the spare tree is
//! overwritten or removed without comparing it with the last scan. What remains is a race of microseconds: a
//! write through an old handle between that comparison and the replacement of the same file.
//!
//! `sync` documents the guarantees after power loss, `docs/internals/decisions/nodes.md` the reasons for all of this.
//!
//! # Non-goals
//! Clean/smudge filters and end-of-line conversion (`.git/info/attributes` disables them: files are byte for
//! byte as committed), submodules, extended attributes, sparse checkouts.

mod access;
mod bases;
mod compare;
mod copy;
mod create;
mod directory;
mod edit;
mod entries;
mod error;
pub mod fault;
mod fs_at;
mod gitdir;
mod gitindex;
mod gitlock;
mod gitowner;
mod ignore;
mod inner;
mod journal;
mod lock;
mod manifest;
mod manifest_files;
mod metadata;
mod objects;
mod patch;
mod plan;
mod recover;
mod reinstate;
mod remount;
mod replaced;
mod saved;
mod scan;
mod settle;
mod spare;
mod stage;
mod status;
mod survey;
mod sync;
mod threeway;
mod trash;
mod tree;
mod treeindex;
mod types;
mod watch;

pub use access::{Exposure, Readers};
pub use copy::{Exchanged, Staged, WorkingCopy};
pub use directory::{DirectoryFile, check_directory};
pub use error::WorktreeError;
pub use objects::blob_oid;
pub use types::{
    Base, ChangeKind, ConflictState, CreateOptions, Durability, EditedFile, LocalChange, Mount, MountStatus, OnOverlap,
    Ownership, ResolveTo, SavedEdit, Scan, Settled, StageOptions, Status, Target, Targets,
};
