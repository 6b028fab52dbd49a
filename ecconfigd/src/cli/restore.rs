//! The command `ecconfigd restore`.

use std::fs::File;
use std::io::Read;
use std::path::PathBuf;

use ec_daemon::backup::{BackupError, Decryption};
use ec_daemon::command_line::Failure;
use ec_daemon::os::shutdown::Shutdown;
use ec_wire::error::Chain;
use tokio_util::sync::CancellationToken;

use crate::cli::new_server::{NewServer, already_done, in_the_way, print, print_notes};
use crate::setup::restore;
use crate::setup::restore::{RestoreError, RestoredCa};

/// Make a new cluster of one server from a backup.
///
/// Restores the repositories with their histories, the users, tokens and nodes, and the certificate authority. The
/// settings of ecconfigd.toml that still apply are restored too. Rollouts and confirmations are paused. Nodes that
/// reach the server at an address that they know reconnect automatically. Other servers of the old cluster have to be
/// stopped, and join the new one like new servers.
#[derive(Debug, clap::Args)]
pub struct Args {
    /// The backup of `eccfg backup`; - reads it from standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    new: NewServer,
    /// The subcluster of a node that the backup does not have [default: default]
    #[arg(long, value_name = "NAME")]
    subcluster: Option<String>,
    /// The file with the key that the backup is encrypted to
    #[arg(long, value_name = "FILE", required_unless_present = "passphrase_file")]
    key: Option<PathBuf>,
    /// The file whose first line is the passphrase of the backup
    #[arg(long, value_name = "FILE", conflicts_with = "key")]
    passphrase_file: Option<PathBuf>,
    /// Make a new CA, and accept no earlier certificate or token; all nodes have to enrol again
    #[arg(long)]
    new_ca: bool,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let decryption = decryption(&args)?;
    let input: Box<dyn Read + Send> = if args.file.as_os_str() == "-" {
        Box::new(std::io::stdin())
    } else {
        let file = File::open(&args.file);
        Box::new(file.map_err(|error| Failure::new(format!("cannot read {}: {error}", args.file.display())))?)
    };
    let options = restore::Options {
        data: args.new.data,
        node: args.new.node,
        listen: args.new.listen,
        advertise: args.new.advertise,
        subcluster: args.subcluster,
        decryption,
        config: ec_daemon::os::node_files::writable_config_dir(),
    };
    let shutdown = Shutdown::on_signals().map_err(|error| Failure::new(format!("cannot wait for signals: {error}")))?;
    let input = Interruptible { input, stop: shutdown.token() };
    let ca = if args.new_ca { RestoredCa::New } else { RestoredCa::OfBackup };
    let report = restore::restore_with(options, ca, input).await.map_err(failure)?;
    if args.json {
        print(&serde_json::to_string(&report).map_err(|error| Failure::new(error.to_string()))?);
    } else {
        let revisions: Vec<String> =
            report.revisions.iter().map(|(repo, number)| format!("{repo} r{number}")).collect();
        print(&format!(
            "Restored cluster {} of {} on node {}\n  revisions: {}\n  server:    {}\n  CA:        {}",
            report.cluster,
            report.backup_time,
            report.node,
            revisions.join(", "),
            report.url,
            report.ca.display(),
        ));
        if !report.settings.is_empty() {
            print(&format!("  settings:  {}", report.settings.join(", ")));
        }
        report.settings_left_out.iter().for_each(|what| print(&format!("  left out:  {what}")));
        report.paused.iter().for_each(|what| print(&format!("  paused:    {what}")));
        print(&format!("Next: {}", report.next));
    }
    print_notes(&report.notes);
    Ok(())
}

/// Fails once the command is to stop, so that the restore removes what it has written.
struct Interruptible<R> {
    input: R,
    stop: CancellationToken,
}

impl<R: Read> Read for Interruptible<R> {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        if self.stop.is_cancelled() { Err(std::io::Error::other("interrupted")) } else { self.input.read(buffer) }
    }
}

fn decryption(args: &Args) -> Result<Decryption, Failure> {
    if let Some(path) = &args.key {
        return Decryption::from_key_file(path).map_err(|error| Failure::new(Chain(&error).to_string()));
    }
    let path = args.passphrase_file.as_ref().ok_or_else(|| Failure::new("no key was given").usage())?;
    let text = ec_daemon::os::files::read_text(path)
        .map_err(|error| Failure::new(format!("cannot read {}: {error}", path.display())))?;
    Ok(Decryption::passphrase(text.lines().next().unwrap_or_default()))
}

fn failure(error: RestoreError) -> Failure {
    let message = Chain(&error).to_string();
    match error {
        RestoreError::Done { data } => already_done(message, &data, "restored"),
        RestoreError::Name(_) => Failure::new(message).usage(),
        RestoreError::Subcluster { .. } => Failure::new(message).usage().hint("choose one with --subcluster"),
        RestoreError::Lock(_) => Failure::new(message).conflict(),
        RestoreError::InTheWay(_) => in_the_way(message),
        RestoreError::Backup(BackupError::NeedsPassphrase) => {
            Failure::new(message).hint("name its file with --passphrase-file")
        }
        RestoreError::Backup(BackupError::NeedsKey) => {
            Failure::new(message).hint("name the file of the key with --key")
        }
        _ => Failure::new(message),
    }
}
