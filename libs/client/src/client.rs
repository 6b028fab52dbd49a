//! The client of ecconfigd's HTTP API: a method per request. Only the agent and the prompt for a CA use paths
//! of the API directly.
//!
//! A [`ConfigClient`] has all servers of a cluster; [`ApiClient`] chooses the one that answers.

use std::time::Duration;

use bytes::Bytes;
use ec_daemon::client::{ApiClient, Call, EventStream, Method, Payload, Reply, StatusCode, escape, escape_path};
use ec_wire::diagnosis::{ClusterFinding, Silence, SilenceRequest};
use ec_wire::hand_work::{HandWork, HandWorkQuery};
use ec_wire::maintenance::MaintenanceLock;
use ec_wire::runs::{OfferedCommand, RunRequest, RunStarted};
use ec_wire::source::{DeployRequest, DeploymentPreview, SourceRequest, SourceStatus};
use ec_wire::timeline::Timeline;
use ec_wire::units::HumanDuration;
use ec_wire::{AbortRequest, Aborted, CommitResponse, RetryRequest, Revert, RolloutSummary, Stop};
use ec_wire::{
    AccountPermissions, AuditEntry, AuditResult, BackupRequest, ClientError, ClusterInfo, CommandInfo, CommandRequest,
    CommitDetail, ConfirmRequest, ConfirmResponse, CopyRepo, CreateRepo, Diff, EffectiveDocument, GroupInfo,
    GroupRequest, Head, LogEntry, MemberState, MultiCommitRequest, MultiCommitResponse, NodeInfo, NodeReport,
    NodeTokenInfo, NodeTokenRequest, NodeTokenResponse, PasswordRequest, PinRequest, RepoInfo, RevisionSpec, Rollout,
    RolloutAction, RolloutRequest, Target, TokenCreated, TokenInfo, TokenRequest, TreeEntry, TrialRequest, UserInfo,
    UserRequest,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

/// A server says nothing while it replicates a commit, which takes minutes on a thin line. Pings detect a dead one.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3600);
/// The backoff between attempts to commit; in total longer than an election.
const COMMIT_PAUSES: [Duration; 4] =
    [Duration::from_millis(200), Duration::from_millis(500), Duration::from_secs(1), Duration::from_secs(2)];
/// Far more than servers send.
const PATCH_LIMIT_BYTES: u64 = 64 << 20;
/// The most commits that a server lists in one response.
const LOG_PAGE: usize = 1000;
/// The report of a push comes after its whole pack was sent and committed.
const PUSH_TIMEOUT: Duration = Duration::from_secs(3600);
/// The server sends the first byte of a pack after it has counted the objects.
const PACK_HEAD_TIMEOUT: Duration = Duration::from_secs(120);

/// A server may have to get old entries from another one first.
const EXPORT_HEAD_TIMEOUT: Duration = Duration::from_secs(60);

/// Which entries of the audit log to list.
#[derive(Clone, Debug)]
pub struct AuditQuery {
    pub user: Option<String>,
    pub action: Option<String>,
    pub result: Option<AuditResult>,
    pub limit: u64,
}

/// A client of a cluster's servers, with its credentials.
#[derive(Clone, Debug)]
pub struct ConfigClient {
    client: ApiClient,
    ca_pem: String,
}

/// What the verdict on a revision covers.
#[derive(Debug, Clone, Copy, Default)]
pub struct Extent<'a> {
    /// All services and daemons of each node, and not only those that the revision changes.
    pub whole: bool,
    /// Also which silent nodes are absent.
    pub absence: bool,
    /// Only the nodes of this subcluster.
    pub subcluster: Option<&'a str>,
}

impl Extent<'_> {
    fn path(self, repo: &str, revision: &RevisionSpec) -> String {
        let mut query = Vec::new();
        query.extend(self.whole.then(|| "whole=true".to_owned()));
        query.extend(self.absence.then(|| "absence=true".to_owned()));
        query.extend(self.subcluster.map(|name| format!("subcluster={}", escape(name))));
        let mark = if query.is_empty() { "" } else { "?" };
        format!("/api/v1/repos/{}/rollouts/{}{mark}{}", escape(repo), revision.unambiguous(), query.join("&"))
    }
}

impl ConfigClient {
    /// `client` trusts the CA in `ca_pem`.
    pub fn new(client: ApiClient, ca_pem: String) -> ConfigClient {
        ConfigClient { client, ca_pem }
    }

    pub fn ca_pem(&self) -> &str {
        &self.ca_pem
    }

    /// The underlying HTTP client, for requests that have no method here.
    pub fn api(&self) -> &ApiClient {
        &self.client
    }

    /// The server that is tried first, to be recorded as the source of what was fetched.
    pub fn preferred_server(&self) -> String {
        self.client.preferred_server().to_string()
    }

