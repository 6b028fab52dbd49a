//! Sessions of `eccfg`: working copies of one server, and a transcript of all commands and edits.

use std::cell::RefCell;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::rc::Rc;

use lab::transcript::{self, quoted, redacted};
use lab::{eccluster, ok};
use tempfile::TempDir;

pub use lab::DEADLINE;

/// An ecconfigd that can be killed and restarted through a shared reference, because sessions borrow it.
pub struct Server {
    inner: RefCell<lab::Server>,
    url: String,
    pub port: u16,
}

impl Server {
    /// Initialises a new cluster and starts its server.
    pub fn start() -> Server {
        let inner = lab::Server::start();
        Server { url: inner.url(), port: inner.address().port(), inner: RefCell::new(inner) }
    }

    /// Restarts the server on its data.
    pub fn run(&self) {
        self.inner.borrow_mut().run();
    }

    /// Ends the server with SIGKILL.
    pub fn kill(&self) {
        self.inner.borrow_mut().kill();
    }

    /// A client that is logged in as `admin` and connects to the server directly.
    pub fn client(&self) -> ec_daemon::client::ApiClient {
        self.inner.borrow().client()
    }

    pub fn url(&self) -> String {
        self.url.clone()
    }

    pub fn ca(&self) -> PathBuf {
        self.inner.borrow().ca()
    }

    pub fn password_file(&self) -> PathBuf {
        self.inner.borrow().password_file()
    }

    /// The agent of node n1, not started yet.
    pub fn agent(&self, agent_toml: &str) -> lab::Agent {
        lab::Agent::new(&self.inner.borrow(), agent_toml)
    }

    /// Waits until the agent reports `state` for this revision of `default`.
    pub fn report(&self, revision: u64, state: ec_wire::ReportState) {
        self.inner.borrow().report("n1", revision, &[state]);
    }

    pub fn ca_fingerprint(&self) -> String {
        let identity = ec_daemon::identity::Identity::load(&self.inner.borrow().data().join("identity"));
        identity.expect("init created an identity").ca_fingerprint().to_string()
    }

    fn dir(&self) -> PathBuf {
        self.inner.borrow().dir.path().to_owned()
    }
}

/// An output stream into memory, whose clones share one buffer.
#[derive(Clone, Default)]
struct SharedBuffer(Rc<RefCell<Vec<u8>>>);

impl std::io::Write for SharedBuffer {
    fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
        self.0.borrow_mut().extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> std::io::Result<()> {
        Ok(())
    }
}

impl SharedBuffer {
    fn text(&self) -> String {
        String::from_utf8_lossy(&self.0.borrow()).into_owned()
    }
}

/// A directory for working copies, and the transcript of what was done there.
pub struct Session<'a> {
    server: &'a Server,
    dir: TempDir,
    transcript: String,
    url: String,
}

impl<'a> Session<'a> {
    pub fn new(server: &'a Server) -> Session<'a> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        Session { server, dir, transcript: String::new(), url: server.url() }
    }

