//! Every preview equals what a real agent installs, and `eccfg validate` agrees with the gate.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Output;

use config_documents::{DirFiles, Files as _};
use config_plan::templates::RULES_FILE;
use ec_wire::{RenderedFile, ReportState};
use lab::Random;
use lab::{Agent, Server, eventually, ok};
use regex::Regex;
use serde_json::Value;

use super::trees::{self, CLUSTER, SERVICES, Tree};

const STEPS: usize = 10;
const PASSWORD: &str = "correct-horse-battery";

#[test]
fn managed_node_gets_what_previews_show() {
    Site::new(1, true, true).walk();
}

#[test]
#[ignore = "system tier"]
fn unmanaged_node_gets_what_previews_show() {
    Site::new(2, false, true).walk();
}

#[test]
#[ignore = "release tier"]
fn basic_templates_give_what_previews_show() {
    Site::new(3, true, false).walk();
}

#[test]
#[ignore = "release tier"]
fn many_random_trees_give_what_previews_show() {
    for seed in 4..40 {
        Site::new(seed, seed % 2 == 0, seed % 3 != 0).walk();
    }
}

#[test]
fn new_service_is_previewed_and_validated() {
    let site = Site::new(1, true, true);
    let to = site.root().join("new");
    let service = format!("[service.new]\ninstall = [{{ from = \"new\", to = \"{}\" }}]\n", to.display());
    site.write(SERVICES, &(site.tree[SERVICES].clone() + &service));
    site.write("default/new/a.conf.j2", "port {{ 80 }}\n");
    let shown = site.says(&["diff", "--rendered"]);
    let remark = format!("# new/a.conf has the path {}/a.conf, the mode 0644\n", to.display());
    assert!(shown.contains(&remark) && shown.contains("+port 80\n") && shown.contains("+[service.new]\n"), "{shown}");

    site.write("default/new/a.conf.j2", "{{ nope }}\n");
    let refusal = site.run(&["validate"]);
    assert_eq!(refusal.status.code(), Some(1));
    assert!(
        String::from_utf8_lossy(&refusal.stdout).contains("default/new/a.conf.j2:1:4: nope is undefined"),
        "{refusal:?}"
    );
}

#[test]
fn validate_without_server_parses_every_template() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::create_dir_all(dir.path().join("tree/default/app")).unwrap();
    std::fs::write(dir.path().join("tree/default/app/a.conf.j2"), "one\n{% if %}").unwrap();
    let output = lab::eccluster(dir.path()).args(["eccfg", "validate"]).arg(dir.path().join("tree")).output().unwrap();
    let notes = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{output:?}");
    assert!(notes.contains("default/app/a.conf.j2:2:") && notes.contains("were not checked"), "{notes}");
}

/// A file on the machine. Its text has a placeholder in place of the password.
#[derive(Debug, PartialEq, Eq)]
struct Installed {
    path: PathBuf,
    text: String,
    mode: u32,
}

/// A server, an agent, and an operator's working copy.
struct Site {
    _agent: Agent,
    server: Server,
    random: Random,
    is_managed: bool,
    /// Each new declaration installs into another directory, because the files of a former one stay.
    generation: usize,
    tree: Tree,
}

