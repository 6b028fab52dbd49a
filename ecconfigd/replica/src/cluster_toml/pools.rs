//! The entries of a pool's members. They belong to the servers, which replace and remove them also after an edit.

use std::collections::BTreeSet;

use config_documents::schema::cluster::Node;
use config_plan::rollback::Entries;
use toml::{Table, Value};

use super::text::{self, Entry};
use crate::entry::{PoolMemberRecord, PoolRecord};

/// The keys that an operator may add. A new entry keeps them, and the address.
const KEPT_KEYS: [&str; 2] = ["labels", "ports"];

/// The entry that a member has to have.
pub(crate) struct MemberEntry<'a> {
    pub(crate) pool: &'a PoolRecord,
    pub(crate) member: &'a PoolMemberRecord,
}

impl MemberEntry<'_> {
    pub(crate) fn is_met_by(&self, entry: &Node) -> bool {
        entry.pool.as_ref() == Some(&self.pool.name)
            && entry.groups == self.pool.terms.groups
            && entry.ready == self.member.is_ready
    }

    /// Returns the text that replaces the member's entry in this document.
    fn text(&self, document: &Table) -> String {
        let present = document.get("node").and_then(|nodes| nodes.get(self.member.node.as_str()));
        let address = present.and_then(|entry| entry.get("address")?.as_str());
        let client = Entry {
            node: self.member.node.to_string(),
            host: Some(address.map_or_else(|| self.member.address.to_string(), str::to_owned)),
            port: None,
            subcluster: self.pool.terms.subcluster.to_string(),
            duravip: false,
        };
        let groups = Value::from(self.pool.terms.groups.clone());
        let pool = Value::from(self.pool.name.as_str());
        let mut text = format!("{client}groups = {groups}\npool = {pool}\n");
        if !self.member.is_ready {
            text.push_str("ready = false\n");
        }
        for key in KEPT_KEYS {
            if let Some(value) = present.and_then(|entry| entry.get(key)) {
                text.push_str(&format!("{key} = {value}\n"));
            }
        }
        text
    }
}

/// The document without the present entries of these nodes, and with new ones at its end. `None` if one of the present
/// entries is an inline table.
pub(crate) fn with_replaced(document: &str, nodes: &BTreeSet<String>, entries: &[MemberEntry<'_>]) -> Option<String> {
    let parsed: Table = document.parse().unwrap_or_default();
    let texts: Vec<String> = entries.iter().map(|entry| entry.text(&parsed)).collect();
    Some(text::with_entries(&Entries::parse(document).without(nodes)?, &texts))
}
