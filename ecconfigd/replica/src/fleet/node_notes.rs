//! Notes: what the servers have found out about a node, stored as JSON among its reports.
//!
//! The name of a note begins with `+`, which that of a program cannot. A missing or unreadable note has its type's
//! default value.
//!
//! Non-goal: atomic changes. Of two concurrent changes of one note, one may be lost.

use ec_wire::sync::blocking;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::core::Core;
use crate::entry::{NodeName, ReportRecord};
use crate::error::{Error, Result};

impl Core {
    /// Blocks.
    pub fn node_note<T: DeserializeOwned + Default>(&self, node: &NodeName, name: &str) -> Result<T> {
        let record = self.diagnosis().condition(node, name)?;
        Ok(record.and_then(|record| serde_json::from_slice(&record.json).ok()).unwrap_or_default())
    }

    /// Writes nothing if `change` leaves the note as it is.
    pub async fn change_node_note<T>(
        &self,
        node: &NodeName,
        name: &'static str,
        change: impl FnOnce(&mut T) + Send,
    ) -> Result<()>
    where
        T: Serialize + DeserializeOwned + Default + Clone + PartialEq + Send + 'static,
    {
        let core = self.clone();
        let subject = node.clone();
        let before = blocking(move || core.node_note::<T>(&subject, name)).await.map_err(Error::internal)??;
        let mut after = before.clone();
        change(&mut after);
        if after == before {
            return Ok(());
        }
        let json = serde_json::to_vec(&after).map_err(Error::internal)?;
        self.reports().store(ReportRecord { node: node.clone(), program: name.to_owned(), json }).await
    }
}
