//! The working copy of `eccfg connect`, and the login of plain git in it.

use std::io::ErrorKind;
use std::path::Path;

use ec_daemon::client::{ApiClient, Credentials, escape};
use ec_wire::text::shell_word;
use ec_wire::{GLOBAL, ServerUrl};
use nix::unistd::{AccessFlags, access};
use repos::worktree::WorkingCopy;

use super::{Cluster, replaced_ca_hint};
use crate::client::ConfigClient;
use crate::commands::bootstrap::check_out;
use crate::commands::login::stored::issuer_file;
use crate::context::{Context, DEFAULT_SUBCLUSTER, blocking};
use crate::error::{CommandError, diagnose};
use crate::git;
use crate::ownership::Permissions;
use crate::working_copy::{self, CopyMetadata};

const OTHER_DIRECTORY_HINT: &str = "the invitation was not used; name another directory with --wc DIR";

/// Returns the working copy of this cluster that is at `root` already. Fails if anything else is in the
/// way, or if no working copy can be created there.
pub(super) fn existing(root: &Path, cluster: &Cluster) -> Result<Option<WorkingCopy>, CommandError> {
    let is_free = match std::fs::read_dir(root) {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => error.kind() == ErrorKind::NotFound,
    };
    if is_free {
        check_writable(root)?;
        return Ok(None);
    }
    let in_the_way = CommandError::failed(format!("{} exists, and is no working copy of this cluster", root.display()));
    let Ok(wc) = WorkingCopy::open(root) else { return Err(in_the_way.or_hint(OTHER_DIRECTORY_HINT)) };
    let ca_file = working_copy::ca_file(&wc);
    if !cluster.owns(&ca_file) {
        return Err(in_the_way.or_hint(&format!("{OTHER_DIRECTORY_HINT}\n{}", replaced_ca_hint(&ca_file))));
    }
    Ok(Some(wc))
}

/// Checks out `default`, or else the first subcluster that the account may read. `None` if there is none.
pub(super) async fn create(
    root: &Path,
    client: &ConfigClient,
    cx: &mut Context<'_>,
) -> Result<Option<WorkingCopy>, CommandError> {
    let Some(subcluster) = readable_subcluster(client).await? else {
        cx.ui.note("no working copy was created, because you may not read all files of a subcluster and of global");
        return Ok(None);
    };
    let servers = client.api().servers().iter().map(ToString::to_string).collect();
    let info = CopyMetadata { servers, subcluster, node: None, username: None };
    match check_out(root, &info, Permissions::default(), client, cx).await {
        Ok((wc, _)) => Ok(Some(wc)),
        Err(error) => {
            let message = format!("you are logged in, but the checkout has failed: {}", diagnose(&error).message);
            let directory = shell_word(&root.to_string_lossy());
            let hint = format!("run `eccfg bootstrap --subcluster {} --wc {directory}`", info.subcluster);
            Err(CommandError::failed(message).or_hint(&hint))
        }
    }
}

/// Makes git in the working copy log in with the token in `token_file`. `eccfg` works without that, so a failure is a
/// warning.
pub(super) async fn share_login_with_git(
    wc: &WorkingCopy,
    token_file: &Path,
    client: &ConfigClient,
    cx: &mut Context<'_>,
) {
    let metadata = CopyMetadata::load(wc).unwrap_or_default();
    let Some(remote) = metadata.servers.first().and_then(|url| url.parse::<ServerUrl>().ok()) else { return };
    let remote = remote.without_node().to_owned();
    if is_refused_by_name(&remote, client).await {
        cx.ui.warning(format!(
            "git will refuse {remote}, because the server's certificate lacks that address; \
             an administrator can add it to `certificate_names` in ecconfigd.toml"
        ));
    }
    let helper = credential_helper(&cx.environment.absolute(token_file), &working_copy::ca_file(wc));
    for mount in wc.mounts() {
        let directory = wc.root().join(&mount.at);
        let remote = remote.clone();
        let helper = helper.clone();
        if let Err(error) = blocking(move || set_only_helper(&directory, &remote, &helper)).await {
            cx.ui.warning(format!("git will ask for your password: {}", diagnose(&error).message));
            return;
        }
    }
}

