//! `eccfg watch`.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use ec_daemon::client::{EventStream, Incoming};
use ec_wire::continuity::RevisionContinuity;
use ec_wire::error::Chain;
use ec_wire::timestamps;
use ec_wire::{ClientError, Head, WatchEvent};
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::client::ConfigClient;
use crate::connect::Access;
use crate::context::Context;
use crate::continuity::Seen;
use crate::error::CommandError;
use crate::output::Style;

/// How often servers that went back in time are asked whether a new epoch has begun.
const EPOCH_INTERVAL: Duration = Duration::from_secs(2);
/// If more revisions are lost, only their times tell where the histories part.
const EARLIER_REVISIONS: usize = 64;

/// Follow a repository, and run a command at every revision
///
/// Prints an event for every revision from now on, in order and without gaps, also across lost connections. With
/// --exec, `sh -c CMD` runs once per event with EC_REPO, EC_REVISION and EC_COMMIT in its environment. Commands run one
/// after the other, and a failed one is reported.
///
/// With --state, a restart continues after the last revision whose command ended: none is skipped, and an interrupted
/// command runs again. The command also runs when a restore of the cluster has discarded the last revision that was
/// handled.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg watch --path 'default/web/**' --state watch.state --exec ./publish")]
pub struct Args {
    /// The repository [default: the one at the working copy's root]
    #[arg(long, value_name = "NAME")]
    repo: Option<String>,
    /// Only revisions that change a path that matches, such as 'default/nginx/**'; repeat it for more
    #[arg(long, value_name = "GLOB")]
    path: Vec<String>,
    /// What to run for each event
    #[arg(long, value_name = "CMD")]
    exec: Option<String>,
    /// Start after this revision instead of now
    #[arg(long, value_name = "REVISION")]
    after: Option<u64>,
    /// Store the last revision that was handled in this file
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
    /// End after this many events
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
}

/// The content of the `--state` file.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct State {
    repo: String,
    revision: u64,
    /// The epoch of the revision: after a restore from a backup, the same number may be another commit.
    /// `None` for a number of --after until the first event.
    #[serde(default = "first_epoch", skip_serializing_if = "is_first_epoch")]
    epoch: Option<u64>,
    /// The commit of the revision, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    commit: Option<String>,
    /// A time at which the revision was the newest one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    time_ms: Option<u64>,
    /// The revisions that were handled before, the oldest first. Unlike times, they also count if a snapshot has set
    /// the servers' clocks back.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    earlier: Vec<Head>,
}

impl State {
    fn advance(&mut self, event: WatchEvent, epoch: Option<u64>) {
        if let Some(commit) = self.commit.replace(event.commit) {
            self.earlier.push(Head { revision: self.revision, commit });
        }
        if self.earlier.len() > EARLIER_REVISIONS {
            self.earlier.remove(0);
        }
        self.revision = event.revision;
        self.epoch = epoch;
        self.time_ms = timestamps::parse(&event.time).and_then(unix_ms);
    }
}

fn unix_ms(time: Timestamp) -> Option<u64> {
    u64::try_from(time.as_millisecond()).ok()
}

fn first_epoch() -> Option<u64> {
    Some(0)
}

