//! What `init`, `join` and `restore` share: their options, their refusals and the end of their output.

use std::io::Write as _;
use std::path::{Path, PathBuf};

use config_documents::schema::values::HostPort;
use ec_daemon::command_line::Failure;
use ec_daemon::enroll::installed_units::{self, Started};
use ec_wire::error::Chain;

use crate::setup::SetupError;

// Not a doc comment, which would replace the help of the commands.
#[derive(Debug, clap::Args)]
pub(super) struct NewServer {
    /// The data directory
    #[arg(long, value_name = "DIR")]
    pub(super) data: PathBuf,
    /// This node's name: one lower-case word
    #[arg(long, value_name = "NAME")]
    pub(super) node: String,
    /// The address to listen on; may be repeated, such as for 0.0.0.0:2027 and [::]:2027
    #[arg(long, value_name = "ADDR:PORT", required = true)]
    pub(super) listen: Vec<HostPort>,
    /// The address at which others reach this server, if not the first listen address
    #[arg(long, value_name = "HOST:PORT")]
    pub(super) advertise: Option<HostPort>,
}

// Not a doc comment either.
#[derive(Debug, clap::Args)]
pub(super) struct Consent {
    /// Let services.toml in the repository decide which packages and services this machine has
    #[arg(long)]
    managed: bool,
}

impl Consent {
    /// Returns a note for the user if that fails.
    pub(super) fn record(&self) -> Option<String> {
        use ec_daemon::os::node_files::{config_dir, set_managed};
        self.managed.then(|| set_managed(&config_dir())).flatten()
    }
}

/// Returns the message, the hint and the exit status. `repeat` is the hint for a cause that the user can remove.
pub(super) fn setup_failure(error: &SetupError, repeat: &str) -> Failure {
    let message = Chain(error).to_string();
    match error {
        SetupError::Done { data } => already_done(message, data, "second"),
        SetupError::Name(_) => Failure::new(message).usage(),
        SetupError::Lock(_) => Failure::new(message).conflict(),
        SetupError::InTheWay(_) => in_the_way(message),
        _ => Failure::new(message).hint(repeat),
    }
}

/// The directory has a cluster. `which` names the one that was asked for.
pub(super) fn already_done(message: String, data: &Path, which: &str) -> Failure {
    let hint =
        format!("ecconfigd run --data {} starts it; a {which} cluster needs a directory of its own", data.display());
    Failure::new(message).conflict().hint(hint)
}

/// The directory has files of others.
pub(super) fn in_the_way(message: String) -> Failure {
    Failure::new(message).conflict().hint("move it away, or name an empty directory with --data")
}

/// Starts the programs of this machine where it has units for them.
pub(super) fn start_units(data: &Path, node: &str, subcluster: &str) -> Option<Started> {
    installed_units::start_server(&ec_daemon::os::node_files::config_dir(), data, node, subcluster)
}

/// Prints the whole report as JSON, or the end of its text.
pub(super) fn print_end(json: Option<&impl serde::Serialize>, started: &[&str], next: &str) -> Result<(), Failure> {
    if let Some(report) = json {
        print(&serde_json::to_string(report).map_err(|error| Failure::new(error.to_string()))?);
        return Ok(());
    }
    if !started.is_empty() {
        print(&format!("Started {}, now and at every boot", started.join(", ")));
    }
    print(&format!("Next: {next}"));
    Ok(())
}

pub(super) fn print_notes(notes: &[String]) {
    for note in notes {
        let _ = writeln!(std::io::stderr().lock(), "note: {note}");
    }
}

pub(super) fn print(text: &str) {
    // A closed stdout does not undo the command.
    let _ = writeln!(std::io::stdout().lock(), "{text}");
}
