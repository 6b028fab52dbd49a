//! Requests of a server to the outside, and the webhook for alerts.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use config_documents::schema::ecconfigd::Limits as Settings;
use config_documents::schema::outbound::Outbound as OutboundSettings;
use ec_wire::units::{HumanDuration, HumanSize};
use ecconfigd::setup::init;
use ecconfigd_api::outbound::{Answer, Outbound, OutboundError};
use hmac::{Hmac, KeyInit as _, Mac as _};
use http::HeaderMap;
use lab::receiver::{Received, Receiver};
use serde_json::{Value, json};

use crate::support::{DEADLINE, TestServer, init_options};

const OK: &str = "HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n";
const BUSY: &str = "HTTP/1.1 503 Busy\r\ncontent-length: 0\r\n\r\n";

/// Requests reach listed hosts at allowed addresses only, follow no redirect, and are bounded.
#[tokio::test]
async fn requests_to_the_outside_are_bounded() {
    const ELSEWHERE: &str = "HTTP/1.1 302 Found\r\nlocation: /other\r\ncontent-length: 0\r\n\r\n";
    const LONG: &str = "HTTP/1.1 200 OK\r\ncontent-length: 12\r\n\r\n0123456789ab";
    let dir = tempfile::tempdir().unwrap();
    let mut receiver = Receiver::start(dir.path(), &[OK, ELSEWHERE, LONG, ""]).await;
    let listed = OutboundSettings {
        hosts: ["localhost", "127.0.0.1"].iter().map(|host| host.parse().unwrap()).collect(),
        ca: Some(receiver.ca.clone()),
        timeout: HumanDuration::from_secs(60),
        answer_size: HumanSize::from_bytes(10),
        ..OutboundSettings::default()
    };
    let outbound = Outbound::new(OutboundSettings::default());
    let post = async |url: &str| outbound.post(url, HeaderMap::new(), Bytes::from_static(b"hello")).await;
    let url = receiver.url();

    let unlisted = post(&url).await.unwrap_err().to_string();
    assert!(unlisted.contains("localhost is not among the hosts"), "{unlisted}");
    outbound.set(listed.clone());
    // The host is listed now, and its address is not public.
    for url in [url.clone(), format!("https://127.0.0.1:{}/", receiver.port)] {
        let local = post(&url).await.unwrap_err().to_string();
        assert!(local.contains("is not public") && !local.contains("hush"), "{local}");
    }
    assert!(receiver.is_quiet(), "refused requests are not sent");

    let loopback = ["127.0.0.0/8", "::1/128"].map(|network| network.parse().unwrap()).to_vec();
    let allowed = OutboundSettings { networks: loopback, ..listed };
    outbound.set(allowed.clone());
    assert_eq!(post(&url).await.unwrap(), Answer { status: http::StatusCode::OK, body: Bytes::new() });
    assert_eq!(receiver.next().await.body, "hello");
    assert_eq!(post(&url).await.unwrap().status, http::StatusCode::FOUND);
    assert_eq!(post(&url).await.unwrap().body, "0123456789", "the rest of a long answer is not read");
    outbound.set(OutboundSettings { timeout: HumanDuration::from_millis(500), ..allowed });
    let silent = post(&url).await.unwrap_err();
    assert!(matches!(silent, OutboundError::Failed { .. }) && !silent.to_string().contains("hush"), "{silent}");
    // The last request may have ended before it was sent.
    for _ in 0..2 {
        assert!(receiver.next().await.head.starts_with("post /hook?key=hush "), "no redirect is followed");
    }
}

