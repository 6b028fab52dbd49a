//! The command line of `ecconfigd`: transcripts of commands, compared with snapshots.
//!
//! Every test runs the real binary in a directory of its own. Ids, times, paths and process ids are replaced
//! by placeholders.

mod firewall_hint;
mod started_units;

use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Output, Stdio};

use lab::transcript::{record, redacted};
use lab::{eccluster, eventually, reserve_port};
use tempfile::TempDir;

/// A directory, and the transcript of the commands that were run in it.
struct Session {
    dir: TempDir,
    transcript: String,
    /// Texts that change from run to run, with their placeholders.
    placeholders: Vec<(String, String)>,
}

impl Session {
    fn new() -> Session {
        Session { dir: tempfile::tempdir().unwrap(), transcript: String::new(), placeholders: Vec::new() }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// A command that is not in the transcript.
    fn command(&self, args: &[&str]) -> std::process::Command {
        let mut command = eccluster(self.dir.path());
        command.arg("ecconfigd").args(args).current_dir(self.dir.path()).env("ECCLUSTER_LOG", "error");
        command
    }

    /// Runs a command to its end, and records it.
    fn run(&mut self, args: &[&str]) -> Output {
        let output = self.command(args).output().unwrap();
        record(&mut self.transcript, "$ ecconfigd", args, &output);
        output
    }

    /// Adds a comment to the transcript.
    fn comment(&mut self, text: &str) {
        self.transcript.push_str(&format!("# {text}\n\n"));
    }

    fn replace(&mut self, text: impl ToString, placeholder: &str) {
        self.placeholders.push((text.to_string(), placeholder.to_owned()));
    }

    /// Creates a cluster in `data`. Not in the transcript.
    fn init(&self) {
        let output = self.command(&["init", "--data", "data", "--node", "n1", "--listen", "127.0.0.1:0"]).output();
        lab::assert_success(&output.unwrap());
    }

    /// The transcript, with placeholders for what changes from run to run.
    fn transcript(&self) -> String {
        let mut text = self.transcript.clone();
        for (changing, placeholder) in &self.placeholders {
            text = text.replace(changing, placeholder);
        }
        let dir = std::fs::canonicalize(self.dir.path()).unwrap();
        let text = text.replace(&dir.display().to_string(), "[DIR]");
        redacted(&text.replace(env!("CARGO_PKG_VERSION"), "[VERSION]"))
    }
}

/// A running server.
struct Server(Child);

impl Server {
    /// Starts the server of `data`, and waits until it has written its address to `data.port`.
    fn start(session: &Session) -> Server {
        let mut command = session.command(&["run", "--data", "data", "--port-file", "data.port"]);
        let mut server = Server(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap());
        let port_file = session.path("data.port");
        eventually("the server listens", || {
            assert!(server.0.try_wait().unwrap().is_none(), "ecconfigd exited");
            std::fs::read_to_string(&port_file).ok()
        });
        server
    }

