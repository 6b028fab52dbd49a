//! Random trees, nodes, accounts and commits, against a model that makes every plan completely.

use std::collections::BTreeMap;

use config_documents::MemoryFiles;
use config_templates::Renderer;
use ec_wire::ServiceDeclaration;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::strategy::ValueTree as _;
use proptest::test_runner::TestRunner;
use serde_json::json;

use super::{Site, delete, put, service};

const NODES: [&str; 2] = ["n1", "n2"];
const LAYERS: [&str; 5] = ["default", "default", "global", "lab", "n2"];
const NAMES: [&str; 8] =
    ["vars.toml", "vars.toml", "jobs/a.j2", "jobs/b.table", "web/c.j2", "web/d.table.j2", "parts/e", "parts/f"];
/// `TEXT` becomes a mark of the file.
const TEMPLATES: [&str; 7] = [
    "TEXT",
    "{# TEXT #}",
    "{{ vars.a | default('') }}",
    "{{ vars.b | default('10.0.0.1/8') | ipaddr('network') }}",
    "{% if node.name == 'n2' %}{% include '/parts/e' ignore missing %}{% endif %}",
    "{% include '/jobs/b.table' ignore missing %}",
    "{% set x %}{% include '/parts/f' ignore missing %}{% endset %}{% if x %}{% include x %}{% endif %}",
];
/// Each account with the directories that it reads and writes.
const ACCOUNTS: [(&str, &[&str]); 3] = [
    ("dev", &[""]),
    ("web", &["default/web", "default/parts", "lab/web", "n2/web"]),
    ("vars", &["default/vars.toml", "default/web", "lab/vars.toml", "n2"]),
];

fn mark(path: &str) -> String {
    format!("mark-{}-", path.replace(['/', '.'], "_"))
}

/// A path of the working copy, and its new text.
fn changes() -> impl Strategy<Value = (String, Option<String>)> {
    let file = (select(&LAYERS[..]), select(&NAMES[..]), select(&TEMPLATES[..]), select(&["a", "b", "c"][..]), 0..5);
    let file = file.prop_map(|(layer, name, template, key, version)| {
        let path = format!("{layer}/{name}");
        let text = match name {
            "vars.toml" => format!("{key} = \"TEXT\"\n"),
            "parts/f" | "jobs/b.table" => "TEXT".to_owned(),
            _ => template.to_owned(),
        };
        let text = (version > 0).then(|| text.replace("TEXT", &format!("{}{version}", mark(&path))));
        (path, text)
    });
    let groups = prop::array::uniform2(select(&["[]", "[\"lab\"]"][..])).prop_map(|[first, second]| {
        let text = format!("[node.n1]\naddress = \"127.0.0.1\"\ngroups = {first}\n[node.n2]\ngroups = {second}\n");
        ("global/cluster.toml".to_owned(), Some(text))
    });
    prop_oneof![9 => file, 1 => groups]
}

fn services() -> impl Strategy<Value = Vec<ServiceDeclaration>> {
    (prop::bool::weighted(0.8), prop::bool::weighted(0.2), prop::bool::weighted(0.2)).prop_map(|(jobs, web, parts)| {
        let paths = vec!["default/parts/**".into()];
        let parts = ServiceDeclaration { installs: Vec::new(), paths, ..service("parts", parts) };
        vec![service("jobs", jobs), service("web", web), parts]
    })
}

/// Everything of the nodes' plans that needs `control`. A file that cannot be rendered has no content.
fn controlled(files: &MemoryFiles, declared: &[Vec<ServiceDeclaration>]) -> BTreeMap<String, Option<Vec<u8>>> {
    let mut plans = BTreeMap::new();
    for (node, services) in NODES.iter().zip(declared) {
        let mut renderer = Renderer::new(files, node, None).unwrap();
        for service in services.iter().filter(|service| service.runs_commands) {
            for from in &service.installs {
                for (name, file) in renderer.install_set(from).unwrap() {
                    plans.insert(format!("{node} {from}/{name}"), renderer.content(&file).ok());
                }
            }
            let read =
                files.0.iter().filter(|(path, _)| !service.paths.is_empty() && path.starts_with("default/parts/"));
            plans.extend(read.map(|(path, content)| (path.clone(), Some(content.clone()))));
        }
    }
    plans.retain(|name, _| !name.ends_with(".table"));
    plans
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "system tier"]
async fn commits_without_control_change_and_reveal_nothing() {
    let site = Site::start(json!({})).await;
    site.0.enroll("n2").await;
    for (name, directories) in &ACCOUNTS[1..] {
        let paths: Vec<String> = directories.iter().map(|directory| format!("default:{directory}")).collect();
        site.add(name, json!({"paths": paths, "read": paths})).await;
    }
    let mut runner = TestRunner::deterministic();
    let (mut files, mut declared) = (MemoryFiles::default(), Vec::new());
    let (mut accepted, mut by_effect, mut by_reading) = (0, 0, 0);
    for step in 0..400 {
        if step % 40 == 0 {
            declared = prop::collection::vec(services(), NODES.len()).new_tree(&mut runner).unwrap().current();
            for (node, services) in NODES.iter().zip(&declared) {
                site.declare(node, services).await;
            }
        }
        let (user, directories) = ACCOUNTS.get(step % 4).copied().unwrap_or(("admin", &[""]));
        let reads = |path: &str| directories.iter().any(|directory| path.starts_with(directory));
        let own = changes().prop_filter("of another account", |(path, _)| reads(path));
        let (path, text) = own.new_tree(&mut runner).unwrap().current();
        let (repo, inner) = path.strip_prefix("global/").map_or(("default", &*path), |inner| ("global", inner));
        let change = [text.as_ref().map_or_else(|| delete(inner), |text| put(inner, text))];

        let (_, preview) = site.send(user, repo, "dry-run?node=n2", &change).await;
        let (status, answer) = site.send(user, repo, "commits", &change).await;
        let seen = format!("{preview}\n{answer}");
        assert!(status < 500, "step {step}: {seen}");
        for hidden in files.0.keys().filter(|path| !reads(path)) {
            assert!(
                !seen.contains(hidden) && !seen.contains(&mark(hidden)),
                "step {step}: {user} sees {hidden}: {seen}"
            );
        }
        by_effect += usize::from(answer.contains("control for this change"));
        by_reading += usize::from(answer.contains("a template could then read"));
        if status == 201 {
            let before = controlled(&files, &declared);
            match text {
                Some(text) => files.0.insert(path.clone(), text.into_bytes()),
                None => files.0.remove(&path),
            };
            assert!(user == "admin" || controlled(&files, &declared) == before, "step {step}: {user} sent {change:?}");
            accepted += usize::from(user != "admin");
        }
    }
    assert!(accepted > 25 && by_effect > 2 && by_reading > 2, "{accepted}, {by_effect}, {by_reading}");
}
