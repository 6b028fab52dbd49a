//! `eccfg import`.

use std::path::{Path, PathBuf};

use cluster::error::Chain;
use cluster::os::node_files::BOOT;

use crate::context::{Context, blocking};
use crate::error::CommandError;
use crate::import::{self, CLUSTER, Imported};

/// Translate the cluster configuration of Momentum or Ecelerity
///
/// Reads cluster.boot and the cluster's part of ecelerity.conf, ecelerity-cluster.conf, eccluster.conf,
/// msgc_server.conf and cidr_maintain.conf, and writes duravip.toml, logd.toml, cidr.toml, cluster.toml and
/// boot.toml. Notes name what has no counterpart. Nothing is committed: check the result with `eccfg validate`.
#[derive(clap::Args, Debug)]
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
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let root = match &args.to {
        Some(dir) => cx.environment.absolute(dir),
        None => cx.working_copy()?.root().to_owned(),
    };
    // A node's own file is no part of a working copy.
    let boot = args.to.as_ref().map_or_else(|| cx.environment.machine_config().join(BOOT), |_| root.join(BOOT));
    let paths: Vec<PathBuf> = args.paths.iter().map(|path| cx.environment.absolute(path)).collect();
    let (manager, force) = (args.manager.clone(), args.force);
    let (written, notes) = blocking(move || {
        let imported = import::import(&paths, manager.as_deref())
            .map_err(|error| CommandError::failed(Chain(&error).to_string()))?;
        write(imported, &root, &boot, force)
    })
    .await?;
    if cx.ui.json() {
        let written: Vec<String> = written.iter().map(|path| path.display().to_string()).collect();
        cx.ui.json_document(&serde_json::json!({ "written": written, "notes": notes }))?;
        return Ok(0);
    }
    for path in &written {
        cx.ui.progress(format!("Writing  {}", path.display()))?;
    }
    notes.iter().for_each(|note| cx.ui.note(note));
    if written.is_empty() {
        cx.ui.note("these files configure nothing of the cluster");
    }
    Ok(0)
}

/// Writes all documents, or none if one is in the way. Returns their paths, and the notes.
fn write(
    imported: Imported,
    root: &Path,
    boot: &Path,
    force: bool,
) -> Result<(Vec<PathBuf>, Vec<String>), CommandError> {
    let Imported { documents, nodes, boot: boot_text, mut notes } = imported;
    let mut files: Vec<(PathBuf, String)> = documents.into_iter().map(|(path, text)| (root.join(path), text)).collect();
    let in_the_way: Vec<String> =
        files.iter().filter(|(path, _)| path.exists()).map(|(path, _)| path.display().to_string()).collect();
    if !in_the_way.is_empty() && !force {
        return Err(CommandError::Conflict {
            message: "these documents exist; nothing was written".into(),
            paths: in_the_way,
            hint: Some("--force replaces them, --to DIR writes elsewhere".into()),
        });
    }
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
    for (path, text) in &files {
        let io = |source| CommandError::io("write", path, source);
        if let Some(parent) = path.parent() {
            std::fs::create_dir_all(parent).map_err(io)?;
        }
        std::fs::write(path, text).map_err(io)?;
    }
    Ok((files.into_iter().map(|(path, _)| path).collect(), notes))
}

fn read(path: &Path) -> Result<String, CommandError> {
    cluster::os::files::read_text(path).map_err(|source| CommandError::io("read", path, source))
}
