//! The cluster's servers as the source of a subscription: it receives the node's targets and fetches their
//! files.
//!
//! All files are read by the commit ids of the target, so neither a concurrent commit nor a server that lags
//! behind can mix two configurations. Unchanged files are not transferred again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _};
use tokio::time::Instant;

use super::{Settings, Update, Version, Wanted};
use crate::client::{ApiClient, Call, EventStream, Incoming, escape, escape_path};
use crate::continuity::TargetGuard;
use config_documents::{ConfError, MemoryFiles, NodeConf};
use ec_wire::GLOBAL;
use ec_wire::backoff::Backoff;
use ec_wire::error::Chain;
use ec_wire::{ClientError, EntryKind, Head, Target, TreeEntry};

/// Concurrent requests. They share one connection, where more would only queue.
const MAX_CONCURRENT_REQUESTS: usize = 16;
/// The largest file.
const FILE_LIMIT_BYTES: u64 = 64 << 20;
/// The total size of a subscription's files, which are held in memory and written to the cache.
const TOTAL_LIMIT_BYTES: usize = 256 << 20;
/// Links that are followed in a row; more are taken for a cycle.
const MAX_LINKS: usize = 8;

#[derive(Debug)]
pub(super) struct ServerSource {
    client: ApiClient,
    settings: Settings,
    targets: EventStream,
    guard: TargetGuard,
    /// A target that has not been fetched yet.
    pending: Option<Target>,
    /// The last target that was fetched.
    last: Option<Target>,
    cached: BTreeMap<String, Blob>,
    backoff: Backoff,
    /// Consecutive losses of the stream of targets.
    losses: u32,
}

/// The content of a file with its entity tag.
#[derive(Debug, Clone)]
struct Blob {
    tag: Option<String>,
    is_link: bool,
    data: Bytes,
}

/// A target could not be fetched.
#[derive(derive_more::From)]
enum FetchError {
    /// No server is available, or a server refused a request.
    #[from]
    Client(ClientError),
    /// The files are not a valid configuration.
    Invalid(String),
}

impl From<ConfError> for FetchError {
    fn from(error: ConfError) -> Self {
        Self::Invalid(Chain(&error).to_string())
    }
}

impl ServerSource {
    pub(super) fn new(client: ApiClient, settings: &Settings) -> Self {
        let (node, program) = (escape(&settings.node), escape(&settings.program));
        let targets = client.events(&format!("/api/v1/nodes/{node}/target?program={program}"), None);
        let (settings, cached) = (settings.clone(), BTreeMap::new());
        let guard = TargetGuard::open(client.clone(), &settings.node, &settings.program, &settings.data);
        Self {
            client,
            settings,
            targets,
            guard,
            pending: None,
            last: None,
            cached,
            backoff: Backoff::default(),
            losses: 0,
        }
    }

    pub(super) fn mark_changed(&mut self) -> bool {
        self.pending = self.pending.take().or_else(|| self.last.take());
        self.pending.is_some()
    }

    pub(super) async fn next(&mut self) -> Update {
        loop {
            // The target stays pending until its files have arrived, so that this function is cancel safe.
            let Some(target) = self.pending.clone() else {
                match self.targets.next().await {
                    Ok(Incoming::Event(event)) => match self.parse_target(&event.data) {
                        Ok(target) => self.pending = Some(target),
                        Err(error) => {
                            return Update::Unavailable { why: format!("the server sent an invalid target: {error}") };
                        }
                    },
                    Ok(Incoming::Connected) => {
                        self.losses = 0;
                        self.guard.reconnected();
                    }
                    // The first loss is not reported: usually a server restarts, and the reconnect succeeds.
                    Ok(Incoming::Lost(_)) if self.losses == 0 && self.last.is_some() => self.losses = 1,
                    Ok(Incoming::Lost(error)) | Err(error) => {
                        let hint = crate::proxy::option_hint_of_process(&error).map(|hint| format!("; {hint}"));
                        return Update::Unavailable { why: format!("{}{}", Chain(&error), hint.unwrap_or_default()) };
                    }
                }
                continue;
            };
            if self.backoff.failures() > 0 {
                self.pause().await;
            }
            // The pause may have brought a newer one.
            let target = self.pending.clone().unwrap_or(target);
            if let Err(withheld) = self.guard.admit(&target).await {
                self.backoff.next_delay();
                return Update::Unavailable { why: Chain(&withheld).to_string() };
            }
            let version = Version::of_target(target.serial, target.repos.clone());
            match self.fetch(&target).await {
                Ok(files) => {
                    self.done();
                    return Update::Files { files, version };
                }
                Err(FetchError::Invalid(why)) => {
                    self.done();
                    return Update::Invalid { version, why };
                }
                Err(FetchError::Client(error)) => {
                    self.backoff.next_delay();
                    return Update::Unavailable { why: Chain(&error).to_string() };
                }
            }
        }
    }

