//! `eccfg doctor`.

use cluster::api::{DoctorLine, Level};

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;
use crate::output::Style;

/// Examine the cluster
///
/// Checks that every server serves, follows a leader, has the right time and enough free disk space; compares
/// the servers' states; and checks every node's certificate and the reports of its programs. With --deep
/// every server also reads and compares every object and every row, at a rate that leaves capacity for its
/// clients. A server that finds damage stops serving and rebuilds itself from the others.
///
/// Exits with 0 if there is no error, with 1 otherwise.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Read and verify every object on every server
    #[arg(long)]
    deep: bool,
}

pub async fn run(args: &Args, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let wc = cx.working_copy_if_any()?;
    let client = cx.connect(wc.as_ref(), Access::User).await?;
    let mut reply = client.doctor(args.deep).await?;
    let (mut rest, mut end) = (Vec::new(), None);
    while let Some(piece) = reply.chunk().await? {
        rest.extend_from_slice(&piece);
        while let Some(at) = rest.iter().position(|byte| *byte == b'\n') {
            let line: Vec<u8> = rest.drain(..=at).collect();
            let line: DoctorLine = serde_json::from_slice(&line)
                .map_err(|error| CommandError::caused_by("the server's answer cannot be read", error))?;
            show(&line, cx)?;
            if let DoctorLine::End { bad, warned } = line {
                end = Some((bad, warned));
            }
        }
    }
    match end {
        Some((0, _)) => Ok(0),
        Some(_) => Ok(1),
        None => {
            Err(CommandError::caused_by("the server's answer was cut off", std::io::Error::other("its end is missing")))
        }
    }
}

fn show(line: &DoctorLine, cx: &mut Context<'_>) -> Result<(), CommandError> {
    if cx.ui.json() {
        cx.ui.json_line(line)?;
        return Ok(cx.ui.flush()?);
    }
    match line {
        DoctorLine::Progress { node, repo, objects, .. } => {
            cx.ui.progress(format!("      {node}: {objects} objects read, now {repo}"))?;
        }
        DoctorLine::Finding { node, check, level, message } => {
            let (label, style) = match level {
                Level::Ok => ("ok  ", Style::Green),
                Level::Warn => ("warn", Style::Yellow),
                Level::Bad => ("BAD ", Style::Red),
            };
            let label = cx.ui.styled(style, label);
            cx.ui.line(format!("{label}  {node}  {check}: {message}"))?;
        }
        DoctorLine::End { bad: 0, warned: 0 } => cx.ui.line("Nothing is wrong")?,
        DoctorLine::End { bad, warned } => cx.ui.line(format!("errors: {bad}, warnings: {warned}"))?,
    }
    Ok(cx.ui.flush()?)
}
