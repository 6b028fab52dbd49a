//! Invitations of people: who creates them, and what ends them. The name that a join token's holder may ask for.

use ec_daemon::identity::JoinToken;
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};

use crate::audit::find;
use crate::authority::ROTATION;
use crate::support::{PASSWORD, TestServer, problem};

pub const INVITATION: &str = "/api/v1/users/ann/invitation";
const TOKENS: &str = "/api/v1/tokens";
const CHOSEN: &str = "ann-has-chosen-this";

/// A server with the committer `ann` and a second administrator, `bob`.
async fn start() -> TestServer {
    let server = TestServer::start().await;
    server.add_account("ann", json!({"role": "committer"})).await;
    server.add_account("bob", json!({"role": "admin"})).await;
    server
}

async fn status(request: RequestBuilder) -> u16 {
    request.send().await.unwrap().status().as_u16()
}

pub async fn created(request: RequestBuilder) -> Value {
    let response = request.send().await.unwrap();
    assert_eq!(response.status(), 201, "{:?}", response.text().await);
    response.json().await.unwrap()
}

fn as_user(server: &TestServer, user: &str, method: Method, path: &str) -> RequestBuilder {
    server.anonymous(method, path).basic_auth(user, Some(PASSWORD))
}

fn with_token(server: &TestServer, token: &Value, method: Method, path: &str) -> RequestBuilder {
    server.anonymous(method, path).bearer_auth(token["token"].as_str().unwrap())
}

fn path_of(token: &Value) -> String {
    format!("{TOKENS}/{}", token["id"].as_str().unwrap())
}

async fn accept_with(server: &TestServer, secret: &str, password: &str) -> u16 {
    let body = json!({"secret": secret, "password": password});
    status(server.anonymous(Method::POST, "/api/v1/invitations/accept").json(&body)).await
}

pub async fn accept(server: &TestServer, invitation: &Value) -> u16 {
    accept_with(server, invitation["secret"].as_str().unwrap(), CHOSEN).await
}

async fn logs_in(server: &TestServer, password: &str) -> bool {
    status(server.anonymous(Method::GET, "/api/v1/whoami").basic_auth("ann", Some(password))).await == 200
}

#[tokio::test]
async fn invitation_sets_the_password_once() {
    let server = start().await;
    let invitation = created(as_user(&server, "bob", Method::POST, INVITATION)).await;
    let secret = invitation["secret"].as_str().unwrap();
    assert!(logs_in(&server, PASSWORD).await);
    assert_eq!(accept_with(&server, secret, "short").await, 422);

    let (one, other) = tokio::join!(accept(&server, &invitation), accept(&server, &invitation));
    assert_eq!((one.min(other), one.max(other)), (204, 403));
    assert_eq!(accept_with(&server, secret, "a-thief-has-chosen-this").await, 403);
    assert!(logs_in(&server, CHOSEN).await && !logs_in(&server, PASSWORD).await);

    let id = invitation["id"].as_str().unwrap();
    assert_eq!(find(&server, "action=user.invite", &[id]).await["user"], "bob");
    assert_eq!(find(&server, "action=password.set&result=done", &[id]).await["user"], "ann");
    find(&server, "result=denied", &["/api/v1/invitations/accept"]).await;
    assert!(!server.json("/api/v1/audit").await.to_string().contains(&secret[id.len()..]));
    let made = json!([{"kind": "password", "name": "ann", "by": "bob"}]);
    assert_eq!(server.json("/api/v1/users/bob/made").await, made);
}

#[tokio::test]
async fn only_unlimited_administrators_invite() {
    let server = start().await;
    server.add_account("carl", json!({"role": "committer", "control": true})).await;
    assert_eq!(status(server.request(Method::PUT, "/api/v1/users/carl/audit")).await, 204);
    let limited = created(server.request(Method::POST, TOKENS).json(&json!({"name": "t", "role": "committer"}))).await;
    let unlimited = created(server.request(Method::POST, TOKENS).json(&json!({"name": "t", "role": "admin"}))).await;
    let node = server.client_of(server.enroll("web1").await);
    for (who, request, expected) in [
        ("a stranger", server.anonymous(Method::POST, INVITATION), 401),
        ("the account itself", as_user(&server, "ann", Method::POST, INVITATION), 403),
        ("an auditor with control", as_user(&server, "carl", Method::POST, INVITATION), 403),
        ("a limited token", with_token(&server, &limited, Method::POST, INVITATION), 403),
        ("a node", node.post(server.url(INVITATION)), 403),
        ("an unlimited token", with_token(&server, &unlimited, Method::POST, INVITATION), 201),
    ] {
        assert_eq!(status(request).await, expected, "{who}");
    }
}