    fn parse_target(&self, data: &str) -> Result<Target, serde_json::Error> {
        let mut target: Target = serde_json::from_str(data)?;
        if let Some(last) = &self.last {
            target.keep_frozen(&last.repos);
        }
        Ok(target)
    }

    fn done(&mut self) {
        self.backoff.reset();
        self.last = self.pending.take();
    }

    /// Waits for the backoff after a failed fetch; a new target ends the wait.
    async fn pause(&mut self) {
        let end = Instant::now() + self.backoff.clone().next_delay();
        while let Ok(update) = tokio::time::timeout_at(end, self.targets.next()).await {
            if matches!(update, Ok(Incoming::Connected)) {
                self.guard.reconnected();
            }
            if let Ok(Incoming::Event(event)) = update
                && let Ok(target) = self.parse_target(&event.data)
            {
                self.pending = Some(target);
                return;
            }
        }
    }

    async fn fetch(&mut self, target: &Target) -> Result<MemoryFiles, FetchError> {
        let mut fetched = self.fetch_all(target, Wanted::cluster_layers()).await?;
        let mut paths = self.layers(&fetched)?;
        for root in self.settings.wanted.roots() {
            paths.extend(self.list(target, &root).await?.into_iter().filter(|path| self.settings.wanted.matches(path)));
        }
        paths.retain(|path| !fetched.contains_key(path));
        fetched.extend(self.fetch_all(target, paths).await?);
        let total: usize = fetched.values().map(|blob| blob.data.len()).sum();
        if total > TOTAL_LIMIT_BYTES {
            return Err(FetchError::Invalid(format!("the wanted files are more than {TOTAL_LIMIT_BYTES} bytes")));
        }
        let files = fetched.iter().map(|(path, blob)| (path.clone(), blob.data.to_vec())).collect();
        self.cached = fetched;
        Ok(MemoryFiles(files))
    }

    /// The paths at which wanted documents may have layers, according to the fetched `cluster.toml`.
    fn layers(&self, fetched: &BTreeMap<String, Blob>) -> Result<BTreeSet<String>, FetchError> {
        let files = MemoryFiles(fetched.iter().map(|(path, blob)| (path.clone(), blob.data.to_vec())).collect());
        let conf = NodeConf::read(&files, &self.settings.node, self.settings.subcluster.as_deref())?;
        let search_path = self.settings.search_path.as_ref().unwrap_or(conf.search_path());
        Ok(self.settings.wanted.layers(search_path, &conf))
    }

    /// After a failure, the next attempt continues with the files that are still missing.
    async fn fetch_all(
        &mut self,
        target: &Target,
        paths: impl IntoIterator<Item = String>,
    ) -> Result<BTreeMap<String, Blob>, FetchError> {
        let source = &*self;
        let fetches = paths.into_iter().map(|path| async move {
            let blob = source.fetch_file(target, &path).await?;
            Ok::<_, FetchError>(blob.map(|blob| (path, blob)))
        });
        let mut found = BTreeMap::new();
        let fetches = futures::stream::iter(fetches).buffer_unordered(MAX_CONCURRENT_REQUESTS);
        let result = fetches
            .try_for_each(|file| {
                found.extend(file);
                std::future::ready(Ok(()))
            })
            .await;
        if result.is_err() {
            self.cached.append(&mut found);
        }
        result.map(|()| found)
    }

    /// Fetches a file of the working copy and follows links; `None` when it does not exist.
    async fn fetch_file(&self, target: &Target, path: &str) -> Result<Option<Blob>, FetchError> {
        let mut current = path.to_owned();
        for _ in 0..MAX_LINKS {
            let Some(blob) = self.fetch_blob(target, &current).await? else { return Ok(None) };
            if !blob.is_link {
                return Ok(Some(blob));
            }
            let Some(next) = link_target(&current, &blob.data) else {
                return Err(FetchError::Invalid(format!("{current} is a link to a path outside the working copy")));
            };
            current = next;
        }
        Err(FetchError::Invalid(format!("{path} is a link in a cycle")))
    }

