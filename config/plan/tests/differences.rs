//! Which services a change of one file affects.

use std::collections::BTreeSet;

use config_documents::MemoryFiles;
use config_plan::{CLUSTER_FILE, Change};
use ec_wire::spec::{Declarations, DeclaredBy, DeclaredService, NodeSpec};

const TREE: [(&str, &str); 7] = [
    (CLUSTER_FILE, "[node.n1]\n[node.n2]\n"),
    ("default/vars.toml", "port = 1\nunused = 1\n"),
    ("default/web/a.conf.j2", "{{ vars.port }} {% include '/parts/p' %}"),
    ("default/web/b.conf", "b"),
    ("default/parts/p", "part"),
    ("n2/web/b.conf", "own"),
    ("relays/web/b.conf", "of relays"),
];

/// `NODE:SERVICE` for all that a change of one file changes.
fn changed_by(path: &str, text: &str) -> String {
    let before = MemoryFiles::from_texts(TREE);
    let after = MemoryFiles::from_texts(TREE.into_iter().chain([(path, text)]));
    let changed = BTreeSet::from([path.to_owned()]);
    let change = Change::new(&before, &after, &changed).unwrap();
    let web = DeclaredService { origin: DeclaredBy::Machine, ..DeclaredService::of_directory("web") };
    let app = DeclaredService {
        name: "app".into(),
        directories: Vec::new(),
        paths: vec!["default/app/**".into()],
        ..web.clone()
    };
    let declarations = Declarations { services: vec![web, app], systems: None };
    let mut found = Vec::new();
    for node in ["n1", "n2"] {
        let diff = change.diff(&NodeSpec::new(node, "default", declarations.clone())).unwrap();
        found.extend(diff.changed_services().iter().map(|name| format!("{node}:{name}")));
    }
    found.join(" ")
}

#[test]
fn plans_differ_by_what_nodes_get() {
    for (path, text, expected) in [
        ("default/other", "x", ""),
        ("default/web/b.conf", "new", "n1:web"),
        ("default/web/c.conf", "new", "n1:web n2:web"),
        ("n1/web/b.conf", "b", ""),
        ("default/vars.toml", "port = 1\nunused = 2\n", ""),
        ("n2/vars.toml", "port = 2\n", "n2:web"),
        ("default/parts/p", "other", "n1:web n2:web"),
        ("default/web/a.conf.j2", "{# why #}{{ vars.port }} {% include '/parts/p' %}", ""),
        ("default/web/a.conf.j2", "{{ undefined }}", "n1:web n2:web"),
        (CLUSTER_FILE, "[node.n1]\ngroups = [\"relays\"]\n[node.n2]\ngroups = [\"relays\"]\n", "n1:web"),
        ("default/app/x", "x", "n1:app n2:app"),
        ("n2/logd.toml", "[log.a]\ninput = \"journald\"\n", "n2:logd.toml"),
    ] {
        assert_eq!(changed_by(path, text), expected, "{path}: {text}");
    }
}
