//! The page of the metrics, from what the programs serve.
//!
//! A metric with labels is served only once it has a value. So each program gets some work, and is scraped until it
//! serves every metric that its source names.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::process::Child;

use lab::logs::{Lab, text};
use lab::{Agent, Server, eventually, reserve_port};
use regex::Regex;

use super::{check_page, code_list, escaped, read, table};

#[test]
fn metrics_are_current() {
    let (server, agent) = of_server_and_agent();
    let (logd, cidr) = of_logd_and_cidr();
    let duravip = scrape(&["duravip/src/daemon/status/metrics.rs"], "duravip_", || {
        Some(duravip::daemon::status::metrics::Metrics::new("n1").render())
    });
    let sections = [
        section("The server", &server, &["ecconfigd_"]),
        section("The agent", &agent, &["eccfg_"]),
        section("duravip", &duravip, &["duravip_"]),
        section("logd", &logd, &["logd_"]),
        section("cidr", &cidr, &["cidr_"]),
        section("Every program", &agent, &["eccluster_", "process_"]),
    ];
    check_page("metrics.md", &sections.concat());
}

struct Metric {
    name: String,
    kind: String,
    labels: Vec<String>,
    help: String,
}

fn of_server_and_agent() -> (Vec<Metric>, Vec<Metric>) {
    let server = Server::start();
    // The failing service causes a finding.
    let service = "[[service]]\nname = \"down\"\nhealth = [\"false\"]\nhealth_interval = \"1s\"\nhealth_fall = 1\n";
    let mut agent = Agent::new(&server, service);
    let address = reserve_port(Ipv4Addr::LOCALHOST).to_string();
    let mut command = agent.command();
    command.args(["--metrics", &address]);
    agent.spawn_command(command);

    let runtime = tokio::runtime::Runtime::new().unwrap();
    let client = server.client();
    let sources = ["ecconfigd/api/src/app/metrics.rs", "ecconfigd/replica/src/monitoring/metrics.rs"];
    let of_server = scrape(&sources, "ecconfigd_", || {
        let body = runtime.block_on(client.get_bytes("/metrics", 1 << 20)).ok()?;
        Some(String::from_utf8_lossy(&body).into_owned())
    });
    let of_agent = scrape(&["agent/src/control/metrics.rs"], "eccfg_agent_", || get_metrics(&address));
    (of_server, of_agent)
}

/// logd is a manager and has a sink. cidr raises an alarm for the line in its log.
fn of_logd_and_cidr() -> (Vec<Metric>, Vec<Metric>) {
    let sink = reserve_port(Ipv4Addr::LOCALHOST);
    let logd = format!(
        "log.auth = {{ input = \"file:{{dir}}/auth\", subscribers = [\"master\", \"bus\"] }}\n\
         managers.n1.logfile = \"{{out}}/%{{l}}/%{{n}}\"\n\
         sinks.bus.url = \"nats://{sink}\"\n"
    );
    let mut lab = Lab::new(&["n1"], &logd);
    let cidr = "[series.ssh]\nlog = \"auth\"\npattern = 'from (?P<ip>\\S+)'\nalarm.count = 1\n";
    std::fs::write(lab.path("conf/default/cidr.toml"), cidr).unwrap();
    let mut log = std::fs::File::create(lab.path("auth")).unwrap();
    lab.start("n1");
    let of_logd = scrape(&["logd/src/control/metrics.rs"], "logd_", || Some(text(&lab.run("n1", &["metrics"]))));

    let address = reserve_port(Ipv4Addr::LOCALHOST).to_string();
    let _cidr = Cidr::start(&lab, &lab.path("cidr"), &address);
    let of_cidr = scrape(&["cidr/src/metrics.rs"], "cidr_", || {
        // The second line is matched, but cannot be counted.
        log.write_all(b"from 198.51.100.7\nfrom nowhere\n").unwrap();
        get_metrics(&address)
    });
    (of_logd, of_cidr)
}

/// A cidr that reads the logs of a lab. Killed on drop.
struct Cidr(Child);

