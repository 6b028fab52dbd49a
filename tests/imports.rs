//! The top-level modules of a crate import each other in one direction only.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::LazyLock;

use regex::Regex;

use crate::layout::{crates, read, sources};

/// The rings that exist, by the directory of their crate. Remove one when it is opened; add none.
const KNOWN_RINGS: [(&str, &str); 11] = [
    ("cidr/engine", "key segment"),
    ("config/documents", "effective layers parse recipes schema text"),
    ("config/documents", "location print tree"),
    ("config/templates", "ansible engine inputs"),
    ("config/templates", "file_rules install reads worker"),
    ("duravip/core", "member partition"),
    ("ecconfigd/console", "login submission"),
    ("ecconfigd/replica", "state watch"),
    ("logd/journal", "flusher journal tail"),
    ("logd/journal", "layout metadata record walker"),
    (
        "repos",
        "check commit_index diff draft edit error log memtable object pack protocol quarantine reader renames serving \
         staging store tree versions well_formed",
    ),
];

/// Modules that only tests compile.
const TEST_MODULES: [&str; 5] = ["tests", "test_group", "sim", "simulation", "testing"];

/// What each top-level module imports.
type Graph = BTreeMap<String, BTreeSet<String>>;

/// The path of a file's module below the root of its crate.
fn module_of(src: &Path, file: &Path) -> Vec<String> {
    let relative = file.strip_prefix(src).unwrap().with_extension("");
    let names = relative.iter().map(|name| name.to_str().unwrap().to_owned());
    names.filter(|name| !["mod", "lib", "main"].contains(&name.as_str())).collect()
}

/// The code of a file without its comments and its tests.
fn product_code(text: &str) -> String {
    let text = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let lines: Vec<&str> = text.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    lines.join("\n")
}

/// The names in the root of the crate that this code uses. Its module is `depth` levels below the root.
fn root_names(code: &str, depth: usize) -> BTreeSet<String> {
    static PATHS: LazyLock<Regex> =
        LazyLock::new(|| Regex::new(r"(?-u:\b)(crate::|(?:super::)+)(\w+|\{[^;]*\})").unwrap());
    let mut names = BTreeSet::new();
    for path in PATHS.captures_iter(code) {
        if &path[1] == "crate::" || path[1].matches("super").count() == depth {
            names.extend(first_names(&path[2]));
        }
    }
    names
}

/// `a` and `d` of `{a::{b, c}, d}`.
fn first_names(tree: &str) -> Vec<String> {
    let mut level = 0;
    let outer = tree.chars().filter(|c| {
        level += i32::from(*c == '{') - i32::from(*c == '}');
        level <= 1 && !"{}".contains(*c)
    });
    let outer: String = outer.collect();
    let paths = outer.split(',').map(str::trim).filter(|path| !path.is_empty());
    paths.map(|path| path.split([':', ' ']).next().unwrap().to_owned()).collect()
}

/// The module that each name in the root stands for: itself, or the one that it is re-exported from.
fn owners(src: &Path, modules: &BTreeSet<String>) -> BTreeMap<String, String> {
    let root = product_code(&(read(&src.join("lib.rs")) + &read(&src.join("main.rs"))));
    let imports = Regex::new(r"(?m)^(?:pub\S* )?use (?:crate::|self::)?(\w+)([^;]*);").unwrap();
    let mut owners = BTreeMap::new();
    for import in imports.captures_iter(&root).filter(|import| modules.contains(&import[1])) {
        for name in import[2].split(|c: char| !c.is_alphanumeric() && c != '_') {
            owners.insert(name.to_owned(), import[1].to_owned());
        }
    }
    owners.extend(modules.iter().map(|module| (module.clone(), module.clone())));
    owners
}

fn graph_of(src: &Path) -> Graph {
    let is_product = |path: &[String]| !path.is_empty() && !path.iter().any(|name| TEST_MODULES.contains(&&**name));
    let files = sources(src).into_iter().map(|file| (module_of(src, &file), file));
    let files: Vec<_> = files.filter(|(path, _)| is_product(path)).collect();
    let owners = owners(src, &files.iter().map(|(path, _)| path[0].clone()).collect());
    let mut graph = Graph::new();
    for (path, file) in files {
        let names = root_names(&product_code(&read(&file)), path.len());
        graph.entry(path[0].clone()).or_default().extend(names.iter().filter_map(|name| owners.get(name).cloned()));
    }
    graph
}

