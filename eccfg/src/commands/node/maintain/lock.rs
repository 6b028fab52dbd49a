//! The replicated lock of a maintenance.
//!
//! Its holder writes it every few seconds. Another command takes it over only if it sees no write for a longer time, so
//! no clocks are compared. Each write names the version that it replaces, so a former holder stops at its next one.

use std::time::Duration;

use ec_wire::ClientError;
use ec_wire::maintenance::{Maintenance, MaintenanceLock};
use ec_wire::text::printable;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use crate::client::{ConfigClient, random_key};
use crate::error::CommandError;

const RENEWAL: Duration = Duration::from_secs(3);
/// Longer than a renewal and an election together.
const SILENCE: Duration = Duration::from_secs(12);
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Lock<'a> {
    client: &'a ConfigClient,
    /// How long a write is repeated while the cluster has no leader.
    patience: Duration,
    held: Mutex<Held>,
}

struct Held {
    version: u64,
    maintenance: Maintenance,
    is_free: bool,
}

/// Fails if the holder of a lock writes it.
pub(super) async fn await_silence(client: &ConfigClient, lock: &MaintenanceLock) -> Result<(), CommandError> {
    let deadline = Instant::now() + SILENCE;
    while Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
        let now = client.maintenance().await?;
        if now.version != lock.version {
            return Err(taken(&now));
        }
    }
    Ok(())
}

impl<'a> Lock<'a> {
    pub(super) async fn take(
        client: &'a ConfigClient,
        present: &MaintenanceLock,
        maintenance: Maintenance,
        patience: Duration,
    ) -> Result<Self, CommandError> {
        let maintenance = Maintenance { driver: random_key(), ..maintenance };
        let held = Mutex::new(Held { version: present.version, maintenance, is_free: false });
        let lock = Self { client, patience, held };
        lock.change(|_| {}).await?;
        Ok(lock)
    }

    pub(super) async fn get(&self) -> Maintenance {
        self.held.lock().await.maintenance.clone()
    }

    pub(super) async fn as_stored(&self) -> MaintenanceLock {
        self.held.lock().await.as_stored()
    }

    pub(super) async fn change(&self, change: impl FnOnce(&mut Maintenance)) -> Result<(), CommandError> {
        let mut held = self.held.lock().await;
        change(&mut held.maintenance);
        self.write(&mut held).await
    }

    pub(super) async fn free(&self) -> Result<(), CommandError> {
        let mut held = self.held.lock().await;
        held.is_free = true;
        self.write(&mut held).await
    }

    /// Renews the lock until it is lost.
    pub(super) async fn keep(&self) -> CommandError {
        loop {
            sleep(RENEWAL).await;
            if let Err(error) = self.change(|_| {}).await {
                return error;
            }
        }
    }

    async fn write(&self, held: &mut Held) -> Result<(), CommandError> {
        let deadline = Instant::now() + self.patience;
        loop {
            match self.try_write(held).await {
                Ok(None) => return Ok(()),
                Ok(Some(other)) => return Err(taken(&other)),
                Err(error) if error.is_temporary() && Instant::now() < deadline => sleep(POLL_INTERVAL).await,
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Returns the lock if another command has written it.
    async fn try_write(&self, held: &mut Held) -> Result<Option<MaintenanceLock>, ClientError> {
        loop {
            let present = match self.client.set_maintenance(&held.as_stored()).await {
                Ok(written) => {
                    held.version = written.version;
                    held.maintenance.by = written.maintenance.map_or(held.maintenance.by.clone(), |stored| stored.by);
                    return Ok(None);
                }
                Err(error) if error.status() == Some(409) => self.client.maintenance().await?,
                Err(error) => return Err(error),
            };
            // The answer to an earlier write may have been lost.
            let is_ours =
                present.maintenance.as_ref().map_or(held.is_free, |one| one.driver == held.maintenance.driver);
            if !is_ours || present.version == held.version {
                return Ok(Some(present));
            }
            held.version = present.version;
        }
    }
}

impl Held {
    fn as_stored(&self) -> MaintenanceLock {
        MaintenanceLock { version: self.version, maintenance: (!self.is_free).then(|| self.maintenance.clone()) }
    }
}

fn taken(lock: &MaintenanceLock) -> CommandError {
    let message = match &lock.maintenance {
        Some(other) => format!("another command of {} drives the maintenance", printable(&other.by)),
        None => "another command has ended the maintenance".to_owned(),
    };
    CommandError::Conflict { message, paths: Vec::new(), hint: Some("`eccfg node maintain --status` shows it".into()) }
}
