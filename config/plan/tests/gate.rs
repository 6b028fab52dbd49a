//! Tests of the gate: which changes it refuses, and its mistakes.

use std::cell::RefCell;
use std::collections::BTreeMap;

use config_documents::{DirFiles, Files, FilesError, MemoryFiles};
use config_plan::gate::{Change, ChangeKind, GateLimits, Proposal, ProposedRepo, RegisteredNode, Report, Tree};

use crate::common::{check, check_tree};

/// Repositories after a change. Paths have the form `REPOSITORY:PATH`; the parameter `changed` lists the
/// changed ones.
struct Cluster {
    repos: BTreeMap<String, RecordingFiles>,
    nodes: Vec<RegisteredNode>,
}

/// Files that record which ones were read.
#[derive(Default)]
struct RecordingFiles {
    files: MemoryFiles,
    reads: RefCell<Vec<String>>,
}

impl Files for RecordingFiles {
    fn read(&self, path: &str) -> Result<Option<Vec<u8>>, FilesError> {
        self.reads.borrow_mut().push(path.to_owned());
        self.files.read(path)
    }

    fn list(&self, directory: &str) -> Result<Vec<String>, FilesError> {
        self.files.list(directory)
    }
}

impl Cluster {
    fn new(nodes: &[(&str, &str)], files: &[(&str, &str)]) -> Self {
        let mut repos: BTreeMap<String, RecordingFiles> = BTreeMap::new();
        for repo in ["default", "global"] {
            repos.insert(repo.to_owned(), RecordingFiles::default());
        }
        for (path, text) in files {
            let (repo, path) = path.split_once(':').unwrap();
            let repo = repos.entry(repo.to_owned()).or_default();
            repo.files.0.insert(path.to_owned(), text.as_bytes().to_vec());
        }
        let node = |(name, subcluster): &(&str, &str)| RegisteredNode {
            name: (*name).into(),
            subcluster: (*subcluster).into(),
        };
        Self { repos, nodes: nodes.iter().map(node).collect() }
    }

    fn check_with(&self, changed: &[&str], limits: &GateLimits) -> Report {
        let repos = self.repos.iter().map(|(name, files)| {
            let paths = changed.iter().filter_map(|path| path.split_once(':').filter(|(repo, _)| repo == name));
            let changes = paths.map(|(_, path)| {
                let size = files.files.0.get(path).map(|data| data.len() as u64);
                let kind = size.map_or(ChangeKind::Deleted, |size| ChangeKind::File { size: Some(size) });
                Change { path: path.as_bytes().to_vec(), kind }
            });
            (name.clone(), ProposedRepo { files, before: None, changes: changes.collect() })
        });
        let nodes = self.nodes.clone();
        check(&Proposal { repos: repos.collect(), nodes, meanwhile: None }, limits)
    }

    #[track_caller]
    fn reports(&self, changed: &[&str], expected: &str) {
        assert_eq!(self.check_with(changed, &GateLimits::default()).to_string(), expected);
    }

    #[track_caller]
    fn passes(&self, changed: &[&str]) {
        self.reports(changed, "");
    }
}

const ONE: &[(&str, &str)] = &[("n1", "default")];

#[test]
fn syntax_is_checked_by_extension() {
    let files = &[
        ("default:a/x.toml", "a = 1\nb = "),
        ("default:a/x.json", "{\n  \"ä\": 1,,\n}"),
        ("default:a/x.yaml", "a: 1\nb: [1, 2\nc: 3\n"),
        ("default:a/x.yml", "a: *nothing\n"),
        ("default:a/good.yaml", "a: &b\n  - 1\nc: *b\n---\nnext: document\n"),
        ("default:a/good.json", "[1, {\"a\": null}]"),
        ("default:a/x.toml.j2", "{{ jinja }}"),
        ("default:.toml", "= no extension"),
        ("default:a/empty.yaml", ""),
    ];
    let all: Vec<&str> = files.iter().map(|(path, _)| *path).collect();
    let report = Cluster::new(ONE, files).check_with(&all, &GateLimits::default());
    insta::assert_snapshot!(report);
    Cluster::new(ONE, files).passes(&["default:a/good.yaml"]);
}

