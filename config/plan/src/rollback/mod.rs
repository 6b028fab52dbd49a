//! What a rollback of a whole repository commits. The command line and the console both ask here.
//!
//! The repository returns to an earlier revision, but the machines do not. So the rollback keeps what describes the
//! machines of today, and what no history could bring back:
//! * the entries in `cluster.toml` of nodes that have enrolled, moved or been removed since ([`Entries`]);
//! * the facts and accepted files of enrolled nodes;
//! * secrets that the revision did not have.
//!
//! Non-goals: a rollback of named paths, which keeps nothing.

mod entries;

use std::collections::{BTreeMap, BTreeSet};

use config_documents::secrets::name_at;
use config_templates::facts;
use ec_wire::{ChangeStatus, DiffEntry, NodeInfo, REVERTS_TRAILER, Revert};
use serde::Serialize;

pub use self::entries::Entries;
use crate::gate::GLOBAL;
use crate::services::accepted;

/// The path of `cluster.toml` in `global`.
pub const DOCUMENT: &str = "cluster.toml";

/// The names that one note lists. The others are counted.
const LISTED: usize = 10;

/// The content of a commit that goes back.
#[derive(Debug, Default, Serialize)]
pub struct Rollback {
    /// The files that become what they were in the earlier revision.
    pub changes: Vec<DiffEntry>,
    /// The new text of `cluster.toml`, if that is neither the present nor the earlier one.
    pub document: Option<String>,
    /// What is kept, as sentences for the user.
    pub kept: Vec<String>,
}

/// Two versions of `cluster.toml`. A missing file is empty.
#[derive(Debug, Default)]
pub struct Documents {
    pub present: String,
    pub earlier: String,
}

/// Why something differs from the earlier revision after a rollback.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Reason {
    EnrolledNode,
    RemovedNode,
    FileOfNode,
    NewerSecret,
}

/// The subclusters of the enrolled nodes, by node.
type Enrolled<'a> = BTreeMap<&'a str, &'a str>;

/// The names of the nodes, secrets and files that are kept.
type Kept = BTreeMap<Reason, BTreeSet<String>>;

impl Rollback {
    /// Makes all of these changes.
    pub fn exact(changes: Vec<DiffEntry>) -> Self {
        Self { changes, ..Self::default() }
    }

    /// `changes` lead from the head to the earlier revision. `documents` is read only if [`document_change`] finds one.
    pub fn of_repository(repo: &str, changes: Vec<DiffEntry>, nodes: &[NodeInfo], documents: &Documents) -> Self {
        let with_role = nodes.iter().filter(|node| node.role.is_some());
        let enrolled: Enrolled<'_> = with_role.map(|node| (node.name.as_str(), node.subcluster.as_str())).collect();
        let mut rollback = Self::default();
        let mut kept = Kept::new();
        for change in changes {
            if let Some((reason, name)) = why_kept(repo, &change, &enrolled) {
                kept.entry(reason).or_default().insert(name.to_owned());
            } else if is_document(repo, &change)
                && let Some(text) = with_kept_entries(documents, &enrolled, &mut kept)
            {
                rollback.document = (text != documents.present).then_some(text);
            } else {
                rollback.changes.push(change);
            }
        }
        rollback.kept = kept.iter().map(|(reason, names)| note(*reason, names)).collect();
        rollback
    }

    pub fn is_empty(&self) -> bool {
        self.changes.is_empty() && self.document.is_none()
    }
}

/// Returns the change of `cluster.toml` among these.
pub fn document_change<'a>(repo: &str, changes: &'a [DiffEntry]) -> Option<&'a DiffEntry> {
    changes.iter().find(|change| is_document(repo, change))
}

/// Returns the message of a revert. Servers and nodes treat a commit as a revert only if its message says so.
pub fn revert_message(message: String, repo: &str, before: &str, undone: &str) -> String {
    if Revert::is_claimed_by(&message) || message.trim().is_empty() {
        return message;
    }
    format!("{}\n\n{REVERTS_TRAILER}{repo} {before}..{undone}\n", message.trim_end())
}

fn is_document(repo: &str, change: &DiffEntry) -> bool {
    repo == GLOBAL && change.path == DOCUMENT
}

/// Returns why a file stays as it is, with the name that the note has for it.
fn why_kept<'a>(repo: &str, change: &'a DiffEntry, enrolled: &Enrolled<'_>) -> Option<(Reason, &'a str)> {
    let path = change.path.as_str();
    if let Some(secret) = name_at(path) {
        return (change.status == ChangeStatus::Deleted).then_some((Reason::NewerSecret, secret));
    }
    if repo == GLOBAL {
        return None;
    }
    let (layer, name) = path.split_once('/')?;
    let is_of_node = enrolled.contains_key(layer) && matches!(name, facts::FILE | accepted::FILE);
    // There is nothing to keep of a file that has been deleted since.
    (is_of_node && change.status != ChangeStatus::Added).then_some((Reason::FileOfNode, path))
}

/// Returns the earlier `cluster.toml` with the entries that stay, and adds their nodes to `kept`. `None` if none stays.
fn with_kept_entries(documents: &Documents, enrolled: &Enrolled<'_>, kept: &mut Kept) -> Option<String> {
    let present = Entries::parse(&documents.present);
    let earlier = Entries::parse(&documents.earlier);
    let mut nodes = earlier.differences(&present);
    nodes.retain(|node| earlier.is_outdated(node, enrolled.get(node.as_str()).copied(), &present));
    for node in &nodes {
        let reason = if enrolled.contains_key(node.as_str()) { Reason::EnrolledNode } else { Reason::RemovedNode };
        kept.entry(reason).or_default().insert(node.clone());
    }
    (!nodes.is_empty()).then(|| earlier.with_entries_of(&present, &nodes))
}

