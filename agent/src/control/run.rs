//! The agent's side of `eccfg run`: takes a server's order, and passes the command's output on.
//!
//! Invariants: a command begins only between two attempts of the agent's loop, and only within seconds of its order. Once it
//! has begun, it ends without the caller. The delegation sees to it that no order arrives twice.

use std::time::Duration;

use agent_machine::transcript::Transcript;
use ec_daemon::control::{Parts, Router, programs};
use ec_wire::error::Failure;
use ec_wire::runs::RunOrder;
use serde_json::Value;
use tokio::sync::{mpsc, oneshot};

use super::stopping;
use crate::effects::driver::Driver;
use crate::effects::runs::{Admitted, busy};

/// The pause after each part grows by this. The servers charge every part, so a long trickle must not make too many.
const PAUSE_STEP: Duration = Duration::from_millis(2);

/// How long an order waits for the agent's loop. Its caller may have gone, and must not be surprised much later.
const BEGIN_WITHIN: Duration = Duration::from_secs(10);

/// A request that waits for the agent's loop.
pub(crate) struct RunRequest {
    order: RunOrder,
    transcript: Transcript,
    /// Closed once it is too late to begin.
    begun: oneshot::Sender<()>,
    answer: oneshot::Sender<Outcome>,
}

pub(crate) type RunRequests = mpsc::Receiver<RunRequest>;
type Outcome = Result<(), Failure>;

pub(crate) fn add_command(router: Router) -> (Router, RunRequests) {
    // One at a time: the others wait here.
    let (sender, requests) = mpsc::channel(1);
    let router = router.declare(&programs::agent::RUN, move |arguments, parts| {
        let sender = sender.clone();
        async move {
            let order = arguments["order"].as_str().unwrap_or_default();
            let order = serde_json::from_str(order).map_err(|error| Failure::of(&error).code("usage"))?;
            let transcript = Transcript::default();
            let (answer, answered) = oneshot::channel();
            let (begun, has_begun) = oneshot::channel();
            let request = RunRequest { order, transcript: transcript.clone(), begun, answer };
            hand_to_loop(&sender, request, has_begun).await?;
            pass_on(&transcript, answered, &parts).await.map(|()| Value::Null)
        }
    });
    (router, requests)
}

impl RunRequest {
    /// Returns when a program has been started, or when a restart has ended.
    pub(crate) async fn begin(self, driver: &mut Driver) {
        let RunRequest { order, transcript, begun, answer } = self;
        let admitted = driver.admit(&order).await;
        if begun.send(()).is_err() {
            return;
        }
        // Sending fails if the caller has gone meanwhile.
        match admitted {
            Ok(Admitted::Program(program)) => {
                tokio::spawn(async move {
                    let _ = answer.send(program.run(&transcript).await);
                });
            }
            Ok(Admitted::Restart(service)) => {
                let _ = answer.send(driver.restart(service, &order, &transcript).await);
            }
            Err(refusal) => {
                let _ = answer.send(Err(refusal));
            }
        }
    }
}

/// After an error, the command never begins.
async fn hand_to_loop(
    sender: &mpsc::Sender<RunRequest>,
    request: RunRequest,
    mut has_begun: oneshot::Receiver<()>,
) -> Outcome {
    let taken = async {
        sender.send(request).await.map_err(|_| stopping())?;
        (&mut has_begun).await.map_err(|_| stopping())
    };
    if let Ok(outcome) = tokio::time::timeout(BEGIN_WITHIN, taken).await {
        return outcome;
    }
    // The loop may have taken it just now.
    has_begun.close();
    has_begun.try_recv().map_err(|_| busy("the node is busy with an update or a restart"))
}

/// Sends the output until the command has ended.
async fn pass_on(transcript: &Transcript, mut answered: oneshot::Receiver<Outcome>, parts: &Parts) -> Outcome {
    let mut pause = Duration::ZERO;
    loop {
        let is_due = async {
            tokio::time::sleep(pause).await;
            transcript.grown().await;
        };
        let ended = tokio::select! {
            outcome = &mut answered => Some(outcome),
            () = is_due => None,
        };
        let lines = transcript.take();
        if !lines.is_empty() {
            parts.send(lines).await?;
            pause += PAUSE_STEP;
        }
        if let Some(outcome) = ended {
            return outcome.map_err(|_| stopping())?;
        }
    }
}
