//! The console as a browser without scripts uses it: pages, forms, and what they refuse.

mod operations;

mod files;

use ecconfigd_replica::actor::Actor;
use reqwest::redirect::Policy;
use reqwest::{Client, Method, Response, StatusCode};
use serde_json::{Value, json};

use crate::support::{DEADLINE, TestServer};

/// Text that would run if any page forgot to escape it.
const SCRIPT: &str = "<script>alert(1)</script>";

/// Keeps a cookie and follows no redirect.
struct Browser<'a> {
    server: &'a TestServer,
    client: Client,
    cookie: Option<String>,
}

/// A page as the browser got it.
struct Page {
    status: StatusCode,
    location: Option<String>,
    text: String,
}

impl<'a> Browser<'a> {
    fn new(server: &'a TestServer) -> Self {
        let tls = ec_daemon::identity::tls::client_config(&server.ca_pem, None).unwrap();
        let client = Client::builder().tls_backend_preconfigured(tls).redirect(Policy::none()).no_proxy();
        Self { server, client: client.timeout(DEADLINE).build().unwrap(), cookie: None }
    }

    async fn logged_in(server: &'a TestServer) -> Self {
        let mut browser = Self::new(server);
        let page = browser.post("/login", &[("username", "admin"), ("password", &server.password)]).await;
        assert_eq!((page.status.as_u16(), page.location.as_deref()), (303, Some("/")), "{}", page.text);
        browser
    }

    async fn send(&mut self, method: Method, path: &str, body: Option<String>) -> Response {
        let mut request = self.client.request(method, self.server.url(path)).header("accept", "text/html,*/*;q=0.8");
        if let Some(cookie) = &self.cookie {
            request = request.header("cookie", cookie);
        }
        if let Some(body) = body {
            request = request.header("content-type", "application/x-www-form-urlencoded").body(body);
        }
        let response = request.send().await.unwrap();
        if let Some(cookie) = response.headers().get("set-cookie") {
            let pair = cookie.to_str().unwrap().split(';').next().unwrap().to_owned();
            self.cookie = Some(pair).filter(|pair| !pair.ends_with('='));
        }
        response
    }

    async fn get(&mut self, path: &str) -> Page {
        page(self.send(Method::GET, path, None).await).await
    }

    async fn post(&mut self, path: &str, fields: &[(&str, &str)]) -> Page {
        let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        page(self.send(Method::POST, path, Some(body)).await).await
    }

    /// Sends a form with the token of the page that has it.
    async fn submit(&mut self, from: &str, path: &str, fields: &[(&str, &str)]) -> Page {
        let token = self.get(from).await.value("csrf");
        self.post(path, &[&[("csrf", token.as_str())], fields].concat()).await
    }
}

async fn page(response: Response) -> Page {
    let location = response.headers().get("location").map(|value| value.to_str().unwrap().to_owned());
    Page { status: response.status(), location, text: response.text().await.unwrap() }
}

impl Page {
    /// The value of the first field of a name.
    fn value(&self, name: &str) -> String {
        let field = format!("name=\"{name}\" value=\"");
        let (_, rest) = self.text.split_once(&field).unwrap_or_else(|| panic!("no {name} in {}", self.text));
        rest.split('"').next().unwrap().to_owned()
    }

    #[track_caller]
    fn has(&self, status: u16, words: &[&str]) {
        assert_eq!(self.status.as_u16(), status, "{}", self.text);
        for word in words {
            assert!(self.text.contains(word), "no {word:?} in {}", self.text);
        }
    }
}

