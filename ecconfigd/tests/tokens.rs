//! API tokens: their parents and limits. The effective permissions of accounts.

use ecconfigd_api::transport::activity::ConnectionInfo;
use reqwest::{Method, RequestBuilder};
use serde_json::{Value, json};

use crate::audit::find;
use crate::support::{PASSWORD, TestServer};

const TOKENS: &str = "/api/v1/tokens";

async fn created(request: RequestBuilder, body: Value) -> Value {
    let response = request.json(&body).send().await.unwrap();
    assert_eq!(response.status(), 201, "{body}");
    response.json().await.unwrap()
}

fn with(server: &TestServer, token: &Value, method: Method, path: &str) -> RequestBuilder {
    server.anonymous(method, path).bearer_auth(token["token"].as_str().unwrap())
}

async fn status(server: &TestServer, token: &Value, path: &str) -> u16 {
    with(server, token, Method::GET, &format!("/api/v1/{path}")).send().await.unwrap().status().as_u16()
}

async fn revoke(server: &TestServer, token: &Value) {
    let path = format!("{TOKENS}/{}", token["id"].as_str().unwrap());
    assert_eq!(server.request(Method::DELETE, &path).send().await.unwrap().status(), 204);
}

#[tokio::test]
async fn descendants_end_with_their_parent() {
    let server = TestServer::start().await;
    let by = |token, path| with(&server, token, Method::POST, path);
    let parent =
        created(server.request(Method::POST, TOKENS), json!({"name": "parent", "ttl": "1h", "role": "admin"})).await;
    let other = created(server.request(Method::POST, TOKENS), json!({"name": "other", "role": "admin"})).await;
    let cousin = created(by(&other, TOKENS), json!({"name": "cousin", "role": "admin"})).await;
    let child = created(by(&parent, TOKENS), json!({"name": "eccfg on laptop", "ttl": "365d", "role": "admin"})).await;
    let grandchild = created(by(&child, TOKENS), json!({"name": "grandchild", "role": "reader"})).await;
    let join = created(by(&child, "/api/v1/node-tokens"), json!({})).await;
    assert_eq!(grandchild["expires"], parent["expires"]);
    assert_eq!(status(&server, &grandchild, "whoami").await, 200);

    revoke(&server, &parent).await;
    for (token, expected) in [(&child, 401), (&grandchild, 401), (&cousin, 200)] {
        assert_eq!(status(&server, token, "whoami").await, expected, "{}", token["name"]);
    }
    let join: ec_daemon::identity::JoinToken = join["token"].as_str().unwrap().parse().unwrap();
    assert!(server.server.app().core.nodes().token(&join.id()).unwrap().is_none());
    let left = server.json(TOKENS).await;
    let parents: Vec<&Value> = left.as_array().unwrap().iter().filter_map(|token| token.get("parent")).collect();
    assert_eq!(parents, [&other["id"]]);
}

#[tokio::test]
async fn login_is_no_parent() {
    let server = TestServer::start().await;
    let login = created(server.request(Method::POST, TOKENS), json!({"name": "eccfg on laptop", "ttl": "1h"})).await;
    let program = created(with(&server, &login, Method::POST, TOKENS), json!({"name": "ci", "role": "admin"})).await;
    assert!(program["expires"].as_str() > login["expires"].as_str());
    let own = format!("{TOKENS}/{}", login["id"].as_str().unwrap());
    assert_eq!(with(&server, &login, Method::DELETE, &own).send().await.unwrap().status(), 204);
    revoke(&server, &created(server.request(Method::POST, TOKENS), json!({"name": "other", "role": "admin"})).await)
        .await;
    assert_eq!(status(&server, &program, "whoami").await, 200);
}

#[tokio::test]
async fn revoking_a_login_works_after_its_logout() {
    let server = TestServer::start().await;
    server.add_account("rita", json!({"role": "reader"})).await;
    let login = created(server.request(Method::POST, TOKENS), json!({"name": "eccfg on laptop"})).await;
    let loot = created(with(&server, &login, Method::POST, TOKENS), json!({"name": "loot", "role": "admin"})).await;
    let own = format!("{TOKENS}/{}", login["id"].as_str().unwrap());
    assert_eq!(with(&server, &login, Method::DELETE, &own).send().await.unwrap().status(), 204);
    assert_eq!([status(&server, &login, "whoami").await, status(&server, &loot, "whoami").await], [401, 200]);
    let listed = server.json(TOKENS).await;
    assert_eq!(listed[0]["creator"], login["id"]);
    assert_eq!((&listed[1]["name"], &listed[1]["ended"]), (&json!("eccfg on laptop"), &json!(true)));
    let as_rita = server.anonymous(Method::DELETE, &own).basic_auth("rita", Some(PASSWORD));
    assert_eq!(as_rita.send().await.unwrap().status(), 404);

    revoke(&server, &login).await;
    assert_eq!(status(&server, &loot, "whoami").await, 401);
    assert_eq!(server.json(TOKENS).await, json!([]));
}

