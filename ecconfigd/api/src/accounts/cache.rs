//! Caches the outcome of password verifications, so that a git client that polls with a password does not
//! load the CPU with argon2.
//!
//! The key of an entry is a keyed hash of user, password and the stored hash that the password was verified
//! against; the hash key exists only in this process. So an entry no longer matches once the stored hash has
//! changed, on whichever node, and no password can be recovered from the cache. Both tables are bounded.
//! Wrong passwords have a table of their own, so that they cannot evict valid ones: a thundering herd of
//! clients with an outdated password costs one argon2 run instead of one each.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use ec_wire::sync::locked;
use sha2::{Digest, Sha256};

use super::password::Secret;

/// How long a valid password is accepted without running argon2 again.
const VALID_TTL: Duration = Duration::from_secs(300);
/// How long a wrong password is rejected without running argon2 again.
const WRONG_TTL: Duration = Duration::from_secs(60);
/// Bound of the table of valid credentials, at some 100 bytes an entry. When it is full the oldest entry is
/// evicted; its user pays one argon2 run.
const MAX_VALID: usize = 4096;
/// Bound of the table of wrong credentials.
const MAX_WRONG: usize = 1024;

/// Keyed hash of user, password and stored hash.
pub type CredentialDigest = [u8; 32];

/// The cache of valid and of wrong credentials.
pub struct CredentialCache {
    key: [u8; 32],
    valid: Table,
    wrong: Table,
}

impl CredentialCache {
    /// An empty cache with a new random hash key.
    pub fn new() -> Result<Self, getrandom::Error> {
        let mut key = [0u8; 32];
        getrandom::fill(&mut key)?;
        Ok(Self { key, valid: Table::new(VALID_TTL, MAX_VALID), wrong: Table::new(WRONG_TTL, MAX_WRONG) })
    }

    /// The key of these credentials in the cache. `stored` is `None` for a user who does not exist.
    pub fn digest(&self, user: &str, password: &Secret, stored: Option<&str>) -> CredentialDigest {
        let mut hash = Sha256::new();
        hash.update(self.key);
        for part in [user, password.expose(), stored.unwrap_or_default()] {
            hash.update((part.len() as u64).to_be_bytes());
            hash.update(part);
        }
        hash.finalize().into()
    }

    /// The cached outcome: `Some(true)` for valid credentials, `Some(false)` for wrong ones.
    pub fn lookup(&self, credentials: &CredentialDigest, now: Instant) -> Option<bool> {
        if self.valid.contains(credentials, now) {
            return Some(true);
        }
        self.wrong.contains(credentials, now).then_some(false)
    }

    pub fn insert(&self, credentials: CredentialDigest, matches: bool, now: Instant) {
        let table = if matches { &self.valid } else { &self.wrong };
        table.insert(credentials, now);
    }
}

/// Credentials with the time of their verification.
struct Table {
    ttl: Duration,
    max: usize,
    verified: Mutex<HashMap<CredentialDigest, Instant>>,
}

impl Table {
    fn new(ttl: Duration, max: usize) -> Self {
        Self { ttl, max, verified: Mutex::default() }
    }

    fn contains(&self, credentials: &CredentialDigest, now: Instant) -> bool {
        let verified = locked(&self.verified);
        verified.get(credentials).is_some_and(|at| now.saturating_duration_since(*at) < self.ttl)
    }

    fn insert(&self, credentials: CredentialDigest, now: Instant) {
        let mut verified = locked(&self.verified);
        if verified.len() >= self.max && !verified.contains_key(&credentials) {
            self.evict(&mut verified, now);
        }
        verified.insert(credentials, now);
    }

    /// Removes expired entries, and the oldest one if none had expired.
    fn evict(&self, verified: &mut HashMap<CredentialDigest, Instant>, now: Instant) {
        verified.retain(|_, at| now.saturating_duration_since(*at) < self.ttl);
        if verified.len() >= self.max
            && let Some(oldest) = verified.iter().min_by_key(|(_, at)| **at).map(|(key, _)| *key)
        {
            verified.remove(&oldest);
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn secret(text: &str) -> Secret {
        Secret::new(text.into())
    }

    #[test]
    fn entry_expires_with_ttl_and_password_change() {
        let cache = CredentialCache::new().unwrap();
        let now = Instant::now();
        let digest = |user: &str, password: &str, stored| cache.digest(user, &secret(password), stored);
        cache.insert(digest("admin", "p", Some("hash-1")), true, now);
        let outcome = |user, password, stored, at| cache.lookup(&digest(user, password, stored), at);
        assert_eq!(outcome("admin", "p", Some("hash-1"), now), Some(true));
        assert_eq!(outcome("admin", "p", Some("hash-2"), now), None, "a changed password must be verified again");
        assert_eq!(outcome("admin", "p", Some("hash-1"), now + VALID_TTL), None);
        assert_eq!(outcome("adminp", "", Some("hash-1"), now), None);
        assert_eq!(outcome("admin", "q", Some("hash-1"), now), None);
    }

    #[test]
    fn wrong_passwords_evict_no_valid_ones() {
        let cache = CredentialCache::new().unwrap();
        let now = Instant::now();
        let valid = cache.digest("admin", &secret("p"), Some("h"));
        cache.insert(valid, true, now);
        for number in 0..MAX_WRONG + 10 {
            cache.insert(cache.digest("admin", &secret(&number.to_string()), Some("h")), false, now);
        }
        assert_eq!(cache.wrong.verified.lock().unwrap().len(), MAX_WRONG);
        assert_eq!(cache.lookup(&valid, now), Some(true));
        let last = cache.digest("admin", &secret(&(MAX_WRONG + 9).to_string()), Some("h"));
        assert_eq!(cache.lookup(&last, now), Some(false));
        assert_eq!(cache.lookup(&last, now + WRONG_TTL), None);
    }

    #[test]
    fn table_is_bounded() {
        let cache = CredentialCache::new().unwrap();
        let now = Instant::now();
        let digest = |number: usize| cache.digest(&number.to_string(), &secret("p"), Some("h"));
        for number in 0..MAX_VALID + 10 {
            cache.insert(digest(number), true, now + Duration::from_micros(number as u64));
        }
        assert_eq!(cache.valid.verified.lock().unwrap().len(), MAX_VALID);
        assert_eq!(cache.lookup(&digest(MAX_VALID + 9), now + Duration::from_secs(1)), Some(true));
        assert_eq!(cache.lookup(&digest(0), now + Duration::from_secs(1)), None);
    }
}