#[test]
fn mistake_has_file_line_and_hint() {
    let files = &[("default:default/duravip.toml", "# addresses\nhartbeat = \"40ms\"\n")];
    Cluster::new(ONE, files).reports(
        &["default:default/duravip.toml"],
        "default/duravip.toml:2:1: unknown key \"hartbeat\"; hint: did you mean \"heartbeat\"?",
    );
    let elsewhere = &[("east:default/duravip.toml", "hartbeat = 1\n"), ("global:cidr.toml", "serverz = 1")];
    Cluster::new(&[("e1", "east")], elsewhere).reports(
        &["east:default/duravip.toml", "global:cidr.toml"],
        "east: default/duravip.toml:1:1: unknown key \"hartbeat\"; hint: did you mean \"heartbeat\"?\n\
         global/cidr.toml:1:1: unknown key \"serverz\"; hint: did you mean \"servers\"?",
    );
}

#[test]
fn node_may_stay_out_of_duravip() {
    let text = "[node.n1]\naddress = \"10.0.0.1\"\n[node.web]\nduravip = false\n";
    let cluster = Cluster::new(ONE, &[("global:cluster.toml", text)]);
    cluster.passes(&["global:cluster.toml"]);
}

#[test]
fn numbers_of_days_are_accepted() {
    let cluster = Cluster::new(ONE, &[("global:cidr.toml", "[maintain]\nretention = 30\ncondense = 0\n")]);
    cluster.passes(&["global:cidr.toml"]);
}

#[test]
fn changed_lists_of_blocks_are_validated() {
    let files = &[
        ("default:default/cidr/lists/good", "198.51.100.0 - 198.51.100.255 Example\n10.1/16;SBL1\n"),
        ("default:relays/cidr/lists/late", "10.0.0.0/8\nYou can fetch this list every 30 minutes only.\n"),
        ("default:default/other/lists/late", "nonsense"),
        ("global:cidr/lists/page", "<html><body>10.0.0.1</body></html>"),
        ("global:cidr/lists/none", "\n"),
    ];
    let cluster = Cluster::new(ONE, files);
    cluster.passes(&["default:default/cidr/lists/good", "default:default/other/lists/late"]);
    cluster.reports(
        &["default:relays/cidr/lists/late", "global:cidr/lists/page", "global:cidr/lists/none"],
        "relays/cidr/lists/late:2:1: \"You can fetch this list every 30 minutes only.\" is not an address, a block or a range\n\
         global/cidr/lists/none: the list is empty; hint: delete the file, or write a comment into a list without entries\n\
         global/cidr/lists/page:1:1: this is a web page, not a list",
    );
}

#[test]
fn rollout_policy_is_checked_in_subclusters() {
    let files = &[
        ("default:.rollout.toml", "[[ring]]\npercent = 0\n"),
        ("east:.rollout.toml", "[[ring]]\npercent = 10\n"),
        ("global:.rollout.toml", "any = 1\n"),
    ];
    let cluster = Cluster::new(ONE, files);
    let check = |cluster: &Cluster, path: &str| cluster.check_with(&[path], &GateLimits::default());
    let refused = check(&cluster, "default:.rollout.toml").to_string();
    assert!(refused.starts_with(".rollout.toml:2:"), "{refused}");
    let no_plan_differs = Report { unaffected: ["east".to_owned()].into(), ..Report::default() };
    assert_eq!(check(&cluster, "east:.rollout.toml"), no_plan_differs);
    let notes = |report: Report| report.notes.into_iter().map(|note| note.message).collect::<Vec<_>>().join("\n");
    assert!(notes(check(&cluster, "global:.rollout.toml")).contains("no effect"));
}

