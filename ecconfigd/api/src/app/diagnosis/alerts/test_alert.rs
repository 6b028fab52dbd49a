//! An alert that an operator sends to try this server's webhook. It is sent once, and never stored.

use config_documents::schema::outbound::Webhook;
use ec_wire::alerts::TestAlert;
use ecconfigd_replica::entry::AlertRecord;
use ecconfigd_replica::environment::now_ms;

use super::attempt;
use crate::app::App;

const EVENT: &str = "test";
/// Enough for a reason. A proxy may answer with a whole page.
const MAX_ANSWER_BYTES: usize = 2000;

/// Sends it whatever `events` the webhook has. `by` is the operator's account.
pub(crate) async fn send(app: &App, webhook: &Webhook, by: &str) -> TestAlert {
    let server = app.node_name().to_string();
    let alert = AlertRecord {
        key: format!("{EVENT}/{server}"),
        event: EVENT.to_owned(),
        subject: server.clone(),
        message: format!("{by} has sent this test alert from {server}"),
        time_ms: now_ms(),
        is_delivered: false,
    };
    match attempt(app, webhook, &alert, &[]).await {
        Ok(answer) => {
            let shown = &answer.body[..answer.body.len().min(MAX_ANSWER_BYTES)];
            TestAlert {
                server,
                delivered: answer.status.is_success(),
                status: Some(answer.status.as_u16()),
                answer: String::from_utf8_lossy(shown).into_owned(),
                error: None,
            }
        }
        Err(error) => {
            TestAlert { server, delivered: false, status: None, answer: String::new(), error: Some(error.to_string()) }
        }
    }
}
