//! OTLP and S3 sinks with a receiver that refuses, throttles and stalls.

use std::fs;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use lab::eventually;
use lab::logs::{Client, Lab, text};
use serde_json::Value;

#[derive(Debug, Clone)]
struct Request {
    /// The request line and the headers, in lower case.
    head: String,
    /// Decompressed.
    body: Vec<u8>,
    time: Instant,
    status: u16,
}

impl Request {
    fn has(&self, text: &str) -> bool {
        self.body.windows(text.len()).any(|bytes| bytes == text.as_bytes())
    }
}

/// Status, further headers and body; the status 0 is no answer at all.
type Answer = (u16, &'static str, &'static [u8]);
const OK: Answer = (200, "", b"");

/// A node whose log `app` goes to the sink `s`.
struct Setup {
    lab: Lab,
    requests: Arc<Mutex<Vec<Request>>>,
}

impl Setup {
    /// `answer` gets a request and the number of those before it.
    fn start(scheme: &str, keys: &str, answer: fn(&Request, usize) -> Answer) -> Self {
        let mut lab = Lab::new(&["n1"], "");
        let listener = TcpListener::bind((lab.address("n1"), 0)).unwrap();
        let url = format!("{scheme}+http://{}/path", listener.local_addr().unwrap());
        lab.configure(&format!("[log.app]\nsubscribers = []\n[sinks.s]\nurl = \"{url}\"\n{keys}\n"));
        let requests = Arc::<Mutex<Vec<Request>>>::default();
        let all = requests.clone();
        std::thread::spawn(move || {
            let mut unanswered = Vec::new();
            for mut stream in listener.incoming().map_while(Result::ok) {
                let Some(request) = read_request(&stream) else { continue };
                let mut all = all.lock().unwrap();
                let (status, headers, body) = answer(&request, all.len());
                all.push(Request { status, ..request });
                if status == 0 {
                    unanswered.push(stream);
                    continue;
                }
                let head = format!(
                    "HTTP/1.1 {status} X\r\n{headers}connection: close\r\ncontent-length: {}\r\n\r\n",
                    body.len()
                );
                let _ = stream.write_all(&[head.as_bytes(), body].concat());
            }
        });
        lab.start("n1");
        Self { lab, requests }
    }

    /// Sends lines, and waits until the sink is done with them.
    fn send(&self, lines: impl AsRef<[u8]>) {
        let mut sender = self.lab.spawn_send("n1", "app");
        sender.stdin.take().unwrap().write_all(lines.as_ref()).unwrap();
        assert!(sender.wait().unwrap().success());
        eventually("the sink has no lag", || (self.lab.lag("n1", "s") == 0).then_some(()));
    }

    fn requests_with(&self, text: &str) -> Vec<Request> {
        self.requests.lock().unwrap().iter().filter(|request| request.has(text)).cloned().collect()
    }

    fn aside(&self, name: &str) -> String {
        fs::read_to_string(self.lab.path("n1/data/aside/s").join(name)).unwrap_or_default()
    }

    fn shows(&self, note: &str) -> bool {
        text(&self.lab.run("n1", &["logs"])).contains(note)
    }
}

fn read_request(stream: &TcpStream) -> Option<Request> {
    let (mut reader, mut head) = (BufReader::new(stream), String::new());
    while !head.ends_with("\r\n\r\n") {
        reader.read_line(&mut head).ok().filter(|bytes| *bytes > 0)?;
    }
    let head = head.to_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok())?;
    let (mut compressed, mut body) = (vec![0; length], Vec::new());
    reader.read_exact(&mut compressed).ok()?;
    flate2::read::GzDecoder::new(&compressed[..]).read_to_end(&mut body).ok()?;
    Some(Request { head, body, time: Instant::now(), status: 0 })
}

