//! Limits of size, time and number: each one is enforced with a response and leaves other clients unaffected.

use std::time::Instant;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use config_documents::schema::ecconfigd::Limits as Settings;
use ec_wire::units::{HumanDuration, HumanSize};
use lab::Need::Tool;
use lab::needs;
use repos::protocol::client::{FetchRequest, fetch_request};
use reqwest::Method;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::support;
use crate::support::{DEADLINE, TestServer, client, problem, raw, read_all};

#[tokio::test]
async fn oversized_bodies_get_413() {
    let settings = Settings { body_size: HumanSize::from_kib(64), ..Settings::default() };
    let server = TestServer::with(settings).await;
    let body = json!({"base": 1, "message": "m", "changes": [{"path": "a", "content": "x".repeat(65 << 10)}]});
    let response = server.post("/api/v1/repos/default/commits", &body).await;
    assert_eq!(response.status(), 413);
    assert_eq!(problem(response).await["code"], "too_large");
    // The limit also applies without a Content-Length.
    let chunks = futures::stream::repeat_with(|| Ok::<_, std::io::Error>(vec![b' '; 4096]));
    let endless = server.request(Method::POST, "/api/v1/tokens").header("content-type", "application/json");
    // The refusal may reach a client that still writes as a reset.
    if let Ok(response) = endless.body(reqwest::Body::wrap_stream(chunks)).send().await {
        assert_eq!(response.status(), 413);
    }
    let small = json!({"name": "x".repeat(2 << 20)});
    assert_eq!(server.post("/api/v1/tokens", &small).await.status(), 413);
}

#[tokio::test]
async fn oversized_header_sections_get_431() {
    let settings = Settings { header_size: HumanSize::from_kib(8), header_count: 30, ..Settings::default() };
    let server = TestServer::with(settings).await;
    for alpn in [&b"http/1.1"[..], b"h2"] {
        let client = client(&server.ca_pem, None, Some(alpn));
        let long = client.get(server.url("/healthz")).header("x-long", "x".repeat(9 << 10)).send().await.unwrap();
        assert_eq!(long.status(), 431);
        assert_eq!(problem(long).await["code"], "head_too_large");
        let mut many = client.get(server.url("/healthz"));
        for number in 0..40 {
            many = many.header(format!("x-{number}"), "1");
        }
        let many = many.send().await.unwrap();
        assert_eq!(many.status(), 431);
        assert_eq!(problem(many).await["code"], "head_too_large");
        // Far beyond the limit, HTTP/2 itself refuses the request.
        let huge = client.get(server.url("/healthz")).header("x-long", "x".repeat(40 << 10)).send().await;
        assert!(huge.is_err() || huge.unwrap().status() == 431);
    }
}

