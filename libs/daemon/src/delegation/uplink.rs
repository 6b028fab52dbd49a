//! The way of an answer from the node to the server that keeps the results.

use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;

use crate::client::{ApiClient, Call, escape};
use ec_wire::error::Failure;
use ec_wire::{AnswerReceipt, ClientError, CommandAnswer};

/// A message is sent to the next server after this time without a response.
const SEND_TIMEOUT: Duration = Duration::from_secs(15);

/// Sends answers. A message that was not acknowledged is sent again, so the receiver ignores what it has
/// already.
pub trait Uplink: Send + Sync {
    fn send<'a>(&'a self, answer: &'a CommandAnswer) -> BoxFuture<'a, Result<AnswerReceipt, UplinkError>>;
}

/// Why a message was not accepted.
#[derive(Debug, thiserror::Error)]
pub enum UplinkError {
    /// No server answers. It is sent again.
    #[error("no server takes the answer: {0}")]
    Unavailable(String),
    /// A repetition would not help.
    #[error(transparent)]
    Refused(Failure),
}

/// Sends answers to any of the cluster's servers, which passes them on to the one that keeps the results.
#[derive(Debug, Clone)]
pub struct ApiUplink {
    client: ApiClient,
    path: String,
}

impl ApiUplink {
    /// `client` authenticates as the node.
    pub fn new(client: ApiClient, node: &str) -> Self {
        Self { client, path: format!("/api/v1/nodes/{}/answers", escape(node)) }
    }

    async fn post(&self, answer: &CommandAnswer) -> Result<AnswerReceipt, ClientError> {
        // The parts are numbered, so every server may be tried.
        let key = format!("{}-{}", answer.command, answer.from);
        let call = Call::post(&self.path).json(answer)?.idempotency_key(&key).timeout(SEND_TIMEOUT);
        self.client.send(call).await?.json().await
    }
}

impl Uplink for ApiUplink {
    fn send<'a>(&'a self, answer: &'a CommandAnswer) -> BoxFuture<'a, Result<AnswerReceipt, UplinkError>> {
        let sent = async move {
            self.post(answer).await.map_err(|error| match error.api() {
                _ if error.is_temporary() => UplinkError::Unavailable(error.to_string()),
                Some(refused) => UplinkError::Refused(Failure::new(refused.to_string()).code(&refused.problem.code)),
                None => UplinkError::Refused(Failure::of(&error)),
            })
        };
        sent.boxed()
    }
}
