//! From an alert and a block to their lines, and the timeline after the alert has ended.

use lab::eventually;
use lab::network::in_own_network;
use lab::up::Cluster;

use super::browser::{Browser, DESK, PHONE};
use super::tour::{check_accessibility, check_width};

const MESSAGE: &str = "oom: 1 or more lines within 10m in the log web";

/// Opens a page again and again until its text has a property, and returns that text.
fn open(browser: &Browser, address: &str, has: impl Fn(&str) -> bool) -> String {
    eventually(address, || {
        browser.open(address);
        Some(browser.text()).filter(|text| has(text))
    })
}

#[test]
#[ignore = "release tier"]
fn alarms_lead_to_lines_and_stay_in_timeline() {
    in_own_network(|| {
        let (cluster, browser) = (Cluster::start(), Browser::start());
        let console = cluster.printed("console  ");
        browser.show_on(DESK);
        browser.open(&cluster.printed("log in  "));
        browser.wait_for("Last commits");
        cluster
            .shell(&format!(". '{}/tests/console/content.sh'; add_reader; raise_alarms", env!("CARGO_MANIFEST_DIR")));

        open(&browser, &format!("{console}blocks"), |text| text.contains(MESSAGE) && text.contains("203.0.113.9"));
        browser.choose("Show the lines");
        browser.wait_for("Killed process 7");
        assert!(!browser.text().contains("wrong password"));
        open(&browser, &format!("{console}blocks"), |text| text.contains("203.0.113.9"));
        browser.choose("Lines of 203.0.113.9");
        browser.wait_for("wrong password from 203.0.113.9");
        assert!(!browser.text().contains("203.0.113.99"));

        browser.choose("Timeline");
        browser.wait_for(MESSAGE);
        let has_ended = |text: &str| {
            let row = text.split_once(MESSAGE).and_then(|(_, rest)| rest.split_once("UTC"));
            row.is_some_and(|(row, _)| !row.contains("not yet"))
        };
        let text = open(&browser, &format!("{console}timeline"), has_ended);
        assert!(text.find("Watch the log").unwrap() < text.find(MESSAGE).unwrap(), "{text}");
        for screen in [PHONE, DESK] {
            browser.show_on(screen);
            check_width(&browser, screen);
            check_accessibility(&browser, screen);
        }
        for (since, shown) in [("some day\n", "not a time such as"), ("2999-01-01\n", "no finding and no commit")] {
            browser.tab_to("Since");
            browser.press_with_control('a');
            browser.press(since);
            browser.wait_for(shown);
            assert!(!browser.text().contains(MESSAGE));
        }
        assert_eq!(browser.complaints(), [] as [&str; 0]);

        // This account may read neither the logs nor `cidr.toml`.
        browser.forget_cookies();
        browser.open(&format!("{console}login"));
        browser.tab_to("User");
        browser.press("rita\ta-long-password\n");
        browser.wait_for("Log out");
        browser.choose("Timeline");
        browser.wait_for("lines-matched");
        let text = browser.text();
        assert!(text.contains("the details are hidden from your account"), "{text}");
        assert!(!text.contains("oom") && !text.contains("Watch the log"), "{text}");
    });
}
