//! Working on files: drafts, conflicts, going back, differences, search, and what an account with limits sees.

use ec_wire::{ServiceDeclaration, StepReport};
use serde_json::{Value, json};

use super::{Browser, Page};
use crate::steps::{self, SHAPES, THEIRS};
use crate::support::{PASSWORD, TestServer};

const EDIT: &str = "/configuration/default/edit";
const BACK: &str = "/configuration/default/rollback";

async fn file(server: &TestServer, path: &str) -> Option<String> {
    let response = server.get(&format!("/api/v1/repos/default/files/{path}")).await;
    if response.status() == 404 { None } else { Some(response.text().await.unwrap()) }
}

async fn declare_web(server: &TestServer, node: &str) {
    let web = ServiceDeclaration { name: "web".into(), installs: vec!["web".into()], ..Default::default() };
    let report = json!({"program": "agent", "serial": 1, "state": "healthy", "steps": [StepReport::declaring(&web)]});
    assert_eq!(server.post(&format!("/api/v1/nodes/{node}/report"), &report).await.status(), 204);
}

fn draft(kind: &str, base: u64, path: &str, to: &str, text: &str) -> Value {
    json!({ "kind": kind, "base": base, "path": path, "to": to, "text": text })
}

async fn send(browser: &mut Browser<'_>, step: &str, drafts: &[Value]) -> Page {
    let drafts: Vec<String> = drafts.iter().map(Value::to_string).collect();
    let mut fields = vec![("step", step)];
    fields.extend(drafts.iter().map(|draft| ("draft", draft.as_str())));
    browser.submit(EDIT, EDIT, &fields).await
}

#[tokio::test]
async fn drafts_of_several_bases_make_one_commit() {
    let server = TestServer::start().await;
    let mut browser = Browser::logged_in(&server).await;
    server.commit("default", &[("a", "1\r\n2\n3\r4\r\n5\n6"), ("dir/b", "b\n"), ("c", "c\n")]).await;
    server.commit("default", &[("a", "1\r\n2\n3\r4\r\n5\ntheirs")]).await;
    let drafts = [
        draft("edit", 2, "a", "moved", "mine\n2\n3\n4\n5\n6"),
        draft("rename", 2, "dir", "other", ""),
        draft("edit", 3, "dir/b", "dir/b", "edited\n"),
        draft("delete", 2, "c", "c", ""),
        draft("upload", 1, "data", "data", "AA0K"),
    ];
    send(&mut browser, "check", &drafts).await.has(200, &["changed files", "This is a binary file"]);
    assert_eq!(server.head("default").await, 3);
    send(&mut browser, "commit", &drafts).await.has(303, &[]);
    assert_eq!(server.head("default").await, 4);
    for (path, text) in [("moved", "mine\r\n2\n3\r4\r\n5\ntheirs"), ("other/b", "edited\n"), ("data", "\0\r\n")] {
        assert_eq!(file(&server, path).await.as_deref(), Some(text));
    }
    for path in ["a", "dir/b", "c"] {
        assert_eq!(file(&server, path).await, None);
    }
}

#[tokio::test]
async fn no_draft_replaces_unseen_content() {
    let server = TestServer::start().await;
    let mut browser = Browser::logged_in(&server).await;
    server.commit("default", &[("a", "old\n"), ("b", "b\n")]).await;
    server.commit("default", &[("a", "new\n")]).await;
    for (draft, words) in [
        (draft("edit", 3, "", "a", ""), "a already exists"),
        (draft("edit", 1, "", "a", "x"), "a already exists"),
        (draft("edit", 3, "b", "a", "x"), "a already exists"),
        (draft("rename", 3, "b", "a", ""), "a already exists"),
        (draft("upload", 2, "a", "a", "AA=="), "Others have changed a"),
        (draft("delete", 2, "a", "a", ""), "Others have changed a"),
    ] {
        send(&mut browser, "commit", &[draft]).await.has(409, &[words]);
    }
    let twice = [draft("edit", 3, "", "x", "1"), draft("edit", 3, "", "x", "2")];
    send(&mut browser, "commit", &twice).await.has(422, &["two drafts of x"]);
    assert_eq!(server.head("default").await, 3);
}