#[test]
fn refused_requests_are_saved_and_never_repeated() {
    let mut setup = Setup::start("otlp", "max_aside = \"4KiB\"", |request, _| match () {
        () if request.has("malformed") => (400, "", b"bad data"),
        // One record is rejected.
        () if request.has("unwanted") => (200, "", b"\x0a\x02\x08\x01"),
        () => OK,
    });
    setup.send("malformed one\nmalformed two\n");
    setup.send("wanted\nunwanted\n");
    setup.send(format!("malformed {}\n", "and long ".repeat(500)));
    setup.send("behind them\n");
    for text in ["malformed one", "malformed two", "unwanted", "and long", "behind them"] {
        assert_eq!(setup.requests_with(text).len(), 1, "{text}");
    }
    assert!(setup.requests_with("behind them")[0].has("service.instance.id\x12\x04\x0a\x02n1"));
    assert_eq!(setup.aside("app").matches(" malformed ").count(), 2);
    assert!((setup.aside("app") + &setup.aside("app.partial")).contains(" unwanted\n"));
    assert!(setup.shows("has refused 4 lines") && setup.shows("1 lines that the sink s refused are lost"));
    // The files are reported for as long as they exist.
    setup.lab.stop("n1");
    setup.lab.start("n1");
    eventually("the file is reported", || setup.shows("are saved in").then_some(()));
    setup.lab.wait_for_symptoms("n1", &[("sink-refuses-lines", "s")]);
    fs::remove_dir_all(setup.lab.path("n1/data/aside")).unwrap();
    setup.lab.wait_for_symptoms("n1", &[]);
    eventually("the report ends", || (!setup.shows("are saved in")).then_some(()));
}

#[test]
#[ignore = "release tier"]
fn failing_sink_is_a_symptom_until_mended() {
    static IS_UP: AtomicBool = AtomicBool::new(false);
    let setup = Setup::start("otlp", "", |_, _| if IS_UP.load(Ordering::Relaxed) { OK } else { (503, "", b"") });
    Client::new(setup.lab.socket("n1", "app"), "one").send_until(1);
    setup.lab.wait_for_symptoms("n1", &[("sink-failing", "s")]);
    IS_UP.store(true, Ordering::Relaxed);
    setup.lab.wait_for_symptoms("n1", &[]);
}

#[test]
fn lines_wait_for_an_answer_of_otlp() {
    let setup = Setup::start("otlp", "timeout = \"1s\"", |_, before| match before {
        0 => (200, "content-type: text/html\r\n", b"<html>Sign in</html>"),
        1 => (503, "retry-after: 2\r\n", b""),
        2 => (0, "", b""),
        _ => (204, "", b""),
    });
    setup.send("patient\n");
    let requests = setup.requests_with("patient");
    assert!(requests.len() >= 4 && requests[2].time - requests[1].time >= Duration::from_secs(2), "{requests:?}");
    assert_eq!(setup.aside("app"), "");
}

#[test]
fn objects_are_stored_once_despite_refusals() {
    let setup = Setup::start("s3", "every = \"1s\"", |request, before| match () {
        () if before % 3 == 1 => (503, "", b"<Error><Code>SlowDown</Code><Message>later</Message></Error>"),
        () if request.body.len() > 20_000 => {
            (400, "", b"<Error><Code>EntityTooLarge</Code><Message>no</Message></Error>")
        }
        () => OK,
    });
    let lines: Vec<String> = (0..30).map(|number| format!("{number} {}", "x".repeat(1_000))).collect();
    setup.send([lines.join("\n").as_bytes(), b"\n", &[b'y'; 30_000], b"\nGr\xfc\xdfe\n"].concat());
    let stored: Vec<Request> =
        setup.requests_with("line").into_iter().filter(|request| request.status == 200).collect();
    assert!(stored.iter().all(|request| request.head.contains("\r\ncontent-md5: ")));
    let bodies: Vec<u8> = stored.into_iter().flat_map(|request| request.body).collect();
    let rows: Vec<Value> = serde_json::Deserializer::from_slice(&bodies).into_iter().map(Result::unwrap).collect();
    let texts: Vec<&str> = rows.iter().map(|row| row["line"].as_str().unwrap()).collect();
    assert_eq!(texts, lines.iter().map(String::as_str).chain(["Gr\u{fffd}\u{fffd}e"]).collect::<Vec<_>>());
    assert_eq!((&rows[0]["line_base64"], &rows[30]["line_base64"]), (&Value::Null, &"R3L832U=".into()));
    assert!(setup.aside("app").ends_with("yyy\n"));
}
