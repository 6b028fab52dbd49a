//! What needs a person, the worst first: each with its cause and its remedy.

use std::collections::BTreeMap;

use cluster::api::{
    ClusterInfo, MemberState, NodeHealth, NodeInfo, NodeRole, RepoInfo, ReportState, Rollout, RolloutStage,
};
use cluster::client::escape;
use ecconfigd_api::terms::AGENT;

use super::servers::of_servers;
use crate::parts::{Concern, Tone, names};

pub(super) fn concerns(
    cluster: &ClusterInfo,
    servers: &[MemberState],
    nodes: &[NodeInfo],
    repos: &[RepoInfo],
) -> Vec<Concern> {
    let mut found = of_servers(cluster, servers);
    found.extend(of_nodes(nodes));
    found.extend(repos.iter().filter(|repo| repo.frozen).map(frozen));
    found.sort_by_key(|concern| concern.tone);
    found
}

fn frozen(RepoInfo { name, .. }: &RepoInfo) -> Concern {
    Concern {
        tone: Tone::Bad,
        what: format!("{name} is in CONFLICT and takes no commits"),
        why: Some("An operator has frozen it, and its nodes keep their revisions.".into()),
        remedy: format!("`eccfg subcluster resolve {name}` ends that, unless the servers' states differ."),
        link: format!("/configuration/{}", escape(name)),
    }
}

/// Rollouts that need a decision.
pub(super) fn of_rollouts(rollouts: &[Rollout]) -> Vec<Concern> {
    let mut found = Vec::new();
    for Rollout { repo, revision, subclusters, confirm_within, .. } in rollouts {
        let paused = format!(
            "`eccfg rollout resume` goes on with it, `eccfg rollout abort {revision} --repo {repo}` reverts it."
        );
        let mut stages: BTreeMap<(Tone, &str, &str, Option<&str>), Vec<&str>> = BTreeMap::new();
        for stage in subclusters {
            let mend = "Mend the cause with a commit, then `eccfg rollout resume`. The page has the failures.";
            let (tone, what, remedy) = match stage.state {
                RolloutStage::Stopped => (Tone::Bad, "has stopped", mend),
                RolloutStage::Waiting if stage.blocked => (Tone::Bad, "waits for a decision", mend),
                RolloutStage::Reverted => (
                    Tone::Warn,
                    "was reverted",
                    "Its nodes have their former configuration. Correct the change, and commit it again.",
                ),
                RolloutStage::Paused => (Tone::Warn, "is paused", paused.as_str()),
                RolloutStage::Waiting | RolloutStage::Running | RolloutStage::Done => continue,
            };
            stages.entry((tone, what, remedy, stage.reason.as_deref())).or_default().push(&stage.subcluster);
        }
        let decision = |tone, what, why: Option<&str>, remedy: &str| Concern {
            tone,
            what,
            why: why.map(str::to_owned),
            remedy: remedy.to_owned(),
            link: "/rollouts".into(),
        };
        for ((tone, state, remedy, why), subclusters) in stages {
            let what = format!("The rollout of {repo} r{revision} {state} in {}", names(&subclusters));
            found.push(decision(tone, what, why, remedy));
        }
        if let Some(left) = confirm_within {
            let what = format!("{repo} r{revision} is reverted in {left} unless it is confirmed");
            found.push(decision(Tone::Warn, what, None, "Confirm it on its page, or with `eccfg confirm`."));
        }
    }
    found
}

