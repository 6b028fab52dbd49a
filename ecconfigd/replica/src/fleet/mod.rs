//! The nodes: their records, their pools, what they report, and whether their agents are heard.

pub(crate) mod absences;
pub(crate) mod contacts;
pub(crate) mod epochs;
pub(crate) mod first_facts;
pub(crate) mod last_heard;
pub(crate) mod maintenance_lock;
pub(crate) mod node_notes;
pub(crate) mod nodes;
pub(crate) mod pools;
pub(crate) mod reports;
pub(crate) mod runs;
pub(crate) mod watches;

pub use self::contacts::{AgentStream, Agents, OpenWatch, Retried};
pub use self::epochs::Epochs;
pub use self::nodes::Nodes;
pub use self::pools::Pools;
pub use self::reports::Reports;
pub use self::watches::Watches;
