//! Tests of the schemas: all samples are valid, and every mistake is reported with its location.

use std::path::Path;

use config_documents::local::parse_local;
use config_documents::schema::agent::Agent;
use config_documents::schema::boot::{Autoupdate, Boot};
use config_documents::schema::cidr::Cidr;
use config_documents::schema::cluster::Cluster;
use config_documents::schema::duravip::{Duravip, NoQuorum, Placement, Probe};
use config_documents::schema::eccfg::Eccfg;
use config_documents::schema::ecconfigd::{Ecconfigd, Limits};
use config_documents::schema::logd::{Input, Logd};
use config_documents::{ConfError, DocumentKind, MemoryFiles, NodeConf, conf};

fn sample(kind: DocumentKind) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../documents/samples").join(kind.file_name());
    std::fs::read_to_string(path).unwrap()
}

/// The samples as a working copy.
fn samples() -> MemoryFiles {
    let text = |kind| sample(kind).into_bytes();
    MemoryFiles(
        [
            ("global/cluster.toml", text(DocumentKind::Cluster)),
            ("default/duravip.toml", text(DocumentKind::Duravip)),
            ("default/logd.toml", text(DocumentKind::Logd)),
            ("default/cidr.toml", text(DocumentKind::Cidr)),
        ]
        .map(|(path, text)| (path.to_owned(), text))
        .into(),
    )
}

#[test]
fn samples_of_repositories_are_valid() {
    let files = samples();
    let conf = NodeConf::read(&files, "n1", None).unwrap();
    assert_eq!(conf.search_path().to_string(), "n1:relays:default:global");

    let cluster: Cluster = conf.load().unwrap();
    assert_eq!(cluster.nodes["west1"].address.as_ref().unwrap().to_string(), "2001:db8::31");
    assert_eq!(cluster.nodes["n2"].subcluster, "default");
    let members: Vec<&str> = cluster.members_of("default").map(|node| node.name.as_str()).collect();
    assert_eq!(members, ["n1", "n2", "w1"], "witnesses of all subclusters are members");

    let duravip: Duravip = conf.load().unwrap();
    let vip = |address: &str| &duravip.vips[&address.parse().unwrap()];
    assert_eq!(vip("10.1.1.1").placement, Placement::Preferred("n1".into()));
    assert_eq!(vip("10.2.1.1").placement, Placement::Follows("10.1.1.1".parse().unwrap()));
    assert_eq!(vip("2001:db8:1::1").placement, Placement::Follows("10.1.1.1".parse().unwrap()));
    assert_eq!(vip("10.1.1.2").placement, Placement::Elected);
    assert_eq!(duravip.topologies[&"10.2.1.0/24".parse().unwrap()].prefix_length, 32);
    assert_eq!(duravip.topologies[&"2001:db8:1::/64".parse().unwrap()].prefix_length, 128);
    assert_eq!((duravip.weight_of("n1"), duravip.weight_of("n2")), (2, 1));
    assert!(matches!(&duravip.checks["disk"].probe, Probe::Exec(argv) if argv.len() == 3));

    let logd: Logd = conf.load().unwrap();
    assert!(matches!(logd.logs["network"].input, Some(Input::SyslogUdp(_))));
    assert_eq!(logd.logs["jobs"].input, None);
    let manager = &logd.managers["eastmgr"];
    assert_eq!(manager.reads_as("n1", &logd.logs["mainlog"]), Some("eastmgr"));
    assert_eq!(manager.reads_as("n2", &logd.logs["mainlog"]), Some("master"));
    assert_eq!(manager.reads_as("n1", &logd.logs["auth"]), Some("master"), "its own if it exists, else master");
    assert_eq!(manager.reads_as("west1", &logd.logs["mainlog"]), None);
    assert_eq!(manager.file_mode.0, 0o640);

    let cidr: Cidr = conf.load().unwrap();
    assert_eq!(cidr.maintain_of("rbl").retention.unwrap().to_string(), "60d");
    assert_eq!(cidr.maintain_of("rbl").condense.unwrap().to_string(), "1d");
    assert_eq!(cidr.maintain_of("spam").retention.unwrap().to_string(), "30d");
    assert!(cidr.as_logger.includes("spam") && !cidr.as_logger.includes("test-1"));
    assert_eq!(cidr.series["ssh_fail"].monitor.to_string(), "300,6");
}