#[test]
fn layers_need_not_be_complete() {
    let topology = "[topology.\"10.1.1.0/24\"]\ninterface = \"eth1\"\n";
    let vip = "[vip.\"10.1.1.1\"]\nname = \"a\"\n";
    let apart = Cluster::new(ONE, &[("global:duravip.toml", topology), ("default:default/duravip.toml", vip)]);
    apart.passes(&["global:duravip.toml", "default:default/duravip.toml"]);
    let alone = Cluster::new(ONE, &[("default:default/duravip.toml", vip)]);
    alone.reports(
        &["default:default/duravip.toml"],
        "default/duravip.toml:1:6: 10.1.1.1 is in no topology (node n1); hint: a [topology.\"NETWORK\"] sets the interface that carries it",
    );
}

#[test]
fn global_change_is_validated_for_all_subclusters() {
    let vip = "[vip.\"10.1.1.1\"]\n";
    let topology = "[topology.\"10.1.1.0/24\"]\ninterface = \"eth1\"\n";
    let files = &[
        ("default:default/duravip.toml", vip),
        ("east:default/duravip.toml", vip),
        ("east:e2/duravip.toml", topology),
        ("west:default/duravip.toml", "plumb = \"auto\""),
    ];
    let nodes = &[("n1", "default"), ("e1", "east"), ("e2", "east"), ("e3", "east"), ("w1", "west")];
    let cluster = Cluster::new(nodes, files);
    // The change removes the file with the topology.
    insta::assert_snapshot!(cluster.check_with(&["global:duravip.toml"], &GateLimits::default()));
}

#[test]
fn only_affected_nodes_are_validated() {
    let bad = "[vip.\"10.1.1.1\"]\n";
    let nodes =
        "node.n1.address = \"a\"\nnode.n2 = { address = \"b\", groups = [\"near\"] }\nnode.n3.address = \"c\"\n";
    let files = &[
        ("global:cluster.toml", nodes),
        ("default:n1/duravip.toml", bad),
        ("default:near/duravip.toml", bad),
        ("default:n3/duravip.toml", "mature = \"1s\""),
        ("default:spare/duravip.toml", bad),
        ("default:default/logd.toml", "[log.a]\n"),
    ];
    let cluster = Cluster::new(&[("n1", "default"), ("n2", "default"), ("n3", "default")], files);
    cluster.passes(&["default:n3/duravip.toml"]);
    cluster.passes(&["default:default/logd.toml"]);
    cluster.passes(&["default:spare/duravip.toml"]);
    cluster.passes(&["default:nginx/deep/duravip.toml"]);
    let mistakes = |changed: &str| cluster.check_with(&[changed], &GateLimits::default()).to_string();
    assert!(mistakes("default:n1/duravip.toml").contains("(node n1)"));
    assert!(mistakes("default:near/duravip.toml").contains("(node n2)"));
    let all = mistakes("default:default/duravip.toml");
    assert!(all.contains("(node n1)") && all.contains("(node n2)") && !all.contains("spare"), "{all}");
}

#[test]
fn subcluster_must_match_the_nodes_certificate() {
    let files = &[(
        "global:cluster.toml",
        "[node.n1]\naddress = \"a\"\n[node.e1]\naddress = \"b\"\n[node.e2]\nsubcluster = \"default\"\n[node.e3]\nsubcluster = \"east\"\n[node.new]\nsubcluster = \"east\"\n",
    )];
    let cluster = Cluster::new(&[("n1", "default"), ("e1", "east"), ("e2", "east"), ("e3", "east")], files);
    cluster.reports(
        &["global:cluster.toml"],
        "global/cluster.toml:3:7: the node e1 belongs to the subcluster \"east\", not \"default\"; hint: set subcluster = \"east\"\n\
         global/cluster.toml:6:1: the node e2 belongs to the subcluster \"east\", not \"default\"; hint: `eccfg node move` changes the subcluster of a node",
    );
}

