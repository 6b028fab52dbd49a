//! Programs that others made, against the real server and agent: a client that was generated from
//! `docs/openapi.json`, other implementations of git, and `promtool`.

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Command;

use lab::Need::{File, Tool};
use lab::{Agent, Server, assert_success, check_metrics, eventually, needs, ok, reserve_port};

#[test]
#[ignore = "system tier"]
fn generated_client_commits_and_resumes_a_watch() {
    let python = lab::python();
    let server = Server::start();
    let mut eccfg = server.eccfg(server.dir.path());
    let token = eccfg.env_remove("ECCFG_WC").args(["token", "create", "client", "--role", "admin"]).output().unwrap();
    assert_success(&token);
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let generated = Command::new(&python)
        .args(["-m", "openapi_python_client", "generate", "--meta", "none", "--path"])
        .arg(here.join("docs/openapi.json"))
        .arg("--output-path")
        .arg(server.dir.path().join("eccluster_client"))
        .output()
        .unwrap();
    assert_success(&generated);
    let client = Command::new(&python)
        .arg(here.join("tests/python/follow.py"))
        .args([server.url().as_ref(), server.ca().as_os_str()])
        .env("PYTHONPATH", server.dir.path())
        .env("ECCFG_TOKEN", String::from_utf8(token.stdout).unwrap().trim())
        .output()
        .unwrap();
    assert_success(&client);
    assert_eq!(server.head("default").revision, 3);
}

#[test]
#[ignore = "release tier"]
fn isomorphic_git_pushes_and_fetches() {
    needs(&[Tool("node")]);
    let modules = lab::node_modules();
    let server = Server::start();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/node/git_client.js");
    let mut client = Command::new("node");
    client.arg(script).arg(server.repo_url("default")).arg(server.dir.path()).arg(server.password_file());
    client.env("NODE_PATH", modules).env("NODE_EXTRA_CA_CERTS", server.ca());
    assert_success(&client.output().unwrap());
    assert_eq!(server.head("default").revision, 3);
}

#[test]
#[ignore = "release tier"]
fn dulwich_and_libgit2_push_and_fetch() {
    let python = lab::python();
    let server = Server::start();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/python/git_clients.py");
    let mut clients = Command::new(&python);
    clients.arg(script).arg(server.repo_url("default")).arg(server.ca()).arg(server.dir.path());
    // They read the user's git configuration.
    clients.arg(server.password_file()).env("HOME", server.dir.path()).env_remove("XDG_CONFIG_HOME");
    assert_success(&clients.output().unwrap());
    assert_eq!(server.head("default").revision, 5);
}

#[test]
#[ignore = "release tier"]
fn jgit_pushes_and_fetches() {
    let jars = ["org.eclipse.jgit", "jsch", "slf4j-api", "javaewah"].map(|name| format!("/usr/share/java/{name}.jar"));
    // Its package brings the others.
    needs(&[Tool("java"), File(&jars[0])]);
    let server = Server::start();
    let mut client = Command::new("java");
    client.args(["-XX:TieredStopAtLevel=1", "--class-path", &jars.join(":")]);
    client.arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/java/GitClient.java"));
    client.arg(server.repo_url("default")).arg(server.ca()).arg(server.dir.path()).arg(server.password_file());
    // It reads and writes the user's git configuration.
    assert_success(&client.env("HOME", server.dir.path()).env_remove("XDG_CONFIG_HOME").output().unwrap());
    assert_eq!(server.head("default").revision, 3);
}

/// cargo fetches dependencies with gix, once its option is given. It allows options of that kind only to releases
/// for developers, or with the variable.
#[test]
fn gix_clones_and_fetches() {
    let server = Server::start();
    let package = |name: &str| format!("[package]\nname = \"{name}\"\nversion = \"0.1.0\"\nedition = \"2024\"\n");
    let manifest = package("served");
    server.commit("default", "First", &[("Cargo.toml", &manifest), ("src/lib.rs", "// one\n")]).unwrap();
    let password = std::fs::read_to_string(server.password_file()).unwrap();
    let url = server.repo_url("default").replace("admin@", &format!("admin:{}@", password.trim()));
    let dir = server.dir.path().join("user");
    std::fs::create_dir_all(dir.join("src")).unwrap();
    std::fs::write(dir.join("src/lib.rs"), "").unwrap();
    let dependency = format!("[dependencies]\nserved = {{ git = \"{url}\", branch = \"main\" }}\n");
    std::fs::write(dir.join("Cargo.toml"), package("user") + &dependency).unwrap();
    // The content of the file that the client checks out, and whether its clone is shallow.
    let update = |home: &str, options: &[&str]| {
        let home = server.dir.path().join(home);
        let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
        cargo.args(["update", "-Zgitoxide=fetch"]).args(options).current_dir(&dir);
        cargo.env("CARGO_HOME", &home).env("GIT_SSL_CAINFO", server.ca()).env("RUSTC_BOOTSTRAP", "1");
        ok(&mut cargo);
        let lock = std::fs::read_to_string(dir.join("Cargo.lock")).unwrap();
        let head = server.head("default").commit;
        assert!(lock.contains(&format!("#{head}\"")), "{head} in {lock}");
        let only = |dir: PathBuf| std::fs::read_dir(dir).unwrap().next().unwrap().unwrap().path();
        let checkout = only(home.join("git/checkouts")).join(&head[..7]).join("src/lib.rs");
        (std::fs::read_to_string(checkout).unwrap(), only(home.join("git/db")).join("shallow").exists())
    };
    assert_eq!(update("whole", &[]), ("// one\n".to_owned(), false));
    server.commit("default", "Second", &[("src/lib.rs", "// two\n")]).unwrap();
    assert_eq!(update("whole", &[]), ("// two\n".to_owned(), false));
    assert_eq!(update("shallow", &["-Zgit=shallow-deps"]), ("// two\n".to_owned(), true));
}

