//! `eccfg audit export`.

use std::io::{BufRead as _, BufReader, Write as _};
use std::path::PathBuf;

use crate::connect::Access;
use crate::context::{Context, blocking};
use crate::error::CommandError;

/// Write the audit log to a file that `eccfg audit verify` verifies
///
/// Writes one line of JSON for each entry, with its hash. Without FILE, writes to standard output.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg audit export audit.jsonl")]
pub struct Args {
    /// The file, readable only by its owner; it must not exist
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Only entries after this number, for example to continue an earlier file
    #[arg(long, value_name = "NUMBER", default_value_t = 0)]
    after: u64,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    let reply = client.audit_export(args.after).await?;
    let Some(path) = args.file.as_ref().map(|file| cx.environment.absolute(file)) else {
        let mut reply = reply;
        while let Some(chunk) = reply.chunk().await? {
            cx.ui.bytes(&chunk)?;
        }
        return Ok(0);
    };
    let reader = reply.into_blocking_reader();
    let target = path.clone();
    let written = blocking(move || -> Result<u64, CommandError> {
        let failed = |source| CommandError::io("write", &target, source);
        let directory = target.parent().unwrap_or(&target);
        // The file appears only when it is complete.
        let mut file = tempfile::NamedTempFile::new_in(directory).map_err(failed)?;
        let (mut lines, mut line) = (0, Vec::new());
        let mut reader = BufReader::new(reader);
        while reader.read_until(b'\n', &mut line).map_err(failed)? > 0 {
            file.write_all(&line).map_err(failed)?;
            line.clear();
            lines += 1;
        }
        file.as_file().sync_all().map_err(failed)?;
        file.persist_noclobber(&target).map_err(|error| failed(error.error))?;
        Ok(lines)
    });
    // The first line and the last one are no entries.
    let entries = written.await?.saturating_sub(2);
    cx.ui.progress(format!("Wrote {entries} entries to {}", path.display()))?;
    Ok(0)
}