/// A refused target is an alert: signed, repeated while the receiver fails, and sent again after a restart if it was
/// not accepted before.
#[tokio::test]
#[ignore = "system tier"]
async fn alerts_arrive_at_least_once() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    init::init(&init_options(&data)).await.unwrap();
    let mut receiver = Receiver::start(&data, &[BUSY, BUSY, OK]).await;
    let file = data.join("ecconfigd.toml");
    let config = std::fs::read_to_string(&file).unwrap();
    let webhook = format!(
        "[outbound]\nhosts = [\"localhost\"]\nnetworks = [\"127.0.0.0/8\", \"::1/128\"]\nca = \"receiver-ca.pem\"\n\
         [webhook]\nurl = \"{}\"\nsecret_file = \"secret\"\nevents = [\"node_refused\", \"rollout_stopped\"]\n",
        receiver.url()
    );
    std::fs::write(&file, format!("{config}\n{webhook}")).unwrap();
    std::fs::write(data.join("secret"), "whsec_aHVzaCBodXNo\n").unwrap();

    let server = TestServer::run(dir, Settings::default()).await;
    let web1 = server.client_of(server.enroll("web1").await);
    let report = json!({"program": "agent", "serial": 3, "state": "refused", "detail": "nginx -t fails\nline 2",
        "repos": {"default": {"revision": 48, "commit": "0".repeat(40)}}});
    let answer = web1.post(server.url("/api/v1/nodes/web1/report")).json(&report).send().await.unwrap();
    assert!(answer.status().is_success(), "{answer:?}");

    let first = receiver.next().await;
    let dir = server.stop().await;
    let server = TestServer::run(dir, Settings::default()).await;
    let (second, accepted) = (receiver.next().await, receiver.next().await);
    for request in [&first, &second, &accepted] {
        assert_eq!(request.header("webhook-id"), first.header("webhook-id"));
        assert_eq!(request.header("webhook-signature"), signature(request), "{request:?}");
    }
    let mut body: Value = serde_json::from_str(&accepted.body).unwrap();
    assert_eq!(body["data"].as_object_mut().unwrap().remove("finding").unwrap()["code"], "update-failed");
    assert_eq!(body["type"], "node_refused");
    assert_eq!(
        body["data"],
        json!({"cluster": "test", "subject": "web1", "message": "agent of web1 refuses r48 of default: nginx -t fails"})
    );
    // Marked in the replicated state, it is not sent again.
    let is_delivered = || server.server.app().core.alerts().all().unwrap().iter().all(|alert| alert.is_delivered);
    tokio::time::timeout(DEADLINE, async {
        while !is_delivered() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await
    .expect("the alert is marked");
    assert!(receiver.is_quiet());

    receiver.refuse("rollout_stopped");
    // No ring waits for web1, whose agent is not there.
    server.enroll("web2").await;
    server.commit("default", &[(".rollout.toml", "[[ring]]\nnodes = [\"web2\"]\nhold = \"1h\"\n")]).await;
    let changed = server.commit("default", &[("default/a", "1")]).await;
    tokio::time::timeout(DEADLINE, async {
        let abort = json!({"action": "abort"});
        while !server.post("/api/v1/repos/default/rollout", &abort).await.status().is_success() {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    })
    .await
    .expect("a rollout begins");
    let mut stopped: Value = serde_json::from_str(&receiver.next().await.body).unwrap();
    assert_eq!(stopped["type"], "rollout_stopped");
    assert_eq!(stopped["data"].as_object_mut().unwrap().remove("finding").unwrap()["code"], "rollout-stopped");
    let message = format!(
        "the rollout of r{changed} of default in default has stopped: aborted by admin; working copy stays at r2 on all \
         nodes, without r{changed} of default by admin"
    );
    assert_eq!(stopped["data"], json!({"cluster": "test", "subject": "default", "message": message}));
    // It is refused again and again, and others do not wait for it.
    let report = json!({"program": "agent", "serial": 4, "state": "failed"});
    let answer = web1.post(server.url("/api/v1/nodes/web1/report")).json(&report).send().await.unwrap();
    assert!(answer.status().is_success(), "{answer:?}");
    while !receiver.next().await.body.contains("agent of web1 could not apply target 4") {}
}

/// What a receiver computes. Signatures have capitals, and the recorded header has none.
fn signature(request: &Received) -> String {
    let (id, timestamp) = (request.header("webhook-id"), request.header("webhook-timestamp"));
    let mut mac = Hmac::<sha2::Sha256>::new_from_slice(b"hush hush").unwrap();
    mac.update(format!("{id}.{timestamp}.{}", request.body).as_bytes());
    format!("v1,{}", STANDARD.encode(mac.finalize().into_bytes())).to_lowercase()
}
