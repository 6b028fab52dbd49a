//! A real object store (SeaweedFS) as a sink.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::{Command, Output};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use lab::Need::Tool;
use lab::logs::{Client, Lab, check_exactly_once, text};
use lab::{Program, eventually, needs};
use serde_json::Value;

/// The sink writes with a key; the test reads without one.
const USERS: &str = r#"{"identities":[
    {"name":"logd","credentials":[{"accessKey":"logd","secretKey":"secret"}],"actions":["Admin","Read","Write","List"]},
    {"name":"anonymous","actions":["Read","List","Admin"]}]}"#;

struct Store {
    /// Without a path.
    url: String,
}

impl Store {
    fn start(lab: &Lab) -> (Self, Program) {
        needs(&[Tool("curl")]);
        let address = lab.address("s3");
        fs::create_dir_all(lab.path("s3/data")).unwrap();
        fs::write(lab.path("users.json"), USERS).unwrap();
        // The lab shows it after a failure.
        let log = fs::File::create(lab.path("s3/log")).unwrap();
        let mut command = Command::new("weed");
        command.args(["server", "-master.volumeSizeLimitMB=64", "-volume.max=8", "-s3", "-s3.iam=false"]);
        command.arg(format!("-ip={address}")).arg(format!("-ip.bind={address}"));
        command.arg(format!("-dir={}", lab.path("s3/data").display()));
        command.arg(format!("-s3.config={}", lab.path("users.json").display()));
        let program = Program::start(command.stdout(log.try_clone().unwrap()).stderr(log));
        (Self { url: format!("http://{address}:8333") }, program)
    }

    fn curl(&self, args: &[&str], path: &str) -> Output {
        Command::new("curl").args(["-sSf"]).args(args).arg(format!("{}{path}", self.url)).output().unwrap()
    }

    fn keys(&self) -> BTreeSet<String> {
        let list = text(&self.curl(&[], "/logs"));
        let keys = list.split("<Key>").skip(1).map(|rest| rest.split("</Key>").next().unwrap().to_owned());
        keys.collect()
    }

    /// The lines of all objects, in the order of their names.
    fn lines(&self) -> Vec<Value> {
        let mut lines = Vec::new();
        for key in self.keys() {
            let object = self.curl(&[], &format!("/logs/{key}")).stdout;
            let content = std::io::read_to_string(flate2::read::GzDecoder::new(&object[..])).unwrap();
            lines.extend(content.lines().map(|line| serde_json::from_str::<Value>(line).unwrap()));
        }
        lines
    }
}

#[test]
#[ignore = "release tier"]
fn objects_have_every_line_once_despite_kills() {
    let mut lab = Lab::new(&["n1", "s3"], "");
    let (store, _server) = Store::start(&lab);
    lab.configure(&format!(
        "[log.a]\nsubscribers = []\n[sinks.archive]\nurl = \"s3+{}/logs/prod\"\nevery = \"1s\"\n",
        store.url
    ));
    fs::create_dir_all(lab.path("sinks")).unwrap();
    fs::write(lab.path("sinks/archive"), "logd:wrong\n").unwrap();
    eventually("the store creates a bucket", || store.curl(&["-X", "PUT"], "/logs").status.success().then_some(()));
    lab.start("n1");
    let stop = Arc::new(AtomicBool::new(false));
    let sender = Client::new(lab.socket("n1", "a"), "one").send_in_background(20, &stop);
    eventually("a wrong key is said", || lab.log("n1").contains("SignatureDoesNotMatch").then_some(()));
    assert!(!lab.log("n1").contains("X-Amz-Signature"), "{}", lab.log("n1"));
    fs::write(lab.path("sinks/archive"), "logd:secret\n").unwrap();
    let more = |before: usize| eventually("more objects", || Some(store.keys().len()).filter(|count| *count > before));
    more(1);
    lab.kill("n1");
    lab.start("n1");
    more(2);
    stop.store(true, Ordering::Relaxed);
    let last = sender.join().unwrap();
    eventually("every line is confirmed", || (lab.lag("n1", "archive") == 0).then_some(()));

    let (keys, lines) = (store.keys(), store.lines());
    let day = text(&Command::new("date").arg("+%Y-%m-%d").output().unwrap());
    let partition = format!("prod/log=a/day={}/n1-", day.trim());
    assert!(keys.iter().all(|key| key.starts_with(&partition) && key.ends_with(".jsonl.gz")), "{keys:?}");
    let texts: Vec<String> = lines.iter().map(|line| line["line"].as_str().unwrap().to_owned()).collect();
    check_exactly_once(&texts, &BTreeMap::from([("one".into(), last)]));
    assert!(lines.iter().all(|line| line["node"] == "n1" && line["time"].is_string()), "{}", lines[0]);
    lab.stop("n1");
}
