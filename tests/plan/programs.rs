//! A change in the directory of a program is a change of that program's service.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use config_documents::MemoryFiles;
use config_plan::control::by_path::PathRules;
use config_plan::control::{Verdict, by_effect};
use config_plan::preview::Preview;
use config_plan::{Change, Comparison, NodeSpec, Planner};
use ec_wire::spec::Declarations;

const SERVICES: &str = r#"
    [service.web]
    use = "nginx"
    [service.wiki]
    use = "application"
    [service.units]
    use = "systemd"
    [service.nftables]
    use = "nftables"
    [service.scripts]
    use = "scripts"
    [service.files]
    use = "files"
    [service.site]
    install = [{ from = "site", to = "/etc/nginx" }, { from = "www", to = "/srv/www" }]
    runs_commands = false
    [service.shop]
    install = [{ from = "shop", to = "/srv/shop" }, { from = "shop-sysctl", to = "/etc/sysctl.d" }]
    [service.tools]
    install = [{ from = "tools", to = "/usr/local" }]
"#;

fn node() -> NodeSpec {
    NodeSpec::new("n1", "default", Declarations { services: Vec::new(), systems: Some(vec!["debian".into()]) })
}

fn tree(added: Option<&str>) -> MemoryFiles {
    MemoryFiles::from_texts([("default/services.toml", SERVICES)].into_iter().chain(added.map(|path| (path, "text"))))
}

/// Examines the commit that adds a file of `default`.
fn adding<T>(name: &str, examine: impl FnOnce(Comparison<'_>, Change<'_>) -> T) -> T {
    let path = format!("default/{name}");
    let before = &tree(None);
    let after = &tree(Some(&path));
    let changed = &BTreeSet::from([path]);
    let comparison = Comparison { subcluster: "default", nodes: &[node()], before, after, changed };
    examine(comparison, Change::new(before, after, changed).unwrap())
}

#[test]
fn guest_file_changes_the_program_too() {
    for (name, expected) in [
        ("etc/nginx/conf.d/a.conf", "files site web"),
        ("site/conf.d/a.conf", "site web"),
        ("etc/wiki/wiki.conf", "files wiki"),
        ("nginx/conf.d/a.conf", "web"),
        ("etc/nginx2/a.conf", "files"),
        // No service of this node stands for Postfix.
        ("etc/postfix/main.cf", "files"),
        ("etc/nftables.conf", "files"),
        ("etc/systemd/system/a.service", "files"),
        // Only its second entry installs there.
        ("etc/sysctl.d/a.conf", "files"),
        ("tools/bin/a", "tools"),
    ] {
        let services = adding(name, |_, change| change.services_on(&node()).unwrap());
        assert_eq!(Vec::from_iter(services).join(" "), expected, "{name}");
    }
}

#[test]
fn preview_names_the_program_and_its_reload() {
    let preview = adding("site/conf.d/a.conf", |comparison, change| {
        Preview::of(&change.diff(&node()).unwrap(), comparison).unwrap()
    });
    assert_eq!(preview.services, ["site", "web"]);
    assert_eq!(preview.actions.last().unwrap().planned(), "would reload web");
    assert_eq!(preview.items[0].remarks[1], "is in the directory of web, which is checked and reloaded with it");
}

#[test]
fn guest_needs_the_permissions_of_the_program() {
    let services = Planner::new(&tree(None)).unwrap().services(&node());
    let declared = services.iter().map(|service| service.declared.clone()).collect();
    let reported = [NodeSpec::new("n1", "default", Declarations { services: declared, systems: None })];
    let rules = PathRules::new("default", &reported);

    for (name, needs_control) in [("site/conf.d/a.conf", true), ("site/html/a.html", false), ("www/a.conf", false)] {
        let deadline = Instant::now() + Duration::from_secs(60);
        let verdict = adding(name, |comparison, _| by_effect::judge(&by_effect::RULES, comparison, deadline).unwrap());
        let service = if let Verdict::NeedsControl(effect) = verdict { Some(effect.service) } else { None };
        assert_eq!(service.as_deref(), needs_control.then_some("web"), "{name}");
        // The layer of a node that has not joined yet.
        assert_eq!(rules.is_always_controlled(&format!("n2/{name}")), needs_control, "{name}");
    }
}
