//! A comparison that is limited to the changed paths equals a full one.

use std::collections::BTreeSet;

use config_documents::MemoryFiles;
use config_documents::secrets::{self, Reference};
use config_plan::preview::Preview;
use config_plan::templates::{ANSIBLE_RULES, RULES_FILE};
use config_plan::{Change, Comparison, NodeSpec, Plan, PlanDiff, Planner};
use ec_wire::SecretGrant;
use ec_wire::spec::Declarations;
use lab::Random;

use super::trees::{self, CLUSTER, SERVICES, Tree};

const SEEDS: u64 = 20;
const STEPS: usize = 25;

#[test]
fn limited_comparison_equals_the_full_one() {
    let mut differing = 0;
    for seed in 1..=SEEDS {
        let mut random = Random(seed);
        let mut tree = first_tree(&mut random);
        for step in 0..STEPS {
            let mut next = tree.clone();
            trees::edit(&mut next, &mut random);
            if random.below(8) == 0 {
                next.insert(SERVICES.to_owned(), services_toml(&mut random));
            }
            let (limited, full) = previews(&tree, &next);
            assert_eq!(limited, full, "seed {seed}, step {step}: from {tree:#?} to {next:#?}");
            differing += usize::from(!full.items.is_empty());
            // The gate keeps other trees out.
            if full.problems.is_empty() {
                tree = next;
            }
        }
    }
    assert!(differing > 100, "only {differing} changes have had an effect");
}

/// In some trees `db` installs into the directory of `app`, so that their files can collide.
fn services_toml(random: &mut Random) -> String {
    let text = trees::services_toml(random, "/srv");
    let nested = text.replace("/srv/db", "/srv/app/sub");
    if random.below(2) == 0 { text } else { nested }
}

fn first_tree(random: &mut Random) -> Tree {
    let mut tree = trees::first_files();
    tree.insert(CLUSTER.to_owned(), "[node.n1]\n[node.n2]\n".to_owned());
    tree.insert(SERVICES.to_owned(), services_toml(random));
    if random.below(3) > 0 {
        tree.insert(RULES_FILE.to_owned(), ANSIBLE_RULES.to_owned());
    }
    let version = "a".repeat(secrets::VERSION_DIGITS);
    let grant =
        SecretGrant { services: ["app".to_owned()].into(), nodes: ["n1".to_owned()].into(), ..Default::default() };
    tree.insert(secrets::path_of("pw"), Reference { name: "pw".into(), is_global: false, version, grant }.text());
    tree
}

fn previews(before: &Tree, after: &Tree) -> (Preview, Preview) {
    let differs = |path: &&String| before.get(*path) != after.get(*path);
    let changed: BTreeSet<String> = before.keys().chain(after.keys()).filter(differs).cloned().collect();
    let (before, after) = (&files(before), &files(after));
    let nodes = [NodeSpec::new("n1", "default", Declarations { services: Vec::new(), systems: Some(Vec::new()) })];
    let comparison = Comparison { subcluster: "default", nodes: &nodes, before, after, changed: &changed };
    let limited = Change::new(before, after, &changed).unwrap().diff(&nodes[0]).unwrap();
    let full = PlanDiff::new(plan(before, &nodes[0]), plan(after, &nodes[0]));
    assert_eq!(limited.changed_services(), full.changed_services(), "{changed:?}");
    (Preview::of(&limited, comparison).unwrap(), Preview::of(&full, comparison).unwrap())
}

fn plan<'a>(files: &'a MemoryFiles, node: &NodeSpec) -> Plan<'a> {
    Planner::new(files).unwrap().plan(node)
}

fn files(tree: &Tree) -> MemoryFiles {
    MemoryFiles::from_texts(tree.iter().map(|(path, text)| (path.as_str(), text.as_str())))
}