#[tokio::test]
async fn only_accounts_with_passwords_are_invited() {
    let server = start().await;
    let only = json!({"only": ["admin", "bob"]});
    assert_eq!(status(server.request(Method::PUT, "/api/v1/password-accounts").json(&only)).await, 204);
    for (name, expected, hint) in [
        ("nobody", 404, "eccfg user add nobody"),
        ("ann@sso", 422, "eccfg user invite --provider"),
        ("ann", 422, "eccfg provider passwords --only admin bob ann"),
    ] {
        let refused = problem(server.post(&format!("/api/v1/users/{name}/invitation"), &json!(null)).await).await;
        assert!(refused["status"] == expected && refused["hint"].to_string().contains(hint), "{refused}");
    }
    created(server.request(Method::POST, "/api/v1/users/bob/invitation")).await;
}

#[tokio::test]
async fn changes_of_either_account_end_invitations() {
    let change = |user: &str, body| (Method::PATCH, format!("/api/v1/users/{user}"), body);
    let request = |method, path: &str, body| (method, path.to_owned(), body);
    for ((method, path, body), expected) in [
        (change("ann", json!({"full_name": "Ann", "role": "reader"})), 204),
        (change("bob", json!({"full_name": "Bob"})), 204),
        (change("ann", json!({"password": PASSWORD})), 403),
        (change("ann", json!({"end_tokens": true})), 403),
        (change("bob", json!({"role": "committer"})), 403),
        (change("bob", json!({"end_tokens": true})), 403),
        (request(Method::DELETE, "/api/v1/users/bob", json!(null)), 403),
        (request(Method::PUT, "/api/v1/password-accounts", json!({"only": ["admin", "bob"]})), 403),
        (request(Method::POST, INVITATION, json!(null)), 403),
        (request(Method::POST, ROTATION, json!(null)), 403),
    ] {
        let server = start().await;
        let invitation = created(as_user(&server, "bob", Method::POST, INVITATION)).await;
        assert!(status(server.request(method, &path).json(&body)).await < 300, "{path} {body}");
        assert_eq!(accept(&server, &invitation).await, expected, "{path} {body}");
    }
}

#[tokio::test]
async fn new_account_inherits_no_invitation() {
    let server = start().await;
    let invitation = created(server.request(Method::POST, INVITATION)).await;
    assert_eq!(status(server.request(Method::DELETE, "/api/v1/users/ann")).await, 204);
    server.add_account("ann", json!({"role": "admin"})).await;
    assert_eq!(accept(&server, &invitation).await, 403);
}

#[tokio::test]
async fn invitation_ends_with_its_token() {
    let server = start().await;
    // A token of `eccfg login` is no parent of other tokens, and revokes itself at a logout.
    for name in ["job", "eccfg on laptop"] {
        let token =
            created(server.request(Method::POST, TOKENS).json(&json!({"name": name, "ttl": "1h", "role": "admin"})))
                .await;
        let invitation = created(with_token(&server, &token, Method::POST, INVITATION)).await;
        assert_eq!(invitation["expires"], token["expires"], "{name}");
        assert_eq!(status(with_token(&server, &token, Method::DELETE, &path_of(&token))).await, 204);
        assert_eq!(accept(&server, &invitation).await, 403, "{name}");
    }
}

#[tokio::test]
async fn revoking_tokens_ends_invitations_with_parents() {
    let server = start().await;
    let token = created(server.request(Method::POST, TOKENS).json(&json!({"name": "job", "role": "admin"}))).await;
    let invitation = created(with_token(&server, &token, Method::POST, INVITATION)).await;
    assert_eq!(status(server.request(Method::DELETE, &path_of(&invitation))).await, 204);
    assert_eq!(accept(&server, &invitation).await, 403);

    let invitation = created(with_token(&server, &token, Method::POST, INVITATION)).await;
    assert_eq!(
        status(server.request(Method::PATCH, "/api/v1/users/ann").json(&json!({"end_tokens": true}))).await,
        200
    );
    assert_eq!(accept(&server, &invitation).await, 403);
}

