//! Password hashing with argon2id, and the limits on what it may cost.
//!
//! One verification costs 19 MiB and some 20 ms of a core by design, so any client that can trigger
//! verifications could exhaust the machine. Hence at most `password_checks` run concurrently, at most
//! [`MAX_QUEUED`] wait for a permit, and further ones are refused. They run on blocking threads, never on
//! those that serve connections. The 19 MiB are reused: allocated and freed on arbitrary threads, they would
//! stay behind in each thread's heap arena.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use argon2::password_hash::phc::{Output, ParamsString, PasswordHash, Salt};
use argon2::{Algorithm, Argon2, Block, Params, Version};
use ec_wire::sync::{blocking, locked};
use subtle::ConstantTimeEq as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use zeroize::Zeroizing;

/// Callers that may wait for a permit: two seconds of work. Further ones get [`PasswordError::Busy`].
const MAX_QUEUED: usize = 64;
/// The longest password that is hashed; longer input is rejected before it costs anything.
pub const MAX_PASSWORD_BYTES: usize = 256;

/// A password that is wiped from memory when dropped and never printed.
#[derive(Clone, derive_more::Debug)]
#[debug("Secret(…)")]
pub struct Secret(Zeroizing<String>);

impl Secret {
    pub fn new(text: String) -> Self {
        Self(Zeroizing::new(text))
    }

    /// The plain text, for comparing and hashing.
    pub fn expose(&self) -> &str {
        &self.0
    }
}

/// Why a password could not be hashed or verified. A wrong password is not an error.
#[derive(Debug, Clone, thiserror::Error)]
pub enum PasswordError {
    /// The queue of verifications is full.
    #[error("too many passwords are being verified")]
    Busy,
    #[error("the stored password hash cannot be read")]
    Corrupt,
    /// A new password that is too short or too long.
    #[error(
        "the password must have at least {MIN_PASSWORD_CHARACTERS} characters and at most {MAX_PASSWORD_BYTES} bytes"
    )]
    Length,
    #[error("the password cannot be hashed: {0}")]
    Hash(String),
    #[error("no random numbers: {0}")]
    Random(getrandom::Error),
}

/// The shortest password that can be set.
pub const MIN_PASSWORD_CHARACTERS: usize = 8;

/// argon2id as OWASP recommends it: 19 MiB, two passes, one lane.
fn params() -> Params {
    Params::new(19 * 1024, 2, 1, None).expect("the parameters are constants within argon2's limits")
}

/// Working memory of argon2, kept for reuse only while there are other runs: 19 MiB are a tenth of what a
/// server with ten thousand watchers uses.
type Memory = Vec<Block>;

const HASH_BYTES: usize = 32;

/// Hashes a new password into the PHC string format. Takes some 20 ms: call it on a blocking thread.
pub fn hash(password: &Secret) -> Result<String, PasswordError> {
    hash_with(password, &mut Memory::new())
}

fn hash_with(password: &Secret, memory: &mut Memory) -> Result<String, PasswordError> {
    let text = password.expose();
    if text.len() > MAX_PASSWORD_BYTES || text.chars().count() < MIN_PASSWORD_CHARACTERS {
        return Err(PasswordError::Length);
    }
    let failed = |error: &dyn fmt::Display| PasswordError::Hash(error.to_string());
    let mut salt = [0u8; 16];
    getrandom::fill(&mut salt).map_err(PasswordError::Random)?;
    let salt = Salt::new(&salt).map_err(|error| failed(&error))?;
    let params = params();
    let output = run(password, &salt, &params, Version::V0x13, memory).map_err(|error| failed(&error))?;
    let hash = PasswordHash {
        algorithm: Algorithm::Argon2id.ident(),
        version: Some(Version::V0x13.into()),
        params: ParamsString::try_from(&params).map_err(|error| failed(&error))?,
        salt: Some(salt),
        hash: Some(Output::new(&output).map_err(|error| failed(&error))?),
    };
    Ok(hash.to_string())
}

