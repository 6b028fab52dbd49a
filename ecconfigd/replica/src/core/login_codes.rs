//! Logins of `eccfg` that wait for a person to type their code.
//!
//! A client without a login can begin one, so it is only in the memory of the server that was asked, and never in the
//! log. The browser may reach another server, which asks all members for the code.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use bytes::Bytes;
use cluster_api::sync::locked;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use serde::{Deserialize, Serialize};

use super::Core;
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

/// The waiting logins of this server by their codes, each with the time at which it began.
#[derive(Default)]
pub(super) struct CodeBook(Mutex<HashMap<String, (Instant, WaitingLogin)>>);

/// The request of [`Method::LOGIN_CODE`]. The response is an optional [`WaitingLogin`].
#[derive(Serialize, Deserialize)]
struct Lookup {
    code: String,
    uses_it_up: bool,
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
        let mut waiting = locked(&self.core.inner.login_codes.0);
        waiting.retain(|_, (begun, _)| begun.elapsed() < CODE_LIFE);
        if waiting.len() >= MAX_WAITING || waiting.contains_key(&code) {
            return Err(Error::NotDone("too many logins wait for their code".into()));
        }
        waiting.insert(code, (Instant::now(), login));
        Ok(())
    }

    /// Returns the login that waits for a code. The code stays valid.
    pub async fn find(self, code: &str) -> Result<Option<WaitingLogin>> {
        self.look_up(Lookup { code: code.to_owned(), uses_it_up: false }).await
    }

    /// Uses up a code. Of concurrent callers, one gets its login.
    pub async fn take(self, code: &str) -> Result<Option<WaitingLogin>> {
        self.look_up(Lookup { code: code.to_owned(), uses_it_up: true }).await
    }

    /// Answers [`Method::LOGIN_CODE`].
    pub(super) fn serve(self, body: &[u8]) -> Result<Bytes, Refusal> {
        let lookup: Lookup = serde_json::from_slice(body).map_err(Refusal::bad)?;
        serde_json::to_vec(&self.look_up_here(&lookup)).map(Bytes::from).map_err(Refusal::failed)
    }

    async fn look_up(self, lookup: Lookup) -> Result<Option<WaitingLogin>> {
        if let Some(login) = self.look_up_here(&lookup) {
            return Ok(Some(login));
        }
        let Some(client) = &self.core.inner.client else { return Ok(None) };
        let body = Bytes::from(serde_json::to_vec(&lookup).map_err(Error::internal)?);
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

    fn look_up_here(self, lookup: &Lookup) -> Option<WaitingLogin> {
        let mut waiting = locked(&self.core.inner.login_codes.0);
        let found = if lookup.uses_it_up { waiting.remove(&lookup.code) } else { waiting.get(&lookup.code).cloned() };
        let (begun, login) = found?;
        (begun.elapsed() < CODE_LIFE).then_some(login)
    }
}
