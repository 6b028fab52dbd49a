//! A receiver of OpenTelemetry logs, made of the official Python package, as a sink.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write as _;
use std::process::Command;

use lab::logs::{Client, Lab, check_at_least_once, free_port, text};
use lab::{Program, eventually};
use serde_json::Value;

/// Writes each record as a line of JSON. Refuses lines with "poison" as the protocol provides for: it reports
/// how many, not which. Requests over 100 kB are too long.
const RECEIVER: &str = r#"
import gzip, json, sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from opentelemetry.proto.collector.logs.v1.logs_service_pb2 import ExportLogsServiceRequest, ExportLogsServiceResponse

class Receiver(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_POST(self):
        body = gzip.decompress(self.rfile.read(int(self.headers["content-length"])))
        assert self.path == "/v1/logs" and self.headers["content-type"] == "application/x-protobuf"
        if self.headers.get("x-key") != "secret":
            return self.answer(401, b"no key")
        if len(body) > 100_000:
            return self.answer(413, b"too long")
        request, response = ExportLogsServiceRequest.FromString(body), ExportLogsServiceResponse()
        for resource in request.resource_logs:
            attributes = {a.key: a.value.string_value for a in resource.resource.attributes}
            for scope in resource.scope_logs:
                for record in scope.log_records:
                    line = record.body.string_value or record.body.bytes_value.hex()
                    if "poison" in line:
                        response.partial_success.rejected_log_records += 1
                        response.partial_success.error_message = "poison"
                        continue
                    row = dict(attributes, line=line, time=record.time_unix_nano, severity=record.severity_number)
                    row["id"] = record.attributes[0].value.string_value
                    out.write(json.dumps(row) + "\n")
        out.flush()
        self.answer(200, response.SerializeToString())
    def answer(self, status, body):
        self.send_response(status)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
    def log_message(self, *args):
        pass

out = open(sys.argv[2], "a")
host, port = sys.argv[1].rsplit(":", 1)
ThreadingHTTPServer((host, int(port)), Receiver).serve_forever()
"#;

#[test]
#[ignore = "release tier"]
fn opentelemetry_receives_lines_and_refused_ones_are_kept() {
    let python = lab::python();
    let mut lab = Lab::new(&["n1"], "");
    let address = format!("{}:{}", lab.address("n1"), free_port(lab.address("n1")));
    lab.configure(&format!("[log.a]\nsubscribers = []\n[sinks.otel]\nurl = \"otlp+http://{address}\"\n"));
    let out = lab.path("received");
    let start = || {
        let mut command = Command::new(&python);
        Program::start(command.args(["-c", RECEIVER, &address]).arg(&out))
    };
    let received = || -> Vec<Value> {
        let text = fs::read_to_string(&out).unwrap_or_default();
        text.lines().filter_map(|line| serde_json::from_str(line).ok()).collect()
    };
    let receiver = start();
    lab.start("n1");
    let mut client = Client::new(lab.socket("n1", "a"), "one");
    client.send_until(500);
    eventually("a missing key is said", || lab.log("n1").contains("401 Unauthorized: no key").then_some(()));
    fs::create_dir_all(lab.path("sinks")).unwrap();
    fs::write(lab.path("sinks/otel"), "X-Key: secret\n").unwrap();
    eventually("lines", || (received().len() >= 500).then_some(()));
    receiver.kill();
    client.send_until(700);
    let _receiver = start();
    let mut sender = lab.spawn_send("n1", "a");
    let long = "x".repeat(60_000);
    let lines = format!(
        "other 1\n{}other 2\n{long}\n{long}\n<34>1 2026-01-02T03:04:05Z h app - - - x\nother 3\n",
        "poison\n".repeat(6)
    );
    sender.stdin.take().unwrap().write_all(lines.as_bytes()).unwrap();
    assert!(sender.wait().unwrap().success());
    eventually("every line is confirmed", || (lab.lag("n1", "otel") == 0).then_some(()));

    let rows = received();
    let texts = |prefix: &str| -> Vec<String> {
        let lines = rows.iter().map(|row| row["line"].as_str().unwrap().to_owned());
        lines.filter(|line| line.starts_with(prefix)).collect()
    };
    check_at_least_once(&texts("one "), &BTreeMap::from([("one".into(), 700)]));
    assert_eq!(texts("other "), [1, 2, 3].map(|number| format!("other {number}")));
    assert_eq!(texts(&long).len(), 2);
    let syslog = rows.iter().find(|row| row["line"].as_str().unwrap().starts_with("<34>1")).unwrap();
    assert_eq!(
        (&syslog["severity"], &syslog["host.name"], &syslog["service.name"]),
        (&18.into(), &"n1".into(), &"a".into())
    );
    assert!(syslog["id"].as_str().unwrap().len() > 30, "{syslog}");
    assert_eq!(syslog["service.instance.id"], "n1");
    let kept = ["a", "a.partial"].map(|name| fs::read_to_string(lab.path("n1/data/aside/otel").join(name)));
    assert_eq!(kept.into_iter().flatten().collect::<String>().matches(" poison\n").count(), 6);
    assert!(!text(&lab.run("n1", &["logs"])).contains("waits"), "{}", text(&lab.run("n1", &["logs"])));
    lab.stop("n1");
}