    /// The repositories that the user may read.
    pub async fn repos(&self) -> Result<Vec<RepoInfo>, ClientError> {
        self.client.get_json("/api/v1/repos").await
    }

    /// Creates a subcluster's repository from the packaged templates.
    pub async fn create_repo(&self, name: &str) -> Result<RepoInfo, ClientError> {
        self.create(CreateRepo { name: name.to_owned(), empty: false }).await
    }

    /// Creates a subcluster's repository for a history that is pushed to it. Idempotent until then.
    pub async fn create_empty_repo(&self, name: &str) -> Result<RepoInfo, ClientError> {
        self.create(CreateRepo { name: name.to_owned(), empty: true }).await
    }

    async fn create(&self, request: CreateRepo) -> Result<RepoInfo, ClientError> {
        self.client.post_json_idempotent("/api/v1/repos", &request, &random_key()).await
    }

    /// Copies a repository onto another one.
    pub async fn copy_repo(&self, to: &str, request: &CopyRepo) -> Result<RepoInfo, ClientError> {
        let path = format!("/api/v1/repos/{}/copy", escape(to));
        let call = Call::post(&path).json(request)?.idempotency_key(&random_key()).timeout(COMMIT_TIMEOUT);
        self.client.send(call).await?.json().await
    }

    /// Deletes a subcluster with its repository.
    pub async fn delete_repo(&self, name: &str) -> Result<(), ClientError> {
        let call = Call::delete(&format!("/api/v1/repos/{}", escape(name)));
        // Idempotent: after a lost answer, "no such repository" means that the first attempt succeeded.
        match self.client.send(call.idempotency_key(&random_key())).await {
            Err(ClientError::Api(error)) if error.status == 404 && error.in_doubt => Ok(()),
            deleted => deleted.map(drop),
        }
    }

    /// Freezes or thaws a repository.
    pub async fn freeze(&self, repo: &str, frozen: bool) -> Result<RepoInfo, ClientError> {
        let what = if frozen { "freeze" } else { "thaw" };
        let call = Call::post(&format!("/api/v1/repos/{}/{what}", escape(repo))).idempotency_key(&random_key());
        self.client.send(call).await?.json().await
    }

    /// Examines the cluster. The reply is a stream with one `DoctorLine` per line.
    pub async fn doctor(&self, deep: bool) -> Result<Reply, ClientError> {
        let call = Call::get("/api/v1/doctor").query("deep", deep);
        self.client.send(call.streaming(PACK_HEAD_TIMEOUT)).await
    }

    /// The findings of this moment.
    pub async fn findings(&self) -> Result<Vec<ClusterFinding>, ClientError> {
        self.client.send(Call::get("/api/v1/findings").query("fresh", true)).await?.json().await
    }

    /// The findings and commits since a time in the form of RFC 3339.
    pub async fn timeline(&self, since: &str) -> Result<Timeline, ClientError> {
        self.client.send(Call::get("/api/v1/timeline").query("since", since)).await?.json().await
    }

    pub async fn silences(&self) -> Result<Vec<Silence>, ClientError> {
        self.client.get_json("/api/v1/silences").await
    }

    pub async fn silence(&self, request: &SilenceRequest) -> Result<Silence, ClientError> {
        let call = Call::put("/api/v1/silences").json(request)?.idempotency_key(&random_key());
        self.client.send(call).await?.json().await
    }

    /// Ends the silence that has these values of `code`, `node` and `subject`.
    pub async fn end_silence(&self, selectors: [(&str, Option<String>); 3]) -> Result<(), ClientError> {
        let given = selectors.into_iter().filter_map(|(name, value)| Some((name, value?)));
        let call = given.fold(Call::delete("/api/v1/silences"), |call, (name, value)| call.query(name, value));
        self.client.send(call).await.map(drop)
    }

    /// Takes a backup. The reply streams the encrypted file. It is on record after [`Self::acknowledge_backup`].
    pub async fn backup(&self, request: &BackupRequest) -> Result<Reply, ClientError> {
        let call = Call::post("/api/v1/backup?receipt=true").json(request)?.idempotency_key(&random_key());
        self.client.send(call.streaming(PACK_HEAD_TIMEOUT)).await
    }

    /// Tells the diagnosis that a backup is stored. The backup is valid even if that fails.
    pub async fn acknowledge_backup(&self, request: &BackupRequest) {
        if !request.without_quorum
            && let Err(error) = self.client.send(Call::post("/api/v1/backup/receipt")).await
        {
            tracing::debug!(%error, "the backup is not on record");
        }
    }

    pub async fn cluster(&self) -> Result<ClusterInfo, ClientError> {
        self.client.get_json("/api/v1/cluster").await
    }

    /// Pins the leadership to a node, or removes the pin.
    pub async fn pin(&self, node: &str, pinned: bool) -> Result<(), ClientError> {
        let path = if pinned { "/api/v1/cluster/pin" } else { "/api/v1/cluster/unpin" };
        let request = PinRequest { node: node.to_owned() };
        let call = Call::post(path).json(&request)?.idempotency_key(&random_key());
        self.client.send(call).await.map(drop)
    }

