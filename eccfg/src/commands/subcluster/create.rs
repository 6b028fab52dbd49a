//! `eccfg subcluster create`.

use ec_wire::RepoInfo;
use ec_wire::released_texts::PushMessage;

use super::source::{RefKind, Source, has_password};
use crate::connect::Access;
use crate::context::{Context, blocking};
use crate::error::CommandError;
use crate::push::{push, require_done};

/// Create a subcluster
///
/// Its repository starts with the packaged templates, or with --from as an existing git repository: all commits,
/// branches and tags. The branch that is checked out there becomes `main`, which the nodes follow.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg subcluster create staging")]
pub struct Args {
    /// The new subcluster: a single lower-case word
    #[arg(value_name = "NAME")]
    name: String,
    /// A directory with a git repository, or a URL that `git clone` accepts. It is read with this machine's git.
    /// The repository must not be shallow or use SHA-256 ids, and its newest commit must have no submodule
    #[arg(long, value_name = "DIR|URL")]
    from: Option<String>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    let Some(from) = &args.from else {
        let info = client.create_repo(&args.name).await?;
        return super::show(&info, format!("Created {} at revision {}", info.name, info.revision), cx);
    };
    ec_daemon::identity::check_subcluster_name(&args.name)
        .map_err(|error| CommandError::usage(error.to_string(), "a name is a single lower-case word"))?;
    if has_password(from) {
        cx.ui.warning("others on this machine can read the password in the URL in the process list; git asks for one");
    }
    let (from, here) = (from.clone(), cx.environment.current_dir().to_owned());
    let source = blocking(move || Source::read(&from, &here)).await?;
    let (branches, tags) = (source.count(RefKind::Branch), source.count(RefKind::Tag));
    for note in source.notes() {
        cx.ui.note(note);
    }
    client.create_empty_repo(&args.name).await?;
    let (commands, pack) = source.into_push();
    let report = push(&client, &args.name, commands, Some(pack)).await?;
    require_done(&report).map_err(|error| {
        let again = format!("{} exists and is empty; correct this, then run the command again", args.name);
        error.or_hint(&again)
    })?;
    for line in &report.messages {
        // The note about branches that no node follows is left out: an import is meant to bring them.
        if let PushMessage::Note(note) = PushMessage::of(line) {
            cx.ui.note(note);
        }
    }
    let head = client.head(&args.name).await?;
    let info = RepoInfo { name: args.name.clone(), revision: head.revision, commit: head.commit, frozen: false };
    let message = format!("Created {} at revision {}: branches: {branches}, tags: {tags}", info.name, info.revision);
    super::show(&info, message, cx)
}