#[tokio::test]
async fn resolving_a_conflict_keeps_their_other_lines() {
    let server = TestServer::start().await;
    let mut browser = Browser::logged_in(&server).await;
    server.commit("default", &[("a", "x 1\nb\nc\nd\ne\n")]).await;
    server.commit("default", &[("a", "x 2\nb\nc\nd\ntheirs\n")]).await;
    let form = [("base", "2"), ("path", "a"), ("to", "a"), ("text", "x 3\nb\nc\nd\ne\n")];
    let conflict = browser.submit(EDIT, EDIT, &[&form[..], &[("step", "commit")]].concat()).await;
    conflict.has(409, &["x <mark>3</mark>", "x <mark>2</mark>", "x 3\nb\nc\nd\ne\n</textarea>"]);
    for (keep, lines) in [("mine", "x 3"), ("theirs", "x 2"), ("both", "x 3\nx 2")] {
        let choice = [("step", "rebase"), ("onto", "3"), ("keep-1", keep)];
        let resolved = browser.submit(EDIT, EDIT, &[&form[..], &choice[..]].concat()).await;
        resolved.has(200, &[&format!(">\n{lines}\nb\nc\nd\ntheirs\n</textarea>")]);
        assert_eq!(resolved.value("base"), "3");
    }
    send(&mut browser, "commit", &[draft("delete", 3, "a", "a", "")]).await.has(303, &[]);
    browser.submit(EDIT, EDIT, &form).await.has(200, &["Keep my text as a new file"]);
}

