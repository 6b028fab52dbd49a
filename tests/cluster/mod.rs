//! Clusters of real ecconfigd processes, each in its own network namespace, under real faults.
//!
//! [`lab::servers`] creates the nodes and injects faults, [`load`] runs clients and records their results, and
//! [`lab::linear`] checks that these are linearizable.

mod address_changes;
mod chaos;
mod client_failover;
mod commits;
mod full_disk;
mod hardware;
mod leadership;
mod load;
mod membership;
mod power_loss;
mod replication;
mod restore;
mod rollouts;
mod self_repair;
mod snapshots;
mod upgrade;
mod wrong_clocks;
