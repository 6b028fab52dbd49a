//! Follows the node's target: watches it as a stream, and polls while the stream is down.
//!
//! An agent without a server looks healthy from outside, because everything on disk stays as it is. So the
//! log says within a second that no server answers, and repeats it.
//!
//! The open stream also tells the servers that this machine runs. An operator's request to try a target again
//! and commands for the node's programs arrive on it. That the agent itself runs, and not only the kernel, is shown
//! by a request from time to time.

use std::sync::Arc;
use std::time::Duration;

use agent_core::Followed;
use ec_daemon::client::{ApiClient, Call, Incoming, escape};
use ec_daemon::proxy;
use ec_wire::error::Chain;
use ec_wire::{AgentTarget, ClientError};
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::{Instant, Interval, MissedTickBehavior};
use tokio_util::sync::CancellationToken;

use super::epoch::SeenEpoch;
use super::gatekeeper::{Decision, Gatekeeper};

/// When an agent that has just started says that no server has answered yet. A server that is switched off
/// does not even refuse a connection.
const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// How often the agent asks for its target while the stream is open. The servers take it for silent soon after it
/// stops.
const ALIVE_INTERVAL: Duration = Duration::from_secs(60);
/// The limit of such a request, and when a failed one is repeated: in time, because a rollout fails on a silent
/// node.
const ALIVE_TIMEOUT: Duration = Duration::from_secs(5);
const ALIVE_RETRY: Duration = Duration::from_secs(10);
/// How often the log repeats that there is no server.
const REMINDER: Duration = Duration::from_secs(600);

/// The newest known target. `None` until a server has answered.
pub(crate) type Targets = watch::Receiver<Option<Followed>>;

/// Why the target is not followed now. `None` while it is.
pub(crate) type Outage = watch::Receiver<Option<String>>;

/// Where other events of the stream go.
pub(crate) struct Requests {
    /// Notified when the target is to be tried again.
    pub(crate) retry: Arc<Notify>,
    /// Commands for the node's programs, as JSON.
    pub(crate) commands: mpsc::Sender<String>,
}

/// Returns the target of `node` as it changes, and the task that follows it until `stop`. While the stream is
/// down the target is polled at the interval `poll`. Sending on `poll` also makes the task reconnect if the
/// client's servers or the proxy have changed. Targets of epochs before `seen` are ignored.
pub(crate) fn follow(
    client: ApiClient,
    node: &str,
    seen: SeenEpoch,
    gatekeeper: Gatekeeper,
    poll: watch::Receiver<Duration>,
    requests: Requests,
    stop: CancellationToken,
) -> (Targets, Outage, impl Future<Output = ()> + use<>) {
    let (sender, targets) = watch::channel(None);
    let (connection, outage) = Connection::new();
    let path = format!("/api/v1/nodes/{}/target?program=agent&pins=true", escape(node));
    let sender = Publisher { targets: sender, seen };
    let showing_life = show_life(client.clone(), path.clone());
    let path = format!("{path}&poll={}", ALIVE_INTERVAL.as_secs());
    let following = run(client, path, poll, (gatekeeper, sender), connection, requests, stop);
    let both = async move {
        tokio::select! {
            () = following => {}
            () = showing_life => {}
        }
    };
    (targets, outage, both)
}

/// Asks for the target from time to time, and ignores the answer, which the stream has, too.
async fn show_life(client: ApiClient, path: String) {
    let mut wait = ALIVE_INTERVAL;
    loop {
        tokio::time::sleep(wait).await;
        // An idle connection would cost the server more memory than the stream.
        let call = Call::get(&path).header("connection", "close").timeout(ALIVE_TIMEOUT);
        wait = match client.send(call).await {
            Ok(_) => ALIVE_INTERVAL,
            Err(error) => {
                tracing::debug!(%error, "this agent's sign of life reaches no server");
                ALIVE_RETRY
            }
        };
    }
}

