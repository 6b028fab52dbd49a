//! Permissions of accounts on every way in: one table of what each account may do with each file, asserted for git, for
//! each part of the HTTP API, and for commits.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use ec_wire::StepReport;
use reqwest::redirect::Policy;
use reqwest::{Client, Method, RequestBuilder, Response};
use serde_json::{Value, json};

use crate::steps::{self, SHAPES};
use crate::support::TestServer;

const PASSWORD: &str = "correct horse";
const UNIT: &str = "default/systemd/x.service";

/// The files. Each revision that the test reads changes all of them.
const FILES: [&str; 4] = ["default/web/a.txt", "default/docs/a.txt", "default/db/a.txt", UNIT];

/// An account, and for each of [`FILES`]: `-` hidden, `r` readable, `w` writable too.
struct Row {
    name: &'static str,
    account: Value,
    permissions: &'static str,
    /// Whether git may fetch, which needs every file.
    fetches: bool,
}

fn rows() -> Vec<Row> {
    let row = |name, permissions, fetches, account| Row { name, account, permissions, fetches };
    let web = json!(["default:default/web/**"]);
    vec![
        row("root", "wwww", true, json!({"role": "admin"})),
        // What runs commands needs more than a commit.
        row("all", "wwwr", true, json!({"role": "committer"})),
        row("ops", "wwww", true, json!({"role": "committer", "control": true})),
        row("web", "wrrr", true, json!({"role": "committer", "paths": web})),
        row("narrow", "wr--", false, json!({"role": "committer", "paths": web, "read": ["default:default/docs"]})),
        row("reader", "rrrr", true, json!({"role": "reader"})),
        row("webreader", "r---", false, json!({"role": "reader", "paths": web})),
        row("member", "wr--", false, json!({"role": "reader", "paths": ["*:**/docs"], "groups": ["webbers"]})),
        row("elsewhere", "----", false, json!({"role": "reader", "paths": ["east:**"]})),
    ]
}

struct Caller<'a> {
    server: &'a TestServer,
    row: &'a Row,
}

impl Caller<'_> {
    fn request(&self, method: Method, path: &str) -> RequestBuilder {
        self.server.anonymous(method, path).basic_auth(self.row.name, Some(PASSWORD))
    }

    async fn get(&self, path: &str) -> Response {
        self.request(Method::GET, path).send().await.unwrap()
    }

    /// The files of [`FILES`] in a list of a response, or none if it is refused.
    async fn files(&self, path: &str, list: &str) -> BTreeSet<String> {
        // Pages of the console are HTML otherwise.
        let response = self.request(Method::GET, path).header("accept", "application/json").send().await.unwrap();
        if !response.status().is_success() {
            assert!([403, 404].contains(&response.status().as_u16()), "{path}: {}", response.status());
            return BTreeSet::new();
        }
        let body: Value = response.json().await.unwrap();
        let list = body.pointer(list).and_then(Value::as_array).unwrap_or_else(|| panic!("{path}: {body}"));
        let paths = list.iter().map(|item| item.as_str().unwrap_or_else(|| item["path"].as_str().unwrap()));
        paths.filter(|path| FILES.contains(path)).map(str::to_owned).collect()
    }

    fn readable(&self) -> BTreeSet<String> {
        let permissions = FILES.iter().zip(self.row.permissions.chars());
        permissions.filter(|(_, permission)| *permission != '-').map(|(file, _)| (*file).to_owned()).collect()
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "system tier"]
async fn permissions_hold_on_every_way_in() {
    let server = TestServer::start().await;
    let group = json!({"role": "committer", "paths": ["default:default/web"], "read": ["default:default/web"]});
    let made = server.request(Method::PUT, "/api/v1/groups/webbers").json(&group).send().await.unwrap();
    assert_eq!(made.status(), 204);
    let rows = rows();
    for row in &rows {
        let mut account = row.account.clone();
        account["password"] = PASSWORD.into();
        let made = server.post(&format!("/api/v1/users/{}", row.name), &account).await;
        assert_eq!(made.status(), 201, "{}: {}", row.name, made.text().await.unwrap());
    }
    let mut revisions = vec![server.commit("default", &FILES.map(|file| (file, "[Unit]\n"))).await];
    for shape in SHAPES {
        revisions.push(steps::push(&server, shape, &FILES).await);
    }
    let (_home, clone) = clone_as_admin(&server);
    for (branch, file) in BRANCHES {
        let must = |args: &[&str]| {
            let (ok, text) = tokio::task::block_in_place(|| git(&clone, &server, args));
            assert!(ok, "git {args:?}: {text}");
        };
        must(&["checkout", "-q", "-b", branch, "main"]);
        std::fs::write(clone.join(file), branch).unwrap();
        must(&["commit", "-q", "-a", "-m", "test"]);
        must(&["push", "-q", "origin", branch]);
        must(&["checkout", "-q", "main"]);
    }
    let installs = StepReport::installs(["web", "docs", "db", "systemd"]).unwrap();
    let report = json!({"program": "agent", "serial": 1, "state": "healthy", "steps": [installs]});
    assert_eq!(server.post("/api/v1/nodes/n1/report", &report).await.status(), 204);
    for row in &rows {
        let caller = Caller { server: &server, row };
        for revision in &revisions {
            check_reading(&caller, *revision).await;
        }
        check_refs(&caller).await;
        check_commands(&caller).await;
        check_writing(&caller).await;
        check_console(&caller).await;
        check_git(&caller, &clone).await;
    }
    for (index, file) in FILES.iter().enumerate() {
        check_confirming(&server, &rows, file, index).await;
    }
    for row in &rows {
        check_sources(&Caller { server: &server, row }).await;
    }
}