#[test]
fn change_of_nodes_revalidates_all_documents() {
    let vip = "[topology.\"10.1.1.0/24\"]\ninterface = \"eth1\"\n[vip.\"10.1.1.1\"]\npreference = \"n2\"\n";
    let files = |nodes| {
        [
            ("default:default/duravip.toml", vip),
            ("default:default/cidr.toml", "servers.nodes = [\"n2\"]"),
            ("global:cluster.toml", nodes),
        ]
    };
    let of = |nodes| {
        Cluster::new(ONE, &files(nodes)).check_with(&["global:cluster.toml"], &GateLimits::default()).to_string()
    };
    assert_eq!(of("node.n1.address = \"a\"\nnode.n2.address = \"b\"\nnode.n3.address = \"c\""), "");
    insta::assert_snapshot!(of("node.n1.address = \"a\"\nnode.n3.address = \"c\""));
}

#[test]
fn documents_at_wrong_paths_are_refused() {
    let files = &[
        ("default:global/cluster.toml", ""),
        ("default:global", ""),
        ("default:default/agent.toml", "[[service]]\n"),
        ("global:boot.toml", ""),
        ("default:default/cluster.toml", "[node.n1]\n"),
        ("default:default/deep/agent.toml", "anything = \"goes\""),
        ("global:sub/cluster.toml", "anything = \"goes\""),
    ];
    let all: Vec<&str> = files.iter().map(|(path, _)| *path).collect();
    insta::assert_snapshot!(Cluster::new(ONE, files).check_with(&all[..2], &GateLimits::default()));
    insta::assert_snapshot!(Cluster::new(ONE, files).check_with(&all[2..], &GateLimits::default()));
}

#[test]
fn documents_cannot_be_templates() {
    let files = &[
        ("default:n1/vars.toml.j2", ""),
        ("default:n1/app/vars.toml.j2", ""),
        ("global:cluster.toml.j2", ""),
        ("global:app.toml.j2", ""),
    ];
    let expected = ["n1/vars.toml", "global/cluster.toml"].map(|path| {
        let name = path.rsplit('/').next().unwrap();
        format!(
            "{path}.j2: {name} cannot be a template, and no program would read it; \
             hint: write {name}; a node's own directory overrides its keys"
        )
    });
    Cluster::new(ONE, files).reports(&files.map(|(path, _)| path), &expected.join("\n"));
}

#[test]
fn removal_of_needed_layer_is_refused() {
    let vip = "[vip.\"10.1.1.1\"]\n";
    let cluster = Cluster::new(ONE, &[("default:n1/duravip.toml", vip)]);
    // The change removes default/duravip.toml with the topology.
    assert!(!cluster.check_with(&["default:default/duravip.toml"], &GateLimits::default()).is_pass());
    // A file at a wrong path may be removed.
    cluster.passes(&["default:default/agent.toml", "default:global"]);
}

#[test]
fn limits_apply_to_files_commits_and_paths() {
    let files = &[("default:a", "0123456789"), ("global:b", "0123456789")];
    let cluster = Cluster::new(ONE, files);
    let limits = |file_bytes, commit_bytes, commit_paths| GateLimits {
        file_bytes,
        commit_bytes,
        commit_paths,
        ..GateLimits::default()
    };
    let mistakes = |limits| cluster.check_with(&["default:a", "global:b"], &limits).to_string();
    assert_eq!(mistakes(limits(10, 20, 2)), "");
    assert_eq!(
        mistakes(limits(9, 20, 2)),
        "a: the file has 10B; at most 9B are allowed; hint: keep it outside the repository, or raise file_size under \
         [limits] in ecconfigd.toml on the servers\n\
         global/b: the file has 10B; at most 9B are allowed; hint: keep it outside the repository, or raise \
         file_size under [limits] in ecconfigd.toml on the servers"
    );
    assert_eq!(
        mistakes(limits(10, 19, 2)),
        ".: the changed files have 20B in total; at most 19B are allowed; hint: split it into several commits, \
         or raise commit_size under [limits] in ecconfigd.toml on the servers"
    );
    assert_eq!(
        mistakes(limits(10, 20, 1)),
        ".: the change has 2 paths; at most 1 are allowed; hint: split it into several commits, or raise commit_paths \
         under [limits] in ecconfigd.toml on the servers"
    );
}