impl Cidr {
    fn start(lab: &Lab, home: &Path, address: &str) -> Cidr {
        let mut command = lab::eccluster(home);
        command.args(["cidr", "run", "--node", "n1", "--listen", address, "--log", "warn"]);
        command.arg("--data").arg(home.join("data")).arg("--identity").arg(home.join("no-identity"));
        command.arg("--conf").arg(lab.path("conf")).arg("--logs").arg(lab.path("n1/data/journal"));
        Cidr(command.spawn().unwrap())
    }
}

impl Drop for Cidr {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn get_metrics(address: &str) -> Option<String> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").ok()?;
    let mut response = String::new();
    stream.read_to_string(&mut response).ok()?;
    Some(response)
}

/// Scrapes a program until it serves all names with this prefix that stand in its source files.
fn scrape(sources: &[&str], prefix: &str, mut exposition: impl FnMut() -> Option<String>) -> Vec<Metric> {
    let source: String = sources.iter().map(|path| read(path)).collect();
    let names: Vec<&str> = source.split('"').filter(|text| text.starts_with(prefix)).collect();
    assert!(!names.is_empty(), "{sources:?} name no metric");
    let mut reported = Vec::new();
    eventually(&format!("all metrics of {sources:?} are served"), || {
        let metrics = parse(&exposition()?);
        let mut missing = names.clone();
        missing.retain(|name| !metrics.iter().any(|metric| metric.name.trim_end_matches("_total") == *name));
        if missing != reported {
            println!("not served yet: {missing:?}");
            reported = missing.clone();
        }
        missing.is_empty().then_some(metrics)
    })
}

/// Returns the metrics that have a value. In OpenMetrics, a counter's description lacks the ending of its name.
fn parse(exposition: &str) -> Vec<Metric> {
    let family = Regex::new(r"# HELP (\S+) (.*)\n# TYPE \S+ (\S+)\n(?:# UNIT .*\n)?([^#\n].*)").unwrap();
    let label = Regex::new(r#"(\w+)=""#).unwrap();
    let mut metrics = Vec::new();
    for (_, [name, help, kind, first_sample]) in family.captures_iter(exposition).map(|found| found.extract()) {
        let ending = if kind == "counter" && !name.ends_with("_total") { "_total" } else { "" };
        let labels = label.captures_iter(first_sample).map(|found| found[1].to_owned());
        // The bound of a histogram's bucket is no label of the metric.
        let labels = labels.filter(|label| label != "le");
        metrics.push(Metric {
            name: format!("{name}{ending}"),
            kind: kind.to_owned(),
            labels: labels.collect(),
            help: help.to_owned(),
        });
    }
    metrics
}

fn section(heading: &str, metrics: &[Metric], prefixes: &[&str]) -> String {
    let mut rows = Vec::new();
    for metric in metrics.iter().filter(|metric| prefixes.iter().any(|prefix| metric.name.starts_with(prefix))) {
        let mut meaning = escaped(metric.help.trim_end_matches('.')) + ".";
        if !metric.labels.is_empty() {
            meaning += &format!(" Labels: {}.", code_list(&metric.labels));
        }
        let alerts = alerts_on(&metric.name);
        if !alerts.is_empty() {
            meaning += &format!(" Alerts: {}.", code_list(alerts));
        }
        rows.push([format!("`{}`", metric.name), metric.kind.clone(), meaning]);
    }
    format!("\n## {heading}\n{}", table(["metric", "type", "meaning"], &rows))
}

/// Returns the names of the shipped alerting rules that use a metric.
fn alerts_on(metric: &str) -> Vec<String> {
    let mut alerts = Vec::new();
    for rule in read("docs/prometheus-rules.yml").split("- alert: ").skip(1) {
        let expression = rule.lines().find(|line| line.trim().starts_with("expr: ")).expect(rule);
        if expression.split(|c: char| !c.is_alphanumeric() && c != '_').any(|word| word == metric) {
            alerts.push(rule.lines().next().unwrap().to_owned());
        }
    }
    alerts
}
