//! The output of `eccluster up`: its progress, how to reach the console, then its commits, what becomes of them on the
//! nodes, and process events.

use std::collections::BTreeMap;
use std::io::{self, IsTerminal as _, Write as _};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use ec_daemon::client::{ApiClient, Credentials, ServerUrl, escape};
use ec_wire::diagnosis::ClusterFinding;
use ec_wire::{
    ChangeRequest, ClusterInfo, CommitRequest, CommitResponse, Head, LogEntry, LoginLink, NodeHealth, NodeInfo,
    NodeRole, RepoInfo, WatchEvent,
};
use tokio::sync::mpsc;

use super::documents::{self, FIRST_PAGE};
use super::layout::Layout;
use super::node::{Event, Node};
use super::tour;

/// The timeout until all nodes serve; a first start creates keys and repositories.
const READY_DEADLINE: Duration = Duration::from_secs(120);
const READY_EVERY: Duration = Duration::from_millis(50);
/// The capacity of the queue of printed commits. When the terminal is slower, the event streams pause and
/// lose nothing.
const COMMIT_QUEUE: usize = 64;

/// How often the nodes' states are read. A change that is over sooner is not worth a line.
const NODES_EVERY: Duration = Duration::from_millis(500);

/// Prints a line and flushes it. A closed standard output does not end the cluster.
pub(crate) fn line(text: &str) {
    let mut out = io::stdout().lock();
    let _ = writeln!(out, "{text}");
    let _ = out.flush();
}

/// Marks a line about a failure on a terminal.
fn alarming(text: String) -> String {
    let is_colored = io::stdout().is_terminal() && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty());
    if is_colored { format!("\x1b[1;31m{text}\x1b[0m") } else { text }
}

/// Prints a process event. A program that cannot be started is an error.
pub(crate) fn event(node: &str, event: Event) -> anyhow::Result<()> {
    match event {
        Event::Started(role, pid) => line(&format!("{node}  {} runs again, pid {pid}", role.name())),
        Event::Ended(role, status) => line(&format!("{node}  {} ended ({status}) and is started again", role.name())),
        Event::Failed(role, error) => return Err(error.context(format!("the {} of {node}", role.name()))),
    }
    Ok(())
}

/// Prints what the start is doing now.
pub(crate) fn progress(text: &str) {
    line(&format!("- {text}"));
}

/// Prints the link to the console. With the secret of a login link, it needs no password.
pub(crate) fn console(node: &Node, link: Option<&str>) {
    line(if link.is_some() { "\nOpen the console with this link, which works once." } else { "\nOpen the console." });
    line("Your browser will warn you, because it does not know this cluster's own CA.\n");
    match link {
        Some(secret) => line(&format!("  log in  https://{}/login#{secret}", node.address())),
        None => line(&format!("  console  https://{}/", node.address())),
    }
}

/// What has happened in the cluster.
pub(crate) struct News {
    pub(crate) line: String,
    /// The revision, if this is a commit to the page of the tour.
    pub(crate) page_revision: Option<u64>,
}

impl From<String> for News {
    fn from(line: String) -> News {
        News { line, page_revision: None }
    }
}

/// A client with the credentials of the admin user.
pub(crate) struct Client {
    api: ApiClient,
}

impl Client {
    pub(crate) fn new(layout: &Layout, nodes: &[Arc<Node>]) -> anyhow::Result<Client> {
        let servers: Vec<ServerUrl> =
            nodes.iter().map(|node| format!("https://{}", node.address()).parse()).collect::<Result<_, _>>()?;
        let read = |path: &std::path::Path| {
            std::fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
        };
        let password = read(&layout.password())?.trim_end().to_owned().into();
        let credentials = Credentials::Basic { username: "admin".into(), password };
        Ok(Client { api: ApiClient::new(servers, &read(&layout.ca())?, credentials)? })
    }

    pub(crate) fn api(&self) -> &ApiClient {
        &self.api
    }

    /// Waits until there is a leader and all nodes vote. From then on a cluster of three survives the loss of
    /// any node.
    pub(crate) async fn wait_ready(&self, nodes: usize) -> anyhow::Result<()> {
        let ask = async {
            loop {
                let cluster: Result<ClusterInfo, _> = self.api.get_json("/api/v1/cluster").await;
                let votes = |cluster: &ClusterInfo| {
                    cluster.members.iter().filter(|member| member.role == NodeRole::Voter).count() >= nodes
                };
                if cluster.is_ok_and(|cluster| cluster.leader.is_some() && votes(&cluster)) {
                    return;
                }
                tokio::time::sleep(READY_EVERY).await;
            }
        };
        tokio::time::timeout(READY_DEADLINE, ask)
            .await
            .context("the cluster is not ready after two minutes; its logs are in the nodes' directories")
    }

