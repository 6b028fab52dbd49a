//! `eccfg completions`.

use crate::context::Context;
use crate::error::CommandError;
use crate::manual;

/// Print a completion script for a shell
///
/// For bash: `eccfg completions bash > /etc/bash_completion.d/eccfg`.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg completions bash > ~/.local/share/bash-completion/completions/eccfg")]
pub struct Args {
    /// The shell that will read the script
    #[arg(value_enum)]
    shell: clap_complete::Shell,
}

pub fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    cx.ui.bytes(&manual::completions(args.shell, crate::commands::cli::command()))?;
    Ok(0)
}
