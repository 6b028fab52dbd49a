//! Daemons that do not answer although the nodes' documents ask for them.
//!
//! A daemon that has ended reports nothing, and its last report stays. So the nodes are asked what runs there.

use std::collections::{BTreeMap, BTreeSet};

use cluster::api::{NodeAnswer, NodeInfo};
use ecconfigd_api::problem::{ApiError, Code};
use maud::{Markup, html};

use super::ask::is_heard;
use super::parts::{Concern, Tone, names};
use super::visit::Visit;

/// Each daemon, what it is for, and the page about it.
const DAEMONS: [(&str, &str, &str); 3] =
    [("duravip", "virtual addresses", "/addresses"), ("logd", "logs", "/logs"), ("cidr", "counts", "/counters")];
/// How long nodes may take to answer. On a busy one, a daemon takes seconds.
const WAIT_S: u64 = 4;

/// The programs that answer on each node. Nodes that say nothing are missing.
type Running = BTreeMap<String, BTreeSet<String>>;

/// A daemon that does not answer where it is needed.
#[derive(Debug, Clone)]
pub(super) struct Silence {
    program: &'static str,
    /// No node of the cluster has it.
    is_total: bool,
    /// Where it is needed.
    nodes: Vec<String>,
    pub(super) concern: Concern,
}

/// Asks all nodes that need daemons, but none that would only cost the time to wait for it.
pub(super) async fn silences(visit: &Visit, nodes: &[NodeInfo]) -> Result<Vec<Silence>, ApiError> {
    let asked = nodes.iter().filter(|node| !node.needs.is_empty() && is_heard(node));
    let asked = asked.map(|node| node.name.clone()).collect();
    let answers = visit.ask_all(asked, "version", WAIT_S).await?;
    Ok(found(nodes, &running(&answers)))
}

/// If a program does not answer, the answers of the node's others are a part.
fn running(answers: &BTreeMap<String, NodeAnswer>) -> Running {
    let programs = |answer: &NodeAnswer| {
        let told = answer.ok.as_ref().or_else(|| answer.parts.last())?;
        Some(told.as_object()?.keys().cloned().collect())
    };
    answers.iter().filter_map(|(node, answer)| Some((node.clone(), programs(answer)?))).collect()
}

fn found(nodes: &[NodeInfo], running: &Running) -> Vec<Silence> {
    let mut found = Vec::new();
    for (program, purpose, page) in DAEMONS {
        // Those of a subcluster replace each other, and no others.
        let mut groups: BTreeMap<&str, Vec<&NodeInfo>> = BTreeMap::new();
        for node in nodes.iter().filter(|node| node.needs.iter().any(|needed| needed == program)) {
            groups.entry(&node.subcluster).or_default().push(node);
        }
        let is_only = groups.len() == 1;
        for (subcluster, group) in groups {
            let of = if is_only { String::new() } else { format!(" of {subcluster}") };
            let silence = |is_total, tone, what, nodes: &[&str], remedy| {
                let why = Some(format!("The configuration has {purpose} for {}.", names(nodes)));
                let concern = Concern { tone, what, why, remedy, link: page.to_owned() };
                let nodes = nodes.iter().map(|node| (*node).to_owned()).collect();
                Silence { program, is_total: is_total && is_only, nodes, concern }
            };
            let runs = |node: &NodeInfo| running.get(&node.name).map(|programs| programs.contains(program));
            let ended: Vec<&NodeInfo> = group.iter().copied().filter(|node| runs(node) == Some(false)).collect();
            let all: Vec<&str> = group.iter().map(|node| node.name.as_str()).collect();
            if group.iter().any(|node| runs(node) == Some(true)) {
                // A node may do without it, if it has never run there.
                let was_there = |node: &&NodeInfo| node.reports.iter().any(|report| report.program == program);
                let ended: Vec<&str> = ended.into_iter().filter(was_there).map(|node| node.name.as_str()).collect();
                if !ended.is_empty() {
                    let what = format!("{program} does not answer on {}", names(&ended));
                    found.push(silence(false, Tone::Warn, what, &ended, restart(program)));
                }
            } else if ended.is_empty() {
                let what = format!("It is not known whether {program} runs on any node{of}");
                let remedy = "Questions to it go through the agent: see that it runs there, in the present version, \
                              with `systemctl status eccfg-agent`.";
                found.push(silence(true, Tone::Warn, what, &all, remedy.to_owned()));
            } else {
                let what = format!("{program} does not answer on any node{of}");
                found.push(silence(true, Tone::Bad, what, &all, restart(program)));
            }
        }
    }
    found
}