#[tokio::test]
async fn malformed_header_sections_return_problem_documents() {
    let server = TestServer::start().await;
    for (head, status, code) in [
        ("GET /healthz HTTP/1.1\r\nbad header\r\n\r\n".to_owned(), 400, "bad_request"),
        ("G@T /healthz HTTP/1.1\r\n\r\n".to_owned(), 400, "bad_request"),
        ("GET /\x01 HTTP/1.1\r\n\r\n".to_owned(), 400, "bad_request"),
        (format!("GET /{} HTTP/1.1\r\nHost: x\r\n\r\n", "a".repeat(70 << 10)), 414, "uri_too_long"),
    ] {
        let mut stream = raw(&server).await;
        // A valid request first: the checks must also apply to later requests of a connection.
        stream.write_all(b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
        assert!(support::read_answer(&mut stream).await.starts_with("HTTP/1.1 200 "));
        stream.write_all(head.as_bytes()).await.unwrap();
        let answer = read_all(&mut stream).await;
        assert!(
            answer.starts_with(&format!("HTTP/1.1 {status} ")) || status == 414 && answer.starts_with("HTTP/1.1 431 "),
            "{answer}"
        );
        let (_, body) = answer.split_once("\r\n\r\n").unwrap();
        let body: serde_json::Value = serde_json::from_str(body).unwrap();
        assert!(body["code"] == code || status == 414, "{answer}");
        assert!(answer.contains(&format!("x-request-id: {}\r\n", body["request_id"].as_str().unwrap())), "{answer}");
    }
}

/// The head of a push whose body has so many bytes.
fn push_head(server: &TestServer, bytes: usize) -> String {
    format!(
        "POST /default.git/git-receive-pack HTTP/1.1\r\nHost: x\r\nContent-Type: application/x-git-receive-pack-request\r\nContent-Length: {bytes}\r\nAuthorization: {}\r\n\r\n",
        support::basic(server)
    )
}

/// More than the sockets of an idle connection buffer.
const LARGE_BYTES: usize = 1 << 20;

/// The timeouts are long enough for a busy machine to complete a handshake, so all clients stall concurrently.
#[tokio::test]
#[ignore = "system tier"]
async fn stalled_clients_time_out() {
    let settings = Settings {
        header_timeout: HumanDuration::from_secs(3),
        idle_timeout: HumanDuration::from_secs(3),
        stall_timeout: HumanDuration::from_secs(3),
        ..Settings::default()
    };
    let server = TestServer::with(settings).await;
    let mut state = 1u32;
    let noise = std::iter::repeat_with(|| {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (state >> 24) as u8
    });
    let content = STANDARD.encode(noise.take(LARGE_BYTES).collect::<Vec<u8>>());
    let change = json!({"path": "large", "content_base64": content});
    let commit = json!({"base": 1, "message": "m", "changes": [change]});
    assert_eq!(server.post("/api/v1/repos/default/commits", &commit).await.status(), 201);
    let silent = async {
        // No data at all, not even a TLS handshake.
        let mut silent = TcpStream::connect(server.address).await.unwrap();
        assert_eq!(tokio::time::timeout(DEADLINE, silent.read(&mut [0; 1])).await.unwrap().unwrap_or(0), 0);
    };
    let half = async {
        // An incomplete header section.
        let mut half = raw(&server).await;
        half.write_all(b"GET /healthz HTTP/1.1\r\nHost: x\r\n").await.unwrap();
        assert_eq!(read_all(&mut half).await, "");
    };
    let stalled = async {
        // A body that stalls.
        let mut stalled = raw(&server).await;
        let head = format!(
            "POST /api/v1/tokens HTTP/1.1\r\nHost: x\r\nContent-Type: application/json\r\nContent-Length: 100\r\nAuthorization: {}\r\n\r\n{{",
            support::basic(&server)
        );
        stalled.write_all(head.as_bytes()).await.unwrap();
        let answer = read_all(&mut stalled).await;
        assert!(answer.starts_with("HTTP/1.1 408 "), "{answer}");
        assert!(answer.contains("\"code\":\"request_timeout\""), "{answer}");
    };
    let idle = async {
        // An idle connection after its response.
        let mut idle = raw(&server).await;
        idle.write_all(b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
        assert!(read_all(&mut idle).await.starts_with("HTTP/1.1 200 "));
    };
    let waiting = async {
        // A waiting long poll is not idle.
        let poll = server.request(Method::GET, "/api/v1/repos/default/watch?after=2").header("prefer", "wait=5");
        assert_eq!(poll.send().await.unwrap().status(), 304);
    };
    let busy = async {
        // git pauses while it compresses a file. Here its request ends after the pause.
        let mut busy = raw(&server).await;
        busy.write_all((push_head(&server, 4) + "00").as_bytes()).await.unwrap();
        tokio::time::sleep(std::time::Duration::from_secs(4)).await;
        busy.write_all(b"00").await.unwrap();
        assert!(read_all(&mut busy).await.starts_with("HTTP/1.1 200 "));
    };
    let suspended = async {
        // git reads nothing for a while, and the response is larger than what the sockets hold.
        let head: serde_json::Value = server.get("/api/v1/repos/default/head").await.json().await.unwrap();
        let commit = head["commit"].as_str().unwrap().parse().unwrap();
        let body = fetch_request(&FetchRequest { wants: &[commit], ..FetchRequest::default() });
        let head = format!(
            "POST /default.git/git-upload-pack HTTP/1.1\r\nHost: x\r\nGit-Protocol: version=2\r\nContent-Type: application/x-git-upload-pack-request\r\nContent-Length: {}\r\nAuthorization: {}\r\n\r\n",
            body.len(),
            support::basic(&server)
        );
        let mut suspended = raw(&server).await;
        suspended.write_all(&[head.as_bytes(), &body].concat()).await.unwrap();
        assert!(support::read_head(&mut suspended).await.starts_with("HTTP/1.1 200 "));
        tokio::time::sleep(std::time::Duration::from_secs(4)).await;
        let pack = read_all(&mut suspended).await;
        assert!(pack.len() > LARGE_BYTES && pack.ends_with("\r\n0\r\n\r\n"), "{} bytes", pack.len());
    };
    tokio::join!(silent, half, stalled, idle, waiting, busy, suspended);
}

#[tokio::test]
async fn connections_per_address_are_limited() {
    let settings = Settings { connections_per_address: 4, ..Settings::default() };
    let server = TestServer::with(settings).await;
    // The client of `start` may hold one connection; those opened here are separate.
    let mut held = Vec::new();
    let refused = loop {
        let mut stream = raw(&server).await;
        stream.write_all(b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
        let mut start = [0; 12];
        stream.read_exact(&mut start).await.unwrap();
        if &start != b"HTTP/1.1 200" {
            break (start, read_all(&mut stream).await);
        }
        held.push(stream);
        assert!(held.len() <= 4, "no bound");
    };
    assert_eq!(&refused.0, b"HTTP/1.1 429");
    assert!(refused.1.to_lowercase().contains("retry-after: 5"), "{}", refused.1);
    drop(held);
    let deadline = Instant::now() + DEADLINE;
    loop {
        let fresh = client(&server.ca_pem, None, Some(b"http/1.1"));
        if fresh.get(server.url("/healthz")).send().await.is_ok_and(|response| response.status() == 200) {
            break;
        }
        assert!(Instant::now() < deadline, "permits are never released");
    }
}

async fn wait_for_metric(server: &TestServer, line: &str) {
    let deadline = Instant::now() + DEADLINE;
    loop {
        let metrics = server.anonymous(Method::GET, "/metrics").send().await.unwrap().text().await.unwrap();
        if metrics.contains(line) {
            return;
        }
        assert!(Instant::now() < deadline, "no {line} in {metrics}");
    }
}

#[tokio::test]
async fn concurrent_requests_are_limited() {
    let settings =
        Settings { requests: 4, queue: 1, queue_timeout: HumanDuration::from_millis(200), ..Settings::default() };
    let server = TestServer::with(settings).await;
    // Reads that wait for a revision hold their permits.
    let waiting: Vec<_> = (0..4)
        .map(|_| tokio::spawn(server.request(Method::GET, "/api/v1/repos/default/head?min_revision=2").send()))
        .collect();
    wait_for_metric(&server, "ecconfigd_requests_in_flight 4").await;
    let refused = server.get("/api/v1/whoami").await;
    assert_eq!(refused.status(), 503);
    assert_eq!(refused.headers()["retry-after"], "1");
    assert_eq!(problem(refused).await["code"], "overloaded");
    assert_eq!(
        server.anonymous(Method::GET, "/readyz").send().await.unwrap().status(),
        200,
        "operations endpoints still respond"
    );
    for request in waiting {
        request.abort();
    }
}

#[tokio::test]
async fn small_push_does_not_wait_for_a_slow_one() {
    let server = TestServer::with(Settings { git_pushes: 1, ..Settings::default() }).await;
    let mut slow = raw(&server).await;
    slow.write_all((push_head(&server, 2 * LARGE_BYTES) + &"0".repeat(LARGE_BYTES)).as_bytes()).await.unwrap();
    wait_for_metric(&server, "ecconfigd_git_pushes 1").await;
    let mut small = raw(&server).await;
    small.write_all((push_head(&server, 4) + "0000").as_bytes()).await.unwrap();
    let response = support::read_head(&mut small).await;
    assert!(response.starts_with("HTTP/1.1 200 "), "{response}");
    wait_for_metric(&server, "ecconfigd_git_pushes 1").await;
}

#[tokio::test]
async fn stopped_server_closes_its_port() {
    let server = TestServer::start().await;
    let (client, url) = (server.client.clone(), server.url("/readyz"));
    assert_eq!(client.get(&url).send().await.unwrap().status(), 200);
    server.stop().await;
    assert!(client.get(&url).send().await.is_err(), "the port is closed");
}

/// A client that is refused while it is sending must get the response, not a reset of its connection or
/// stream.
#[tokio::test]
#[ignore = "release tier"]
async fn refused_client_gets_the_response_while_sending() {
    needs(&[Tool("curl")]);
    let server = TestServer::start().await;
    let dir = server.dir.path();
    let (small, large) = (dir.join("small"), dir.join("large"));
    std::fs::write(&small, "{}").unwrap();
    std::fs::write(&large, vec![b'x'; 8 << 20]).unwrap();
    let (url, ca) = (server.url("/api/v1/repos"), server.data().join("ca.pem"));
    let login = dir.join("login");
    std::fs::write(&login, format!("user = admin:{}\n", server.password)).unwrap();
    let json = "content-type: application/json";
    for (version, body, header, login, status) in ["--http1.1", "--http2"].iter().flat_map(|version| {
        [
            (version, &small, "content-type: text/plain", Some(&login), "415"),
            (version, &large, json, Some(&login), "413"),
            (version, &large, json, None, "401"),
        ]
    }) {
        for length in ["content-length: ", "transfer-encoding: chunked"] {
            let mut curl = std::process::Command::new("curl");
            curl.args(["-sS", "-o", "/dev/null", "-w", "%{http_code}", "-X", "POST", version, "-H", header, &url]);
            // Without Content-Length, and without waiting for `100 Continue`.
            if length.ends_with("chunked") {
                curl.args(["-H", length, "-H", "expect:"]);
            }
            curl.arg("--cacert").arg(&ca).arg("--data-binary").arg(format!("@{}", body.display()));
            if let Some(login) = login {
                curl.arg("--config").arg(login);
            }
            let output = tokio::task::spawn_blocking(move || curl.output().unwrap()).await.unwrap();
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            let what = format!("{version} {header} {length}: {}", text(&output.stderr));
            assert_eq!((text(&output.stdout).as_str(), output.status.code()), (status, Some(0)), "{what}");
        }
    }
}

/// SIGHUP applies the settings that can change at run time and reports the others; an invalid file changes
/// nothing.
#[tokio::test]
async fn reload_applies_limits_at_run_time() {
    let server = TestServer::start().await;
    let file = server.data().join("ecconfigd.toml");
    let before = std::fs::read_to_string(&file).unwrap();
    let body = json!({"base": 1, "message": "m", "changes": [{"path": "a", "content": "x".repeat(65 << 10)}]});
    let reload = |text: &str| {
        std::fs::write(&file, format!("{before}{text}")).unwrap();
        server.server.reload()
    };
    let reloaded = reload("[limits]\nbody_size = \"64KiB\"\nrequests = 9\n").unwrap();
    assert_eq!((reloaded.changed, reloaded.after_restart), (vec!["body_size"], vec!["requests"]));
    assert_eq!(server.post("/api/v1/repos/default/commits", &body).await.status(), 413);
    let error = reload("log = \"a=b=c\"\n[limits]\nbody_size = \"1MiB\"\n").unwrap_err().to_string();
    assert!(error.contains("ecconfigd.toml:") && error.contains("a=b=c"), "{error}");
    assert_eq!(server.post("/api/v1/repos/default/commits", &body).await.status(), 413);
    let reloaded = reload("log = \"debug\"\n").unwrap();
    assert_eq!((reloaded.changed, reloaded.after_restart), (vec!["body_size", "log"], Vec::new()));
    assert_eq!(server.server.log().as_deref(), Some("debug"));
    assert_eq!(server.post("/api/v1/repos/default/commits", &body).await.status(), 201);
}
