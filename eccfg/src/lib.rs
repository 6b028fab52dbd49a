//! The command line `eccfg`. The binary passes in the node agent, as a [`LinkedAgent`].
//!
//! Everything that people and scripts do to the configuration goes through here. A working copy is an
//! ordinary git working tree, which `eccfg` moves from one revision to the next atomically. Every change to
//! the repositories is a request to a server, never a local write.
//!
//! Invariants:
//!
//! * Exit status 0 done, 1 failed, 2 wrong usage, 3 conflict. [`error`] alone turns errors into messages.
//! * A command prompts, and uses colours, only on a terminal. Without one it takes a default or fails; it
//!   never blocks.
//! * No secret reaches a log, the arguments of a child process, or the working copy's metadata.
//!
//! Neither the server nor the agent is imported. The shared code is in `libs/`, `config/` and `repos/`.

mod arguments;
mod choices;
pub mod commands;
pub mod connect;
pub mod context;
mod continuity;
pub mod environment;
pub mod error;
mod findings;
pub mod fleet;
mod gate;
mod git;
mod hand_edits;
mod import;
mod machine;
pub mod manual;
mod node_specs;
mod one_hyphen;
pub mod options;
mod outdated;
pub mod output;
mod overview;
mod plain_tree;
pub mod prompt;
mod proxy;
mod pulled;
mod push;
mod scratch;
pub mod settings;
pub mod update;
mod upload;
pub mod working_copy;

use std::ffi::OsString;
use std::process::ExitCode;

pub use commands::cli;
pub use commands::node::enroll::Enrolment;
use ec_client::linked_agent::LinkedAgent;
use ec_client::trees;
pub use ec_client::{client, local_agent, ownership, pool, selinux};
use ec_daemon::proxy::{IGNORED_VARIABLES, argument_warning};
pub use environment::Environment;
pub use output::Ui;

/// Runs `eccfg` as a program; `args` begin with the program's name. Called for the link `eccfg` and for
/// `eccluster eccfg …`.
pub fn main(args: Vec<OsString>, agent: LinkedAgent) -> ExitCode {
    let environment = Environment::from_process();
    let mut ui = Ui::from_process(&environment);
    ExitCode::from(run(args.into_iter().skip(1), environment, agent, &mut ui))
}

/// Returns a client with the user's stored login, for the other programs of this binary. It never prompts.
pub async fn stored_login() -> Result<ec_daemon::client::ApiClient, ec_daemon::command_line::Failure> {
    let environment = Environment::from_process();
    let mut ui = Ui::from_process(&environment);
    let mut cx = context::Context::new(environment, options::CommonOptions::default(), &mut ui);
    let connected = match cx.working_copy_if_any() {
        Ok(wc) => cx.connect(wc.as_ref(), connect::Access::StoredLogin).await,
        Err(error) => Err(error),
    };
    connected.map(|client| client.api().clone()).map_err(|error| {
        let error::Diagnostic { status, message, hint, .. } = error::diagnose(&error);
        ec_daemon::command_line::Failure { status, message, hint }
    })
}

/// Runs one command and returns its exit status; `args` are without the program's name. The command sees
/// nothing of the process but what it is passed, so that tests can call it, too.
pub fn run(args: impl IntoIterator<Item = OsString>, environment: Environment, agent: LinkedAgent, ui: &mut Ui) -> u8 {
    let args: Vec<OsString> = args.into_iter().collect();
    let cli = match cli::parse(args, ui) {
        Ok(cli) => cli,
        Err(status) => return status,
    };
    ui.set_quiet(cli.common.quiet);
    ui.set_json(cli.common.json);
    if let Some(warning) = cli.common.proxy.as_deref().and_then(argument_warning) {
        ui.warning(warning);
    }
    let has_proxy_variable = IGNORED_VARIABLES.iter().any(|name| environment.variable(name).is_some());
    match commands::dispatch(cli, environment, agent, ui) {
        Ok(status) => status,
        Err(error) if has_proxy_variable => error::report(&proxy::with_option_hint(error), ui),
        Err(error) => error::report(&error, ui),
    }
}
