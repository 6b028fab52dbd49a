//! The command `hand-work`, with which a server reads what was done by hand here. It waits for the running update.

use ec_daemon::control::Router;
use ec_wire::error::Failure;
use ec_wire::hand_work::{HandWork, HandWorkQuery};
use serde_json::json;
use tokio::sync::{mpsc, oneshot};

use crate::effects::driver::Driver;

/// A request that waits for the agent's loop.
pub(crate) struct Inspection {
    query: HandWorkQuery,
    answer: oneshot::Sender<Result<Vec<HandWork>, Failure>>,
}

pub(crate) type Inspections = mpsc::Receiver<Inspection>;

pub(crate) fn add_command(router: Router) -> (Router, Inspections) {
    // One at a time: the others wait here.
    let (requests, inspections) = mpsc::channel(1);
    let router = router.declare(super::declared("hand-work"), move |arguments, _| {
        let requests = requests.clone();
        async move {
            let query = arguments["query"].as_str().unwrap_or_default();
            let query = serde_json::from_str(query).map_err(|error| Failure::of(&error))?;
            let (answer, answered) = oneshot::channel();
            requests.send(Inspection { query, answer }).await.map_err(|_| super::stopping())?;
            Ok(json!(answered.await.map_err(|_| super::stopping())??))
        }
    });
    (router, inspections)
}

impl Inspection {
    pub(crate) async fn run(self, driver: &mut Driver) {
        // The operator's command may have disconnected.
        let _ = self.answer.send(driver.hand_work(self.query).await);
    }
}
