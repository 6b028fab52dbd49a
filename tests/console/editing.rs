//! Working on files by keyboard: what the scripts add to the forms of `ecconfigd/tests/console/files.rs`.

use lab::eventually;
use lab::network::in_own_network;
use lab::up::Cluster;
use serde_json::json;

use super::browser::{Browser, DESK, ESCAPE, PHONE, TAB};
use super::tour::{check_accessibility, check_width};

struct Author {
    browser: Browser,
    /// The address of the repository's pages.
    repo: String,
}

#[test]
#[ignore = "release tier"]
fn files_are_edited_without_losing_work() {
    in_own_network(|| {
        let (cluster, browser) = (Cluster::start(), Browser::start());
        browser.show_on(DESK);
        browser.open(&cluster.printed("log in  "));
        browser.wait_for("Last commits");
        let author = Author { browser, repo: format!("{}configuration/default", cluster.printed("console  ")) };
        author.commit_several_files();
        author.resolve_conflict_of_a_draft();
        author.rename_and_search();
        author.log_out_with_a_draft();
    });
}

impl Author {
    fn commit_several_files(&self) {
        let browser = &self.browser;
        self.open("/edit");
        self.fill("File", "default/web/site.toml\n");
        browser.wait_for("already exists");
        self.fill("File", "default/vars.toml");
        self.fill("Text", "a = 1\nport = \n");
        browser.wait_for("This would be refused");
        let marked = browser.run("return document.querySelector('.at-lines .is-error span').textContent", &[]);
        assert_eq!(marked, "port = ");
        self.check_page();
        self.fill("Text", "port = 25\n");
        browser.wait_for("This can be committed");
        self.fill("Message", "A port for web");
        browser.choose("Add to change");
        browser.wait_for("Your change to default");

        self.open("/edit");
        self.fill("File", "default/web/port.j2");
        self.fill("Text", &format!("port\n{TAB}{{{{ vars.port }}}}\n"));
        browser.wait_for("2 changed files");
        browser.choose("Add to change");
        browser.wait_for("Your change to default");
        browser.wait_for("2 changed files");
        self.fill("Upload to directory", "default/web");
        let upload = "const chosen = new DataTransfer(); chosen.items.add(new File(['\\0\\r\\n'], 'data')); \
             const field = document.querySelector('#upload'); field.files = chosen.files; \
             field.dispatchEvent(new Event('change'))";
        browser.run(upload, &[]);
        browser.wait_for("3 changed files");
        browser.choose("Try on nodes");
        browser.wait_for("The trial passed on 3 of 3 nodes");
        self.check_page();
        assert_eq!(self.file("default/web/data"), None);
        self.commit();
        browser.wait_for("A port for web");
        assert_eq!(self.file("default/web/port.j2").unwrap(), "port\n\t{{ vars.port }}\n");
        assert_eq!(self.file("default/web/data").unwrap(), "\0\r\n");
    }

    fn resolve_conflict_of_a_draft(&self) {
        let browser = &self.browser;
        self.commit_elsewhere("notes", "x 1\r\nb\nc\nd\ne\n");
        self.open("/edit/notes");
        self.fill("Text", "x 3\nb\nc\nd\ne\n");
        self.open("");
        browser.wait_for("You have 1 draft.");
        self.commit_elsewhere("notes", "x 2\r\nb\nc\nd\ntheirs\n");
        self.open("/edit/notes");
        browser.wait_for("Keep theirs");
        assert_eq!(browser.text().matches("Others have changed").count(), 1);
        self.check_page();
        browser.choose("Apply these choices to my text");
        browser.wait_for("This can be committed");
        browser.press(ESCAPE);
        self.commit();
        assert_eq!(self.file("notes").unwrap(), "x 3\r\nb\nc\nd\ntheirs\n");
    }

    fn rename_and_search(&self) {
        self.open("/rename/notes");
        self.fill("New path", "moved\n");
        self.browser.wait_for("Renamed from notes");
        assert_eq!(self.file("moved"), None);
        self.commit();
        for (page, words) in
            [("?find=THEIRS", "moved"), ("/rollback?to=2", "It deletes"), ("/commit/2?view=rendered", "n1")]
        {
            self.open(page);
            self.browser.wait_for(words);
            self.check_page();
        }
    }

    fn log_out_with_a_draft(&self) {
        self.open("/edit/moved");
        self.fill("Text", "private");
        self.wait_for_drafts(1);
        self.browser.choose("Log out");
        self.browser.wait_for("Password");
        self.wait_for_drafts(0);
    }

    fn open(&self, page: &str) {
        self.browser.open(&format!("{}{page}", self.repo));
        // As the link "Skip to the page" does. Each press of Tab costs two calls of the driver.
        self.browser.run("document.querySelector('#main').focus()", &[]);
    }

    fn fill(&self, label: &str, text: &str) {
        self.browser.tab_to(label);
        self.browser.press_with_control('a');
        self.browser.press(&format!("{text}{ESCAPE}"));
    }

    fn commit(&self) {
        self.browser.choose("Commit");
        self.browser.wait_for("On the nodes");
        self.wait_for_drafts(0);
    }

    fn wait_for_drafts(&self, count: u64) {
        let has_count = || (self.browser.run("return localStorage.length", &[]) == count).then_some(());
        eventually(&format!("the browser has {count} drafts"), has_count);
    }

    fn check_page(&self) {
        for screen in [PHONE, DESK] {
            self.browser.show_on(screen);
            check_width(&self.browser, screen);
        }
        check_accessibility(&self.browser, DESK);
    }

    fn file(&self, path: &str) -> Option<String> {
        let script =
            "return fetch('/api/v1/repos/default/files/' + arguments[0]).then(got => got.ok ? got.text() : null)";
        self.browser.run(script, &[json!(path)]).as_str().map(str::to_owned)
    }

    /// Commits through the API, past the editor and its drafts.
    fn commit_elsewhere(&self, path: &str, content: &str) {
        let script = "const repo = '/api/v1/repos/default/'; \
             const headers = { 'content-type': 'application/json', 'x-csrf-token': document.body.dataset.csrf }; \
             const body = head => JSON.stringify({ base: head.revision, message: 'Elsewhere', changes: [arguments[0]] }); \
             return fetch(repo + 'head').then(got => got.json()) \
               .then(head => fetch(repo + 'commits', { method: 'POST', headers, body: body(head) })).then(got => got.status)";
        assert_eq!(self.browser.run(script, &[json!({ "path": path, "content": content })]), 201);
    }
}
