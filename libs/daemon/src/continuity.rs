//! Keeps a node from following servers that went back in time.
//!
//! Servers that return from a snapshot give their next revisions and serials to other commits, so numbers prove
//! nothing. After each new connection, a program therefore asks whether the servers still have the commits of its last
//! target, and their confirmations. If not, it follows no target until an operator has begun a new
//! [epoch](ec_wire::epoch).
//!
//! The last target is in `followed.json` in the program's data directory. That file is not synced, which would delay
//! every update: an older target is a part of the same history, and only lets the program notice less.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};
use std::{fs, io};

use serde::{Deserialize, Serialize};

use crate::client::{ApiClient, Credentials, escape};
use ec_wire::continuity::{FollowedTarget, TargetContinuity};
use ec_wire::sync::blocking;
use ec_wire::{ClientError, Target, Unconfirmed, epoch};

const FILE: &str = "followed.json";

type Revisions = BTreeSet<(String, u64)>;

/// Why a target is not followed.
#[derive(Debug, thiserror::Error)]
pub enum Withheld {
    #[error("the servers went back in time; this node keeps what it runs until `eccfg cluster new-epoch`")]
    WentBack,
    #[error("it is not known whether the servers have this node's history")]
    Unknown(#[source] ClientError),
}

impl Withheld {
    /// When to ask again, unless another target arrives.
    pub fn retry_after(&self) -> Duration {
        Duration::from_secs(if matches!(self, Self::WentBack) { 10 } else { 1 })
    }
}

#[derive(Serialize, Deserialize)]
struct Stored {
    /// The cluster and subcluster. A node that is enrolled elsewhere begins anew.
    origin: String,
    target: FollowedTarget,
    #[serde(default)]
    awaited: Revisions,
}

/// Decides which targets one program of a node follows.
#[derive(Debug)]
pub struct TargetGuard {
    client: ApiClient,
    route: String,
    program: String,
    file: PathBuf,
    origin: String,
    last: Option<FollowedTarget>,
    /// The revisions that have waited for a confirmation at any time since `last` was received.
    awaited: Revisions,
    /// The targets of the present connection are known to continue `last`.
    is_verified: bool,
}

impl TargetGuard {
    /// Blocks.
    pub fn open(client: ApiClient, node: &str, program: &str, data: &Path) -> Self {
        let origin = match client.credentials() {
            Credentials::Identity(identity) => {
                let identity = identity.current();
                format!("{}/{}", identity.peer().cluster_id, identity.peer().subcluster)
            }
            _ => String::new(),
        };
        let file = data.join(FILE);
        let stored = fs::read(&file).ok().and_then(|json| serde_json::from_slice::<Stored>(&json).ok());
        let stored = stored.filter(|stored| stored.origin == origin);
        let (last, awaited) = stored.map(|stored| (Some(stored.target), stored.awaited)).unwrap_or_default();
        let route = format!("/api/v1/nodes/{}/continuity", escape(node));
        Self { client, route, program: program.to_owned(), file, origin, last, awaited, is_verified: false }
    }

    /// The next target comes over another connection.
    pub fn reconnected(&mut self) {
        self.is_verified = false;
    }

    /// Whether the program may follow this target. Cancel safe.
    pub async fn admit(&mut self, target: &Target) -> Result<(), Withheld> {
        self.admit_unconfirmed(target, &[]).await
    }

    /// The same for a program that learns which revisions wait for a confirmation.
    pub async fn admit_unconfirmed(&mut self, target: &Target, unconfirmed: &[Unconfirmed]) -> Result<(), Withheld> {
        let (next, awaited) = self.successor(target, unconfirmed);
        if let Some(last) = self.last.as_ref().filter(|last| !self.is_verified && **last != next) {
            // Also in a new epoch: the diagnosis learns from the question which commits only this node has.
            let verdict = self.ask(last).await;
            if epoch::of_serial(next.serial) <= epoch::of_serial(last.serial) {
                verdict?;
                // A server that has caught up in order to answer has sent this target before it did.
                if next.serial < last.serial {
                    let why = "its target is older than the last one of this node".to_owned();
                    return Err(Withheld::Unknown(ClientError::Answer { server: self.client.preferred_server(), why }));
                }
            }
        }
        // An older target proves nothing about those that follow it.
        self.is_verified = self.last.as_ref().is_none_or(|last| last.serial <= next.serial);
        if self.is_verified && self.last.as_ref() != Some(&next) {
            self.awaited = awaited;
            self.remember(next).await;
        }
        Ok(())
    }

    /// What `last` and `awaited` become if this target is followed.
    fn successor(&self, target: &Target, unconfirmed: &[Unconfirmed]) -> (FollowedTarget, Revisions) {
        let same = self.last.as_ref().filter(|last| last.serial == target.serial && last.repos == target.repos);
        let waiting: Revisions = unconfirmed.iter().map(|one| (one.repo.clone(), one.revision)).collect();
        let awaited = if same.is_some() { &self.awaited | &waiting } else { waiting.clone() };
        let mut confirmed: BTreeMap<String, BTreeSet<u64>> = BTreeMap::new();
        for (repo, revision) in awaited.difference(&waiting) {
            confirmed.entry(repo.clone()).or_default().insert(*revision);
        }
        let now_ms = u64::try_from(UNIX_EPOCH.elapsed().unwrap_or_default().as_millis()).unwrap_or(u64::MAX);
        let next = FollowedTarget {
            program: self.program.clone(),
            serial: target.serial,
            repos: target.repos.clone(),
            received_ms: same.map_or(now_ms, |last| last.received_ms),
            confirmed,
        };
        (next, awaited)
    }

    async fn ask(&self, last: &FollowedTarget) -> Result<(), Withheld> {
        match self.client.post_json_idempotent(&self.route, last, &last.serial.to_string()).await {
            Ok(TargetContinuity { went_back: true, .. }) => Err(Withheld::WentBack),
            Ok(_) => Ok(()),
            Err(error) => Err(Withheld::Unknown(error)),
        }
    }

    async fn remember(&mut self, target: FollowedTarget) {
        self.last = Some(target.clone());
        let stored = Stored { origin: self.origin.clone(), target, awaited: self.awaited.clone() };
        let file = self.file.clone();
        let write = move || -> io::Result<()> {
            let temporary = file.with_extension("new");
            fs::write(&temporary, serde_json::to_vec(&stored)?)?;
            fs::rename(temporary, file)
        };
        if let Ok(Err(error)) = blocking(write).await {
            tracing::debug!(%error, "the newest target is not recorded");
        }
    }
}