#[tokio::test]
async fn invitation_expires_within_a_day() {
    let server = start().await;
    let accounts = || server.server.app().core.accounts();
    let stored = |invitation: &Value| accounts().token(invitation["id"].as_str().unwrap()).unwrap();
    let record = stored(&created(server.request(Method::POST, INVITATION)).await).unwrap();
    assert_eq!((record.expires_time_ms - record.created_time_ms + 500) / 1000, 24 * 3600);

    let token =
        created(server.request(Method::POST, TOKENS).json(&json!({"name": "job", "ttl": "3s", "role": "admin"}))).await;
    let invitation = created(with_token(&server, &token, Method::POST, INVITATION)).await;
    crate::authority::until("the invitation has expired", async || stored(&invitation).is_none()).await;
    assert_eq!(accept(&server, &invitation).await, 403);
}

#[tokio::test]
async fn invitations_and_tokens_are_not_interchangeable() {
    let server = start().await;
    let invitation = created(server.request(Method::POST, INVITATION)).await;
    let secret = invitation["secret"].as_str().unwrap();
    assert_eq!(status(server.anonymous(Method::GET, "/api/v1/whoami").bearer_auth(format!("ect_{secret}"))).await, 401);
    let token = created(as_user(&server, "ann", Method::POST, TOKENS).json(&json!({"name": "t"}))).await;
    assert_eq!(accept_with(&server, &token["token"].as_str().unwrap()["ect_".len()..], CHOSEN).await, 403);
    assert_eq!(accept(&server, &invitation).await, 204);
}

#[tokio::test]
async fn guessing_an_invitation_is_throttled() {
    let server = start().await;
    let invitation = created(server.request(Method::POST, INVITATION)).await;
    let guess = format!("{}_{}", invitation["id"].as_str().unwrap(), "A".repeat(43));
    let runs = server.server.app().accounts.password_runs();
    let mut answers = Vec::new();
    for _ in 0..20 {
        answers.push(accept_with(&server, &guess, CHOSEN).await);
    }
    assert!(answers[0] == 403 && answers.contains(&429) && !answers.contains(&204), "{answers:?}");
    assert_eq!(server.server.app().accounts.password_runs(), runs, "a guess costs no hash");
    assert_eq!(accept(&server, &invitation).await, 204);
}

#[tokio::test]
async fn only_the_holder_learns_a_tokens_name() {
    let server = TestServer::start().await;
    let new_token = async |terms: Value| -> JoinToken {
        let answer = created(server.request(Method::POST, "/api/v1/node-tokens").json(&terms)).await;
        answer["token"].as_str().unwrap().parse().unwrap()
    };
    let ask = async |token: &str| -> Value {
        let request = server.anonymous(Method::POST, "/api/v1/join-name").json(&json!({"token": token}));
        request.send().await.unwrap().json().await.unwrap()
    };
    let bound = new_token(json!({"node": "web4", "client": true})).await;
    assert_eq!(ask(&bound.expose()).await, json!({"node": "web4"}));
    assert_eq!(ask(&new_token(json!({})).await.expose()).await, json!({}));
    assert_eq!(ask(&with_other_secret(&bound)).await["status"], 403);

    let enroll = async |node| ec_daemon::enroll::enroll(vec![server.url("").parse().unwrap()], &bound, node).await;
    let refused = enroll("web5").await.map(drop).unwrap_err();
    assert!(ec_wire::error::Chain(&refused).to_string().contains("it admits only web4"), "{refused:?}");
    enroll("web4").await.unwrap();
    assert_eq!(ask(&bound.expose()).await["status"], 403);
}

/// A well-formed token with the same id, which `eccfg node token list` shows.
fn with_other_secret(token: &JoinToken) -> String {
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use sha2::{Digest as _, Sha256};
    let mut bytes = URL_SAFE_NO_PAD.decode(&token.expose()["ecjoin_".len()..]).unwrap();
    bytes.truncate(61);
    bytes[9] ^= 1;
    let digest = Sha256::digest(&bytes);
    bytes.extend_from_slice(&digest[..4]);
    let text = format!("ecjoin_{}", URL_SAFE_NO_PAD.encode(bytes));
    assert_eq!(text.parse::<JoinToken>().unwrap().id(), token.id());
    text
}
