//! `eccluster join` with the token of a pool. It runs at a machine's first boot, and no person is there to repeat it.

use std::time::Duration;

use ec_daemon::command_line::Failure;
use ec_daemon::invitation::Invitation;
use ec_daemon::os::files;
use ec_wire::backoff::Backoff;
use ec_wire::text::printable;
use ec_wire::{ClientError, EnrollResponse, ServerUrl};
use eccfg::pool::{Application, TOKEN_FILE};
use serde_json::json;
use tokio::time::Instant;

use super::Options;
use crate::new_node::first_update::FirstUpdate;
use crate::new_node::settings::Settings;
use crate::new_node::{NewNode, print_json, proxy};

const FIRST_PAUSE: Duration = Duration::from_millis(500);
const MAX_PAUSE: Duration = Duration::from_secs(10);

pub(super) async fn join(options: &Options, invitation: &Invitation, pool: &str) -> Result<(), Failure> {
    if options.as_server {
        return Err(Failure::new("the token of a pool admits no server").hint("leave out --as-server").usage());
    }
    let mut node = NewNode::check_for_pool(&options.node).await?;
    options.proxy.apply(&node)?;
    let servers = options.candidates(invitation)?;
    let settings = Settings::write(&node, &servers)?;

    let application = Application::new(invitation.token.clone(), None).map_err(|error| Failure::of(&error))?;
    let answer = send_until_answered(&application, &servers, &node).await?;
    let identity = application.into_identity(&answer).map_err(|error| Failure::of(&error))?;
    let token = format!("{}\n", *invitation.token.expose());
    files::write_atomic(&node.config.join(TOKEN_FILE), token.as_bytes(), 0o600).map_err(|error| Failure::of(&error))?;
    identity.store(&node.identity_dir()).map_err(|error| Failure::of(&error))?;
    settings.keep();
    identity.node().clone_into(&mut node.name);
    node.say(&format!("Joined the pool {} as the node {}", printable(pool), node.name));

    proxy::store(&node)?;
    let update = FirstUpdate::new(&node, None, servers)?;
    let (started, outcome) = update.run().await?;
    node.say(&outcome.text(&node.name));
    if options.node.json {
        let subcluster = &update.subcluster;
        print_json(
            &json!({ "node": node.name, "pool": pool, "subcluster": subcluster, "started": started, "services": outcome }),
        )?;
    }
    outcome.verdict(&node.name)
}

async fn send_until_answered(
    application: &Application,
    servers: &[ServerUrl],
    node: &NewNode<'_>,
) -> Result<EnrollResponse, Failure> {
    let deadline = Instant::now() + node.timeout().get();
    let mut backoff = Backoff::new(FIRST_PAUSE, MAX_PAUSE);
    let mut shown = String::new();
    loop {
        let error = match application.send(servers).await {
            Ok(answer) => return Ok(answer),
            Err(error) => error,
        };
        if !may_pass(&error) || Instant::now() >= deadline {
            return Err(not_admitted(&error));
        }
        let why = printable(&error.to_string());
        if why != shown {
            node.say(&format!("Trying again: {why}"));
            shown = why;
        }
        tokio::time::sleep_until(deadline.min(Instant::now() + backoff.next_delay())).await;
    }
}

/// A full pool, or an address that a former member still has, is a conflict. A new machine's clock may not be set yet.
fn may_pass(error: &ClientError) -> bool {
    if error.is_about_certificate() {
        return error.is_about_dates();
    }
    error.is_temporary() || error.status() == Some(409)
}

fn not_admitted(error: &ClientError) -> Failure {
    let failure = Failure::new(format!("this machine has not joined the pool: {error}"));
    let of_server = error.api().and_then(|answer| answer.problem.hint.clone());
    let of_ca = error.is_about_ca().then(|| "if the CA was replaced, the pool needs a new token".to_owned());
    let of_proxy = ec_daemon::proxy::option_hint_of_process(error);
    match of_server.or(of_ca).or(of_proxy).or_else(|| error.enrolment_hint()) {
        Some(hint) => failure.hint(hint),
        None => failure,
    }
}
