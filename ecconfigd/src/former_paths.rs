//! The paths at which released versions of this crate have the modules of the replica and the API.
#![doc(hidden)]

pub use crate::setup::{data_dir as new_data_dir, init, join};
pub use ecconfigd_api::{accounts, audit, limits, outbound, problem};
pub use ecconfigd_replica::{
    applied, commit, core, delegation, entry, error, first_files as templates, peer, raft, state, tree_files, watch,
};

pub mod backup {
    pub use crate::setup::restore;
    pub use ecconfigd_api::backup::schedule;
}

pub mod http {
    pub use crate::server::router;
    pub use ecconfigd_api::app::{App, metrics};
    pub use ecconfigd_api::routes::openapi_json;
    pub use ecconfigd_api::transport::{activity, alpn, bridge, connection};
    pub use ecconfigd_api::{extract, web};
}
