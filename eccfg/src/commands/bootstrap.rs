//! `eccfg bootstrap`.

use std::path::Path;

use ec_wire::ServerUrl;
use repos::worktree::{StageOptions, WorkingCopy};

use crate::client::ConfigClient;
use crate::commands::pull;
use crate::connect::Access;
use crate::context::{Context, DEFAULT_SUBCLUSTER};
use crate::error::CommandError;
use crate::ownership::{self, Owner, Permissions};
use crate::settings::SettingsError;
use crate::update::{self, Follow, UpdateSummary};
use crate::working_copy::{self, CopyMetadata};

/// Create the working copy: the first checkout
///
/// The working copy is --wc DIR, by default /etc/eccluster/conf. It stores its servers and the CA, but never
/// a secret. Only you can read it, and if you are root also the group eccluster-conf. An existing working copy is not
/// changed.
#[derive(clap::Args, Debug)]
#[command(group = clap::ArgGroup::new("what").required(true).multiple(true))]
#[command(after_help = "Examples:
  eccfg bootstrap --subcluster default --wc ~/conf")]
pub struct Args {
    /// The server to ask, like --server; alone it means --singlenode URL
    #[arg(value_name = "URL", group = "what")]
    host: Option<String>,
    /// The subcluster whose repository is checked out
    #[arg(long, alias = "clustername", value_name = "NAME", group = "what")]
    subcluster: Option<String>,
    /// Use the subcluster `default` of this server, as on a machine that is a cluster of its own
    /// [default: localhost:2027]
    #[arg(
        long, value_name = "URL", group = "what", num_args = 0..=1, default_missing_value = "localhost",
        conflicts_with_all = ["subcluster", "host"]
    )]
    singlenode: Option<String>,
    /// The node that this working copy belongs to [default: the name in the node's identity, else the short
    /// host name]
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// The owner of the files: a user, `user:group` or `:group`; needs root [default: the caller]
    #[arg(long, value_name = "USER[:GROUP]", value_parser = ownership::parse_owner)]
    owner: Option<Owner>,
    /// Let this umask decide who can read the working copy; with 022, all users can
    #[arg(long, value_name = "OCTAL", value_parser = ownership::parse_umask)]
    umask: Option<u32>,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let settings = cx.settings()?.clone();
    let root = working_copy::root_for_new(&settings, &cx.environment);
    if let Ok(wc) = WorkingCopy::open(&root) {
        if wc.mounts().iter().all(|mount| matches!(wc.base(&mount.name), Ok(Some(_)))) {
            return Err(repos::worktree::WorktreeError::AlreadyExists(root).into());
        }
        cx.ui.note("finishing a checkout that was interrupted");
    }
    let url = args.singlenode.as_deref().or(args.host.as_deref());
    if let Some(url) = url {
        cx.use_server(url.parse::<ServerUrl>().map_err(SettingsError::ServerUrl)?);
    }
    let subcluster = args.subcluster.as_deref().or(url.and_then(repository_in)).unwrap_or(DEFAULT_SUBCLUSTER);
    if subcluster == "global" {
        return Err(CommandError::usage(
            "global is not a subcluster",
            "it is part of every working copy, below global/",
        ));
    }
    ec_daemon::identity::check_subcluster_name(subcluster).map_err(|_| {
        CommandError::usage(format!("{subcluster:?} cannot be a subcluster"), "a name is a single lower-case word")
    })?;
    let client = cx.connect(None, Access::Read).await?;
    // Before anything is created: a wrong name must not leave a directory behind.
    client.head(subcluster).await?;
    let node = match &args.node {
        Some(node) => node.clone(),
        None => cx.node(None)?,
    };
    let info = CopyMetadata {
        servers: client.api().servers().iter().map(ToString::to_string).collect(),
        subcluster: subcluster.to_owned(),
        node: Some(node),
        username: cx.settings()?.username.clone(),
    };
    let permissions = Permissions { owner: args.owner, umask: args.umask };
    let (wc, summary) = check_out(&root, &info, permissions, &client, cx).await?;
    pull::show(&summary, &wc, cx)
}

/// Creates a working copy with the newest revisions. The summary lists no files.
pub(super) async fn check_out(
    root: &Path,
    info: &CopyMetadata,
    permissions: Permissions,
    client: &ConfigClient,
    cx: &mut Context<'_>,
) -> Result<(WorkingCopy, UpdateSummary), CommandError> {
    let wc = update::create(root, info, client.ca_pem(), permissions).await?;
    let earlier = wc.saved()?;
    let options =
        StageOptions { server: client.preferred_server(), reason: "bootstrap".into(), ..StageOptions::default() };
    let summary = update::pull(client, &wc, &Follow::Heads, &options).await?;
    cx.ui.progress(format!("Working copy {}", wc.root().display()))?;
    if !earlier.is_empty() {
        let many = earlier.len();
        cx.ui.note(format!(
            "local edits that an earlier working copy had saved here are kept ({many}); `eccfg status` lists them"
        ));
    }
    Ok((wc, UpdateSummary { changes: Vec::new(), directory_replaced: false, ..summary }))
}

/// The repository in a URL for git, such as `https://n1:2027/staging.git`.
fn repository_in(url: &str) -> Option<&str> {
    let (before, name) = url.trim_end_matches('/').rsplit_once('/')?;
    // Right after the scheme, that is a host.
    name.strip_suffix(".git").filter(|_| !before.ends_with('/'))
}