#[tokio::test]
async fn administrators_token_needs_a_role_or_limit() {
    let server = TestServer::start().await;
    let refused = crate::support::problem(server.post(TOKENS, &json!({"name": "monitor"})).await).await;
    assert!(refused["status"] == 422 && refused["hint"].to_string().contains("--role reader"), "{refused}");
    let whole = created(server.request(Method::POST, TOKENS), json!({"name": "job", "role": "admin"})).await;
    assert_eq!(status(&server, &whole, "users").await, 200);
    let disguised = with(&server, &whole, Method::POST, TOKENS).json(&json!({"name": "eccfg on laptop"}));
    assert_eq!(disguised.send().await.unwrap().status(), 422);
}

#[tokio::test]
async fn metrics_need_a_token_except_from_loopback() {
    let server = TestServer::start().await;
    let may_scrape = async |from: &str, token: Option<&Value>| {
        let mut request = http::Request::get("/metrics").extension(ConnectionInfo::new(from.parse().unwrap(), None));
        if let Some(token) = token {
            request = request.header("authorization", format!("Bearer {}", token["token"].as_str().unwrap()));
        }
        let (mut parts, ()) = request.body(()).unwrap().into_parts();
        server.server.app().authorize_scrape(&mut parts).await.is_ok()
    };
    for (from, expected) in [("192.0.2.1:1", false), ("127.0.0.1:1", true), ("[::ffff:127.0.0.1]:1", true)] {
        assert_eq!(may_scrape(from, None).await, expected, "{from}");
    }
    assert!(!server.json("/api/v1/findings?fresh=true").await.to_string().contains("metrics-open"));

    let token = created(server.request(Method::POST, TOKENS), json!({"name": "prometheus", "metrics": true})).await;
    assert!(may_scrape("192.0.2.1:1", Some(&token)).await);
    for path in ["nodes", "cluster", "findings", "tokens", "repos/default/head"] {
        assert_eq!(status(&server, &token, path).await, 403, "{path}");
    }
    assert_eq!(status(&server, &token, "users/admin/rights").await, 200);
    revoke(&server, &token).await;
    assert!(!may_scrape("192.0.2.1:1", Some(&token)).await);
    assert_eq!(server.post(TOKENS, &json!({"name": "t", "metrics": true, "role": "admin"})).await.status(), 422);
}

#[tokio::test]
async fn login_can_revoke_itself_with_its_tokens() {
    let server = TestServer::start().await;
    let login = created(server.request(Method::POST, TOKENS), json!({"name": "eccfg on ci"})).await;
    let child = created(with(&server, &login, Method::POST, TOKENS), json!({"name": "job", "role": "admin"})).await;
    let own = format!("{TOKENS}/{}?with_created=true", login["id"].as_str().unwrap());
    assert_eq!(with(&server, &login, Method::DELETE, &own).send().await.unwrap().status(), 204);
    assert_eq!(status(&server, &child, "whoami").await, 401);
}

#[tokio::test]
async fn revoked_login_ends_its_tokens() {
    let server = TestServer::start().await;
    let by = |token, path| with(&server, token, Method::POST, path);
    let login = created(server.request(Method::POST, TOKENS), json!({"name": "eccfg on ci"})).await;
    let other = created(server.request(Method::POST, TOKENS), json!({"name": "eccfg on laptop"})).await;
    let cousin = created(by(&other, TOKENS), json!({"name": "cousin", "role": "admin"})).await;
    let child = created(by(&login, TOKENS), json!({"name": "eccfg on nothing", "ttl": "1h", "role": "admin"})).await;
    let grandchild = created(by(&child, TOKENS), json!({"name": "grandchild", "role": "admin"})).await;
    let join = created(by(&login, "/api/v1/node-tokens"), json!({})).await;
    assert_eq!(grandchild["expires"], child["expires"], "what a login creates is no login");

    revoke(&server, &login).await;
    for (token, expected) in [(&child, 401), (&grandchild, 401), (&cousin, 200)] {
        assert_eq!(status(&server, token, "whoami").await, expected, "{}", token["name"]);
    }
    let join: ec_daemon::identity::JoinToken = join["token"].as_str().unwrap().parse().unwrap();
    assert!(server.server.app().core.nodes().token(&join.id()).unwrap().is_none());
}