fn reachable<'a>(graph: &'a Graph, from: &'a str) -> BTreeSet<&'a str> {
    let (mut seen, mut next) = (BTreeSet::new(), vec![from]);
    while let Some(module) = next.pop() {
        if seen.insert(module) {
            next.extend(graph[module].iter().map(String::as_str));
        }
    }
    seen
}

/// The sets of modules in which each reaches all others.
fn rings(graph: &Graph) -> BTreeSet<Vec<&str>> {
    let mut rings = BTreeSet::new();
    for module in graph.keys() {
        let leads_back = |other: &&str| reachable(graph, other).contains(module.as_str());
        rings.insert(reachable(graph, module).into_iter().filter(leads_back).collect::<Vec<_>>());
    }
    rings.retain(|ring| ring.len() > 1);
    rings
}

#[test]
fn modules_form_no_new_rings() {
    let mut found = BTreeSet::new();
    for dir in crates() {
        let name = dir.strip_prefix(tiers::checkout()).unwrap().display().to_string();
        found.extend(rings(&graph_of(&dir.join("src"))).iter().map(|ring| format!("{name}: {}", ring.join(" "))));
    }
    let known = KNOWN_RINGS.iter().map(|(name, ring)| format!("{name}: {ring}")).collect();
    assert_eq!(found, known, "move what the modules of a ring share into a module below them");
}

#[test]
fn ring_through_reexport_and_super_is_found() {
    let src = tempfile::tempdir().unwrap();
    std::fs::create_dir(src.path().join("c")).unwrap();
    for (file, code) in [
        ("lib.rs", "pub use c::{Other, Thing};"),
        ("a.rs", "use crate::{b::{X, d}, e};"),
        ("b.rs", "fn f() -> crate::Thing {}"),
        ("c/inner.rs", "use super::d;\nuse super::super::a;"),
        ("d.rs", "use crate::a;"),
        ("e.rs", "// See crate::a.\nuse crate::{f,};\n#[cfg(test)]\nmod tests {\n    use crate::a;\n}"),
    ] {
        std::fs::write(src.path().join(file), code).unwrap();
    }
    assert_eq!(rings(&graph_of(src.path())), [vec!["a", "b", "c"]].into());
}

/// Cargo refuses an import of a crate that the manifest does not name.
#[test]
fn rooms_of_the_server_stay_apart() {
    for (room, forbidden) in [
        ("replica", &["axum", "hyper", "http", "ecconfigd-api"][..]),
        ("api", &["maud", "openraft", "ecconfigd-console"]),
        ("console", &["ecconfigd-replica", "repos"]),
    ] {
        let manifest = tiers::checkout().join("ecconfigd").join(room).join("Cargo.toml");
        let manifest: toml::Table = read(&manifest).parse().unwrap();
        for name in forbidden {
            assert!(manifest["dependencies"].get(name).is_none(), "{room} depends on {name}");
        }
    }
}

/// Only the plan reaches the renderer, the daemons know no plan, and the library for users is no part of the product.
#[test]
fn plans_and_templates_have_only_these_importers() {
    assert_eq!(importers("config-templates"), ["config-plan"]);
    assert_eq!(importers("cluster"), ["compat"]);
    let planners = ["ec-agent", "ec-client", "eccfg", "eccluster", "ecconfigd", "ecconfigd-api", "ecconfigd-replica"];
    assert_eq!(importers("config-plan"), planners);
}

#[test]
fn only_the_binary_imports_the_agent() {
    assert_eq!(importers("ec-agent"), ["eccluster"]);
    assert_eq!(importers("agent-recipes"), ["ec-agent", "eccluster"]);
    assert_eq!(importers("agent-machine"), ["agent-recipes", "ec-agent"]);
    assert_eq!(importers("agent-core"), ["agent-machine", "agent-recipes", "ec-agent"]);
}

/// The crates that depend on this one outside their tests, sorted.
fn importers(name: &str) -> Vec<String> {
    let mut found = Vec::new();
    for dir in crates() {
        let manifest: toml::Table = read(&dir.join("Cargo.toml")).parse().unwrap();
        if manifest.get("dependencies").is_some_and(|all| all.get(name).is_some()) {
            found.push(manifest["package"]["name"].as_str().unwrap().to_owned());
        }
    }
    found.sort();
    found
}
