use std::os::unix::fs::MetadataExt as _;

use ec_wire::units::HumanDuration;

use super::host::{answer, certified, ok, redirect};
use super::*;

/// The connection stays open.
const STALLED: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 100\r\n\r\nhalf";

#[tokio::test]
async fn single_file_is_executable() {
    let node = Node::new();
    let download = node.declare(&Host::serving(b"program").url, b"program");
    let mut reports = Vec::new();
    fetch(&download, Purpose::Install, None, &node.settings, |progress| reports.push(progress.to_string()))
        .await
        .unwrap();
    assert_eq!(target(&download), node.path(&format!(".app.releases/{}-file/app", download.sha256)));
    assert_eq!(read(target(&download)), "program");
    assert_eq!(target(&download).metadata().unwrap().mode() & 0o7777, 0o755);
    assert_eq!(state(&download), State::Intact);
    assert_eq!(reports[0], "0B of 7B");
}

#[tokio::test]
async fn wrong_checksum_names_both_sums() {
    let node = Node::new();
    let host = Host::serving(b"<html>Sign in</html>");
    let mut download = node.declare(&format!("{}/a.tgz?signature=s", host.url), b"an archive");
    download.unpack = true;
    let error = node.fetch(&download).await.unwrap_err();
    let actual = hex::encode(Sha256::digest(b"<html>Sign in</html>"));
    let expected =
        format!("cannot download {}/a.tgz: its sha256 is {actual}, but {} is declared", host.url, download.sha256);
    assert_eq!(Chain(&error).to_string(), expected);
    assert!(!error.is_transient());
    assert_eq!(state(&download), State::Absent);
}

#[tokio::test]
async fn only_faults_of_the_host_are_transient() {
    let node = Node::new();
    let broken_off = [answer("200 OK\r\ncontent-length: 100"), b"half".to_vec()].concat();
    for (answer, is_transient) in [
        (broken_off, true),
        (answer("503 Service Unavailable"), true),
        (answer("429 Too Many Requests"), true),
        (answer("404 Not Found"), false),
        (answer("401 Unauthorized"), false),
        (redirect("file:///etc/hostname"), false),
    ] {
        let download = node.declare(&Host::start(None, vec![answer]).url, b"half");
        let error = node.fetch(&download).await.unwrap_err();
        assert_eq!(error.is_transient(), is_transient, "{error:?}");
        assert_eq!(state(&download), State::Absent);
    }
}

#[tokio::test]
async fn absent_host_is_transient() {
    // A socket that is bound and does not listen refuses connections.
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind("127.0.0.1:0".parse().unwrap()).unwrap();
    let node = Node::new();
    let download = node.declare(&format!("http://{}/a", socket.local_addr().unwrap()), b"a");
    let error = node.fetch(&download).await.unwrap_err();
    assert!(error.is_transient() && Chain(&error).to_string().contains("refused"), "{error:?}");
}

#[tokio::test]
async fn stalled_download_ends() {
    let mut node = Node::new();
    node.settings.limits.stall_time = HumanDuration::from_millis(200);
    let download = node.declare(&Host::start(None, vec![STALLED.to_vec()]).url, b"whole");
    let error = node.fetch(&download).await.unwrap_err();
    assert!(error.is_transient() && Chain(&error).to_string().ends_with("nothing has arrived for 200ms"), "{error:?}");
    assert!(!node.path(".app.releases/partial").exists());
}

#[tokio::test]
async fn cancelled_download_leaves_nothing() {
    let node = Node::new();
    let download = node.declare(&Host::start(None, vec![STALLED.to_vec()]).url, b"whole");
    let partial = node.path(".app.releases/partial");
    tokio::select! {
        ended = node.fetch(&download) => panic!("{ended:?}"),
        () = until(|| partial.join("release/app").exists()) => {}
    }
    until(|| !partial.exists()).await;
    assert_eq!(state(&download), State::Absent);
}

#[tokio::test]
async fn unknown_authority_gets_no_request() {
    let host = Host::start(Some(certified().0), vec![ok(b"a")]);
    let node = Node::new();
    let error = fetch(&node.declare(&host.url, b"a"), Purpose::Install, Some(b"token"), &node.settings, |_| {})
        .await
        .unwrap_err();
    assert!(Chain(&error).to_string().contains("certificate"), "{error:?}");
    assert!(host.requests.lock().unwrap().is_empty());
}

#[tokio::test]
async fn secret_stays_with_its_host() {
    let (server, trust) = certified();
    let storage = Host::start(Some(server.clone()), vec![ok(b"a")]);
    let forge = Host::start(Some(server), vec![redirect("/moved"), redirect(&storage.url)]);
    let node = Node::new();
    let client = Client::new(&node.settings, trust).unwrap();
    let download = node.declare(&format!("{}/repos/o/r/releases/assets/1", forge.url), b"a");
    fetch_with(&client, &download, Purpose::Install, Some(b"token\n"), &node.settings.limits, |_| {}).await.unwrap();
    assert!(forge.request(0).contains("accept: application/octet-stream\r\n"));
    assert!(forge.request(0).contains("authorization: Bearer token\r\n"));
    assert!(forge.request(1).contains("authorization: Bearer token\r\n"));
    assert!(!storage.request(0).contains("token"));
}

#[tokio::test]
async fn password_is_sent_only_over_https() {
    let (server, trust) = certified();
    let node = Node::new();
    let client = Client::new(&node.settings, trust).unwrap();
    for (tls, is_sent) in [(Some(server), true), (None, false)] {
        let host = Host::start(tls, vec![ok(b"a")]);
        let download = node.declare(&host.url, b"a");
        fetch_with(&client, &download, Purpose::Install, Some(b"u:p"), &node.settings.limits, |_| {}).await.unwrap();
        assert_eq!(host.request(0).contains("authorization: Basic dTpw\r\n"), is_sent);
    }
}

#[tokio::test]
async fn proxy_gets_the_request_and_its_password() {
    let origin = Host::serving(b"direct");
    let proxy = Host::serving(b"a");
    let mut node = Node::new();
    fs::write(node.path("password"), "p\n").unwrap();
    let mut boot = Boot::default();
    boot.downloads.proxy = Some(proxy.url.replace("://", "://u@"));
    boot.downloads.proxy_password_file = Some("password".into());
    node.settings = Settings::of(&boot, node.dir.path());
    node.fetch(&node.declare(&origin.url, b"a")).await.unwrap();
    assert!(proxy.request(0).starts_with(&format!("GET {}/ ", origin.url)));
    assert!(proxy.request(0).contains("proxy-authorization: Basic dTpw\r\n"));
}

async fn until(condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(30);
    while !condition() {
        assert!(Instant::now() < deadline, "the condition never held");
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
}