    /// The newest revision of a repository's `main`.
    pub async fn head(&self, repo: &str) -> Result<Head, ClientError> {
        self.client.get_json(&format!("/api/v1/repos/{}/head", escape(repo))).await
    }

    /// The same, or an error if the server cannot confirm with the leader that it is the newest.
    pub async fn confirmed_head(&self, repo: &str) -> Result<Head, ClientError> {
        let call = Call::get(&format!("/api/v1/repos/{}/head", escape(repo)))
            .header("cache-control", "no-cache")
            .header("prefer", "handling=strict");
        self.client.send(call).await?.json().await
    }

    /// The same as the base of a commit, which would conflict with revisions that a lagging server lacks.
    pub async fn base(&self, repo: &str) -> Result<Head, ClientError> {
        let call = Call::get(&format!("/api/v1/repos/{}/head", escape(repo))).header("cache-control", "no-cache");
        self.client.send(call).await?.json().await
    }

    /// Whether the cluster has a revision, also if the server that answers has not applied it yet.
    pub async fn has_revision(&self, repo: &str, revision: u64) -> Result<bool, ClientError> {
        let call = Call::get(&format!("/api/v1/repos/{}/watch", escape(repo))).query("after", revision);
        match self.client.send(call.header("prefer", "wait=0")).await {
            Err(error) if error.status() == Some(404) => Ok(false),
            answer => answer.map(|_| true),
        }
    }

    /// A file's content at a revision; `None` if there is none.
    pub async fn file(&self, repo: &str, path: &str, revision: u64) -> Result<Option<Vec<u8>>, ClientError> {
        let data = self.file_at(repo, path, &RevisionSpec::Number(revision)).await?;
        Ok(data.map(Into::into))
    }

    /// A file's content, or the target of a link, at a revision; `None` if there is none. Servers send no more
    /// than their own limit allows.
    pub async fn file_at(&self, repo: &str, path: &str, revision: &RevisionSpec) -> Result<Option<Bytes>, ClientError> {
        let path = format!("/api/v1/repos/{}/files/{}", escape(repo), escape_path(path.as_bytes()));
        let call = Call::get(&path).query("revision", revision.unambiguous());
        match found(self.client.send(call).await)? {
            Some(reply) => reply.bytes(u64::MAX).await.map(Some),
            None => Ok(None),
        }
    }

    /// All files at and below a path at a revision, or of the whole repository; `None` if there is nothing.
    pub async fn files_below(
        &self,
        repo: &str,
        path: Option<&str>,
        revision: &RevisionSpec,
    ) -> Result<Option<Vec<TreeEntry>>, ClientError> {
        let below = path.map(|path| format!("/{}", escape_path(path.as_bytes()))).unwrap_or_default();
        let call = Call::get(&format!("/api/v1/repos/{}/tree{below}", escape(repo)));
        let call = call.query("recursive", true).query("revision", revision.unambiguous());
        match found(self.client.send(call).await)? {
            Some(reply) => reply.json().await.map(Some),
            None => Ok(None),
        }
    }

    pub async fn target(&self, node: &str) -> Result<Target, ClientError> {
        self.client.get_json(&format!("/api/v1/nodes/{}/target", escape(node))).await
    }

    /// The event stream of a repository; its ids are revisions. `after` is in the path, too: a stream that
    /// has not received an event yet has no id to resume from.
    pub fn repo_events(&self, repo: &str, after: u64, paths: &[String]) -> EventStream {
        let mut path = format!("/api/v1/repos/{}/watch?after={after}", escape(repo));
        for glob in paths {
            path.push_str(&format!("&path={}", escape(glob)));
        }
        self.client.events(&path, Some(after.to_string()))
    }

    /// The newest commits; with `path`, those that changed it. Long logs are read in pages, all of which begin at
    /// the same revision.
    pub async fn log(&self, repo: &str, path: Option<&str>, limit: u32) -> Result<Vec<LogEntry>, ClientError> {
        let mut entries: Vec<LogEntry> = Vec::new();
        let mut revision = None;
        loop {
            let page = (limit as usize - entries.len()).min(LOG_PAGE);
            let mut call = Call::get(&format!("/api/v1/repos/{}/log", escape(repo))).query("limit", page);
            if let Some(path) = path {
                call = call.query("path", path);
            }
            if let Some(revision) = revision {
                call =
                    call.query("skip", entries.len()).query("revision", RevisionSpec::Number(revision).unambiguous());
                // Another server may answer, which is behind the first.
                call = call.query("min_revision", revision);
            }
            let reply = self.client.send(call).await?;
            revision = revision.or(reply.revision());
            let found: Vec<LogEntry> = reply.json().await?;
            let is_last = found.len() < page || revision.is_none();
            entries.extend(found);
            if is_last || entries.len() >= limit as usize {
                return Ok(entries);
            }
        }
    }

