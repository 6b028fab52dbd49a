//! The command `ecconfigd join`.

use std::path::PathBuf;

use clap::Args;
use ec_daemon::client::{ClientError, ServerUrl};
use ec_daemon::command_line::Failure;
use ec_daemon::identity::{IdentityError, JoinToken};
use ec_daemon::os::shutdown::Shutdown;
use ec_wire::error::Chain;

use super::new_server::{Consent, NewServer, print, print_end, print_notes, setup_failure, start_units};
use crate::setup::{SetupError, join};

/// Join an existing cluster.
///
/// Exchanges a token of `eccfg node token --as-server` for a certificate. The token is sent only after the server has
/// proved that it belongs to the cluster that issued it. Start the node with `ecconfigd run` afterwards: it
/// replicates everything first, and votes once it has caught up. An interrupted join can be repeated with the
/// same token.
#[derive(Debug, Args)]
pub(super) struct Join {
    #[command(flatten)]
    new: NewServer,
    #[command(flatten)]
    consent: Consent,
    /// A server of the cluster; may be repeated
    #[arg(long, value_name = "URL", required = true)]
    server: Vec<ServerUrl>,
    /// The one-time token of `eccfg node token --as-server` (or --token-file)
    #[arg(long, value_name = "TOKEN", required_unless_present = "token_file")]
    token: Option<JoinToken>,
    /// A file whose first line is the token
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    token_file: Option<PathBuf>,
    /// Replicate everything, but never vote
    #[arg(long)]
    learner: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(options: Join) -> Result<(), Failure> {
    let token = join_token(&options)?;
    let join_options = join::Options {
        data: options.new.data,
        node: options.new.node,
        listen: options.new.listen,
        advertise: options.new.advertise,
        servers: options.server,
        token,
        learner: options.learner,
        config: ec_daemon::os::node_files::writable_config_dir(),
    };
    let shutdown = Shutdown::on_signals().map_err(|error| Failure::new(format!("cannot wait for signals: {error}")))?;
    let mut report = tokio::select! {
        report = join::join(&join_options) => report.map_err(failure)?,
        // Dropping the join removes what it has created.
        _ = shutdown.requested() => {
            return Err(Failure::new("interrupted").hint("the command can be repeated with the same token"));
        }
    };
    if !options.json {
        print(&format!(
            "Joined cluster {} as node {} of subcluster {}\n  server:   {}\n  CA:       {}\n  SHA-256:  {}",
            report.cluster,
            report.node,
            report.subcluster,
            report.url,
            report.ca.display(),
            report.ca_fingerprint,
        ));
    }
    report.notes.extend(options.consent.record());
    let mut failure = None;
    if let Some(units) = start_units(&join_options.data, &report.node, &report.subcluster) {
        failure = units.failure();
        report.next = units.next();
        report.started = units.units;
        report.notes.extend(units.problem);
    }
    print_end(options.json.then_some(&report), &report.started, &report.next)?;
    print_notes(&report.notes);
    failure.map_or(Ok(()), |message| Err(Failure::new(message)))
}

fn join_token(options: &Join) -> Result<JoinToken, Failure> {
    let path = match (&options.token, &options.token_file) {
        (Some(token), _) => return Ok(token.clone()),
        (None, Some(path)) => path,
        (None, None) => return Err(Failure::new("no token was given").usage()),
    };
    let text = ec_daemon::os::files::read_text(path)
        .map_err(|error| Failure::new(format!("cannot read {}: {error}", path.display())))?;
    let token = text.lines().next().unwrap_or_default().trim().parse();
    token.map_err(|error: IdentityError| Failure::new(format!("{}: {}", path.display(), Chain(&error))).usage())
}

/// Returns the message, the hint and the exit status.
pub fn failure(error: SetupError) -> Failure {
    let message = Chain(&error).to_string();
    match error {
        SetupError::Request(ClientError::Api(error)) if error.status < 500 => Failure::new(message)
            .hint("eccfg node token --as-server creates a new token, eccfg node replace one for a name that is in use"),
        SetupError::Request(error) if error.had_no_effect() => {
            let remedy = error.enrolment_hint().map(|hint| format!("; {hint}")).unwrap_or_default();
            Failure::new(message).hint(format!("nothing was created, and the token is still good{remedy}"))
        }
        other => setup_failure(
            &other,
            "repeat the command with the same token when the cause is fixed; it continues where it stopped",
        ),
    }
}
