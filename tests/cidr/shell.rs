//! The shell on a terminal, queries whose client disconnects, and the commands that maintain a store.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};

use lab::{binary, clean, eventually, fails, ok};
use nix::pty::{Winsize, openpty};
use nix::sys::signal::Signal;

use super::{Node, SETTINGS, write_conf};

/// The shell of a node on a terminal with twelve lines.
struct Terminal {
    keyboard: File,
    /// The output since the last keys.
    output: Arc<Mutex<Vec<u8>>>,
    shell: Child,
}

impl Terminal {
    fn open(node: &Node, pager: &str) -> Self {
        let size = Winsize { ws_row: 12, ws_col: 100, ws_xpixel: 0, ws_ypixel: 0 };
        let pty = openpty(Some(&size), None).unwrap();
        let slave = || Stdio::from(pty.slave.try_clone().unwrap());
        // In a new session with this controlling terminal, Ctrl-C becomes a signal.
        let mut command = Command::new("setsid");
        clean(&mut command, &node.home);
        command.args(["--ctty", "--wait", binary(), "cidr"]).env("ECCLUSTER_RUN", node.home.join("run"));
        command.env("TERM", "xterm").env("PAGER", pager);
        let shell = command.stdin(slave()).stdout(slave()).stderr(slave()).spawn().unwrap();
        let keyboard = File::from(pty.master);
        let (mut screen, output) = (keyboard.try_clone().unwrap(), Arc::new(Mutex::new(Vec::new())));
        let copy = output.clone();
        std::thread::spawn(move || {
            let mut buffer = [0; 4_096];
            // Ends when the last process closes the terminal.
            while let Ok(bytes @ 1..) = screen.read(&mut buffer) {
                copy.lock().unwrap().extend_from_slice(&buffer[..bytes]);
            }
        });
        Self { keyboard, output, shell }
    }

    fn screen(&self) -> String {
        String::from_utf8_lossy(&self.output.lock().unwrap()).into_owned()
    }

    /// Clears the output and presses keys.
    fn press(&mut self, keys: &str) {
        self.output.lock().unwrap().clear();
        self.keyboard.write_all(keys.as_bytes()).unwrap();
    }

    /// Presses keys twice a second until `condition` returns a value.
    fn press_until<T>(&mut self, keys: &str, mut condition: impl FnMut(&mut Self) -> Option<T>) -> T {
        let mut checks = 0;
        eventually(&format!("{keys:?} has its effect"), || {
            if checks % 100 == 0 {
                // The shell may have closed the terminal.
                let _ = self.keyboard.write_all(keys.as_bytes());
            }
            checks += 1;
            condition(self)
        })
    }

    /// Waits for a text and the next prompt: the shell does not read keys that are pressed before its prompt.
    #[track_caller]
    fn wait_for(&self, text: &str) -> String {
        let offset = |screen: &str| if text.is_empty() { Some(0) } else { screen.rfind(text) };
        let prompted = |screen: &String| offset(screen).is_some_and(|offset| screen[offset..].contains("cidr> "));
        eventually(&format!("the terminal shows {text:?}"), || Some(self.screen()).filter(prompted))
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.shell.kill();
        let _ = self.shell.wait();
        if std::thread::panicking() {
            println!("on the terminal:\n{}", self.screen());
        }
    }
}

/// A node with this many addresses in the series `big`.
fn node_with_addresses(top: &tempfile::TempDir, addresses: u32) -> Node {
    let node = Node::start(top.path(), &write_conf(top, &[("default/cidr.toml", SETTINGS)]), "n1");
    let lines = (0..addresses).map(|n| format!("big 10.{}.{}.{}\n", n >> 16, n >> 8 & 255, n & 255));
    node.add(&lines.collect::<String>());
    node.wait_for_sum("big", i64::from(addresses));
    node
}

fn metric(node: &Node, name: &str) -> u64 {
    let metrics = node.get("/metrics").1;
    let line = metrics.lines().find(|line| line.starts_with(name)).unwrap();
    line.rsplit(' ').next().unwrap().trim().parse().unwrap()
}

fn failed_queries(node: &Node) -> u64 {
    metric(node, "cidr_queries_failed_total")
}

/// A query that runs long: all blocks of all lengths, sorted with little memory, in sixty passes.
const LONG_QUERY: &str = "show count for 0.0.0.0/0 in big cidrsize 0 to 32 order by count";