    /// One commit with its patch.
    pub async fn commit(&self, repo: &str, revision: &RevisionSpec) -> Result<CommitDetail, ClientError> {
        self.client.get_json(&format!("/api/v1/repos/{}/commits/{}", escape(repo), revision.unambiguous())).await
    }

    /// The difference between two revisions.
    pub async fn diff(&self, repo: &str, from: &RevisionSpec, to: Option<&RevisionSpec>) -> Result<Diff, ClientError> {
        self.client.send(diff_call(repo, from, to)).await?.json().await
    }

    /// The same as a patch for `git apply`.
    pub async fn patch(
        &self,
        repo: &str,
        from: &RevisionSpec,
        to: Option<&RevisionSpec>,
    ) -> Result<Bytes, ClientError> {
        let call = diff_call(repo, from, to).header("accept", "text/x-diff");
        self.client.send(call).await?.bytes(PATCH_LIMIT_BYTES).await
    }

    /// Commits to one or several repositories atomically. After a lost answer, or from a busy server, the
    /// request is repeated with the same idempotency key: it is committed once, and its revision is known.
    ///
    /// With `confirm`, the cluster pins the commit unless it is confirmed within that time.
    /// With the reason of an `emergency`, repositories with a source accept the commit, too.
    pub async fn commit_with(
        &self,
        request: &MultiCommitRequest,
        confirm: Option<HumanDuration>,
        emergency: Option<&str>,
    ) -> Result<MultiCommitResponse, ClientError> {
        self.send_commit("/api/v1/commits", request, confirm, emergency).await
    }

    /// Commits the tree of a commit of the repository's source, once.
    pub async fn deploy(
        &self,
        repo: &str,
        request: &DeployRequest,
        confirm: Option<HumanDuration>,
    ) -> Result<CommitResponse, ClientError> {
        self.send_commit(&format!("/api/v1/repos/{}/deployments", escape(repo)), request, confirm, None).await
    }

    async fn send_commit<T: DeserializeOwned>(
        &self,
        path: &str,
        request: &impl Serialize,
        confirm: Option<HumanDuration>,
        emergency: Option<&str>,
    ) -> Result<T, ClientError> {
        let key = random_key();
        let mut pauses = COMMIT_PAUSES.iter();
        loop {
            let mut call = Call::post(path);
            if let Some(within) = confirm {
                call = call.query("confirm", within);
            }
            if let Some(reason) = emergency {
                call = call.query("emergency", reason);
            }
            let call = call.json(request)?.idempotency_key(&key).timeout(COMMIT_TIMEOUT);
            let error = match self.client.send(call).await {
                Ok(reply) => return reply.json().await,
                Err(error) => error,
            };
            let busy = matches!(error.status(), Some(429 | 502..=504));
            let again = error.is_temporary() && (busy || !error.had_no_effect());
            match pauses.next().filter(|_| again) {
                Some(pause) => {
                    tracing::debug!(%error, "committing again under the same key");
                    tokio::time::sleep(*pause).await;
                }
                None => return Err(error),
            }
        }
    }

    pub async fn preview_deployment(
        &self,
        repo: &str,
        request: &DeployRequest,
    ) -> Result<DeploymentPreview, ClientError> {
        let call = Call::post(&format!("/api/v1/repos/{}/deployments/dry-run", escape(repo))).json(request)?;
        self.client.send(call.idempotency_key(&random_key()).timeout(COMMIT_TIMEOUT)).await?.json().await
    }

    /// Whether the nodes run the newest deployment. The servers record it if they do.
    pub async fn check_deployment(&self, repo: &str) -> Result<SourceStatus, ClientError> {
        let call = Call::post(&format!("/api/v1/repos/{}/deployments/check", escape(repo)));
        self.client.send(call.idempotency_key(&random_key())).await?.json().await
    }

    /// The repositories with a source.
    pub async fn sources(&self) -> Result<Vec<SourceStatus>, ClientError> {
        self.client.get_json("/api/v1/sources").await
    }

    pub async fn set_source(&self, repo: &str, request: &SourceRequest) -> Result<(), ClientError> {
        let call = Call::put(&format!("/api/v1/repos/{}/source", escape(repo)));
        self.client.send(call.json(request)?.idempotency_key(&random_key())).await.map(drop)
    }

    pub async fn unset_source(&self, repo: &str) -> Result<(), ClientError> {
        self.client.send(Call::delete(&format!("/api/v1/repos/{}/source", escape(repo)))).await.map(drop)
    }

    /// The effective document of a node.
    pub async fn effective(&self, subcluster: &str, node: &str, file: &str) -> Result<EffectiveDocument, ClientError> {
        let file = escape_path(file.as_bytes());
        self.client.get_json(&format!("/api/v1/effective/{}/{}/{file}", escape(subcluster), escape(node))).await
    }