    async fn fetch_blob(&self, target: &Target, path: &str) -> Result<Option<Blob>, FetchError> {
        let Some((repo, head, inner)) = locate(target, path) else { return Ok(None) };
        let cached = self.cached.get(path);
        let url = format!("/api/v1/repos/{}/files/{}", escape(repo), escape_path(inner.as_bytes()));
        let mut call = at_commit(Call::get(&url), head);
        if let Some(tag) = cached.and_then(|blob| blob.tag.as_deref()) {
            call = call.header("if-none-match", tag);
        }
        let reply = match self.client.send(call).await {
            Ok(reply) => reply,
            Err(error) if error.status() == Some(404) => return Ok(None),
            Err(error) => return Err(error.into()),
        };
        if reply.status() == http::StatusCode::NOT_MODIFIED
            && let Some(cached) = cached
        {
            return Ok(Some(cached.clone()));
        }
        let tag = reply.header("etag").map(str::to_owned);
        let is_link = reply.header("x-mode") == Some("120000");
        Ok(Some(Blob { tag, is_link, data: reply.bytes(FILE_LIMIT_BYTES).await? }))
    }

    /// Lists the files below a directory of the working copy.
    async fn list(&self, target: &Target, directory: &str) -> Result<Vec<String>, FetchError> {
        let mut found = Vec::new();
        for (repo, mount) in mounts(target, directory) {
            let inner = directory.strip_prefix(mount).unwrap_or("").trim_start_matches('/');
            let separator = if inner.is_empty() { "" } else { "/" };
            let url = format!("/api/v1/repos/{}/tree{separator}{}", escape(repo), escape_path(inner.as_bytes()));
            let call = at_commit(Call::get(&url).query("recursive", true), &target.repos[repo]);
            let entries: Vec<TreeEntry> = match self.client.send(call).await {
                Ok(reply) => reply.json().await?,
                Err(error) if error.status() == Some(404) => continue,
                Err(error) => return Err(error.into()),
            };
            let files = entries.into_iter().filter(|entry| matches!(entry.kind, EntryKind::File | EntryKind::Symlink));
            let prefix = if mount.is_empty() { String::new() } else { format!("{mount}/") };
            found.extend(files.map(|entry| format!("{prefix}{}", entry.path)));
        }
        Ok(found)
    }
}

/// The repository that has a path of the working copy, its head, and the path in it.
fn locate<'a>(target: &'a Target, path: &'a str) -> Option<(&'a str, &'a Head, &'a str)> {
    if let Some(inner) = path.strip_prefix("global/") {
        return target.repos.get(GLOBAL).map(|head| (GLOBAL, head, inner));
    }
    let (repo, head) = target.repos.iter().find(|(repo, _)| *repo != GLOBAL)?;
    Some((repo, head, path))
}

/// The repositories with files below a directory of the working copy, and the paths they are mounted at.
fn mounts<'a>(target: &'a Target, directory: &str) -> Vec<(&'a str, &'static str)> {
    let within_global = directory == GLOBAL || directory.starts_with("global/");
    let repos = target.repos.keys().map(String::as_str);
    repos
        .filter(|repo| if *repo == GLOBAL { within_global || directory.is_empty() } else { !within_global })
        .map(|repo| (repo, if repo == GLOBAL { GLOBAL } else { "" }))
        .collect()
}

/// Selects this commit, on a server that has replicated it.
fn at_commit(call: Call, head: &Head) -> Call {
    call.query("revision", &head.commit).query("min_revision", head.revision)
}

/// The target of a link at `path`; `None` when it is outside the working copy.
fn link_target(path: &str, link: &[u8]) -> Option<String> {
    let link = std::str::from_utf8(link).ok()?;
    let mut parts: Vec<&str> = path.split('/').collect();
    parts.pop();
    if link.starts_with('/') {
        return None;
    }
    for part in link.split('/') {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()?),
            part => parts.push(part),
        }
    }
    Some(parts.join("/"))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn links_out_of_working_copy_are_refused() {
        assert_eq!(link_target("default/a.toml", b"../n1/b.toml").unwrap(), "n1/b.toml");
        assert_eq!(link_target("default/a.toml", b"./b.toml").unwrap(), "default/b.toml");
        assert_eq!(link_target("default/a.toml", b"../../etc/passwd"), None);
        assert_eq!(link_target("default/a.toml", b"/etc/passwd"), None);
    }

    #[test]
    fn paths_map_to_their_repository() {
        let head = |commit: &str| Head { revision: 1, commit: commit.into() };
        let target = Target {
            serial: 1,
            repos: [("east".into(), head("e")), ("global".into(), head("g"))].into(),
            ..Target::default()
        };
        assert_eq!(locate(&target, "global/cluster.toml").unwrap(), ("global", &head("g"), "cluster.toml"));
        assert_eq!(locate(&target, "default/x").unwrap(), ("east", &head("e"), "default/x"));
        assert_eq!(mounts(&target, ""), [("east", ""), ("global", "global")]);
        assert_eq!(mounts(&target, "global/sub"), [("global", "global")]);
        assert_eq!(mounts(&target, "n1"), [("east", "")]);
    }
}