/// It may have ended, or hang.
fn restart(program: &str) -> String {
    format!("Restart it there: `systemctl restart {program}`. Its log says more: `journalctl -u {program}`.")
}

/// What is wrong with the daemons that a page is about.
#[derive(Debug, Default)]
pub(super) struct Notices(Vec<Silence>);

impl Notices {
    pub(super) fn of_program(silences: &[Silence], program: &str) -> Self {
        Self(silences.iter().filter(|silence| silence.program == program).cloned().collect())
    }

    pub(super) fn of_node(silences: &[Silence], node: &str) -> Self {
        Self(silences.iter().filter(|silence| silence.nodes.iter().any(|silent| silent == node)).cloned().collect())
    }

    /// Why there is nothing to show, if no node answers: to ask them again would only take time.
    pub(super) fn nothing(&self) -> Option<ApiError> {
        let Concern { what, why, remedy, .. } = &self.0.iter().find(|silence| silence.is_total)?.concern;
        let detail = why.as_ref().map_or_else(|| what.clone(), |why| format!("{what}. {why}"));
        Some(ApiError::new(Code::NotPossible, detail).hint(remedy.clone()))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether one of them is about this program.
    pub(super) fn name(&self, program: &str) -> bool {
        self.0.iter().any(|silence| silence.program == program)
    }

    pub(super) fn show(&self) -> Markup {
        html! {
            @for Silence { concern, .. } in &self.0 { (concern.notice()) }
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use serde_json::json;

    use super::*;

    /// A node that needs duravip, and has run it before.
    fn node(name: &str, subcluster: &str) -> NodeInfo {
        let report = json!({ "program": "duravip", "serial": 1, "state": "applied" });
        let node = json!({ "name": name, "subcluster": subcluster, "needs": ["duravip"], "reports": [report] });
        serde_json::from_value(node).unwrap()
    }

    #[test]
    fn silent_daemon_is_named_with_its_remedy() {
        let says = |nodes: &[NodeInfo], runs: &[(&str, bool)]| {
            let programs = |runs| BTreeSet::from([if runs { "duravip".to_owned() } else { "agent".to_owned() }]);
            let running = runs.iter().map(|(node, runs)| ((*node).to_owned(), programs(*runs))).collect();
            let concerns = found(nodes, &running).into_iter().map(|silence| silence.concern);
            concerns.map(|concern| (concern.tone, concern.what)).collect::<Vec<_>>()
        };
        let (n1, n2) = (node("n1", "default"), node("n2", "default"));
        let both = [n1.clone(), n2.clone()];
        assert_eq!(says(&both, &[("n1", true), ("n2", true)]), []);
        assert_eq!(says(&both, &[("n1", true)]), [], "that n2 is silent is a problem of its own");
        let one = (Tone::Warn, "duravip does not answer on n2".to_owned());
        assert_eq!(says(&both, &[("n1", true), ("n2", false)]), [one]);
        let all = (Tone::Bad, "duravip does not answer on any node".to_owned());
        assert_eq!(says(&both, &[("n1", false)]), [all]);
        let unknown = (Tone::Warn, "It is not known whether duravip runs on any node".to_owned());
        assert_eq!(says(&both, &[]), [unknown]);

        let east = (Tone::Bad, "duravip does not answer on any node of east".to_owned());
        assert_eq!(says(&[n1.clone(), node("n2", "east")], &[("n1", true), ("n2", false)]), [east]);
        let spare = NodeInfo { reports: Vec::new(), ..n2 };
        assert_eq!(says(&[n1, spare], &[("n1", true), ("n2", false)]), [], "it has never run there");
    }

    #[test]
    fn node_with_a_hanging_daemon_says_what_runs() {
        let answer = json!({ "parts": [{ "agent": "0.2" }], "error": "no answer from duravip", "code": "silent" });
        let answers =
            [("n1".to_owned(), serde_json::from_value(answer).unwrap()), ("n2".into(), NodeAnswer::default())];
        let running = running(&answers.into());
        assert_eq!(running, [("n1".to_owned(), ["agent".to_owned()].into())].into());
    }
}
