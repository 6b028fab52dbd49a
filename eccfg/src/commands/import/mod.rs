//! `eccfg import`.

mod ansible;
mod output;

use std::path::{Path, PathBuf};

use ec_daemon::os::node_files::BOOT;
use ec_wire::error::Chain;

use self::output::{Outcome, read, refuse_existing, store};
use crate::context::{Context, blocking};
use crate::error::CommandError;
use crate::import::{self, CLUSTER, Imported};

/// Translate an Ansible inventory, or the configuration of Momentum or Ecelerity
///
/// Reads cluster.boot and the cluster's part of ecelerity.conf, ecelerity-cluster.conf, eccluster.conf,
/// msgc_server.conf and cidr_maintain.conf, and writes duravip.toml, logd.toml, cidr.toml, cluster.toml and
/// boot.toml. Notes name what has no counterpart. Nothing is committed: check the result with `eccfg validate`.
///
/// With --ansible, reads an inventory, its group_vars and host_vars, and the defaults and vars of the roles. Writes the
/// hosts to global/cluster.toml, and a vars.yml for each layer. Plays and tasks are not translated, and notes name the
/// variables that they set. A vault file needs --vault-password-file or --skip-vault.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg import --ansible ~/ansible
  eccfg import /opt/msys/ecelerity/etc --to imported")]
pub struct Args {
    /// The directory with cluster.boot and conf/, or single files [default: /opt/msys/ecelerity/etc]
    #[arg(value_name = "PATH", default_value = "/opt/msys/ecelerity/etc", hide_default_value = true)]
    paths: Vec<PathBuf>,
    /// Write to this directory [default: the working copy; boot.toml to /etc/eccluster]
    #[arg(long, value_name = "DIR")]
    to: Option<PathBuf>,
    /// The node that aggregates the logs [default: the host that cluster.boot names]
    #[arg(long, value_name = "NODE")]
    manager: Option<String>,
    /// Replace documents that exist
    #[arg(long)]
    force: bool,
    /// Import the Ansible project in this directory
    #[arg(long, value_name = "DIR", conflicts_with_all = ["paths", "manager"])]
    ansible: Option<PathBuf>,
    #[command(flatten)]
    of_ansible: ansible::Options,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let root = match &args.to {
        Some(dir) => cx.environment.absolute(dir),
        None => cx.working_copy()?.root().to_owned(),
    };
    if let Some(project) = &args.ansible {
        return ansible::run(project, &args.of_ansible, root, args.force, cx).await?.show(cx.ui);
    }
    // A node's own file is no part of a working copy.
    let boot = args.to.as_ref().map_or_else(|| cx.environment.machine_config().join(BOOT), |_| root.join(BOOT));
    let paths: Vec<PathBuf> = args.paths.iter().map(|path| cx.environment.absolute(path)).collect();
    let (manager, force) = (args.manager.clone(), args.force);
    let outcome = blocking(move || {
        let imported = import::import(&paths, manager.as_deref())
            .map_err(|error| CommandError::failed(Chain(&error).to_string()))?;
        write(imported, &root, &boot, force)
    })
    .await?;
    outcome.show(cx.ui)
}

/// Writes all documents, or none if one is in the way.
fn write(imported: Imported, root: &Path, boot: &Path, force: bool) -> Result<Outcome, CommandError> {
    let Imported { documents, nodes, boot: boot_text, mut notes } = imported;
    let mut files: Vec<(PathBuf, String)> = documents.into_iter().map(|(path, text)| (root.join(path), text)).collect();
    refuse_existing(&Vec::from_iter(files.iter().map(|(path, _)| path.clone())), force)?;
    let cluster = root.join(CLUSTER);
    let known = if cluster.exists() { read(&cluster)? } else { String::new() };
    let (text, added) = import::with_nodes(&known, &nodes)
        .map_err(|error| CommandError::caused_by(format!("{} is invalid", cluster.display()), error))?;
    if !added.is_empty() {
        files.push((cluster, text));
    }
    match boot_text {
        Some(text) if !boot.exists() || force => files.push((boot.to_owned(), text)),
        Some(text) => {
            let lines = text.trim().replace('\n', "; ");
            notes.push(format!("{} exists and stays as it is; the old settings are {lines}", boot.display()));
        }
        None => {}
    }
    Ok(Outcome { written: store(files)?, notes, differences: None })
}
