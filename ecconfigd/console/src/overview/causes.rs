//! One line for each cause of the findings. The line opens to the facts, the remedy, and the findings that follow from it.
//!
//! Invariant: every finding is shown exactly once, as a cause or below one.

use ec_daemon::client::escape;
use ec_wire::BlamedRevision;
use ec_wire::diagnosis::{ClusterFinding, grouped};
use ecconfigd_api::app::diagnosis::findings::codes::{self, Kind};
use maud::{Html, html};

use crate::findings::concerns;
use crate::parts::{Concern, Tone, ago, counted, node_link, repo_address, with_code, without_backticks};

const EDITS: &[&Kind] = &[&codes::UPDATE_BLOCKED_BY_EDITS, &codes::FILES_EDITED];
const DEAD_MACHINE: &[&Kind] = &[&codes::NODE_SILENT, &codes::SERVER_DOWN];
const MISSED_PEERS: &[&Kind] = &[
    &codes::DURAVIP_MEMBER_MISSING,
    &codes::LOGD_UNREACHABLE,
    &codes::CIDR_NODE_SILENT,
    &codes::BLOCKS_UNDELIVERED,
    &codes::COUNTS_UNDELIVERED,
];
const FULL_DISK: &[&Kind] = &[
    &codes::DISK_LOW,
    &codes::SERVER_DISK_LOW,
    &codes::SERVER_READ_ONLY,
    &codes::UPDATE_UNWRITABLE,
    &codes::LOG_DISK_FULL,
    &codes::SPOOL_FULL,
];

const RULES: &[Rule] = &[
    Rule { causes: &[&codes::UPDATE_BLOCKED_BY_EDITS], effects: &[&codes::FILES_EDITED], relation: Relation::SameNode },
    Rule { causes: &[&codes::NODE_SILENT], effects: &[&codes::SERVER_DOWN], relation: Relation::SameNode },
    Rule { causes: DEAD_MACHINE, effects: MISSED_PEERS, relation: Relation::AboutNode },
    Rule { causes: &[&codes::DISK_FULL], effects: FULL_DISK, relation: Relation::SameNode },
    Rule { causes: &[&codes::ROLLOUT_STOPPED], effects: &[&codes::UPDATE_FAILED], relation: Relation::SameSubject },
    Rule {
        causes: &[&codes::CIDR_NODE_SILENT],
        effects: &[&codes::BLOCKS_UNDELIVERED, &codes::COUNTS_UNDELIVERED],
        relation: Relation::SameSubject,
    },
];

pub(super) struct Cause {
    concern: Concern,
    effects: Vec<Concern>,
}

/// Which kinds of findings follow from which others.
struct Rule {
    causes: &'static [&'static Kind],
    effects: &'static [&'static Kind],
    relation: Relation,
}

enum Relation {
    SameNode,
    SameSubject,
    /// The subject of the effect is the node of the cause.
    AboutNode,
}

/// The worst first.
pub(super) fn causes<'a>(findings: impl IntoIterator<Item = &'a ClusterFinding>) -> Vec<Cause> {
    let all: Vec<&ClusterFinding> = findings.into_iter().collect();
    let is_effect = |finding: &&ClusterFinding| all.iter().any(|other| explains(other, finding));
    let (mut effects, roots): (Vec<_>, Vec<_>) = all.iter().copied().partition(is_effect);

    let mut causes = Vec::new();
    for group in grouped(roots) {
        let own = effects.extract_if(.., |effect| group.iter().any(|cause| explains(cause, effect)));
        let effects = concerns(own);
        causes.extend(concerns(group).pop().map(|concern| Cause { concern, effects }));
    }
    // The effect of an effect has a line of its own.
    causes.extend(concerns(effects).into_iter().map(|concern| Cause { concern, effects: Vec::new() }));
    causes.sort_by_key(Cause::tone);
    causes
}

fn explains(cause: &ClusterFinding, effect: &ClusterFinding) -> bool {
    RULES.iter().any(|rule| {
        is_among(&effect.code, rule.effects) && is_among(&cause.code, rule.causes) && rule.relation.holds(cause, effect)
    })
}

fn is_among(code: &str, kinds: &[&Kind]) -> bool {
    kinds.iter().any(|kind| kind.code == code)
}

impl Relation {
    fn holds(&self, cause: &ClusterFinding, effect: &ClusterFinding) -> bool {
        match self {
            Self::SameNode => cause.node.is_some() && cause.node == effect.node,
            Self::SameSubject => !cause.subject.is_empty() && cause.subject == effect.subject,
            Self::AboutNode => cause.node.as_ref() == Some(&effect.subject),
        }
    }
}

