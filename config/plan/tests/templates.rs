//! The gate renders templates for the nodes that install them.

use std::collections::BTreeMap;
use std::time::Duration;

use config_documents::{Files, FilesError, MemoryFiles};
use config_plan::gate::{Change, ChangeKind, GateLimits, Proposal, ProposedRepo, RegisteredNode, Report};
use ec_wire::spec::{Declarations, DeclaredService, NodeSpec};

use crate::common::check_for;

const CLUSTER: &str = "[node.n1]\ngroups = [\"relays\"]\naddress = \"10.0.0.1\"\n[node.n2]\n[node.n3]\n";

/// The repositories before a change, with paths as in a working copy.
struct Fleet {
    before: BTreeMap<String, String>,
    nodes: Vec<NodeSpec>,
}

/// The former content of changed files only, as a server has it.
struct FormerFiles<'a>(&'a MemoryFiles);

impl Files for FormerFiles<'_> {
    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, FilesError> {
        self.0.read(path)
    }

    fn list(&self, _: &str) -> Result<Vec<String>, FilesError> {
        Ok(Vec::new())
    }
}

impl Fleet {
    /// n1 and n2 install `nginx`, n3 nothing.
    fn new(files: &[(&str, &str)]) -> Self {
        let files = [("global/cluster.toml", CLUSTER), ("default/vars.toml", "port = 25\n")].iter().chain(files);
        let node = |name: &str, installs: &[&str]| {
            let services = installs.iter().map(|from| DeclaredService::of_directory(from)).collect();
            NodeSpec::new(name, "default", Declarations { services, systems: None })
        };
        Self {
            before: files.map(|(path, text)| ((*path).to_owned(), (*text).to_owned())).collect(),
            nodes: vec![node("n1", &["nginx"]), node("n2", &["nginx"]), node("n3", &[])],
        }
    }

    /// Checks a change; an empty text deletes a file. `meanwhile` are the paths that others have changed.
    fn check(&self, changes: &[(&str, &str)], meanwhile: Option<&[&str]>, render_time: Duration) -> Report {
        let mut now = self.before.clone();
        for (path, text) in changes {
            match text.is_empty() {
                true => drop(now.remove(*path)),
                false => drop(now.insert((*path).to_owned(), (*text).to_owned())),
            }
        }
        let part = |files: &BTreeMap<String, String>, is_global: bool| {
            let inside = |path: &str| {
                if is_global { path.strip_prefix("global/").map(str::to_owned) } else { Some(path.to_owned()) }
            };
            let own = files.iter().filter(|(path, _)| path.starts_with("global/") == is_global);
            MemoryFiles(own.filter_map(|(path, text)| Some((inside(path)?, text.clone().into_bytes()))).collect())
        };
        let trees = [false, true].map(|is_global| (part(&self.before, is_global), part(&now, is_global)));
        let [own, global] = &trees;
        let formers = [FormerFiles(&own.0), FormerFiles(&global.0)];
        let repo = |is_global: bool| {
            let ((_, files), before) = if is_global { (global, &formers[1]) } else { (own, &formers[0]) };
            let of_repo = changes.iter().filter(|(path, _)| path.starts_with("global/") == is_global);
            let change = |(path, text): &(&str, &str)| Change {
                path: path.trim_prefix("global/").as_bytes().to_vec(),
                kind: if text.is_empty() { ChangeKind::Deleted } else { ChangeKind::File { size: None } },
            };
            ProposedRepo { files: files as &dyn Files, before: Some(before), changes: of_repo.map(change).collect() }
        };
        let meanwhile = meanwhile.map(|paths| {
            let own = paths.iter().map(|path| (*path).to_owned()).collect();
            BTreeMap::from([("default".to_owned(), own)])
        });
        let repos = BTreeMap::from([("default".to_owned(), repo(false)), ("global".to_owned(), repo(true))]);
        let proposal = Proposal { repos, nodes: self.nodes.iter().map(RegisteredNode::of).collect(), meanwhile };
        check_for(&proposal, &self.nodes, &GateLimits { render_time, ..GateLimits::default() })
    }

    #[track_caller]
    fn reports(&self, changes: &[(&str, &str)], refused: &str, notes: &str) {
        let report = self.check(changes, None, Duration::from_secs(60));
        let short = |text: String| text.split("; hint: ").next().unwrap().to_owned();
        let lines = |mistakes: Vec<String>| mistakes.into_iter().map(short).collect::<Vec<_>>().join("\n");
        let found = lines(report.mistakes.iter().map(ToString::to_string).collect());
        let noted = lines(report.notes.iter().map(ToString::to_string).collect());
        assert_eq!((found.as_str(), noted.as_str()), (refused, notes), "{changes:?}");
    }
}

