//! The replicated core under a deterministic simulation.
//!
//! Distributed systems fail by interleavings of events on different machines, which a test on real machines
//! cannot reproduce. Here a run is a function of its seed: real openraft and the product's log, state,
//! Committer, snapshots and watch run on a simulated runtime, with virtual time, a network that loses and
//! duplicates messages, disks that lose unsynced writes, and crashes at any point. A seed that fails is a
//! regression test.
//!
//! Invariants: nothing in a run takes time, randomness or a thread from the machine, so two runs of one seed
//! have the same digest; a test compares them. `invariants/` has one small file for each property of the
//! system; `mutants` are deliberate bugs that prove that each property can fail.
//!
//! Non-goals: TLS, HTTP, the wire format, file systems that reorder renames, and most of `core/`.
//! `tests/cluster/` covers these with five real servers in network namespaces, as root:
//!
//!     ECCLUSTER_CHAOS_SECONDS=3600 ECCLUSTER_CHAOS_SEED=7 tests/run --system --timeout 4000 cluster::chaos
//!
//! The release tier runs 3,000 seeds and the mutants. More seeds; one seed with its trace;
//! the same with a mutant:
//!
//!     ECC_SIM_SEEDS=100000 ECC_SIM_START=100000 cargo test -p ecconfigd-replica --lib sim::tests::seeds_ -- --ignored --nocapture
//!     ECC_SIM_SEED=97 cargo test -p ecconfigd-replica --lib sim::tests::one_seed -- --ignored --nocapture
//!     ECC_SIM_SEED=97 ECC_SIM_MUTANT=NoKeys cargo test -p ecconfigd-replica --lib sim::tests::one_seed -- --ignored --nocapture
//!
//! A seed that fails prints the command that replays it. A change of the code or of `plan.rs` changes what a
//! seed does, so turn each finding into a test of its own.

mod channel;
mod clients;
mod cluster;
mod continuity;
mod damage;
mod disk;
mod executor;
mod faults;
mod forward;
mod health;
mod history;
mod invariants;
pub(crate) mod mutants;
mod nemesis;
mod net;
mod node;
mod oracle;
mod plan;
mod progress;
mod pushes;
mod restores;
mod rng;
mod run;
mod runtime;
mod subscribers;
mod tests;