fn is_first_epoch(epoch: &Option<u64>) -> bool {
    *epoch == first_epoch()
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    for glob in &args.path {
        globset::Glob::new(glob).map_err(|error| CommandError::usage(error.to_string(), "try 'default/**'"))?;
    }
    let wc = cx.working_copy_if_any()?;
    let repo = cx.repo_or_outer(args.repo.as_deref(), wc.as_ref());
    let client = cx.connect(wc.as_ref(), Access::Read).await?;
    let state_file = args.state.as_ref().map(|file| cx.environment.absolute(file));
    let stored = state_file.as_deref().map(|file| load(file, &repo)).transpose()?.flatten();
    let is_new = stored.is_none();
    let mut state = match (stored, args.after) {
        // Known without a server, so a watch can start before the servers do.
        (Some(known), _) => known,
        (None, Some(revision)) => State { repo, revision, ..State::default() },
        (None, None) => {
            let head = client.head(&repo).await?;
            State {
                repo,
                revision: head.revision,
                epoch: Some(client.cluster().await?.epoch),
                commit: Some(head.commit),
                time_ms: unix_ms(Timestamp::now()),
                earlier: Vec::new(),
            }
        }
    };
    if let Some(file) = state_file.as_ref().filter(|_| is_new) {
        // Durable from the start: this run may end before the first event, and the next one must not skip
        // any.
        store(file, &state)?;
    }
    let mut events = events_after(&client, &state, args);
    let mut seen = 0;
    while args.count.is_none_or(|count| seen < count) {
        match next(&client, &mut events, &state, cx).await? {
            Change::Revision(event) => {
                show(&event, args, cx)?;
                state.advance(event, events.epoch());
                seen += 1;
            }
            Change::Restore(RevisionContinuity { epoch, resume, .. }) => {
                cx.ui.note(format!("a restore of the cluster has discarded r{}", state.revision));
                let (revision, commit) = resume.map_or((0, None), |head| (head.revision, Some(head.commit)));
                state.earlier.retain(|head| head.revision < revision);
                state = State { revision, epoch: Some(epoch), commit, ..state };
                events = events_after(&client, &state, args);
                seen += u64::from(args.exec.is_some());
            }
        }
        if let Some(command) = &args.exec {
            execute(command, &state, cx).await?;
        }
        if let Some(file) = &state_file {
            store(file, &state)?;
        }
    }
    Ok(0)
}

/// What changes the watched files.
enum Change {
    Revision(WatchEvent),
    Restore(RevisionContinuity),
}

fn events_after(client: &ConfigClient, state: &State, args: &Args) -> EventStream {
    let events = client.repo_events(&state.repo, state.revision, &args.path);
    match state.epoch {
        Some(epoch) => events.in_epoch(epoch),
        None => events,
    }
}

/// Waits for the next change, and notes every outage once. Only a refusal by the server is an error.
async fn next(
    client: &ConfigClient,
    events: &mut EventStream,
    state: &State,
    cx: &mut Context<'_>,
) -> Result<Change, CommandError> {
    let mut outage = false;
    loop {
        let incoming = events.next().await;
        if matches!(incoming, Ok(Incoming::Connected) | Err(_))
            && let Some(restore) = await_restore(client, state, cx).await
        {
            return Ok(Change::Restore(restore));
        }
        match incoming? {
            Incoming::Event(event) => {
                return serde_json::from_str(&event.data)
                    .map(Change::Revision)
                    .map_err(|error| CommandError::caused_by("an event cannot be parsed", error));
            }
            Incoming::Connected if outage => {
                cx.ui.note("a server answers again");
                outage = false;
            }
            Incoming::Connected => {}
            Incoming::Lost(error) if !outage => {
                cx.ui.note(format!("lost the server, waiting until one answers: {}", Chain(&error)));
                outage = true;
            }
            Incoming::Lost(error) => tracing::debug!(%error, "still no server"),
        }
    }
}

/// `None` if the servers have the last revision that was handled, or cannot tell. Otherwise waits for the new epoch.
async fn await_restore(client: &ConfigClient, state: &State, cx: &mut Context<'_>) -> Option<RevisionContinuity> {
    let epoch = state.epoch?;
    let mut is_noted = false;
    loop {
        match ask_continuity(client, state, epoch).await {
            Ok(found) if found.taken_back => return Some(found),
            Ok(found) if found.lost && state.commit.is_some() => {
                if !std::mem::replace(&mut is_noted, true) {
                    cx.ui.warning(format!(
                        "the servers have lost r{}; waiting for `eccfg cluster new-epoch`",
                        state.revision
                    ));
                }
            }
            Err(error) if error.is_temporary() => tracing::debug!(%error, "still no server"),
            Ok(_) | Err(_) => return None,
        }
        tokio::time::sleep(EPOCH_INTERVAL).await;
    }
}

