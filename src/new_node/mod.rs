//! What `eccluster init` and `eccluster join` share: they make this machine a managed node, and follow its first update.
//!
//! Invariants:
//! * A machine that is a node already is refused before anything is written.
//! * The exit status is 0 only after the agent has reported the result of its first update.

pub(crate) mod first_update;
pub(crate) mod outcome;
pub(crate) mod proxy;
pub(crate) mod server;
pub(crate) mod settings;

use std::io::Write as _;
use std::path::PathBuf;
use std::process::ExitCode;

use ec_daemon::command_line::Failure;
use ec_daemon::control;
use ec_daemon::identity::{Identity, check_node_name};
use ec_daemon::os::node_files;
use ec_wire::text::printable;
use ec_wire::units::HumanDuration;

// Not a doc comment, which would replace the help of the commands.
#[derive(clap::Args)]
pub(crate) struct Options {
    /// This node's name [default: the name that a join token is bound to, else the short host name]
    #[arg(long, value_name = "NAME")]
    node: Option<String>,
    /// Save and replace this machine's own files, instead of waiting for your decision
    #[arg(long)]
    replace_existing: bool,
    /// How long to wait for the first update, which continues afterwards
    #[arg(long, value_name = "DURATION", default_value = "15m")]
    timeout: HumanDuration,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// A machine that may become a node.
pub(crate) struct NewNode<'a> {
    pub(crate) name: String,
    /// The directory of the node-local files.
    pub(crate) config: PathBuf,
    replaces_own_files: bool,
    options: &'a Options,
}

impl<'a> NewNode<'a> {
    /// The name stays empty until [`Self::choose_name`].
    pub(crate) async fn check(options: &'a Options) -> Result<Self, Failure> {
        let replaces_own_files = options.replace_existing;
        let node = Self { name: String::new(), config: config_dir()?, replaces_own_files, options };
        node.check_not_enrolled().await?;
        Ok(node)
    }

    /// `bound_name` is the only name that the token admits.
    pub(crate) fn choose_name(&mut self, bound_name: Option<&str>) -> Result<(), Failure> {
        self.name = self.options.node.as_deref().or(bound_name).map_or_else(short_host_name, str::to_owned);
        self.check_name(bound_name).map_err(Failure::usage)
    }

    /// The name stays empty until the servers have chosen it.
    pub(crate) async fn check_for_pool(options: &'a Options) -> Result<Self, Failure> {
        if options.node.is_some() {
            return Err(Failure::new("the servers choose the name of a pool's member")
                .hint("leave out --node")
                .usage());
        }
        let node = Self { name: String::new(), config: config_dir()?, replaces_own_files: true, options };
        node.check_not_enrolled().await?;
        Ok(node)
    }

    pub(crate) fn timeout(&self) -> HumanDuration {
        self.options.timeout
    }

    pub(crate) fn identity_dir(&self) -> PathBuf {
        self.config.join(node_files::IDENTITY)
    }

    /// Prints text for people. With `--json`, it goes to standard error.
    pub(crate) fn say(&self, text: &str) {
        // A closed pipe must not leave the machine half set up.
        let _ = match self.options.json {
            true => writeln!(std::io::stderr(), "{text}"),
            false => writeln!(std::io::stdout(), "{text}"),
        };
    }

    async fn check_not_enrolled(&self) -> Result<(), Failure> {
        let dir = self.identity_dir();
        let evidence = if let Ok(identity) = Identity::load(&dir) {
            format!("this machine is the node {} already", identity.node())
        } else if Identity::paths(&dir).iter().any(|path| path.exists()) {
            format!("{} has parts of a node's identity", dir.display())
        } else if control::call("agent", "status", ()).await.is_ok() {
            "an agent runs on this machine already".to_owned()
        } else {
            return Ok(());
        };
        Err(Failure::new(format!("{evidence}; nothing was changed"))
            .hint("`eccfg node list` shows its state, and `eccluster leave` takes it out of its cluster")
            .conflict())
    }

    fn check_name(&self, bound_name: Option<&str>) -> Result<(), Failure> {
        let hint = "choose a name with --node";
        check_node_name(&self.name).map_err(|error| Failure::of(&error).hint(hint))?;
        // That name is in the certificate of every node.
        if self.name == "localhost" {
            return Err(Failure::new("a node cannot have the name localhost").hint(hint));
        }
        match bound_name.filter(|bound| *bound != self.name) {
            Some(bound) => {
                Err(Failure::new(format!("the token admits only the node {}", printable(bound)))
                    .hint("leave out --node"))
            }
            None => Ok(()),
        }
    }
}

/// Runs one of the two commands.
pub(crate) fn main(command: impl Future<Output = Result<(), Failure>>) -> ExitCode {
    let runtime = match tokio::runtime::Runtime::new() {
        Ok(runtime) => runtime,
        Err(error) => return Failure::new(format!("cannot start threads: {error}")).report(),
    };
    let result = runtime.block_on(command);
    // After a timeout, a thread may still wait for systemctl.
    runtime.shutdown_background();
    result.map_or_else(|failure| failure.report(), |()| ExitCode::SUCCESS)
}

pub(crate) fn note(text: &str) {
    let _ = writeln!(std::io::stderr(), "note: {}", printable(text));
}

pub(crate) fn print_json(result: &serde_json::Value) -> Result<(), Failure> {
    Ok(writeln!(std::io::stdout(), "{result}")?)
}

fn config_dir() -> Result<PathBuf, Failure> {
    node_files::writable_config_dir().ok_or_else(|| {
        Failure::new("only root can make this machine a node")
            .hint("try again with sudo; `eccluster up` runs a cluster without root")
    })
}

fn short_host_name() -> String {
    let name = nix::unistd::gethostname().unwrap_or_default();
    name.to_string_lossy().split('.').next().unwrap_or_default().to_lowercase()
}
