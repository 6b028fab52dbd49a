//! The command `recover`. The core waits out the leases and begins the new generation. Before that, this module asks
//! what the core cannot know: whether a lost member is heard without a key, and what the other survivors hear.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::mem::DropGuard;
use std::time::Duration;

use duravip_core::{Event, MemberId, RecoveryRefusal};
use ec_daemon::control::Failure;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::control::{ControlService, stopping};
use super::{StatusQuery, local};
use crate::daemon::inbox::{Input, Snapshot};
use crate::sys;

/// For a connection to the port at which a lost member derives keys.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
const ASK_INTERVAL: Duration = Duration::from_millis(100);

/// The answer to [`StatusQuery::Survivor`].
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Survivor {
    configured: BTreeSet<MemberId>,
    heard: BTreeSet<MemberId>,
}

/// The answer to `recover`.
#[derive(Debug, Serialize, Deserialize)]
pub struct Recovered {
    pub lost: Vec<String>,
    pub warning: String,
}

impl ControlService {
    pub(super) async fn recover(&self, args: Value) -> Result<Value, Failure> {
        let snapshot = self.snapshot().await?;
        let lost = snapshot.member.lost_voters().map_err(|refusal| self.explain_refusal(&refusal))?;
        self.ask_survivors(&snapshot, &lost).await?;
        if let Some(member) = self.find_running(&lost).await {
            return Err(self.explain_refusal(&RecoveryRefusal::Answers(member)));
        }

        let lost_names = self.roster.names(lost.clone());
        let names = lost_names.join(" and ");
        let warning = format!(
            "{names} must be off for good, and wiped before booting again: otherwise an address may get two owners"
        );
        if args["yes"] != true {
            return Err(Failure::new(warning).hint("if you are sure, run `duravip recover --yes`").code("unconfirmed"));
        }

        let (sender, receiver) = oneshot::channel();
        self.inbox.send(Input::Recover(sender));
        // A recovery ends when its client is gone, because nothing would notice a lost member that boots.
        let _abandon = DropGuard::new(&self.inbox, |inbox| _ = inbox.event(Event::AbandonRecovery));
        self.history.record("recover", format!("an operator has declared {names} lost"));
        let result = tokio::select! {
            result = receiver => result.map_err(|_| stopping())?,
            never = self.keep_asking(&lost) => match never {},
        };
        result.map_err(|refusal| self.explain_refusal(&refusal))?;
        Ok(json!(Recovered { lost: lost_names, warning }))
    }

    /// A lost member may boot while the core waits for the leases.
    async fn keep_asking(&self, lost: &BTreeSet<MemberId>) -> Infallible {
        loop {
            if let Some(member) = self.find_running(lost).await {
                self.inbox.event(Event::Answered(member));
            }
            sleep(ASK_INTERVAL).await;
        }
    }

    pub(super) fn as_survivor(&self, snapshot: &Snapshot) -> Survivor {
        let alive = snapshot.contacts.iter().filter(|(_, contact)| local::shows_life(contact, sys::now()));
        let configured = self.config.borrow().core.spec.members.keys().copied().collect();
        Survivor { configured, heard: alive.map(|(member, _)| *member).collect() }
    }

    /// Checks that every configured member runs, and agrees about the lost ones. A member of a former release does not
    /// answer. It must not take part, because it would tell a lost member the new term.
    async fn ask_survivors(&self, snapshot: &Snapshot, lost: &BTreeSet<MemberId>) -> Result<(), Failure> {
        for member in self.as_survivor(snapshot).configured {
            let name = self.roster.name(member);
            let answer = match member == snapshot.member.id() {
                true => Some(self.as_survivor(snapshot)),
                false => self.query(member, &StatusQuery::Survivor).await,
            };
            let Some(Survivor { configured, heard }) = answer else {
                return Err(refused(
                    format!("{name} does not answer, or runs a release without this command"),
                    "start this release of duravip there, or delete that node from global/cluster.toml, too",
                ));
            };
            if let Some(alive) = lost.intersection(&heard).next() {
                return Err(self.explain_refusal(&RecoveryRefusal::Answers(*alive)));
            }
            if let Some(kept) = lost.intersection(&configured).next() {
                let message = format!("the configuration of {name} still has {}", self.roster.name(*kept));
                return Err(refused(message, "give all remaining members the same global/cluster.toml"));
            }
        }
        Ok(())
    }

    /// With certificates, a deleted member has no key for this one after a restart, so no datagram gets an answer.
    async fn find_running(&self, lost: &BTreeSet<MemberId>) -> Option<MemberId> {
        let mut attempts = JoinSet::new();
        for (member, endpoint) in self.roster.endpoints().into_iter().filter(|(member, _)| lost.contains(member)) {
            // A new member may have been given the address of a lost one.
            let is_reused = self.config.borrow().peers.values().any(|peer| peer.to_string() == endpoint.to_string());
            if !is_reused {
                attempts.spawn(async move {
                    matches!(timeout(CONNECT_TIMEOUT, TcpStream::connect(endpoint)).await, Ok(Ok(_))).then_some(member)
                });
            }
        }
        while let Some(attempt) = attempts.join_next().await {
            if let Ok(Some(member)) = attempt {
                return Some(member);
            }
        }
        None
    }

    fn explain_refusal(&self, refusal: &RecoveryRefusal) -> Failure {
        match refusal {
            RecoveryRefusal::HasLeader(leader) => refused(
                format!("the members have a majority, and {} leads", self.roster.name(*leader)),
                "deleting a member from global/cluster.toml is enough",
            ),
            RecoveryRefusal::NotVoter => {
                refused("this node is no voter".into(), "run the command on a member that remains")
            }
            RecoveryRefusal::NoneLost => refused(
                "global/cluster.toml still has all voters".into(),
                "first delete the lost members from it, or give them duravip = false",
            ),
            RecoveryRefusal::OutdatedConfig => refused(
                "this node's configuration is older than that of the last leader".into(),
                "bring its configuration up to date",
            ),
            RecoveryRefusal::Abandoned => refused("another client has interrupted it".into(), "repeat the command"),
            RecoveryRefusal::Answers(member) => refused(
                format!("{} still answers", self.roster.name(*member)),
                "switch it off, or put it back into global/cluster.toml",
            ),
        }
    }
}

fn refused(message: String, hint: &str) -> Failure {
    Failure::new(message).hint(hint).code("refused")
}