/// A deployment and its preview may quote any file. Sources and auditors are for administrators.
async fn check_sources(caller: &Caller<'_>) {
    let Row { name, fetches, permissions, .. } = *caller.row;
    let deploys = fetches && permissions.contains('w');
    let is_admin = caller.row.account["role"] == "admin";
    let deployment = json!({
        "base": caller.server.head("default").await, "changes": [], "commit": "1".repeat(40), "title": "test",
        "author_name": "Ada", "author_email": "ada@example.org", "directory": ".",
    });
    assert_eq!(caller.server.post("/api/v1/repos/default/deployments", &deployment).await.status(), 200);
    let listed: Value = caller.get("/api/v1/sources").await.json().await.unwrap();
    assert_eq!(listed[0]["repo"] == "default", fetches, "{name} lists sources: {listed}");

    let source = json!({"account": "ops"});
    for (method, path, body, may) in [
        (Method::POST, "repos/default/deployments/dry-run", Some(&deployment), fetches),
        (Method::POST, "repos/default/deployments", Some(&deployment), deploys),
        (Method::POST, "repos/default/deployments/check", None, deploys),
        (Method::PUT, "repos/default/source", Some(&source), is_admin),
        (Method::DELETE, "repos/default/source", None, is_admin),
        (Method::PUT, "users/reader/audit", None, is_admin),
        (Method::DELETE, "users/reader/audit", None, is_admin),
        (Method::PUT, "users/reader/files-only", None, is_admin),
        (Method::DELETE, "users/reader/files-only", None, is_admin),
        (Method::DELETE, "password-accounts", None, is_admin),
    ] {
        let mut request = caller.request(method.clone(), &format!("/api/v1/{path}"));
        if let Some(body) = body {
            request = request.json(body);
        }
        let status = request.send().await.unwrap().status();
        assert!(if may { status.is_success() } else { status == 403 }, "{name} sends {method} {path}: {status}");
    }
}

/// Branches, each with the file that it changes.
const BRANCHES: [(&str, &str); 2] = [("secret", FILES[2]), ("layout", FILES[0])];