    pub async fn nodes(&self) -> Result<Vec<NodeInfo>, ClientError> {
        self.client.get_json("/api/v1/nodes").await
    }

    /// Like [`nodes`](Self::nodes), and says whether each service is up to date.
    pub async fn compared_nodes(&self) -> Result<Vec<NodeInfo>, ClientError> {
        self.client.get_json("/api/v1/nodes?up_to_date=true").await
    }

    /// The nodes that get a repository, with their services.
    pub async fn node_specs(&self, repo: &str) -> Result<ec_wire::node_specs::NodeSpecs, ClientError> {
        self.client.get_json(&format!("/api/v1/repos/{}/nodes", escape(repo))).await
    }

    /// The same with the revisions that their services run.
    pub async fn node_specs_with_runs(&self, repo: &str) -> Result<ec_wire::node_specs::NodeSpecs, ClientError> {
        self.client.get_json(&format!("/api/v1/repos/{}/nodes?runs=true", escape(repo))).await
    }

    /// The present state of every server.
    pub async fn member_states(&self) -> Result<Vec<MemberState>, ClientError> {
        self.client.get_json("/api/v1/cluster/members").await
    }

    /// A node with its reports.
    pub async fn node(&self, node: &str) -> Result<NodeInfo, ClientError> {
        self.client.get_json(&format!("/api/v1/nodes/{}", escape(node))).await
    }

    /// The same, with the revision that each service lacks.
    pub async fn node_with_lags(&self, node: &str) -> Result<NodeInfo, ClientError> {
        self.client.get_json(&format!("/api/v1/nodes/{}?up_to_date=true", escape(node))).await
    }

    /// Reports what a program on a node did with its target.
    pub async fn report(&self, node: &str, report: &NodeReport) -> Result<(), ClientError> {
        let path = format!("/api/v1/nodes/{}/report", escape(node));
        self.client.send(Call::post(&path).json(report)?.idempotency_key(&random_key())).await.map(drop)
    }

    /// What becomes of a revision on the nodes: each event is a whole [`Rollout`](ec_wire::Rollout).
    pub fn rollout_events(&self, repo: &str, revision: &RevisionSpec, extent: Extent<'_>) -> EventStream {
        self.client.events(&extent.path(repo, revision), None)
    }

    /// What has become of a revision on the nodes.
    pub async fn rollout(&self, repo: &str, revision: &RevisionSpec) -> Result<Rollout, ClientError> {
        self.rollout_in(repo, revision, Extent::default()).await
    }

    pub async fn rollout_in(
        &self,
        repo: &str,
        revision: &RevisionSpec,
        extent: Extent<'_>,
    ) -> Result<Rollout, ClientError> {
        self.client.get_json(&extent.path(repo, revision)).await
    }

    /// How far the newest 100 revisions after the first number, up to the second, have come. The newest is first.
    pub async fn rollouts(&self, repo: &str, after: u64, upto: u64) -> Result<Vec<RolloutSummary>, ClientError> {
        self.client.get_json(&format!("/api/v1/repos/{}/rollouts?after={after}&upto={upto}", escape(repo))).await
    }

    /// Changes the running rollouts of a repository.
    pub async fn change_rollout(&self, repo: &str, action: RolloutAction) -> Result<(), ClientError> {
        // Not repeated at another server: `promote` would take the rollout two rings further.
        let path = format!("/api/v1/repos/{}/rollout", escape(repo));
        self.client.send(Call::post(&path).json(&RolloutRequest { action })?).await.map(drop)
    }

    /// Confirms a commit that would be pinned otherwise.
    pub async fn confirm(&self, repo: &str, revision: Option<u64>) -> Result<ConfirmResponse, ClientError> {
        let path = format!("/api/v1/repos/{}/confirm", escape(repo));
        self.client.send(Call::post(&path).json(&ConfirmRequest { revision })?).await?.json().await
    }

    /// Confirms the user's own commit in whichever repository.
    pub async fn confirm_own(&self) -> Result<ConfirmResponse, ClientError> {
        self.client.send(Call::post("/api/v1/confirm")).await?.json().await
    }

    /// Pins a revision that is not final, or the one that the user means.
    pub async fn abort(&self, repo: &str, revision: Option<u64>) -> Result<Aborted, ClientError> {
        self.client.post_json(&format!("/api/v1/repos/{}/abort", escape(repo)), &AbortRequest { revision }).await
    }

    /// Has the next rollout take the stops of a repository along, or only that of a service.
    pub async fn retry_rollout(&self, repo: &str, request: &RetryRequest) -> Result<Aborted, ClientError> {
        self.client.post_json(&format!("/api/v1/repos/{}/retry", escape(repo)), request).await
    }

