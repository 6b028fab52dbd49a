//! Raises the [cluster version](cluster_api::version) when every program of the cluster knows the next one.
//!
//! Every server checks what keeps the version where it is, for the gate's messages; the leader raises it.
//! Servers report what they know with their hashes, which former builds answer without that field; agents and
//! daemons with their reports' version. So nothing new is written before all servers can read it.
//!
//! Invariants: a server that did not answer just now counts as one that does not know the next version. The
//! entry names the members and the revision of `global` that the decision was based on, and is refused if a
//! server has joined or an operator has held the version back meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use cluster_api::error::Chain;
use cluster_api::sync::blocking;
use cluster_api::version::{self, Feature, Obstacle, Reached};
use cluster_documents::schema::version_plan::{self, VersionPlan};
use repos::RepoPath;
use serde::Deserialize;

use crate::commit::Propose as _;
use crate::core::Core;
use crate::core::health::HashesRequest;
use crate::entry::{Op, Outcome, RepoName};
use crate::error::{Error, Result};
use crate::state::View;

/// How often the programs are checked while the cluster is not at the newest version.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The plan is a few lines.
const MAX_PLAN_BYTES: u64 = 64 << 10;

/// The only part of a report that counts here. A report of a later build may have unknown fields.
#[derive(Deserialize)]
struct ReportedVersion {
    #[serde(default)]
    version: String,
    /// A typed report has the version in this part.
    progress: Option<Box<ReportedVersion>>,
}

impl Core {
    /// Whether every program of the cluster knows a feature, so that it may be used.
    pub fn supports(&self, feature: Feature) -> bool {
        self.view().version >= feature.version()
    }

    /// The cluster's version, and what keeps it there.
    pub fn version(&self) -> Reached {
        self.inner.proposer.state.reached(&self.view())
    }

    async fn obstacle(&self, view: &View) -> Result<Option<Obstacle>> {
        let next = view.version + 1;
        let plan = self.version_plan(view).await?;
        if plan.hold {
            return Ok(Some(Obstacle::Held));
        }
        let mut programs = self.older_servers(view, next).await;
        let core = self.clone();
        let reporting = blocking(move || core.older_programs(&plan.ignore, next));
        programs.extend(reporting.await.map_err(Error::internal)??);
        Ok((!programs.is_empty()).then_some(Obstacle::Programs(programs)))
    }

    async fn version_plan(&self, view: &View) -> Result<VersionPlan> {
        let Some(global) = view.repos.get(&RepoName::global()).cloned() else { return Ok(VersionPlan::default()) };
        let path = RepoPath::new(version_plan::FILE).expect("the name of a file is a path");
        let read = blocking(move || -> repos::Result<Option<Vec<u8>>> {
            if global.record.head.commit.is_null() {
                return Ok(None);
            }
            let reader = global.store.reader()?;
            match reader.entry(reader.tree_of(global.record.head.commit)?, &path)? {
                Some(entry) if entry.mode.is_file() => reader.blob(entry.id, MAX_PLAN_BYTES).map(Some),
                _ => Ok(None),
            }
        });
        let Some(data) = read.await.map_err(Error::internal)?.map_err(Error::internal)? else {
            return Ok(VersionPlan::default());
        };
        // Only a former build accepts a file with mistakes. Its author wished for something, and a version
        // cannot be lowered again.
        Ok(VersionPlan::parse(&data).unwrap_or(VersionPlan { hold: true, ignore: Vec::new() }))
    }

    /// The other servers that do not know a version, or do not answer.
    async fn older_servers(&self, view: &View, next: u32) -> Vec<String> {
        let members = view.member_ids();
        let answers = self.self_check().fetch_hashes(&HashesRequest::default(), &self.other_members()).await;
        let mut older = Vec::new();
        for (id, node) in members.into_iter().filter(|(id, _)| *id != self.inner.raft_id) {
            match answers.get(&id) {
                None => older.push(format!("{node} (does not answer)")),
                Some(answer) if answer.known_version.unwrap_or(version::FIRST) < next => {
                    older.push(format!("ecconfigd of {node}"));
                }
                Some(_) => {}
            }
        }
        older
    }

    /// The agents and daemons whose last report came from a build that does not know a version. Blocks.
    fn older_programs(&self, ignored: &[String], next: u32) -> Result<Vec<String>> {
        let mut older = Vec::new();
        for node in self.nodes().all().iter().filter(|node| !ignored.iter().any(|name| name == node.name.as_str())) {
            for report in self.reports().of_node(&node.name)? {
                let reported = serde_json::from_slice::<ReportedVersion>(&report.json);
                let reported = reported
                    .map(|reported| reported.progress.map_or(reported.version, |part| part.version))
                    .unwrap_or_default();
                let known = version::known_by(&reported);
                if known < next {
                    // An agent of this release names an older version only on behalf of a daemon.
                    let is_of_daemon = report.program == "agent" && reported == version::text_of(known);
                    let program = if is_of_daemon { "duravip, logd or cidr" } else { &report.program };
                    older.push(format!("{program} of {}", node.name));
                }
            }
        }
        Ok(older)
    }

    async fn raise_version(&self, view: &View) -> Result<()> {
        let version = view.version + 1;
        let basis = |view: &View| {
            let members: BTreeSet<u64> = view.member_ids().into_keys().collect();
            (members, view.head(&RepoName::global()).map_or(0, |head| head.revision))
        };
        // A refused entry would still be in the log, where a former release that has just joined cannot read it.
        if basis(view) != basis(&self.view()) {
            return Ok(());
        }
        let (members, global) = basis(view);
        let raise = Op::RaiseVersion { version, members, global };
        match self.inner.proposer.propose_one(raise).await? {
            Outcome::Done => tracing::info!(version, "all programs know the next cluster version: raised it"),
            // Decided again with the next check.
            outcome => tracing::debug!(version, ?outcome, "the cluster version was not raised"),
        }
        Ok(())
    }
}

impl View {
    /// The names of all servers by Raft id: those of the group, and those that are joining.
    pub(crate) fn member_ids(&self) -> BTreeMap<u64, String> {
        let group = self.membership.membership().nodes().map(|(id, node)| (*id, node.name.clone()));
        let recorded = self.members.values().map(|member| (member.raft_id, member.node.to_string()));
        group.chain(recorded).collect()
    }
}

/// Runs until the core stops.
pub(crate) async fn run(core: Core) {
    let state = &core.inner.proposer.state;
    while core.inner.stopping.run_until_cancelled(tokio::time::sleep(CHECK_INTERVAL)).await.is_some() {
        let view = core.view();
        if view.version >= version::known() || view.cluster.is_empty() {
            state.set_obstacle(None);
            continue;
        }
        let work = async {
            let obstacle = core.obstacle(&view).await?;
            let is_due = obstacle.is_none() && core.inner.proposer.raft.is_leader();
            state.set_obstacle(obstacle);
            if is_due { core.raise_version(&view).await } else { Ok(()) }
        };
        if let Some(Err(error)) = core.inner.stopping.run_until_cancelled(work).await {
            tracing::warn!("the cluster version cannot be checked: {}", Chain(&error));
        }
    }
}