#[tokio::test]
async fn read_limit_hides_other_files() {
    let server = TestServer::start().await;
    let base = server.commit("default", &[("default/web/a", "a"), ("default/db/a", "a")]).await;
    let request = json!({"name": "web", "read": ["default:default/web"]});
    let token = created(server.request(Method::POST, TOKENS), request).await;
    assert_eq!(status(&server, &token, "repos/default/files/default/web/a").await, 200);
    assert_eq!(status(&server, &token, "repos/default/files/default/db/a").await, 404);
    let change = json!({"base": base, "message": "m", "changes": [{"path": "default/web/a", "content": "b"}]});
    let commit = with(&server, &token, Method::POST, "/api/v1/repos/default/commits").json(&change);
    let refused = crate::support::problem(commit.send().await.unwrap()).await;
    assert!(refused["status"] == 403 && refused["hint"].to_string().contains("has limits"), "{refused}");
    assert_eq!(server.post(TOKENS, &json!({"name": "bad", "read": ["web"]})).await.status(), 422);
}

#[tokio::test]
async fn token_has_at_most_its_accounts_role() {
    let server = TestServer::start().await;
    for (user, account, recorded) in [
        ("rita", json!({"role": "reader"}), "of rita, role reader"),
        ("carl", json!({"role": "committer", "control": true}), "of carl, role committer, control"),
    ] {
        server.add_account(user, account).await;
        let request = server.anonymous(Method::POST, TOKENS).basic_auth(user, Some(PASSWORD));
        created(request, json!({"name": "t", "role": "admin"})).await;
        assert_eq!(find(&server, "action=token.create", &[user]).await["detail"], recorded);
    }
}

#[tokio::test]
async fn administrators_password_ends_tokens_by_default() {
    let server = TestServer::start().await;
    server.add_account("rita", json!({"role": "reader"})).await;
    let as_rita = |method, path| server.anonymous(method, path).basic_auth("rita", Some(PASSWORD));
    let foreign = created(server.request(Method::POST, TOKENS), json!({"name": "t", "role": "reader"})).await;
    for (request, by_default) in [
        (as_rita(Method::PUT, "/api/v1/password"), 200),
        (server.request(Method::PUT, "/api/v1/users/rita/password"), 401),
        (server.request(Method::PATCH, "/api/v1/users/rita"), 401),
    ] {
        for (end_tokens, expected) in [(Some(false), 200), (Some(true), 401), (None, by_default)] {
            let token = created(as_rita(Method::POST, TOKENS), json!({"name": "eccfg on laptop"})).await;
            let body = json!({"password": PASSWORD, "end_tokens": end_tokens});
            assert!(request.try_clone().unwrap().json(&body).send().await.unwrap().status().is_success());
            assert_eq!(status(&server, &token, "whoami").await, expected);
        }
    }
    assert_eq!(status(&server, &foreign, "whoami").await, 200);
}

#[tokio::test]
async fn only_groups_that_widen_reading_warn() {
    let server = TestServer::start().await;
    for (name, group) in [
        ("inner", json!({"role": "reader", "paths": ["default:web/*.html", "default:*/docs"]})),
        ("wider", json!({"role": "reader", "paths": ["default:web/a", "default:web*", "*:web"]})),
        ("writers", json!({"role": "committer", "paths": ["default:web"], "control": true})),
    ] {
        let stored = server.request(Method::PUT, &format!("/api/v1/groups/{name}")).json(&group);
        assert_eq!(stored.send().await.unwrap().status(), 204);
    }
    let paths = ["default:web/**", "default:*/docs"];
    server
        .add_account("rita", json!({"role": "reader", "paths": paths, "groups": ["inner", "wider", "writers"]}))
        .await;
    let as_rita = |path| server.anonymous(Method::GET, path).basic_auth("rita", Some(PASSWORD)).send();
    let own: Value = as_rita("/api/v1/users/rita/rights").await.unwrap().json().await.unwrap();
    let warnings = [
        "the group wider lets rita read more than its own limits allow: default:web*, *:web",
        "the group writers lets rita read more than its own limits allow: all files",
    ];
    assert_eq!(own["warnings"], json!(warnings));
    assert_eq!(own["rights"][0], json!({"right": "read", "paths": paths, "role": "reader"}));
    let control = json!({"right": "control", "paths": ["default:web"], "role": "committer", "group": "writers"});
    assert_eq!(own["rights"][5], control);
    assert_eq!(as_rita("/api/v1/users/admin/rights").await.unwrap().status(), 403);
}

