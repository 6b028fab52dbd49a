//! No template ends a server or an agent: both render in worker processes with limits.

use std::io::Write as _;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;

use nix::sys::signal::Signal;

use super::install::Service;
use super::{eventually, ok};

const RULES: &str = "default/app/.files.toml";
const TEMPLATE: &str = "default/app/main.conf.j2";

/// A service with a template, and a server with these limits.
fn started(limits: &str) -> Service {
    let mut service = Service::new("0644");
    let server = &mut service.node.server;
    server.terminate();
    append(&server.data().join("ecconfigd.toml"), &format!("[limits]\n{limits}\n"));
    server.run();
    service.commit(&[(TEMPLATE, "{{ node.name }}\n")]);
    service.node.start();
    service
}

fn append(file: &Path, text: &str) {
    let mut file = std::fs::File::options().create(true).append(true).open(file).unwrap();
    file.write_all(text.as_bytes()).unwrap();
}

/// The mistakes for which a commit is refused.
fn refusal(service: &Service, files: &[(&str, &str)]) -> String {
    let error = service.node.server.commit("default", "Change", files).unwrap_err();
    let ec_daemon::client::ClientError::Api(problem) = &error else { panic!("{error}") };
    assert_eq!(problem.status, 422, "{error}");
    format!("{error:?}")
}

/// The workers of a process.
fn workers(parent: u32) -> Vec<u32> {
    let is_worker = |pid: &u32| {
        std::fs::read_to_string(format!("/proc/{pid}/cmdline")).is_ok_and(|line| line.contains("render-templates"))
    };
    lab::children_of(parent).into_iter().filter(is_worker).collect()
}

/// The server has survived, and still renders.
fn assert_serves(service: &Service) {
    let revision = service.commit(&[(TEMPLATE, "again {{ node.name }}\n")]);
    service.node.wait_healthy(revision);
    assert_eq!(service.read("main.conf"), "again n1\n");
}

#[test]
#[ignore = "system tier"]
fn templates_over_stack_or_memory_are_refused() {
    let service = started("template_memory = \"128MiB\"\ntemplate_time = \"10m\"");
    let chain = format!("{{% if false %}}{}{{% endif %}}", "{% elif false %}".repeat(100_000));
    // `join` fills the memory at once. With a slower filter, a busy machine reaches the timeout of the commit first.
    let large = "{% set text = 'x' * 1000000 %}{{ ([text] * 1000) | join | length }}";
    for (template, reason) in [(chain.as_str(), "nested too deeply"), (large, "more than 128MiB of memory")] {
        let refusal = refusal(&service, &[(TEMPLATE, template)]);
        assert!(refusal.contains(TEMPLATE) && refusal.contains(reason), "{refusal}");
    }
    assert_serves(&service);
}

#[test]
fn endless_template_is_refused_and_ended() {
    let service = started("template_time = \"3s\"\ntemplate_memory = \"4GiB\"");
    let doubled = "{% set ns = namespace(a=[1], b=[1]) %}{% for i in range(60) %}\
                   {% set ns.a = [ns.a, ns.a] %}{% set ns.b = [ns.b, ns.b] %}{% endfor %}{{ ns.a == ns.b }}";
    let refusal = refusal(&service, &[(TEMPLATE, doubled)]);
    assert!(refusal.contains(TEMPLATE) && refusal.contains("longer than 3s"), "{refusal}");
    for worker in workers(service.node.server.pid()) {
        // The worker that has checked the former template waits for the next one.
        let is_idle = || std::fs::read_to_string(format!("/proc/{worker}/status")).unwrap().contains("State:\tS");
        eventually("no worker goes on rendering", || is_idle().then_some(()));
    }
    assert_serves(&service);
}

#[test]
#[ignore = "release tier"]
fn workers_are_reused_and_replaced() {
    let service = started("");
    let (server, agent) = (service.node.server.pid(), service.node.agent.pid());
    service.node.wait_healthy(service.commit(&[(TEMPLATE, "one {{ node.name }}\n")]));
    let before = [workers(server), workers(agent)].concat();
    // The server compares plans for the rollout and for the report concurrently, so it may have two.
    assert!(matches!((workers(server).len(), workers(agent).len()), (1 | 2, 1)), "{before:?}");
    service.node.wait_healthy(service.commit(&[(TEMPLATE, "two {{ node.name }}\n")]));
    let after = [workers(server), workers(agent)].concat();
    assert!(after.len() <= 3 && before.iter().all(|worker| after.contains(worker)), "{before:?}, then {after:?}");
    for worker in after {
        lab::signal(worker, Signal::SIGKILL);
    }
    assert_serves(&service);
}