/// A working copy keeps its state beside `root`, so the parent counts even if `root` exists.
fn check_writable(root: &Path) -> Result<(), CommandError> {
    let Some(parent) = root.ancestors().skip(1).find(|directory| directory.exists()) else { return Ok(()) };
    access(parent, AccessFlags::W_OK | AccessFlags::X_OK).map_err(|error| {
        CommandError::caused_by(format!("{} is not writable", parent.display()), std::io::Error::from(error))
            .or_hint(OTHER_DIRECTORY_HINT)
    })
}

async fn readable_subcluster(client: &ConfigClient) -> Result<Option<String>, CommandError> {
    if !may_fetch(GLOBAL, client).await? {
        return Ok(None);
    }
    let mut names: Vec<String> = client.repos().await?.into_iter().map(|repo| repo.name).collect();
    names.retain(|name| name != GLOBAL);
    names.sort_by_key(|name| name != DEFAULT_SUBCLUSTER);
    for name in names {
        if may_fetch(&name, client).await? {
            return Ok(Some(name));
        }
    }
    Ok(None)
}

async fn may_fetch(repo: &str, client: &ConfigClient) -> Result<bool, CommandError> {
    let path = format!("/{}.git/info/refs?service=git-upload-pack", escape(repo));
    match client.api().get_bytes(&path, 64 << 20).await {
        Ok(_) => Ok(true),
        Err(error) if matches!(error.status(), Some(403 | 404)) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// git checks a server's certificate for the address, while `eccfg` can check it for the node's name.
async fn is_refused_by_name(remote: &str, client: &ConfigClient) -> bool {
    let Ok(remote) = remote.parse() else { return false };
    let Ok(as_git) = ApiClient::new(vec![remote], client.ca_pem(), Credentials::None) else { return false };
    as_git.get_bytes("/healthz", 1 << 16).await.is_err_and(|error| error.is_about_certificate())
}

/// The helper reads the file for each request, so it follows later logins, and git's configuration has no secret.
///
/// A later login may be to another cluster. So the helper answers only if every CA that git trusts here, in `ca_file`,
/// is a CA of the token's issuer. grep exits with 1 if it has read both files and `ca_file` has no other line.
fn credential_helper(token_file: &Path, ca_file: &Path) -> String {
    let token = shell_word(&token_file.to_string_lossy());
    let issuer = shell_word(&issuer_file(token_file).to_string_lossy());
    let ca = shell_word(&ca_file.to_string_lossy());
    let refusal = "echo 'eccfg: the stored login is for another CA; run eccfg login for this cluster' >&2";
    let steps = [
        format!(r#"[ "$1" = get ] && [ -r {token} ] || return 0"#),
        format!("grep -qsvxF -f {issuer} {ca}"),
        format!("[ $? = 1 ] || {{ {refusal}; return 0; }}"),
        format!(r"printf 'username=token\npassword='; cat {token}"),
    ];
    format!("!f() {{ {}; }}; f", steps.join("; "))
}

/// Blocks.
fn set_only_helper(directory: &Path, remote: &str, helper: &str) -> Result<(), CommandError> {
    let ca_path_key = format!("http.{remote}.sslCAPath");
    let helper_key = format!("credential.{remote}.helper");
    let no_certificates = directory.join(".git/refs").display().to_string();
    let settings = [
        // git trusts the system's CAs too, unless it gets another directory.
        ("--replace-all", &ca_path_key, no_certificates.as_str()),
        // The empty value hides the user's other helpers, which would otherwise store a copy of the token.
        ("--replace-all", &helper_key, ""),
        ("--add", &helper_key, helper),
    ];
    for (mode, key, value) in settings {
        let mut command = git::command(directory);
        command.args(["config", "--local", mode, key, value]);
        git::output(command, "git's configuration cannot be changed")?;
    }
    Ok(())
}