/// Compares the last revision. If that was taken back, the answer is about the oldest one that was.
async fn ask_continuity(client: &ConfigClient, state: &State, epoch: u64) -> Result<RevisionContinuity, ClientError> {
    let last = Seen {
        repo: &state.repo,
        revision: state.revision,
        epoch,
        commit: state.commit.as_deref(),
        time_ms: state.time_ms,
    };
    let mut found = last.compare(client).await?;
    if !found.taken_back {
        return Ok(found);
    }
    for head in state.earlier.iter().rev() {
        let earlier = Seen { revision: head.revision, commit: Some(&head.commit), ..last }.compare(client).await?;
        if !earlier.taken_back {
            break;
        }
        found = earlier;
    }
    Ok(found)
}

fn show(event: &WatchEvent, args: &Args, cx: &mut Context<'_>) -> Result<(), CommandError> {
    if cx.ui.json() {
        cx.ui.json_line(event)?;
        return Ok(cx.ui.flush()?);
    }
    // With --exec and --quiet, the output of the command is the result.
    if args.exec.is_some() && cx.ui.quiet() {
        return Ok(());
    }
    let revision = cx.ui.styled(Style::Yellow, &format!("r{}", event.revision));
    let short = event.commit.get(..10).unwrap_or(&event.commit);
    let summary = event.message.lines().next().unwrap_or_default();
    cx.ui.line(format!("{revision}  {short}  {}  {}  {summary}", event.time, event.author))?;
    for path in &event.paths {
        cx.ui.line(format!("    {path}"))?;
    }
    if event.paths_truncated {
        cx.ui.line("    and more")?;
    }
    Ok(cx.ui.flush()?)
}

/// Runs the command and waits for it. A failure is reported and does not end the watch.
async fn execute(command: &str, state: &State, cx: &mut Context<'_>) -> Result<(), CommandError> {
    let mut child = tokio::process::Command::new("sh");
    child
        .args(["-c", command])
        .env("EC_REPO", &state.repo)
        .env("EC_REVISION", state.revision.to_string())
        .env("EC_COMMIT", state.commit.as_deref().unwrap_or_default())
        .stdin(Stdio::null())
        .current_dir(cx.environment.current_dir());
    let status = child.status().await.map_err(|error| CommandError::caused_by("sh cannot be run", error))?;
    if !status.success() {
        cx.ui.warning(format!("at revision {}: the command ended with {status}", state.revision));
    }
    Ok(())
}

/// The last revision that was handled, and its epoch.
fn load(file: &Path, repo: &str) -> Result<Option<State>, CommandError> {
    let text = match std::fs::read_to_string(file) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(CommandError::io("read", file, error)),
    };
    let state: State = serde_json::from_str(&text).map_err(|error| {
        CommandError::caused_by(format!("{} is not a state file of eccfg watch", file.display()), error)
    })?;
    if state.repo != repo {
        let message = format!("{} is about the repository {}, not {repo}", file.display(), state.repo);
        return Err(CommandError::failed(message).or_hint("use one state file per watch"));
    }
    Ok(Some(state))
}

fn store(file: &Path, state: &State) -> Result<(), CommandError> {
    let text = serde_json::to_string(state).expect("a name and a number are JSON");
    ec_daemon::os::files::write_atomic(file, text.as_bytes(), 0o644)
        .map_err(|error| CommandError::caused_by("the state cannot be stored", error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn state_file_of_another_repository_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("state");
        assert_eq!(load(&file, "default").unwrap(), None);
        let state =
            |revision, epoch| State { repo: "default".into(), revision, epoch: Some(epoch), ..State::default() };
        store(&file, &state(47, 0)).unwrap();
        assert_eq!(std::fs::read_to_string(&file).unwrap(), r#"{"repo":"default","revision":47}"#, "as released");
        assert_eq!(load(&file, "default").unwrap(), Some(state(47, 0)));
        store(&file, &state(12, 514_040)).unwrap();
        assert_eq!(load(&file, "default").unwrap(), Some(state(12, 514_040)));
        assert!(load(&file, "global").is_err());
        std::fs::write(&file, "47").unwrap();
        assert!(load(&file, "default").is_err());
    }
}