#[tokio::test]
async fn login_leads_to_overview_until_logout() {
    let server = TestServer::start().await;
    let mut browser = Browser::new(&server);
    browser.get("/").await.has(200, &["name=\"username\"", "name=\"password\""]);
    let wanted = browser.get("/nodes?find=n1").await;
    assert_eq!(wanted.location.as_deref(), Some("/login?next=%2Fnodes%3Ffind%3Dn1"));

    let wrong = browser.post("/login", &[("username", SCRIPT), ("password", "x")]).await;
    wrong.has(401, &["wrong user, password or token", "&lt;script&gt;"]);
    assert!(browser.cookie.is_none() && !wrong.text.contains(SCRIPT));

    let fields = [("username", "admin"), ("password", server.password.as_str()), ("next", "/nodes?find=n1")];
    let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
    let response = browser.send(Method::POST, "/login", Some(body)).await;
    assert_eq!(response.headers()["location"], "/nodes?find=n1");
    let cookie = response.headers()["set-cookie"].to_str().unwrap();
    for part in ["__Host-eccluster-", "; Path=/", "; Secure", "; HttpOnly", "; SameSite=Lax"] {
        assert!(cookie.contains(part), "{cookie}");
    }

    let overview = browser.send(Method::GET, "/", None).await;
    let policy = overview.headers()["content-security-policy"].to_str().unwrap().to_owned();
    assert!(policy.starts_with("default-src 'none'; script-src 'self'; style-src 'self';"), "{policy}");
    assert!(!policy.contains("unsafe"), "{policy}");
    page(overview).await.has(200, &["href=\"/nodes\"", "Last commits", "Log out"]);

    let session = browser.cookie.clone();
    browser.submit("/", "/logout", &[]).await.has(303, &[]);
    assert!(browser.cookie.is_none());
    browser.cookie = session;
    assert_eq!(browser.get("/nodes").await.location.as_deref(), Some("/login?next=%2Fnodes"), "the session has ended");
}

#[tokio::test]
async fn foreign_and_outdated_requests_change_nothing() {
    let server = TestServer::start().await;
    let mut browser = Browser::logged_in(&server).await;
    let head = server.head("default").await;
    for path in ["/logout", "/nodes/n1/retry", "/configuration/default/edit", "/configuration/default/rollback"] {
        let fields = [("base", "1"), ("to", "a"), ("text", "x"), ("step", "commit")];
        browser.post(path, &fields).await.has(403, &["does not come from a page of this session"]);
        browser.post(path, &[&[("csrf", "0123")], &fields[..]].concat()).await.has(403, &[]);
    }
    // The cookie alone reads from the API, and needs the token to write.
    let token = browser.get("/").await.value("csrf");
    let cookie = browser.cookie.clone().unwrap();
    let commit = json!({ "base": head, "message": "m", "changes": [{ "path": "default/x", "content": "x" }] });
    let request = |token: &str| {
        let request = browser.client.post(server.url("/api/v1/repos/default/commits")).json(&commit);
        request.header("cookie", &cookie).header("x-csrf-token", token).send()
    };
    assert_eq!(request("").await.unwrap().status(), 403);
    assert_eq!(server.head("default").await, head);
    assert_eq!(request(&token).await.unwrap().status(), 201);
    browser.get("/api/v1/whoami").await.has(200, &["\"by\":\"session\""]);

    // Another site cannot log a visitor in to its own account.
    let fields = format!("username=admin&password={}", server.password);
    for (name, value) in [("sec-fetch-site", "cross-site"), ("origin", "https://evil.example")] {
        let request = browser.client.post(server.url("/login")).header(name, value).body(fields.clone());
        assert_eq!(request.send().await.unwrap().status(), 403, "{name}");
    }
    // Nor does the login send on what another site has filled in, except to the editor, which shows it.
    for (path, fields, status) in [
        ("/configuration/default/rollback", "to=1", 403_u16),
        ("/configuration/default/edit", "base=1&to=a&text=x&step=commit", 403),
        ("/configuration/default/edit", "base=1&to=a&text=x&step=check", 401),
    ] {
        let request = browser.client.post(server.url(path)).header("accept", "text/html").body(fields);
        let response = request.header("sec-fetch-site", "cross-site").send().await.unwrap();
        assert_eq!(response.status(), status, "{path} {fields}");
        assert_eq!(response.text().await.unwrap().contains("kept.text"), status == 401, "{path} {fields}");
    }
    let large = "x".repeat((2 << 20) + 1);
    for path in ["/login", "/configuration/default/edit"] {
        // The refusal may reach a client that still writes as a reset.
        if let Ok(response) = browser.client.post(server.url(path)).body(large.clone()).send().await {
            assert_eq!(response.status(), 413, "{path} without a login");
        }
    }
    // A new login ends the session that the browser had before.
    let former = browser.cookie.clone();
    browser.post("/login", &[("username", "admin"), ("password", &server.password)]).await.has(303, &[]);
    let newest = std::mem::replace(&mut browser.cookie, former.clone());
    assert_ne!(newest, former);
    browser.get("/nodes").await.has(303, &[]);
    browser.cookie = newest.clone();
    browser.get("/nodes").await.has(200, &[]);

    let body = json!({ "password": "another password" });
    assert_eq!(server.request(Method::PUT, "/api/v1/password").json(&body).send().await.unwrap().status(), 204);
    browser.get("/nodes").await.has(303, &[]);
}

