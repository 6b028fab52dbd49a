//! The only place that turns errors into messages, exit states and hints.
//!
//! Every command returns a [`CommandError`]. [`report`] prints it as `error: …`, the paths that it concerns
//! as indented lines, and at most one `hint: …`, with a line for each choice. The chain of causes is printed once, after
//! the message. No error may contain a secret: messages carry paths, names and ids.

use std::collections::BTreeSet;
use std::error::Error;
use std::path::{Path, PathBuf};

use config_documents::{LocalError, Mistake, Mistakes};
use ec_wire::error::Chain;
use ec_wire::{ApiError, ClientError};
use repos::worktree::WorktreeError;

use ec_client::metadata::MetadataError;
pub use ec_client::update::UpdateError;

use crate::choices::choices;
use crate::output::{OutputError, Style, Ui};
use crate::settings::SettingsError;

/// Exit status of a failed command.
pub const FAILED: u8 = 1;
/// Exit status of wrong usage.
pub const USAGE: u8 = 2;
/// Exit status of a conflict with another change.
pub const CONFLICT: u8 = 3;

/// The lines of a hint, for local edits that overlap with other commits.
pub(crate) const PULL_CHOICES: &str = "`eccfg pull --manual` writes both versions into the files\n\
                                       `eccfg pull --mine` keeps your lines\n\
                                       `eccfg pull --theirs` takes the repository's lines";

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum CommandError {
    #[error("{message}")]
    Usage { message: String, hint: Option<String> },
    /// A failure that has no variant of its own.
    #[error("{message}")]
    Failed {
        /// What was attempted.
        message: String,
        hint: Option<String>,
        source: Option<Box<dyn Error + Send + Sync>>,
    },
    /// Two changes overlap.
    #[error("{message}")]
    Conflict {
        message: String,
        /// The paths that overlap, as the working copy names them, with the reason where it is known.
        paths: Vec<String>,
        hint: Option<String>,
    },
    /// The gate rejects the content.
    #[error("{message}")]
    Refused {
        message: String,
        /// `file:line: message` for each mistake.
        mistakes: Vec<String>,
        hint: Option<String>,
    },
    /// A revision did not arrive everywhere.
    #[error("{message}")]
    Unhealthy {
        message: String,
        /// Each node that is not healthy, with the reason.
        nodes: Vec<String>,
        hint: String,
    },
    #[error("cannot {attempt} {}", path.display())]
    Io {
        /// What was attempted, as a verb.
        attempt: &'static str,
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error(transparent)]
    Settings(#[from] SettingsError),
    #[error(transparent)]
    Output(#[from] OutputError),
    #[error("no server is named")]
    NoServer,
    /// No server gave a usable answer. Rejections that name paths or lines are [`CommandError::Conflict`] and
    /// [`CommandError::Refused`].
    #[error(transparent)]
    Server(ClientError),
    #[error(transparent)]
    Worktree(#[from] WorktreeError),
    #[error("the working copy's object store failed")]
    Store(#[from] repos::Error),
    #[error(transparent)]
    Update(UpdateError),
}

impl From<ClientError> for CommandError {
    fn from(error: ClientError) -> CommandError {
        CommandError::from_client_error(error, |repo, path| format!("{repo}:{path}"))
    }
}

impl From<MetadataError> for CommandError {
    fn from(error: MetadataError) -> CommandError {
        match error {
            MetadataError::Read { path, source } => CommandError::io("read", &path, source),
            other => CommandError::failed(ec_wire::error::Chain(&other).to_string()),
        }
    }
}

impl From<UpdateError> for CommandError {
    fn from(error: UpdateError) -> CommandError {
        match error {
            UpdateError::Server(error) => error.into(),
            UpdateError::Worktree(error) => error.into(),
            other => CommandError::Update(other),
        }
    }
}

impl CommandError {
    pub fn failed(message: impl Into<String>) -> CommandError {
        CommandError::Failed { message: message.into(), hint: None, source: None }
    }

    pub fn caused_by(message: impl Into<String>, source: impl Into<Box<dyn Error + Send + Sync>>) -> CommandError {
        CommandError::Failed { message: message.into(), hint: None, source: Some(source.into()) }
    }

    /// Wrong usage that clap cannot detect.
    pub fn usage(message: impl Into<String>, hint: impl Into<String>) -> CommandError {
        CommandError::Usage { message: message.into(), hint: Some(hint.into()) }
    }

    pub fn io(attempt: &'static str, path: &Path, source: std::io::Error) -> CommandError {
        CommandError::Io { attempt, path: path.to_owned(), source }
    }

    /// Converts an error of the HTTP client; `shown` displays a path of a repository the way the user knows
    /// it.
    pub fn from_client_error(error: ClientError, shown: impl Fn(&str, &str) -> String) -> CommandError {
        let Some(api) = error.api() else { return CommandError::Server(error) };
        let problem = &api.problem;
        match api.status {
            409 if !problem.paths.is_empty() => CommandError::Conflict {
                message: detail_of(api),
                paths: problem.paths.iter().map(|at| with_reason(shown(&at.repo, &at.path), &at.reason)).collect(),
                hint: problem.hint.clone(),
            },
            409 => CommandError::Conflict { message: detail_of(api), paths: Vec::new(), hint: problem.hint.clone() },
            422 if !problem.mistakes.is_empty() => {
                let message = "the change is refused; nothing was committed";
                CommandError::of_mistakes(message, &problem.mistakes, problem.hint.clone(), shown)
            }
            _ => CommandError::Server(error),
        }
    }

    /// The gate's mistakes as `file:line: message`. A single hint follows at the end. Different hints follow their
    /// mistakes.
    pub(crate) fn of_mistakes(
        message: &str,
        mistakes: &[ec_wire::Mistake],
        hint: Option<String>,
        shown: impl Fn(&str, &str) -> String,
    ) -> CommandError {
        let location = |mistake: &ec_wire::Mistake| {
            let file = if mistake.repo.is_empty() { mistake.file.clone() } else { shown(&mistake.repo, &mistake.file) };
            place(&file, mistake)
        };
        let line = |mistake: &ec_wire::Mistake| match mistake.file.as_str() {
            "" => mistake.message.clone(),
            _ => format!("{}: {}", location(mistake), mistake.message),
        };
        let hints: BTreeSet<&String> = mistakes.iter().filter_map(|mistake| mistake.hint.as_ref()).collect();
        let is_common = hints.len() <= 1;
        let hint_below =
            |mistake: &ec_wire::Mistake| mistake.hint.as_ref().filter(|_| !is_common).map(|hint| format!("  {hint}"));
        let lines = mistakes.iter().flat_map(|mistake| std::iter::once(line(mistake)).chain(hint_below(mistake)));
        let common = hints.first().filter(|_| is_common).map(|hint| (*hint).clone());
        CommandError::Refused { message: message.to_owned(), mistakes: lines.collect(), hint: hint.or(common) }
    }

    /// True if no server could be reached.
    pub fn is_unreachable(&self) -> bool {
        match self {
            CommandError::NoServer => true,
            CommandError::Server(error) => error.api().is_none() && error.is_temporary(),
            _ => false,
        }
    }

    /// Adds `hint` to an error that can have one and has none yet.
    #[must_use]
    pub fn or_hint(mut self, hint: &str) -> CommandError {
        match &mut self {
            CommandError::Usage { hint: slot, .. }
            | CommandError::Failed { hint: slot, .. }
            | CommandError::Conflict { hint: slot, .. }
            | CommandError::Refused { hint: slot, .. } => {
                slot.get_or_insert_with(|| hint.to_owned());
            }
            _ => {}
        }
        self
    }
}

/// An error, ready to be printed.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Diagnostic {
    pub status: u8,
    /// Printed after `error: `.
    pub message: String,
    /// Printed indented below the message.
    pub lines: Vec<String>,
    /// Printed after `hint: `.
    pub hint: Option<String>,
}

/// Prints `error` and returns the exit status.
pub fn report(error: &CommandError, ui: &mut Ui) -> u8 {
    if matches!(error, CommandError::Output(OutputError::ReaderGone)) {
        return 0;
    }
    let diagnostic = diagnose(error);
    // Both streams may go to the same file; the results come first there.
    let _ = ui.flush();
    ui.diagnostic("error", Style::Red, &diagnostic.message);
    for line in &diagnostic.lines {
        ui.diagnostic_line(&format!("  {line}"));
    }
    if let Some(hint) = &diagnostic.hint {
        ui.diagnostic("hint", Style::Cyan, &hint.replace('\n', "\n      "));
    }
    diagnostic.status
}

/// Chooses message, exit status and hint for `error`.
pub fn diagnose(error: &CommandError) -> Diagnostic {
    let (status, lines, hint) = match error {
        CommandError::Usage { hint, .. } => (USAGE, Vec::new(), hint.clone()),
        CommandError::Failed { hint, .. } => (FAILED, Vec::new(), hint.clone()),
        CommandError::Conflict { paths, hint, .. } => (CONFLICT, paths.clone(), hint.clone()),
        CommandError::Refused { mistakes, hint, .. } => (FAILED, mistakes.clone(), hint.clone()),
        CommandError::Unhealthy { nodes, hint, .. } => (FAILED, nodes.clone(), Some(choices(hint).join("\n"))),
        CommandError::Settings(SettingsError::ServerUrl(_)) => {
            (USAGE, Vec::new(), Some("a server is written like https://n1.example:2027; TLS is always used".to_owned()))
        }
        CommandError::Settings(SettingsError::File(LocalError::Refused(mistakes))) => {
            return mistakes_diagnostic(mistakes);
        }
        CommandError::NoServer => (
            FAILED,
            Vec::new(),
            Some(
                "run the `eccfg connect` line of `eccfg user invite NAME`, or name a server with --server URL"
                    .to_owned(),
            ),
        ),
        CommandError::Server(refusal) if refusal.status() == Some(403) => return refusal_diagnostic(refusal),
        CommandError::Server(error) => (FAILED, Vec::new(), server_hint(error)),
        CommandError::Worktree(error) => return worktree_diagnostic(error),
        CommandError::Io { .. }
        | CommandError::Settings(_)
        | CommandError::Output(_)
        | CommandError::Store(_)
        | CommandError::Update(_) => (FAILED, Vec::new(), None),
    };
    Diagnostic { status, message: Chain(error).to_string(), lines, hint }
}

/// The refusal of a commit has a clause for each file, and then one with the command that grants the permission.
fn refusal_diagnostic(refusal: &ClientError) -> Diagnostic {
    let text = Chain(refusal).to_string();
    let mut clauses = text.split("; ").map(str::to_owned);
    let message = clauses.next().unwrap_or_default();
    Diagnostic { status: FAILED, message, lines: clauses.collect(), hint: server_hint(refusal) }
}

const MISSING_OBJECT: &str =
    "run `eccfg pull`; if that fails, make a new working copy with `eccfg bootstrap`, and copy your edits to it";

/// The message does not list the paths, because all of them follow in lines of their own.
fn worktree_diagnostic(error: &WorktreeError) -> Diagnostic {
    let message = match error {
        WorktreeError::Overlap { .. } => "local edits overlap with the update; nothing was changed".to_owned(),
        WorktreeError::Unresolved { .. } => "files are in conflict since the last pull; nothing was changed".to_owned(),
        other => Chain(other).to_string(),
    };
    let status = if error.is_conflict() { CONFLICT } else { FAILED };
    let hint = match error {
        WorktreeError::Store(repos::Error::Missing { .. }) => Some(MISSING_OBJECT.to_owned()),
        WorktreeError::Overlap { .. } => Some(PULL_CHOICES.to_owned()),
        other => other.hint(),
    };
    Diagnostic { status, message, lines: error.paths().iter().map(ToString::to_string).collect(), hint }
}

/// Formats a mistake as `file:line: message`.
pub fn mistake_line(mistake: &Mistake) -> String {
    let mistake = ec_wire::Mistake::from(mistake.clone());
    format!("{}: {}", place(&mistake.file, &mistake), mistake.message)
}

/// A line of a template may have many expressions, so there the column is shown too.
fn place(file: &str, mistake: &ec_wire::Mistake) -> String {
    match mistake.line {
        0 => file.to_owned(),
        line if file.ends_with(".j2") || file.ends_with("/vars.yml") => format!("{file}:{line}:{}", mistake.column),
        line => format!("{file}:{line}"),
    }
}

/// The user's own `eccfg.toml` is invalid.
fn mistakes_diagnostic(mistakes: &Mistakes) -> Diagnostic {
    Diagnostic {
        status: FAILED,
        message: "the configuration of eccfg is invalid".to_owned(),
        lines: mistakes.iter().map(mistake_line).collect(),
        hint: mistakes.iter().find_map(|mistake| mistake.hint.clone()),
    }
}

/// The way in that needs no password.
pub(crate) const LOST_PASSWORD: &str =
    "root of a voting server sets a lost password with `eccfg password --reset USER`";

fn server_hint(error: &ClientError) -> Option<String> {
    let Some(api) = error.api() else {
        let hint = if error.is_about_dates() {
            "compare the clocks with `date -u` here and on the server; if they are right, the node's agent or server renews the certificate"
        } else if let ClientError::Certificate { .. } = error {
            "`eccfg node enroll --replace` makes a new identity with a token of `eccfg node token --node NAME`"
        } else if error.is_about_certificate() {
            "is --ca the CA of this cluster, and is the server named as in its certificate? If the CA was rotated, copy the new ca.pem from a server"
        } else if error.is_temporary() && !error.is_about_proxy() {
            "is ecconfigd running there?"
        } else {
            return None;
        };
        return Some(hint.to_owned());
    };
    if let Some(hint) = &api.problem.hint {
        return Some(hint.clone());
    }
    match api.status {
        401 => Some(format!("run `eccfg login`, or pass --token-file or --username; {LOST_PASSWORD}")),
        403 => Some("to use another account, run `eccfg login --username NAME`".to_owned()),
        429 | 503 => Some(api.retry_after.map_or_else(
            || "try again later".to_owned(),
            |after| format!("try again in {} seconds", after.as_secs().max(1)),
        )),
        _ => api
            .request_id
            .as_ref()
            .filter(|_| api.status >= 500)
            .map(|id| format!("the server's log has details under {id}")),
    }
}

/// The server's detail, or the problem's title where there is none.
fn detail_of(api: &ApiError) -> String {
    if api.problem.detail.is_empty() { api.to_string() } else { api.problem.detail.clone() }
}

fn with_reason(path: String, reason: &str) -> String {
    if reason.is_empty() { path } else { format!("{path}: {reason}") }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn causes_are_printed_once() {
        let cause = std::io::Error::other("disk on fire");
        let error = CommandError::io("read", Path::new("/x"), cause);
        assert_eq!(diagnose(&error).message, "cannot read /x: disk on fire");
        let twice = CommandError::caused_by("it failed: disk on fire", std::io::Error::other("disk on fire"));
        assert_eq!(diagnose(&twice).message, "it failed: disk on fire");
    }

    #[test]
    fn status_follows_the_variant() {
        assert_eq!(diagnose(&CommandError::failed("x")).status, FAILED);
        assert_eq!(diagnose(&CommandError::usage("x", "y")).status, USAGE);
        let conflict =
            CommandError::Conflict { message: "x".into(), paths: vec!["a".into()], hint: None }.or_hint("pull");
        assert_eq!(diagnose(&conflict).status, CONFLICT);
        assert_eq!(diagnose(&conflict).hint.as_deref(), Some("pull"));
    }
}