#[test]
fn log_source_keeps_its_released_field_pattern() {
    let text = r#"
        series.one = { log = "auth", pattern = 'from (?P<ip>\S+)' }
        series.ready = { log = "auth", use = "sshd" }
    "#;
    let files = MemoryFiles([("default/cidr.toml".to_owned(), text.into())].into());
    let cidr: Cidr = NodeConf::read(&files, "n1", None).unwrap().load().unwrap();
    let regex_of = |series: &str| cidr.series[series].source.as_ref().unwrap().pattern.regex();
    let line = "Failed password for root from 192.0.2.7";
    assert_eq!(&regex_of("one").captures(line).unwrap()["ip"], "192.0.2.7");
    assert!(!regex_of("ready").is_match(line));
}

#[test]
fn samples_of_node_local_files_are_valid() {
    let boot: Boot = parse_local("boot.toml", sample(DocumentKind::Boot).as_bytes()).unwrap();
    assert_eq!((boot.autoupdate, boot.servers.len()), (Autoupdate::Always, 2));
    let agent: Agent = parse_local("agent.toml", sample(DocumentKind::Agent).as_bytes()).unwrap();
    assert!(agent.services[0].follows(["default/nginx/sites/a.conf"]));
    assert!(!agent.services[0].follows(["default/app.yaml", "n1/nginx"]));
    assert!(agent.services[1].follows(["n1/haproxy/haproxy.cfg"]));
    assert!(!agent.services[1].follows(["default/haproxy2/x", "haproxy"]));
    let server: Ecconfigd = parse_local("ecconfigd.toml", sample(DocumentKind::Ecconfigd).as_bytes()).unwrap();
    assert_eq!(server.limits, Limits::default(), "the sample has the defaults");
    assert_eq!(server.listen[1].to_string(), "[::]:2027");
    let user: Eccfg = parse_local("eccfg.toml", sample(DocumentKind::Eccfg).as_bytes()).unwrap();
    assert_eq!(user.servers.len(), 2);
}

#[test]
fn ordinary_mistakes_have_a_way_out() {
    for (text, hint) in [
        ("[[service]]\nreload = \"systemctl reload nginx\"", "write [\"systemctl\", \"reload\", \"nginx\"]"),
        ("[[service]]\npaths = \"default/a/**, default/b/**\"", "write [\"default/a/**\", \"default/b/**\"]"),
        ("[[service]]\nverify = \"test \\\"$(id -u)\\\" = 0\"", "each word as a string of its own"),
        ("[service]\nname = \"web\"", "write double brackets, as in [[service]]"),
        ("[[service]]\ninstall = { from = \"a\", to = \"/a\" }", "or [{ … }] on one line"),
        ("[[service]]\ninstall = [{ mode = 0644 }]", "a file mode is a string: \"0644\""),
    ] {
        let error = parse_local::<Agent>("agent.toml", text.as_bytes()).expect_err(text).to_string();
        assert!(error.contains(hint), "{text}: {error}");
    }
}

