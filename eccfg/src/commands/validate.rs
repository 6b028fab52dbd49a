//! `eccfg validate`.

use std::path::PathBuf;

use config_documents::Mistake;
use config_plan::gate::Report;
use repos::worktree::WorkingCopy;

use crate::context::{Context, blocking};
use crate::error::{CommandError, mistake_line};
use crate::gate::{self, Committed};
use crate::hand_edits;
use crate::working_copy::CopyMetadata;

/// Check a directory as the server would, without a server
///
/// Runs the servers' validation, which every commit has to pass, on a directory that is laid out like a working copy.
/// It checks names and links, the syntax of all files in known formats, the effective documents of every node against
/// their schemas, and templates. Files that git ignores are left out.
///
/// The servers know which services each node has. In a working copy, the command therefore asks a server. If one
/// answers promptly, the command checks the files that each node would get, with the services that the directory
/// declares. Otherwise it only parses the templates, and reports their errors as notes.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg validate
  eccfg validate ~/conf --subcluster staging")]
pub struct Args {
    /// The directory to check [default: the working copy around the current directory, else the current
    /// directory]
    #[arg(value_name = "DIR")]
    dir: Option<PathBuf>,
    /// The directory's subcluster [default: the working copy's, else `default`]
    #[arg(long, value_name = "NAME")]
    subcluster: Option<String>,
    /// Treat all files as already committed: problems that release 0.1.0 accepted are reported only as notes
    #[arg(long)]
    lenient: bool,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let (dir, subcluster, wc) = subject(args, cx)?;
    if !dir.is_dir() {
        return Err(CommandError::failed(format!("{} is not a directory", dir.display())));
    }
    let nodes = match &wc {
        Some(wc) => cx.nodes_if_reachable(wc, &subcluster).await,
        None => None,
    };
    if let Some(wc) = wc.as_ref().filter(|_| !cx.ui.json()) {
        cx.note_blind_spots(wc, &crate::trees::edited_paths(wc).await?, &subcluster, nodes.as_ref());
    }
    let lacks_nodes = wc.is_none() && dir.join(".git").exists() && !dir.join("global/cluster.toml").exists();
    let unchecked = (nodes.is_none() && gate::has_plans(&dir)).then_some(
        "no server reports the nodes' services, so templates and grants of secrets were not checked for them",
    );
    let edit_notes = match (&wc, &nodes) {
        (Some(wc), Some(reported)) => hand_edits::notes(wc, &subcluster, reported, None).await?,
        _ => Vec::new(),
    };
    let is_lenient = args.lenient;
    let (mut report, newly_refused) = blocking(move || -> Result<_, CommandError> {
        let check = |committed| gate::check_whole(&dir, &subcluster, committed, nodes.as_ref());
        let strict = wc.as_ref().map_or(Committed::Nothing, Committed::AsIn);
        let report = check(if is_lenient { Committed::Everything } else { strict })?;
        // Only a working copy shows which files are committed.
        let newly_refused = match error_count(&report) {
            count if count > 0 && !is_lenient && wc.is_none() => {
                count.saturating_sub(error_count(&check(Committed::Everything)?))
            }
            _ => 0,
        };
        Ok((report, newly_refused))
    })
    .await?;
    report.notes.extend(edit_notes);
    let count = error_count(&report);
    if cx.ui.json() {
        let of = |mistakes: Vec<Mistake>| mistakes.into_iter().map(Into::into).collect::<Vec<ec_wire::Mistake>>();
        let (mistakes, notes) = (of(report.mistakes), of(report.notes));
        cx.ui.json_document(
            &serde_json::json!({ "valid": count == 0, "findings": mistakes, "more": report.more, "notes": notes }),
        )?;
    } else {
        show_notes(&report.notes, cx);
        unchecked.into_iter().for_each(|note| cx.ui.note(note));
        if lacks_nodes && !report.notes.is_empty() {
            cx.ui.note("this clone has no global/cluster.toml, so notes about unknown nodes and groups may be wrong");
        }
        for mistake in &report.mistakes {
            cx.ui.line(mistake_line(mistake))?;
            if let Some(hint) = &mistake.hint {
                cx.ui.line(format!("    {hint}"))?;
            }
        }
    }
    let failure = match count {
        0 => {
            cx.ui.progress("Nothing is wrong")?;
            return Ok(0);
        }
        1 => CommandError::failed("found 1 error"),
        _ => CommandError::failed(format!("found {count} errors")),
    };
    if newly_refused == 0 {
        return Err(failure);
    }
    let hint = format!(
        "if these files are committed already, use --lenient, which turns {newly_refused} of the errors into notes"
    );
    Err(failure.or_hint(&hint))
}

fn error_count(report: &Report) -> usize {
    report.mistakes.len() + report.more
}

/// The directory, its subcluster, and the working copy if the directory is the root of one.
fn subject(args: &Args, cx: &mut Context<'_>) -> Result<(PathBuf, String, Option<WorkingCopy>), CommandError> {
    let named = args.dir.as_deref().map(|dir| cx.environment.absolute(dir));
    let wc = match &named {
        Some(dir) => WorkingCopy::open(dir).ok(),
        None => cx.working_copy_here()?,
    };
    let remembered =
        wc.as_ref().map(CopyMetadata::load).transpose()?.map(|info| info.subcluster).filter(|name| !name.is_empty());
    let subcluster =
        args.subcluster.clone().or(remembered).unwrap_or_else(|| crate::context::DEFAULT_SUBCLUSTER.to_owned());
    let here = || wc.as_ref().map_or(cx.environment.current_dir(), |wc| wc.root()).to_owned();
    Ok((named.unwrap_or_else(here), subcluster, wc))
}

/// Prints what is no error and probably a mistake.
fn show_notes(notes: &[Mistake], cx: &mut Context<'_>) {
    for note in notes {
        let hint = note.hint.as_ref().map(|hint| format!("; {hint}")).unwrap_or_default();
        cx.ui.note(format!("{}{hint}", mistake_line(note)));
    }
}
