//! Checks a staged tree, and the files that are about to be installed, under their final paths.
//!
//! Configuration files include each other by absolute path, so a checker that is pointed at another directory
//! would read the files in use. A check therefore runs in a private mount namespace in which the staged tree
//! is bound over the working copy, and the installed files are shown where they will be: every path means
//! what it will mean after the exchange, and no other process sees it. Only a single-threaded process can
//! enter such a namespace, so the command is started through this program (`eccfg agent-isolate`).

use std::convert::Infallible;
use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use agent_core::work::commands::CANNOT_ISOLATE_STATUS;
use clap::{Args as _, FromArgMatches as _};
use ec_client::selinux;
use ec_wire::error::Chain;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::unistd::{getgid, getuid};

use crate::install::Preview;
use crate::install::preview::{self, PreviewError};
use crate::install::sealed::{self, Tree};

/// The hidden command of `eccfg` that runs this module.
pub const NAME: &str = "agent-isolate";
/// [`ec_wire::NOT_FOUND_STATUS`].
const NOT_FOUND: u8 = 127;

/// Internal: run a check with the staged tree bound over the working copy
#[derive(Debug, clap::Args)]
struct Options {
    /// The staged tree
    #[arg(long)]
    staged: PathBuf,
    /// The working copy
    #[arg(long)]
    over: PathBuf,
    /// The journal of the files to install
    #[arg(long, requires = "scratch")]
    install: Option<PathBuf>,
    /// Keep the check from changing anything else
    #[arg(long, requires = "scratch")]
    sealed: bool,
    /// An empty directory for mounts
    #[arg(long)]
    scratch: Option<PathBuf>,
    /// The check and its arguments
    #[arg(last = true, required = true)]
    command: Vec<OsString>,
}

/// What a check sees.
#[derive(Clone, Copy, Debug)]
pub(crate) struct View<'a> {
    pub(crate) staged: &'a Path,
    /// The working copy, in whose place the staged tree is.
    pub(crate) over: &'a Path,
    pub(crate) preview: Option<&'a Preview>,
    /// An empty directory for mounts, if the check must not change anything: see [`sealed`].
    pub(crate) sealed: Option<&'a Path>,
}

/// Runs the hidden command; `args` begin with [`NAME`].
pub fn run(args: &[OsString]) -> u8 {
    let command = Options::augment_args(clap::Command::new(NAME));
    match command.try_get_matches_from(args).and_then(|matches| Options::from_arg_matches(&matches)) {
        Ok(options) => main(&options),
        Err(refusal) => {
            let _ = refusal.print();
            2
        }
    }
}

/// Execs the check. Returns the exit status if that fails.
fn main(options: &Options) -> u8 {
    let error = match isolate(options) {
        Ok(never) => match never {},
        Err(error) => error,
    };
    let _ = writeln!(io::stderr(), "error: {}", Chain(&error));
    match error {
        Error::Start(_, cause) if cause.kind() == io::ErrorKind::NotFound => NOT_FOUND,
        Error::Namespace(_) | Error::IdMap(..) | Error::Bind { .. } => {
            let hint = "checks need a private mount namespace: run the agent as root, or allow user namespaces";
            let _ = writeln!(io::stderr(), "hint: {hint}");
            CANNOT_ISOLATE_STATUS
        }
        Error::Start(..) | Error::Preview(_) | Error::Enter(..) => CANNOT_ISOLATE_STATUS,
    }
}

/// The arguments, after the program's name, that run `command` isolated.
pub(crate) fn arguments(view: View<'_>, command: &[String]) -> Vec<OsString> {
    let mut all: Vec<OsString> =
        vec![NAME.into(), "--staged".into(), view.staged.into(), "--over".into(), view.over.into()];
    if let Some(preview) = view.preview {
        all.extend([OsString::from("--install"), preview.journal.clone().into()]);
    }
    if let Some(scratch) = view.sealed.or(view.preview.map(|preview| preview.scratch.as_path())) {
        all.extend([OsString::from("--scratch"), scratch.into()]);
    }
    all.extend(view.sealed.map(|_| OsString::from("--sealed")));
    all.push("--".into());
    all.extend(agent_recipes::resolved(command));
    all
}

