#![allow(clippy::unwrap_used)]

use super::*;
use crate::schema::agent::{Agent, Service};
use crate::schema::{Context, cluster::Cluster, resolve};
use crate::{Effective, load_local};

/// The services of an `agent.toml` on a system with these names.
fn services(text: &str, systems: &[&str]) -> Result<Vec<Service>, String> {
    let systems: Vec<String> = systems.iter().map(|name| (*name).to_owned()).collect();
    let mut document = Document::parse("agent.toml", text.as_bytes()).unwrap();
    let context = Context { cluster: &Cluster::default(), subcluster: "default", node: None };
    complete_for(&mut document, &Recipes::default(), &systems)
        .and_then(|()| resolve::<Agent>(&Effective::from_document(document), &context))
        .map(|agent| agent.services)
        .map_err(|error| error.to_string())
}

#[test]
fn built_in_recipes_are_complete_on_every_system() {
    let names = Recipes::default().names().unwrap();
    assert!(names.len() > 10, "{names:?}");
    for name in names {
        let recipe = Recipes::default().find(&name).unwrap().unwrap();
        assert!(!recipe.title().is_empty(), "{name} does not say what it is for");
        let root = Document::parse(&name, &recipe.data).unwrap().root;
        let differs = root.entries.get(SYSTEMS).and_then(table_of).cloned().unwrap_or_default();
        for system in std::iter::once("").chain(differs.entries.keys().map(String::as_str)) {
            let service = services(&format!("[[service]]\nuse = \"{name}\""), &[system]).unwrap().remove(0);
            assert_eq!(service.name, name);
            assert!(!service.install.is_empty(), "{name} {system}");
            assert_eq!(service.check.is_some(), service.reload.is_some(), "{name} {system}");
            assert_eq!(service.watch.unwrap().health.is_some(), service.reload.is_some(), "{name} {system}");
        }
    }
}

#[test]
fn keys_of_the_service_come_before_those_of_the_recipe() {
    let text = r#"
        [[service]]
        use = "nginx"
        install = [{ from = "nginx/", mode = "0640" }, { from = "www", to = "/srv/www" }]
        check = ["true"]
        [[service]]
        name = "web2"
        use = "nginx"
    "#;
    let found = services(text, &[]).unwrap();
    let install = |service: &Service| -> Vec<String> {
        let one = |entry: &crate::schema::agent::Install| {
            format!("{} {} {:?} {}", entry.from, entry.to, entry.owner.as_deref().unwrap_or("-"), entry.mode)
        };
        service.install.iter().map(one).collect()
    };
    assert_eq!(install(&found[0]), ["nginx /etc/nginx \"root:root\" 0640", "www /srv/www \"-\" 0644"]);
    assert_eq!(found[0].check.as_deref(), Some(&["true".to_owned()][..]));
    assert_eq!(found[0].reload, found[1].reload);
    assert_eq!((found[0].name.as_str(), found[1].name.as_str()), ("nginx", "web2"));
    assert_eq!(install(&found[1]), ["nginx /etc/nginx \"root:root\" 0644"]);
}

#[test]
fn every_recipe_counts_as_running_commands() {
    for (name, _) in BUILT_IN {
        let is_listed = directories_with_commands().values().any(|marked| marked.name == *name);
        assert_eq!(is_listed, *name != SCRIPTS, "{name}");
    }
    assert!(!directories_with_commands().contains_key("bin"));
    assert!(services("[[service]]\nuse = 'scripts'", &[]).unwrap()[0].runs_commands);
}

#[test]
fn most_specific_system_counts() {
    let text = "reload = [\"default\"]\n[on.fedora]\nreload = [\"fedora\"]\n[on.rocky]\nreload = [\"rocky\"]\n";
    let recipe = Recipe { name: "app".into(), file: None, data: text.into() };
    for (systems, expected) in [
        (&["debian-12", "debian"][..], "default"),
        (&["fedora-43", "fedora"], "fedora"),
        (&["rocky-9", "rocky", "rhel", "fedora"], "rocky"),
    ] {
        let systems: Vec<String> = systems.iter().map(|name| (*name).to_owned()).collect();
        let keys = recipe.keys(&systems).unwrap();
        let Value::Array(reload) = &keys.entries["reload"].value else { panic!("{keys:?}") };
        assert_eq!(reload[0].value, Value::String(expected.to_owned()), "{systems:?}");
    }
    for (text, expected) in [
        ("ID=debian\nVERSION_ID=\"12\"\n", &["debian-12", "debian"][..]),
        ("ID=fedora\nVERSION_ID=43", &["fedora-43", "fedora"]),
        (
            "NAME=\"Rocky Linux\"\nID=\"rocky\"\nID_LIKE=\"rhel centos fedora\"\nVERSION_ID=\"9.4\"",
            &["rocky-9.4", "rocky-9", "rocky", "rhel", "centos", "fedora"],
        ),
        ("ID=arch", &["arch"]),
        ("", &[]),
    ] {
        assert_eq!(system::names_in(text), expected, "{text}");
    }
}

#[test]
fn errors_name_the_recipe_with_its_line() {
    let dir = tempfile::tempdir().unwrap();
    let agent = dir.path().join("agent.toml");
    std::fs::create_dir(dir.path().join(DIRECTORY)).unwrap();
    let own = dir.path().join(DIRECTORY).join("app.toml");
    std::fs::write(&agent, "[[service]]\nuse = \"app\"\n").unwrap();
    for (text, expected) in [
        ("# App\nreload = [\"true\"]\nverfy = [\"true\"]", "recipes/app.toml:3:1: unknown key \"verfy\""),
        (
            "reload = [\"true\"]\npaths = [\"a\"]\n\ntimeout = \"0s\"",
            "recipes/app.toml:4:1: timeout must be more than 0",
        ),
        ("reload = [\"true\"\nx", "recipes/app.toml:2:"),
        ("use = \"nginx\"", "recipes/app.toml:1:1: a recipe cannot use another one"),
        ("on = 3", "recipes/app.toml:1:1: expected tables such as [on.fedora]"),
    ] {
        std::fs::write(&own, text).unwrap();
        let error = load_local::<Agent>(&agent).unwrap_err().to_string();
        assert!(error.contains(expected), "{text}: {error}");
    }
    for (name, hint) in [("ngnix", "did you mean \"nginx\"?"), ("../agent", "a new one is a file in /")] {
        std::fs::write(&agent, format!("[[service]]\nuse = \"{name}\"\n")).unwrap();
        let error = load_local::<Agent>(&agent).unwrap_err().to_string();
        assert!(error.contains(&format!("agent.toml:2:7: there is no recipe \"{name}\"")), "{error}");
        assert!(error.contains(hint), "{error}");
    }
}

#[test]
fn own_recipe_replaces_the_built_in_one() {
    let dir = tempfile::tempdir().unwrap();
    let recipes = Recipes::of_machine(dir.path());
    let count = recipes.names().unwrap().len();
    std::fs::create_dir(dir.path().join(DIRECTORY)).unwrap();
    for name in ["nginx", "app"] {
        std::fs::write(dir.path().join(DIRECTORY).join(format!("{name}.toml")), "# Ours\nreload = [\"x\"]\n").unwrap();
    }
    assert_eq!(recipes.names().unwrap().len(), count + 1);
    assert_eq!(recipes.find("nginx").unwrap().unwrap().title(), "Ours");
    assert!(recipes.find("haproxy").unwrap().unwrap().file.is_none());
    assert_eq!(recipes.find("no").unwrap(), None);
}
