//! Permissions by effect: `control` for what nodes get, and reading for what templates read.

mod random;

use std::collections::BTreeSet;

use ec_wire::{ServiceDeclaration, StepReport};
use reqwest::Method;
use serde_json::{Value, json};

use crate::support::TestServer;

const PASSWORD: &str = "correct horse";

/// A server with the committer `dev`, who lacks `control`.
struct Site(TestServer);

impl Site {
    async fn start(limits: Value) -> Self {
        let site = Self(TestServer::start().await);
        site.add("dev", limits).await;
        site
    }

    async fn add(&self, user: &str, mut account: Value) {
        (account["role"], account["password"]) = ("committer".into(), PASSWORD.into());
        assert_eq!(self.0.post(&format!("/api/v1/users/{user}"), &account).await.status(), 201);
    }

    async fn declare(&self, node: &str, services: &[ServiceDeclaration]) {
        let installs = StepReport::installs(services.iter().flat_map(|service| &service.installs).map(String::as_str));
        self.report(node, services.iter().map(StepReport::declaring).chain(installs).collect()).await;
    }

    async fn report(&self, node: &str, steps: Vec<StepReport>) {
        let report = json!({"program": "agent", "serial": 1, "state": "healthy", "steps": steps});
        assert_eq!(self.0.post(&format!("/api/v1/nodes/{node}/report"), &report).await.status(), 204);
    }

    /// Sends changes to a route of a repository, and returns the status and text of the answer.
    async fn send(&self, user: &str, repo: &str, route: &str, changes: &[Value]) -> (u16, String) {
        let path = format!("/api/v1/repos/{repo}/{route}");
        let request = match user {
            "admin" => self.0.request(Method::POST, &path),
            _ => self.0.anonymous(Method::POST, &path).basic_auth(user, Some(PASSWORD)),
        };
        let body = json!({"base": self.0.head(repo).await, "message": "test", "changes": changes});
        let answer = request.json(&body).send().await.unwrap();
        (answer.status().as_u16(), answer.text().await.unwrap())
    }

    async fn accepts(&self, user: &str, change: Value) {
        let (status, text) = self.send(user, "default", "commits", std::slice::from_ref(&change)).await;
        assert_eq!(status, 201, "{change}: {text}");
    }

    async fn refuses(&self, repo: &str, change: Value, words: &[&str]) {
        let (status, text) = self.send("dev", repo, "commits", std::slice::from_ref(&change)).await;
        assert!(status == 403 && words.iter().all(|word| text.contains(word)), "{change}: {status} {text}");
    }

    fn planted(&self) -> BTreeSet<String> {
        let review = self.0.server.app().core.review().unwrap();
        review.planted.values().flat_map(|remark| remark.files.clone()).collect()
    }
}

fn put(path: &str, text: &str) -> Value {
    json!({"path": path, "content": text})
}

fn with_mode(path: &str, text: &str, mode: &str) -> Value {
    json!({"path": path, "content": text, "mode": mode})
}

fn delete(path: &str) -> Value {
    json!({"path": path, "delete": true})
}

fn service(name: &str, runs_commands: bool) -> ServiceDeclaration {
    let data = vec!["*.table".into()];
    ServiceDeclaration { name: name.into(), installs: vec![name.into()], runs_commands, data, ..Default::default() }
}

const IN_LAB: &str = "[node.n1]\naddress = \"127.0.0.1\"\ngroups = [\"lab\"]\n";