    /// Ends the server with SIGTERM. Returns its exit status and output.
    fn terminate(mut self) -> Output {
        lab::signal(self.0.id(), nix::sys::signal::Signal::SIGTERM);
        let status = self.0.wait().unwrap();
        let read = |pipe: Option<&mut dyn std::io::Read>| {
            let mut bytes = Vec::new();
            pipe.unwrap().read_to_end(&mut bytes).unwrap();
            bytes
        };
        let stdout = read(self.0.stdout.as_mut().map(|pipe| pipe as _));
        Output { status, stdout, stderr: read(self.0.stderr.as_mut().map(|pipe| pipe as _)) }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn help_describes_every_command() {
    let mut session = Session::new();
    session.run(&["--version"]);
    for command in ["init", "join", "restore", "run"] {
        session.run(&[command, "--help"]);
    }
    insta::assert_snapshot!(session.transcript());
    // Not in the snapshot, because it may get more commands.
    let help = String::from_utf8(session.run(&["--help"]).stdout).unwrap();
    assert!(
        ["\n  init", "\n  join", "\n  run"].iter().all(|command| help.contains(command))
            && help.contains("Exit status: 0 done"),
        "{help}"
    );
}

#[test]
fn sighup_reloads_the_settings() {
    let session = Session::new();
    session.init();
    let log = session.path("log");
    let mut command = session.command(&["run", "--data", "data", "--port-file", "data.port"]);
    let server = Server(command.stderr(std::fs::File::create(&log).unwrap()).spawn().unwrap());
    eventually("the server listens", || session.path("data.port").exists().then_some(()));
    let file = session.path("data/ecconfigd.toml");
    let settings = std::fs::read_to_string(&file).unwrap();
    // The new log level takes effect at once: at the old one the messages below would not be logged.
    std::fs::write(&file, format!("log = \"info\"\n{settings}\n[limits]\nwatchers = 7\n")).unwrap();
    lab::signal(server.0.id(), nix::sys::signal::Signal::SIGHUP);
    let logged = || std::fs::read_to_string(&log).unwrap();
    eventually("the server reports the reload", || logged().contains("take effect after a restart").then_some(()));
    let log = logged();
    assert!(log.contains("reloaded ecconfigd.toml changed=[\"log\"]") && log.contains("keys=[\"watchers\"]"), "{log}");
}

#[test]
fn wrong_usage_has_status_2() {
    let mut session = Session::new();
    let valid = ["init", "--data", "data", "--node", "n1", "--listen", "127.0.0.1:0"];
    let with = |option: &'static str, value: &'static str| {
        let mut args = valid.to_vec();
        match args.iter().position(|arg| *arg == option) {
            Some(at) => args[at + 1] = value,
            None => args.extend([option, value]),
        }
        args
    };
    for args in [
        vec!["start"],
        vec!["run"],
        vec!["run", "--data", "data", "--prot-file", "x"],
        vec!["run", "--data", "data", "--listen", "nowhere"],
        vec!["run", "--data", "data", "extra"],
        vec!["--log", "=", "run", "--data", "data"],
        vec!["init"],
        vec!["join"],
        vec!["restore", "file", "--data", "data", "--node", "n1", "--listen", "127.0.0.1:0"],
        vec![
            "join",
            "--data",
            "data",
            "--node",
            "n2",
            "--listen",
            "127.0.0.1:0",
            "--server",
            "https://127.0.0.1:1",
            "--token",
            "x",
        ],
        with("--node", "N 1"),
        with("--node", ""),
        with("--listen", "127.0.0.1"),
        with("--listen", "127.0.0.1:99999"),
        with("--advertise", "a b:1"),
        with("--subcluster", "global"),
        with("--cluster-name", "two words"),
    ] {
        assert_eq!(session.run(&args).status.code(), Some(2), "{args:?}");
    }
    assert!(!session.path("data").exists(), "wrong usage creates nothing");
    insta::assert_snapshot!(session.transcript());
}

#[test]
fn init_creates_a_cluster_once() {
    let mut session = Session::new();
    let init = ["init", "--data", "data", "--node", "n1", "--listen", "127.0.0.1:2027"];
    session.run(&init);
    session.run(&init);
    session.run(&[
        "init",
        "--data",
        "other",
        "--node",
        "n2",
        "--listen",
        "0.0.0.0:2027",
        "--advertise",
        "n2.example:2027",
        "--subcluster",
        "east",
        "--json",
    ]);
    session.comment("a directory that cannot be created");
    std::fs::write(session.path("file"), "").unwrap();
    session.run(&["init", "--data", "file/data", "--node", "n1", "--listen", "127.0.0.1:2027"]);
    insta::assert_snapshot!(session.transcript());
    let password = std::fs::read_to_string(session.path("data/admin-password")).unwrap();
    assert!(!session.transcript.contains(password.trim()), "the password is written to its file only");
}

/// Every path below a directory, with the content of files.
fn content(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        found.push((path.clone(), std::fs::read(&path).unwrap_or_default()));
        if path.is_dir() {
            found.extend(content(&path));
        }
    }
    found.sort();
    found
}

#[test]
fn failed_command_leaves_directories_as_they_were() {
    let mut session = Session::new();
    // What is in the data directory: nothing, an empty directory, and files that fail the command early or
    // late.
    let obstacles: [(&str, &[&str]); 7] = [
        ("new", &[]),
        ("empty", &[""]),
        ("repos", &["repos/of-another"]),
        ("log", &["raft"]),
        ("ca", &["ca.pem", "notes"]),
        ("password", &["admin-password/x", "uploads/"]),
        ("identity", &["identity/key.pem"]),
    ];
    for (name, files) in obstacles {
        for file in files {
            let path = session.path("in").join(name).join(file);
            if file.is_empty() || file.ends_with('/') {
                std::fs::create_dir_all(path).unwrap();
            } else {
                std::fs::create_dir_all(path.parent().unwrap()).unwrap();
                std::fs::write(path, "of the user").unwrap();
            }
        }
    }
    // Nothing listens there.
    let server = format!("https://{}", reserve_port(Ipv4Addr::LOCALHOST));
    let token =
        ec_daemon::identity::JoinToken::generate(ec_daemon::identity::Fingerprint([7; 32])).expose().to_string();
    session.replace(&server, "https://127.0.0.1:[PORT]");
    session.replace(&token, "[TOKEN]");
    let before = content(session.dir.path());
    for (name, files) in obstacles {
        let data = format!("in/{name}");
        let common = ["--data", &data, "--node", "n1", "--listen", "127.0.0.1:0"];
        if !matches!(files, [] | [""]) {
            assert!(!session.run(&[&["init"], &common[..]].concat()).status.success(), "{name}");
        }
        let join = [&["join"], &common[..], &["--server", &server, "--token", &token]].concat();
        assert!(!session.run(&join).status.success(), "{name}");
        assert_eq!(content(session.dir.path()), before, "{name}");
    }
    insta::assert_snapshot!(session.transcript());
}

#[test]
fn running_server_locks_its_directory() {
    let mut session = Session::new();
    session.init();
    let server = Server::start(&session);
    let pid = server.0.id();
    session.replace(format!("pid {pid}"), "pid [PID]");
    session.comment("while it runs, other processes cannot use the directory; the error names it");
    session.run(&["run", "--data", "data"]);
    session.run(&["init", "--data", "data", "--node", "n1", "--listen", "127.0.0.1:0"]);
    let output = server.terminate();
    record(&mut session.transcript, "$ ecconfigd", &["run", "--data", "data", "--port-file", "data.port"], &output);
    insta::assert_snapshot!(session.transcript());
    let address = std::fs::read_to_string(session.path("data.port")).unwrap();
    assert!(address.trim().parse::<std::net::SocketAddr>().is_ok(), "{address:?}");
}

/// `eccfg` as the administrator of the server of `data`.
fn eccfg(session: &Session, args: &[&str]) -> Output {
    let address = std::fs::read_to_string(session.path("data.port")).unwrap();
    let mut eccfg = eccluster(session.dir.path());
    eccfg.current_dir(session.dir.path()).env("ECCFG_SERVER", address.trim()).env("ECCFG_CA", "data/ca.pem");
    eccfg.args(["eccfg", "--username", "admin", "--password-file", "data/admin-password"]).args(args).output().unwrap()
}

/// The backups that the server has made.
fn scheduled_backups(session: &Session) -> Vec<PathBuf> {
    let Ok(entries) = std::fs::read_dir(session.path("backups")) else { return Vec::new() };
    entries.map(|entry| entry.unwrap().path()).filter(|path| path.extension().is_some_and(|end| end == "age")).collect()
}

#[test]
fn scheduled_backup_is_made_and_restored() {
    let mut session = Session::new();
    session.init();
    let server = Server::start(&session);
    std::fs::write(session.path("passphrase"), "correct horse\n").unwrap();
    std::fs::write(session.path("wrong"), "battery staple\n").unwrap();
    let file = session.path("data/ecconfigd.toml");
    let settings = std::fs::read_to_string(&file).unwrap();
    let schedule = |directory: &str| {
        let (directory, passphrase) = (session.path(directory), session.path("passphrase"));
        let backup = format!("[backup]\ndirectory = {directory:?}\npassphrase_file = {passphrase:?}\n");
        std::fs::write(&file, format!("{settings}\n{backup}")).unwrap();
        lab::signal(server.0.id(), nix::sys::signal::Signal::SIGHUP);
    };
    let doctor = || String::from_utf8(eccfg(&session, &["doctor"]).stdout).unwrap();

    // A file is in the place of the directory.
    schedule("wrong/backups");
    let findings =
        eventually("the failure is reported", || Some(doctor()).filter(|text| text.contains("backup-failed")));
    assert!(findings.contains("BAD   n1  backup: the last backup failed: "), "{findings}");
    schedule("backups");
    let made = eventually("the server makes a backup", || scheduled_backups(&session).pop());
    eventually("the success is reported", || doctor().contains("ok    n1  backup: the newest is of ").then_some(()));
    std::fs::write(&file, &settings).unwrap();
    lab::signal(server.0.id(), nix::sys::signal::Signal::SIGHUP);
    eventually("no backup is expected without a schedule", || (doctor().contains("no-backup")).then_some(()));
    drop(server);

    std::fs::rename(made, session.path("cluster.age")).unwrap();
    let whole = std::fs::read(session.path("cluster.age")).unwrap();
    std::fs::write(session.path("half.age"), &whole[..whole.len() / 2]).unwrap();
    let before = content(session.dir.path());
    for (file, passphrase) in
        [("missing.age", "passphrase"), ("wrong", "passphrase"), ("half.age", "passphrase"), ("cluster.age", "wrong")]
    {
        let place = ["--data", "new", "--node", "n1", "--listen", "127.0.0.1:2027"];
        let failed = session.run(&[&["restore", file, "--passphrase-file", passphrase], &place[..]].concat());
        assert_eq!(failed.status.code(), Some(1), "{file}");
        assert_eq!(content(session.dir.path()), before, "{file}");
    }
    let place = ["--data", "new", "--node", "n9", "--listen", "127.0.0.1:2027"];
    let restore = [&["restore", "cluster.age", "--passphrase-file", "passphrase"], &place[..]].concat();
    assert!(session.run(&restore).status.success());
    assert_eq!(session.run(&restore).status.code(), Some(3));
    insta::assert_snapshot!(session.transcript());
}

#[test]
fn start_errors_name_the_cause() {
    let mut session = Session::new();
    session.run(&["run", "--data", "nowhere"]);
    std::fs::create_dir(session.path("empty")).unwrap();
    session.run(&["run", "--data", "empty"]);
    session.init();

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    session.replace(&address, "127.0.0.1:[PORT]");
    session.comment("a port in use");
    session.run(&["run", "--data", "data", "--listen", &address]);

    let config = session.path("data/ecconfigd.toml");
    let valid = std::fs::read_to_string(&config).unwrap();
    session.comment("an unknown setting, and an invalid value");
    std::fs::write(&config, format!("{valid}[limits]\nwatcher = 5\n")).unwrap();
    session.run(&["run", "--data", "data"]);
    std::fs::write(&config, format!("{valid}[limits]\nwatchers = \"many\"\n")).unwrap();
    session.run(&["run", "--data", "data"]);
    std::fs::write(&config, valid).unwrap();

    session.comment("a log of a newer ecconfigd");
    let segment = find_newest(&session.path("data"), b"ECLOGSEG").expect("a segment of the log");
    let mut bytes = std::fs::read(&segment).unwrap();
    // The header has the version at byte 8, and at 12 a checksum of the first 32 bytes without itself.
    bytes[8] = 9;
    let crc = crc32c::crc32c_append(crc32c::crc32c(&bytes[..12]), &bytes[16..32]);
    bytes[12..16].copy_from_slice(&crc.to_le_bytes());
    std::fs::write(&segment, bytes).unwrap();
    session.run(&["run", "--data", "data"]);

    session.comment("a missing identity");
    std::fs::remove_dir_all(session.path("data/identity")).unwrap();
    session.run(&["run", "--data", "data"]);
    insta::assert_snapshot!(session.transcript());
}

/// The file below `dir` that begins with `magic` and has the greatest name.
fn find_newest(dir: &Path, magic: &[u8]) -> Option<PathBuf> {
    let mut found: Option<PathBuf> = None;
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            found = find_newest(&path, magic).or(found);
        } else if std::fs::read(&path).is_ok_and(|bytes| bytes.starts_with(magic)) {
            found = found.max(Some(path));
        }
    }
    found
}
