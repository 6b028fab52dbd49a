//! The operating system: what programs need of it, whatever their part in the cluster.

pub mod mounts;
pub mod process_group;