#[test]
#[ignore = "release tier"]
fn shell_completes_pages_and_cancels_queries() {
    let top = tempfile::tempdir().unwrap();
    let mut node = node_with_addresses(&top, 200_000);
    // A pager that prints the first three lines, and the last one at the end of the response.
    let mut terminal = Terminal::open(&node, "sed -n -e 1,3p -e $p");
    terminal.wait_for("");
    // Keywords and series are completed, and the arrow key returns the last line.
    terminal.press("sho\tcou\tfor 10.0.0.7 in bi\t\r");
    let screen = terminal.wait_for("10.0.0.7/32        :         1");
    assert!(screen.contains("show count for 10.0.0.7 in big"), "{screen:?}");
    terminal.press("\x1b[A\r");
    terminal.wait_for("10.0.0.7/32        :         1");
    // A long response goes through the pager.
    terminal.press("show count for 10.0.0.0/24 in big\r");
    let screen = terminal.wait_for("10.0.0.255/32");
    assert!(screen.contains("10.0.0.2/32") && !screen.contains("10.0.0.99/32"), "{screen:?}");
    // A wrong word has a suggestion, and the shell continues.
    terminal.press("show cuont\r");
    terminal.wait_for("did you mean \"count\"?");
    // Ctrl-C cancels the query in the daemon, and not the shell. It also ends this pager, so the shell may
    // print nothing.
    let before = failed_queries(&node);
    // A Ctrl-C may end the query before the daemon has begun it, so the query is repeated too.
    let mut checks = 0;
    terminal.press_until(&format!("{LONG_QUERY}\r"), |terminal| {
        checks += 1;
        if checks % 100 == 20 {
            terminal.keyboard.write_all(b"\x03").unwrap();
        }
        (failed_queries(&node) > before).then_some(())
    });
    // Keys pressed shortly after a Ctrl-C may be discarded with it, so they are repeated.
    let row = "10.0.0.8/32        :         1";
    terminal.press_until("show count for 10.0.0.8 in big\r", |terminal| terminal.screen().contains(row).then_some(()));
    let status = terminal.press_until("\x04", |terminal| terminal.shell.try_wait().unwrap());
    assert!(status.success(), "{status}");
    let history = std::fs::read_to_string(node.home.join(".local/state/eccluster/cidr_history")).unwrap();
    assert!(history.contains("show count for 10.0.0.7 in big") && history.contains(LONG_QUERY), "{history}");

    // A client that disconnects during the response cancels its query.
    let before = failed_queries(&node);
    let mut client = TcpStream::connect(node.http_address()).unwrap();
    let path = LONG_QUERY.replace(' ', "+");
    client.write_all(format!("GET /query?q={path} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes()).unwrap();
    assert!(client.read(&mut [0; 256]).unwrap() > 0, "the response begins");
    drop(client);
    eventually("the query of the disconnected client is cancelled", || (failed_queries(&node) > before).then_some(()));
    node.stop(Signal::SIGTERM);
}

#[test]
fn idle_or_closed_pager_does_not_block_queries() {
    let top = tempfile::tempdir().unwrap();
    let mut node = node_with_addresses(&top, 200_000);
    let (pager, go) = (node.home.join("pager"), node.home.join("go"));
    let script = format!("until [ -e {} ]; do sleep 0.02; done\nexec sed -n '$p'\n", go.display());
    std::fs::write(&pager, script).unwrap();
    let finished_queries = || metric(&node, "cidr_queries_total");
    let mut terminal = Terminal::open(&node, &format!("sh {}", pager.display()));
    terminal.wait_for("");
    let before = finished_queries();
    terminal.press("show count for 10.0.0.0/8 in big\r");
    eventually("the query finishes before the pager reads", || (finished_queries() > before).then_some(()));
    std::fs::write(&go, "").unwrap();
    terminal.wait_for("10.3.13.63/32");

    let mut terminal = Terminal::open(&node, "head -n 2");
    terminal.wait_for("");
    let before = failed_queries(&node);
    terminal.press(&format!("{LONG_QUERY}\r"));
    eventually("the query of the closed pager is cancelled", || (failed_queries(&node) > before).then_some(()));
    terminal.wait_for("");
    node.stop(Signal::SIGTERM);
}

#[test]
fn store_is_exported_verified_and_repaired() {
    let top = tempfile::tempdir().unwrap();
    let mut node = node_with_addresses(&top, 1_000);
    let out = node.home.join("out");
    let exported = ok(node.cidr(&["export", "--json", "--to"]).arg(&out));
    assert!(exported.contains("\"rows\":1000"), "{exported}");
    let partitions: Vec<_> = std::fs::read_dir(&out).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert!(partitions.len() == 1 && partitions[0].ends_with("series=big"), "{partitions:?}");
    assert!(ok(&mut node.cidr(&["verify"])).contains(" 0 damaged"));
    node.stop(Signal::SIGTERM);

    // A directory without its manifest is not opened. A repair writes a new one, and quarantines damaged
    // files.
    let windows = node.home.join("data/windows");
    std::fs::remove_file(windows.join("manifest")).unwrap();
    let dir = windows.display().to_string();
    let error = fails(&mut node.cidr(&["verify", "--dir", &dir]));
    assert!(error.contains("repair"), "{error}");
    let repaired = ok(&mut node.cidr(&["repair", "--dir", &dir]));
    assert!(ok(&mut node.cidr(&["verify", "--dir", &dir])).contains(" 0 damaged"), "{repaired}");
    node.spawn();
    node.wait_for_sum("big", 1_000);
    node.stop(Signal::SIGTERM);
    let file = std::fs::read_dir(&windows).unwrap().map(|entry| entry.unwrap().path());
    let file = file.filter(|path| path.file_name().unwrap().to_string_lossy().starts_with("big.")).min().unwrap();
    let mut bytes = std::fs::read(&file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    std::fs::write(&file, &bytes).unwrap();
    let found = node.cidr(&["verify", "--dir", &dir]).output().unwrap();
    let name = file.file_name().unwrap().to_string_lossy().into_owned();
    let output = String::from_utf8_lossy(&[found.stdout, found.stderr].concat()).into_owned();
    assert!(found.status.code() == Some(1) && output.contains(&name), "{output}");
    std::fs::remove_file(windows.join("manifest")).unwrap();
    let repaired = ok(&mut node.cidr(&["repair", "--dir", &dir]));
    assert!(windows.join("damaged").join(&name).exists(), "{repaired}");
}