#[tokio::test]
async fn login_link_works_once() {
    let server = TestServer::start().await;
    let link: Value = server.post("/api/v1/login-links", &json!({})).await.json().await.unwrap();
    let secret = link["secret"].as_str().unwrap();
    let mut browser = Browser::new(&server);
    browser.post("/login/link", &[("secret", "l0123456789a_x")]).await.has(401, &["log in with the password"]);
    browser.post("/login/link", &[("secret", secret)]).await.has(303, &[]);
    browser.get("/nodes").await.has(200, &["n1"]);
    Browser::new(&server).post("/login/link", &[("secret", secret)]).await.has(401, &["used already"]);
    // Neither a link nor a session is an API token.
    let session = browser.cookie.unwrap();
    for secret in [secret, session.split_once('=').unwrap().1] {
        let request = server.anonymous(Method::GET, "/api/v1/whoami").bearer_auth(secret);
        assert_eq!(request.send().await.unwrap().status(), 401);
    }
}

#[tokio::test]
async fn file_is_checked_committed_and_compared() {
    let server = TestServer::start().await;
    let mut browser = Browser::logged_in(&server).await;
    let edit = "/configuration/default/edit";
    let new = browser.get(&format!("{edit}?directory=default")).await;
    new.has(200, &["value=\"default/\"", "New file"]);
    let base = new.value("base");
    let file = |text: &'static str, step: &'static str| {
        [("to", "default/vars.toml"), ("text", text), ("step", step), ("node", "n1")]
    };
    let send = async |browser: &mut Browser<'_>, base: &str, path: &str, fields: [(&str, &str); 4]| {
        browser.submit(edit, edit, &[&[("base", base), ("path", path)], &fields[..]].concat()).await
    };
    let refused = send(&mut browser, &base, "", file("a = 1\r\nb = \r\n", "check")).await;
    refused.has(200, &["This would be refused", "data-line=\"2\"", "a = 1\nb = \n</textarea>"]);
    send(&mut browser, &base, "", file("a = 1\r\nb = \r\n", "commit")).await.has(422, &["This would be refused"]);
    let good = send(&mut browser, &base, "", file("a = 1\r\n", "check")).await;
    good.has(200, &["This can be committed", "<ins>a = 1</ins>", "default/vars.toml:1", "vars.toml on n1"]);
    assert_eq!(server.head("default").await, 1, "a check commits nothing");

    let done = send(&mut browser, &base, "", file("a = 1\r\n", "commit")).await;
    assert_eq!(done.location.as_deref(), Some("/configuration/default/commit/2"), "{}", done.text);
    browser.get("/configuration/default/commit/2").await.has(200, &["Add default/vars.toml", "On the nodes"]);
    let path = "default/vars.toml";
    send(&mut browser, "2", path, file("a = 1\r\nb = 2\r\n", "commit")).await.has(303, &[]);
    browser.get("/configuration/default/file/default/vars.toml").await.has(200, &["id=\"L2\"", "Edit"]);
    browser.get("/configuration/default/history?path=default/vars.toml").await.has(200, &["r2", "r3"]);
    browser.get("/configuration/default/blame/default/vars.toml").await.has(200, &["commit/r2", "commit/r3"]);
    browser.get("/configuration/default/compare?from=2&to=3").await.has(200, &["<ins>b = 2</ins>"]);
    browser.get("/nodes/n1/documents/vars.toml").await.has(200, &["/configuration/default/file/default/vars.toml#L1"]);
    browser.get("/configuration/default?find=vars").await.has(200, &["default/vars.toml"]);
}