    /// Ends the holds of the running rollouts that bring a revision.
    pub async fn skip_holds(&self, repo: &str, revision: u64) -> Result<(), ClientError> {
        let path = format!("/api/v1/repos/{}/rollouts/{revision}/skip-holds", escape(repo));
        self.client.send(Call::post(&path)).await.map(drop)
    }

    /// The reverts among the revisions after the first number, up to the second.
    pub async fn reverts(&self, repo: &str, after: u64, upto: u64) -> Result<Vec<Revert>, ClientError> {
        self.client.get_json(&format!("/api/v1/repos/{}/reverts?after={after}&upto={upto}", escape(repo))).await
    }

    /// The stops of a subcluster, or those that hold a revision of `global` back.
    pub async fn stops(&self, repo: &str) -> Result<Vec<Stop>, ClientError> {
        self.client.get_json(&format!("/api/v1/repos/{}/stops", escape(repo))).await
    }

    /// Has a node's agent try a failed target again.
    pub async fn retry_target(&self, node: &str) -> Result<(), ClientError> {
        self.change_node(node, "retry").await.map(drop)
    }

    /// Sends a command to nodes. One that only reads may be sent twice after a lost answer.
    pub async fn send_command(&self, request: &CommandRequest, changes: bool) -> Result<CommandInfo, ClientError> {
        let call = Call::post("/api/v1/commands").json(request)?;
        let call = if changes { call } else { call.idempotency_key(&random_key()) };
        self.client.send(call).await?.json().await
    }

    /// Asks a node what was done there by hand. The server waits a minute for it.
    pub async fn hand_work(&self, node: &str, query: &HandWorkQuery) -> Result<Vec<HandWork>, ClientError> {
        let call = Call::post(&format!("/api/v1/nodes/{}/hand-work", escape(node))).json(query)?;
        self.client.send(call.timeout(Duration::from_secs(90)).idempotency_key(&random_key())).await?.json().await
    }

    /// Lists the commands of a request's service on the nodes that it selects.
    pub async fn service_commands(&self, request: &RunRequest) -> Result<Vec<OfferedCommand>, ClientError> {
        let mut call = Call::get("/api/v1/service-commands").query("service", &request.service);
        if !request.nodes.is_empty() {
            call = call.query("nodes", request.nodes.join(","));
        }
        if let Some(group) = &request.group {
            call = call.query("group", group);
        }
        if let Some(subcluster) = &request.subcluster {
            call = call.query("subcluster", subcluster);
        }
        self.client.send(call).await?.json().await
    }

    /// Runs a command of a service. A request that may have arrived is not repeated.
    pub async fn start_run(&self, request: &RunRequest) -> Result<RunStarted, ClientError> {
        self.client.send(Call::post("/api/v1/runs").json(request)?).await?.json().await
    }

    /// The output of a run, as it arrives.
    pub fn run_events(&self, id: &str) -> EventStream {
        self.client.events(&format!("/api/v1/runs/{}", escape(id)), None)
    }

    /// Has nodes check a change. `None` if it makes no difference.
    pub async fn try_change(&self, request: &TrialRequest) -> Result<Option<CommandInfo>, ClientError> {
        let reply = self.client.send(Call::post("/api/v1/trials").json(request)?).await?;
        if reply.status() == StatusCode::NO_CONTENT { Ok(None) } else { reply.json().await.map(Some) }
    }

    /// Sends an idempotent command, and returns the answers that arrive within its timeout.
    pub async fn ask_nodes(&self, request: &CommandRequest, wait: Duration) -> Result<CommandInfo, ClientError> {
        let call = Call::post("/api/v1/commands").json(request)?.header("prefer", &format!("wait={}", wait.as_secs()));
        self.client.send(call.timeout(2 * wait).idempotency_key(&random_key())).await?.json().await
    }

    pub async fn maintenance(&self) -> Result<MaintenanceLock, ClientError> {
        self.client.get_json("/api/v1/maintenance").await
    }

    /// Fails with 409 unless the lock has the version that the request names.
    pub async fn set_maintenance(&self, lock: &MaintenanceLock) -> Result<MaintenanceLock, ClientError> {
        self.client
            .send(Call::put("/api/v1/maintenance").json(lock)?.idempotency_key(&random_key()))
            .await?
            .json()
            .await
    }

    /// The answers to a command as they arrive; the event `end` is the last one.
    pub fn command_events(&self, id: &str) -> EventStream {
        self.client.events(&format!("/api/v1/commands/{}", escape(id)), None)
    }

    /// A command with the answers that are kept.
    pub async fn command(&self, id: &str) -> Result<CommandInfo, ClientError> {
        self.client.get_json(&format!("/api/v1/commands/{}", escape(id))).await
    }

    /// The commands with this command line, the newest first.
    pub async fn commands(&self, line: &str) -> Result<Vec<CommandInfo>, ClientError> {
        self.client.send(Call::get("/api/v1/commands").query("command", line)).await?.json().await
    }

