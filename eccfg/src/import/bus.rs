//! The nodes in `mbus.conf`, which configured the message bus of releases before 3.4.
//!
//! ```text
//! # Subcluster: east => mgr.example.com       written by Momentum's tools
//! Spread_Segment 10.0.0.255:4803 {
//!   mx1  10.0.0.11                            # a comment
//! }
//! ```

use std::collections::{BTreeMap, BTreeSet};

use config_documents::schema::cluster::RawNode;

/// The file's name.
pub const FILE: &str = "mbus.conf";

/// What the file says about nodes. All names are in lower case.
#[derive(Debug, Default)]
pub struct Bus {
    pub nodes: BTreeMap<String, RawNode>,
    /// The nodes that managed a subcluster.
    pub managers: BTreeSet<String>,
}

impl Bus {
    /// Reads a file. Other lines concern the bus alone.
    pub fn read(&mut self, text: &str) {
        let (mut subcluster, mut in_segment) = (None, false);
        for line in text.lines().map(str::trim) {
            if let Some((name, manager)) = line.strip_prefix("# Subcluster:").and_then(|rest| rest.split_once("=>")) {
                subcluster = Some(name.trim().to_lowercase());
                self.managers.insert(super::short_name(manager.trim()));
                continue;
            }
            let words: Vec<&str> = line.split('#').next().unwrap_or_default().split_whitespace().collect();
            match words.as_slice() {
                [first, ..] if first.eq_ignore_ascii_case("spread_segment") => in_segment = true,
                ["}", ..] => in_segment = false,
                [name, address, ..] if in_segment => {
                    let node =
                        RawNode { address: address.parse().ok(), subcluster: subcluster.clone(), ..RawNode::default() };
                    self.nodes.insert(name.to_lowercase(), node);
                }
                _ => {}
            }
        }
    }
}
