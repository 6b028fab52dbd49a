//! `eccfg doctor`.

use crate::eccfg::session::{Server, Session};

#[test]
fn doctor_finds_no_error_in_healthy_cluster() {
    let server = Server::start();
    let mut session = Session::new(&server);
    session.run("", &["doctor"]);
    session.run("", &["doctor", "--deep"]);
    session.run("", &["doctor", "--json"]);
    let transcript = session.transcript();
    for line in [
        "replicas: all servers that answer have the same state",
        "clock: it agrees with this server's clock",
        "leader: n1 leads",
        "iB are free",
        "objects match their ids",
        "no-backup since [TIME]",
        "errors: 0, warnings: 1",
        r#"{"kind":"end","bad":0,"warned":1}"#,
    ] {
        assert!(transcript.contains(line), "{line} is not in\n{transcript}");
    }
    assert!(!transcript.contains("BAD"), "{transcript}");
}

#[test]
fn since_refuses_what_is_no_time() {
    let server = Server::start();
    let mut session = Session::new(&server);
    session.run("", &["doctor", "--since", "some day"]);
    let transcript = session.transcript();
    assert!(transcript.contains("for '--since <TIME>': not a time such as 21:40"), "{transcript}");
}
