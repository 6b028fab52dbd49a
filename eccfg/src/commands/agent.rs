//! `eccfg agent`.

use std::path::PathBuf;
use std::time::Duration;

use ec_client::linked_agent::{LinkedAgent, Options, RunError};
use ec_daemon::http_server::MetricsOptions;
use ec_daemon::identity::default_dir;
use ec_daemon::os::shutdown::Shutdown;
use ec_daemon::os::{heap, node_files};
use ec_daemon::telemetry::{self, TelemetryOptions};

use crate::context::Context;
use crate::error::CommandError;
use crate::working_copy;

/// How long the last report may take at shutdown; the running update has ended or was interrupted before.
const DRAIN_DEADLINE: Duration = Duration::from_secs(5);

/// Run the agent, which applies commits to this node's working copy and services
///
/// Runs until SIGTERM. The agent follows the node's target: the revisions that the servers assign to the node. It
/// checks each change on a staged copy with the commands of agent.toml, and installs the change as a whole. It then
/// reloads and verifies the affected services, and rolls back if one fails.
///
/// SIGHUP reads boot.toml and agent.toml again and retries a target that had failed.
#[derive(Debug, clap::Args)]
#[command(after_help = "Examples:
  eccfg agent")]
pub struct Args {
    /// This node's name [default: the one in boot.toml, else the one in the certificate]
    #[arg(long)]
    node: Option<String>,
    /// Where boot.toml and agent.toml are [default: /etc/eccluster]
    #[arg(long, value_name = "DIR", default_value_os_t = node_files::config_dir(), hide_default_value = true)]
    config: PathBuf,
    /// The directory of the agent's durable state [default: /var/lib/eccluster/agent/NODE]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// The directory of the node's key, certificate and CA [default: /etc/eccluster/identity]
    #[arg(long, value_name = "DIR", default_value_os_t = default_dir(), hide_default_value = true)]
    identity: PathBuf,
    #[command(flatten)]
    metrics: MetricsOptions,
}

pub async fn run(args: &Args, agent: LinkedAgent, cx: &mut Context<'_>) -> Result<u8, CommandError> {
    heap::limit(2, 256 << 10);
    telemetry::init(&TelemetryOptions::from_env())
        .map_err(|error| CommandError::caused_by("logging cannot start", error))?;
    let shutdown =
        Shutdown::on_signals().map_err(|error| CommandError::caused_by("signals cannot be caught", error))?;
    let settings = cx.settings_without_login()?;
    let options = Options {
        node: args.node.clone(),
        servers: settings.servers.iter().map(ToString::to_string).collect(),
        proxy: cx.proxy_for_agent(&settings, &cx.environment.absolute(&args.config))?,
        wc: working_copy::root_for_new(&settings, &cx.environment),
        config: cx.environment.absolute(&args.config),
        data: args.data.as_ref().map(|data| cx.environment.absolute(data)),
        identity: cx.environment.absolute(&args.identity),
        metrics: args.metrics,
    };
    let outcome = (agent.run)(options, shutdown.clone()).await;
    if !shutdown.token().is_cancelled() {
        // Not a second time: that would cut the drain short, and the last report is still on its way.
        shutdown.trigger(ec_daemon::os::shutdown::Reason::Requested);
    }
    let _ = shutdown.drain(DRAIN_DEADLINE).await;
    telemetry::flush();
    outcome.map(|()| 0).map_err(command_error)
}

fn command_error(error: RunError) -> CommandError {
    match error {
        RunError::Worktree(error) => error.into(),
        RunError::Other(error) => CommandError::caused_by("the agent cannot run", error),
    }
}