fn of_nodes(nodes: &[NodeInfo]) -> Vec<Concern> {
    let mut found = Vec::new();
    // A mistake in a commit is the same on many nodes, and is one problem.
    let mut failed: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for node in nodes.iter().filter(|node| node.health == Some(NodeHealth::Failed)) {
        failed.entry(node.reason.as_deref().unwrap_or_default()).or_default().push(&node.name);
    }
    for (reason, names_of) in failed {
        found.push(Concern {
            tone: Tone::Bad,
            what: format!("{} could not apply the configuration", names(&names_of)),
            why: Some(reason.lines().next().unwrap_or_default().to_owned()).filter(|why| !why.is_empty()),
            remedy: "The former configuration is in use. Correct the file, or roll back the last commit. If the \
                     cause was on the node, remove it, and run `eccfg node retry NODE`."
                .into(),
            link: link_to(&names_of, "failed"),
        });
    }
    found.extend(of_programs(nodes));
    let silent: Vec<&str> = with_health(nodes, NodeHealth::Silent).collect();
    if !silent.is_empty() {
        found.push(Concern {
            tone: Tone::Bad,
            what: format!("{} {} silent", names(&silent), if silent.len() == 1 { "is" } else { "are" }),
            why: Some("No server has heard the agent for 30 seconds.".into()),
            remedy: "If the machine is up, start the agent there: `systemctl restart eccfg-agent`. For one that is \
                     gone for good: `eccfg node remove NODE`."
                .into(),
            link: link_to(&silent, "silent"),
        });
    }
    let has_agent = |node: &&NodeInfo| node.reports.iter().any(|report| report.program == AGENT);
    let unknown: Vec<&NodeInfo> =
        nodes.iter().filter(|node| node.health == Some(NodeHealth::Unknown)).filter(has_agent).collect();
    if let Some(first) = unknown.first() {
        let names_of: Vec<&str> = unknown.iter().map(|node| node.name.as_str()).collect();
        found.push(Concern {
            tone: Tone::Warn,
            what: format!("It is not known whether the agent runs on {}", names(&names_of)),
            why: first.reason.clone(),
            remedy: "If this lasts, see that it runs there, in the present version: `systemctl status eccfg-agent`."
                .into(),
            link: link_to(&names_of, "unknown"),
        });
    }
    // A server may do without an agent, but a client node has no other purpose.
    let is_mute = |node: &&NodeInfo| {
        node.role == Some(NodeRole::Client) && node.health == Some(NodeHealth::Unknown) && node.reports.is_empty()
    };
    let mute: Vec<&str> = nodes.iter().filter(is_mute).map(|node| node.name.as_str()).collect();
    if !mute.is_empty() {
        found.push(Concern {
            tone: Tone::Warn,
            what: format!("No program of {} has ever reported", names(&mute)),
            why: Some("The configuration is not known to be in use there.".into()),
            remedy: "Start the agent there: `systemctl start eccfg-agent`.".into(),
            link: link_to(&mute, "unknown"),
        });
    }
    let edited: Vec<&str> =
        nodes.iter().filter(|node| !node.edited.is_empty()).map(|node| node.name.as_str()).collect();
    let is_installed = nodes.iter().flat_map(|node| &node.edited).any(|file| file.starts_with('/'));
    if !edited.is_empty() {
        found.push(Concern {
            tone: Tone::Warn,
            what: format!("Files were edited by hand on {}", names(&edited)),
            why: Some("An update that conflicts with an edit is refused.".into()),
            remedy: format!(
                "Keep the edits there with {}, or undo them with `eccfg revert FILE`.",
                if is_installed { "`eccfg commit` and `eccfg adopt SERVICE`" } else { "`eccfg commit`" }
            ),
            link: link_to(&edited, "edited"),
        });
    }
    found
}

/// Daemons that could not use the configuration, although the agent could.
fn of_programs(nodes: &[NodeInfo]) -> Vec<Concern> {
    let mut refused: BTreeMap<(&str, &str), Vec<&str>> = BTreeMap::new();
    for node in nodes {
        for report in node.reports.iter().filter(|report| report.program != AGENT) {
            if matches!(report.state, ReportState::Refused | ReportState::Failed) {
                refused.entry((&report.program, &report.detail)).or_default().push(&node.name);
            }
        }
    }
    let concern = |((program, reason), names_of): ((&str, &str), Vec<&str>)| Concern {
        tone: Tone::Bad,
        what: format!("{program} cannot use the configuration of {}", names(&names_of)),
        why: Some(reason.lines().next().unwrap_or_default().to_owned()).filter(|why| !why.is_empty()),
        remedy: "It goes on with the former one, if it had any. Correct the file, or roll back the last commit.".into(),
        link: format!("/nodes/{}", escape(names_of.first().copied().unwrap_or_default())),
    };
    refused.into_iter().map(concern).collect()
}

fn with_health(nodes: &[NodeInfo], health: NodeHealth) -> impl Iterator<Item = &str> {
    nodes.iter().filter(move |node| node.health == Some(health)).map(|node| node.name.as_str())
}

