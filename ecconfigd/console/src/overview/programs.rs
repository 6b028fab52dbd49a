//! What the overview shows without waiting for it: what the daemons say about addresses, logs and counts, which of
//! them say nothing, and rollouts that need a decision.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use cluster::api::daemons::logd::NodeLogs;
use cluster::api::{AccountRole, NodeHealth, RepoInfo, Rollout};
use cluster::client::escape;
use ecconfigd_api::accounts::{Action, authorize};
use ecconfigd_api::problem::ApiError;
use ecconfigd_api::terms::coarse;
use futures::future::join_all;
use maud::Markup;
use serde::Serialize;

use super::concerns::of_rollouts;
use crate::addresses::Vip;
use crate::daemons::{Notices, Silence, silences};
use crate::latest::{Age, Dated};
use crate::parts::{Concern, Tone, badge};
use crate::visit::Visit;
use crate::{addresses, logs};

const AGE: Age = Age { fresh: Duration::from_secs(4), outdated: Duration::from_secs(3600), wait: Duration::ZERO };
const AGE_FOR_PROGRAM: Age = Age::for_program(Duration::from_secs(4), Duration::from_secs(10));
/// What is older was heard before the page was opened. Open pages ask every few seconds, and nodes may take some.
const CURRENT: Duration = Duration::from_secs(20);
/// The daemon of counts confirms lines at the end of a window, a minute by default.
const USUAL_S: u64 = 120;

/// An address, and who has it.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Owned {
    pub(super) address: String,
    pub(super) owner: Option<String>,
    pub(super) tone: Tone,
}

/// A log, and how far its slowest reader is behind.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Lag {
    pub(super) log: String,
    behind_s: u64,
}

impl Lag {
    pub(super) fn state(&self) -> Markup {
        if self.behind_s < USUAL_S {
            return badge(Tone::Good, "up to date");
        }
        let tone = if self.behind_s < logs::LATE_S { Tone::Busy } else { Tone::Bad };
        badge(tone, &format!("{} behind", coarse(Duration::from_secs(self.behind_s))))
    }
}

/// How much the answers say about the daemons.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Coverage {
    /// The account may not ask them.
    #[default]
    Hidden,
    /// They were asked and have not answered yet.
    Awaited,
    /// The same, and what they said some time ago is shown.
    Outdated,
    Complete,
}

#[derive(Debug, Default)]
pub(crate) struct DaemonSummary {
    pub(super) addresses: Vec<Owned>,
    pub(super) logs: Vec<Lag>,
    pub(super) concerns: Vec<Concern>,
    silences: Vec<Silence>,
}

/// What the daemons said last, and how long ago.
#[derive(Debug, Default)]
pub(crate) struct LatestSummary {
    pub(super) heard: Arc<DaemonSummary>,
    pub(super) coverage: Coverage,
    pub(super) age: Duration,
}

impl LatestSummary {
    /// What is wrong with a daemon, for its page.
    pub(crate) fn notices(&self, program: &str) -> Notices {
        Notices::of_program(self.silences(), program)
    }

    /// What is wrong with the daemons of a node.
    pub(crate) fn notices_of_node(&self, node: &str) -> Notices {
        Notices::of_node(self.silences(), node)
    }

    /// Those that do not answer now.
    fn silences(&self) -> &[Silence] {
        if self.coverage == Coverage::Complete { &self.heard.silences } else { &[] }
    }
}

pub(crate) async fn heard(visit: &Visit) -> LatestSummary {
    if authorize(&visit.caller, Action::Command(AccountRole::Reader)).is_err() {
        return LatestSummary::default();
    }
    let age = if visit.wants_json() { &AGE_FOR_PROGRAM } else { &AGE };
    match visit.console.daemons.read(age, ask(visit.clone())).await {
        None => LatestSummary { coverage: Coverage::Awaited, ..LatestSummary::default() },
        Some(Dated { answer: heard, age }) => {
            let coverage = if age < CURRENT { Coverage::Complete } else { Coverage::Outdated };
            LatestSummary { heard, coverage, age }
        }
    }
}