#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("cannot make a private mount namespace: {0}")]
    Namespace(nix::Error),
    #[error("cannot write {0}: {1}")]
    IdMap(&'static str, io::Error),
    #[error("cannot bind {staged} over {over}: {cause}", staged = .staged.display(), over = .over.display())]
    Bind { staged: PathBuf, over: PathBuf, cause: nix::Error },
    #[error(transparent)]
    Preview(#[from] PreviewError),
    #[error("cannot enter {over}: {cause}", over = .0.display(), cause = .1)]
    Enter(PathBuf, io::Error),
    #[error("{}", super::command::cannot_start(&.0.to_string_lossy(), .1))]
    Start(OsString, io::Error),
}

fn isolate(options: &Options) -> Result<Infallible, Error> {
    private_mounts()?;
    match (&options.install, &options.scratch) {
        (journal, Some(scratch)) if options.sealed => {
            let tree = if options.staged == options.over {
                Tree::Live(&options.over)
            } else {
                // First: it stays writable.
                bind(&options.staged, &options.over)?;
                Tree::Staged(&options.over)
            };
            sealed::seal(tree, journal.as_deref(), scratch)?;
        }
        (journal, scratch) => {
            if selinux::is_enabled() {
                discard_runtime_files(&options.over)?;
            }
            // First: the working copy may be inside of a directory that it covers.
            if let (Some(journal), Some(scratch)) = (journal, scratch) {
                preview::show(journal, scratch)?;
            }
            bind(&options.staged, &options.over)?;
        }
    }
    // The current directory still refers to the tree below the bind mount.
    std::env::set_current_dir(&options.over).map_err(|cause| Error::Enter(options.over.clone(), cause))?;
    let (program, arguments) = options.command.split_first().expect("clap requires the command");
    Err(Error::Start(program.clone(), Command::new(program).args(arguments).exec()))
}

/// A check may run in another SELinux domain than its service. The pid file that `nginx -t` creates would then keep a
/// label with which nginx cannot start.
fn discard_runtime_files(working_copy: &Path) -> Result<(), Error> {
    // The reload reads the notes of the check. As a mount of their own, they stay outside of the overlay.
    if let Some(notes) = agent_recipes::notes_directory() {
        bind(notes, notes)?;
    }
    Ok(preview::cover_runtime_directory(working_copy)?)
}

/// Enters a mount namespace from which nothing propagates. A process that may not create one directly (also
/// root without its capabilities) creates it inside a user namespace that maps only the caller.
fn private_mounts() -> Result<(), Error> {
    if unshare(CloneFlags::CLONE_NEWNS).is_err() {
        let (uid, gid) = (getuid(), getgid());
        unshare(CloneFlags::CLONE_NEWUSER | CloneFlags::CLONE_NEWNS).map_err(Error::Namespace)?;
        let write =
            |path: &'static str, text: String| std::fs::write(path, text).map_err(|cause| Error::IdMap(path, cause));
        write("/proc/self/setgroups", "deny".into())?;
        write("/proc/self/uid_map", format!("{uid} {uid} 1"))?;
        write("/proc/self/gid_map", format!("{gid} {gid} 1"))?;
    }
    let none: Option<&str> = None;
    mount(none, "/", none, MsFlags::MS_REC | MsFlags::MS_PRIVATE, none).map_err(Error::Namespace)
}

fn bind(staged: &Path, over: &Path) -> Result<(), Error> {
    let none: Option<&str> = None;
    mount(Some(staged), over, none, MsFlags::MS_BIND | MsFlags::MS_REC, none).map_err(|cause| Error::Bind {
        staged: staged.to_owned(),
        over: over.to_owned(),
        cause,
    })
}
