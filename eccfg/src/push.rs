//! Pushes from a store to a repository of the cluster, over git's own protocol: for histories, and for files
//! that are too large for a JSON request.

use std::io::Write;

use ec_daemon::client::{Payload, upload_pipe};
use ec_wire::released_texts::{PushMessage, is_refused_with_others};
use repos::protocol::push::{PushReport, read_report, write_commands};
use repos::protocol::receive_pack::RefCommand;

use crate::client::ConfigClient;
use crate::context::blocking;
use crate::error::CommandError;

/// What the pipe holds while the network is slower than the disk.
const PIPE_BYTES: usize = 1 << 20;

/// Sends one push: the references change together or not at all. `pack` writes the pack, on a thread that may
/// block; without one nothing but references changes.
pub async fn push<P>(
    client: &ConfigClient,
    repo: &str,
    commands: Vec<RefCommand>,
    pack: Option<P>,
) -> Result<PushReport, CommandError>
where
    P: FnOnce(&mut dyn Write) -> Result<(), repos::protocol::Error> + Send + 'static,
{
    let (mut writer, body) = upload_pipe(PIPE_BYTES);
    let writing = ec_wire::sync::blocking(move || {
        write_commands(&commands, &mut writer)?;
        pack.map_or(Ok(()), |pack| pack(&mut writer))
    });
    let (written, reply) = tokio::join!(writing, client.receive_pack(repo, Payload::Stream(Some(body))));
    // When the server refuses early, writing fails too, and the server's reason is the better one.
    let reply = reply?;
    let mut response = reply.into_blocking_reader();
    let report = blocking(move || {
        read_report(&mut response).map_err(|error| CommandError::caused_by("the push was refused", error))
    });
    let report = report.await?;
    let written = written.map_err(|error| CommandError::caused_by("the push was cut short", error))?;
    written.map_err(|error| CommandError::caused_by("the push could not be sent", error))?;
    Ok(report)
}

/// An error with the reasons, unless every reference has changed.
pub fn require_done(report: &PushReport) -> Result<(), CommandError> {
    let Some((_, reason)) = report.refused.iter().find(|(_, reason)| !is_refused_with_others(reason)) else {
        return Ok(());
    };
    let mistakes = report.messages.iter().filter(|line| !PushMessage::of(line).is_note()).cloned().collect();
    let message = format!("the change is refused, and nothing was committed: {reason}");
    Err(CommandError::Refused { message, mistakes, hint: None })
}
