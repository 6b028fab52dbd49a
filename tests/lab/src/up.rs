//! A cluster of `eccluster up`.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use tempfile::TempDir;

use crate::{binary, clean, eventually, signal};

/// Longer than `up` waits for an owner of the address.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);

pub struct Cluster {
    child: Child,
    output: Arc<Mutex<String>>,
    /// Removed at the end.
    home: TempDir,
}

impl Cluster {
    pub fn start() -> Cluster {
        let home = tempfile::tempdir().unwrap();
        // It ends with this thread, however that ends, and its programs with it.
        let mut up = Command::new("setpriv");
        clean(&mut up, home.path());
        up.args(["--pdeathsig", "KILL", binary(), "up"])
            .env_remove("ECCLUSTER_CONFIG")
            .stdout(Stdio::piped())
            .stderr(Stdio::inherit())
            .process_group(0);
        let mut child = up.spawn().unwrap();
        let (output, lines) =
            (Arc::new(Mutex::new(String::new())), BufReader::new(child.stdout.take().unwrap()).lines());
        let received = Arc::clone(&output);
        std::thread::spawn(move || {
            lines.map_while(Result::ok).for_each(|line| received.lock().unwrap().push_str(&format!("{line}\n")));
        });
        let cluster = Cluster { child, output, home };
        eventually("`up` is ready", || cluster.output().contains("Commits appear below").then_some(()));
        cluster
    }

    pub fn output(&self) -> String {
        self.output.lock().unwrap().clone()
    }

    /// The rest of the line that begins with this label, in the output or in the file of details that it names.
    pub fn printed(&self, label: &str) -> String {
        let output = self.output() + &details(&self.output());
        let line = output.lines().find_map(|line| line.trim_start().strip_prefix(label));
        line.unwrap_or_else(|| panic!("no {label:?} in {output}")).trim().to_owned()
    }

    /// The process id behind the last word before it, in the line of a node: `ecconfigd pid 7`.
    pub fn pid(&self, node: &str, program: &str) -> u32 {
        let line = self.printed(&format!("{node}  https://"));
        let (_, rest) = line.split_once(&format!("{program} pid ")).unwrap();
        rest.split([',', ' ']).next().unwrap().parse().unwrap()
    }

    /// A request to the virtual address, as from a browser of the host.
    pub fn visit_web(&self, path: &str, status: u16) {
        let address = self.printed("web  ");
        let host = address.split(['/', ' ']).nth(2).unwrap().to_owned();
        // While the address moves there is no answer.
        eventually("the virtual address answers", || {
            let mut stream = TcpStream::connect(&host).ok()?;
            stream.set_read_timeout(Some(ANSWER_TIMEOUT)).ok()?;
            write!(stream, "GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").ok()?;
            let mut answer = String::new();
            stream.read_to_string(&mut answer).ok()?;
            answer.starts_with(&format!("HTTP/1.1 {status}")).then_some(())
        });
    }

    /// Runs commands as the administrator on the first node, and returns their output.
    pub fn shell(&self, commands: &str) -> String {
        let environment = self.printed(". ");
        let mut bash = Command::new("bash");
        clean(&mut bash, self.home.path());
        let output = bash.arg("-ec").arg(format!(". {environment}; {commands}")).output().unwrap();
        assert!(output.status.success(), "{commands}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Kills a server until the end of the test: `up`, which would start it again, is stopped.
    pub fn kill_server(&self, node: &str) {
        signal(self.child.id(), Signal::SIGSTOP);
        signal(self.pid(node, "ecconfigd"), Signal::SIGKILL);
    }
}

/// Reads the file of details that the output of `up` names.
pub fn details(output: &str) -> String {
    let file = output.lines().find_map(|line| line.strip_prefix("Addresses and credentials are listed in "));
    std::fs::read_to_string(file.expect(output)).unwrap()
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let group = Pid::from_raw(i32::try_from(self.child.id()).unwrap());
        let _ = killpg(group, Signal::SIGINT);
        let _ = killpg(group, Signal::SIGCONT);
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("--- eccluster up\n{}", self.output());
            print_logs(&self.home.path().join(".local/state/eccluster/up"));
        }
    }
}

/// Prints the end of each log in this directory, and in those of the nodes.
fn print_logs(dir: &Path) {
    let tail = Command::new("sh").args(["-c", "tail -n 25 *.log n*/*.log"]).current_dir(dir).output();
    if let Ok(tail) = tail {
        eprintln!("{}", String::from_utf8_lossy(&tail.stdout));
    }
}
