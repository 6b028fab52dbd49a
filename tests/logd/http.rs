//! Reading logs over HTTP, on the port of the log service.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use lab::Need::Tool;
use lab::logs::{Client, Lab};
use lab::needs;
use serde_json::Value;

/// `curl` for a path of a node's log service. The URL has the node's name, which its certificate contains.
pub fn curl(lab: &Lab, node: &str, ca: &Path, path: &str) -> Command {
    needs(&[Tool("curl")]);
    let mut command = Command::new("curl");
    command.args(["-sS", "--resolve", &format!("{node}:4802:{}", lab.address(node))]);
    command.arg("--cacert").arg(ca).arg(format!("https://{node}:4802{path}"));
    command
}

/// The status and JSON body of a response.
pub fn response(curl: &mut Command) -> (String, Value) {
    let output = curl.args(["-w", "\n%{http_code}"]).output().unwrap();
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    let (body, status) = text.rsplit_once('\n').unwrap_or_else(|| panic!("{output:?}"));
    (status.into(), serde_json::from_str(body).unwrap_or(Value::Null))
}

fn texts(page: &Value) -> Vec<&str> {
    page["lines"].as_array().unwrap().iter().map(|line| line["line"].as_str().unwrap()).collect()
}

#[test]
#[ignore = "release tier"]
fn only_managers_can_page_and_follow_logs() {
    let conf = "[log.mainlog]\nsubscribers = [\"m1\"]\n[managers.m1]\nlogfile = \"{out}/%{l}/%{s}/%{n}\"\n";
    let mut lab = Lab::new(&["n1", "n2", "m1"], conf);
    lab.issue_identities();
    for node in ["n1", "n2", "m1"] {
        lab.start(node);
    }
    let curl_as = |node: Option<&str>, path: &str| {
        let mut command = curl(&lab, "m1", &lab.identity("m1").join("ca.pem"), path);
        if let Some(node) = node {
            let identity = lab.identity(node);
            command.arg("--cert").arg(identity.join("cert.pem")).arg("--key").arg(identity.join("key.pem"));
        }
        command
    };
    let get = |path: &str| response(&mut curl_as(Some("m1"), path));
    for (node, id) in [("n1", "one"), ("n2", "two")] {
        Client::new(lab.socket(node, "mainlog"), id).send_until(40);
    }
    lab.wait_committed("m1", 80);

    // Pages, and their filters.
    let (status, page) = get("/logs/mainlog/lines");
    assert_eq!((status.as_str(), texts(&page).len(), &page["more"]), ("200", 80, &Value::Null), "{page}");
    let (_, page) = get("/logs/mainlog/lines?node=n2&grep=%5Etwo%201&limit=5");
    assert_eq!(texts(&page), ["two 1", "two 10", "two 11", "two 12", "two 13"]);
    assert!(page["more"].is_string(), "{page}");
    let more = page["more"].as_str().unwrap().replace('+', "%2B");
    let (_, page) = get(&format!("/logs/mainlog/lines?node=n2&grep=%5Etwo%201&limit=2&since={more}"));
    assert_eq!(texts(&page), ["two 14", "two 15"]);
    assert_eq!(texts(&get("/logs/mainlog/lines?grep=two%201&word").1), ["two 1"]);
    assert!(texts(&get("/logs/mainlog/lines?until=1h").1).is_empty());
    let (status, problem) = get("/logs/mainlog/lines?limit=0");
    assert_eq!((status.as_str(), &problem["code"]), ("400", &"request".into()));
    for (path, near) in [
        ("/logs/mainlgo/lines", "mainlog"),
        ("/logs/mainlgo/follow", "mainlog"),
        ("/logs/mainlog/lines?node=n1&node=nn2", "n2"),
        ("/logs/mainlog/follow?node=nn2", "n2"),
        ("/logs/mainlog/lines?subcluster=defualt", "default"),
    ] {
        let (status, problem) = get(path);
        assert_eq!((status.as_str(), &problem["code"]), ("404", &"not_found".into()), "{path}: {problem}");
        assert!(problem.to_string().contains(&format!("did you mean {near}?")), "{path}: {problem}");
    }
    let (_, journals) = get("/logs?all");
    assert_eq!(journals.as_array().unwrap().len(), 3, "{journals}");
    // Permissions.
    assert_eq!(response(&mut curl_as(None, "/logs")).0, "401");
    assert_eq!(response(&mut curl_as(Some("n1"), "/logs/mainlog/lines")).0, "403", "n1 is no manager");
    assert_eq!(response(&mut curl_as(None, "/healthz")).0, "200");
    assert_eq!(response(curl_as(Some("m1"), "/logs").arg("--no-alpn")).0, "200");
    assert_eq!(response(curl_as(None, "/logs").arg("--no-alpn")).0, "401");
    let metrics = curl_as(None, "/metrics").output().unwrap();
    assert!(String::from_utf8_lossy(&metrics.stdout).contains("logd_manager_lines_total 80"), "{metrics:?}");

    // An event stream begins with the newest lines, and continues with new ones.
    let mut follow =
        curl_as(Some("m1"), "/logs/mainlog/follow?node=n1").arg("-N").stdout(Stdio::piped()).spawn().unwrap();
    let mut events = BufReader::new(follow.stdout.take().unwrap()).lines();
    let mut next = || {
        let event = events.find_map(|line| line.unwrap().strip_prefix("data: ").map(str::to_owned)).unwrap();
        serde_json::from_str::<Value>(&event).unwrap()["line"].as_str().unwrap().to_owned()
    };
    for number in 31..=40 {
        assert_eq!(next(), format!("one {number}"));
    }
    Client::resume(lab.socket("n1", "mainlog"), "one", 40).send_until(60);
    for number in 41..=60 {
        assert_eq!(next(), format!("one {number}"));
    }
    follow.kill().unwrap();
    follow.wait().unwrap();
}

#[test]
#[ignore = "release tier"]
fn manager_that_cannot_start_says_why() {
    let conf = "[log.mail]\n[managers.m1]\nlogfile = \"{out}/%{l}\"\n";
    let mut lab = Lab::new(&["m1", "m2"], conf);
    lab.issue_identities();
    lab.start("m2");
    let get = |lab: &Lab| {
        let identity = lab.identity("m1");
        let mut command = curl(lab, "m2", &identity.join("ca.pem"), "/logs/mail/lines");
        response(command.arg("--cert").arg(identity.join("cert.pem")).arg("--key").arg(identity.join("key.pem")))
    };
    lab::eventually("m2 is no manager", || (get(&lab).0 == "404").then_some(()));
    std::fs::write(lab.path("m2/data/manager"), "no directory").unwrap();
    let conf = conf.replace("[log.mail]", "[log.mail]\nsubscribers = [\"m1\", \"m2\"]");
    lab.configure(&format!("{conf}[managers.m2]\nlogfile = \"{{dir}}/second/%{{l}}\"\n"));
    let (_, problem) = lab::eventually("the refusal", || Some(get(&lab)).filter(|(status, _)| status == "503"));
    assert!(problem.to_string().contains("data/manager"), "{problem}");
}
