//! A commit whose response is lost is sent again with the same idempotency key: it is committed once, and the
//! client learns its revision.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use ec_daemon::client::ApiClient;
use ec_wire::Head;

use crate::eccfg::session::{DEADLINE, Server, Session};

/// A TCP proxy between `eccfg` and the server. It forwards everything but the first response to a commit.
/// That one it withholds, and closes the connection when the test says so.
struct Proxy {
    server: SocketAddr,
    client: ApiClient,
    /// The revision before the commit.
    before: u64,
    withheld: AtomicBool,
}

impl Proxy {
    /// Forwards a connection. Sends to `withholding` when it has a response to withhold, and then waits for
    /// `close`.
    fn forward(self: Arc<Proxy>, client: TcpStream, withholding: Sender<()>, close: Arc<Mutex<Receiver<()>>>) {
        let Ok(server) = TcpStream::connect(self.server) else { return };
        let (mut from, mut to) = (client.try_clone().expect("a socket"), server.try_clone().expect("a socket"));
        std::thread::spawn(move || {
            let _ = std::io::copy(&mut from, &mut to);
            let _ = to.shutdown(Shutdown::Write);
        });
        std::thread::spawn(move || {
            let (mut server, mut client) = (server, client);
            let mut buffer = [0; 1 << 16];
            while let Ok(count @ 1..) = server.read(&mut buffer) {
                // The stream is encrypted, so the response is recognised by time: it is the first data that
                // the server sends after the new revision is visible.
                if self.is_committed() && !self.withheld.swap(true, Ordering::SeqCst) {
                    withholding.send(()).expect("the test waits for it");
                    let _ = close.lock().expect("no thread panics with the lock").recv();
                    break;
                }
                if client.write_all(&buffer[..count]).is_err() {
                    break;
                }
            }
            let _ = client.shutdown(Shutdown::Both);
            let _ = server.shutdown(Shutdown::Both);
        });
    }

    fn is_committed(&self) -> bool {
        !self.withheld.load(Ordering::SeqCst) && revision(&self.client).is_some_and(|revision| revision > self.before)
    }
}

fn revision(client: &ApiClient) -> Option<u64> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
    runtime.block_on(client.get_json::<Head>("/api/v1/repos/default/head")).ok().map(|head| head.revision)
}

#[test]
fn commit_with_lost_response_is_applied_once() {
    let server = Server::start();
    let session = Session::new(&server);
    session.checkout("a");
    let client = server.client();
    let before = revision(&client).expect("the server responds");
    std::fs::write(session.dir().join("a/default/once"), "once\n").expect("a file");

    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    listener.set_nonblocking(true).expect("a socket");
    let proxy_url = format!("https://{}", listener.local_addr().expect("an address"));
    let mut command = session.command(&["commit", "--wc", "a", "--add-all", "-m", "Exactly once"]);
    command.env("ECCFG_SERVER", proxy_url).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().expect("eccfg runs");

    let address = SocketAddr::from(([127, 0, 0, 1], server.port));
    let proxy = Arc::new(Proxy { server: address, client, before, withheld: AtomicBool::new(false) });
    let ((withholding, withheld), (close, closed)) = (channel(), channel());
    let closed = Arc::new(Mutex::new(closed));
    let begun = Instant::now();
    while child.try_wait().expect("the child can be waited for").is_none() {
        assert!(begun.elapsed() < DEADLINE, "eccfg does not end");
        if let Ok((client, _)) = listener.accept() {
            client.set_nonblocking(false).expect("a socket");
            proxy.clone().forward(client, withholding.clone(), closed.clone());
        }
        if withheld.try_recv().is_ok() {
            // The server has committed. It crashes before the client receives the response.
            server.kill();
            server.run();
            close.send(()).expect("the proxy waits for it");
        }
        std::thread::sleep(Duration::from_millis(5));
    }

    let output = child.wait_with_output().expect("the child can be waited for");
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{stdout}\n{}", String::from_utf8_lossy(&output.stderr));
    assert!(proxy.withheld.load(Ordering::SeqCst), "no response was withheld, so the test has shown nothing");
    assert!(stdout.contains(&format!("Committed revision {}\n", before + 1)), "{stdout}");
    assert_eq!(revision(&server.client()), Some(before + 1));
    let log = session.command(&["log", "-n", "5"]).output().expect("eccfg runs");
    assert_eq!(String::from_utf8_lossy(&log.stdout).matches("Exactly once").count(), 1);
}
