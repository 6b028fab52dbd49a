//! A tour through the console by keyboard, with a check of every page that it passes.

use lab::eventually;
use lab::network::in_own_network;
use lab::up::Cluster;
use serde_json::json;

use super::browser::{Browser, DESK, ESCAPE, PHONE, Screen};

/// Pages that show a cluster after its first commits.
pub const PAGES: [&str; 30] = [
    "/",
    "/nodes",
    "/nodes/n1",
    "/nodes/n1/edits",
    "/nodes/n1/documents/logd.toml",
    "/configuration",
    "/configuration/default",
    "/configuration/default/file/default/web/site.toml",
    "/configuration/default/edit/default/web/site.toml",
    "/configuration/default/blame/default/web/site.toml",
    "/configuration/default/history",
    "/configuration/default/clone",
    "/configuration/default/commit/2",
    "/configuration/default/compare?from=1&to=2",
    "/examination",
    "/services",
    "/secrets",
    "/blocks",
    "/rollouts",
    "/rollouts/default",
    "/addresses",
    "/addresses/10.0.0.100",
    "/logs",
    "/logs/web",
    "/counters",
    "/commands",
    "/timeline",
    "/accounts",
    "/accounts/users/admin",
    "/audit",
];

/// A cluster, and a browser that is logged in as its administrator.
pub struct Tour {
    pub browser: Browser,
    pub cluster: Cluster,
}

impl Tour {
    pub fn start() -> Tour {
        let tour = Tour { cluster: Cluster::start(), browser: Browser::start() };
        tour.browser.show_on(DESK);
        tour.browser.open(&tour.cluster.printed("log in  "));
        tour.browser.wait_for("Last commits");
        tour
    }

    /// Runs commands, which may be the functions of `content.sh`.
    pub fn run(&self, commands: &str) -> String {
        self.cluster.shell(&format!(". '{}/tests/console/content.sh'; {commands}", env!("CARGO_MANIFEST_DIR")))
    }

    /// Opens a page again and again until it has these words.
    pub fn open(&self, page: &str, words: &str) {
        eventually(&format!("/{page} shows {words:?}"), || {
            self.browser.open(&format!("{}{page}", self.cluster.printed("console  ")));
            self.browser.text().contains(words).then_some(())
        });
    }

    pub fn choose(&self, name: &str, words: &str) {
        self.browser.choose(name);
        self.browser.wait_for(words);
    }

    /// Checks the page on a phone.
    pub fn check(&self) {
        self.browser.show_on(PHONE);
        check_width(&self.browser, PHONE);
        check_accessibility(&self.browser, PHONE);
        self.browser.show_on(DESK);
    }
}

/// Runs axe-core on the page. Its file is that of the npm package.
pub fn check_accessibility(browser: &Browser, screen: Screen) {
    let axe = lab::node_modules().join("axe-core/axe.min.js");
    browser.run(&std::fs::read_to_string(axe).unwrap(), &[]);
    let found = browser.run(
        "return axe.run().then(results => results.violations.map(rule => [rule.id, rule.nodes.map(node => node.html + ' ' + node.failureSummary)]))",
        &[],
    );
    assert_eq!(found, json!([]), "{screen:?} {}: {found:#}", browser.address());
}

/// A page that is wider than the screen has to be moved to be read.
pub fn check_width(browser: &Browser, screen: Screen) {
    // On a phone, `innerWidth` grows with the page.
    let excess = browser.run("return document.documentElement.scrollWidth - arguments[0]", &[json!(screen.width)]);
    assert!(excess.as_i64().unwrap() <= 0, "{screen:?} {}: {excess} pixels too wide", browser.address());
}

/// On a phone the navigation is one row, whose menus open and close by keyboard.
fn check_menus(browser: &Browser) {
    const ROWS: &str = "const shown = [...document.querySelectorAll('.top nav :is(a, button)')].filter(e => e.checkVisibility()); \
        return [shown.length, new Set(shown.map(e => Math.round(e.getBoundingClientRect().top))).size]";
    for screen in [Screen { width: 320, ..PHONE }, Screen { width: 800, ..DESK }, PHONE] {
        browser.show_on(screen);
        assert_eq!(browser.run(ROWS, &[]), json!([5, 1]), "{screen:?}");
        check_width(browser, screen);
    }
    browser.choose("Traffic");
    assert_eq!(browser.run(ROWS, &[]), json!([9, 2]));
    check_accessibility(browser, PHONE);
    browser.press(ESCAPE);
    assert_eq!(browser.run(ROWS, &[]), json!([5, 1]));
    browser.choose("Cluster");
    browser.choose("Nodes");
    eventually("the menu has led to the nodes", || browser.address().ends_with("/nodes").then_some(()));
    browser.show_on(DESK);
    eventually("a wide screen shows all pages", || (browser.run(ROWS, &[]) == json!([14, 1])).then_some(()));
}