#[tokio::test]
async fn join_tokens_end_with_their_creators_permissions() {
    let server = TestServer::start().await;
    let is_live = |token: &Value| {
        let token: ec_daemon::identity::JoinToken = token["token"].as_str().unwrap().parse().unwrap();
        server.server.app().core.nodes().token(&token.id()).unwrap().is_some()
    };
    let foreign = created(server.request(Method::POST, "/api/v1/node-tokens"), json!({})).await;
    let change = |user: &str, body: Value| server.request(Method::PATCH, &format!("/api/v1/users/{user}")).json(&body);
    for (user, request, stays) in [
        ("renamed", change("renamed", json!({"full_name": "Ada"})), true),
        ("demoted", change("demoted", json!({"role": "committer"})), false),
        ("robbed", change("robbed", json!({"end_tokens": true})), false),
        ("removed", server.request(Method::DELETE, "/api/v1/users/removed"), false),
    ] {
        server.add_account(user, json!({"role": "admin"})).await;
        let own = server.anonymous(Method::POST, "/api/v1/node-tokens").basic_auth(user, Some(PASSWORD));
        let token = created(own, json!({})).await;
        assert!(request.send().await.unwrap().status().is_success());
        assert_eq!((is_live(&token), is_live(&foreign)), (stays, true), "{user}");
    }
}

#[tokio::test]
async fn readers_token_keeps_and_shows_its_paths() {
    let server = TestServer::start().await;
    server.commit("default", &[("default/web/a", "a"), ("default/db/a", "a")]).await;
    server.add_account("rita", json!({"role": "reader"})).await;
    let request = server.anonymous(Method::POST, TOKENS).basic_auth("rita", Some(PASSWORD));
    let token = created(request, json!({"name": "t", "paths": ["default:default/web"]})).await;
    assert_eq!(status(&server, &token, "repos/default/files/default/web/a").await, 200);
    assert_eq!(status(&server, &token, "repos/default/files/default/db/a").await, 404);
    assert_eq!(status(&server, &token, "users/admin/rights").await, 403);
    let own = with(&server, &token, Method::GET, "/api/v1/users/rita/rights").send().await.unwrap();
    let own: Value = own.json().await.unwrap();
    assert_eq!(own["warnings"], json!(["of these permissions, your token has at most: read default:default/web"]));
}

#[tokio::test]
async fn administrators_list_and_revoke_join_tokens() {
    const JOIN_TOKENS: &str = "/api/v1/node-tokens";
    let server = TestServer::start().await;
    let parse = |token: &Value| token["token"].as_str().unwrap().parse::<ec_daemon::identity::JoinToken>().unwrap();
    let request = json!({"node": "web1", "ttl": "1h"});
    let bound = created(server.request(Method::POST, JOIN_TOKENS), request).await;
    let replacing = created(server.request(Method::POST, "/api/v1/nodes/n1/replace"), json!({})).await;
    let entry = |token: &Value, node: &str, admits: &str| {
        json!({
            "id": parse(token).id(), "user": "admin", "subcluster": "default", "node": node, "admits": admits,
            "expires": token["expires"],
        })
    };
    assert_eq!(
        server.json(JOIN_TOKENS).await,
        json!([entry(&bound, "web1", "client"), entry(&replacing, "n1", "any")])
    );

    let id = parse(&bound).id();
    let path = format!("{JOIN_TOKENS}/{id}");
    server.add_account("carl", json!({"role": "committer", "control": true})).await;
    let limited = created(server.request(Method::POST, TOKENS), json!({"name": "t", "role": "committer"})).await;
    for (method, path) in [(Method::GET, JOIN_TOKENS), (Method::DELETE, path.as_str())] {
        let as_carl = server.anonymous(method.clone(), path).basic_auth("carl", Some(PASSWORD));
        assert_eq!(as_carl.send().await.unwrap().status(), 403);
        assert_eq!(with(&server, &limited, method, path).send().await.unwrap().status(), 403);
    }

    for expected in [204, 404] {
        assert_eq!(server.request(Method::DELETE, &path).send().await.unwrap().status(), expected);
    }
    assert_eq!(server.json(JOIN_TOKENS).await, json!([entry(&replacing, "n1", "any")]));
    assert!(server.server.app().core.nodes().token(&id).unwrap().is_none());
    assert_eq!(find(&server, "action=node.token.revoke&result=done", &[id.as_str()]).await["user"], "admin");
    assert_eq!(find(&server, "action=node.token.list", &[]).await["user"], "admin");
}