#[test]
fn new_failures_are_refused() {
    let fleet = Fleet::new(&[
        ("default/nginx/a.conf.j2", "port {{ vars.port }}\n{% include 'part.j2' %}"),
        ("default/nginx/part.j2", "part"),
        ("default/nginx/c.conf.j2", "{{ document('limits.toml').open }}"),
        ("default/limits.toml", "open = 7\n"),
        ("default/other/b.conf.j2", "fine"),
    ]);
    // The template itself.
    let undefined = "default/nginx/a.conf.j2:1:4: vars.prot is undefined (node n1 and 1 more)";
    fleet.reports(&[("default/nginx/a.conf.j2", "{{ vars.prot }}")], undefined, "");
    // What it includes, and a more specific version of that.
    let included = "default/nginx/part.j2:1:4: x is undefined (node n1 and 1 more)";
    fleet.reports(&[("default/nginx/part.j2", "{{ x }}")], included, "");
    fleet.reports(&[("relays/nginx/part.j2", "{{ x }}")], "relays/nginx/part.j2:1:4: x is undefined (node n1)", "");
    // Documents that it reads.
    let port = "default/nginx/a.conf.j2:1:9: vars.port is undefined (node n1 and 1 more)";
    fleet.reports(&[("default/vars.toml", "other = 1\n")], port, "");
    let open = "default/nginx/c.conf.j2:1:4: document('limits.toml').open is undefined (node n1 and 1 more)";
    fleet.reports(&[("default/limits.toml", "other = 1\n")], open, "");
    // No node installs these.
    fleet.reports(&[("default/other/b.conf.j2", "{{ x }}"), ("n3/nginx/a.conf.j2", "{{ x }}")], "", "");
}

#[test]
fn nodes_of_cluster_toml_are_inputs() {
    let fleet = Fleet::new(&[
        ("default/nginx/a.conf.j2", "{% for n in nodes if n.groups %}{{ n.address }}{% endfor %}"),
        ("relays/nginx/b.conf.j2", "{{ node.address }}"),
    ]);
    let without = CLUSTER.replace("address = \"10.0.0.1\"\n", "");
    fleet.reports(
        &[("global/cluster.toml", &without)],
        "default/nginx/a.conf.j2:1:36: n.address is undefined (node n1 and 1 more)\n\
         relays/nginx/b.conf.j2:1:4: node.address is undefined (node n1)",
        "",
    );
    // A node that joins a group gets the files of that group.
    let joined = CLUSTER.replace("[node.n2]", "[node.n2]\ngroups = [\"relays\"]");
    fleet.reports(
        &[("global/cluster.toml", &joined)],
        "default/nginx/a.conf.j2:1:36: n.address is undefined (node n1 and 1 more)\n\
         relays/nginx/b.conf.j2:1:4: node.address is undefined (node n2)",
        "",
    );
}

#[test]
fn former_failures_are_notes() {
    let fleet = Fleet::new(&[("default/nginx/a.conf.j2", "{{ vars.port }}\n{{ vars.missing }}")]);
    let note = "default/nginx/a.conf.j2:2:4: vars.missing is undefined (node n1 and 1 more)";
    fleet.reports(&[("default/vars.toml", "port = 26\n")], "", note);
    fleet.reports(
        &[("default/nginx/a.conf.j2", "{{ vars.port }}{{ vars.missing }}")],
        "",
        &note.replace("2:4", "1:19"),
    );
    // Another failure of the same template is not made by a change of other files.
    let port = "default/nginx/a.conf.j2:1:4: vars.port is undefined (node n1 and 1 more)";
    fleet.reports(&[("default/vars.toml", "missing = 1\n")], "", port);
    fleet.reports(
        &[("default/nginx/a.conf.j2", "{{ vars.port }}{{ y }}")],
        &port.replace("1:4: vars.port", "1:19: y"),
        "",
    );
    fleet.reports(&[("default/nginx/a.conf.j2", "{{ vars.port }}")], "", "");
    fleet.reports(&[("default/unrelated", "x")], "", "");
}

#[test]
fn new_conflicts_are_refused() {
    let fleet = Fleet::new(&[("default/nginx/a", "a"), ("default/nginx/d/e", "e"), ("default/other/a", "a")]);
    let twice = "default/nginx/a.j2: default/nginx/a.j2 and default/nginx/a are both a on a node (node n1 and 1 more)";
    fleet.reports(&[("default/nginx/a.j2", "a")], twice, "");
    let directory = "n1/nginx/d: d is a file here, and a directory in default/nginx/d/e (node n1)";
    fleet.reports(&[("n1/nginx/d", "d")], directory, "");
    fleet.reports(&[("default/other/a.j2", "a")], "", "");
    let before = Fleet::new(&[("default/nginx/a", "a"), ("default/nginx/a.j2", "a")]);
    before.reports(&[("default/nginx/b", "b")], "", twice);
    before.reports(&[("default/other", "b")], "", "");
    before.reports(&[("default/nginx/a", "")], "", "");
}