#[test]
fn no_worker_outlives_its_agent() {
    let mut service = started("");
    service.node.wait_idle();
    let [worker] = workers(service.node.agent.pid())[..] else { panic!("the agent has one worker") };
    // Otherwise it ends by itself, a moment after the agent.
    lab::signal(worker, Signal::SIGSTOP);
    lab::signal(service.node.agent.pid(), Signal::SIGTERM);
    assert!(service.node.agent.wait().success(), "{}", service.node.agent.log());
    assert!(!Path::new(&format!("/proc/{worker}")).exists());
}

#[test]
#[ignore = "release tier"]
fn agent_tries_again_after_running_out_of_time() {
    let service = started("");
    append(&service.node.agent.config.join("boot.toml"), "template_time = \"2s\"\n");
    service.node.reload_config();
    service.node.wait_idle();
    let [worker] = workers(service.node.agent.pid())[..] else { panic!("the agent has one worker") };
    lab::signal(worker, Signal::SIGSTOP);
    assert_serves(&service);
    let log = service.node.agent.log();
    assert!(log.contains("the template takes longer than 2s"), "{log}");
}

#[test]
#[ignore = "release tier"]
fn node_refuses_more_text_than_its_limit() {
    let service = started("");
    append(&service.node.agent.config.join("boot.toml"), "template_memory = \"32MiB\"\n");
    service.node.reload_config();
    let paths: Vec<String> = (0..40).map(|number| format!("default/app/{number}.txt.j2")).collect();
    let files: Vec<_> = paths.iter().map(|path| (path.as_str(), "{{ 'x' * 1000000 }}")).collect();
    let report = service.node.wait_for(service.commit(&files), ec_wire::ReportState::Refused);
    assert!(report.detail.contains("more than 32MiB of text"), "{report:#?}");
    assert_eq!(service.read("main.conf"), "n1\n");
}

#[test]
#[ignore = "release tier"]
fn includes_nest_forty_levels() {
    let service = started("");
    let part = |level: usize| (format!("default/parts/{level}.j2"), format!("{{% include '{}.j2' %}}", level + 1));
    let parts: Vec<(String, String)> = (1..40).map(part).collect();
    let mut files = vec![(TEMPLATE, "{% include '/parts/1.j2' %}\n"), ("default/parts/40.j2", "deep\n")];
    files.extend(parts.iter().map(|(path, text)| (path.as_str(), text.as_str())));
    service.node.wait_healthy(service.commit(&files));
    assert_eq!(service.read("main.conf"), "deep\n");
}

#[test]
#[ignore = "release tier"]
fn inputs_over_the_limit_are_refused() {
    let service = started("");
    let large = "# a comment that fills the file\n".repeat(300_000);
    for (template, input) in [
        ("{{ node.name }}", "default/vars.toml"),
        ("{{ document('own.toml') }}", "default/own.toml"),
        ("{% include '/part' %}", "default/part"),
        ("{{ node.name }}", "default/app/other.conf.j2"),
    ] {
        let refusal = refusal(&service, &[(TEMPLATE, template), (input, &large)]);
        assert!(refusal.contains(input) && refusal.contains("8MiB"), "{refusal}");
    }
}

#[test]
#[ignore = "release tier"]
fn recursion_is_refused_with_its_limit() {
    let refusal = refusal(&started(""), &[(TEMPLATE, "{% include 'main.conf.j2' %}")]);
    assert!(refusal.contains("40 includes"), "{refusal}");
}

#[test]
fn generated_files_follow_their_list() {
    let service = started("");
    let rules = "['site.j2']\neach = 'sites'\nname = 'sites/{{ item }}'\nmode = '0660'";
    service.commit(&[(RULES, rules), ("default/app/site.j2", "{{ item }}"), ("default/vars.yml", "sites: [a, b]")]);
    eventually("the files are installed", || (service.read("sites/a") == "a").then_some(()));
    service.node.wait_healthy(service.commit(&[("n1/vars.yml", "sites: [b, c]")]));
    let exists = ["sites/a", "sites/b", "sites/c", "site", ".files.toml"].map(|name| service.etc.join(name).exists());
    assert_eq!(exists, [false, true, true, false, false]);
    assert_eq!(service.etc.join("sites/c").metadata().unwrap().mode() & 0o777, 0o640);
}

#[test]
fn absent_file_stays_away_until_a_revert() {
    let service = started("");
    let file = service.etc.join("00-machine.conf");
    let revision = service.commit(&[(RULES, "'00-machine.conf'.absent = true")]);
    service.node.wait_healthy(revision);
    assert!(!file.exists());
    std::fs::write(service.etc.join("new"), "of a package\n").unwrap();
    std::fs::rename(service.etc.join("new"), &file).unwrap();
    eventually("it is removed again", || (!file.exists()).then_some(()));
    ok(service.eccfg().args(["revert", "--commit", &revision.to_string()]));
    eventually("it is restored", || (service.read("00-machine.conf") == "of a package\n").then_some(()));
}

