//! Turns the user id of a record into the sender of its line.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use nix::unistd::{Uid, User};

use crate::lines::Sender;

/// How long names are cached. An id may belong to another account later.
const CACHE_TIME: Duration = Duration::from_secs(60);
/// The account of rsyslog on Ubuntu, which relays what any user has logged.
const RELAY: &str = "syslog";

pub struct Users {
    /// This daemon's user, who could write the journal itself.
    own: u32,
    names: HashMap<u32, String>,
    cached_since: Instant,
}

impl Users {
    pub fn new() -> Self {
        Self { own: Uid::effective().as_raw(), names: HashMap::new(), cached_since: Instant::now() }
    }

    /// Blocks on the user database.
    pub fn sender(&mut self, id: Option<u32>) -> Sender<'_> {
        let Some(id) = id else { return Sender::Unknown };
        if id == 0 || id == self.own {
            return Sender::Root;
        }
        if self.cached_since.elapsed() > CACHE_TIME {
            *self = Self::new();
        }
        match self.names.entry(id).or_insert_with(|| name_of(id)).as_str() {
            RELAY => Sender::Unknown,
            name => Sender::User(name),
        }
    }
}

/// Returns the number itself if no account has it.
fn name_of(id: u32) -> String {
    match User::from_uid(Uid::from_raw(id)) {
        Ok(Some(user)) => user.name,
        _ => id.to_string(),
    }
}