/// A branch is visible to those who may read what it changes.
async fn check_refs(caller: &Caller<'_>) {
    let (name, readable) = (caller.row.name, caller.readable());
    let listed = caller.get("/api/v1/repos/default/refs").await;
    assert_eq!(listed.status().is_success(), !readable.is_empty(), "{name} lists references");
    let pushing = caller.get("/default.git/info/refs?service=git-receive-pack").await;
    assert_eq!(pushing.status().is_success(), caller.row.permissions.contains('w'), "{name} begins a push");
    for response in [listed, pushing] {
        if !response.status().is_success() {
            continue;
        }
        let (way, text) = (response.url().path().to_owned(), response.text().await.unwrap());
        assert!(text.contains("refs/heads/main"), "{name} at {way}: {text}");
        for (branch, file) in BRANCHES {
            let is_shown = text.contains(&format!("refs/heads/{branch}"));
            assert_eq!(is_shown, readable.contains(file), "{name} sees {branch} at {way}: {text}");
        }
    }
}

/// Answers of nodes quote any file, and commands that change something concern all.
async fn check_commands(caller: &Caller<'_>) {
    let (name, account) = (caller.row.name, &caller.row.account);
    let commits_all = account["role"] != "reader" && account["paths"].is_null();
    for (command, may) in [("version", caller.row.fetches), ("duravip rebalance", commits_all)] {
        let body = json!({"command": command, "nodes": ["n1"], "timeout": "1ms"});
        let sent = caller.request(Method::POST, "/api/v1/commands").json(&body).send().await.unwrap();
        assert_eq!(sent.status(), if may { 201 } else { 403 }, "{name} sends {command}");
    }
    // The administrator learns that the server has no webhook.
    let tested = caller.request(Method::POST, "/api/v1/alerts/test").send().await.unwrap();
    assert_eq!(tested.status(), if account["role"] == "admin" { 404 } else { 403 }, "{name} sends a test alert");
}

const CONFIRM: &str = "/api/v1/repos/default/confirm";

/// The administrator changes a file, and the cluster pins that unless it is confirmed.
async fn commit_until_confirmed(server: &TestServer, file: &str, text: &str) {
    // No node reports, and a queued commit cannot be confirmed.
    while server.post("/api/v1/repos/default/rollout", &json!({"action": "promote"})).await.status().is_success() {}
    let changes = json!([{"path": file, "content": format!("[Unit]\n# {text}\n")}]);
    let body = json!({"base": server.head("default").await, "message": "test", "changes": changes});
    assert_eq!(server.post("/api/v1/repos/default/commits?confirm=10m", &body).await.status(), 201, "{file}");
}

/// A confirmation makes a change final, so it takes the permissions that the commit took.
async fn check_confirming(server: &TestServer, rows: &[Row], file: &str, index: usize) {
    let mut waits = false;
    for row in rows {
        let (name, permission) = (row.name, row.permissions.as_bytes()[index]);
        if !waits {
            commit_until_confirmed(server, file, &format!("{name} confirms")).await;
        }
        let caller = Caller { server, row };
        let named = json!({"revision": server.head("default").await});
        let answer = caller.request(Method::POST, CONFIRM).json(&named).send().await.unwrap();
        let (status, text) = (answer.status().as_u16(), answer.text().await.unwrap());
        assert_eq!(status, if permission == b'w' { 200 } else { 403 }, "{name} confirms {file}: {text}");
        assert!(permission != b'-' || !text.contains(file), "{name} has not named {file}: {text}");
        waits = status == 403;
    }
    if waits {
        assert_eq!(server.post(CONFIRM, &json!({})).await.status(), 200, "{file}");
    }
}