#[test]
fn committed_facts_reach_templates() {
    let service = started("");
    let directory = service.node.agent.config.join("facts.d");
    std::fs::create_dir(&directory).unwrap();
    for (name, mode) in [("site.fact", 0o644), ("script.fact", 0o755), ("private.fact", 0o600)] {
        std::fs::write(directory.join(name), "[place]\nRack = {{ 7 }}\n").unwrap();
        std::fs::set_permissions(directory.join(name), std::fs::Permissions::from_mode(mode)).unwrap();
    }
    let text = "{{ ansible_system }} {{ ansible_local.site }} {{ ansible_local | intersect(['script', 'private']) }}";
    assert!(refusal(&service, &[(TEMPLATE, text)]).contains("eccfg node facts --commit"));
    assert!(ok(service.eccfg().args(["node", "facts", "n1"])).contains("Linux"));
    ok(service.eccfg().args(["node", "facts", "--commit"]));
    service.node.wait_healthy(service.commit(&[(TEMPLATE, text)]));
    assert_eq!(service.read("main.conf"), "Linux {'place': {'rack': '{{ 7 }}'}} []");
}

#[test]
fn imported_inventory_renders_without_a_server() {
    let ini = "[web]\nw[01:02] id=7\n[site:children]\nweb\n[web:vars]\na=inventory\nb=web\n[site:vars]\nb=site\n";
    let yaml = "site:\n  vars: {b: site}\n  children:\n    web:\n      vars: {a: inventory, b: web}\n      hosts:\n        w[01:02]: {id: 7}\n";
    for inventory in [("old/hosts", ini), ("old/inventory/all.yml", yaml)] {
        let dir = tempfile::tempdir().unwrap();
        for (path, text) in [
            inventory,
            ("old/roles/app/defaults/main.yml", "a: role\nc: '{{ b }}!'"),
            ("old/group_vars/all/main.yml", "a: all\nkey: !vault |\n  $ANSIBLE_VAULT;1.1;AES256\n  00\n"),
            ("old/host_vars/w02.yml", "d: !unsafe '{{ a }}'"),
            ("new/default/app/x.j2", "{{ a }} {{ c }} {{ d }} {{ id + 1 }} {{ groups.site }}"),
        ] {
            std::fs::create_dir_all(dir.path().join(path).parent().unwrap()).unwrap();
            std::fs::write(dir.path().join(path), text).unwrap();
        }
        let run = |arguments: &str| {
            let mut eccfg = std::process::Command::new(env!("CARGO_BIN_EXE_eccluster"));
            eccfg.current_dir(dir.path().join("new")).env("HOME", dir.path()).env("ECCLUSTER_CONFIG", dir.path());
            ok(eccfg.arg("eccfg").args(arguments.split(' ')))
        };
        assert!(run("import --json --ansible ../old --to .").contains("key has a vault value"));
        assert_eq!(run("render --node w02 app/x"), "all web! {{ a }} 8 ['w01', 'w02']");
        assert!(run("validate --json").contains("d is undefined"));
    }
}

#[test]
fn examples_of_the_manual_render() {
    let page = std::fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/change/templates.md")).unwrap();
    let (_, offline) = page.split_once("without a server:").unwrap();
    let first: Vec<&str> = offline.lines().filter_map(|line| line.strip_prefix("    $ ")).collect();
    let rules = page.lines().skip_while(|line| !line.contains("> default/nginx/.files.toml")).skip(1);
    let rules: Vec<&str> = rules.take_while(|line| *line != "    END").collect();
    let script = format!(
        "eccfg() {{ \"$0\" eccfg \"$@\"; }}
        {}
        mkdir default/nginx
        echo \"$1\" > default/nginx/.files.toml
        echo 'vhosts: [{{name: shop}}]' >> default/vars.yml
        echo 'site {{{{ item.name }}}}' > default/nginx/vhost.conf.j2
        eccfg render nginx/vhost.conf --node mx1
        eccfg render nginx/sites-enabled/shop.conf --node mx1",
        first.join("\n")
    );
    let dir = tempfile::tempdir().unwrap();
    let mut shell = std::process::Command::new("sh");
    shell.current_dir(dir.path()).env("HOME", dir.path()).env("ECCLUSTER_CONFIG", dir.path());
    let output = ok(shell.args(["-ec", &script, env!("CARGO_BIN_EXE_eccluster"), &rules.join("\n")]));
    assert!(
        output.starts_with("myhostname = mx1.example.com\n") && output.matches("site shop").count() == 2,
        "{output}"
    );
}