impl Site {
    fn new(seed: u64, is_managed: bool, follows_ansible: bool) -> Self {
        let server = Server::start();
        let mut random = Random(seed);
        let root = server.dir.path().join("machine-0").display().to_string();
        let mut tree = trees::first_files();
        let mut own = String::new();
        if is_managed {
            tree.insert(SERVICES.to_owned(), trees::services_toml(&mut random, &root));
        } else {
            let entries = trees::installs(&mut random, &root);
            own = entries.map(|(name, keys)| format!("[[service]]\nname = \"{name}\"\n{keys}")).concat();
        }
        let mut agent = Agent::new(&server, &own);
        std::fs::write(agent.config.join("boot.toml"), format!("managed = {is_managed}\n")).unwrap();
        agent.spawn();
        let mut site = Self { _agent: agent, server, random, is_managed, generation: 0, tree: Tree::new() };
        site.wait_healthy();
        site.says(&["bootstrap", "--clustername", "default"]);
        let value = site.server.dir.path().join("value");
        std::fs::write(&value, PASSWORD).unwrap();
        site.says(&["secret", "set", &format!("pw={}", value.display()), "--service", "app", "--node", "n1"]);
        site.says(&["pull"]);
        if !follows_ansible {
            std::fs::remove_file(site.wc().join(RULES_FILE)).unwrap();
        }
        tree.insert(CLUSTER.to_owned(), std::fs::read_to_string(site.wc().join(CLUSTER)).unwrap());
        site.write_tree(&Tree::new(), &tree);
        site.tree = tree;
        ok(site.server.eccfg(&site.wc()).args(COMMIT));
        site.wait_healthy();
        site
    }

    fn walk(mut self) {
        let mut accepted = 0;
        for _ in 0..STEPS {
            accepted += usize::from(self.step());
        }
        assert!(accepted >= 2, "the gate has accepted only {accepted} changes");
    }

    /// Makes random edits, and commits them. Returns whether the gate has accepted them.
    fn step(&mut self) -> bool {
        let before = self.installed();
        let mut next = self.tree.clone();
        trees::edit(&mut next, &mut self.random);
        let moves = self.is_managed && self.random.below(4) == 0;
        if moves {
            let root = self.server.dir.path().join(format!("machine-{}", self.generation + 1));
            next.insert(SERVICES.to_owned(), trees::services_toml(&mut self.random, &root.display().to_string()));
        }
        if next == self.tree {
            return false;
        }
        self.write_tree(&self.tree, &next);
        let context = format!("from {:#?} to {next:#?}", self.tree);
        let validated = self.run(&["validate"]);
        let preview = self.run(&["diff", "--rendered", "--json"]);
        let committed = self.run(&COMMIT);
        assert_eq!(validated.status.success(), committed.status.success(), "{validated:?} {committed:?} {context}");
        if !committed.status.success() {
            self.write_tree(&next, &self.tree);
            return false;
        }

        self.tree = next;
        self.generation += usize::from(moves);
        self.wait_healthy();
        let after = self.installed();
        self.assert_files_are_shown(&after, &context);
        assert_differences_are_shown(&preview, &before, &after, &context);
        true
    }

    fn assert_files_are_shown(&self, installed: &BTreeMap<String, Installed>, context: &str) {
        let client = self.server.client();
        let listed: Vec<RenderedFile> =
            self.server.runtime.block_on(client.get_json("/api/v1/nodes/n1/files")).unwrap();
        assert_eq!(Vec::from_iter(listed.iter().map(|file| &file.name)), Vec::from_iter(installed.keys()), "{context}");
        for (name, file) in installed {
            let served =
                self.server.runtime.block_on(client.get_bytes(&format!("/api/v1/nodes/n1/files/{name}"), 1 << 20));
            assert_eq!(without_versions(&String::from_utf8_lossy(&served.unwrap())), file.text, "{name}: {context}");
            assert_eq!(without_versions(&self.says(&["render", name, "--node", "n1"])), file.text, "{name}: {context}");
        }
    }

    /// The files of the machine, by their names in the layers.
    fn installed(&self) -> BTreeMap<String, Installed> {
        let mut installed = BTreeMap::new();
        for name in DirFiles::new(self.root()).list("").unwrap() {
            let path = self.root().join(&name);
            let text = std::fs::read_to_string(&path).unwrap().replace(PASSWORD, "<secret>");
            let mode = path.metadata().unwrap().permissions().mode() & 0o777;
            installed.insert(name, Installed { path, text, mode });
        }
        installed
    }