#[tokio::test(flavor = "multi_thread")]
async fn every_input_of_a_controlled_plan_needs_control() {
    let site = Site::start(json!({})).await;
    let files = [
        ("default/vars.toml", "a = 1\n"),
        ("n1/vars.toml", "a = 2\n"),
        ("default/parts/options", "nice"),
        ("default/jobs/job.j2", "{{ vars.a }} {% include \"/parts/options\" %}"),
        ("lab/jobs/more", "x"),
    ];
    site.0.commit("default", &files).await;
    site.declare("n1", &[service("jobs", true)]).await;
    let words = ["control", "jobs on n1", "default/jobs/job.j2"];
    for change in
        [put("n1/vars.toml", "a = 3\n"), delete("n1/vars.toml"), put("n1/parts/options", "rm"), put(files[3].0, "")]
    {
        site.refuses("default", change, &words).await;
    }
    site.refuses("global", put("cluster.toml", IN_LAB), &["lab/jobs/more"]).await;
    site.accepts("dev", put("n1/vars.toml", "a = 2\nb = 1\n")).await;
    site.accepts("dev", put("default/parts/options", "nice{# why #}")).await;
    site.add("ops", json!({"control": true})).await;
    site.accepts("ops", put("n1/vars.toml", "a = 3\n")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn groups_cannot_activate_hooks_of_daemons() {
    let site = Site::start(json!({})).await;
    site.0.commit("default", &[("lab/duravip.toml", "[hook]\nacquired = [\"/bin/true\"]\n")]).await;
    site.refuses("global", put("cluster.toml", IN_LAB), &["duravip on n1", "lab/duravip.toml"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lists_in_never_need_control() {
    let site = Site::start(json!({})).await;
    let files = [
        ("default/cidr.toml", "[blocked]\nnever = ['cdn']\n"),
        ("default/cidr/lists/cdn", "198.51.100.0/24\n"),
        ("lab/cidr/lists/cdn", "203.0.113.0/24\n"),
    ];
    site.0.commit("default", &files).await;
    for path in ["default/cidr/lists/cdn", "n1/cidr/lists/cdn"] {
        site.refuses("default", put(path, "192.0.2.0/24\n"), &["cidr on n1", path]).await;
    }
    site.refuses("global", put("cluster.toml", IN_LAB), &["cidr on n1"]).await;
    site.accepts("dev", put("default/cidr/lists/other", "192.0.2.0/24\n")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn undecided_plans_refuse_only_their_inputs() {
    let site = Site::start(json!({})).await;
    site.0.commit("default", &[("default/jobs/job.j2", "{{ vars.missing }}")]).await;
    site.declare("n1", &[service("jobs", true)]).await;
    site.refuses("default", put("default/vars.toml", "other = 1\n"), &["may change", "cannot be rendered"]).await;
    site.accepts("dev", put("default/notes.txt", "x")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn data_is_plain_content_under_one_name() {
    let site = Site::start(json!({})).await;
    site.0
        .commit("default", &[("default/jobs/job.j2", "{% include \"b.table\" %}"), ("default/jobs/b.table", "")])
        .await;
    site.accepts("admin", with_mode("default/jobs/linked", "c.table", "120000")).await;
    site.declare("n1", &[service("jobs", true)]).await;
    let table = "default/jobs/a.table";
    for change in [put(table, "1"), put(table, "2"), delete(table), put("default/postfix/virtual", "a b")] {
        site.accepts("dev", change).await;
    }
    for change in [
        with_mode(table, "1", "100755"),
        with_mode(table, "job", "120000"),
        put("default/jobs/a.table.j2", "$INC{{ 'LUDE' }} /etc/shadow"),
        put("default/jobs/b.table", "included"),
        put("default/jobs/c.table", "linked"),
        put("default/postfix/aliases", "a: |b"),
        put("default/postfix/access", "a FILTER uucp:b"),
        put("default/bind/db.example", "$include /etc/shadow"),
    ] {
        site.refuses("default", change, &["control"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn paths_of_the_working_copy_count_with_links() {
    let site = Site::start(json!({})).await;
    site.accepts("admin", with_mode("default/app/lib", "../lib", "120000")).await;
    let paths = vec!["*/app/**".into()];
    site.declare("n1", &[ServiceDeclaration { installs: Vec::new(), paths, ..service("app", true) }]).await;
    for change in [put("default/app/run", "x"), put("default/lib/x", "x"), with_mode("n1/app", "other", "120000")] {
        site.refuses("default", change, &["app on n1"]).await;
    }
    site.accepts("dev", put("default/app/a.table", "x")).await;
    site.accepts("dev", put("default/other", "x")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pin_cannot_activate_an_unused_variable() {
    let site = Site::start(json!({})).await;
    site.0.commit("global", &[("vars.toml", "a = 1\n")]).await;
    site.0.commit("default", &[("default/jobs/job.j2", "{{ vars.a }}")]).await;
    site.declare("n1", &[service("jobs", true)]).await;
    let unused = site.send("admin", "default", "commits?confirm=10m", &[put("default/jobs/job.j2", "fixed")]).await;
    assert_eq!(unused.0, 201);
    site.refuses("global", put("vars.toml", "a = 2\n"), &["on nodes that run r2 of default"]).await;
    let (status, text) = site.send("dev", "global", "commits", &[put("vars.toml", "a = 1\nb = 2\n")]).await;
    assert_eq!(status, 201, "{text}");
}

#[tokio::test(flavor = "multi_thread")]
async fn committer_aborts_only_what_it_may_confirm() {
    let site = Site::start(json!({"paths": ["default:default/web"]})).await;
    for (author, path, status) in [("admin", "default/db/a", 403), ("dev", "default/web/a", 200)] {
        assert_eq!(site.send(author, "default", "commits?confirm=10m", &[put(path, "x")]).await.0, 201);
        let abort = site.0.anonymous(Method::POST, "/api/v1/repos/default/abort").basic_auth("dev", Some(PASSWORD));
        let answer = abort.json(&json!({"revision": site.0.head("default").await})).send().await.unwrap();
        assert_eq!(answer.status(), status, "{path}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn report_counts_for_own_subcluster_and_global() {
    let site = Site::start(json!({})).await;
    assert_eq!(site.0.post("/api/v1/repos", &json!({"name": "east"})).await.status(), 201);
    // As a released agent reports it.
    site.report("n1", vec![StepReport::installs(["jobs"]).unwrap().with_commands(["jobs"])]).await;
    site.refuses("global", put("jobs/job", "x"), &["jobs on n1"]).await;
    assert_eq!(site.send("dev", "east", "commits", &[put("default/jobs/job", "x")]).await.0, 201);
}

#[tokio::test(flavor = "multi_thread")]
async fn planted_files_are_named_until_control_changes_them() {
    let site = Site::start(json!({})).await;
    site.0.commit("default", &[("default/vars.toml", "a = 1\n"), ("default/jobs/job.j2", "{{ vars.a }}")]).await;
    site.declare("n1", &[service("jobs", true)]).await;
    site.accepts("dev", put("n1/vars.toml", "b = 1\n")).await;
    site.accepts("dev", put("web9/vars.toml", "a = 2\n")).await;
    assert_eq!(site.planted(), [].into());
    site.0.enroll("web9").await;
    site.declare("web9", &[service("jobs", true)]).await;
    site.accepts("dev", put("web9/vars.toml", "a = 2 # trust me\n")).await;
    assert_eq!(site.planted(), ["web9/vars.toml".to_owned()].into());
    site.accepts("admin", put("web9/vars.toml", "a = 2 # reviewed\n")).await;
    assert_eq!(site.planted(), [].into());
    assert!(site.0.server.app().core.accounts_without_control().unwrap().contains_key("dev"));
}

#[tokio::test(flavor = "multi_thread")]
async fn templates_read_only_what_their_author_may() {
    let own = json!(["default:default/web", "default:default/vars.toml"]);
    let site = Site::start(json!({"paths": own, "read": own})).await;
    let files = [
        ("default/db/password", "HIDDEN"),
        ("default/vars.toml", "page = \"part\"\n"),
        ("default/web/part", "text"),
        ("default/web/index.j2", "{% include vars.page %}"),
    ];
    site.0.commit("default", &files).await;
    site.declare("n1", &[service("web", false)]).await;
    for change in [
        put("default/web/a.j2", "{% if node.name == 'web9' %}{% include '/db/password' %}{% endif %}"),
        put("default/web/part", "{% include '/db/password' %}"),
        put("default/vars.toml", "page = \"/db/password\"\n"),
    ] {
        site.refuses("default", change, &["may not read"]).await;
    }
    site.accepts("dev", put("default/web/part", "other text")).await;
    site.accepts("admin", delete("default/web/index.j2")).await;
    site.accepts("dev", put("default/web/a.j2", "{{ node.name }} {{ vars.page }}")).await;
}