impl Cause {
    pub(super) fn tone(&self) -> Tone {
        self.effects.iter().map(|effect| effect.tone).fold(self.concern.tone, Tone::min)
    }

    /// `may_commit_to` says whether the visitor may commit to a repository.
    pub(super) fn show(&self, may_commit_to: &dyn Fn(&str) -> bool) -> Html {
        let concern = &self.concern;
        html! {
            details.cause.(self.tone().class()) data-key={ (concern.code) " " (concern.what) } {
                summary {
                    b { (without_backticks(&concern.what)) }
                    span.why { (without_backticks(&concern.why)) }
                    span.quiet { (ago(&concern.since)) }
                }
                (facts(concern, may_commit_to))
                @for effect in &self.effects {
                    section.effect {
                        h2 { "Related: " (without_backticks(&effect.what)) }
                        p.why { (with_code(&effect.why)) }
                        p { (with_code(&effect.remedy)) " " code.quiet { (effect.code) } }
                    }
                }
            }
        }
    }
}

fn facts(concern: &Concern, may_commit_to: &dyn Fn(&str) -> bool) -> Html {
    let revertible = concern.blamed.as_ref().filter(|blamed| may_commit_to(&blamed.repo));
    html! {
        p.why { (with_code(&concern.why)) }
        @if concern.nodes.len() > 1 {
            p { "On " (counted(concern.nodes.len(), "node")) ": " @for node in &concern.nodes { span.item { (node_link(node)) } } }
        }
        p { (with_code(&concern.remedy)) }
        p.actions {
            @if let [node] = concern.nodes.as_slice() {
                @if is_among(&concern.code, EDITS) { a.button href={ "/nodes/" (escape(node)) "/edits" } { "Show the difference" } }
            }
            @if let Some(blamed) = revertible { a.button href=(revert_page(blamed)) { "Revert " (blamed.to_string()) "…" } }
            a.button href=(concern.link) { "Details" }
            code.quiet { (concern.code) }
        }
    }
}

fn revert_page(BlamedRevision { repo, revision }: &BlamedRevision) -> String {
    repo_address(repo, &format!("rollback?revert={revision}"))
}

#[cfg(test)]
mod tests {
    use ec_wire::diagnosis::DoctorEvent;
    use ec_wire::{DoctorLine, FailureCause, Level, NodeFailure};

    use super::*;

    /// From `code/node/subject`.
    fn finding(id: &str) -> ClusterFinding {
        let [code, node, subject] = id.split('/').collect::<Vec<_>>()[..] else { panic!("{id} is no id") };
        let line =
            DoctorLine::Finding { node: node.into(), check: "target".into(), level: Level::Bad, message: id.into() };
        ClusterFinding { code: code.into(), subject: subject.into(), ..DoctorEvent::from(line).into_finding().unwrap() }
    }

    /// Each cause with its effects.
    fn lines(ids: &[&str]) -> Vec<String> {
        let findings: Vec<ClusterFinding> = ids.iter().copied().map(finding).collect();
        let mut lines = Vec::new();
        for Cause { concern, effects } in causes(&findings) {
            lines.push(effects.iter().fold(concern.why, |line, effect| format!("{line} {}", effect.code)));
        }
        lines
    }

    #[test]
    fn edit_by_hand_counts_once() {
        let found = lines(&["files-edited/a/", "update-blocked-by-edits/a/default:r5", "files-edited/b/"]);
        assert_eq!(found, ["files-edited/b/", "update-blocked-by-edits/a/default:r5 files-edited"]);
    }

    #[test]
    fn dead_machine_counts_once() {
        let found = lines(&["logd-unreachable/a/c", "server-down/c/", "node-silent/c/", "logd-unreachable/a/b"]);
        assert_eq!(found, ["logd-unreachable/a/b", "node-silent/c/ logd-unreachable server-down"]);
    }

    #[test]
    fn shared_failure_lists_nodes_and_offers_revert() {
        let blamed = Some(BlamedRevision { repo: "default".into(), revision: 5 });
        let failure = NodeFailure { blamed, ..FailureCause::Change.into() };
        let findings = ["web1", "web2"]
            .map(|node| ClusterFinding { remedy: failure.remedy(node), ..finding(&format!("update-failed/{node}/")) });
        let shown = causes(&findings);
        assert_eq!(shown.len(), 1);

        let page = shown[0].show(&|repo| repo == "default").into_string();
        for link in ["/nodes/web1", "/nodes/web2", "/configuration/default/rollback?revert=5"] {
            assert!(page.contains(&format!("href=\"{link}\"")), "{page}");
        }
        assert!(!shown[0].show(&|_| false).into_string().contains("rollback?revert"));
    }
}