#[tokio::test]
async fn rollback_removes_a_later_file() {
    let server = TestServer::start().await;
    let mut browser = Browser::logged_in(&server).await;
    server.commit("global", &[("motd", "new\n")]).await;
    let preview = browser.get("/configuration/global/rollback?to=1").await;
    preview.has(200, &["motd"]);
    let head = preview.value("head");
    browser
        .submit("/", "/configuration/global/rollback", &[("to", "1"), ("head", &head), ("step", "commit")])
        .await
        .has(303, &[]);
    assert_eq!(server.get("/api/v1/repos/global/files/motd").await.status(), 404);
}

#[tokio::test]
async fn text_survives_the_end_of_a_session() {
    let server = TestServer::start().await;
    let mut browser = Browser::logged_in(&server).await;
    let edit = "/configuration/default/edit";
    let token = browser.get(edit).await.value("csrf");
    browser.cookie = None;
    let fields =
        [("csrf", token.as_str()), ("base", "1"), ("to", "default/motd"), ("text", "my <text>"), ("step", "commit")];
    let login = browser.post(edit, &fields).await;
    login.has(401, &["your session has ended", "name=\"kept.text\" value=\"my &lt;text&gt;\""]);
    let next = login.value("next");
    let kept = [("kept.base", "1"), ("kept.to", "default/motd"), ("kept.text", "my <text>"), ("kept.step", "commit")];
    let user = [("username", "admin"), ("password", server.password.as_str()), ("next", next.as_str())];
    let again = browser.post("/login", &[&user[..], &kept].concat()).await;
    again.has(200, &["Continue", "name=\"text\" value=\"my &lt;text&gt;\""]);
    let fields = [("csrf", again.value("csrf")), ("base", "1".into()), ("to", "default/motd".into())];
    let fields: Vec<(&str, &str)> = fields.iter().map(|(name, value)| (*name, value.as_str())).collect();
    browser.post(&next, &[&fields[..], &[("text", "my <text>"), ("step", "commit")]].concat()).await.has(303, &[]);
    assert_eq!(server.get("/api/v1/repos/default/files/default/motd").await.text().await.unwrap(), "my <text>");
}

#[tokio::test]
async fn text_from_everywhere_stays_text() {
    let server = TestServer::start().await;
    let path = format!("default/{SCRIPT}.txt");
    let change = json!({ "path": path, "content": format!("{SCRIPT}\n") });
    let commit = json!({ "base": 1, "message": format!("{SCRIPT}\n\n{SCRIPT}"), "changes": [change] });
    assert_eq!(server.post("/api/v1/repos/default/commits", &commit).await.status(), 201);
    let step = json!({ "service": SCRIPT, "step": SCRIPT, "ok": false, "exit": 1, "output": SCRIPT });
    let edits = json!({ "service": "working copy", "step": "edits", "ok": true, "output": SCRIPT });
    let report = json!({
        "program": "agent", "serial": 99, "state": "failed", "detail": SCRIPT, "version": SCRIPT, "steps": [step, edits],
        "repos": { "default": { "revision": 2, "commit": SCRIPT } },
    });
    assert_eq!(server.post("/api/v1/nodes/n1/report", &report).await.status(), 204);
    let mut browser = Browser::logged_in(&server).await;
    let escaped = ec_daemon::client::escape_path(path.as_bytes());
    for address in [
        "/".to_owned(),
        "/nodes".to_owned(),
        "/nodes/n1".to_owned(),
        "/configuration".to_owned(),
        "/configuration/default/tree/default".to_owned(),
        format!("/configuration/default/file/{escaped}"),
        format!("/configuration/default/edit/{escaped}"),
        format!("/configuration/default/blame/{escaped}"),
        format!("/configuration/default/delete/{escaped}"),
        format!("/configuration/default/rename/{escaped}"),
        "/configuration/default/rollback?revert=2".to_owned(),
        format!("/configuration/default/history?path={escaped}"),
        "/configuration/default/commit/2".to_owned(),
        "/configuration/default/compare?from=1&to=2".to_owned(),
        format!("/configuration/default?find={}", ec_daemon::client::escape(SCRIPT)),
        format!("/nodes?find={}", ec_daemon::client::escape(SCRIPT)),
    ] {
        let page = browser.get(&address).await;
        assert_eq!(page.status, 200, "{address}: {}", page.text);
        assert!(!page.text.contains("<script>alert"), "{address}: {}", page.text);
        assert!(page.text.contains("&lt;script&gt;alert"), "{address}: {}", page.text);
        // The same data for programs, which the browser's headers do not name.
        let response = server.get(&address).await;
        assert_eq!(response.status(), 200, "{address}");
        let request = server.request(Method::GET, &address).header("accept", "application/json");
        request.send().await.unwrap().json::<Value>().await.unwrap_or_else(|error| panic!("{address}: {error}"));
    }
}