#[tokio::test]
async fn going_back_commits_only_what_was_previewed() {
    let server = TestServer::start().await;
    let mut browser = Browser::logged_in(&server).await;
    declare_web(&server, "n1").await;
    let path = "default/web/a";
    for text in ["1\n2\n3\n4\n", "bad\n2\n3\n4\n", "bad\n2\n3\nlater\n"] {
        server.commit("default", &[(path, text)]).await;
    }
    browser.get(&format!("{BACK}?to=1")).await.has(200, &["It deletes 1 file.", "It changes web on n1."]);
    browser.get(&format!("{BACK}?to=1&head=4&step=commit")).await.has(200, &[]);
    let outdated = browser.submit(EDIT, BACK, &[("to", "1"), ("head", "3"), ("step", "commit")]).await;
    outdated.has(200, &["r4 arrived after your preview"]);
    assert_eq!(server.head("default").await, 4);

    let conflict = browser.get(&format!("{BACK}?revert=2")).await;
    conflict.has(200, &["Later commits have changed"]);
    assert!(!conflict.text.contains("value=\"commit\""));
    browser.submit(EDIT, BACK, &[("revert", "3"), ("head", "4"), ("step", "commit")]).await.has(303, &[]);
    assert_eq!(file(&server, path).await.unwrap(), "1\n2\n3\nlater\n");
    browser.submit(EDIT, BACK, &[("to", "1"), ("head", "5"), ("step", "commit")]).await.has(303, &[]);
    assert_eq!(file(&server, path).await, None);
    browser.get(&format!("{BACK}?to=1")).await.has(409, &["nothing to roll back"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_show_and_revert_a_whole_push() {
    let server = TestServer::start().await;
    let mut browser = Browser::logged_in(&server).await;
    declare_web(&server, "n1").await;
    let files = ["default/web/one", "default/web/two"];
    for shape in SHAPES {
        let revision = steps::push(&server, shape, &files).await;
        let address = format!("/configuration/default/commit/r{revision}");
        let page = browser.get(&address).await;
        page.has(200, &[files[0], files[1], "has brought several commits"]);
        assert!(!page.text.contains(THEIRS), "{shape:?}: {}", page.text);
        let effect = server.json("/api/v1/repos/default/effect").await.to_string();
        assert!(effect.contains("web/one") && effect.contains("web/two"), "{shape:?}: {effect}");

        let (mine, theirs) = (format!("commit/r{revision}\""), format!("commit/r{}\"", revision - 1));
        browser.get("/").await.has(200, &[&mine, &theirs]);
        browser.get(&format!("/configuration/default/file/{}", files[0])).await.has(200, &[&mine]);
        browser.get(&format!("/configuration/default/file/{THEIRS}")).await.has(200, &[&theirs]);
        let rollouts = [revision, revision - 1].map(|number| format!("/rollouts/default/{number}\""));
        browser.get("/rollouts/default").await.has(200, &rollouts.each_ref().map(String::as_str));

        let commit = page.text.split_once("rollback?revert=").unwrap().1.split('"').next().unwrap();
        let head = revision.to_string();
        browser
            .submit(EDIT, BACK, &[("revert", commit), ("head", head.as_str()), ("step", "commit")])
            .await
            .has(303, &[]);
        assert_eq!((file(&server, files[0]).await, file(&server, files[1]).await), (None, None), "{shape:?}");
        assert!(file(&server, THEIRS).await.unwrap().contains(&format!("{shape:?}")));
    }
}

#[tokio::test]
async fn revert_with_own_message_keeps_neighbouring_line() {
    let server = TestServer::start().await;
    let path = "default/vars.toml";
    for text in ["a = 1\nb = 1\n", "a = 2\nb = 1\n", "a = 2\nb = 2\n"] {
        server.commit("default", &[(path, text)]).await;
    }
    let mut browser = Browser::logged_in(&server).await;
    let fields = [("revert", "3"), ("head", "4"), ("message", "Too many"), ("step", "commit")];
    browser.submit(EDIT, BACK, &fields).await.has(303, &[]);
    assert_eq!(file(&server, path).await.as_deref(), Some("a = 1\nb = 2\n"));
}

#[tokio::test]
async fn nodes_with_equal_changes_form_a_group() {
    let server = TestServer::start().await;
    declare_web(&server, "n1").await;
    for node in ["n2", "n3", "n4"] {
        server.enroll(node).await;
        declare_web(&server, node).await;
    }
    let template = ("default/web/a.j2", "{{ node.name }}\nport {{ vars.port }}\n");
    server.commit("default", &[template, ("default/vars.toml", "port = 1\n"), ("n4/vars.toml", "port = 4\n")]).await;
    server.commit("default", &[("default/vars.toml", "port = 2\n"), ("n3/vars.toml", "port = 3\n")]).await;
    let page = Browser::logged_in(&server).await.get("/configuration/default/commit/3?view=rendered").await;
    page.has(200, &["web on n1 and n2<", "port <mark>2</mark>", "web on n3<", "port <mark>3</mark>"]);
    assert_eq!(page.text.matches("<h2>web on").count(), 2, "n4 keeps its own value");
}

#[tokio::test]
async fn differences_show_numbers_words_and_invisible_characters() {
    let server = TestServer::start().await;
    let mut browser = Browser::logged_in(&server).await;
    server.commit("default", &[("ä b", "1\n2\n3\n4\n5\nallow user\nend\n")]).await;
    server.commit("default", &[("ä b", "1\n2\n3\n4\n5\n# why\nallow \u{202e}user\nend\r\n")]).await;
    let page = browser.get("/configuration/default/commit/3").await;
    let line = "<i data-n=\"7\"></i><ins>allow <mark><span class=\"invisible\">U+202E</span></mark>user</ins>";
    page.has(200, &["<code>ä b</code>", line, "invisible characters", "CRLF"]);
    assert!(!page.text.contains('\u{202e}'));
}

#[tokio::test]
async fn large_texts_say_so_on_small_pages() {
    let server = TestServer::start().await;
    let mut browser = Browser::logged_in(&server).await;
    let line = "x".repeat(1023) + "\n";
    let (long, huge) = (line.repeat(1100), line.repeat(4100));
    server.commit("default", &[("huge", huge.as_str()), ("long", long.as_str()), ("short", "still shown\n")]).await;
    for (address, status, words) in [
        ("commit/2", 200, vec!["too large to compare", "Show only this file", "still shown"]),
        ("file/long", 200, vec!["too large to edit", "Continue at line"]),
        ("edit/long", 409, vec!["too large to edit"]),
    ] {
        let page = browser.get(&format!("/configuration/default/{address}")).await;
        page.has(status, &words);
        assert!(page.text.len() < 500_000, "{address}: {} bytes", page.text.len());
    }
}

#[tokio::test]
async fn search_continues_after_a_full_page() {
    let server = TestServer::start().await;
    let paths: Vec<String> = (10..61).map(|number| format!("f{number}")).collect();
    let files: Vec<(&str, &str)> = paths.iter().map(|path| (path.as_str(), "ä\na Needle\n")).collect();
    server.commit("default", &files).await;
    let mut browser = Browser::logged_in(&server).await;
    browser.get("/configuration/default?find=needle").await.has(200, &["a <mark>Needle</mark>", "#L2", "next=f59"]);
    let rest = server.json("/api/v1/repos/default/search?text=NEEDLE&after=f59").await;
    let last = json!({ "path": "f60", "count": 1, "lines": [{ "number": 2, "text": "a Needle" }] });
    assert_eq!(rest, json!({ "files": [last], "too_large": [] }));
}

#[tokio::test]
async fn limited_account_learns_nothing_of_hidden_files() {
    let server = TestServer::start().await;
    let own = ["default:default/web"];
    server.add_account("carl", json!({"role": "committer", "paths": own, "read": own})).await;
    declare_web(&server, "n1").await;
    let files = [("default/web/a.j2", "word {{ vars.word }}\n"), ("default/vars.toml", "word = \"MARKER\"\n")];
    server.commit("default", &files).await;
    server.commit("default", &[("default/MARKER", "word\n")]).await;
    let mut admin = Browser::logged_in(&server).await;
    let mut carl = Browser::new(&server);
    carl.post("/login", &[("username", "carl"), ("password", PASSWORD)]).await.has(303, &[]);
    for (address, shown, hidden) in [
        ("?find=word", "default/web/a.j2", "MARKER"),
        ("", "commit/r2", "commit/r3"),
        ("/commit/2?view=rendered", "is not shown for n1", "MARKER"),
        ("/rollback?to=1", "It deletes 1 file.", "MARKER"),
        ("/delete/default/web/a.j2", "It may change services on n1", "MARKER"),
    ] {
        let address = format!("/configuration/default{address}");
        admin.get(&address).await.has(200, &[hidden]);
        let page = carl.get(&address).await;
        page.has(200, &[shown]);
        assert!(!page.text.contains(hidden), "{address}: {}", page.text);
    }
    carl.get("/api/v1/repos/default/effect").await.has(403, &[]);
    carl.get("/api/v1/repos/default/search?text=word&path=default/MARKER").await.has(200, &["\"files\":[]"]);
}

#[tokio::test]
async fn unreadable_file_is_neither_quoted_nor_replaced() {
    let server = TestServer::start().await;
    server.add_account("will", json!({"role": "committer", "read": ["default:default/web"]})).await;
    server.commit("default", &[("default/db/a", "MARKER\n")]).await;
    let changes = json!([{ "path": "default/db/a", "content": "x" }, { "path": "default/web/a", "content": "shown" }]);
    let request = server.anonymous(reqwest::Method::POST, "/api/v1/repos/default/dry-run");
    let request =
        request.basic_auth("will", Some(PASSWORD)).json(&json!({ "base": 2, "message": "m", "changes": changes }));
    let answer = request.send().await.unwrap().text().await.unwrap();
    assert!(answer.contains("+shown") && !answer.contains("MARKER"), "{answer}");
    let mut browser = Browser::new(&server);
    browser.post("/login", &[("username", "will"), ("password", PASSWORD)]).await.has(303, &[]);
    send(&mut browser, "commit", &[draft("edit", 2, "", "default/db/a", "x")]).await.has(403, &["will may not read"]);
}
