//! A cluster in trouble: an edit by hand, a failing service and a dead machine. `content.sh` has what happens.

use lab::eventually;
use lab::network::in_own_network;
use serde_json::{Value, json};

use super::browser::{DESK, PHONE};
use super::tour::{Tour, check_accessibility};

/// The marks of each row of the grid.
const GRID: &str = "return [...document.querySelectorAll('.grid tbody tr')].map(row => \
    [row.cells[0].innerText, ...[...row.querySelectorAll('.mark')].map(mark => mark.ariaLabel)].join(', '))";

#[test]
#[ignore = "release tier"]
fn edits_are_shown_kept_and_discarded() {
    in_own_network(|| {
        let tour = Tour::start();
        tour.run("add_services");
        tour.wait_for_grid(&["n1, healthy", "n2, healthy", "n3, healthy"].map(with_other_services));
        tour.run("edit_by_hand; eccfg wait || true; echo 'the queue is stuck' > n3/mail-fault");
        tour.wait_for_grid(&["n3, failing", "n2, waits for a decision", "n1, healthy"].map(with_other_services));
        tour.check_both_screens();
        tour.run("rm n3/mail-fault");
        tour.read_the_one_cause();
        tour.keep_what_was_shown();
        tour.discard();
        tour.keep_for_all_nodes();
        tour.hide_secrets();
        assert_eq!(tour.browser.complaints(), [] as [&str; 0]);
        tour.refuse_without_control();
    });
}

#[test]
#[ignore = "release tier"]
fn nothing_of_a_dead_machine_is_green() {
    in_own_network(|| {
        let tour = Tour::start();
        tour.run("add_services");
        tour.open("", "up to date");
        let programs = tour.run("programs_of n3");
        tour.cluster.kill_server("n3");
        tour.run(&format!("kill -KILL {programs}"));

        tour.open("", "The agent of a node is unreachable: n3");
        tour.browser.wait_for("unknown on n3");
        assert_eq!(tour.count(".cause"), 1, "{}", tour.browser.text());
        tour.open("logs", "unknown on n3");
        assert_eq!(tour.count("main .good"), 0);
        tour.open("nodes/n3", "silent, was");
        assert_eq!(tour.count("main section .good, main table .good"), 0);
        let dead = "n3, unknown, unknown, unknown".to_owned();
        tour.wait_for_grid(&[dead, with_other_services("n1, healthy"), with_other_services("n2, healthy")]);
    });
}

#[test]
#[ignore = "release tier"]
fn followed_search_has_one_row_for_each_match() {
    const ROWS: &str = "return [...document.querySelectorAll('#lines tr')].map(row => row.cells[2].innerText)";
    const HEIGHTS: &str =
        "return new Set([...document.querySelectorAll('#lines tr')].map(row => row.offsetHeight)).size";
    in_own_network(|| {
        let tour = Tour::start();
        let long = format!("Deferred{}", " again".repeat(100));
        let lines = format!(
            "on n2 logd send web <<'END'\nsent\n<22>1 2027-01-05T03:00:00Z n2 smtp 7 - - {long}\n\
             Jan  5 03:00:00 n2 smtp[8]: deferred\n<22>1 2027-01-05T03:00:00Z switch - - - [a b=\"c\"] deferred\nEND"
        );
        let matches = [format!("smtp[7]: {long}"), "smtp[8]: deferred".into(), "switch deferred [a b=\"c\"]".into()];
        tour.run(&lines);
        tour.open("logs/web?mode=words&find=deferred", "3 matching lines");
        tour.choose("Follow", "New matches appear");
        tour.run(&lines);
        let twice = json!([matches.clone(), matches].concat());
        eventually("the new matches are shown", || (tour.browser.run(ROWS, &[]) == twice).then_some(()));
        assert_eq!(tour.browser.run(HEIGHTS, &[]), 1);
        tour.check_both_screens();
        assert_eq!(tour.browser.complaints(), [] as [&str; 0]);
    });
}

#[test]
#[ignore = "release tier"]
fn shown_ca_and_command_clone_the_repository() {
    in_own_network(|| {
        let tour = Tour::start();
        tour.open("configuration/default", "Clone");
        tour.choose("Clone", "Download ca.pem");
        tour.check_both_screens();
        let ca =
            tour.browser.run("return fetch(document.querySelector('[download]').href).then(file => file.text())", &[]);
        tour.browser.click(".shell .copy");
        let (ca, clone) = (ca.as_str().unwrap(), tour.browser.clipboard());
        let password = "git config --global credential.helper \"store --file $PWD/git-credentials\"";
        let script = format!(
            "{password}; unset GIT_SSL_CAINFO; cd; echo '{ca}' > ca.pem; {}; ls default/default/web",
            clone.as_str().unwrap()
        );
        assert_eq!(tour.run(&format!("export GIT_CONFIG_GLOBAL=~/.gitconfig; {script}")), "site.toml\n");
    });
}

/// Adds the marks of `motd` and `web`, which have nothing to probe.
fn with_other_services(row: &str) -> String {
    format!("{row}, installed, installed")
}