#[test]
fn installed_directories_are_validated() {
    let install = |entries: &str| {
        let text = format!("[[service]]\nname = \"a\"\ninstall = [{entries}]");
        parse_local::<Agent>("agent.toml", text.as_bytes()).map_err(|error| error.to_string())
    };
    let agent = install(r#"{ from = "nginx/", to = "/etc/nginx/" }"#).unwrap();
    let entry = &agent.services[0].install[0];
    assert_eq!(
        (entry.from.as_str(), entry.to.as_str(), entry.mode.to_string().as_str()),
        ("nginx", "/etc/nginx", "0644")
    );
    for (entries, expected) in [
        (r#"{ to = "/etc/nginx" }"#, "the key \"from\" is missing"),
        (r#"{ from = "/nginx", to = "/etc/nginx" }"#, "\"/nginx\" is not a directory of the layers"),
        (r#"{ from = "../nginx", to = "/etc/nginx" }"#, "is not a directory of the layers"),
        (r#"{ from = "default/nginx", to = "/etc/nginx" }"#, "write \"nginx\" for default/nginx"),
        (r#"{ from = "nginx", to = "etc/nginx" }"#, "\"etc/nginx\" is not the absolute path of a directory"),
        (r#"{ from = "nginx", to = "/etc/../nginx" }"#, "is not the absolute path of a directory"),
        (r#"{ from = "nginx", to = "/" }"#, "files cannot be installed into /"),
        (r#"{ from = "nginx", to = "/a", owner = "a b" }"#, "USER, USER:GROUP or :GROUP is expected"),
        (r#"{ from = "nginx", to = "/a", mode = "4755" }"#, "files cannot have the mode 4755"),
        (
            r#"{ from = "a", to = "/a", whole = true }, { from = "b", to = "/a/b" }"#,
            "/a cannot be exchanged at once: a installs into /a/b",
        ),
    ] {
        let error = install(entries).expect_err(entries);
        assert!(error.contains(expected), "{entries}: {error}");
    }
    assert!(install(r#"{ from = "a", to = "/a", whole = true }, { from = "b", to = "/ab" }"#).is_ok());
    assert!(install(r#"{ from = "default", to = "/etc/default" }"#).is_ok());
}

#[test]
fn missing_documents_resolve_to_defaults() {
    let files = MemoryFiles::default();
    let conf = NodeConf::read(&files, "n1", None).unwrap();
    let duravip: Duravip = conf.load().unwrap();
    assert_eq!((duravip.no_quorum, duravip.dead_after.to_string()), (NoQuorum::Stop, "300ms".into()));
    assert_eq!(duravip.heartbeat.get() * 8, duravip.dead_after.get());
    assert!(duravip.vips.is_empty() && conf.load::<Logd>().unwrap().logs.is_empty());
    assert!(conf.load::<Cidr>().unwrap().servers.is_empty() && conf.cluster().nodes.is_empty());
}

/// Samples of the public contract, verbatim.
#[test]
fn documents_of_public_contract_are_valid() {
    let cluster = "[node.n1]\naddress = \"10.0.0.11\"\nsubcluster = \"default\"\nlabels = [\"rack-a\"]\ngroups = [\"relays\"]\nwitness = false\n\
                   ports = { logd = 4802, duravip = 4803 }\n";
    let files = MemoryFiles::from_texts([("global/cluster.toml", cluster)]);
    assert_eq!(conf::read_cluster(&files).unwrap().nodes["n1"].ports.duravip, 4803);
    // The sample of duravip.toml in this crate is that of the contract with additions.
    for (written, expected) in
        [("true", Autoupdate::Always), ("false", Autoupdate::Never), ("\"ifunchanged\"", Autoupdate::IfUnchanged)]
    {
        let boot: Boot = parse_local("boot.toml", format!("autoupdate = {written}").as_bytes()).unwrap();
        assert_eq!(boot.autoupdate, expected);
    }
}

/// The mistakes about a document of n1, one per line, in a cluster with two other members and a witness.
fn mistakes(kind: DocumentKind, text: &str) -> String {
    let cluster = "[node.n1]\naddress = \"10.0.0.11\"\n[node.n2]\naddress = \"10.0.0.12\"\n[node.n3]\naddress = \"10.0.0.13\"\n\
                   [node.w1]\naddress = \"10.0.0.14\"\nwitness = true\n[node.far]\naddress = \"10.9.0.1\"\nsubcluster = \"far\"\n";
    let path = format!("default/{}", kind.file_name());
    let files = MemoryFiles::from_texts([("global/cluster.toml", cluster), (path.as_str(), text)]);
    let conf = NodeConf::read(&files, "n1", Some("default")).unwrap();
    let outcome = match kind {
        DocumentKind::Duravip => conf.load::<Duravip>().map(drop),
        DocumentKind::Logd => conf.load::<Logd>().map(drop),
        DocumentKind::Cidr => conf.load::<Cidr>().map(drop),
        _ => unreachable!("not in a repository"),
    };
    match outcome {
        Ok(()) => "accepted".to_owned(),
        Err(error) => error.to_string(),
    }
}

fn cluster_mistakes(text: &str) -> String {
    match conf::read_cluster(&MemoryFiles::from_texts([("global/cluster.toml", text)])) {
        Ok(_) => "accepted".to_owned(),
        Err(error) => error.to_string(),
    }
}

#[test]
fn mistakes_about_cluster_toml() {
    insta::assert_snapshot!(cluster_mistakes(
        r#"
[node.N1]
address = "10.0.0.256"
[node.n2]
adress = "10.0.0.12"
subcluster = "Two Words"
groups = ["n2", "default", "x", "x"]
ports = { logd = 0, duravip = 70000 }
witness = "no"
[node.default]
address = "10.0.0.13:2027"
[nodes.n3]
"#
    ));
    // Rules for the whole document are checked once all keys are valid.
    insta::assert_snapshot!(cluster_mistakes(
        "[node.N1]\n[node.n2]\nsubcluster = \"Two Words\"\ngroups = [\"n2\", \"default\", \"x\", \"x\"]\nports = { logd = 0 }\nlabels = [\"a b\"]\n[node.default]\n"
    ));
}

#[test]
fn mistakes_about_hooks_and_ranking_checks() {
    insta::assert_snapshot!(mistakes(
        DocumentKind::Duravip,
        r#"
retry_after = "0s"
[topology."10.1.1.0/24"]
interface = "eth1"
[vip."10.1.1.1"]
hooks = ["clod"]
[check.web]
service = "a/b"
weight = 2
grace = "1s"
[hook]
batch = true
group = true
attempts = 2
[hooks.cloud]
state = ["/bin/true"]
before_release = []
required = true
attempts = 0
timeout = "0s"
"#
    ));
}

#[test]
fn mistakes_about_duravip_toml() {
    let kind = DocumentKind::Duravip;
    insta::assert_snapshot!(mistakes(
        kind,
        r#"
dead_after = 300
hartbeat = "40ms"
no_quorum = "stopp"
plumb = true
mature = "5 parsecs"
[topology."10.1.1.1/24"]
interface = "eth1"
[topology.eth2]
[vip."10.1.1"]
[vip."10.1.1.2"]
perference = "n1"
checks = "smtp"
services = ["smtp", 25]
[check.smtp]
tcp = "127.0.0.1"
[member.n1]
weight = -1
[hook]
acquired = "/bin/true"
"#
    ));
    insta::assert_snapshot!(mistakes(
        kind,
        r#"
dead_after = "300ms"
heartbeat = "50ms"
no_quorum = "probe"
[topology."10.1.1.0/24"]
interface = "eth1"
prefix_length = 33
[topology."10.0.0.0/8"]
[vip."10.1.1.1"]
name = "mx-1"
preference = "n4"
checks = ["smtpd", "x"]
[vip."10.1.1.2"]
follow = "mx-1"
preference = "n1"
[vip."10.1.1.3"]
follow = "mx-2"
[vip."10.1.1.4"]
follow = "10.1.1.4"
[vip."10.1.1.5"]
follow = "10.1.1.6"
[vip."10.1.1.6"]
follow = "10.1.1.5"
[vip."10.1.1.7"]
follow = "10.1.1.5"
[vip."192.0.2.1"]
[vip."10.0.0.11"]
preference = "w1"
[vip."10.1.1.8"]
preference = "far"
[vip."224.0.0.1"]
[vip."10.1.1.9"]
follow = "10.1.1.99"
[member.n9]
[check.smtp]
tcp = "127.0.0.1:25"
http = "127.0.0.1"
[check.none]
interval = "1ms"
rise = 0
[hook]
released = []
"#
    ));
}

#[test]
fn ca_of_check_requires_https() {
    for (check, expected) in [
        ("http = \"http://127.0.0.1/\"\nca = \"/etc/ca.pem\"", "ca needs"),
        ("tcp = \"127.0.0.1:1\"\nca = \"/etc/ca.pem\"", "ca needs"),
        ("http = \"https://127.0.0.1/\"\nca = \"ca.pem\"", "absolute path"),
    ] {
        let found = mistakes(DocumentKind::Duravip, &format!("[check.web]\n{check}\n"));
        assert!(found.contains(expected), "{check}: {found}");
    }
}

#[test]
fn two_members_require_no_quorum_setting() {
    let of = |nodes: &str, first_line: &str| {
        let vip = format!("{first_line}\n[topology.\"10.1.1.0/24\"]\ninterface = \"eth1\"\n[vip.\"10.1.1.1\"]\n");
        let files = MemoryFiles::from_texts([("global/cluster.toml", nodes), ("default/duravip.toml", vip.as_str())]);
        let conf = NodeConf::read(&files, "n1", None).unwrap();
        conf.load::<Duravip>().map_or_else(|error| error.to_string(), |_| "accepted".into())
    };
    let two = "node.n1.address = \"10.0.0.1\"\nnode.n2.address = \"10.0.0.2\"\n";
    insta::assert_snapshot!(of(two, ""));
    for choice in ["stop", "serve", "probe"] {
        assert_eq!(of(two, &format!("no_quorum = \"{choice}\"")), "accepted", "{choice}");
    }
    let witness = format!("{two}[node.w]\naddress = \"10.0.0.3\"\nsubcluster = \"x\"\nwitness = true\n");
    assert_eq!(of(&witness, ""), "accepted", "a witness makes three");
    let elsewhere = format!("{two}[node.w]\naddress = \"10.0.0.3\"\nsubcluster = \"x\"\n");
    assert!(of(&elsewhere, "").contains("with two members"), "a node of another subcluster is not a member");
    assert_eq!(of("node.n1.labels = [\"x\"]", ""), "accepted", "one member needs no address");
    assert!(
        of("node.n1.address = \"a\"\nnode.n2.address = \"A\"", "no_quorum = \"stop\"")
            .contains("same address and port")
    );
    assert!(of("node.n1.address = \"a\"\nnode.n2.labels = []", "no_quorum = \"stop\"").contains("n2 has no address"));
}

#[test]
fn heartbeat_must_be_under_sixth_of_lease() {
    let of = |text: &str| mistakes(DocumentKind::Duravip, text);
    assert_eq!(of("dead_after = \"300ms\"\nheartbeat = \"40ms\""), "accepted");
    assert_eq!(of("dead_after = \"300ms\"\nheartbeat = \"49999us\""), "accepted");
    assert!(of("dead_after = \"300ms\"\nheartbeat = \"50ms\"").contains("must be less than a sixth"));
    assert_eq!(of("dead_after = \"80ms\"\nheartbeat = \"10ms\""), "accepted");
    assert!(of("dead_after = \"1ms\"").contains("between 40ms and 1m"));
}

#[test]
fn mistakes_about_logd_toml() {
    let kind = DocumentKind::Logd;
    insta::assert_snapshot!(mistakes(
        kind,
        r#"
[log.a]
input = "unixx:/run/a"
text = "relative/path"
at_limit = "dropoldest"
max_backlog = "10G"
subscriber = ["master"]
[managers.n1]
logfile = "/var/log/%{x}"
file_mode = 640
max_idle = 60
[managers.n1.node.n2]
pul = false
[manager.n2]
"#
    ));
    insta::assert_snapshot!(mistakes(
        kind,
        r#"
[log."a/b"]
max_backlog = "1KiB"
max_line = "1GiB"
subscribers = ["x y", "m", "m"]
[log.one]
input = "unix:/run/same"
[log.two]
input = "unix:/run/same"
subscribers = ["n1", "master"]
[managers.n1]
max_open = 0
retention = "1m"
[managers.n1.node.n22]
[managers.n2]
node.n3 = { pull = false, subscriber = "x" }
[managers.n3]
subscriber = "n1"
[managers.n5]
"#
    ));
}

#[test]
fn second_reader_of_subscriber_is_refused() {
    let of = |text: &str| mistakes(DocumentKind::Logd, text);
    let log = "[log.a]\nsubscribers = [\"master\"]\n";
    assert_eq!(of(&format!("{log}[managers.n1]\n")), "accepted");
    assert!(of(&format!("{log}[managers.n1]\n[managers.n2]\n")).contains("both read the log a as \"master\""));
    let sink = "[sinks.bus]\nurl = \"nats://10.0.0.5:4222\"\n";
    assert_eq!(of(&format!("{log}{sink}[managers.n1]\n")), "accepted");
    for (more, expected) in [
        ("subscriber = \"n1\"\n[managers.n1]\n", "\"n1\" already has another reader"),
        ("subscriber = \"master\"\n", "\"master\" already has another reader"),
        ("logs = [\"nothing\"]\n", "there is no log \"nothing\""),
        ("subject = \"logs.>\"\n", "a subject is words"),
    ] {
        let found = of(&format!("{log}{sink}{more}"));
        assert!(found.contains(expected), "{found}");
    }
    let named = "[log.a]\nsubscribers = [\"n1\", \"n2\"]\n[managers.n1]\n[managers.n2]\n";
    assert_eq!(of(named), "accepted");
    let split = format!(
        "{log}[managers.n1]\nnode.n3.pull = false\nnode.w1.pull = false\n[managers.n2]\n[managers.n2.node.n1]\npull = false\n"
    );
    assert!(of(&split).contains("both read"), "n2 itself is still read by both");
}

#[test]
fn below_needs_lines_and_no_contradiction() {
    for (pattern, alarm, expected) in [
        ("sent", "below = 3", "accepted"),
        ("sent", "below = 3, across = 'subcluster', report_only = true", "accepted"),
        ("sent", "below = 0", "below must be 1 to 10000"),
        ("sent", "below = 3, count = 9", "either count or below"),
        ("sent", "below = 3, across = 'node'", "always counts across the subcluster"),
        ("sent", "below = 3, report_only = false", "blocks nothing"),
        ("(?P<ip>.+)", "below = 3", "below counts lines, and not addresses"),
    ] {
        let text = format!("[series.a]\nlog = 'mail'\npattern = '{pattern}'\nalarm = {{ {alarm} }}\n");
        let found = mistakes(DocumentKind::Cidr, &text);
        assert!(found.contains(expected), "{alarm}: {found}");
        assert!(found == "accepted" || found.contains("default/cidr.toml:4:"), "{found}");
    }
}

#[test]
fn wrong_heartbeat_is_refused_without_its_url() {
    for (keys, expected) in [
        ("url = 'https://other.example/hush'", "other.example is not among the hosts"),
        ("url = 'http://ping.example/hush'", "https:// only"),
        ("url = 'https://ping.example/hush'\nevery = '0s'", "every must be at least 1s"),
        ("every = '1m'", "url"),
    ] {
        let text = format!("[outbound]\nhosts = ['ping.example']\n[heartbeat]\n{keys}\n");
        let error = parse_local::<Ecconfigd>("ecconfigd.toml", text.as_bytes()).unwrap_err().to_string();
        assert!(error.contains(expected) && !error.contains("hush"), "{error}");
    }
}

#[test]
fn mistakes_about_cidr_toml() {
    let kind = DocumentKind::Cidr;
    insta::assert_snapshot!(mistakes(
        kind,
        r#"
[server]
nodes = ["n1"]
[as_logger]
log_interval = "1 year"
series_include_default = "some"
series_exclude = ["("]
[maintain]
retention = 30
[series.a]
monitor = "300"
pattern = '(?P<ip>'
[series.b]
monitor = "0,6"
"#
    ));
    insta::assert_snapshot!(mistakes(
        kind,
        r#"
[servers]
nodes = ["n1", "n7", "n1"]
[as_logger]
log_interval = "1500ms"
base_dir = "aslogger"
[maintain]
retention = "36h"
condense = "2d"
[maintain.series.x]
retention = "1d"
condense = "3d"
[series.union]
log = "auth"
[series.b]
pattern = 'from (\S+)'
"#
    ));
}

#[test]
fn mistakes_about_node_local_files() {
    let all = [
        parse_local::<Boot>("boot.toml", b"autoupdate = \"sometimes\"\nnode = \"N1\"\nserver = []\npoll = \"1ms\"").map(drop),
        parse_local::<Boot>("boot.toml", b"node = \"N1\"\nservers = [\"http://n1:2027\", \"https://n1:2027\"]\npoll = \"1ms\"").map(drop),
        parse_local::<Agent>("agent.toml", b"[[service]]\nname = \"a\"\npath = [\"x\"]\n[[service]]\ncheck = \"true\"").map(drop),
        parse_local::<Agent>(
            "agent.toml",
            b"[[service]]\nname = \"a\"\npaths = [\"x\"]\nreload = [\"r\"]\n[[service]]\nname = \"a\"\ncheck = []\ntimeout = \"0s\"\n[[service]]\npaths = [\"y\"]",
        )
        .map(drop),
        parse_local::<Ecconfigd>("ecconfigd.toml", b"listen = \"2027\"\nlimits = { watcher = 3, file_size = 3 }").map(drop),
        parse_local::<Ecconfigd>("ecconfigd.toml", b"listen = \"[::]:0\"\nadvertise = \"n1:0\"\nlimits = { watchers = 0, file_size = \"3B\" }").map(drop),
        parse_local::<Eccfg>("eccfg.toml", b"server = \"n1/path\"\ntoken = \"secret\"\npassword_file = \"/p\"").map(drop),
    ];
    let lines: Vec<String> = all.into_iter().map(|outcome| outcome.unwrap_err().to_string()).collect();
    insta::assert_snapshot!(lines.join("\n\n"));
}

#[test]
fn layer_may_be_incomplete_but_not_invalid() {
    let layer = |text: &str| {
        let document = config_documents::Document::parse("n1/duravip.toml", text.as_bytes()).unwrap();
        DocumentKind::Duravip.check_layer(&document).to_string()
    };
    assert_eq!(layer("[vip.\"10.1.1.1\"]\nfollow = \"mx-9\"\n[check.x]\nrise = 3"), "", "other layers may complete it");
    assert_eq!(layer("unset = [\"vip\", \"plumb\"]\n[vip.\"10.1.1.1\"]\nunset = [\"preference\"]"), "");
    assert_eq!(layer("[topology]\nunset = [\"10.1.1.0/24\"]\n[check]\nunset = [\"smtp\"]"), "");
    insta::assert_snapshot!(layer(
        "unset = [\"plum\", \"vip\"]\n[vip]\nunset = [\"mx-1\"]\n[vip.\"10.1.1.1\"]\nunset = [\"preferense\"]\n[hook]\nunset = 1\n"
    ));
}

#[test]
fn certificate_has_precedence_for_subcluster() {
    let files =
        MemoryFiles::from_texts([("global/cluster.toml", "[node.n1]\naddress = \"a\"\nsubcluster = \"east\"\n")]);
    assert_eq!(NodeConf::read(&files, "n1", None).unwrap().subcluster(), "east");
    assert_eq!(NodeConf::read(&files, "n2", Some("west")).unwrap().subcluster(), "west");
    let Err(ConfError::Refused(mistakes)) = NodeConf::read(&files, "n1", Some("west")) else { panic!("accepted") };
    assert!(
        mistakes
            .to_string()
            .starts_with("global/cluster.toml:3:1: the node n1 belongs to the subcluster \"west\", not \"east\"")
    );
}

#[test]
fn configuration_hash_depends_on_effective_documents() {
    let hash =
        |texts: &[(&str, &str)], node: &str| conf::hash(&MemoryFiles::from_texts(texts.iter().copied()), node).unwrap();
    let cluster = ("global/cluster.toml", "[node.n1]\naddress = \"a\"\n[node.n2]\naddress = \"b\"\n");
    let base = hash(&[cluster, ("default/duravip.toml", "mature = \"5s\"\nplumb = \"auto\"")], "n1");
    assert_eq!(base.len(), 40);
    assert_eq!(
        base,
        hash(&[cluster, ("default/duravip.toml", "# so\nplumb = 'auto'\n\nmature = \"5s\"")], "n2"),
        "equal documents, on every member"
    );
    assert_eq!(
        base,
        hash(
            &[
                cluster,
                ("global/duravip.toml", "plumb = 'auto'"),
                ("default/duravip.toml", "mature = \"5s\""),
                ("default/x", "y")
            ],
            "n1"
        )
    );
    assert_ne!(base, hash(&[cluster, ("default/duravip.toml", "mature = \"6s\"\nplumb = \"auto\"")], "n1"));
    assert_ne!(
        base,
        hash(
            &[
                cluster,
                ("default/duravip.toml", "mature = \"5s\"\nplumb = \"auto\""),
                ("n2/duravip.toml", "mature = \"6s\"")
            ],
            "n1"
        ),
        "a document of another node"
    );
    assert_ne!(base, hash(&[cluster, ("default/logd.toml", "mature = \"5s\"\nplumb = \"auto\"")], "n1"));
}

/// The valid keys of a document's table, from the hint for an unknown key.
fn known_keys(kind: DocumentKind, table: &str) -> Vec<String> {
    let text = format!("{table}\nqqqqqqqqqqqq = 1\n");
    let document = config_documents::Document::parse(kind.file_name(), text.as_bytes()).unwrap();
    let mistakes = kind.check_layer(&document);
    let hint = mistakes.iter().find_map(|mistake| mistake.hint.clone()).unwrap_or_default();
    let names = hint.strip_prefix("known here: ").unwrap_or_else(|| panic!("{kind} {table}: {hint:?}"));
    names.split(", ").map(str::to_owned).collect()
}

/// The page of the reference for a document, such as `logd.toml`.
fn reference_page(file_name: &str) -> String {
    let name = format!("../../docs/reference/{}.md", file_name.replace('.', "-"));
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(name)).unwrap()
}

#[test]
fn every_key_is_documented_and_in_sample() {
    let tables = [
        (DocumentKind::Cluster, vec!["", "[node.a]", "[node.a.ports]"]),
        (
            DocumentKind::Duravip,
            vec!["", "[topology.\"10.0.0.0/8\"]", "[vip.\"10.0.0.1\"]", "[member.a]", "[check.a]", "[hook]"],
        ),
        (DocumentKind::Logd, vec!["", "[log.a]", "[managers.a]", "[managers.a.node.b]", "[sinks.a]"]),
        (
            DocumentKind::Cidr,
            vec![
                "",
                "[servers]",
                "[as_logger]",
                "[maintain]",
                "[maintain.series.a]",
                "[series.a]",
                "[series.a.alarm]",
                "[blocked]",
            ],
        ),
        (DocumentKind::Boot, vec![""]),
        (DocumentKind::Agent, vec!["", "[[service]]", "[[service]]\n[[service.install]]"]),
        (
            DocumentKind::Ecconfigd,
            vec!["", "[outbound]", "[webhook]", "[heartbeat]", "[oidc]", "[backup]", "[console_certificate]"],
        ),
        (DocumentKind::Eccfg, vec![""]),
    ];
    for (kind, tables) in tables {
        let sample = sample(kind);
        let mut page = reference_page(kind.file_name());
        if kind == DocumentKind::Agent {
            // Its page has only what differs.
            page += &reference_page("services.toml");
        }
        for key in tables.iter().flat_map(|table| known_keys(kind, table)) {
            let shapes =
                [format!("`{key}`"), format!(".{key}`"), format!("`{key}."), format!(".{key}."), format!("[{key}]")];
            let shown = shapes.iter().any(|shape| page.contains(shape));
            assert!(shown, "{kind}: {key} is not on the page");
            assert!(sample.contains(&key), "{kind}: {key} is not in the sample");
        }
    }
    // The hint does not list the limits, because they are too many; the sample has all of them.
    let limits = sample(DocumentKind::Ecconfigd);
    let page = reference_page("ecconfigd.toml");
    for key in limits.lines().skip_while(|line| !line.starts_with("[limits]")).filter_map(|line| line.split_once(" = "))
    {
        assert!(page.contains(&format!("`{}`", key.0)), "ecconfigd.toml: limits.{} is not on the page", key.0);
    }
    let fields = format!("{:?}", Limits::default()).matches(": ").count();
    assert_eq!(
        fields,
        limits.lines().skip_while(|line| !line.starts_with("[limits]")).count() - 1,
        "a limit is not in the sample"
    );
}
