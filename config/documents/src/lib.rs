//! Configuration documents: what is written in a repository, and what it means for one node.
//!
//! A document such as `duravip.toml` may exist in several directories of a working copy: the node's own,
//! those of its groups, `default/` and `global/`. The files along a node's [`SearchPath`] are the layers of
//! its [`Effective`] document: tables merge, arrays and scalars replace, `unset = ["key"]` removes a key, and
//! the more specific layer wins.
//!
//! Invariants: every value knows the file, line and column it was written at; and no code here touches the
//! network, a git object or a clock, so the server's gate, `eccfg validate` and every daemon validate a
//! document with the same code.
//!
//! * [`parse`]: parses one file into a [`Document`], with positions.
//! * [`layers`] and [`effective`]: merge several files into one value with its origins.
//! * [`decode`]: deserializes a document into a type; every mistake has its location and a hint.
//! * [`schema`]: the documents that our programs read, raw (as written) and resolved (validated and
//!   complete).
//! * [`conf`]: all of it for one node, which is what a daemon reads.
//!
//! Non-goals: writing documents, and merging formats other than TOML.

pub mod checkout;
pub mod conf;
pub mod decode;
pub mod effective;
pub mod files;
pub mod hint;
pub mod layers;
pub mod local;
pub mod location;
pub mod mistake;
pub mod parse;
pub mod print;
pub mod recipes;
pub mod reload;
pub mod schema;
pub mod search_path;
mod secret_name;
pub mod secrets;
pub mod services;
pub mod text;
pub mod tree;

pub use checkout::Checkout;
pub use conf::{ConfError, NodeConf};
pub use effective::{Effective, EffectiveError, EffectiveFile, LayerFile, effective};
pub use files::{DirFiles, FileKind, Files, FilesError, MemoryFiles, Mounted, Overlay};
pub use layers::Layer;
pub use local::{LocalError, load_local};
pub use location::{KeyPath, Location, Position, Segment};
pub use mistake::{Mistake, Mistakes};
pub use parse::Document;
pub use schema::DocumentKind;
pub use search_path::SearchPath;
pub use tree::{Item, Table, Value};
