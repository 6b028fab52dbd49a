//! Records the day on which each API token was last used. A request neither waits for that nor fails with it.
//!
//! Invariant: a server proposes at most one log entry for a token on a day, even if the servers' clocks disagree.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

use ec_wire::LOGIN_TOKEN_PREFIX;
use ec_wire::logins::is_provider_account;
use ec_wire::sync::locked;
use ecconfigd_replica::core::Core;
use ecconfigd_replica::entry::{TokenRecord, rfc3339};
use ecconfigd_replica::environment::now_ms;
use ecconfigd_replica::error::Result;
use tokio::sync::Notify;

const DAY_MS: u64 = 24 * 3600 * 1000;
/// After a failure, so that a server without a majority does not try all the time.
const PAUSE: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct TokenUses {
    today: Mutex<Today>,
    added: Notify,
}

/// The tokens that this server has seen on one day. Bounded by the tokens on record.
#[derive(Default)]
struct Today {
    day: u64,
    seen: BTreeSet<String>,
    /// Those whose use is not on record yet.
    waiting: BTreeSet<String>,
}

impl TokenUses {
    pub(super) fn add(&self, id: &str) {
        let day = now_ms() / DAY_MS;
        let mut today = locked(&self.today);
        if today.day != day {
            today.day = day;
            today.seen.clear();
        }
        if !today.seen.contains(id) {
            today.seen.insert(id.to_owned());
            today.waiting.insert(id.to_owned());
            self.added.notify_one();
        }
    }

    /// Runs until it is dropped.
    pub async fn record(&self, core: &Core) {
        loop {
            let Some((id, day)) = self.next_waiting() else {
                self.added.notified().await;
                continue;
            };
            if let Err(error) = record_unless_known(core, &id, day).await {
                tracing::debug!(%id, %error, "the use of a token is recorded later");
                locked(&self.today).waiting.insert(id);
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    fn next_waiting(&self) -> Option<(String, u64)> {
        let mut today = locked(&self.today);
        Some((today.waiting.pop_first()?, today.day))
    }
}

/// The day of a token's last use, such as `2027-03-27`.
pub(crate) fn last_day(core: &Core, id: &str) -> Result<Option<String>> {
    let time = core.accounts().token_use(id)?.map(|day| rfc3339(day.saturating_mul(DAY_MS)));
    Ok(time.and_then(|time| Some(time.split_once('T')?.0.to_owned())))
}

/// Returns the tokens that programs have used. The login of a person is none: its owner logs in again. The tokens of a
/// provider's account all end with a login.
pub(crate) fn of_programs(core: &Core) -> Result<Vec<TokenRecord>> {
    let accounts = core.accounts();
    let mut used = Vec::new();
    for token in accounts.tokens(None)? {
        let is_login = token.name.starts_with(LOGIN_TOKEN_PREFIX) && accounts.token_parent(&token.id)?.is_none();
        if !is_login && !is_provider_account(&token.user) && accounts.token_use(&token.id)?.is_some() {
            used.push(token);
        }
    }
    Ok(used)
}

async fn record_unless_known(core: &Core, id: &str, day: u64) -> Result<()> {
    if core.accounts().token_use(id)? == Some(day) {
        return Ok(());
    }
    core.accounts().record_token_use(id, day).await
}