impl Tour {
    fn count(&self, selector: &str) -> Value {
        self.browser.run("return document.querySelectorAll(arguments[0]).length", &[json!(selector)])
    }

    fn check_both_screens(&self) {
        check_accessibility(&self.browser, DESK);
        self.check();
    }

    fn wait_for_grid(&self, rows: &[String]) {
        eventually(&format!("the grid has {rows:?}"), || {
            self.open("services", "Services");
            (self.browser.run(GRID, &[]) == json!(rows)).then_some(())
        });
    }

    fn wait_for_file(&self, path: &str, words: &str) {
        eventually(&format!("{path} has {words}"), || {
            self.run(&format!("cat {path} || true")).contains(words).then_some(())
        });
    }

    fn committed(&self, path: &str) -> String {
        let read = "return fetch(`/api/v1/repos/default/files/${arguments[0]}`).then(file => file.text())";
        self.browser.run(read, &[json!(path)]).as_str().unwrap().to_owned()
    }

    fn read_the_one_cause(&self) {
        const BROKEN_WORDS: &str =
            "return [...document.querySelectorAll('.command > span')].filter(word => word.offsetHeight > 30).length";
        self.open("", "1 problem");
        assert!(!self.browser.text().contains("Related"), "the line is closed");
        self.browser.click(".cause summary");
        self.browser.wait_for("Related: Files were edited by hand");
        assert!(!self.browser.text().contains('`'));
        self.check_both_screens();
        self.browser.show_on(PHONE);
        assert_eq!(self.browser.run(BROKEN_WORDS, &[]), 0);
        self.browser.show_on(DESK);
        self.browser.choose("Copy eccfg node diff n2 mail");
        eventually("the command is copied", || (self.browser.clipboard() == "eccfg node diff n2 mail").then_some(()));
    }

    fn keep_what_was_shown(&self) {
        self.open("nodes/n2", "Retry…");
        self.choose("Show the difference", "message_size_limit = 52428800");
        assert!(self.browser.text().contains("These files block r5 of default"));
        self.check_both_screens();
        self.run("echo 'later = yes' >> n2/mail/main.cf");
        self.choose("Keep", "Adopt mail from n2");
        let shown = "relayhost = smtp.example.com\nmessage_size_limit = 52428800\nbiff = no\n";
        assert_eq!(self.committed("n2/mail/main.cf"), shown);
        assert!(self.committed("default/mail/main.cf").contains("20480000"));
        // The later edit is not lost to that commit.
        self.browser.wait_for("waits for a decision");
        self.open("nodes/n2/edits", "later = yes");
        self.choose("Keep", "3 of 3 run it");
        assert_eq!(self.committed("n2/mail/main.cf"), format!("{shown}later = yes\n"));
    }

    fn discard(&self) {
        self.run("echo 'mistake = yes' >> n2/mail/main.cf");
        self.open("nodes/n2/edits", "mistake = yes");
        self.choose("Discard…", "mail/main.cf gets the version of the repository");
        self.browser.agree();
        self.browser.wait_for("Configuration as this node reads it");
        assert_eq!(self.run("cat n2/mail/main.cf"), self.committed("n2/mail/main.cf"));
        self.open("", "All is well");
    }

    fn keep_for_all_nodes(&self) {
        self.run("echo 'Closed today' > n1/motd/text");
        self.open("nodes/n1/edits", "Closed today");
        self.browser.run("document.querySelector('[name=layer]').value = 'default'", &[]);
        self.choose("Keep", "On 3 nodes");
        self.browser.agree();
        self.wait_for_file("n3/motd/text", "Closed today");
        self.open("", "All is well");
    }

    fn hide_secrets(&self) {
        self.run("use_secret");
        self.wait_for_file("n2/mail/password", "value-of-the-key");
        self.run("echo '# renewed' >> n2/mail/password; cat n2/mail/password >> n2/mail/main.cf");
        self.open("nodes/n2/edits", "main.cf is neither shown nor kept");
        assert!(self.browser.text().contains("password is neither shown nor kept"));
        assert_eq!(self.count("[name=shown], .diff"), 0);
        assert_eq!(self.count("form[action$=discard]"), 1);
        assert!(!self.browser.run("return document.body.innerHTML", &[]).to_string().contains("value-of-the-key"));
    }

    fn refuse_without_control(&self) {
        self.run("eccfg user add dev --password-stdin --role committer <<<'a-long-password'; echo Mine > n3/motd/text");
        self.browser.forget_cookies();
        self.open("login", "Password");
        self.browser.tab_to("User");
        self.browser.press("dev\ta-long-password\n");
        self.browser.wait_for("Log out");
        self.open("nodes/n3/edits", "motd/text");
        assert!(self.browser.text().contains("dev may not") && !self.browser.text().contains("Mine"));
        assert_eq!(self.count("main form"), 0);
        let discard = "return fetch('/nodes/n3/edits/discard', { method: 'POST', \
            body: new URLSearchParams({ csrf: document.body.dataset.csrf }) }).then(answer => answer.status)";
        assert_eq!(self.browser.run(discard, &[]), 403);
    }
}
