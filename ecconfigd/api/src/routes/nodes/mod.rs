//! The cluster and its nodes: membership, roles, reports.

pub(super) mod authority;
pub(super) mod commands;
pub(super) mod effective;
mod hand_work;
pub(super) mod join_tokens;
pub(super) mod maintenance;
pub(super) mod managed;
mod moves;
pub(super) mod pools;
pub(super) mod rendered;
mod reports;
pub(super) mod rollout_history;
pub(super) mod rollouts;
mod runs;
pub(super) mod trust;
pub(super) mod undo;

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Json as JsonBody;
use axum::extract::State;
use axum::response::Response;
use config_documents::SearchPath;
use config_documents::schema::cluster::{Cluster, Node};
use ec_wire::version;
use ec_wire::{ClusterInfo, ClusterMember, ClusterVersion, MemberState, NodeHealth, NodeInfo, NodeRole, Problem};
use ecconfigd_replica::core::{Core, Group};
use ecconfigd_replica::entry::{Head, NodeKind, NodeName, NodeRecord, RepoName};
use ecconfigd_replica::fleet::Retried;
use ecconfigd_replica::verdict::evidence::{Contacts, NodeEvidence, parse_reports};
use ecconfigd_replica::verdict::{health_with_target, service_verdict};
use http::StatusCode;
use jiff::Timestamp;
use serde::Deserialize;
use utoipa::IntoParams;
use utoipa_axum::router::OpenApiRouter;

use super::nodes::effective::named_nodes;
use super::repos::MinRevision;
use super::repos::read::with_revision;
use crate::accounts::{Action, Caller, Principal, authorize};
use crate::app::required_daemons::RequiredDaemons;
use crate::app::{App, former_services, newest_cluster};
use crate::extract::{Path, Query};
use crate::problem::{ApiError, Code};
use crate::routes::erased::routes;

pub(crate) fn routes() -> OpenApiRouter<Arc<App>> {
    OpenApiRouter::new()
        .routes(routes!(cluster_info))
        .routes(routes!(member_states))
        .routes(routes!(list))
        .routes(routes!(node))
        .merge(reports::routes())
        .merge(moves::routes())
        .routes(routes!(retry))
        .routes(routes!(promote))
        .routes(routes!(demote))
        .routes(routes!(leave_duravip))
        .routes(routes!(remove))
}

/// Returns the Raft group as this server sees it.
#[utoipa::path(get, path = "/api/v1/cluster", tag = "nodes", operation_id = "getCluster", responses(
    (status = 200, description = "Members, leader, applied state", body = ClusterInfo),
))]
async fn cluster_info(State(app): State<Arc<App>>, caller: Caller) -> Result<JsonBody<ClusterInfo>, ApiError> {
    authorize(&caller, Action::ReadCluster)?;
    let group = app.core.group();
    let members = group.members.into_iter().map(|member| ClusterMember {
        id: member.raft_id,
        node: member.node,
        address: member.address,
        role: if member.voter { NodeRole::Voter } else { NodeRole::Learner },
        matched: member.matched,
        out: member.out_of_service,
    });
    Ok(JsonBody(ClusterInfo {
        cluster: group.cluster,
        node: app.core.node_name().to_string(),
        leader: group.leader,
        term: group.term,
        pinned: group.pinned,
        applied: group.applied,
        members: members.collect(),
        read_only: app.core.read_only(),
        version: env!("CARGO_PKG_VERSION").into(),
        cluster_version: Some(ClusterVersion { reached: version::NEWEST, known: version::NEWEST }),
        epoch: app.core.epoch(),
    }))
}

/// Queries the present state of every member of the Raft group.
#[utoipa::path(get, path = "/api/v1/cluster/members", tag = "nodes", operation_id = "listMembers", responses(
    (status = 200, description = "The members", body = Vec<MemberState>),
))]
async fn member_states(State(app): State<Arc<App>>, caller: Caller) -> Result<JsonBody<Vec<MemberState>>, ApiError> {
    authorize(&caller, Action::ReadCluster)?;
    Ok(JsonBody(app.core.member_states().await))
}

/// What the answer has beside the nodes' reports.
#[derive(Debug, Clone, Copy, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
struct Details {
    /// Also say whether each service is up to date. That compares the plans of nodes which lack the newest revisions.
    #[serde(default)]
    up_to_date: bool,
    /// The same, and also return the verdict on each service.
    #[serde(default)]
    verdicts: bool,
}

