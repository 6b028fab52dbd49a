//! `eccfg audit verify`.

use std::fs::File;
use std::io::{BufRead, BufReader};
use std::path::PathBuf;

use ec_wire::audit::{self, Broken, Tampered, Verified};
use serde_json::json;

use crate::connect::Access;
use crate::context::{Context, blocking};
use crate::error::CommandError;

/// Verify that no entry of the audit log was changed or removed
///
/// Each entry has a hash that covers all earlier entries. Without FILE the cluster's own log is verified. A file that
/// `eccfg audit export` wrote is verified on its own. A forger could recompute all hashes, so compare the hash of the
/// last entry with one that you recorded elsewhere.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg audit verify
  eccfg audit verify audit.jsonl")]
pub struct Args {
    /// A file of `eccfg audit export`, or one from the directory audit/ of a server
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Only entries after this number, such as the last one of a missing part
    #[arg(long, value_name = "NUMBER", default_value_t = 0, conflicts_with = "file")]
    after: u64,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let (verified, what) = match &args.file {
        Some(file) => {
            let path = cx.environment.absolute(file);
            let source = File::open(&path).map_err(|source| CommandError::io("read", &path, source))?;
            (verify(BufReader::new(source)).await?, path.display().to_string())
        }
        None => {
            let client = cx.connect_as(Access::User).await?;
            let reply = client.audit_export(args.after).await?;
            (verify(BufReader::new(reply.into_blocking_reader())).await?, "the audit log".to_owned())
        }
    };
    let Verified { begin, end } = match verified {
        Ok(verified) => verified,
        Err(Tampered { reason: Broken::Read(source), .. }) => {
            return Err(CommandError::caused_by(format!("{what} cannot be read"), source));
        }
        Err(error) => return Err(CommandError::caused_by(format!("{what} was changed"), error)),
    };
    if cx.ui.json() {
        let (first, last) = (begin.number + 1, end.number);
        cx.ui.json_document(&json!({ "first": first, "last": last, "hash": end.hash }))?;
        return Ok(0);
    }
    match end.number - begin.number {
        0 => cx.ui.line("There are no entries")?,
        _ => cx.ui.line(format!("Entries {} to {} are intact", begin.number + 1, end.number))?,
    }
    cx.ui.line(format!("Hash of the last one: {}", end.hash))?;
    Ok(0)
}

async fn verify(mut log: impl BufRead + Send + 'static) -> Result<Result<Verified, Tampered>, CommandError> {
    blocking(move || Ok::<_, CommandError>(audit::verify(&mut log, |_| {}))).await
}