fn note(reason: Reason, names: &BTreeSet<String>) -> String {
    let what = match reason {
        Reason::EnrolledNode => "keeps the entries in cluster.toml of nodes that have enrolled or moved since",
        Reason::RemovedNode => "restores no entries in cluster.toml of nodes that have been removed since",
        Reason::FileOfNode => "keeps the facts and accepted files of enrolled nodes",
        Reason::NewerSecret => "keeps the secrets that have been created since",
    };
    let listed: Vec<&str> = names.iter().take(LISTED).map(String::as_str).collect();
    match names.len() - listed.len() {
        0 => format!("the rollback {what}: {}", listed.join(", ")),
        more => format!("the rollback {what}: {} and {more} more", listed.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use ec_wire::NodeRole;

    use super::*;

    fn change(path: &str, status: ChangeStatus) -> DiffEntry {
        DiffEntry { path: path.to_owned(), status, old: None, new: None }
    }

    /// The node `a` is enrolled in `default`, and `planned` only has an entry.
    fn nodes() -> Vec<NodeInfo> {
        let named = |name: &str| NodeInfo { name: name.into(), subcluster: "default".into(), ..NodeInfo::default() };
        vec![NodeInfo { role: Some(NodeRole::Client), ..named("a") }, named("planned")]
    }

    /// Returns `cluster.toml` after a rollback.
    fn rolled_back(present: &str, earlier: &str) -> String {
        let documents = Documents { present: present.to_owned(), earlier: earlier.to_owned() };
        let changes = vec![change(DOCUMENT, ChangeStatus::Modified)];
        let rollback = Rollback::of_repository(GLOBAL, changes, &nodes(), &documents);
        let unmixed = if rollback.changes.is_empty() { present } else { earlier };
        rollback.document.unwrap_or_else(|| unmixed.to_owned())
    }

    #[test]
    fn files_of_nodes_and_newer_secrets_stay() {
        for (path, status, is_kept) in [
            ("a/facts.toml", ChangeStatus::Deleted, true),
            ("a/.accepted", ChangeStatus::Modified, true),
            ("a/facts.toml", ChangeStatus::Added, false),
            ("a/vars.toml", ChangeStatus::Deleted, false),
            ("planned/facts.toml", ChangeStatus::Deleted, false),
            (".secrets/pw.ref.toml", ChangeStatus::Deleted, true),
            (".secrets/pw.ref.toml", ChangeStatus::Modified, false),
            (".secrets/pw.ref.toml", ChangeStatus::Added, false),
        ] {
            let changes = vec![change(path, status)];
            let rollback = Rollback::of_repository("default", changes, &nodes(), &Documents::default());
            assert_eq!(rollback.is_empty(), is_kept, "{path} {status:?}");
            assert_eq!(rollback.kept.len(), usize::from(is_kept), "{path} {status:?}");
        }
    }

    #[test]
    fn only_changes_of_users_leave_the_document() {
        let first = "# ours\n[node.n1]\n";
        let a = "\n[node.a]    # added by eccluster\ngroups = [\"web\"]\n";
        let gone = "\n[node.gone]    # added by eccluster\nduravip = false\n";
        let planned = "\n[node.planned]\n";
        for (present, earlier, expected) in [
            // Enrolled since.
            (format!("{first}{a}"), first.to_owned(), format!("{first}{a}")),
            (format!("{first}{planned}{a}"), first.to_owned(), format!("{first}{a}")),
            (format!("{a}{planned}"), String::new(), a.trim_start().to_owned()),
            // Changed or deleted by a user.
            (format!("{first}{a}"), format!("{first}\n[node.a]\n"), format!("{first}\n[node.a]\n")),
            (first.to_owned(), format!("{first}{a}{planned}"), format!("{first}{a}{planned}")),
            // Moved since.
            (format!("{first}{a}{planned}"), format!("{first}\n[node.a]\nsubcluster = 'x'\n"), format!("{first}{a}")),
            // Removed since.
            (first.to_owned(), format!("{first}{gone}{planned}"), format!("{first}{planned}")),
        ] {
            let result = rolled_back(&present, &earlier);
            assert_eq!(result, expected, "from\n{present}\nto\n{earlier}");
            let is_recognised =
                Entries::parse(&earlier).is_restored_by(&Entries::parse(&present), &Entries::parse(&result));
            assert_eq!(is_recognised, result != present, "from\n{present}\nto\n{earlier}");
        }
    }

    #[test]
    fn entries_stay_in_every_form_of_toml() {
        let expected = Entries::parse("[node.n1]\n[node.a.ports]\nlogd = 4\n");
        for (present, earlier) in [
            ("[node.planned]\n[node.a]\n[node.a.ports]\nlogd = 4", "[node.n1]"),
            ("[node]\nplanned = {}\na = { ports = { logd = 4 } }\n", "[node]\nn1 = {}\n"),
            ("node.a.ports.logd = 4\n", "node = { n1 = {}, a = { subcluster = 'x' } }\n"),
        ] {
            let result = rolled_back(present, earlier);
            assert_eq!(Entries::parse(&result).differences(&expected), BTreeSet::new(), "{result}");
        }
    }
}
