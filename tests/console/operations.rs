//! A tour through the pages for operations, by keyboard. `content.sh` has what happens in the cluster meanwhile.

use lab::eventually;
use lab::network::in_own_network;

use super::tour::Tour;

#[test]
#[ignore = "release tier"]
fn operations_by_keyboard_on_a_cluster() {
    in_own_network(|| {
        let tour = Tour::start();
        tour.run("count_clients; relay_mail");
        tour.block_and_unblock();
        tour.drain();
        tour.trace_mail();
        tour.count_matches();
        tour.follow_across_restart();
        tour.read_chart();
        tour.read_secret();
        tour.promote_and_abort();
        tour.confirm_and_stop_several();
        assert_eq!(tour.browser.complaints(), [] as [&str; 0]);
        for page in ["nowhere", "logs/nowhere", "addresses/192.0.2.1", "secrets/default/nowhere"] {
            tour.open(page, "Not found");
        }
        tour.check();
    });
}

impl Tour {
    fn block_and_unblock(&self) {
        self.open("blocks", "Block an address");
        self.browser.choose("Block an address");
        self.browser.tab_to("Address or network");
        self.browser.press("198.51.100.0/24");
        self.browser.tab_to("Reason");
        self.browser.press("Ada's ticket\n");
        self.browser.wait_for("What will change");
        self.check();
        assert!(!self.run("cidr blocks").contains("198.51"), "the question blocks nothing");
        self.choose("Block 198.51.100.0/24", "by hand: Ada's ticket");
        for node in ["n1", "n2", "n3"] {
            eventually("each node blocks", || {
                self.run(&format!("on {node} cidr blocks")).contains("198.51").then_some(())
            });
        }
        self.open("blocks?find=198.51.100.9", "by hand");
        self.check();
        self.choose("Unblock 198.51.100.0/24…", "What will change");
        self.choose("Unblock 198.51.100.0/24", "No address is blocked");
    }

    fn drain(&self) {
        self.open("addresses", "Drain…");
        self.choose("Drain…", "gets no address until you undrain it");
        self.choose("Cancel", "Members");
        assert!(!self.browser.text().contains("drained"));
    }

    fn trace_mail(&self) {
        self.open("logs/web", "delivered to mailbox");
        self.open("logs/web", "queued as");
        self.browser.tab_to("Find");
        self.browser.press("ADA@example.org\n");
        self.browser.wait_for("Newest lines");
        assert!(!self.browser.text().contains("bob@"));
        self.choose("4F1A2B3C", "delivered to mailbox");
        assert!(!self.browser.text().contains("other@"));
        self.check();
        self.open("logs/web?mode=words&find=mailbo", "No line matches");
        self.open("logs/web?mode=text&find=(delivered+to+mailbo", "bob@");
    }

    fn count_matches(&self) {
        self.open(
            "logs/web?mode=regex&find=@(%3F%3Cdomain%3E[a-z.]%2B)%3E.*(active|queued)",
            "3 matching lines, per 30m",
        );
        let values = self.browser.run("return document.getElementById('values').innerText", &[]);
        assert_eq!(values, "Most frequent domain\tLines\nexample.org\t2\nexample.net\t1");
        self.check();
        self.browser.click(".chart a .slot");
        eventually("the search has the time of the bar", || self.browser.address().contains("since=20").then_some(()));
        self.browser.wait_for("matching line");
        assert!(!self.browser.text().contains("per 30m") && self.browser.text().contains("ada@example.org"));
        self.open("logs/web?mode=trace&find=ada@example.org", "delivered to mailbox");
    }

    fn follow_across_restart(&self) {
        self.open("logs/web", "queued as");
        self.choose("Follow", "Following.");
        self.run("log_line before the restart");
        self.browser.wait_for("before the restart");
        // The notice may be gone before the test reads the page.
        let record = "const status = document.getElementById('following'); window.notices = ''; \
            new MutationObserver(() => { notices += status.textContent }).observe(status, { childList: true })";
        self.browser.run(record, &[]);
        self.run("kill_logd; log_line during the restart");
        self.browser.wait_for("during the restart");
        assert_eq!(self.browser.text().matches("before the restart").count(), 1);
        assert!(self.browser.run("return notices", &[]).to_string().contains("Following has stopped"));
    }

    fn read_chart(&self) {
        self.open("counters", "203.0.113.7");
        self.check();
        self.open("counters?block=203.0.113.7", "Events of web per hour");
        self.browser.hover(".chart .slot");
        self.browser.wait_for("UTC\nEvents: 1234");
    }

    fn read_secret(&self) {
        self.run("rotate_secret");
        self.open("secrets", "web on group all");
        self.check();
        self.choose("api-key", "current");
        assert_eq!(self.browser.text().matches("by admin").count(), 2);
        assert!(!self.browser.run("return document.body.innerHTML", &[]).to_string().contains("value-of-the-key"));
        self.check();
    }

    fn promote_and_abort(&self) {
        self.run("begin_rollout");
        self.open("rollouts", "left of the hold of 1h");
        self.check();
        self.choose("Promote now…", "the ring second gets");
        self.browser.agree();
        self.browser.wait_for("left of the hold of 2h");
        self.choose("Stop and roll back…", "On 2 nodes");
        self.browser.agree();
        self.choose("History of default", "Outcome");
        self.browser.wait_for("aborted by admin");
        self.check();
    }

    fn confirm_and_stop_several(&self) {
        self.run("begin_rollout_of_two");
        self.open("rollouts", "This rollout brings");
        self.browser.wait_for("unless it is confirmed");
        self.choose("Stop and roll back…", "everything in this rollout");
        self.browser.agree();
        self.open("rollouts", "It holds back");
        self.check();
        self.choose("Retry…", "aborted by admin");
        self.browser.agree();
        self.browser.wait_for("left of the hold of 1h");
    }
}
