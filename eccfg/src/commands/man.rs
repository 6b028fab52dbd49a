//! `eccfg man`.

use std::path::PathBuf;

use crate::context::Context;
use crate::error::CommandError;
use crate::manual;

/// Write the manual pages into a directory
///
/// One page per command: eccfg.1, eccfg-pull.1 and so on. The directory is created if it does not exist.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg man ~/.local/share/man/man1")]
pub struct Args {
    /// The directory of the pages
    #[arg(value_name = "DIR")]
    dir: PathBuf,
}

pub fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let dir = cx.environment.absolute(&args.dir);
    std::fs::create_dir_all(&dir).map_err(|source| CommandError::io("create", &dir, source))?;
    let pages =
        manual::pages(crate::commands::cli::command()).map_err(|source| CommandError::io("render", &dir, source))?;
    for (name, text) in &pages {
        let path = dir.join(name);
        std::fs::write(&path, text).map_err(|source| CommandError::io("write", &path, source))?;
    }
    if cx.ui.json() {
        let names: Vec<&String> = pages.iter().map(|(name, _)| name).collect();
        cx.ui.json_document(&serde_json::json!({ "pages": names }))?;
    } else {
        cx.ui.progress(format!("{} pages in {}", pages.len(), dir.display()))?;
    }
    Ok(0)
}
