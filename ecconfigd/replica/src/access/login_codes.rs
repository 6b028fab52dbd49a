//! Logins of `eccfg` that wait for a person to type their code.
//!
//! A client without a login can begin one, so it is only in the memory of the server that was asked, and never in the
//! log. The browser may reach another server, which asks all members for the code. If the login then fails, that
//! server notifies all members, so that each can answer the waiting client from its own memory.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use bytes::Bytes;
use ec_wire::sync::locked;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};

use crate::core::Core;
use crate::error::{Error, Result};
use crate::peer::{Method, Refusal};

/// How long a code lasts.
pub const CODE_LIFE: Duration = Duration::from_secs(300);
/// Far more than people begin within that time, at some 300 bytes each. Further logins are refused.
const MAX_WAITING: usize = 10_000;
const CALL_TIMEOUT: Duration = Duration::from_secs(3);

/// What a code stands for.
#[derive(Clone, Serialize, Deserialize)]
pub struct WaitingLogin {
    /// The address that has asked.
    pub address: String,
    /// What the asking machine calls itself.
    pub host: String,
    /// The id of the token that the login makes valid.
    pub token_id: String,
    pub secret_sha256: [u8; 32],
    /// How long the login is to last.
    pub life_ms: u64,
}

/// What this server knows of logins. An entry counts for [`CODE_LIFE`] from its time on.
#[derive(Default)]
pub(crate) struct CodeBook {
    /// The logins that have begun here, by their codes.
    waiting: Mutex<HashMap<String, (Instant, WaitingLogin)>>,
    /// The logins that have failed on any server, by the ids of their tokens. Each has used up a code, which bounds them.
    failed: Mutex<HashMap<String, Instant>>,
}

/// The request of [`Method::LOGIN_CODE`]. The response is an optional [`WaitingLogin`].
#[derive(Serialize, Deserialize)]
enum Request {
    Find { code: String },
    Take { code: String },
    Fail { token_id: String },
}

/// The codes of all servers.
#[derive(Clone, Copy)]
pub struct LoginCodes<'a> {
    core: &'a Core,
}

impl Core {
    pub fn login_codes(&self) -> LoginCodes<'_> {
        LoginCodes { core: self }
    }
}

impl LoginCodes<'_> {
    pub fn add(self, code: String, login: WaitingLogin) -> Result<()> {
        self.core.memory::<CodeBook>().add(code, login, Instant::now())
    }

    /// Returns the login that waits for a code. The code stays valid.
    pub async fn find(self, code: &str) -> Result<Option<WaitingLogin>> {
        self.ask(Request::Find { code: code.to_owned() }).await
    }

    /// Uses up a code. Of concurrent callers, one gets its login.
    pub async fn take(self, code: &str) -> Result<Option<WaitingLogin>> {
        self.ask(Request::Take { code: code.to_owned() }).await
    }

    /// Notifies all members that a login has failed after its code was used up.
    pub async fn fail(self, login: &WaitingLogin) -> Result<()> {
        self.ask(Request::Fail { token_id: login.token_id.clone() }).await.map(drop)
    }

    pub fn has_failed(self, token_id: &str) -> bool {
        locked(&self.core.memory::<CodeBook>().failed).contains_key(token_id)
    }

    /// Answers [`Method::LOGIN_CODE`].
    pub(crate) fn serve(self, body: &[u8]) -> Result<Bytes, Refusal> {
        let request: Request = serde_json::from_slice(body).map_err(Refusal::bad)?;
        let answer = self.core.memory::<CodeBook>().answer(&request, Instant::now());
        serde_json::to_vec(&answer).map(Bytes::from).map_err(Refusal::failed)
    }

    /// Asks this server, and then all others until one returns a login.
    async fn ask(self, request: Request) -> Result<Option<WaitingLogin>> {
        if let Some(login) = self.core.memory::<CodeBook>().answer(&request, Instant::now()) {
            return Ok(Some(login));
        }
        let Some(client) = &self.core.inner.client else { return Ok(None) };
        let body = Bytes::from(serde_json::to_vec(&request).map_err(Error::internal)?);
        let timeout = self.core.timing().stretch(CALL_TIMEOUT);
        let targets = self.core.other_members();
        let mut calls = FuturesUnordered::new();
        for target in &targets {
            calls.push(client.call(target, Method::LOGIN_CODE, body.clone(), timeout));
        }
        while let Some(answer) = calls.next().await {
            // The codes of a server that does not answer are lost, and their users begin again.
            let Ok(answer) = answer else { continue };
            if let Ok(Some(login)) = serde_json::from_slice(&answer) {
                return Ok(Some(login));
            }
        }
        Ok(None)
    }
}

impl CodeBook {
    fn add(&self, code: String, login: WaitingLogin, now: Instant) -> Result<()> {
        let mut waiting = locked(&self.waiting);
        waiting.retain(|_, (begun, _)| now < *begun + CODE_LIFE);
        if waiting.len() >= MAX_WAITING || waiting.contains_key(&code) {
            return Err(Error::NotDone("too many logins wait for their code".into()));
        }
        waiting.insert(code, (now, login));
        Ok(())
    }

    fn answer(&self, request: &Request, now: Instant) -> Option<WaitingLogin> {
        let (begun, login) = match request {
            Request::Find { code } => locked(&self.waiting).get(code).cloned()?,
            Request::Take { code } => locked(&self.waiting).remove(code)?,
            Request::Fail { token_id } => {
                let mut failed = locked(&self.failed);
                failed.retain(|_, since| now < *since + CODE_LIFE);
                failed.insert(token_id.clone(), now);
                return None;
            }
        };
        (now < begun + CODE_LIFE).then_some(login)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn code_expires_after_five_minutes() {
        let book = CodeBook::default();
        let begun = Instant::now();
        let login = WaitingLogin {
            address: "192.0.2.1".into(),
            host: "pc".into(),
            token_id: "0123456789ab".into(),
            secret_sha256: [0; 32],
            life_ms: 3_600_000,
        };
        book.add("CODE".into(), login, begun).unwrap();
        let find = Request::Find { code: "CODE".into() };
        assert!(book.answer(&find, begun + Duration::from_secs(299)).is_some());
        for request in [find, Request::Take { code: "CODE".into() }] {
            assert!(book.answer(&request, begun + Duration::from_secs(300)).is_none());
        }
    }
}
