//! The parsed `cluster.toml`. Each machine that joins asks for its node several times a second, and the document grows
//! with the number of those machines.

use std::sync::{Arc, Mutex};

use config_documents::schema::cluster::Cluster;
use ec_wire::sync::locked;
use ecconfigd_replica::entry::Head;

use crate::problem::ApiError;

#[derive(Default)]
pub(crate) struct Cache(Mutex<Option<(Head, Arc<Cluster>)>>);

impl Cache {
    /// Returns the document at this head of `global`. Blocks.
    pub(crate) fn get_or_read(
        &self,
        head: Head,
        read: impl FnOnce() -> Result<Cluster, ApiError>,
    ) -> Result<Arc<Cluster>, ApiError> {
        let mut known = locked(&self.0);
        if let Some((_, cluster)) = known.as_ref().filter(|(read_at, _)| *read_at == head) {
            return Ok(Arc::clone(cluster));
        }
        let cluster = Arc::new(read()?);
        *known = Some((head, Arc::clone(&cluster)));
        Ok(cluster)
    }
}