#[test]
fn number_of_mistakes_is_bounded() {
    let files: Vec<(String, String)> =
        (0..3_000).map(|n| (format!("default:d{n}/x.toml"), "a = \nb = \n".to_owned())).collect();
    let files: Vec<(&str, &str)> = files.iter().map(|(path, text)| (path.as_str(), text.as_str())).collect();
    let all: Vec<&str> = files.iter().map(|(path, _)| *path).collect();
    let report = Cluster::new(ONE, &files).check_with(&all, &GateLimits::default());
    assert_eq!((report.mistakes.len(), report.more), (100, 5_900));
    assert!(report.lines().last().unwrap().ends_with("5900 more"));
}

#[test]
#[ignore = "release tier"]
fn nodes_with_equal_layers_are_validated_once() {
    let nodes: Vec<String> = (0..300).map(|n| format!("node{n}")).collect();
    let registered: Vec<(&str, &str)> = nodes.iter().map(|node| (node.as_str(), "default")).collect();
    let named: String = nodes
        .iter()
        .enumerate()
        .map(|(n, node)| format!("node.{node}.address = \"10.0.{}.{}\"\n", n / 250, n % 250 + 1))
        .collect();
    let vips: String = (0..10_240)
        .map(|n| format!("[vip.\"10.9.{}.{}\"]\npreference = \"node{}\"\n", n / 250, n % 250 + 1, n % 300))
        .collect();
    let shared = format!("[topology.\"10.9.0.0/16\"]\ninterface = \"eth1\"\n{vips}");
    let files = &[
        ("global:cluster.toml", named.as_str()),
        ("default:default/duravip.toml", shared.as_str()),
        ("default:node7/duravip.toml", "mature = \"9s\""),
    ];
    let cluster = Cluster::new(&registered, files);
    cluster.passes(&["default:default/duravip.toml"]);
    let reads = cluster.repos["default"].reads.borrow();
    let of_shared = reads.iter().filter(|path| *path == "default/duravip.toml").count();
    assert_eq!(of_shared, 3, "once for each stage of the gate, and not for each node");
    let others: Vec<&String> = reads.iter().filter(|path| !path.ends_with("/duravip.toml")).collect();
    assert_eq!(others, ["default/cluster.toml"], "only the planner reads another file, once for all nodes");
    drop(reads);

    // Each node has a layer of its own, with the same content: validating each would take minutes.
    let own: Vec<String> = nodes.iter().map(|node| format!("default:{node}/duravip.toml")).collect();
    let mut files = vec![("global:cluster.toml", named.as_str()), ("default:default/duravip.toml", shared.as_str())];
    files.extend(own.iter().map(|path| (path.as_str(), "mature = \"9s\"")));
    Cluster::new(&registered, &files).passes(&["default:default/duravip.toml"]);

    let broken = shared.replace("preference = \"node5\"", "preference = \"node500\"");
    let files = &[
        ("global:cluster.toml", named.as_str()),
        ("default:default/duravip.toml", broken.as_str()),
        ("default:node7/duravip.toml", "mature = \"9s\""),
    ];
    let cluster = Cluster::new(&registered, files);
    let changed = &["default:default/duravip.toml"];
    let report = cluster.check_with(changed, &GateLimits::default());
    assert!(report.is_pass(), "the node may join later");
    assert!(!report.notes.is_empty());
    assert!(report.notes.iter().all(|note| note.message == "no node is called \"node500\""));

    let broken = shared.replace("preference = \"node5\"", "follow = \"203.0.113.1\"");
    let files = &[
        ("global:cluster.toml", named.as_str()),
        ("default:default/duravip.toml", broken.as_str()),
        ("default:node7/duravip.toml", "mature = \"9s\""),
    ];
    let report = Cluster::new(&registered, files).check_with(changed, &GateLimits::default());
    assert!(!report.is_pass());
    assert!(
        report.mistakes.iter().all(|mistake| mistake.more_nodes == 299 && mistake.node.as_deref() == Some("node0")),
        "one line for all nodes"
    );
}