fn link_to(nodes: &[&str], filter: &str) -> String {
    match nodes {
        [only] => format!("/nodes/{}", escape(only)),
        _ => format!("/nodes?show={filter}"),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::{Value, json};

    use super::*;

    fn node(name: &str, more: Value) -> NodeInfo {
        let mut node = json!({ "name": name, "subcluster": "default", "health": "healthy" });
        node.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
        serde_json::from_value(node).unwrap()
    }

    /// Each state of a node with the sentence, the link and the remedy that the overview has for it.
    #[test]
    fn every_state_of_a_node_has_its_remedy() {
        let report = |program: &str, state: &str| json!([{ "program": program, "serial": 1, "state": state }]);
        let cases = [
            (
                json!({ "health": "failed", "reason": "no such host\nmore" }),
                "a could not apply the configuration",
                "`eccfg node retry NODE`",
            ),
            (
                json!({ "reports": report("duravip", "refused") }),
                "duravip cannot use the configuration of a",
                "roll back",
            ),
            (json!({ "health": "silent" }), "a is silent", "`systemctl restart eccfg-agent`"),
            (
                json!({ "health": "unknown", "reports": report("agent", "healthy") }),
                "It is not known whether the agent runs on a",
                "`systemctl status eccfg-agent`",
            ),
            (
                json!({ "health": "unknown", "role": "client" }),
                "No program of a has ever reported",
                "`systemctl start eccfg-agent`",
            ),
            (
                json!({ "edited": ["default/a"] }),
                "Files were edited by hand on a",
                "with `eccfg commit`, or undo them with `eccfg revert FILE`",
            ),
            (json!({ "edited": ["/etc/nginx.conf"] }), "Files were edited by hand on a", "`eccfg adopt SERVICE`"),
        ];
        for (state, what, remedy) in cases {
            let found = of_nodes(&[node("a", state), node("b", json!({}))]);
            let [only] = &found[..] else { panic!("{what}: {found:?}") };
            assert_eq!((only.what.as_str(), only.link.as_str()), (what, "/nodes/a"));
            assert!(
                only.remedy.contains(remedy) && only.remedy.ends_with('.') && only.why.as_deref() != Some(""),
                "{only:?}"
            );
            assert!(!only.why.iter().any(|why| why.contains('\n')), "{only:?}");
        }
        let well = [json!({ "health": "pending" }), json!({ "health": "manual" }), json!({ "health": "unknown" })];
        assert_eq!(of_nodes(&well.map(|state| node("a", state))), [], "a server may have no agent");
    }

    #[test]
    fn mistake_on_many_nodes_is_one_problem() {
        let failed = |name: &str| node(name, json!({ "health": "failed", "reason": "nginx: no such host" }));
        let found = of_nodes(&[failed("a"), failed("b")]);
        let [only] = &found[..] else { panic!("{found:?}") };
        assert_eq!(
            (only.what.as_str(), only.link.as_str()),
            ("a and b could not apply the configuration", "/nodes?show=failed")
        );
    }

    #[test]
    fn rollout_that_needs_a_decision_is_a_concern() {
        let stage = |subcluster: &str, state: &str| {
            let is_blocked = state == "waiting";
            json!({ "subcluster": subcluster, "state": state, "reason": "web1 failed", "blocked": is_blocked, "rings": [] })
        };
        let rollout = |more: Value| -> Rollout {
            let mut rollout = json!({ "repo": "global", "revision": 7, "state": "done", "nodes": {} });
            rollout.as_object_mut().unwrap().extend(more.as_object().unwrap().clone());
            serde_json::from_value(rollout).unwrap()
        };
        let stages = [
            ("east", "stopped"),
            ("north", "done"),
            ("west", "stopped"),
            ("a", "waiting"),
            ("b", "paused"),
            ("c", "reverted"),
        ];
        let stages = stages.map(|(name, state)| stage(name, state));
        let found =
            of_rollouts(&[rollout(json!({ "subclusters": stages })), rollout(json!({ "confirm_within": "5m" }))]);
        let shown: Vec<_> =
            found.iter().map(|concern| (concern.what.as_str(), concern.remedy.split('`').nth(1))).collect();
        assert_eq!(
            shown,
            [
                ("The rollout of global r7 has stopped in east and west", Some("eccfg rollout resume")),
                ("The rollout of global r7 waits for a decision in a", Some("eccfg rollout resume")),
                ("The rollout of global r7 is paused in b", Some("eccfg rollout resume")),
                ("The rollout of global r7 was reverted in c", None),
                ("global r7 is reverted in 5m unless it is confirmed", Some("eccfg confirm")),
            ]
        );
        assert_eq!(found[0].why.as_deref(), Some("web1 failed"));
    }

    #[test]
    fn many_names_are_counted() {
        assert_eq!(names(&["a"]), "a");
        assert_eq!(names(&["a", "b", "c"]), "a, b and c");
        assert_eq!(names(&["a", "b", "c", "d", "e"]), "a, b, c and 2 more");
    }
}