    /// Sends the commands that follow to another server.
    pub fn use_server(&mut self, url: &str) {
        self.url = url.to_owned();
    }

    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// A command whose environment has the server, its CA and the login of `admin`. Not in the transcript.
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = eccluster(self.dir());
        command
            .arg("eccfg")
            .args(args)
            .current_dir(self.dir())
            .env("ECCFG_SERVER", &self.url)
            .env("ECCFG_CA", self.server.ca())
            .env("ECCFG_USERNAME", "admin")
            .env("ECCFG_PASSWORD_FILE", self.server.password_file())
            .env("ECCFG_IDENTITY", self.dir().join("no-identity"))
            .env("ECCFG_NODE", "n1")
            .stdin(Stdio::null());
        command
    }

    /// Runs a command in the directory `below` the session's, and records it.
    pub fn run(&mut self, below: &str, args: &[&str]) -> Output {
        let mut command = self.command(args);
        command.current_dir(self.dir().join(below));
        self.run_command(below, args, command)
    }

    /// Runs a command with an environment of its own, and records it.
    pub fn run_command(&mut self, below: &str, args: &[&str], mut command: Command) -> Output {
        let output = command.output().expect("eccfg runs");
        transcript::record(&mut self.transcript, &format!("{below}$ eccfg"), args, &output);
        output
    }

    /// Runs a command in this process, on a scripted terminal whose prompts get these answers. Returns the
    /// exit status.
    pub fn run_on_terminal(&mut self, below: &str, args: &[&str], answers: &[&str]) -> u8 {
        let environment = eccfg::Environment::empty(self.dir().join(below))
            .with("ECCFG_SERVER", self.server.url())
            .with("ECCFG_CA", self.server.ca())
            .with("ECCFG_NODE", "n1")
            .with("ECCFG_WAIT", "no");
        self.run_on_terminal_in(environment, below, args, answers)
    }

    /// [`Session::run_on_terminal`] in another environment.
    pub fn run_on_terminal_in(
        &mut self,
        environment: eccfg::Environment,
        below: &str,
        args: &[&str],
        answers: &[&str],
    ) -> u8 {
        let (out, err, prompts) = (SharedBuffer::default(), SharedBuffer::default(), Rc::new(RefCell::new(Vec::new())));
        let answers = answers.iter().map(|answer| (*answer).to_owned()).collect();
        let terminal = Box::new(eccfg::prompt::ScriptedTerminal { answers, prompts: prompts.clone() });
        let mut ui = eccfg::Ui::with_streams(Box::new(out.clone()), Box::new(err.clone()), Some(terminal));
        let status = eccfg::run(args.iter().map(Into::into), environment, ec_agent::LINKED, &mut ui);
        let args: Vec<String> = args.iter().map(|arg| quoted(arg)).collect();
        let _ = writeln!(self.transcript, "{below}$ eccfg {}   # on a terminal", args.join(" "));
        for line in prompts.borrow().iter().flat_map(|prompt| prompt.lines()) {
            let _ = writeln!(self.transcript, "? {line}");
        }
        for (mark, text) in [("", out.text()), ("! ", err.text())] {
            for line in text.lines() {
                let _ = writeln!(self.transcript, "{mark}{line}");
            }
        }
        let _ = writeln!(self.transcript, "[{status}]\n");
        status
    }

    /// Adds a comment to the transcript.
    pub fn comment(&mut self, text: &str) {
        let _ = writeln!(self.transcript, "# {text}\n");
    }

    /// Creates a working copy of `default`. Not in the transcript.
    pub fn checkout(&self, name: &str) {
        ok(&mut self.command(&["bootstrap", "--clustername", "default", "--wc", name]));
    }

    /// Writes a file, and records its first line.
    pub fn edit(&mut self, path: &str, text: &str) {
        let file = self.dir().join(path);
        std::fs::create_dir_all(file.parent().expect("a parent")).expect("directories can be created");
        std::fs::write(file, text).expect("the file can be written");
        let first = text.lines().next().unwrap_or_default();
        let _ = writeln!(self.transcript, "# {path} is written: {first}\n");
    }

    /// Removes a file, and records that.
    pub fn remove(&mut self, path: &str) {
        std::fs::remove_file(self.dir().join(path)).expect("the file can be removed");
        let _ = writeln!(self.transcript, "# {path} is removed\n");
    }

    pub fn read(&self, path: &str) -> String {
        std::fs::read_to_string(self.dir().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
    }

    /// The transcript, with placeholders for what changes from run to run.
    pub fn transcript(&self) -> String {
        let canonical = std::fs::canonicalize(self.dir()).expect("the directory exists");
        let text = self.transcript.replace(&canonical.display().to_string(), "[DIR]");
        let text =
            text.replace(&self.dir().display().to_string(), "[DIR]").replace(&self.server.port.to_string(), "[PORT]");
        let text = text.replace(&self.server.dir().display().to_string(), "[SERVER]");
        // Whether a wait is long enough for these notes depends on the machine.
        let text: String =
            text.split_inclusive('\n').filter(|line| !line.starts_with("! note: waiting for ")).collect();
        redacted(&text)
    }
}
