//! The commands except `run`, one file each. The doc comment of a command is its help.

pub mod accept_loss;
pub mod check_mount;
pub mod consume;
pub mod count;
pub mod former_files;
pub mod grep;
pub mod logs;
mod patterns;
mod print_lines;
pub mod read;
mod remote;
mod select;
pub mod send;
pub mod subscriber;
pub mod trace;

use std::io::Write as _;

use ec_daemon::command_line::Failure;

pub use remote::Login;

/// Prints to standard output. If the reader of a pipe has exited (`| head`), the command ends with status 0.
pub(crate) fn print(text: &str) -> Result<(), Failure> {
    match std::io::stdout().lock().write_all(text.as_bytes()) {
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => std::process::exit(0),
        other => other.map_err(Failure::from),
    }
}
