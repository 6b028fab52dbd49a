//! Subscribers that never read: the node warns when their backlog reaches half of `max_backlog`, and drops
//! their records at the limit.

use lab::logs::{Client, Lab, text};

#[test]
fn a_subscriber_that_never_reads_is_reported() {
    let mut lab = Lab::new(&["n1"], "[log.mainlog]\nsubscribers = [\"master\"]\nmax_backlog = \"1MiB\"\n");
    lab.start("n1");
    let mut client = Client::new(lab.socket("n1", "mainlog"), "one");
    client.send_until(1_000);
    let logs = |lab: &Lab| text(&lab.run("n1", &["logs"]));
    assert!(!logs(&lab).contains("has not read"), "{}", logs(&lab));
    client.send_until(20_000);
    assert!(logs(&lab).contains("mainlog: master has not read ") && !logs(&lab).contains("lost"), "{}", logs(&lab));
    client.send_until(60_000);
    assert!(logs(&lab).contains("mainlog: master lost "), "{}", logs(&lab));
    let metrics = text(&lab.run("n1", &["metrics"]));
    assert!(metrics.contains("logd_max_backlog_bytes{log=\"mainlog\"} 1048576"), "{metrics}");
    lab.stop("n1");
}
