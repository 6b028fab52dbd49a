//! The store, packs, drafts and merges of `repos`, compared with git and with simple models.

mod check;
mod corruption;
mod crash;
mod draft;
mod figures;
mod history;
mod memtable;
mod merge;
mod prune;
mod receive;
mod repack;
mod steps;
mod store;
mod support;