#[test]
fn working_copy_is_validated_without_server() {
    let dir = tempfile::tempdir().unwrap();
    let put = |path: &str, text: &str| {
        let path = dir.path().join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    };
    put("global/cluster.toml", "[node.n1]\naddress = \"10.0.0.1\"\ngroups = [\"relays\"]\n");
    put("relays/duravip.toml", "[vip.\"10.1.1.1\"]\n");
    put("default/app.json", "{}");
    put(".git/config.json", "no json");
    put("global/.git/x.json", "no json");
    let files = DirFiles::new(dir.path());
    let mistakes = |subcluster| {
        let paths = files.list("").unwrap().into_iter();
        let changes = paths.map(|path| Change { path: path.into_bytes(), kind: ChangeKind::File { size: None } });
        let tree = Tree { subcluster, files: &files, before: None, changes: changes.collect(), nodes: Vec::new() };
        check_tree(&tree).to_string()
    };
    assert_eq!(
        mistakes("default"),
        "relays/duravip.toml:1:6: 10.1.1.1 is in no topology (node n1); hint: a [topology.\"NETWORK\"] sets the interface that carries it"
    );
    put("default/duravip.toml", "[topology.\"10.1.0.0/16\"]\ninterface = \"eth0\"\n");
    assert_eq!(mistakes("default"), "");
    put("global/x.yaml", "a: [");
    put("n2/logd.toml", "[log.a]\ninputs = 1\n");
    let expected = "global/x.yaml:1:4: unclosed bracket '['; hint: if the file is right, list its path under skip_syntax in .gate.toml\nn2/logd.toml:2:1: unknown key \"inputs\"; hint: did you mean \"input\"?";
    assert_eq!(mistakes("default"), expected);
    assert_eq!(mistakes("east"), expected, "files are named from the directory's root, whatever the subcluster");
}

#[test]
fn clone_of_global_is_checked() {
    let files = MemoryFiles::from_texts([("cluster.toml", "[node.n1]\nadress = \"10.0.0.1\"\n")]);
    let changes = vec![Change { path: b"cluster.toml".to_vec(), kind: ChangeKind::File { size: None } }];
    let tree = Tree { subcluster: "global", files: &files, before: None, changes, nodes: Vec::new() };
    let report = check_tree(&tree).to_string();
    assert!(report.starts_with("cluster.toml:2:1: unknown key \"adress\""), "{report}");
}

#[test]
fn documents_must_be_files_within_size_limit() {
    let files = MemoryFiles::from_texts([("cluster.toml", "[node.n2]\ngroups = [\"lab\"]\n")]);
    let nothing = MemoryFiles::default();
    let mistakes = |path: &str, kind| {
        let changes = vec![Change { path: path.into(), kind }];
        let repos = [
            ("default".to_owned(), ProposedRepo { files: &nothing as &dyn Files, before: None, changes }),
            ("global".to_owned(), ProposedRepo { files: &files, before: None, changes: Vec::new() }),
        ];
        let nodes = vec![RegisteredNode { name: "n1".into(), subcluster: "default".into() }];
        check(&Proposal { repos: repos.into(), nodes, meanwhile: None }, &GateLimits::default()).to_string()
    };
    assert_eq!(
        mistakes("n1/duravip.toml", ChangeKind::Symlink),
        "n1/duravip.toml: a document must be a file, not a link; hint: copy the content, or put what several nodes \
         share into default/ or a group's directory"
    );
    for directory in ["n1", "n2", "lab", "default"] {
        assert!(mistakes(directory, ChangeKind::Symlink).contains("must be a directory and not a link"), "{directory}");
    }
    for path in ["README", "n1/current", "lab/x.toml"] {
        assert_eq!(mistakes(path, ChangeKind::Symlink), "", "{path}");
    }
    let large = ChangeKind::File { size: Some(9 << 20) };
    assert_eq!(
        mistakes("default/logd.toml", large),
        "default/logd.toml: the document has 9MiB; at most 8MiB are allowed; hint: this limit is fixed: documents are read whole"
    );
    assert_eq!(mistakes("default/data.json", large), "", "a data file");
}

