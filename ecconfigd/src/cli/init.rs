//! The command `ecconfigd init`.

use clap::Args;
use ec_daemon::command_line::Failure;

use super::new_server::{Consent, NewServer, print, print_end, print_notes, setup_failure, start_units};
use crate::setup::{SetupError, init};

/// Create a cluster of one node.
///
/// Writes the cluster's certificate authority, the node's identity, the password of the first user (admin)
/// and the repositories `default` (or the named subcluster) and `global` to the data directory. An
/// interrupted init can be repeated.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  ecconfigd init --data /var/lib/eccluster/ecconfigd --node n1 --listen 10.0.0.11:2027")]
pub(super) struct Init {
    #[command(flatten)]
    new: NewServer,
    #[command(flatten)]
    consent: Consent,
    /// The subcluster this node belongs to
    #[arg(long, value_name = "NAME", default_value = "default")]
    subcluster: String,
    /// The cluster's name, for display
    #[arg(long, value_name = "NAME", default_value = "eccluster")]
    cluster_name: String,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

pub(super) async fn run(options: Init) -> Result<(), Failure> {
    let init_options = init::Options {
        data: options.new.data,
        node: options.new.node,
        listen: options.new.listen,
        advertise: options.new.advertise,
        subcluster: options.subcluster,
        cluster: options.cluster_name,
        config: ec_daemon::os::node_files::writable_config_dir(),
    };
    let mut report = init::init(&init_options).await.map_err(failure)?;
    if !options.json {
        print(&format!(
            "Created cluster {} with node {}\n  server:   {}\n  CA:       {}\n  user:     {}\n  password: in {}\n\
             Save the password somewhere else: no other machine has it. If it is lost, run\n\
             `eccfg password --reset admin` as root of any voting server.",
            report.cluster,
            report.node,
            report.url,
            report.ca.display(),
            init::ADMIN,
            report.admin_password_file.display(),
        ));
    }
    report.notes.extend(options.consent.record());
    let mut failure = None;
    if let Some(units) = start_units(&init_options.data, &report.node, &init_options.subcluster) {
        failure = units.failure();
        report.next = units.next();
        report.started = units.units;
        report.notes.extend(units.problem);
    }
    print_end(options.json.then_some(&report), &report.started, &report.next)?;
    print_notes(&report.notes);
    failure.map_or(Ok(()), |message| Err(Failure::new(message)))
}

/// Returns the message, the hint and the exit status.
pub fn failure(error: SetupError) -> Failure {
    setup_failure(&error, "repeat the command when the cause is fixed")
}