/// Lists every node that joined, enrolled, or is named in `global/cluster.toml`.
#[utoipa::path(get, path = "/api/v1/nodes", tag = "nodes", operation_id = "listNodes", params(MinRevision, Details), responses(
    (status = 200, description = "The nodes by name", body = Vec<NodeInfo>,
        headers(("X-Revision" = u64, description = "The revision of global, whose cluster.toml was read"))),
))]
async fn list(
    State(app): State<Arc<App>>,
    caller: Caller,
    Query(min): Query<MinRevision>,
    Query(details): Query<Details>,
) -> Result<Response, ApiError> {
    let nodes_view = app.nodes_view(caller, min.min_revision, details).await?;
    app.blocking(move || Ok(with_revision(nodes_view.head, JsonBody(nodes_view.all()?)))).await
}

/// Returns one node.
#[utoipa::path(get, path = "/api/v1/nodes/{node}", tag = "nodes", operation_id = "getNode", params(
    ("node" = String, Path, description = "The node"), MinRevision, Details,
), responses(
    (status = 200, description = "The node", body = NodeInfo,
        headers(("X-Revision" = u64, description = "The revision of global, whose cluster.toml was read"))),
))]
async fn node(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(node): Path<NodeName>,
    Query(min): Query<MinRevision>,
    Query(details): Query<Details>,
) -> Result<Response, ApiError> {
    let nodes_view = app.nodes_view(caller, min.min_revision, details).await?;
    app.blocking(move || Ok(with_revision(nodes_view.head, JsonBody(nodes_view.node(&node)?)))).await
}

/// Has a node's agent try its target again after it failed.
///
/// The request reaches the agent over its open target watch, on whichever server that is. The agent reports the
/// result.
#[utoipa::path(post, path = "/api/v1/nodes/{node}/retry", tag = "nodes", operation_id = "retryTarget", params(
    ("node" = String, Path, description = "The node"),
), responses(
    (status = 204, description = "The agent was asked"),
    (status = 409, description = "The agent is not connected", body = Problem, content_type = "application/problem+json"),
))]
async fn retry(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(node): Path<NodeName>,
) -> Result<StatusCode, ApiError> {
    authorize(&caller, Action::RetryTarget(&node))?;
    let is_dismissal = former_services::is_dismissed_by_retry(&app.core, &node).await?;
    match app.core.agents().retry_target(&node).await? {
        Retried::Asked => {
            if is_dismissal {
                former_services::dismiss(&app.core, &node).await;
            }
            app.events.done(caller.actor().event("node.retry", node.as_str()));
            Ok(StatusCode::NO_CONTENT)
        }
        Retried::NotConnected => {
            Err(ApiError::new(Code::NotPossible, format!("the agent of {node} is not connected to any server"))
                .hint("its log on the node says why"))
        }
    }
}

/// Makes a member a voter. It votes once it has caught up.
#[utoipa::path(post, path = "/api/v1/nodes/{node}/promote", tag = "nodes", operation_id = "promoteNode", params(
    ("node" = String, Path, description = "The member"),
), responses(
    (status = 204, description = "Recorded"),
))]
async fn promote(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(node): Path<NodeName>,
) -> Result<StatusCode, ApiError> {
    authorize(&caller, Action::ManageNodes)?;
    app.set_voter(&caller, &node, true).await
}

/// Makes a member a learner. It keeps all data and goes on serving requests.
///
/// A member may ask this for itself.
#[utoipa::path(post, path = "/api/v1/nodes/{node}/demote", tag = "nodes", operation_id = "demoteNode", params(
    ("node" = String, Path, description = "The member"),
), responses(
    (status = 204, description = "Recorded"),
))]
async fn demote(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(node): Path<NodeName>,
) -> Result<StatusCode, ApiError> {
    authorize(&caller, Action::RemoveNode(&node))?;
    app.set_voter(&caller, &node, false).await
}