#[test]
fn accepted_changes_are_checked_against_others_only() {
    let fleet = Fleet::new(&[
        ("default/nginx/a.conf.j2", "{{ vars.port }}"),
        ("default/nginx/b.conf.j2", "{{ document('limits.toml').open }}"),
    ]);
    let change = [("default/nginx/a.conf.j2", "{{ vars.prot }}")];
    let passes = |meanwhile: &[&str]| fleet.check(&change, Some(meanwhile), Duration::from_secs(60)).is_pass();
    assert!(passes(&[]) && passes(&["default/limits.toml", "default/nginx/b.conf.j2", "n1/other"]));
    assert!(!passes(&["default/vars.toml"]) && !passes(&["n1/vars.toml"]) && !passes(&["default/nginx/a.conf.j2"]));
}

#[test]
fn spent_time_is_a_note() {
    let fleet = Fleet::new(&[]);
    let report = fleet.check(&[("default/nginx/a.conf.j2", "{{ x }}")], None, Duration::ZERO);
    assert!(report.is_pass());
    let note = report.notes[0].to_string();
    assert!(note.starts_with("default/nginx/a.conf.j2: not all templates were checked for 2 nodes"), "{note}");
}

const SWITCH: (&str, &str) = (".templates.toml", "rules = \"ansible\"");

#[test]
fn inputs_and_results_count_once_switched_on() {
    for (path, text, reason) in [
        ("n1/facts.toml", "fqdn = \"a\\nb\"", "this fact must be text"),
        ("n1/facts.toml", "password = 'x'", "no known fact"),
        ("default/vars.yml", "- a", "expected variables"),
        ("default/vars.yml", "port: 1", "also set in"),
        ("default/nginx/.files.toml", "a.wen = 'x'", "wen"),
        ("default/nginx/a.json.j2", "{{ [node.name] }}", "the rendered a.json is invalid in line 1"),
    ] {
        let check = |before, change| Fleet::new(&[before]).check(&[change], None, Duration::MAX).to_string();
        assert_eq!(check(("README", "x"), (path, text)), "");
        for report in [check(SWITCH, (path, text)), check((path, text), SWITCH)] {
            assert!(report.contains(reason), "{text}: {report}");
        }
    }
}

#[test]
fn variables_of_other_nodes_are_inputs() {
    let fleet = Fleet::new(&[SWITCH, ("n3/vars.yml", "id: 3"), ("n1/nginx/a.j2", "{{ hostvars.n3.id }}")]);
    let report = fleet.check(&[("n3/vars.yml", "")], None, Duration::MAX).to_string();
    assert!(report.contains("hostvars.n3.id is undefined"), "{report}");
}

#[test]
fn reference_in_toml_gets_a_note() {
    let change = ("n1/vars.toml", "a = '{{ port }}'\nb = '{{ $labels.job }} {{ other }}'");
    let report = Fleet::new(&[SWITCH]).check(&[change], None, Duration::MAX);
    assert!(
        report.is_pass() && matches!(&report.notes[..], [note] if note.message.contains("reference to port")),
        "{report:?}"
    );
}

#[test]
fn dense_documents_are_refused_with_the_limit() {
    for (path, text, limit) in [
        ("default/own.toml", format!("a = [{}]", "1,".repeat(500_000)), "500000 keys and values"),
        ("default/cidr.toml", format!("as_logger.series_include = [{}]", "'a',".repeat(1001)), "at most 1000"),
    ] {
        let report = Fleet::new(&[]).check(&[(path, &text)], None, Duration::MAX).to_string();
        assert!(report.contains(limit), "{report}");
    }
}

#[test]
fn only_equal_plans_leave_a_subcluster_unaffected() {
    let mut fleet = Fleet::new(&[("default/nginx/a.conf.j2", "port {{ vars.port }}")]);
    let reader = DeclaredService { name: "app".into(), paths: vec!["app.txt".into()], ..DeclaredService::default() };
    std::sync::Arc::make_mut(&mut fleet.nodes[1].declarations).services.push(reader);
    for (path, text, is_unaffected) in [
        ("README", "text", true),
        ("default/unused/file", "text", true),
        ("default/vars.toml", "port = 25\nunused = 1\n", true),
        ("default/vars.toml", "port = 26\n", false),
        ("n2/nginx/b.conf", "text", false),
        ("app.txt", "text", false),
        ("n3/cidr/never.txt", "192.0.2.1\n", false),
    ] {
        let report = fleet.check(&[(path, text)], None, Duration::from_secs(60));
        assert_eq!(report.mistakes, [], "{path}");
        assert_eq!(report.unaffected.contains("default"), is_unaffected, "{path}");
    }
    let without_time = fleet.check(&[("default/vars.toml", "port = 25\nunused = 1\n")], None, Duration::ZERO);
    assert!(without_time.unaffected.is_empty());
}