/// The form of the console commits what the API would.
async fn check_console(caller: &Caller<'_>) {
    let (server, name) = (caller.server, caller.row.name);
    let tls = ec_daemon::identity::tls::client_config(&server.ca_pem, None).unwrap();
    let browser = Client::builder().tls_backend_preconfigured(tls).redirect(Policy::none()).no_proxy().build().unwrap();
    let post = |path: &str, fields: &[(&str, &str)]| {
        let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(fields).finish();
        let request = browser.post(server.url(path)).header("accept", "text/html").body(body);
        request.header("content-type", "application/x-www-form-urlencoded")
    };
    let login = post("/login", &[("username", name), ("password", PASSWORD)]).send().await.unwrap();
    let cookie = login.headers()["set-cookie"].to_str().unwrap().split(';').next().unwrap().to_owned();
    let page = browser.get(server.url("/")).header("accept", "text/html").header("cookie", &cookie).send();
    let page = page.await.unwrap().text().await.unwrap();
    let csrf = page.split_once("name=\"csrf\" value=\"").unwrap().1.split('"').next().unwrap();
    for (file, permission) in FILES.iter().zip(caller.row.permissions.chars()) {
        let (base, text) = (server.head("default").await.to_string(), format!("[Unit]\n# {name} in the console\n"));
        let fields = [
            ("csrf", csrf),
            ("base", base.as_str()),
            ("path", file),
            ("to", file),
            ("text", &text),
            ("step", "commit"),
        ];
        let answer = post("/configuration/default/edit", &fields).header("cookie", &cookie).send().await.unwrap();
        let status = answer.status().as_u16();
        let expected = if permission == 'w' { [303, 303] } else { [403, 404] };
        assert!(expected.contains(&status), "{name} edits {file}: {status} {}", answer.text().await.unwrap());
        let now = server.head("default").await.to_string();
        assert_eq!(now != base, permission == 'w', "{name} edits {file}");
    }
    // The button is there for those who may confirm. These two differ by the `control` permission alone.
    if !["all", "ops"].contains(&name) {
        return;
    }
    commit_until_confirmed(server, UNIT, &format!("{name} confirms in the console")).await;
    let may = caller.row.permissions.ends_with('w');
    let page = browser.get(server.url("/rollouts")).header("accept", "text/html").header("cookie", &cookie).send();
    let page = page.await.unwrap().text().await.unwrap();
    assert_eq!(page.contains("Confirm the commit"), may, "{name}: {page}");
    let revision = server.head("default").await.to_string();
    let fields = [("csrf", csrf), ("step", "confirm"), ("revision", &revision)];
    let answer = post("/rollouts/default", &fields).header("cookie", &cookie).send().await.unwrap();
    assert_eq!(answer.status(), if may { 303 } else { 403 }, "{name} confirms in the console");
    if !may {
        assert_eq!(server.post(CONFIRM, &json!({})).await.status(), 200);
    }
}

/// Every way to read shows exactly the readable files.
async fn check_reading(caller: &Caller<'_>, revision: u64) {
    let (name, readable) = (caller.row.name, caller.readable());
    let before = revision - 1;
    for (way, path, list) in [
        ("tree", format!("/api/v1/repos/default/tree?recursive=true&revision={revision}"), ""),
        ("diff", format!("/api/v1/repos/default/diff?from={before}&to={revision}"), "/changes"),
        ("step", format!("/api/v1/repos/default/diff?to={revision}"), "/changes"),
        ("watch", format!("/api/v1/repos/default/watch?after={before}"), "/paths"),
        ("commit", format!("/api/v1/repos/default/commits/{revision}"), "/diff/changes"),
        ("search", format!("/configuration/default?find=a&revision={revision}"), ""),
    ] {
        // A watcher who sees nothing of the revision would wait.
        if way == "watch" && readable.is_empty() {
            assert_eq!(caller.get(&path).await.status(), 403, "{name} watches");
            continue;
        }
        assert_eq!(caller.files(&path, list).await, readable, "{name} reads by {way}");
    }
    let patch = caller.request(Method::GET, &format!("/api/v1/repos/default/diff?from={before}&to={revision}"));
    let patch = patch.header("accept", "text/x-diff").send().await.unwrap().text().await.unwrap();
    for file in FILES {
        let may = readable.contains(file);
        let status = caller.get(&format!("/api/v1/repos/default/files/{file}?revision={revision}")).await.status();
        assert_eq!(status.is_success(), may, "{name} reads {file}: {status}");
        let effective = file.strip_prefix("default/").unwrap();
        let status = caller.get(&format!("/api/v1/effective/default/n1/{effective}")).await.status();
        assert_eq!(status.is_success(), may, "{name} reads the effective {file}: {status}");
        let status = caller.get(&format!("/api/v1/repos/default/blame/{file}?revision={revision}")).await.status();
        assert_eq!(status.is_success(), may, "{name} reads the blame of {file}: {status}");
        // A template may quote any file.
        let status = caller.get(&format!("/api/v1/nodes/n1/files/{effective}")).await.status();
        assert_eq!(status.is_success(), caller.row.fetches, "{name} reads the rendered {file}: {status}");
        assert_eq!(patch.contains(&format!("b/{file}")), may, "{name} reads {file} in a patch:\n{patch}");
        let log = caller.get(&format!("/api/v1/repos/default/log?path={file}&revision={revision}")).await;
        let commits = if log.status().is_success() { log.json::<Value>().await.unwrap() } else { json!([]) };
        assert_eq!(commits.as_array().unwrap().is_empty(), !may, "{name} reads the log of {file}");
        assert_eq!(commits[0]["revision"].as_u64(), may.then_some(revision), "{name} reads the log of {file}");
    }
    let refs = caller.get("/api/v1/repos").await.json::<Value>().await.unwrap();
    let is_listed = refs.as_array().unwrap().iter().any(|repo| repo["name"] == "default");
    assert_eq!(is_listed, !readable.is_empty(), "{name} lists repositories");
}

