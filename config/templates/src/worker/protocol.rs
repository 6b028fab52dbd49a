//! The messages between a program and its worker. Both are the same build, so there is no version.
//!
//! A message is two parts, each behind its length as 8 bytes, little-endian: JSON, and the bytes of a file.

use std::collections::BTreeMap;
use std::io::{self, BufRead, Read as _, Write};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::ansible::Snippet;
use crate::reads::Role;
use crate::{Item, Rule};
use config_documents::Mistake;
use ec_wire::SecretBytes;

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Task {
    pub node: Node,
    pub work: Work,
}

/// All that parses or evaluates a template.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Work {
    /// The answer is the text, and a last line with the names of its secrets.
    Render(String, Option<Item>),
    /// With the values of secrets. The worker ends afterwards.
    Reveal(String, Option<Item>, BTreeMap<String, SecretBytes>),
    /// Only a failure is of interest.
    Check(Vec<(String, Option<Item>)>),
    /// The names that a rule of `.files.toml` gives.
    Names(Box<Rule>),
    /// What a file mentions.
    Scan(String, Role),
    /// Only a mistake in the syntax is of interest.
    Parse(String),
    /// The strings of a node's `services.toml`.
    RenderDeclared(Vec<Snippet>),
    /// Only a mistake in their syntax is of interest.
    ParseDeclared(Vec<Snippet>),
    /// A request for the worker's [`JobHandler`](super::JobHandler), behind the file that it is about.
    Job(String, String),
}

impl Work {
    /// The files that are at fault if it exceeds a limit.
    pub fn paths(&self) -> Vec<&str> {
        match self {
            Self::Render(path, _) | Self::Reveal(path, ..) | Self::Scan(path, _) => vec![path],
            Self::Parse(path) | Self::Job(path, _) => vec![path],
            Self::Check(templates) => templates.iter().map(|(path, _)| path.as_str()).collect(),
            Self::RenderDeclared(texts) | Self::ParseDeclared(texts) => {
                texts.iter().take(1).map(|text| text.file.as_str()).collect()
            }
            Self::Names(rule) => vec![&rule.key.file],
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Node {
    pub name: String,
    pub subcluster: String,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ToWorker<T = Task> {
    /// The worker keeps what it has read and compiled for as long as the tasks have the same `session`.
    Render {
        session: u64,
        task: T,
        timeout_s: u32,
    },
    /// A file, whose content follows.
    File {
        executable: bool,
    },
    /// A symbolic link, whose target follows.
    Link,
    Missing,
    Paths(Vec<String>),
    /// The parent keeps the reason.
    Unreadable,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum ToParent {
    Read(String),
    Kind(String),
    List(String),
    /// The text follows.
    Rendered,
    Refused(Vec<Mistake>),
    /// The place of a panic, which the worker cannot record itself. It ends afterwards.
    Panicked(String),
}

/// Sends a message with one write, so that it wakes its reader once.
pub(super) fn send(mut to: impl Write, message: &impl Serialize, bytes: &[u8]) -> io::Result<()> {
    let json = serde_json::to_vec(message)?;
    let length = |part: &[u8]| (part.len() as u64).to_le_bytes();
    to.write_all(&[&length(&json)[..], &json, &length(bytes), bytes].concat())
}

/// Receives a message whose parts have at most `limit_bytes` each.
pub(super) fn receive<T: DeserializeOwned>(from: &mut impl BufRead, limit_bytes: u64) -> io::Result<(T, Vec<u8>)> {
    let message = serde_json::from_slice(&part(from, limit_bytes)?)?;
    Ok((message, part(from, limit_bytes)?))
}

fn part(from: &mut impl BufRead, limit_bytes: u64) -> io::Result<Vec<u8>> {
    let mut length = [0; 8];
    from.read_exact(&mut length)?;
    let length = u64::from_le_bytes(length);
    if length > limit_bytes {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "a message is over the limit"));
    }
    let mut bytes = Vec::new();
    from.take(length).read_to_end(&mut bytes)?;
    if bytes.len() as u64 == length { Ok(bytes) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
}
