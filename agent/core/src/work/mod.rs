//! What a step asks of the machine or of the servers, and what it finds.
//!
//! Work carries all that its effect needs, and never says which list it belongs to. It is idempotent. Unless its comment
//! names another answer, that is [`Event::Done`].

pub mod commands;
pub mod downloads;
pub mod files;
pub mod node;
pub mod prerequisites;
pub mod queries;
pub mod units;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ec_wire::changes::NodeChanges;
use ec_wire::managed::Clearance;

use self::commands::{Command, CommandKind, Ran};
use self::downloads::{DownloadWork, Provided};
use self::files::{Compared, FileWork, OwnFile};
use self::node::NodeWork;
use self::prerequisites::{
    AccountWork, Brought, LackingPackage, Obstacle, PackageWork, Removals, Represented, SourceFile, SourceWork,
};
use self::queries::{Query, Removal};
use self::units::{UnitState, UnitWork};
use crate::{Installation, MachinePath, Permissions, Refusal, Reverted, Services};

/// Makes an enum whose variants each wrap one type, and converts from these types.
macro_rules! kinds {
    ($(#[$attribute:meta])* $name:ident { $($variant:ident($content:ty),)* } $($rest:tt)*) => {
        $(#[$attribute])*
        #[derive(Debug)]
        pub enum $name { $($variant($content),)* $($rest)* }

        $(impl From<$content> for $name {
            fn from(content: $content) -> Self {
                Self::$variant(content)
            }
        }

        impl TryFrom<$name> for $content {
            type Error = $name;

            fn try_from(other: $name) -> Result<Self, $name> {
                if let $name::$variant(content) = other { Ok(content) } else { Err(other) }
            }
        })*
    };
}

kinds! {
    Work {
        Query(Query),
        Files(FileWork),
        Sources(SourceWork),
        Packages(PackageWork),
        Accounts(AccountWork),
        Downloads(DownloadWork),
        Units(UnitWork),
        Command(Command),
        Node(NodeWork),
    }
    /// Answer: whether anything is at this path. A link counts, wherever it leads.
    Exists(MachinePath),
    /// Passes a point at which a test can kill the agent.
    Pass(&'static str),
}

kinds! {
    /// The answer to [`Work`]. Any work may end with an obstacle or a refusal, or be postponed or interrupted.
    Event {
        Answer(bool),
        Names(BTreeSet<String>),
        Remarks(Vec<String>),
        Services(Arc<Services>),
        Reverted(Reverted),
        Changes(Option<NodeChanges>),
        Clearance(Clearance),
        Removal(Removal),
        Compared(Compared),
        OwnFiles(Vec<OwnFile>),
        Edits(Vec<MachinePath>),
        Sources(Vec<SourceFile>),
        Lacking(Vec<LackingPackage>),
        Represented(Represented),
        Snapshot(Installation),
        Removals(Removals),
        Brought(Brought),
        Permissions(Option<Permissions>),
        Units(Vec<UnitState>),
        Provided(Provided),
        Ran(Ran),
        Obstacle(Obstacle),
        Refused(Refusal),
    }
    Postponed(Duration),
    /// The agent stops, or has to go back.
    Interrupted,
    Done,
}

impl Work {
    /// Whether the ledger has to be on disk first. Going back never waits for a disk.
    pub fn needs_durable_ledger(&self, is_returning: bool) -> bool {
        match self {
            Self::Query(Query::Fetch { .. }) | Self::Files(FileWork::Begin) => !is_returning,
            Self::Command(Command { kind: CommandKind::SetUp(setup), undoes: None, .. }) => {
                setup.creates.is_some() || setup.on_change
            }
            _ => false,
        }
    }
}