async fn ask(visit: Visit) -> Option<DaemonSummary> {
    let nodes = visit.nodes().await.ok()?;
    let (silences, addresses, logs, rollouts) = tokio::join!(
        silences(&visit, &nodes),
        addresses::read(&visit, &nodes),
        logs::journals(&visit, &nodes),
        rollouts(&visit)
    );
    let mut concerns = of_rollouts(&rollouts);
    let silences = match silences {
        Ok(silences) => silences,
        Err(error) => {
            concerns.push(unasked(&error));
            return Some(DaemonSummary { concerns, ..DaemonSummary::default() });
        }
    };
    concerns.extend(silences.iter().map(|silence| silence.concern.clone()));
    let problems = [("duravip", "/addresses", addresses.as_ref().err()), ("logd", "/logs", logs.as_ref().err())];
    for (program, page, problem) in problems {
        // A daemon may run and know nothing yet.
        if let Some(problem) = problem.filter(|_| Notices::of_program(&silences, program).is_empty()) {
            concerns.push(without_answer(program, page, problem));
        }
    }
    let shown = addresses.map(|(_, shown)| shown).unwrap_or_default();
    let journals = logs.unwrap_or_default();
    let is_heard = |name: &str| nodes.iter().any(|node| node.name == name && node.health != Some(NodeHealth::Silent));
    let runs_logd = |name: &str| is_heard(name) && !Notices::of_node(&silences, name).name("logd");
    concerns.extend(addresses::concerns(&shown));
    concerns.extend(logs::concerns(&journals, runs_logd));
    let owned = |vip: Vip| Owned { tone: vip.tone(), address: vip.address.clone(), owner: vip.owner.clone() };
    let addresses = shown.vips.into_iter().map(owned).collect();
    Some(DaemonSummary { addresses, logs: lags(&journals), concerns, silences })
}

/// Those of the newest revisions.
async fn rollouts(visit: &Visit) -> Vec<Rollout> {
    let repos: Vec<RepoInfo> = visit.get("/api/v1/repos").await.unwrap_or_default();
    let newest = repos.iter().filter(|repo| repo.revision > 0).map(|repo| async move {
        let path = format!("/api/v1/repos/{}/rollouts/{}", escape(&repo.name), repo.revision);
        visit.get(&path).await.ok()
    });
    join_all(newest).await.into_iter().flatten().collect()
}

/// A server that does not reach the others passes no questions on.
fn unasked(problem: &ApiError) -> Concern {
    Concern {
        tone: Tone::Warn,
        what: "It is not known how addresses, logs and counts are doing".into(),
        why: Some(problem.problem().detail.clone()),
        remedy: "The nodes are asked again once this server can pass questions on. Other servers may do so now.".into(),
        link: "#servers".into(),
    }
}

fn without_answer(program: &str, page: &str, problem: &ApiError) -> Concern {
    Concern {
        tone: Tone::Warn,
        what: format!("{program} does not say how it is doing"),
        why: Some(problem.problem().detail.clone()),
        remedy: format!("It may have just started. Its log says more: `journalctl -u {program}`."),
        link: page.to_owned(),
    }
}

fn lags(nodes: &[NodeLogs]) -> Vec<Lag> {
    let mut logs: BTreeMap<&str, u64> = BTreeMap::new();
    for journal in nodes.iter().flat_map(|node| &node.logs) {
        let behind_s = journal.subscribers.iter().map(|reader| reader.seconds).max().unwrap_or(0);
        let slowest = logs.entry(&journal.log).or_default();
        *slowest = behind_s.max(*slowest);
    }
    logs.into_iter().map(|(log, behind_s)| Lag { log: log.to_owned(), behind_s }).collect()
}