#[test]
#[ignore = "system tier"]
fn tour_by_keyboard_on_a_cluster() {
    in_own_network(|| {
        let (cluster, browser) = (Cluster::start(), Browser::start());
        browser.show_on(DESK);
        let (console, link) = (cluster.printed("console  "), cluster.printed("log in  "));
        browser.open(&link);
        browser.wait_for("Last commits");
        assert_eq!(browser.address(), console, "the secret is not in the address");
        check_menus(&browser);

        // A commit: written, refused, corrected, followed to the nodes.
        browser.choose("Configuration");
        browser.choose("default");
        for name in ["default/", "web/", "site.toml", "Edit"] {
            browser.wait_for(name);
            browser.choose(name);
        }
        browser.tab_to("Text");
        browser.press_with_control('a');
        browser.press("title = \"Typed\"\nmessage = \nmessage");
        browser.wait_for("This would be refused");
        browser.press_with_control('a');
        browser.press("title = \"Typed\"\nmessage = \"by hand\"\n");
        browser.wait_for("This can be committed");
        browser.press(ESCAPE);
        browser.tab_to("Message");
        browser.press("Greet from the keyboard");
        browser.choose("Commit");
        browser.wait_for("3 of 3 run it");
        browser.wait_for("Greet from the keyboard");
        browser.choose("Revert this commit…");
        browser.wait_for("It changes 1 file.");
        browser.choose("Revert and commit");
        browser.wait_for("3 of 3 run it");

        // The virtual address: moved, used, and its users logged and counted.
        browser.choose("Addresses");
        browser.wait_for("10.0.0.100");
        browser.choose("Move…");
        browser.agree();
        browser.wait_for("moved there by an operator");
        [("/", 200), ("/nowhere", 404), ("/", 200)].iter().for_each(|(path, status)| cluster.visit_web(path, *status));
        browser.choose("Logs");
        browser.choose("web");
        let log = format!("{console}logs/web");
        eventually("the log is open", || (browser.address() == log).then_some(()));
        // The page has the lines of the moment when it was opened.
        eventually("the visit is in the log", || {
            browser.open(&log);
            (browser.text().matches("GET / ").count() > 1).then_some(())
        });
        browser.tab_to("as");
        browser.press("r");
        browser.tab_to("Find");
        browser.press("get / .* 40[0-9]\n");
        browser.wait_for("No line matches");
        browser.tab_to("Find");
        browser.press_with_control('a');
        browser.press("get .* 40[0-9]");
        browser.tab_to("Lines around each match");
        browser.press("w");
        browser.choose("Show");
        browser.wait_for("GET /nowhere");
        let text = browser.text();
        let around = text.split_once("GET /nowhere").map(|(before, after)| [before, after]).unwrap();
        assert!(around.iter().all(|lines| lines.contains("GET / ")), "{text}");
        browser.tab_to("Find");
        browser.press_with_control('a');
        browser.press("get / .* 20[0-9]\n");
        browser.wait_for("GET / ");

        browser.choose("Commands");
        browser.tab_to("Command");
        browser.press("logd version\n");
        browser.wait_for("n1, n2, n3");

        for (number, page) in PAGES.into_iter().enumerate() {
            browser.open(&format!("{}{page}", console.trim_end_matches('/')));
            let screens = if number % 2 == 0 { [DESK, PHONE] } else { [PHONE, DESK] };
            for screen in screens {
                browser.show_on(screen);
                check_width(&browser, screen);
            }
            // The slow part, on every other page for a phone.
            check_accessibility(&browser, screens[1]);
        }

        // Last, because a window of counts has to end first.
        browser.show_on(DESK);
        let counters = format!("{console}counters");
        eventually("the clients are counted", || {
            browser.open(&counters);
            browser.text().contains("10.0.0.254").then_some(())
        });
        check_accessibility(&browser, DESK);
        for block in ["Networks", "10.0.0.0/8", "10.0.0.0/16", "10.0.0.0/24", "10.0.0.254"] {
            browser.choose(block);
        }
        browser.wait_for("The address is on no list.");
        check_accessibility(&browser, PHONE);
        assert_eq!(browser.complaints(), [] as [&str; 0]);

        // The server behind an open page ends: the page goes on at another one, with its login.
        browser.open(&format!("{console}nodes"));
        browser.wait_for("Heard");
        cluster.kill_server("n1");
        eventually("the page is at another server", || (!browser.address().starts_with(&console)).then_some(()));
        browser.wait_for("answered by n");
        assert!(browser.address().ends_with("/nodes"), "{}", browser.address());
    });
}
