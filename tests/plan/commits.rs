//! A commit to a tree in memory, as the gate and the rules for `control` see it.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use config_documents::MemoryFiles;
use config_plan::control::{Verdict, by_effect};
use config_plan::gate::{self, ChangeKind, GateLimits, RegisteredNode};
use config_plan::preview::Preview;
use config_plan::{Change, Comparison, NodeSpec};
use ec_wire::spec::Declarations;

/// Pairs of a path and a text. A later pair replaces an earlier one, and an empty text deletes the file.
pub type Texts<'t> = &'t [(&'t str, &'t str)];

/// `n1` and `n2` are managed, and `n3` is not.
pub struct Commit {
    before: MemoryFiles,
    pub after: MemoryFiles,
    changed: BTreeSet<String>,
    nodes: Vec<NodeSpec>,
}

pub fn managed(name: &str) -> NodeSpec {
    NodeSpec::new(name, "default", Declarations { services: Vec::new(), systems: Some(vec!["debian".into()]) })
}

pub fn deadline() -> Instant {
    Instant::now() + Duration::from_secs(60)
}

impl Commit {
    pub fn new(before: Texts<'_>, changes: Texts<'_>) -> Self {
        Self {
            before: files(before),
            after: files(&[before, changes].concat()),
            changed: changes.iter().map(|(path, _)| (*path).to_owned()).collect(),
            nodes: vec![managed("n1"), managed("n2"), NodeSpec::new("n3", "default", Declarations::default())],
        }
    }

    pub fn comparison(&self) -> Comparison<'_> {
        let Self { before, after, changed, nodes } = self;
        Comparison { subcluster: "default", nodes, before, after, changed }
    }

    /// Returns the gate's mistakes, with their hints. Empty if it accepts the commit.
    pub fn refusal(&self) -> String {
        let mut changes = Vec::new();
        for path in &self.changed {
            let size = self.after.0.get(path).map(|data| data.len() as u64);
            let kind = if size.is_some() { ChangeKind::File { size } } else { ChangeKind::Deleted };
            changes.push(gate::Change { path: path.clone().into_bytes(), kind });
        }
        let nodes = self.nodes.iter().map(RegisteredNode::of).collect();
        let tree = gate::Tree { subcluster: "default", files: &self.after, before: Some(&self.before), changes, nodes };
        let context = gate::Context {
            nodes: &self.nodes,
            limits: &GateLimits::default(),
            may_quote: true,
            claims_revert: false,
            was_accepted: &|_, _| false,
            former_trees: &Default::default(),
        };
        let report = gate::check_tree(&tree, context).unwrap();
        report.mistakes.iter().map(|mistake| format!("{mistake} {:?}\n", mistake.hint)).collect()
    }

    /// Returns why an author without `control` may not make the commit.
    pub fn needs_control(&self) -> Option<by_effect::Effect> {
        match by_effect::judge(&by_effect::RULES, self.comparison(), deadline()).unwrap() {
            Verdict::Free => None,
            Verdict::NeedsControl(effect) => Some(effect),
        }
    }

    /// Returns the services that a rollout counts as changed on a node.
    pub fn affected(&self, node: &str) -> Vec<String> {
        Vec::from_iter(self.change().services_on(&managed(node)).unwrap())
    }

    pub fn preview(&self, node: &str) -> Preview {
        Preview::of(&self.change().diff(&managed(node)).unwrap(), self.comparison()).unwrap()
    }

    fn change(&self) -> Change<'_> {
        Change::new(&self.before, &self.after, &self.changed).unwrap()
    }
}

fn files(texts: Texts<'_>) -> MemoryFiles {
    let mut files = MemoryFiles::default();
    for (path, text) in texts {
        files.0.insert((*path).to_owned(), text.as_bytes().to_vec());
    }
    files.0.retain(|_, data| !data.is_empty());
    files
}
