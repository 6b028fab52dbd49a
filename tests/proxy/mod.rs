//! A machine that reaches its server only through Debian's tinyproxy. `story.sh` has the steps.

use std::process::Command;

use lab::Need::{Root, Tool};

#[test]
#[ignore = "system tier"]
fn node_and_user_work_through_tinyproxy() {
    lab::needs(&[Root, Tool("tinyproxy"), Tool("ip")]);
    let dir = tempfile::tempdir().unwrap();
    let script = r#"for file in first_steps/helpers managed/site proxy/story; do . "$0/$file.sh"; done"#;
    let mut bash = Command::new("unshare");
    lab::clean(&mut bash, dir.path());
    bash.args(["--net", "--mount", "bash", "-ec", script, concat!(env!("CARGO_MANIFEST_DIR"), "/tests")]);
    bash.current_dir(dir.path());
    lab::ok(bash.env("E", lab::binary()).env("LISTEN", "127.0.0.1:2027"));
}