/// Every form of a change is accepted or refused by the same permissions, and a refusal names the file.
async fn check_writing(caller: &Caller<'_>) {
    let name = caller.row.name;
    for (file, permission) in FILES.iter().zip(caller.row.permissions.chars()) {
        let other = format!("{file}.{name}");
        let forms = [
            ("changes", json!([{"path": file, "content": format!("[Unit]\n# {name}\n")}])),
            ("creates", json!([{"path": other, "content": "[Unit]\n"}])),
            ("renames", json!([{"path": other, "rename_to": format!("{other}.2")}])),
            ("deletes", json!([{"path": format!("{other}.2"), "delete": true}])),
            (
                "changes among others",
                json!([
                    {"path": file, "content": format!("[Unit]\n# again {name}\n")},
                    {"path": "default/web/b.txt", "content": name},
                ]),
            ),
        ];
        for (form, changes) in forms {
            if permission != 'w' && ["renames", "deletes"].contains(&form) {
                // There is nothing that it could have created.
                continue;
            }
            let base = caller.server.head("default").await;
            let body = json!({"base": base, "message": "test", "changes": changes});
            let post = |path: &str, body: &Value| caller.request(Method::POST, path).json(body).send();
            if form == "changes" {
                let dry = post("/api/v1/repos/default/dry-run", &body).await.unwrap();
                let (is_answered, text) = (dry.status().is_success(), dry.text().await.unwrap());
                assert_eq!(is_answered && !text.contains("may not change"), permission == 'w', "{name} {file}: {text}");
            }
            let of_several = json!({"message": "test", "repos": {"default": {"base": base, "changes": changes}}});
            let answer = match form {
                "changes among others" => post("/api/v1/commits", &of_several).await.unwrap(),
                _ => post("/api/v1/repos/default/commits", &body).await.unwrap(),
            };
            let status = answer.status().as_u16();
            let text = answer.text().await.unwrap();
            if permission == 'w' {
                assert_eq!(status, 201, "{name} {form} {file}: {text}");
            } else {
                assert_eq!(status, 403, "{name} {form} {file}: {text}");
                let named = text.contains(&format!("default:{file}")) || text.contains("may not commit to default");
                assert!(named, "{text}");
            }
        }
    }
}

