//! A login through the cluster's OpenID provider, which the user completes in a browser on any machine.

use std::time::Duration;

use ec_wire::ServerUrl;
use ec_wire::logins::{CompletedLogin, LoginCode, LoginCodeRequest, LoginPoll, LoginPollRequest};
use tokio::time::Instant;

use crate::client::ConfigClient;
use crate::context::Context;
use crate::error::CommandError;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A login that is completed in the last moment still has to reach the server that is asked.
const GRACE: Duration = Duration::from_secs(5);

/// Asks for a code. `None` if the server has no provider.
pub(super) async fn begin(
    client: &ConfigClient,
    host: &str,
    ttl: Option<String>,
) -> Result<Option<LoginCode>, CommandError> {
    let mut host: String = host.chars().filter(|c| c.is_ascii_alphanumeric() || "-_.".contains(*c)).take(64).collect();
    if host.is_empty() {
        host.push_str("unnamed");
    }
    match client.api().post_json("/api/v1/login-codes", &LoginCodeRequest { host, ttl }).await {
        Ok(code) => Ok(Some(code)),
        Err(error) if error.status() == Some(404) => Ok(None),
        Err(error) => Err(CommandError::from(error).or_hint("--username logs in with a password")),
    }
}

/// Prints the link and the code, and waits until the token of the code is valid.
pub(super) async fn complete(
    client: &ConfigClient,
    code: &LoginCode,
    cx: &mut Context<'_>,
) -> Result<CompletedLogin, CommandError> {
    // Also with `--quiet` and `--json`: the user cannot go on without it.
    let console = console_url(&client.api().preferred_server(), &code.console);
    cx.ui.diagnostic_line(&format!("Open {console}/login/code and type the code {}", code.code));
    let request = LoginPollRequest { token: code.token.clone() };
    let deadline = Instant::now() + Duration::from_secs(code.expires_in_s) + GRACE;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let is_last = Instant::now() >= deadline;
        match client.api().post_json::<_, LoginPoll>("/api/v1/login-codes/poll", &request).await {
            Ok(LoginPoll { login: Some(login), .. }) => return Ok(login),
            Ok(LoginPoll { failed: true, .. }) => {
                return Err(CommandError::failed("the login in the browser has failed")
                    .or_hint("the browser shows why; run the command again for a new code"));
            }
            Ok(_) if is_last => {
                return Err(CommandError::failed("the code has expired").or_hint("run the command again"));
            }
            Err(error) if is_last || !error.is_temporary() => return Err(error.into()),
            Ok(_) | Err(_) => {}
        }
    }
}

/// The server that has answered, unless browsers reach the cluster only elsewhere.
fn console_url(server: &ServerUrl, for_browsers: &[String]) -> String {
    let own = server.without_node();
    let chosen = for_browsers.iter().find(|url| *url == own).or(for_browsers.first());
    chosen.map_or(own, String::as_str).trim_end_matches('/').to_owned()
}
