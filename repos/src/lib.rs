//! Git: stores, objects, merges, packs, the wire protocol, working copies. The only importer of `gix`.
//!
//! * [`Store`]: a content-addressed repository on disk; [`Reader`]: one thread's view of it.
//! * [`Draft`]: builds new objects in memory and returns them as a pack.
//! * [`Quarantine`]: holds a received pack until the log entry that names it commits.
//! * Three-way merges, diffs, history; [`protocol`]; [`worktree`].
//!
//! # Invariants
//! * Nothing here knows Raft, HTTP or users, runs `git`, or reads the user's or the machine's git
//!   configuration.
//! * No result depends on a clock, so what the leader built can be replayed on any replica.
//! * Every call blocks: async code calls it through `spawn_blocking`.
//!
//! # Non-goals
//! References are not stored here. The authoritative map of references is in the replicated state;
//! [`Store::project_refs`] writes a copy for plain `git`.

mod binary_patch;
mod blame;
mod check;
mod commit_index;
mod diff;
mod draft;
mod edit;
mod error;
mod fsck;
mod gitmodules;
mod gix;
mod log;
mod memtable;
mod merge;
mod object;
mod oid;
mod pack;
mod path;
pub mod protocol;
mod prune;
mod quarantine;
mod reach;
mod reader;
mod refs;
mod renames;
mod repack;
mod revisions;
mod serving;
mod staging;
mod steps;
mod store;
mod sync;
pub mod text;
mod tree;
mod versions;
mod well_formed;
pub mod worktree;

pub use blame::BlamedLine;
pub use check::{CheckError, Problem, ProblemKind, TreeRules, VerifyProgress, Violation};
pub use diff::{Change, Patch, PatchOptions};
pub use draft::{ApplyError, ApplyProblem, Content, Draft, NewCommit, TreeChange};
pub use error::{Error, PackError, PackMeasure, Result};
pub use fsck::{DamagedPack, PackDamage};
pub use log::LogOptions;
pub use memtable::DecodedPack;
pub use merge::{Conflict, ConflictKind, Labels, Merge, MergeMode};
pub use oid::{Oid, PackId, ParseOidError};
pub use path::{PathError, PathProblem, RepoPath};
pub use prune::Unreachable;
pub use quarantine::{PackLimits, Quarantine, Received};
pub use reader::{CommitInfo, Entry, File, Mode, Object, ObjectKind, ParseModeError, Reader, Signature};
pub use refs::{RefMap, RefName, RefNameError, RefNameProblem};
pub use repack::{RepackOptions, Repacked};
pub use revisions::{Revisions, RevisionsError};
pub use store::{PackInfo, Store};