    pub async fn cancel_command(&self, id: &str) -> Result<(), ClientError> {
        self.client.send(Call::delete(&format!("/api/v1/commands/{}", escape(id)))).await.map(drop)
    }

    /// Has all servers forget the answers to commands.
    pub async fn flush_commands(&self) -> Result<(), ClientError> {
        self.client.send(Call::delete("/api/v1/commands").idempotency_key(&random_key())).await.map(drop)
    }

    /// Makes a member a voter.
    pub async fn promote(&self, node: &str) -> Result<(), ClientError> {
        self.change_node(node, "promote").await.map(drop)
    }

    /// Makes a voter a learner.
    pub async fn demote(&self, node: &str) -> Result<(), ClientError> {
        self.change_node(node, "demote").await.map(drop)
    }

    /// Has the servers commit `duravip = false` for a node.
    pub async fn leave_duravip(&self, node: &str) -> Result<(), ClientError> {
        self.change_node(node, "leave-duravip").await.map(drop)
    }

    /// Removes a node permanently.
    pub async fn remove_node(&self, node: &str) -> Result<(), ClientError> {
        // Removal is idempotent, so after a lost answer the client tries the next server. "No such node" then
        // means that the first attempt succeeded.
        let call = Call::delete(&format!("/api/v1/nodes/{}", escape(node)));
        match self.client.send(call.idempotency_key(&random_key())).await {
            Err(ClientError::Api(error)) if error.status == 404 && error.in_doubt => Ok(()),
            removed => removed.map(drop),
        }
    }

    /// A one-time token with which a new machine takes over a member's name.
    pub async fn replace_node(&self, node: &str) -> Result<NodeTokenResponse, ClientError> {
        self.change_node(node, "replace").await?.json().await
    }

    async fn change_node(&self, node: &str, how: &str) -> Result<Reply, ClientError> {
        let path = format!("/api/v1/nodes/{}/{how}", escape(node));
        self.client.send(Call::post(&path).idempotency_key(&random_key())).await
    }

    /// A one-time token for a new node. If the answer is lost, the token expires unused.
    pub async fn node_token(&self, request: &NodeTokenRequest) -> Result<NodeTokenResponse, ClientError> {
        self.client.post_json_idempotent("/api/v1/node-tokens", request, &random_key()).await
    }

    /// The one-time tokens that are neither used nor expired.
    pub async fn node_tokens(&self) -> Result<Vec<NodeTokenInfo>, ClientError> {
        self.client.get_json("/api/v1/node-tokens").await
    }

    pub async fn revoke_node_token(&self, id: &str) -> Result<(), ClientError> {
        let call = Call::delete(&format!("/api/v1/node-tokens/{}", escape(id)));
        self.client.send(call).await.map(drop)
    }

    /// Creates an API token of the user. If the answer is lost, the token expires unused.
    pub async fn create_token(&self, request: &TokenRequest) -> Result<TokenCreated, ClientError> {
        self.client.post_json_idempotent("/api/v1/tokens", request, &random_key()).await
    }

    /// The user's API tokens; an administrator gets those of all users.
    pub async fn tokens(&self) -> Result<Vec<TokenInfo>, ClientError> {
        self.client.get_json("/api/v1/tokens").await
    }

    pub async fn revoke_token(&self, id: &str) -> Result<(), ClientError> {
        let call = Call::delete(&format!("/api/v1/tokens/{}?with_created=true", escape(id)));
        self.client.send(call).await.map(drop)
    }

    /// Revokes the login with which this client acts. The tokens that a login with a password has created stay valid.
    pub async fn log_out(&self, id: &str) -> Result<(), ClientError> {
        let call = Call::delete(&format!("/api/v1/tokens/{}", escape(id)));
        self.client.send(call).await.map(drop)
    }

    /// Changes the user's password. Not repeated at another server: the login of a second attempt would be
    /// the old one.
    pub async fn change_password(&self, new: &str, end_tokens: bool) -> Result<(), ClientError> {
        let request = PasswordRequest { password: new.to_owned(), end_tokens: Some(end_tokens) };
        self.client.send(Call::put("/api/v1/password").json(&request)?).await.map(drop)
    }

    /// Sets the lost password of an account.
    pub async fn reset_password(&self, user: &str, new: &str, end_tokens: bool) -> Result<(), ClientError> {
        let request = PasswordRequest { password: new.to_owned(), end_tokens: Some(end_tokens) };
        let call = Call::put(&format!("/api/v1/users/{}/password", escape(user)));
        self.client.send(call.json(&request)?.idempotency_key(&random_key())).await.map(drop)
    }

    pub async fn users(&self) -> Result<Vec<UserInfo>, ClientError> {
        self.client.get_json("/api/v1/users").await
    }

    pub async fn user_permissions(&self, name: &str) -> Result<AccountPermissions, ClientError> {
        self.client.get_json(&format!("/api/v1/users/{}/rights", escape(name))).await
    }

