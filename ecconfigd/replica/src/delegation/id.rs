//! The id of a command.

use std::str::FromStr;
use std::time::{SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

/// Names a command, and the server that keeps its answers. Ids sort by time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, derive_more::Display)]
#[serde(try_from = "String", into = "String")]
#[display("{origin}-{time_ms:x}-{random:08x}")]
pub struct CommandId {
    /// The server's wall clock.
    pub time_ms: u64,
    /// The server's id in the Raft group.
    pub origin: u64,
    random: u32,
}

/// The text is no id of a command.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not the id of a command")]
pub struct BadCommandId(String);

impl CommandId {
    pub fn new(origin: u64) -> Self {
        let time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let mut random = [0; 4];
        // Two commands of one server in the same millisecond then get the same id, and the second is refused.
        let _ = getrandom::fill(&mut random);
        let time_ms = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        Self { time_ms, origin, random: u32::from_le_bytes(random) }
    }

    /// Sorts like the ids.
    pub fn to_bytes(self) -> [u8; 20] {
        let mut bytes = [0; 20];
        bytes[..8].copy_from_slice(&self.time_ms.to_be_bytes());
        bytes[8..16].copy_from_slice(&self.origin.to_be_bytes());
        bytes[16..].copy_from_slice(&self.random.to_be_bytes());
        bytes
    }
}

impl FromStr for CommandId {
    type Err = BadCommandId;

    fn from_str(text: &str) -> Result<Self, BadCommandId> {
        let parse = || {
            let mut parts = text.split('-');
            let (origin, time_ms, random) = (parts.next()?, parts.next()?, parts.next()?);
            let id = Self {
                origin: origin.parse().ok()?,
                time_ms: u64::from_str_radix(time_ms, 16).ok()?,
                random: u32::from_str_radix(random, 16).ok()?,
            };
            // One spelling for each id.
            (id.to_string() == text).then_some(id)
        };
        parse().ok_or_else(|| BadCommandId(text.chars().take(80).collect()))
    }
}

impl TryFrom<String> for CommandId {
    type Error = BadCommandId;

    fn try_from(text: String) -> Result<Self, BadCommandId> {
        text.parse()
    }
}

impl From<CommandId> for String {
    fn from(id: CommandId) -> Self {
        id.to_string()
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn ids_are_texts_that_name_their_server() {
        let id = CommandId::new(3);
        assert_eq!(id.to_string().parse::<CommandId>().unwrap(), id);
        assert!(id.to_string().starts_with("3-"));
        for wrong in ["", "3", "3-1-0", "03-1-00000000", "3-1-00000000-1", "+3-1-00000000", "3-1-0000000g"] {
            assert!(wrong.parse::<CommandId>().is_err(), "{wrong}");
        }
        let older = CommandId { time_ms: id.time_ms - 1, origin: 9, random: 0 };
        assert!(older < id && older.to_bytes() < id.to_bytes());
    }
}