#[tokio::test]
async fn accounts_groups_and_tokens_are_managed() {
    let server = TestServer::start().await;
    let mut browser = Browser::logged_in(&server).await;
    let group = [("name", "web"), ("role", "committer"), ("paths", "default:web/**"), ("step", "save")];
    browser.submit("/accounts/groups", "/accounts/groups", &group).await.has(303, &[]);
    let again = [("name", "web"), ("role", "reader"), ("step", "create")];
    browser.submit("/", "/accounts/groups", &again).await.has(409, &["exists already"]);
    assert!(!browser.get("/accounts/users/admin").await.text.contains("Remove admin"));
    let user =
        [("name", "rita"), ("role", "reader"), ("group", "web"), ("full_name", SCRIPT), ("password", "long enough")];
    let create = [&user[..], &[("step", "create")]].concat();
    browser.submit("/accounts/users", "/accounts/users", &create).await.has(422, &["full_name"]);
    let create: Vec<_> = create.into_iter().filter(|(name, _)| *name != "full_name").collect();
    browser.submit("/accounts/users", "/accounts/users", &create).await.has(303, &[]);
    browser.get("/accounts").await.has(200, &["/accounts/users/rita", "default:web/**", "session of the console"]);
    browser.get("/accounts/users/rita").await.has(200, &["value=\"web\" checked"]);
    browser.submit("/accounts", "/accounts/tokens", &[("name", "job")]).await.has(422, &["needs a role"]);
    let token = browser.submit("/accounts", "/accounts/tokens", &[("name", SCRIPT), ("role", "metrics")]).await;
    token.has(200, &["shown only now", "&lt;script&gt;"]);
    browser.get("/accounts/users/admin").await.has(200, &["Programs lose these tokens: &lt;script&gt;"]);

    let mut rita = Browser::new(&server);
    rita.post("/login", &[("username", "rita"), ("password", "long enough")]).await.has(303, &[]);
    rita.get("/audit").await.has(403, &["rita may not read the audit log"]);
    let change = |old| [("password0", old), ("password", "longer than that"), ("password2", "longer than that")];
    rita.submit("/accounts", "/accounts/password", &change("wrong")).await.has(403, &["the old password is wrong"]);
    rita.submit("/accounts", "/accounts/password", &change("long enough")).await.has(303, &[]);
    rita.get("/accounts").await.has(303, &[]);
    rita.post("/login", &[("username", "rita"), ("password", "longer than that")]).await.has(303, &[]);

    let remove = [("name", "rita"), ("step", "remove")];
    browser.submit("/accounts/users/rita", "/accounts/users", &remove).await.has(303, &[]);
    rita.get("/accounts").await.has(303, &[]);
    browser.get("/audit?action=user").await.has(200, &["user.remove", "rita"]);
}