    /// Commits the documents of a new cluster. One that existed before is an operator's, also if it was
    /// deleted.
    pub(crate) async fn first_documents(&self, layout: &Layout, has_daemons: bool) -> anyhow::Result<()> {
        let head: Head = self.api.get_json("/api/v1/repos/default/head").await?;
        let mut changes = Vec::new();
        for (path, text) in documents::documents(layout.dir(), has_daemons) {
            let log = format!("/api/v1/repos/default/log?limit=1&path={}", escape(path));
            let log: Vec<LogEntry> = self.api.get_json(&log).await.context("cannot read the repository default")?;
            if log.is_empty() {
                changes.push(ChangeRequest::put(path, text.into()));
            }
        }
        if changes.is_empty() {
            return Ok(());
        }
        let message =
            if changes[0].path == FIRST_PAGE { "Show a first page" } else { "Add an address, logs and counts" };
        let commit = CommitRequest { base: head.revision.into(), message: message.into(), changes };
        let _: CommitResponse = self
            .api
            .post_json("/api/v1/repos/default/commits", &commit)
            .await
            .context("cannot commit the first page")?;
        Ok(())
    }

    /// The latest revisions that have changed the page of the tour, newest first.
    pub(crate) async fn page_revisions(&self) -> anyhow::Result<Vec<u64>> {
        let log = format!("/api/v1/repos/default/log?limit={}&path={}", tour::COMMITS, escape(FIRST_PAGE));
        let log: Vec<LogEntry> = self.api.get_json(&log).await.context("cannot read the repository default")?;
        Ok(log.iter().filter_map(|entry| entry.revision).collect())
    }

    /// Whether the diagnosis of this moment misses a backup.
    pub(crate) async fn lacks_backup(&self) -> anyhow::Result<bool> {
        let findings: Vec<ClusterFinding> = self.api.get_json("/api/v1/findings?fresh=true").await?;
        Ok(findings.iter().any(|finding| finding.code == "no-backup"))
    }

    /// A secret that logs in to the console once. Without one there is still the password.
    pub(crate) async fn login_link(&self) -> Option<String> {
        let link: LoginLink = self.api.post_json("/api/v1/login-links", &()).await.ok()?;
        Some(link.secret)
    }

    /// Follows the commits of all repositories from now on, formatted as lines.
    pub(crate) async fn follow_commits(&self) -> anyhow::Result<mpsc::Receiver<News>> {
        let (lines, receiver) = mpsc::channel(COMMIT_QUEUE);
        let repos: Vec<RepoInfo> = self.api.get_json("/api/v1/repos").await.context("cannot list the repositories")?;
        for repo in repos {
            tokio::spawn(follow(self.api.clone(), repo, lines.clone()));
        }
        tokio::spawn(follow_nodes(self.api.clone(), lines));
        Ok(receiver)
    }
}

/// Sends a line whenever the state of a node has changed: at its target, failed with the reason, silent,
/// edited.
async fn follow_nodes(api: ApiClient, lines: mpsc::Sender<News>) {
    let mut known = BTreeMap::new();
    while !lines.is_closed() {
        // While no server answers, the process events say why.
        let nodes: Vec<NodeInfo> = api.get_json("/api/v1/nodes").await.unwrap_or_default();
        for node in nodes.iter().filter(|node| node.health != Some(NodeHealth::Pending)) {
            let Some(summary) = eccfg::fleet::summary(node) else { continue };
            // The time of a silence grows, which is no change.
            let state = (node.health, node.reason.clone(), node.edited.clone(), node.target.clone());
            if known.insert(node.name.clone(), state.clone()) == Some(state) {
                continue;
            }
            let line = format!("{}  {summary}", node.name);
            let line = if node.health == Some(NodeHealth::Failed) { alarming(line) } else { line };
            if lines.send(line.into()).await.is_err() {
                return;
            }
        }
        tokio::time::sleep(NODES_EVERY).await;
    }
}

async fn follow(api: ApiClient, repo: RepoInfo, lines: mpsc::Sender<News>) {
    let path = format!("/api/v1/repos/{}/watch?after={}", escape(&repo.name), repo.revision);
    let mut events = api.events(&path, Some(repo.revision.to_string()));
    loop {
        match events.next_event().await {
            Ok(event) => {
                let Ok(event) = serde_json::from_str::<WatchEvent>(&event.data) else { continue };
                let changes_page = event.repo == "default" && event.paths.iter().any(|path| path == FIRST_PAGE);
                let news = News { line: commit_line(&event), page_revision: changes_page.then_some(event.revision) };
                if lines.send(news).await.is_err() {
                    return;
                }
            }
            Err(error) => {
                let _ = lines.send(format!("cannot follow {}: {error}", repo.name).into()).await;
                return;
            }
        }
    }
}

fn commit_line(event: &WatchEvent) -> String {
    const SHOWN: usize = 5;
    let subject = eccfg::fleet::one_line(&event.message);
    let author = event.author.split(" <").next().unwrap_or_default();
    let mut paths = event.paths.iter().take(SHOWN).cloned().collect::<Vec<_>>().join(", ");
    if event.paths.len() > SHOWN {
        paths.push_str(&format!(" and {} more", event.paths.len() - SHOWN));
    }
    format!("{}  {} r{}  {author}: {subject}  ({paths})", event.time, event.repo, event.revision)
}