pub fn git(directory: &Path, server: &TestServer, args: &[&str]) -> (bool, String) {
    let ca = format!("http.sslCAInfo={}", server.data().join("ca.pem").display());
    let output = Command::new("timeout")
        .args(["60", "git", "-c", &ca, "-c", "user.name=Ada", "-c", "user.email=ada@example.org"])
        .args(args)
        .current_dir(directory)
        .env_remove("GIT_SSL_CAINFO")
        .env("GIT_CONFIG_NOSYSTEM", "1")
        .env("GIT_TERMINAL_PROMPT", "0")
        .env("HOME", directory)
        .env("NO_PROXY", "127.0.0.1")
        .env("LC_ALL", "C")
        .output()
        .unwrap();
    (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
}

fn url(server: &TestServer, user: &str, password: &str) -> String {
    format!("https://{user}:{password}@{}/default.git", server.address).replace(' ', "%20")
}

pub fn clone_as_admin(server: &TestServer) -> (tempfile::TempDir, std::path::PathBuf) {
    let home = tempfile::tempdir().unwrap();
    let (ok, text) = git(home.path(), server, &["clone", "-q", &url(server, "admin", &server.password), "clone"]);
    assert!(ok, "{text}");
    let clone = home.path().join("clone");
    (home, clone)
}

async fn check_git(caller: &Caller<'_>, clone: &Path) {
    let (server, name) = (caller.server, caller.row.name);
    let url = url(server, name, PASSWORD);
    let run = |args: &[&str]| tokio::task::block_in_place(|| git(clone, server, args));
    let (ok, text) = run(&["fetch", "-q", &url, "main"]);
    assert_eq!(ok, caller.row.fetches, "{name} fetches: {text}");
    if !ok {
        assert!(text.contains("may not read"), "{text}");
    }
    let must = |args: &[&str]| {
        let (ok, text) = run(args);
        assert!(ok, "git {args:?}: {text}");
    };
    // What the API has committed meanwhile.
    must(&["fetch", "-q", "origin"]);
    must(&["reset", "-q", "--hard", "origin/main"]);
    for (file, permission) in FILES.iter().zip(caller.row.permissions.chars()) {
        std::fs::write(clone.join(file), format!("[Unit]\n# pushed by {name}\n")).unwrap();
        std::fs::write(clone.join("default/web/b.txt"), format!("pushed by {name} with {file}")).unwrap();
        must(&["commit", "-q", "-a", "-m", "test"]);
        // The branch comes first, and is refused with the rest.
        let branch = format!("HEAD:refs/heads/{name}");
        let (ok, text) = run(&["push", &url, &branch, "HEAD:main"]);
        assert_eq!(ok, permission == 'w', "{name} pushes {file}: {text}");
        if !ok {
            assert!(text.contains(&format!("default:{file}")) || text.contains("may not commit to default"), "{text}");
            must(&["reset", "-q", "--hard", "HEAD~1"]);
        }
    }
    if caller.row.permissions.contains('w') && !caller.row.fetches {
        for hidden in ["HEAD:refs/heads/secret", "HEAD:refs/heads/secret/x"] {
            let (ok, text) = run(&["push", &url, hidden]);
            assert!(!ok && text.contains("its name is taken"), "{name} pushes {hidden}: {text}");
        }
        // git leaves out the contents, because the server has them.
        server.commit("default", &[("default/db/b.txt", &format!("hidden from {name}"))]).await;
        must(&["fetch", "-q", "origin"]);
        must(&["reset", "-q", "--hard", "origin/main"]);
        std::fs::copy(clone.join("default/db/b.txt"), clone.join("default/web/b.txt")).unwrap();
        must(&["commit", "-q", "-a", "-m", "test"]);
        let (ok, text) = run(&["-c", "pack.useSparse=false", "push", &url, "HEAD:main"]);
        assert!(!ok && text.contains("nor copy them"), "{name} copies a hidden file: {text}");
    }
    let refs = server.json("/api/v1/repos/default/refs").await;
    let has_branch = refs.as_array().unwrap().iter().any(|found| found["name"] == format!("refs/heads/{name}"));
    assert_eq!(has_branch, caller.row.permissions.contains('w'), "{name}: a refused push leaves no branch");
}

/// Other branches are validated by what they add to `main`.
#[tokio::test(flavor = "multi_thread")]
async fn branches_are_validated_by_their_own_changes() {
    let server = TestServer::start().await;
    let account = json!({"role": "committer", "paths": ["default:default/web"], "password": PASSWORD});
    assert_eq!(server.post("/api/v1/users/web", &account).await.status(), 201);
    server.commit("default", &[("default/web/a", "1"), ("default/db/a", "1")]).await;
    let (_home, clone) = clone_as_admin(&server);
    let web = url(&server, "web", PASSWORD);
    let run = |args: &[&str]| tokio::task::block_in_place(|| git(&clone, &server, args));
    let must = |args: &[&str]| {
        let (ok, text) = run(args);
        assert!(ok, "git {args:?}: {text}");
    };
    let write = |file: &str, text: &str| {
        std::fs::write(clone.join(file), text).unwrap();
        must(&["commit", "-q", "-a", "-m", "test"]);
    };
    must(&["checkout", "-q", "-b", "topic"]);
    write("default/db/a", "2");
    must(&["push", "-q", "origin", "topic"]);
    write("default/web/a", "2");
    must(&["push", "-q", &web, "topic"]);
    // Meanwhile `main` changes other files, which come into the branch with a merge.
    server.commit("default", &[("default/docs/a", "1")]).await;
    must(&["fetch", "-q", "origin"]);
    must(&["merge", "-q", "--no-edit", "origin/main"]);
    must(&["push", "-q", &web, "topic"]);
    for args in [&["push", "-q", &web, "+origin/main:topic"][..], &["push", "-q", &web, ":topic"]] {
        let (ok, text) = run(args);
        assert!(!ok && text.contains("may not change default:default/db/a"), "{args:?}: {text}");
    }
    must(&["push", "-q", "origin", "topic:main"]);
    must(&["push", "-q", &web, ":topic"]);

    must(&["push", "-q", &web, "origin/main:refs/tags/v1"]);
    let (ok, text) = run(&["push", &web, ":refs/tags/v1"]);
    assert!(!ok && text.contains("may not move or delete a tag"), "{text}");

    // A node installs a directory whose files run commands there.
    let node = server.client_of(server.enroll("web1").await);
    let step = StepReport::installs(["web"]).unwrap().with_commands(["web"]);
    let report = json!({"program": "agent", "serial": 1, "state": "healthy", "steps": [step]});
    let sent = node.post(server.url("/api/v1/nodes/web1/report")).json(&report).send().await.unwrap();
    assert_eq!(sent.status(), 204);
    must(&["checkout", "-q", "main"]);
    must(&["pull", "-q", "--ff-only"]);
    write("default/web/a", "3");
    let (ok, text) = run(&["push", &web, "main"]);
    assert!(!ok && text.contains("may not change what runs commands in default:default/web/a"), "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn changed_permissions_have_effect_at_once() {
    let server = TestServer::start().await;
    let account = json!({"role": "committer", "password": PASSWORD});
    assert_eq!(server.post("/api/v1/users/alice", &account).await.status(), 201);
    let as_alice = |method, path: &str| server.anonymous(method, path).basic_auth("alice", Some(PASSWORD));
    let commit = async |text: &str| {
        let changes = json!([{"path": "default/x", "content": text}]);
        let body = json!({"base": server.head("default").await, "message": "test", "changes": changes});
        as_alice(Method::POST, "/api/v1/repos/default/commits").json(&body).send().await.unwrap().status().as_u16()
    };
    let patch = async |change: Value| {
        let answer = server.request(Method::PATCH, "/api/v1/users/alice").json(&change).send().await.unwrap();
        assert_eq!(answer.status(), 200, "{change}: {}", answer.text().await.unwrap());
    };
    let token: Value = as_alice(Method::POST, "/api/v1/tokens")
        .json(&json!({"name": "ci", "paths": ["default:default/web"]}))
        .send()
        .await
        .unwrap()
        .json()
        .await
        .unwrap();
    let with_token = |method, path: &str| server.anonymous(method, path).bearer_auth(token["token"].as_str().unwrap());
    let body = json!({"base": 1, "message": "test", "changes": [{"path": "default/y", "content": "y"}]});
    let limited = with_token(Method::POST, "/api/v1/repos/default/commits").json(&body).send().await.unwrap();
    assert_eq!(limited.status(), 403, "the token is limited to default/web");
    let another = with_token(Method::POST, "/api/v1/tokens").json(&json!({"name": "wider"})).send().await.unwrap();
    assert_eq!(another.status(), 403, "a limited token creates no other");

    assert_eq!(commit("1").await, 201);
    let mut stream = as_alice(Method::GET, "/api/v1/repos/default/watch").header("accept", "text/event-stream");
    stream = stream.header("last-event-id", server.head("default").await.to_string());
    let mut events = stream.send().await.unwrap();
    assert!(events.chunk().await.unwrap().is_some(), "the stream begins");
    patch(json!({"role": "reader", "paths": ["default:default/web"]})).await;
    assert_eq!(commit("2").await, 403);
    server.commit("default", &[("default/secret", "x")]).await;
    while let Ok(Some(chunk)) = events.chunk().await {
        assert!(!String::from_utf8_lossy(&chunk).contains("default/secret"), "a former reader sees new files");
    }
    assert_eq!(as_alice(Method::GET, "/api/v1/repos/default/files/default/x").send().await.unwrap().status(), 404);
    patch(json!({"role": "committer", "read": ["default:default/web"]})).await;
    let head = server.head("default").await;
    for base in [head, head - 1] {
        let body = json!({"base": base, "message": "test", "changes": [{"path": "default", "delete": true}]});
        let refused = as_alice(Method::POST, "/api/v1/repos/default/commits").json(&body).send().await.unwrap();
        let text = refused.text().await.unwrap();
        assert!(text.contains("may not remove files") && !text.contains("secret"), "{text}");
    }

    // The id of a hidden file is not enough to copy it.
    let files = server.json("/api/v1/repos/default/tree/default?recursive=true").await;
    let secret = files.as_array().unwrap().iter().find(|file| file["path"] == "default/secret").unwrap();
    let changes = json!([{"path": "default/web/copy", "blob": secret["id"]}]);
    let copy = json!({"base": head, "message": "test", "changes": changes});
    let refused = as_alice(Method::POST, "/api/v1/repos/default/commits").json(&copy).send().await.unwrap();
    assert_eq!(refused.status(), 422, "{}", refused.text().await.unwrap());
    assert_eq!(server.post("/api/v1/repos/default/commits", &copy).await.status(), 201);
    patch(json!({"role": "admin"})).await;

    let removed = server.request(Method::DELETE, "/api/v1/users/alice").send().await.unwrap();
    assert_eq!(removed.status(), 204);
    assert_eq!(as_alice(Method::GET, "/api/v1/whoami").send().await.unwrap().status(), 401);
    assert_eq!(with_token(Method::GET, "/api/v1/whoami").send().await.unwrap().status(), 401);
    for (method, path, body, status) in [
        (Method::DELETE, "/api/v1/users/admin", json!(null), 409),
        (Method::PATCH, "/api/v1/users/admin", json!({"role": "reader"}), 409),
        (Method::PATCH, "/api/v1/users/admin", json!({"paths": ["default:x"]}), 422),
        (Method::POST, "/api/v1/users/bob", json!({"role": "reader"}), 422),
        (Method::POST, "/api/v1/users/bob", json!({"role": "reader", "password": "short"}), 422),
        (Method::POST, "/api/v1/users/bob", json!({"role": "reader", "password": PASSWORD, "paths": ["x"]}), 422),
        (Method::POST, "/api/v1/users/bob", json!({"role": "reader", "password": PASSWORD, "groups": ["x"]}), 422),
        (Method::POST, "/api/v1/users/Bob", json!({"role": "reader", "password": PASSWORD}), 422),
        (Method::POST, "/api/v1/users/eccluster", json!({"role": "reader", "password": PASSWORD}), 422),
        (Method::PATCH, "/api/v1/users/admin", json!({"full_name": "eccluster"}), 422),
        (Method::POST, "/api/v1/users/admin", json!({"role": "reader", "password": PASSWORD}), 409),
        (Method::PATCH, "/api/v1/users/bob", json!({"role": "reader"}), 404),
        (Method::PUT, "/api/v1/groups/g", json!({"role": "admin"}), 422),
        (Method::DELETE, "/api/v1/groups/g", json!(null), 404),
    ] {
        let answer = server.request(method.clone(), path).json(&body).send().await.unwrap();
        assert_eq!(answer.status(), status, "{method} {path} {body}: {}", answer.text().await.unwrap());
    }
}
