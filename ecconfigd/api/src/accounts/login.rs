//! Password logins: verifies a password at the least cost that still keeps guessing slow.
//!
//! A cached outcome answers at once. Otherwise one argon2 run is started, and concurrent logins with equal
//! credentials wait for its result. Failed logins are counted per address; an address over the limit is
//! refused when its request arrives and again when its verification gets a permit, so that a hundred
//! concurrent guesses do not cost a hundred runs.
//!
//! Many addresses could still guess at the same time. So wrong passwords have a budget of half a processor: each
//! holds its permit for longer than its run. Addresses that have logged in before do not wait behind them.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::cache::{CredentialCache, CredentialDigest};
use super::known::KnownAddresses;
use super::password::{MAX_PASSWORD_BYTES, PasswordError, Permits, Secret, Verifier};
use super::single_flight::SingleFlight;
use super::throttle::Throttle;

/// Bound on different verifications in flight. It is above the verifier's own queue, which is the
/// bound that takes effect.
const MAX_IN_FLIGHT: usize = 1024;
/// How often a login retries after it joined a verification that was aborted because the address that had
/// started it was throttled.
const MAX_ATTEMPTS: usize = 4;

/// Why a login failed.
#[derive(Debug, Clone)]
pub enum LoginError {
    /// Wrong password, or no such user: the caller does not learn which.
    Wrong,
    /// Too many failed logins from this address; with the time until the next attempt is allowed.
    Throttled(Duration),
    /// The password could not be verified.
    Failed(PasswordError),
}

/// Verifies passwords with cache, deduplication and throttling.
pub struct Logins(Arc<Shared>);

struct Shared {
    /// For addresses that have logged in, and for new passwords.
    verifier: Verifier,
    /// For all other addresses.
    strangers: Verifier,
    known: KnownAddresses,
    cache: CredentialCache,
    throttle: Throttle,
    in_flight: SingleFlight<CredentialDigest, Outcome>,
}

/// The result of a verification; `None` if it was aborted because its address is throttled.
type Outcome = Result<Option<bool>, PasswordError>;

impl Logins {
    /// At most `concurrency` argon2 runs at a time.
    pub fn new(concurrency: usize) -> Result<Self, PasswordError> {
        let cache = CredentialCache::new().map_err(PasswordError::Random)?;
        let verifier = Verifier::new(concurrency)?;
        let (strangers, known, throttle) = (verifier.lane(), KnownAddresses::default(), Throttle::default());
        let in_flight = SingleFlight::new(MAX_IN_FLIGHT);
        Ok(Self(Arc::new(Shared { verifier, strangers, known, cache, throttle, in_flight })))
    }

    /// Verifies the password against the stored hash; `stored` is `None` for a user who does not exist.
    pub async fn check(
        &self,
        user: &str,
        password: &Secret,
        stored: Option<&str>,
        address: IpAddr,
    ) -> Result<(), LoginError> {
        let credentials = self.0.cache.digest(user, password, stored);
        for _ in 0..MAX_ATTEMPTS {
            let cached = self.0.cache.lookup(&credentials, Instant::now());
            if cached == Some(true) {
                return Ok(());
            }
            self.check_throttle(address)?;
            if cached == Some(false) || password.expose().len() > MAX_PASSWORD_BYTES {
                return Err(self.record_failure(address));
            }
            // Whether this call's own closure runs, rather than that of an equal login in flight.
            let mut started = false;
            let work = || {
                started = true;
                let (shared, password) = (self.0.clone(), password.clone());
                let stored = stored.map(str::to_owned);
                async move { shared.verify(credentials, password, stored.as_deref(), address).await }
            };
            match self.0.in_flight.join(credentials, work).await.unwrap_or(Err(PasswordError::Busy)) {
                Ok(Some(true)) => return Ok(()),
                // The verification itself counts the failure of the login that started it, before it frees
                // the permit; the logins that joined count their own.
                Ok(Some(false)) if started => return Err(LoginError::Wrong),
                Ok(Some(false)) => return Err(self.record_failure(address)),
                Ok(None) => {}
                Err(error) => return Err(LoginError::Failed(error)),
            }
        }
        Err(LoginError::Failed(PasswordError::Busy))
    }

    /// Hashes a new password within the limits that verifications have.
    pub async fn hash(&self, password: Secret) -> Result<String, PasswordError> {
        self.0.verifier.acquire().await?.hash(password).await
    }

    /// An error if this address has failed too often.
    pub fn check_throttle(&self, address: IpAddr) -> Result<(), LoginError> {
        self.0.throttle.wait(address, Instant::now()).map_or(Ok(()), |wait| Err(LoginError::Throttled(wait)))
    }

    /// Counts a failed login.
    pub fn record_failure(&self, address: IpAddr) -> LoginError {
        self.0.record_failure(address);
        LoginError::Wrong
    }

    /// Number of argon2 runs since the start.
    pub fn runs(&self) -> u64 {
        self.0.verifier.runs()
    }
}

