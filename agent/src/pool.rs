//! Enrols a pool's member again after the servers have removed it for its silence.
//!
//! The machine becomes a new node, with another name and an empty data directory. Its services go on meanwhile. The servers
//! decide whether it may, so the agent only asks while it cannot follow its target.

use std::path::Path;
use std::time::Duration;

use agent_machine::systemctl;
use ec_client::pool::{Application, TOKEN_FILE};
use ec_daemon::client::ApiClient;
use ec_daemon::enroll::installed_units;
use ec_daemon::identity::{Identity, JoinToken};
use ec_daemon::os::files;
use ec_daemon::os::shutdown::Shutdown;
use ec_daemon::relocation;
use ec_wire::backoff::Backoff;
use ec_wire::error::Chain;
use tokio::sync::oneshot;

use crate::follow::Outage;
use crate::{AgentError, Options};

const FIRST_PAUSE: Duration = Duration::from_secs(2);
const MAX_PAUSE: Duration = Duration::from_secs(30);

/// Starts to wait for the removal of this node, if it is a member of a pool. The agent is shut down when the result has
/// the machine's new identity.
pub(crate) fn watch(
    options: &Options,
    client: ApiClient,
    outage: Outage,
    shutdown: &Shutdown,
) -> oneshot::Receiver<Identity> {
    let (sender, successor) = oneshot::channel();
    if !options.config.join(TOKEN_FILE).exists() {
        return successor;
    }
    let options = options.clone();
    let stop = shutdown.token();
    let shutdown = shutdown.clone();
    tokio::spawn(stop.run_until_cancelled_owned(async move {
        let identity = enrol_again(&options, &client, outage).await;
        tracing::warn!(node = identity.node(), "this machine was removed for its silence; starting anew as a new node");
        if sender.send(identity).is_ok() {
            relocation::start_anew(&shutdown);
        }
    }));
    successor
}

/// Makes the next start of the agent that of the new node. `data` is the data directory of the former one.
pub(crate) fn hand_over(options: &Options, data: &Path, former: &str, identity: &Identity) -> Result<(), AgentError> {
    // First, so that the new node never runs with the former one's records.
    let kept = data.with_added_extension(format!("left-{former}"));
    files::rename(data, &kept).map_err(|error| AgentError::Start(Box::new(error)))?;
    identity.store(&options.identity)?;
    if installed_units::are_installed(&options.config)
        && let Err(error) = systemctl::run(&["try-restart", "--no-block", "logd", "cidr"])
    {
        tracing::warn!(%error, "logd and cidr keep the old name until they are restarted");
    }
    Ok(())
}

async fn enrol_again(options: &Options, client: &ApiClient, outage: Outage) -> Identity {
    let mut backoff = Backoff::new(FIRST_PAUSE, MAX_PAUSE);
    let mut application = None;
    let mut logged = String::new();
    loop {
        tokio::time::sleep(backoff.next_delay()).await;
        if outage.borrow().is_none() {
            backoff.reset();
            application = None;
            continue;
        }
        match attempt(options, client, &mut application).await {
            Attempt::Enrolled(identity) => return *identity,
            Attempt::Undecided => {}
            Attempt::Refused(why) => {
                if why != logged {
                    tracing::error!(why, "this machine does not enrol in its pool again");
                }
                logged = why;
                // An operator may replace the token meanwhile.
                application = None;
            }
        }
    }
}

enum Attempt {
    Enrolled(Box<Identity>),
    /// The node still exists, the pool is full, or no server has answered.
    Undecided,
    Refused(String),
}

/// `pending` keeps the key from one attempt to the next.
async fn attempt(options: &Options, client: &ApiClient, pending: &mut Option<Application>) -> Attempt {
    let application = match pending.take().map_or_else(|| prepare(options), Ok) {
        Ok(application) => application,
        Err(error) => return Attempt::Refused(Chain(&*error).to_string()),
    };
    match application.send(&client.known_servers()).await {
        Ok(answer) => match application.into_identity(&answer) {
            Ok(identity) => Attempt::Enrolled(Box::new(identity)),
            Err(error) => Attempt::Refused(Chain(&error).to_string()),
        },
        Err(error) if error.status() == Some(403) => Attempt::Refused(error.to_string()),
        Err(error) => {
            tracing::debug!(%error, "this machine has not enrolled in its pool again");
            *pending = Some(application);
            Attempt::Undecided
        }
    }
}

fn prepare(options: &Options) -> Result<Application, Box<dyn std::error::Error + Send + Sync>> {
    let token: JoinToken = files::read_text(&options.config.join(TOKEN_FILE))?.parse()?;
    Ok(Application::new(token, Some(&Identity::load(&options.identity)?))?)
}