    fn wait_healthy(&self) {
        eventually("the node runs the newest revisions", || {
            let node = self.server.node("n1");
            let report = node.reports.iter().find(|report| report.program == "agent")?;
            let is_newest = ["default", "global"].map(|repo| report.repos.get(repo) == Some(&self.server.head(repo)));
            assert!(is_newest != [true; 2] || report.state != ReportState::Refused, "{report:#?} {:#?}", self.tree);
            (is_newest == [true; 2] && report.state == ReportState::Healthy).then_some(())
        });
    }

    fn write_tree(&self, present: &Tree, wanted: &Tree) {
        for path in present.keys().filter(|path| !wanted.contains_key(*path)) {
            std::fs::remove_file(self.wc().join(path)).unwrap();
            // Its name may be needed for a file.
            drop(std::fs::remove_dir(self.wc().join(path).parent().unwrap()));
        }
        for (path, text) in wanted.iter().filter(|(path, text)| present.get(*path) != Some(text)) {
            self.write(path, text);
        }
    }

    fn write(&self, path: &str, text: &str) {
        let path = self.wc().join(path);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, text).unwrap();
    }

    fn run(&self, arguments: &[&str]) -> Output {
        self.server.eccfg(&self.wc()).args(arguments).output().unwrap()
    }

    fn says(&self, arguments: &[&str]) -> String {
        ok(self.server.eccfg(&self.wc()).args(arguments))
    }

    fn wc(&self) -> PathBuf {
        self.server.dir.path().join("operator")
    }

    fn root(&self) -> PathBuf {
        self.server.dir.path().join(format!("machine-{}", self.generation))
    }
}

const COMMIT: [&str; 5] = ["commit", "--add-all", "--delete-all", "-m", "Change"];

/// `eccfg diff --rendered` has named the files that differ, and no others, with their new lines and properties.
fn assert_differences_are_shown(
    preview: &Output,
    before: &BTreeMap<String, Installed>,
    after: &BTreeMap<String, Installed>,
    context: &str,
) {
    assert!(preview.status.success(), "{preview:?} {context}");
    let preview: Value = serde_json::from_slice(&preview.stdout).unwrap();
    let mut patches = BTreeMap::new();
    for difference in preview["differences"].as_array().unwrap() {
        patches.insert(difference["file"].as_str().unwrap(), without_versions(difference["patch"].as_str().unwrap()));
    }
    patches.remove("services.toml");
    let names = before.keys().chain(after.keys());
    let differing: BTreeSet<&str> =
        names.filter(|name| before.get(*name) != after.get(*name)).map(String::as_str).collect();
    // A file that has to be absent is shown even if the machine has never had it.
    patches.retain(|name, _| differing.contains(name) || *name != "app/d.txt" || after.contains_key(*name));
    assert_eq!(BTreeSet::from_iter(patches.keys().copied()), differing, "{context}");
    for (name, file) in after.iter().filter(|(name, _)| differing.contains(name.as_str())) {
        assert_patch_has(&patches[name.as_str()], before.get(name), file);
    }
}

fn assert_patch_has(patch: &str, before: Option<&Installed>, after: &Installed) {
    for line in after.text.lines().filter(|line| before.is_none_or(|file| !file.text.lines().any(|old| old == *line))) {
        assert!(patch.contains(&format!("+{line}")), "{after:?}: {patch}");
    }
    if before.map(|file| file.path.as_path()) != Some(Path::new(&after.path)) {
        assert!(patch.contains(&format!("the path {}", after.path.display())), "{after:?}: {patch}");
    }
    if before.map(|file| file.mode) != Some(after.mode) {
        assert!(patch.contains(&format!("the mode {:04o}", after.mode)), "{after:?}: {patch}");
    }
}

fn without_versions(text: &str) -> String {
    Regex::new("<secret pw@[0-9a-f]+>").unwrap().replace_all(text, "<secret>").into_owned()
}