/// Compares a password with a stored hash. Takes some 20 ms: call it on a blocking thread.
fn verify(password: &Secret, stored: &str, memory: &mut Memory) -> Result<bool, PasswordError> {
    let stored = PasswordHash::new(stored).map_err(|_| PasswordError::Corrupt)?;
    let params = Params::try_from(&stored).map_err(|_| PasswordError::Corrupt)?;
    let version = stored.version.map_or(Ok(Version::V0x13), Version::try_from).map_err(|_| PasswordError::Corrupt)?;
    let (Some(salt), Some(expected)) = (stored.salt, stored.hash) else { return Err(PasswordError::Corrupt) };
    if stored.algorithm != Algorithm::Argon2id.ident() {
        return Err(PasswordError::Corrupt);
    }
    let output = run(password, &salt, &params, version, memory).map_err(|_| PasswordError::Corrupt)?;
    Ok(expected.as_bytes().ct_eq(&output).into())
}

fn run(
    password: &Secret,
    salt: &[u8],
    params: &Params,
    version: Version,
    memory: &mut Memory,
) -> Result<[u8; HASH_BYTES], argon2::Error> {
    memory.resize(params.block_count(), Block::default());
    let mut output = [0u8; HASH_BYTES];
    let argon2 = Argon2::new(Algorithm::Argon2id, version, params.clone());
    argon2.hash_password_into_with_memory(password.expose().as_bytes(), salt, &mut output, memory)?;
    Ok(output)
}

/// Runs argon2 within the limits that the module's documentation names.
#[derive(Debug, Clone)]
pub struct Verifier {
    /// Permits of `queue` in total: callers that may wait or run.
    capacity: usize,
    /// Bounded: one permit per caller that waits or runs; none left means [`PasswordError::Busy`].
    queue: Arc<Semaphore>,
    running: Arc<Semaphore>,
    /// Bounded by the number of concurrent runs. Empty when no caller runs or waits.
    free_memory: Arc<Mutex<Vec<Memory>>>,
    /// A hash that passwords of unknown users are compared with, so that response times do not reveal which
    /// users exist.
    decoy: Arc<str>,
    runs: Arc<AtomicU64>,
}

impl Verifier {
    /// At most `concurrency` runs at a time.
    pub fn new(concurrency: usize) -> Result<Self, PasswordError> {
        let decoy = hash(&Secret::new("the decoy's password".into()))?;
        Ok(Self {
            capacity: concurrency + MAX_QUEUED,
            queue: Arc::new(Semaphore::new(concurrency + MAX_QUEUED)),
            running: Arc::new(Semaphore::new(concurrency)),
            free_memory: Arc::default(),
            decoy: decoy.into(),
            runs: Arc::default(),
        })
    }

    /// One with as many permits of its own, so that neither waits for the other.
    pub fn lane(&self) -> Self {
        let queue = Arc::new(Semaphore::new(self.capacity));
        let running = Arc::new(Semaphore::new(self.concurrency()));
        Self { queue, running, ..self.clone() }
    }

    /// How many runs may be in progress.
    pub fn concurrency(&self) -> usize {
        self.capacity - MAX_QUEUED
    }

    /// Number of argon2 runs since the start, those of its lanes included.
    pub fn runs(&self) -> u64 {
        self.runs.load(Ordering::Relaxed)
    }

    /// Keeps working memory for the next run, or frees all of it if no other caller runs or waits.
    fn recycle(&self, memory: Memory) {
        // The run that ends still holds its own permit.
        let others = self.capacity.saturating_sub(self.queue.available_permits() + 1);
        let mut free_memory = locked(&self.free_memory);
        if others > 0 {
            free_memory.push(memory);
        } else {
            free_memory.clear();
        }
    }

    /// Waits for a permit to run argon2 once; [`PasswordError::Busy`] when the queue is full.
    pub async fn acquire(&self) -> Result<RunPermit, PasswordError> {
        let queue = self.queue.clone().try_acquire_owned().map_err(|_| PasswordError::Busy)?;
        let running = self.running.clone().acquire_owned().await.map_err(|_| PasswordError::Busy)?;
        Ok(RunPermit { verifier: self.clone(), permits: (queue, running) })
    }
}

/// Permission for one argon2 run.
#[derive(Debug)]
pub struct RunPermit {
    verifier: Verifier,
    permits: Permits,
}

/// Permits of `queue` and `running`: the next run may start when they are dropped.
pub type Permits = (OwnedSemaphorePermit, OwnedSemaphorePermit);