#[tokio::test]
async fn answers_of_nodes_are_shown_as_text() {
    let server = TestServer::start().await;
    let mut browser = Browser::logged_in(&server).await;
    for (page, program) in [("/addresses", "duravip"), ("/logs", "logd")] {
        browser.get(page).await.has(200, &[&format!("No node runs {program}")]);
    }
    browser.get("/counters").await.has(200, &["nothing is counted"]);
    let wrong = browser.submit("/commands", "/commands", &[("command", "duravip shwo"), ("to", "node:n1")]).await;
    wrong.has(422, &["did you mean duravip show?", "value=\"duravip shwo\"", "value=\"node:n1\" selected"]);

    let sent = browser.submit("/commands", "/commands", &[("command", "agent status"), ("to", "")]).await;
    let address = sent.location.clone().unwrap_or_else(|| panic!("{}", sent.text));
    browser.get(&address).await.has(200, &["1 to answer", "No answer yet: n1"]);
    let id = address.rsplit('/').next().unwrap();
    let answer = json!({ "command": id, "instance": "1", "parts": [SCRIPT], "ok": { SCRIPT: SCRIPT } });
    assert_eq!(server.post("/api/v1/nodes/n1/answers", &answer).await.status(), 200);
    let answered = browser.get(&address).await;
    answered.has(200, &["done", "&lt;script&gt;"]);
    assert!(!answered.text.contains(SCRIPT), "{}", answered.text);
    browser.get("/commands").await.has(200, &["agent status", &address]);
}

#[tokio::test]
async fn reader_sees_no_button_that_is_refused() {
    let server = TestServer::start().await;
    let app = server.server.app();
    let mut reader = app.core.accounts().user("admin").unwrap().unwrap();
    (reader.name, reader.role) = ("rita".into(), ecconfigd_replica::entry::Role::Reader);
    app.core.accounts().put_user(&Actor::Server, reader).await.unwrap();
    server.commit("default", &[("default/motd", "hello\n")]).await;
    let mut browser = Browser::new(&server);
    browser.post("/login", &[("username", "rita"), ("password", &server.password)]).await.has(303, &[]);
    for address in
        ["/configuration/default", "/configuration/default/file/default/motd", "/configuration/default/history"]
    {
        let page = browser.get(address).await;
        page.has(200, &[]);
        for word in ["Edit", "New file", "Upload", "Rename", "Delete", "Your change", "Roll back", "href=\"/audit\""] {
            assert!(!page.text.contains(word), "{address} has {word}");
        }
    }
    browser.get("/configuration/default/edit/default/motd").await.has(403, &["rita may not commit to default"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn author_is_shown_with_the_pushing_account() {
    let server = TestServer::start().await;
    server.add_account("dev", json!({"role": "committer"})).await;
    crate::enrolment::push(&server, "dev", "default", ("a", "text\n"));
    let mut browser = Browser::logged_in(&server).await;
    for path in ["/", "/configuration", "/configuration/default/history", "/configuration/default/blame/a", "/rollouts"]
    {
        browser.get(path).await.has(200, &["Ada, pushed by dev"]);
    }
}

#[tokio::test]
async fn joining_a_wider_group_shows_a_warning() {
    let server = TestServer::start().await;
    let group = server.request(Method::PUT, "/api/v1/groups/all").json(&json!({"role": "reader"}));
    assert_eq!(group.send().await.unwrap().status(), 204);
    server.add_account("rita", json!({"role": "reader"})).await;
    let mut browser = Browser::logged_in(&server).await;
    browser.get("/accounts").await.has(200, &["Your permissions", "own role (admin)"]);
    let fields = [("name", "rita"), ("role", "reader"), ("paths", "default:web"), ("group", "all"), ("step", "change")];
    let saved = browser.submit("/accounts/users/rita", "/accounts/users", &fields).await;
    browser.get(&saved.location.unwrap()).await.has(200, &["lets rita read more", "group all (reader)"]);
}