async fn run(
    client: ApiClient,
    path: String,
    mut poll_changes: watch::Receiver<Duration>,
    (mut gatekeeper, mut targets): (Gatekeeper, Publisher),
    mut connection: Connection,
    requests: Requests,
    stop: CancellationToken,
) {
    // Serials begin at 1, so the first event after 0 is the current target.
    let mut stream = client.events(&path, Some("0".into()));
    let mut servers = client.servers();
    let mut used_proxy = proxy::current();
    let mut poll = poll_interval(*poll_changes.borrow_and_update());
    let first_answer = tokio::time::sleep(FIRST_ANSWER_TIMEOUT);
    tokio::pin!(first_answer);
    loop {
        let is_deciding = gatekeeper.is_deciding();
        tokio::select! {
            () = stop.cancelled() => return,
            decision = gatekeeper.decide() => match decision {
                Decision::Follow(target) => targets.publish(*target).await,
                Decision::Wait => {}
                Decision::RequestTarget => stream = client.events(&path, Some("0".into())),
            },
            incoming = stream.next(), if !is_deciding => match incoming {
                Ok(Incoming::Connected) => {
                    gatekeeper.reconnected();
                    connection.established();
                }
                Ok(Incoming::Event(event)) if event.event == "retry" => requests.retry.notify_one(),
                Ok(Incoming::Event(event)) if event.event == "command" => {
                    // The receiver only begins them. Without one the agent stops.
                    let _ = requests.commands.send(event.data).await;
                }
                Ok(Incoming::Event(event)) => match serde_json::from_str::<AgentTarget>(&event.data) {
                    Ok(target) => gatekeeper.offer(target),
                    Err(error) => tracing::warn!(%error, "the server sent a target that cannot be parsed"),
                },
                Ok(Incoming::Lost(error)) => connection.lost(&error),
                Err(error) => connection.lost(&error),
            },
            Ok(()) = poll_changes.changed() => {
                poll = poll_interval(*poll_changes.borrow_and_update());
                if client.servers() != servers || proxy::current() != used_proxy {
                    used_proxy = proxy::current();
                    servers = client.servers();
                    stream = client.events(&path, Some(stream.last_event_id().unwrap_or("0").to_owned()));
                    connection.restarted();
                }
            }
            () = &mut first_answer, if connection.is_new() => {
                let names = servers.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
                connection.missing(format!("no answer yet from {names}"), None);
            }
            _ = poll.tick(), if !connection.is_established => match client.get_json::<AgentTarget>(&path).await {
                Ok(target) => {
                    gatekeeper.reconnected();
                    gatekeeper.offer(target);
                }
                Err(error) => tracing::debug!(%error, "cannot poll the node's target"),
            },
        }
    }
}

/// The state of the connection, for the log and for `eccfg status`.
struct Connection {
    is_established: bool,
    outage: watch::Sender<Option<String>>,
    /// When the log last said that there is no server.
    warned: Option<Instant>,
}

impl Connection {
    fn new() -> (Connection, Outage) {
        let (outage, receiver) = watch::channel(None);
        (Connection { is_established: false, outage, warned: None }, receiver)
    }

    /// True until a server has answered, or the log has said that none does.
    fn is_new(&self) -> bool {
        !self.is_established && self.warned.is_none()
    }

    fn established(&mut self) {
        if self.outage.send_replace(None).is_some() {
            tracing::info!("a server answers again");
        }
        self.is_established = true;
        self.warned = None;
    }

    /// Other servers, or another proxy, are tried from now on.
    fn restarted(&mut self) {
        self.is_established = false;
        self.warned = None;
    }

    /// Warns about a lost connection, and from time to time that there is still none, not at every attempt.
    fn lost(&mut self, error: &ClientError) {
        let hint = proxy::option_hint_of_process(error);
        let error = Chain(error).to_string();
        if std::mem::take(&mut self.is_established) {
            tracing::warn!(error, hint, "lost the server; the configuration stays in place until one answers");
            self.warned = Some(Instant::now());
            self.outage.send_replace(Some(error));
        } else {
            self.missing(error, hint);
        }
    }

    fn missing(&mut self, error: String, hint: Option<String>) {
        if self.warned.is_none_or(|warned| warned.elapsed() >= REMINDER) {
            tracing::warn!(error, hint, "no server answers; the configuration stays as it is until one does");
            self.warned = Some(Instant::now());
        } else {
            tracing::debug!(error, "still no server");
        }
        self.outage.send_replace(Some(error));
    }
}

fn poll_interval(poll: Duration) -> Interval {
    let mut interval = tokio::time::interval_at(Instant::now() + poll, poll);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}

/// Passes on the targets that are newer than those before.
struct Publisher {
    targets: watch::Sender<Option<Followed>>,
    seen: SeenEpoch,
}

impl Publisher {
    /// Publishes a target unless its serial is lower than the known one's. Answers may arrive out of order, and the same
    /// target comes again with other timers.
    async fn publish(&mut self, AgentTarget { target, timers }: AgentTarget) {
        let received = Instant::now().into_std();
        if !self.seen.accept(&target).await {
            return;
        }
        // The same time for a confirmation means more once it is sent again.
        let is_renewed = !timers.unconfirmed.is_empty();
        self.targets.send_if_modified(|known| {
            let is_newer = known.as_ref().is_none_or(|known| {
                known.target.serial < target.serial
                    || (known.target.serial == target.serial && (is_renewed || known.timers != timers))
            });
            if is_newer {
                *known = Some(Followed { target, timers, received });
            }
            is_newer
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn older_target_does_not_replace_newer() {
        let dir = tempfile::tempdir().expect("there is a directory for temporary files");
        let (targets, receiver) = watch::channel(None);
        let mut sender = Publisher { targets, seen: SeenEpoch::open(dir.path(), "a") };
        for serial in [3, 2, 4, 4] {
            let target = ec_wire::Target { serial, ..Default::default() };
            let timed = AgentTarget { target, timers: Default::default() };
            sender.publish(timed).await;
        }
        assert_eq!(receiver.borrow().as_ref().map(|newest| newest.target.serial), Some(4));
    }
}
