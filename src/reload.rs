//! `eccluster reload`: what `systemctl reload` runs. A signal would return before the daemon has read anything.

use ec_daemon::command_line::Failure;
use ec_daemon::control::{self, programs};
use ec_wire::units::HumanDuration;
use serde_json::json;

/// Make a daemon read its configuration again, wait for it, and fail if it is refused
#[derive(clap::Args)]
pub(crate) struct Options {
    /// The daemon on this machine
    #[arg(value_parser = ["ecconfigd", "agent", "duravip", "logd", "cidr"])]
    program: String,
    /// How long to wait. systemd ends most reloads after 90 seconds
    #[arg(long, value_name = "TIME", default_value = "80s")]
    timeout: HumanDuration,
}

pub(crate) fn main(Options { program, timeout }: &Options) -> Result<(), Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let call = control::call(program, programs::CONFIG_RELOAD.name, json!({ "wait": true }));
    let Ok(answer) = runtime.block_on(async { tokio::time::timeout(timeout.get(), call).await }) else {
        let failure = Failure::new(format!("{program} has not read its configuration within {timeout}"));
        return Err(failure.hint("it is busy or hangs, and reloads when it continues"));
    };
    answer.map(drop).map_err(Failure::from)
}