impl Shared {
    async fn verify(
        &self,
        credentials: CredentialDigest,
        password: Secret,
        stored: Option<&str>,
        address: IpAddr,
    ) -> Outcome {
        let is_known = self.known.contains(address, Instant::now());
        let permit = if is_known { self.verifier.acquire().await? } else { self.strangers.acquire().await? };
        // An equal verification may have ended after this login missed the cache and before it started this
        // one.
        if let Some(cached) = self.cache.lookup(&credentials, Instant::now()) {
            return Ok(Some(cached));
        }
        if self.throttle.wait(address, Instant::now()).is_some() {
            return Ok(None);
        }
        let begun = Instant::now();
        let (matches, permits) = permit.verify(password, stored).await?;
        self.cache.insert(credentials, matches, Instant::now());
        if matches {
            self.known.insert(address, Instant::now());
        } else {
            self.record_failure(address);
            if !is_known {
                self.hold(permits, begun.elapsed());
            }
        }
        Ok(Some(matches))
    }

    /// Frees the permits of a wrong password so late that all of them together cost half a processor.
    fn hold(&self, permits: Permits, run: Duration) {
        let pause = run * u32::try_from(2 * self.strangers.concurrency() - 1).unwrap_or(u32::MAX);
        tokio::spawn(async move {
            tokio::time::sleep(pause).await;
            drop(permits);
        });
    }

    fn record_failure(&self, address: IpAddr) {
        self.throttle.record_failure(address, Instant::now());
        tracing::info!(%address, "a login failed");
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn secret(text: &str) -> Secret {
        Secret::new(text.into())
    }

    fn address(number: u32) -> IpAddr {
        IpAddr::from((0x0a00_0000 + number).to_be_bytes())
    }

    #[tokio::test]
    async fn concurrent_valid_logins_cost_one_run() {
        let logins = Logins::new(2).unwrap();
        let stored = logins.hash(secret("correct horse")).await.unwrap();
        let before = logins.runs();
        let password = secret("correct horse");
        let attempts = (0..1000).map(|number| logins.check("admin", &password, Some(&stored), address(number % 7)));
        let results = futures::future::join_all(attempts).await;
        assert!(results.iter().all(Result::is_ok), "{:?}", results.iter().find(|result| result.is_err()));
        assert_eq!(logins.runs() - before, 1);
    }

    #[tokio::test]
    async fn concurrent_wrong_logins_cost_one_throttled_run() {
        let logins = Logins::new(2).unwrap();
        let stored = logins.hash(secret("correct horse")).await.unwrap();
        for stored in [Some(stored.as_str()), None] {
            let before = logins.runs();
            let password = secret("outdated");
            for round in 0..3 {
                let first = if stored.is_some() { 0 } else { 1000 };
                let attempts = (0..200).map(|_| logins.check("admin", &password, stored, address(first + round)));
                let results = futures::future::join_all(attempts).await;
                assert!(
                    results.iter().all(|result| matches!(result, Err(LoginError::Wrong | LoginError::Throttled(_))))
                );
                let next = logins.check("admin", &password, stored, address(first + round)).await;
                assert!(matches!(next, Err(LoginError::Throttled(_))), "{next:?}");
            }
            assert_eq!(logins.runs() - before, 1);
        }
    }

    #[tokio::test]
    async fn concurrent_guesses_cost_few_runs() {
        let logins = Logins::new(2).unwrap();
        let guesses: Vec<Secret> = (0..60).map(|number| secret(&format!("guess {number}"))).collect();
        let attempts = guesses.iter().map(|guess| logins.check("admin", guess, None, address(1)));
        let results = futures::future::join_all(attempts).await;
        assert!(results.iter().all(Result::is_err));
        // Ten failures are free, and the run next to the tenth started before that was counted.
        assert!(logins.runs() <= 12, "{} runs", logins.runs());
    }

    #[tokio::test]
    async fn known_addresses_do_not_wait_for_guesses() {
        let logins = Logins::new(1).unwrap();
        let stored = logins.hash(secret("correct horse")).await.unwrap();
        let (right, other) = (secret("correct horse"), secret("battery staple"));
        logins.check("admin", &right, Some(&stored), address(1)).await.unwrap();
        // One guess of the others runs, and their queue is full.
        let strangers = &logins.0.strangers;
        let _running = strangers.acquire().await.unwrap();
        let mut waiting: Vec<_> = (0..64).map(|_| Box::pin(strangers.acquire())).collect();
        for guess in &mut waiting {
            assert!(futures::poll!(guess).is_pending());
        }
        let stranger = logins.check("ops", &right, Some(&stored), address(2)).await;
        assert!(matches!(stranger, Err(LoginError::Failed(PasswordError::Busy))), "{stranger:?}");
        assert!(logins.check("ops", &right, Some(&stored), address(1)).await.is_ok());
        assert!(matches!(logins.check("ops", &other, Some(&stored), address(1)).await, Err(LoginError::Wrong)));
    }

    #[tokio::test]
    async fn throttled_address_does_not_block_other_addresses() {
        let logins = Logins::new(1).unwrap();
        let stored = logins.hash(secret("correct horse")).await.unwrap();
        for _ in 0..20 {
            logins.record_failure(address(1));
        }
        let password = secret("correct horse");
        let guesser = logins.check("admin", &password, Some(&stored), address(1));
        let user = logins.check("admin", &password, Some(&stored), address(2));
        let (guesser, user) = tokio::join!(guesser, user);
        assert!(matches!(guesser, Err(LoginError::Throttled(_))), "{guesser:?}");
        assert!(user.is_ok(), "{user:?}");
    }
}
