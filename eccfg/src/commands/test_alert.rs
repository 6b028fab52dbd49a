//! `eccfg test-alert`.

use ec_daemon::client::{Call, StatusCode};
use ec_wire::alerts::TestAlert;

use crate::connect::Access;
use crate::context::Context;
use crate::error::CommandError;

/// Send a test alert to the webhook, and show the receiver's answer
///
/// The server that you reach sends it, with the settings of its own ecconfigd.toml. Real alerts come from the leader,
/// which can be any voter, so try each of them with --server. The exit status is 0 if the receiver has accepted the
/// alert.
#[derive(clap::Args, Debug)]
#[command(after_help = "Examples:
  eccfg test-alert
  eccfg test-alert --server https://n2.example:2027")]
pub struct Args {}

pub async fn run(cx: &mut Context<'_>) -> Result<u8, CommandError> {
    let client = cx.connect_as(Access::User).await?;
    let sent: TestAlert = client.api().send(Call::post("/api/v1/alerts/test")).await?.json().await?;
    if cx.ui.json() {
        cx.ui.json_document(&sent)?;
        return Ok(u8::from(!sent.delivered));
    }
    let server = &sent.server;
    let Some(status) = sent.status else {
        let why = sent.error.as_deref().unwrap_or_default();
        return Err(CommandError::failed(format!("{server} could not deliver the test alert: {why}")));
    };
    cx.ui.line(format!("{server} has sent a test alert. The receiver answers {}", with_reason(status)))?;
    for line in sent.answer.lines() {
        cx.ui.line(format!("  {line}"))?;
    }
    if sent.delivered {
        return Ok(0);
    }
    Err(CommandError::failed("the receiver has not accepted the test alert")
        .or_hint(&format!("check url and format of [webhook] in ecconfigd.toml of {server}")))
}

/// `200 OK`.
fn with_reason(status: u16) -> String {
    StatusCode::from_u16(status).map_or_else(|_| status.to_string(), |known| known.to_string())
}