impl RunPermit {
    /// Whether the password matches the stored hash. Without one the result is `false` after the same amount
    /// of work. The caller keeps the permits until it has recorded the outcome, so that the next run sees it.
    pub async fn verify(self, password: Secret, stored: Option<&str>) -> Result<(bool, Permits), PasswordError> {
        if password.expose().len() > MAX_PASSWORD_BYTES {
            return Ok((false, self.permits));
        }
        let exists = stored.is_some();
        let stored: Arc<str> = stored.map_or_else(|| self.verifier.decoy.clone(), Arc::from);
        let (matches, permits) = self.run(move |memory| verify(&password, &stored, memory)).await?;
        Ok((matches && exists, permits))
    }

    /// Hashes a new password within the same limits.
    pub async fn hash(self, password: Secret) -> Result<String, PasswordError> {
        let (hash, _) = self.run(move |memory| hash_with(&password, memory)).await?;
        Ok(hash)
    }

    async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce(&mut Memory) -> Result<T, PasswordError> + Send + 'static,
    ) -> Result<(T, Permits), PasswordError> {
        // The permits move into the blocking task: a client that disconnects does not free a thread that is
        // still busy.
        let task = blocking(move || {
            let Self { verifier, permits } = self;
            verifier.runs.fetch_add(1, Ordering::Relaxed);
            let mut memory = locked(&verifier.free_memory).pop().unwrap_or_default();
            let result = work(&mut memory);
            verifier.recycle(memory);
            result.map(|value| (value, permits))
        });
        task.await.map_err(|_| PasswordError::Busy)?
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn secret(text: &str) -> Secret {
        Secret::new(text.into())
    }

    #[tokio::test]
    async fn password_matches_only_its_own_hash() {
        let verifier = Verifier::new(2).unwrap();
        let stored = verifier.acquire().await.unwrap().hash(secret("correct horse")).await.unwrap();
        assert!(stored.starts_with("$argon2id$"));
        let matches = async |password: &str, stored: Option<&str>| {
            verifier.acquire().await.unwrap().verify(secret(password), stored).await.unwrap().0
        };
        assert!(matches("correct horse", Some(&stored)).await);
        assert!(!matches("battery staple", Some(&stored)).await);
        assert!(!matches("the decoy's password", None).await);
        assert_eq!(verifier.runs(), 4);
    }

    #[test]
    fn hashes_verify_with_plain_argon2() {
        use argon2::password_hash::PasswordVerifier as _;
        let stored = hash(&secret("correct horse")).unwrap();
        let parsed = PasswordHash::new(&stored).unwrap();
        assert!(Argon2::default().verify_password(b"correct horse", &parsed).is_ok(), "{stored}");
    }

    #[tokio::test]
    async fn memory_is_reused() {
        let verifier = Verifier::new(2).unwrap();
        let runs = (0..6)
            .map(|_| async { verifier.acquire().await?.verify(secret("x"), None).await.map(|(matches, _)| matches) });
        futures::future::join_all(runs).await;
        assert!(locked(&verifier.free_memory).len() <= 2);
    }

    #[tokio::test]
    async fn memory_is_freed_without_other_callers() {
        let verifier = Verifier::new(2).unwrap();
        let kept = || {
            verifier.recycle(Memory::new());
            locked(&verifier.free_memory).len()
        };
        let _own = verifier.acquire().await.unwrap();
        assert_eq!(kept(), 0);
        let other = verifier.acquire().await.unwrap();
        assert_eq!(kept(), 1);
        drop(other);
        assert_eq!(kept(), 0);
    }

    #[tokio::test]
    async fn full_queue_refuses_further_runs() {
        let verifier = Verifier::new(2).unwrap();
        let _all = verifier.queue.clone().acquire_many_owned((2 + MAX_QUEUED) as u32).await.unwrap();
        assert!(matches!(verifier.acquire().await, Err(PasswordError::Busy)));
    }

    #[test]
    fn password_length_is_bounded() {
        assert!(matches!(hash(&secret("short")), Err(PasswordError::Length)));
        // Eight bytes, but four characters.
        assert!(matches!(hash(&secret("éèêë")), Err(PasswordError::Length)));
        assert!(matches!(hash(&secret(&"x".repeat(257))), Err(PasswordError::Length)));
    }

    #[test]
    fn secret_is_not_in_debug_output() {
        assert!(!format!("{:?}", secret("hush")).contains("hush"));
    }
}