    pub async fn create_user(&self, name: &str, request: &UserRequest) -> Result<UserInfo, ClientError> {
        self.client.post_json(&format!("/api/v1/users/{}", escape(name)), request).await
    }

    pub async fn change_user(&self, name: &str, request: &UserRequest) -> Result<UserInfo, ClientError> {
        let call = Call::new(Method::PATCH, &format!("/api/v1/users/{}", escape(name)));
        self.client.send(call.json(request)?.idempotency_key(&random_key())).await?.json().await
    }

    /// Gives an account the permission to read the audit log, or takes it.
    pub async fn set_auditor(&self, name: &str, is_auditor: bool) -> Result<(), ClientError> {
        let method = if is_auditor { Method::PUT } else { Method::DELETE };
        let call = Call::new(method, &format!("/api/v1/users/{}/audit", escape(name)));
        self.client.send(call.idempotency_key(&random_key())).await.map(drop)
    }

    pub async fn set_files_only(&self, name: &str, is_files_only: bool) -> Result<(), ClientError> {
        let method = if is_files_only { Method::PUT } else { Method::DELETE };
        let call = Call::new(method, &format!("/api/v1/users/{}/files-only", escape(name)));
        self.client.send(call.idempotency_key(&random_key())).await.map(drop)
    }

    pub async fn remove_user(&self, name: &str) -> Result<(), ClientError> {
        self.client.send(Call::delete(&format!("/api/v1/users/{}", escape(name)))).await.map(drop)
    }

    pub async fn groups(&self) -> Result<Vec<GroupInfo>, ClientError> {
        self.client.get_json("/api/v1/groups").await
    }

    pub async fn put_group(&self, name: &str, request: &GroupRequest) -> Result<(), ClientError> {
        let call = Call::put(&format!("/api/v1/groups/{}", escape(name)));
        self.client.send(call.json(request)?.idempotency_key(&random_key())).await.map(drop)
    }

    pub async fn remove_group(&self, name: &str) -> Result<(), ClientError> {
        self.client.send(Call::delete(&format!("/api/v1/groups/{}", escape(name)))).await.map(drop)
    }

    /// Entries of the audit log, the newest first.
    pub async fn audit(&self, query: &AuditQuery) -> Result<Vec<AuditEntry>, ClientError> {
        let mut call = Call::get("/api/v1/audit").query("limit", query.limit);
        let texts = [("user", &query.user), ("action", &query.action)];
        for (name, value) in texts.into_iter().filter_map(|(name, value)| Some((name, value.as_ref()?))) {
            call = call.query(name, value);
        }
        if let Some(result) = query.result {
            call = call.query("result", result.as_str());
        }
        self.client.send(call).await?.json().await
    }

    /// The audit log after an entry, with its hashes; the reply's body is unread.
    pub async fn audit_export(&self, after: u64) -> Result<Reply, ClientError> {
        self.client.send(Call::get("/api/v1/audit/export").query("after", after).streaming(EXPORT_HEAD_TIMEOUT)).await
    }

    /// Sends a push of git's protocol; the reply's body is the unread report.
    pub async fn receive_pack(&self, repo: &str, body: Payload) -> Result<Reply, ClientError> {
        let call = Call::post(&format!("/{}.git/git-receive-pack", escape(repo)))
            .body("application/x-git-receive-pack-request", body)
            .header("accept", "application/x-git-receive-pack-result")
            .streaming(PUSH_TIMEOUT);
        self.client.send(call).await
    }

    /// Sends a fetch of git's protocol v2; the reply's body is the unread response.
    pub async fn upload_pack(&self, repo: &str, body: Vec<u8>) -> Result<Reply, ClientError> {
        let call = Call::post(&format!("/{}.git/git-upload-pack", escape(repo)))
            .body("application/x-git-upload-pack-request", Payload::Bytes(body.into()))
            .header("git-protocol", "version=2")
            .header("accept", "application/x-git-upload-pack-result")
            // A read may be repeated at another server.
            .idempotency_key(&random_key())
            .streaming(PACK_HEAD_TIMEOUT);
        self.client.send(call).await
    }
}

/// Turns "there is none" into `None`.
fn found(answer: Result<Reply, ClientError>) -> Result<Option<Reply>, ClientError> {
    match answer {
        Err(error) if error.status() == Some(404) => Ok(None),
        other => other.map(Some),
    }
}

fn diff_call(repo: &str, from: &RevisionSpec, to: Option<&RevisionSpec>) -> Call {
    let call = Call::get(&format!("/api/v1/repos/{}/diff", escape(repo))).query("from", from.unambiguous());
    match to {
        Some(to) => call.query("to", to.unambiguous()),
        None => call,
    }
}

/// An idempotency key of 128 random bits.
pub fn random_key() -> String {
    let mut bytes = [0u8; 16];
    getrandom::fill(&mut bytes).expect("the kernel's random source does not fail once the system is up");
    hex::encode(bytes)
}