/// Commits `duravip = false` for a node, so that the other members of DuraVIP drop its vote.
///
/// A node may ask this for itself.
#[utoipa::path(post, path = "/api/v1/nodes/{node}/leave-duravip", tag = "nodes", operation_id = "leaveDuravip", params(
    ("node" = String, Path, description = "The node"),
), responses(
    (status = 204, description = "The node is no member in global/cluster.toml"),
))]
async fn leave_duravip(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(node): Path<NodeName>,
) -> Result<StatusCode, ApiError> {
    authorize(&caller, Action::RemoveNode(&node))?;
    app.entries.leave_duravip(&app.core, &caller.actor(), &node).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Removes a node for good, whether it runs or not. Its certificate is no longer accepted.
///
/// A node may ask this for itself.
#[utoipa::path(delete, path = "/api/v1/nodes/{node}", tag = "nodes", operation_id = "removeNode", params(
    ("node" = String, Path, description = "The node"),
), responses(
    (status = 204, description = "Removed"),
))]
async fn remove(
    State(app): State<Arc<App>>,
    caller: Caller,
    Path(node): Path<NodeName>,
) -> Result<StatusCode, ApiError> {
    authorize(&caller, Action::RemoveNode(&node))?;
    if app.core.pools().of_node(&node).is_some() {
        app.remove_from_pool(&caller, &node).await?;
    } else {
        app.core.members().remove_node(&caller.actor(), &node).await?;
        app.entries.remove(&app.core, &caller.actor(), &node).await;
    }
    tracing::info!(by = caller.name(), %node, "a node was removed");
    Ok(StatusCode::NO_CONTENT)
}

impl App {
    /// The leader removes the entry, together with those of other members.
    async fn remove_from_pool(&self, caller: &Caller, node: &NodeName) -> Result<(), ApiError> {
        let record = self.core.nodes().get(node)?;
        match caller.principal {
            Principal::Node { .. } => self.core.pools().leave(&caller.actor(), node).await?,
            Principal::User { .. } => self.core.members().remove_node(&caller.actor(), node).await?,
        }
        self.core.pools().await_removal(record).await;
        Ok(())
    }

    async fn set_voter(&self, caller: &Caller, node: &NodeName, voter: bool) -> Result<StatusCode, ApiError> {
        self.core.members().set_voter(&caller.actor(), node, voter).await?;
        tracing::info!(by = caller.name(), %node, voter, "a member's vote was changed");
        Ok(StatusCode::NO_CONTENT)
    }

    /// The nodes as this caller may see them.
    async fn nodes_view(&self, caller: Caller, min: Option<u64>, details: Details) -> Result<NodesView, ApiError> {
        authorize(&caller, Action::ReadCluster)?;
        let global = RepoName::global();
        self.wait_min_revision(&global, min).await?;
        let (contacts, needs) = tokio::join!(self.core.agents().contacts(), self.required_daemons());
        let (group, head) = (self.core.group(), self.core.repos().head(&global)?);
        let now = Timestamp::now();
        let cluster = Arc::clone(&self.newest_cluster);
        Ok(NodesView { core: self.core.clone(), caller, details, group, head, cluster, contacts, needs, now })
    }
}

/// Snapshot of the nodes for one caller: those of the replicated state, and those that `cluster.toml` names
/// in advance. A client node does not see the targets of other nodes or the output of their commands. All
/// methods block.
struct NodesView {
    core: Core,
    caller: Caller,
    details: Details,
    group: Group,
    head: Head,
    cluster: Arc<newest_cluster::Cache>,
    contacts: Contacts,
    needs: Arc<RequiredDaemons>,
    now: Timestamp,
}

impl NodesView {
    /// All nodes, by name.
    fn all(&self) -> Result<Vec<NodeInfo>, ApiError> {
        let mut infos = BTreeMap::new();
        for record in self.core.nodes().all() {
            infos.insert(record.name.to_string(), self.registered(&record)?);
        }
        for node in self.named().nodes.values().cloned() {
            let info = infos.entry(node.name.clone()).or_insert_with(|| unregistered(&node));
            add_named(info, node);
        }
        Ok(infos.into_values().collect())
    }

    fn node(&self, name: &NodeName) -> Result<NodeInfo, ApiError> {
        let registered = self.core.nodes().get(name).ok().map(|record| self.registered(&record)).transpose()?;
        let named = self.named().nodes.get(name.as_str()).cloned();
        let mut info = registered
            .or_else(|| named.as_ref().map(unregistered))
            .ok_or_else(|| ApiError::not_found(format!("no such node: {name}")))?;
        if let Some(node) = named {
            add_named(&mut info, node);
        }
        self.add_lags(name, &mut info)?;
        Ok(info)
    }