/// The notes about a change of `default/cidr.toml`, in a subcluster in which only n1 has the log `mail`.
fn notes_about_cidr(text: &str) -> Vec<String> {
    let files = [("default:default/cidr.toml", text), ("default:n1/logd.toml", "[log.mail]\n")];
    let cluster = Cluster::new(&[("n1", "default"), ("n2", "default")], &files);
    let report = cluster.check_with(&["default:default/cidr.toml"], &GateLimits::default());
    assert!(report.is_pass(), "{report}");
    report.notes.into_iter().map(|note| note.message).collect()
}

#[test]
fn alarms_per_node_and_unknown_logs_get_notes() {
    assert_eq!(notes_about_cidr("[series.a.alarm]"), ["this alarm counts per node"]);
    assert_eq!(notes_about_cidr("[series.a.alarm]\nacross = 'node'"), [""; 0]);
    assert_eq!(notes_about_cidr("[series.a]\nuse = 'postfix'\nlog = 'mail'\nalarm.count = 3"), [""; 0]);
    assert_eq!(
        notes_about_cidr("[series.a]\nuse = 'postfix'\nlog = 'mial'"),
        ["logd.toml has no log \"mial\", so this series counts nothing"]
    );
}

#[test]
fn only_layers_that_name_the_firewall_feed_it() {
    let shared = "[series.a]\nuse = 'sshd'\nlog = 'auth'\n[blocked]\nfirewall = true\nnever = ['10.0.0.0/8']";
    for (own, passes) in [
        ("[series.b.alarm]", false),
        ("[series.a]\npattern = '(?P<ip>.*)'", false),
        ("[series]\nunset = ['a']", false),
        ("[blocked]\nunset = ['never']", false),
        ("[series.b.alarm]\n[blocked]\nfirewall = true", true),
        ("[series.b]\nlog = 'auth'\npattern = '(?P<ip>.*)'\n[series.a]\nmonitor = '60,5'", true),
    ] {
        let cluster = Cluster::new(ONE, &[("default:default/cidr.toml", shared), ("default:n1/cidr.toml", own)]);
        let report = cluster.check_with(&["default:n1/cidr.toml"], &GateLimits::default()).to_string();
        assert_eq!(
            (report.is_empty(), report.contains("what the firewall drops")),
            (passes, !passes),
            "{own}: {report}"
        );
    }
}

#[test]
fn keys_of_cluster_blocks_are_accepted() {
    let text = "[series.a]\nuse = 'sshd'\nlog = 'auth'\nalarm.across = 'node'\n[blocked]\nfirewall = true";
    let cluster = Cluster::new(ONE, &[("global:cidr.toml", text)]);
    cluster.passes(&["global:cidr.toml"]);
}

#[test]
fn lists_in_never_must_have_entries() {
    let document = ("default:default/cidr.toml", "[blocked]\nnever = ['private', 'cdn']");
    let shared = ("global:cidr/lists/cdn", "198.51.100.0/24\n");
    let own = ("default:n1/cidr/lists/cdn", "# none\n");
    Cluster::new(ONE, &[document, shared]).passes(&[document.0]);
    for (files, changed, expected) in [
        (vec![document], document.0, "cidr.toml:2:21: unknown list \"cdn\""),
        (vec![document], shared.0, "cidr.toml:2:21: unknown list \"cdn\""),
        (vec![document, shared, own], own.0, "the list n1/cidr/lists/cdn is empty"),
    ] {
        let report = Cluster::new(ONE, &files).check_with(&[changed], &GateLimits::default()).to_string();
        assert!(report.contains(expected), "{report}");
    }
    Cluster::new(ONE, &[document]).passes(&["global:cidr/lists/other"]);
}

#[test]
fn names_in_never_and_rates_are_accepted() {
    let text = "[series.a]\npattern = 'oom'\nlog = 'kernel'\nalarm.report_only = true\n[blocked]\nnever = ['private']";
    let cluster = Cluster::new(ONE, &[("global:cidr.toml", text)]);
    cluster.passes(&["global:cidr.toml"]);
}