/// Without `Accept`, as `curl` and the textfile collector; by name, as Prometheus.
#[test]
#[ignore = "release tier"]
fn metrics_of_server_and_agent_pass_promtool() {
    needs(&[Tool("curl")]);
    let server = Server::start();
    let mut agent = Agent::new(&server, "");
    let address = reserve_port(Ipv4Addr::LOCALHOST).to_string();
    let mut command = agent.command();
    command.args(["--metrics", &address]);
    agent.spawn_command(command);
    let metrics_of = |url: &str, accept: Option<&str>| {
        let mut curl = Command::new("curl");
        curl.args(["--silent", "--fail", "--include", "--cacert"]).arg(server.ca()).arg(url);
        curl.args(accept.iter().flat_map(|accept| ["--header".to_owned(), format!("Accept: {accept}")]));
        let text = String::from_utf8(curl.output().unwrap().stdout).unwrap();
        text.split_once("\r\n\r\n").map(|(head, body)| (head.to_ascii_lowercase(), body.to_owned()))
    };
    let url = format!("http://{address}/metrics");
    let healthy = eventually("a healthy agent", || {
        metrics_of(&url, None).filter(|(_, text)| text.contains("\neccfg_agent_healthy 1\n"))
    });
    assert!(healthy.1.contains("\neccfg_agent_target_revision{repo=\"default\"} 1\n"), "{}", healthy.1);
    for url in [url, format!("{}/metrics", server.url())] {
        let (head, text) = metrics_of(&url, None).unwrap();
        assert!(head.contains("content-type: text/plain; version=0.0.4"), "{head}");
        check_metrics(&text);
        let (head, text) =
            metrics_of(&url, Some("application/openmetrics-text;version=1.0.0,text/plain;q=0.5")).unwrap();
        assert!(head.contains("content-type: application/openmetrics-text"), "{head}");
        assert!(text.ends_with("# EOF\n"), "{text}");
    }
}

/// Every metric in the rules has to be one that a program sends, or its alert never comes.
#[test]
#[ignore = "system tier"]
fn prometheus_rules_fire_on_our_metrics() {
    needs(&[Tool("promtool")]);
    let here = Path::new(env!("CARGO_MANIFEST_DIR"));
    let rules = here.join("docs/prometheus-rules.yml");
    for (what, file) in [("check", rules.clone()), ("test", here.join("tests/prometheus/rules_test.yml"))] {
        assert_success(&Command::new("promtool").args([what, "rules"]).arg(file).output().unwrap());
    }
    let mut sources = String::new();
    for dir in ["ecconfigd/api", "ecconfigd/replica", "agent", "duravip", "logd", "cidr", "libs/daemon"] {
        read_sources(&here.join(dir).join("src"), &mut sources);
    }
    let text = std::fs::read_to_string(rules).unwrap();
    let is_metric = |word: &&str| {
        ["ecconfigd_", "eccfg_", "duravip_", "logd_", "cidr_", "process_"].iter().any(|start| word.starts_with(start))
    };
    let expressions = text.lines().filter_map(|line| line.trim().strip_prefix("expr: "));
    let words = expressions.flat_map(|line| line.split(|c: char| !c.is_alphanumeric() && c != '_'));
    for metric in words.filter(is_metric) {
        // Counters and units get their endings when they are sent.
        let name = metric.trim_end_matches("_total");
        let plain = name.trim_end_matches("_seconds");
        let is_sent = [name, plain].iter().any(|name| sources.contains(&format!("\"{name}\"")));
        assert!(is_sent, "no program sends {metric}");
    }
}

fn read_sources(dir: &Path, text: &mut String) {
    for entry in std::fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            read_sources(&path, text);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            text.push_str(&std::fs::read_to_string(path).unwrap());
        }
    }
}
