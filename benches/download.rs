//! How long an agent takes to download and unpack a large release, beside `curl`, `sha256sum` and `tar`.
//!
//!     cargo bench -p eccluster --bench download [-- MEGABYTES]
//!
//! The agent's time runs from the commit to its report, and includes writing the files to the disk. The tools' time is
//! shown without and with that. `ECCLUSTER_BIN` names another binary, for a comparison.
#![allow(clippy::unwrap_used, clippy::print_stdout)]

use std::fs::{self, File};
use std::io::{self, BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use ec_wire::ReportState;
use lab::{Agent, Server, eventually, ok};

/// Half of a release is one large file, and the rest are files of this size.
const SMALL_FILE_BYTES: u64 = 50_000;
/// The names of the archives, and the options of `tar` that make them.
const ARCHIVES: [(&str, &str); 4] =
    [("tar", ""), ("tar.gz", "-I 'gzip -1'"), ("tar.zst", "--zstd"), ("tar.xz", "-I 'xz -1 -T0'")];

fn main() {
    let megabytes: u64 = std::env::args().skip(1).find_map(|argument| argument.parse().ok()).unwrap_or(1000);
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let dir = dir.path();
    write_release(&dir.join("release"), megabytes * 1_000_000);
    let url = serve(dir.join("archive"));

    let server = Server::start();
    let mut agent = Agent::new(&server, "");
    fs::write(agent.config.join("boot.toml"), "managed = true\n").unwrap();
    agent.spawn();
    eventually("the agent reports", || server.node("n1").reports.pop());
    println!("a release of {megabytes} MB; the idle agent has used {}", peak_memory(&agent));

    for (name, options) in ARCHIVES {
        shell(dir, &format!("tar -cf archive {options} release; sync"));
        let sum = shell(dir, "sha256sum archive")[..64].to_owned();
        let script = format!("curl -sSf --noproxy '*' -o copy {url}; sha256sum copy; mkdir out; tar -xf copy -C out");
        let tools = timed(|| shell(dir, &script));
        let synced = tools + timed(|| shell(dir, "rm copy; sync -f out"));
        shell(dir, "rm -r out; sync");
        let ours = timed(|| deploy(&server, &url, &sum, &dir.join("app")));
        shell(dir, "diff -r release app/release");
        println!(
            "{name}, {} MB: the agent {ours:.2?}, the tools {tools:.2?}, with sync {synced:.2?}; the agent has used {}",
            dir.join("archive").metadata().unwrap().len() / 1_000_000,
            peak_memory(&agent)
        );
    }
}

fn write_release(dir: &Path, size_bytes: u64) {
    fs::create_dir(dir).unwrap();
    write_file(&dir.join("large"), size_bytes / 2);
    for number in 0..size_bytes / 2 / SMALL_FILE_BYTES {
        let folder = dir.join((number / 100).to_string());
        fs::create_dir_all(&folder).unwrap();
        write_file(&folder.join(number.to_string()), SMALL_FILE_BYTES);
    }
}

/// Each random block stands twice, so the file compresses to about half, as programs do.
fn write_file(path: &Path, size_bytes: u64) {
    let mut random = BufReader::new(File::open("/dev/urandom").unwrap());
    let mut file = io::BufWriter::new(File::create(path).unwrap());
    let mut block = [0; 50];
    for _ in 0..size_bytes / 100 {
        random.read_exact(&mut block).unwrap();
        file.write_all(&block).unwrap();
        file.write_all(&block).unwrap();
    }
}

/// Answers each request with the file. Returns the URL.
fn serve(path: PathBuf) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/archive", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            answer(stream.unwrap(), &path).unwrap();
        }
    });
    url
}

fn answer(mut stream: TcpStream, path: &Path) -> io::Result<u64> {
    let mut request = BufReader::new(&stream);
    while request.read_line(&mut String::new())? > "\r\n".len() {}
    let mut file = File::open(path)?;
    write!(stream, "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n", file.metadata()?.len())?;
    io::copy(&mut file, &mut stream)
}

fn deploy(server: &Server, url: &str, sum: &str, to: &Path) {
    let services = format!(
        "[service.app]\ndebounce = '0s'\nfetch = [{{ url = '{url}', sha256 = '{sum}', to = '{}', unpack = true }}]\n",
        to.display()
    );
    let committed = server.commit("default", "Deploy", &[("default/services.toml", &services)]).unwrap();
    // The report itself is awaited only for a short time.
    let deadline = Instant::now() + Duration::from_secs(600);
    while !to.read_link().is_ok_and(|target| target.ends_with(sum)) && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(10));
    }
    server.report("n1", committed.revision, &[ReportState::Healthy]);
}

fn shell(dir: &Path, script: &str) -> String {
    ok(Command::new("sh").current_dir(dir).args(["-ec", script]))
}

fn timed<T>(work: impl FnOnce() -> T) -> Duration {
    let start = Instant::now();
    work();
    start.elapsed()
}

fn peak_memory(agent: &Agent) -> String {
    let status = fs::read_to_string(format!("/proc/{}/status", agent.pid())).unwrap();
    status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap().trim().to_owned()
}