    /// Says why the services of one node are behind. That reads the history, so a list of nodes goes without.
    fn add_lags(&self, name: &NodeName, info: &mut NodeInfo) -> Result<(), ApiError> {
        for (service, revisions) in info.service_revisions.iter_mut().filter(|(_, own)| own.up_to_date == Some(false)) {
            let reports = parse_reports(&self.core.reports().of_node(name)?);
            let evidence = NodeEvidence::new(name, &reports, &self.contacts, self.now);
            let follower = self.core.effects().follower(&self.core.nodes().get(name)?, evidence, &self.contacts);
            // A report may name revisions that a restore has lost.
            let lag = self
                .core
                .effects()
                .lag(&follower, service, |repo, revision| self.core.rollouts().stages(repo, revision));
            revisions.lacks = lag.unwrap_or_default();
        }
        Ok(())
    }

    /// The nodes of `cluster.toml`. Empty if the file cannot be parsed, which must not hide the registered
    /// nodes.
    fn named(&self) -> Arc<Cluster> {
        self.cluster.get_or_read(self.head, || named_nodes(&self.core, self.head)).unwrap_or_default()
    }

    fn registered(&self, record: &NodeRecord) -> Result<NodeInfo, ApiError> {
        let mut info = NodeInfo {
            name: record.name.to_string(),
            subcluster: record.subcluster.to_string(),
            role: Some(role(record, &self.group)),
            address: record.address.clone(),
            pool: self.core.pools().membership(record),
            needs_approval: !self.core.secrets().is_approved(record)?,
            search_path: SearchPath::of_node(record.name.as_str(), &[]).directories().to_vec(),
            hidden: authorize(&self.caller, Action::ReadReports(&record.name)).is_err(),
            ..NodeInfo::default()
        };
        if !info.hidden {
            self.add_reports(record, &mut info)?;
        }
        Ok(info)
    }

    /// Adds the node's target and what became of it.
    fn add_reports(&self, record: &NodeRecord, info: &mut NodeInfo) -> Result<(), ApiError> {
        let reports = parse_reports(&self.core.reports().of_node(&record.name)?);
        info.reports = reports.iter().map(ec_wire::report::Report::for_clients).collect();
        info.target = self.core.watches().target(&record.name).ok().map(|event| event.api());
        let agent = NodeEvidence::new(&record.name, &reports, &self.contacts, self.now);
        let (health, reason) = health_with_target(&agent, info.target.as_ref());
        info.reason = reason;
        (info.heard, info.edited) = (agent.heard(), agent.edited());
        info.installs = agent.installs();
        (info.degraded, info.services, info.runs) = (agent.is_degraded(), agent.services(), agent.runs().clone());
        info.degraded |= !former_services::missing(&self.core, &record.name)?.is_empty();
        info.health = Some(health.with_services(info.degraded));
        let failure = agent.failure().filter(|_| health == NodeHealth::Failed);
        info.failure = failure.map(|failure| self.core.effects().blame(record, &agent, failure));
        info.service_revisions = self.core.effects().service_revisions(&agent);
        if self.details.up_to_date || self.details.verdicts {
            for (name, service) in &mut info.service_revisions {
                service.up_to_date = self.core.effects().is_up_to_date(record, &agent, name);
                if let Some(target) = info.target.as_ref().filter(|_| self.details.verdicts) {
                    service.verdict = Some(service_verdict(&agent, target, name, service.up_to_date == Some(true)));
                }
            }
        }
        info.needs = self.needs.get(&record.name).cloned().unwrap_or_default();
        Ok(())
    }
}

/// Adds what `cluster.toml` says about a node.
fn add_named(info: &mut NodeInfo, node: Node) {
    info.address = info.address.take().or(node.address.map(|host| host.to_string()));
    info.search_path = SearchPath::of_node(&node.name, &node.groups).directories().to_vec();
    (info.labels, info.groups, info.witness) = (node.labels.into_iter().collect(), node.groups, node.witness);
}

fn unregistered(node: &Node) -> NodeInfo {
    NodeInfo { name: node.name.clone(), subcluster: node.subcluster.clone(), ..NodeInfo::default() }
}

/// A node's present role.
fn role(record: &NodeRecord, group: &Group) -> NodeRole {
    match record.kind {
        NodeKind::Client => NodeRole::Client,
        NodeKind::Server => {
            let member = group.members.iter().find(|member| member.node == record.name.as_str());
            if member.is_some_and(|member| member.voter) { NodeRole::Voter } else { NodeRole::Learner }
        }
    }
}
